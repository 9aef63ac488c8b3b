//! Reads the coordinator data in `released/01c8cf5`, which the first release's binary wrote.
#![allow(clippy::unwrap_used)]

use crate::api::{LogStoreKind, RaftConfig, TimingProfile};
use crate::disk::NoFaults;
use crate::identity::IdentityFile;
use crate::snapshots::SnapshotDir;
use crate::store::open;
use crate::types::{DirId, RaftPayload};
use holdfast_common::{Incarnation, NodeId};
use holdfast_machine::command::{Command, Proposal};
use holdfast_machine::state::State;
use openraft::storage::RaftLogReader;
use std::collections::BTreeMap;

const CLUSTER: &str = "local-69a647be";

#[tokio::test]
async fn the_log_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let chunk = dir.path().join("r-00_000_000_000_000_000_000.wal");
    std::fs::write(chunk, include_bytes!("../../released/01c8cf5/log.wal")).unwrap();
    let mut log = open(LogStoreKind::RaftLog, dir.path()).unwrap();
    let entries = log.try_get_log_entries(..).await.unwrap();
    let last = entries.last().map(|entry| entry.log_id.index());
    assert_eq!(last, log.bounds().unwrap().last.map(|id| id.index()));
    let commands = entries.iter().filter_map(|entry| match &entry.payload {
        RaftPayload::Normal(command) => Some(Proposal::decode(&command.0).unwrap().command),
        RaftPayload::Blank | RaftPayload::Membership(_) => None,
    });
    let commands: Vec<Command> = commands.collect();
    let completed = commands
        .iter()
        .filter(|c| matches!(c, Command::CompleteCheckpoint { .. }));
    assert!(completed.count() > 5, "{commands:?}");
    assert!(log.read_vote().await.unwrap().is_some());
}

#[test]
fn the_snapshot_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("00000000000000000095.snapshot");
    std::fs::write(file, include_bytes!("../../released/01c8cf5/state.snapshot")).unwrap();
    let snapshots = SnapshotDir::open(dir.path(), CLUSTER, Box::new(NoFaults)).unwrap();
    let (_, body) = snapshots.read_current().unwrap().unwrap();
    let state = State::read_snapshot(&mut body.reader()).unwrap();
    assert_eq!((state.applied, state.workers.len()), (95, 3));
    let job = state.jobs.values().next().unwrap();
    assert_eq!(job.name, "insert-into_plain,windows");
    assert!(job.latest_restorable().is_some());
}

#[test]
fn the_identity_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("identity");
    std::fs::write(file, include_bytes!("../../released/01c8cf5/identity")).unwrap();
    let config = RaftConfig {
        id: NodeId(1),
        cluster_name: CLUSTER.to_owned(),
        peers: BTreeMap::new(),
        data_dir: dir.path().to_owned(),
        profile: TimingProfile::Standard,
        log_store: LogStoreKind::RaftLog,
        setup: crate::MemberSetup::PeerList,
        snapshot_after_logs: 100,
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        incarnation: Incarnation(1),
    };
    let identity = IdentityFile::open(&config, DirId(8)).unwrap();
    assert!(identity.joined() && identity.dir() != DirId(8));
    let cluster = identity.cluster_id().unwrap();
    assert_eq!(cluster.to_string(), "f63bf6548fa91ae327eeada8067644df");
}
