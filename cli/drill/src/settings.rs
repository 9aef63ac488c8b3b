//! Which of the user's settings a temporary cluster gets. It must never touch the storage, servers, ports or files of the real
//! one, so a setting is kept only if its kind of value cannot name any. A new option with free text is dropped by default. Pure.

use holdfast_common::config::{Allowed, ConfigError, ConfigValue, Configuration, OptionInfo, options};
use holdfast_local::Console;

/// How the keys begin that concern a cluster's surroundings: their numbers and switches mean nothing without the dropped
/// addresses and files.
const SURROUNDINGS: [&str; 4] = ["security.", "s3.", "yarn.", "zookeeper."];

/// Numbers and words that say who a process is, or how it finds the others.
const IDENTITY: [&OptionInfo; 3] = [
    &options::HA_TYPE.info,
    &options::RAFT_ID.info,
    &options::RAFT_VOTERS.info,
];

/// Free text that names no place.
const PLAIN_TEXT: [&OptionInfo; 9] = [
    &options::RAFT_LOG_STORE.info,
    &options::JOB_NAME.info,
    &options::SCHEDULER_MODE.info,
    &options::LOCAL_TIME_ZONE.info,
    &options::PLAN_DISABLED_RULES.info,
    &options::PLAN_HELD_FILTERS.info,
    &options::GLOBAL_JOB_PARAMETERS.info,
    &options::PERSISTENT_CATALOGS.info,
    &options::LOG_LEVEL.info,
];

/// The job's functions, the programs that run them, and their options. They are only read.
const PROGRAMS: [&OptionInfo; 11] = [
    &options::PIPELINE_JARS.info,
    &options::PYTHON_FILES.info,
    &options::PYTHON_ARCHIVES.info,
    &options::USER_CODE_LIB_DIR.info,
    &options::USER_CODE_RUNNERS_DIR.info,
    &options::USER_CODE_PYTHON_EXECUTABLES.info,
    &options::USER_CODE_JAVA_OPTS.info,
    &options::PYTHON_EXECUTABLE.info,
    &options::JAVA_HOME.info,
    &options::JAVA_OPTS_ALL.info,
    &options::JAVA_OPTS_WORKER.info,
];

/// Whether a temporary cluster gets the setting with this canonical key.
#[must_use]
pub fn is_kept(key: &str) -> bool {
    let Some(info) = options::lookup(key) else {
        // The other keys without an entry are Hadoop's properties.
        return key.starts_with(options::JOB_PARAMETER_PREFIX);
    };
    let is_among = |listed: &[&OptionInfo]| listed.iter().any(|one| one.key == key);
    if is_among(&IDENTITY) || SURROUNDINGS.iter().any(|prefix| key.starts_with(prefix)) {
        return false;
    }
    match info.type_name {
        <u16 as ConfigValue>::NAME => false,
        <String as ConfigValue>::NAME => {
            matches!(info.allowed, Allowed::Words(..) | Allowed::Backends)
                || is_among(&PLAIN_TEXT)
                || is_among(&PROGRAMS)
        }
        _ => true,
    }
}

/// The settings that a temporary cluster gets.
///
/// # Errors
/// If a kept setting is rejected, which [`Configuration`] rules out.
pub fn isolated(settings: &Configuration) -> Result<Configuration, ConfigError> {
    Configuration::from_pairs(settings.iter().filter(|(key, _)| is_kept(key)))
}

/// Tells the user which settings a temporary cluster goes without, if any.
pub(crate) fn report_dropped(settings: &Configuration, console: Console) {
    let keys = settings.iter().map(|(key, _)| key);
    let dropped: Vec<&str> = keys.filter(|key| !is_kept(key)).collect();
    if !dropped.is_empty() {
        (console.err)(&format!(
            "note: the temporary cluster has its own name, storage, ports and keys, and ignores {}",
            dropped.join(", ")
        ));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_local::settings::per_process_keys;

    #[test]
    fn a_production_file_keeps_its_timing_and_loses_its_places() {
        let kept = [
            ("execution.checkpointing.interval", "5 s"),
            ("heartbeat.timeout", "5 s"),
            ("high-availability.raft.profile", "relaxed"),
            ("pipeline.global-job-parameters.stage", "prod"),
            ("pipeline.jars", "functions.jar"),
            ("restart-strategy.type", "fixed-delay"),
            ("table.local-time-zone", "Asia/Tokyo"),
            ("taskmanager.numberOfTaskSlots", "8"),
        ];
        let dropped = [
            ("high-availability.cluster-id", "prod"),
            ("high-availability.type", "kubernetes"),
            ("state.checkpoints.dir", "s3://prod/checkpoints"),
            ("execution.checkpointing.savepoint-dir", "file:///srv/savepoints"),
            ("execution.state-recovery.path", "file:///srv/savepoints/1"),
            ("execution.checkpointing.local-backup.dirs", "/srv/copies"),
            ("io.tmp.dirs", "/srv/tmp"),
            ("rest.bind-address", "0.0.0.0"),
            ("zookeeper.port", "2181"),
            ("s3.endpoint", "https://minio.example"),
            ("security.key-file", "/etc/holdfast/key"),
            ("security.ssl.internal.enabled", "true"),
            ("flink.hadoop.dfs.nameservices", "prod"),
        ];
        let settings = Configuration::from_pairs(kept.into_iter().chain(dropped)).unwrap();
        assert_eq!(settings.iter().count(), kept.len() + dropped.len());
        assert_eq!(isolated(&settings), Configuration::from_pairs(kept));
    }

    #[test]
    fn no_kept_option_is_named_like_a_place_unless_it_is_a_program() {
        let endings = [
            "dir", "dirs", "path", "file", "address", "host", "port", "peers", "endpoint", "-id",
        ];
        for info in options::all().into_iter().filter(|info| is_kept(info.key)) {
            let key = info.key.to_lowercase();
            let is_place = !key.ends_with("profile") && endings.iter().any(|ending| key.ends_with(ending));
            assert!(
                !is_place || PROGRAMS.iter().any(|one| one.key == info.key),
                "{}",
                info.key
            );
        }
        assert!(per_process_keys().iter().all(|(key, _)| !is_kept(key)));
    }
}
