//! Which sessions a gateway ends when their client's process has exited.
//!
//! That is safe only if the session's locks guard nothing but that process. Flink's do. Patroni's guards a PostgreSQL server,
//! which stays writable when Patroni dies.

use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_tree::TreeSession;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum EarlySessionEnd {
    All,
    /// Those with one of Flink's locks, or with an ephemeral node at or below one of these paths. No path ends with a slash, so
    /// the root is empty.
    Locks {
        paths: Vec<String>,
    },
}

impl EarlySessionEnd {
    /// `None` if every session waits for its timeout.
    pub(crate) fn read(config: &Configuration) -> Result<Option<Self>, ConfigError> {
        let listed = config
            .get_optional(&options::ZOOKEEPER_END_PATHS)?
            .unwrap_or_default();
        let paths: Vec<&str> = listed
            .split(',')
            .map(str::trim)
            .filter(|path| !path.is_empty())
            .collect();
        let invalid = |reason: String| ConfigError::Invalid {
            key: options::ZOOKEEPER_END_PATHS.info.key,
            value: listed.clone(),
            reason,
        };
        if let Some(path) = paths.iter().find(|path| !path.starts_with('/')) {
            return Err(invalid(format!("the path '{path}' does not begin with a slash")));
        }
        Ok(match config.get_optional(&options::ZOOKEEPER_END_AT_EXIT)? {
            Some(true) => Some(Self::All),
            Some(false) => {
                if !paths.is_empty() {
                    tracing::warn!(
                        "'zookeeper.gateway.end-sessions-paths' has no effect: 'zookeeper.gateway.end-sessions-at-exit' is false"
                    );
                }
                None
            }
            None => Some(Self::Locks {
                paths: paths
                    .iter()
                    .map(|path| path.trim_end_matches('/').to_owned())
                    .collect(),
            }),
        })
    }

    pub(crate) fn applies_to(&self, session: &TreeSession) -> bool {
        *self == Self::All || session.ephemerals().any(|node| self.covers(node))
    }

    fn covers(&self, node: &str) -> bool {
        let Self::Locks { paths } = self else {
            return true;
        };
        let is_within = |path: &String| {
            node.strip_prefix(path.as_str())
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        is_flink_lock(node) || paths.iter().any(is_within)
    }
}

/// Whether an ephemeral node is one that a JobManager creates, under any root and cluster id.
fn is_flink_lock(path: &str) -> bool {
    let is_latch = |name: &str| name.contains("latch-");
    let is_component =
        |name: &str| matches!(name, "dispatcher" | "resource_manager" | "rest_server") || is_job_id(name);
    let names: Vec<&str> = path.split('/').collect();
    match names[..] {
        // Curator's leader latch: one for the process, or in older releases one for each component.
        [.., "leader", "latch", name] => is_latch(name),
        [.., "leader", component, "latch", name] => is_component(component) && is_latch(name),
        [
            ..,
            "leaderlatch",
            "dispatcher_lock" | "resource_manager_lock" | "rest_server_lock",
            name,
        ] => is_latch(name),
        // The leader's address.
        [.., "leader", component, "connection_info"] => is_component(component),
        // A lock on a job's checkpoint, and one on its plan.
        [.., job, "checkpoints", _, "locks", name] | [.., job, "locks", name] => {
            is_job_id(job) && is_uuid(name)
        }
        _ => false,
    }
}

fn is_job_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_uuid(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const AT_EXIT: &str = "zookeeper.gateway.end-sessions-at-exit";
    const PATHS: &str = "zookeeper.gateway.end-sessions-paths";

    fn read(settings: &[(&str, &str)]) -> Result<Option<EarlySessionEnd>, ConfigError> {
        EarlySessionEnd::read(&Configuration::from_pairs(settings.iter().copied()).unwrap())
    }

    #[test]
    fn by_default_only_the_locks_of_flink_count() {
        let default = read(&[]).unwrap().unwrap();
        for (path, is_covered) in [
            ("/flink/default/leader/latch/_c_UUID-latch-0000000003", true),
            ("/a/b/c/leader/latch/_c_UUID-latch-0000000000", true),
            ("/leader/latch/_c_UUID-latch-0000000000", true),
            (
                "/flink/default/leader/dispatcher/latch/_c_UUID-latch-0000000000",
                true,
            ),
            (
                "/flink/default/leaderlatch/dispatcher_lock/_c_UUID-latch-0000000000",
                true,
            ),
            ("/flink/default/leader/rest_server/connection_info", true),
            ("/flink/default/leader/JOB/connection_info", true),
            ("/flink/default/execution-plans/JOB/locks/UUID", true),
            (
                "/flink/default/jobs/JOB/checkpoints/0000000000000000007/locks/UUID",
                true,
            ),
            ("/service/batman/leader", false),
            ("/service/flink/members/postgresql0", false),
            ("/flink/leader", false),
            ("/hadoop-ha/cluster/ActiveStandbyElectorLock", false),
            ("/app/leader/_c_UUID-latch-0000000000", false),
            ("/app/leader/database/latch/_c_UUID-latch-0000000000", false),
            ("/app/locks/UUID", false),
            ("/app/JOB/locks/_c_UUID-lock-0000000000", false),
        ] {
            let path = path
                .replace("UUID", "0b9c2c6e-5f0a-4d53-9a51-3f1d6c0e7a42")
                .replace("JOB", &"a1".repeat(16));
            assert_eq!(default.covers(&path), is_covered, "{path}");
        }
    }

    #[test]
    fn paths_add_to_the_default_and_an_explicit_switch_decides_alone() {
        let listed = read(&[(PATHS, "/a/b/, /lock")]).unwrap().unwrap();
        let covered = ["/a/b", "/a/b/c", "/lock", "/leader/latch/latch-1", "/a", "/a/bc"]
            .map(|node| listed.covers(node));
        assert_eq!(covered, [true, true, true, true, false, false]);
        assert!(read(&[(PATHS, "/")]).unwrap().unwrap().covers("/a"));
        assert_eq!(read(&[(AT_EXIT, "true")]).unwrap(), Some(EarlySessionEnd::All));
        assert_eq!(read(&[(AT_EXIT, "false"), (PATHS, "/a")]).unwrap(), None);
        assert!(read(&[(PATHS, "/a,b")]).is_err());
    }
}
