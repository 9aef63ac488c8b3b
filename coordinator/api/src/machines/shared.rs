//! Which of a coordinator's settings a joining machine inherits. Pure.

use holdfast_common::config::address::is_unspecified;
use holdfast_common::config::{Configuration, options};
use std::collections::BTreeMap;

/// The keys that describe one machine: its identity, addresses, directories and size.
static OF_ONE_MACHINE: &[&str] = &[
    options::HA_TYPE.info.key,
    options::AWAIT_RECOVERY.info.key,
    options::RAFT_ID.info.key,
    options::RAFT_PEERS.info.key,
    options::RAFT_REST_PEERS.info.key,
    options::RAFT_MEMBERS_FILE.info.key,
    options::RAFT_VOTERS.info.key,
    options::STORAGE_DIR.info.key,
    options::JOBMANAGER_ADDRESS.info.key,
    options::JOBMANAGER_BIND_HOST.info.key,
    options::JOBMANAGER_BIND_PORT.info.key,
    options::REST_ADDRESS.info.key,
    options::REST_BIND_ADDRESS.info.key,
    options::REST_BIND_PORT.info.key,
    options::TM_RESOURCE_ID.info.key,
    options::TM_HOST.info.key,
    options::TM_NODE.info.key,
    options::TM_ZONE.info.key,
    options::TM_BIND_HOST.info.key,
    options::TM_DATA_BIND_PORT.info.key,
    options::TM_SLOTS.info.key,
    options::TM_TMP_DIR.info.key,
    options::TM_MEMORY_LIMIT.info.key,
    options::TM_MANAGED_MEMORY.info.key,
    options::LOCAL_BACKUP_DIR.info.key,
    options::ROCKSDB_DIR.info.key,
    options::USER_CODE_RUNNERS_DIR.info.key,
    // It needs a certificate of the machine.
    options::ZOOKEEPER_SECURE_PORT.info.key,
];

/// The settings for a newcomer. One that can run only a worker gets none of ZooKeeper's, which include the super user's secret.
pub(super) fn shared_settings(config: &Configuration, may_vote: bool) -> BTreeMap<String, String> {
    let mut settings = config.to_pairs();
    settings.retain(|key, value| match key.split('.').next() {
        _ if OF_ONE_MACHINE.contains(&key.as_str()) => false,
        Some("security") => key.starts_with("security.kerberos."),
        Some("zookeeper") => {
            may_vote && (key != options::ZOOKEEPER_BIND_ADDRESS.info.key || is_unspecified(value))
        }
        _ => true,
    });
    settings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_worker_inherits_neither_identity_nor_a_coordinators_secrets() {
        let config = Configuration::from_pairs([
            ("execution.checkpointing.dir", "s3://bucket/holdfast"),
            ("high-availability.raft.id", "1"),
            ("security.key-file", "/keys/join.token"),
            ("zookeeper.bind-address", "10.0.0.1"),
            ("zookeeper.port", "2181"),
        ])
        .unwrap();
        let keys = |may_vote| shared_settings(&config, may_vote).into_keys().collect::<Vec<_>>();
        assert_eq!(keys(false), ["execution.checkpointing.dir"]);
        assert_eq!(keys(true), ["execution.checkpointing.dir", "zookeeper.port"]);
    }
}
