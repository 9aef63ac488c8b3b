//! Commits that meet what others have done to their files.
#![allow(clippy::unwrap_used)]

use super::{SinkHarness, prepare, rows};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::ConnectorErrorKind;

/// A consumer has removed a committed file before the commit is repeated: the other files still become visible.
#[test]
fn a_removed_file_does_not_block_the_commit_of_the_others() {
    let lost = ConnectorErrorKind::TransactionLost { is_partial: true };
    for (path, kind) in [(None, ConnectorErrorKind::Conflict), (Some("memory://"), lost)] {
        let harness = SinkHarness::new(path, &[("sink.rolling-policy.file-size", "20 b")]);
        let mut writer = harness.writer(1, 0);
        writer.write(&rows(0..20)).unwrap();
        let committables = prepare(&mut *writer, 1);
        let (first, rest) = committables.split_at(1);
        harness.sink.commit(CheckpointId(1), first).unwrap();
        let name = harness.visible().into_keys().next().unwrap();
        // Recovery without a checkpoint retracts what is visible.
        match path {
            None => std::fs::remove_file(std::path::Path::new(&harness.path).join(name)).unwrap(),
            Some(_) => harness.recover(2, None),
        }
        let error = harness.sink.commit(CheckpointId(1), &committables).unwrap_err();
        assert!(error.kind == kind, "{error}");
        assert_eq!(harness.visible().len(), rest.len());
    }
}
