//! `high-availability.raft.members-file`: the coordinators' addresses, kept for the worker's next start. Without the file, a
//! start needs a coordinator of `high-availability.raft.peers`.

use holdfast_common::NodeId;
use holdfast_common::config::peers::{format_peers, parse_peers};
use holdfast_common::config::{Configuration, options};
use holdfast_proto::control::Members;
use std::collections::BTreeMap;
use std::io::Write as _;

fn path(config: &Configuration) -> Option<String> {
    config.get_optional(&options::RAFT_MEMBERS_FILE).ok()?
}

/// The members that the worker has known last.
pub(crate) fn read(config: &Configuration) -> BTreeMap<NodeId, String> {
    let text = path(config).and_then(|path| std::fs::read_to_string(path).ok());
    text.and_then(|text| parse_peers(&text).ok()).unwrap_or_default()
}

/// Replaces the file in the background. The leader reports the members at most every few seconds.
pub(crate) fn save(config: &Configuration, members: &Members) {
    let Some(path) = path(config) else { return };
    let members = members
        .members
        .iter()
        .map(|member| (NodeId(member.id), member.rpc.clone()));
    let text = format_peers(&members.collect()) + "\n";
    tokio::task::spawn_blocking(move || {
        let temporary = format!("{path}.tmp");
        let write = || {
            let mut file = std::fs::File::create(&temporary)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            std::fs::rename(&temporary, &path)
        };
        if let Err(error) = write() {
            tracing::warn!(path, %error, "failed to save the coordinators' addresses (high-availability.raft.members-file)");
        }
    });
}
