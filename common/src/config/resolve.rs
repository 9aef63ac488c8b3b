//! Resolves a setting to its canonical key and value, wherever it is written: in a file, a variable, a flag, or a job's `SET`.

use super::address::is_unspecified;
use super::{ConfigError, ConfigOption, Configuration, Scope, allowed, bad_value, flink, hadoop, options};

/// The keys of advertised hosts, each with the key of what is bound.
static BIND_OPTIONS: [(&ConfigOption<String>, &ConfigOption<String>); 2] = [
    (&options::REST_ADDRESS, &options::REST_BIND_ADDRESS),
    (&options::TM_HOST, &options::TM_BIND_HOST),
];

/// The outcome for a valid setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    Applied {
        /// The key under its present name.
        key: String,
        /// The value as it is kept.
        value: String,
    },
    /// Flink has it, nothing corresponds to it here, and results are the same without. Users are warned once.
    NoEffect,
}

/// Resolves a setting of a process.
///
/// # Errors
/// If the key is unknown, the value has another type or is not allowed, or the key is not supported.
pub fn resolve(key: &str, value: &str) -> Result<Resolution, ConfigError> {
    let value = value.trim();
    let name = flink::canonical_name(key);
    if let Some(info) = options::lookup(name) {
        let Some(value) = flink::translate(info, value) else {
            return Ok(Resolution::NoEffect);
        };
        (info.check)(&value).map_err(|error| bad_value(info, &value, &error))?;
        let value = info.allowed.check(info.key, &value)?;
        // No process connects to a wildcard address, so it can only mean what to bind.
        let bind = BIND_OPTIONS
            .iter()
            .find(|(advertised, _)| advertised.info.key == info.key);
        let bind = bind.filter(|_| is_unspecified(&value));
        let key = bind.map_or(info.key, |(_, bind)| bind.info.key).to_owned();
        return Ok(Resolution::Applied { key, value });
    }
    if let Some(key) = hadoop::canonical_key(key) {
        let value = value.to_owned();
        return Ok(Resolution::Applied { key, value });
    }
    if key.starts_with(options::JOB_PARAMETER_PREFIX) {
        let key = key.to_owned();
        let value = value.to_owned();
        return Ok(Resolution::Applied { key, value });
    }
    let is_known = flink::has(key);
    // `s3.acces-key` is below `s3.`, where Flink takes anything.
    let nearest = allowed::nearest(key, options::all().into_iter().map(|info| info.key));
    if is_known || (flink::has_above(key) && nearest.is_none()) {
        flink::check_supported(name, value)?;
        return Ok(Resolution::NoEffect);
    }
    Err(ConfigError::UnknownKey {
        key: key.to_owned(),
        nearest: nearest
            .or_else(|| allowed::nearest(key, flink::names()))
            .map(str::to_owned),
    })
}

/// Resolves a setting of a job, given with `SET` in its script or with its submission. Where checkpoints and
/// state are stored is decided by the cluster, so that such a key has no effect there.
///
/// # Errors
/// As [`resolve`], and for other keys that only a process reads.
pub fn resolve_for_job(key: &str, value: &str) -> Result<Resolution, ConfigError> {
    let of_storage = [
        options::CHECKPOINT_DIR.info.key,
        options::CHECKPOINT_STORAGE.info.key,
        options::CHECKPOINT_INLINE.info.key,
        options::TM_MANAGED_MEMORY.info.key,
        options::LOCAL_BACKUP_DIR.info.key,
        options::LOCAL_BACKUP_SIZE.info.key,
        options::LOCAL_BACKUP_FREE_PERCENT.info.key,
        options::ROCKSDB_DIR.info.key,
        options::ROCKSDB_WRITE_BUFFER_RATIO.info.key,
        options::ROCKSDB_THREADS.info.key,
        options::HADOOP_CONF_DIR.info.key,
    ];
    let switches_on = key.ends_with("enabled") && !value.trim().eq_ignore_ascii_case("false");
    let of_login = [
        options::KERBEROS_KEYTAB.info.key,
        options::KERBEROS_PRINCIPAL.info.key,
    ];
    let names_login = |name: &str| of_login.contains(&name) && !value.trim().is_empty();
    match options::lookup(flink::canonical_name(key)) {
        Some(info) if info.scope == Scope::Job => resolve(key, value),
        Some(info) if of_storage.contains(&info.key) => Ok(Resolution::NoEffect),
        Some(info) if info.key.starts_with("env.java.") => Ok(Resolution::NoEffect),
        // Scripts from Flink carry such keys along. Only one that promises protection is refused.
        Some(_) if key.starts_with("security.ssl.") && !switches_on => Ok(Resolution::NoEffect),
        Some(info) if info.key.starts_with("security.kerberos.") && !names_login(info.key) => {
            Ok(Resolution::NoEffect)
        }
        Some(_) => Err(ConfigError::ProcessOnly { key: key.to_owned() }),
        None if hadoop::property_name(key).is_some() => Ok(Resolution::NoEffect),
        None => resolve(key, value),
    }
}

impl Configuration {
    /// Applies a setting that a job brings along. `false` if it has no effect.
    ///
    /// # Errors
    /// As [`resolve_for_job`].
    pub fn set_for_job(&mut self, key: &str, value: &str) -> Result<bool, ConfigError> {
        resolve_for_job(key, value).map(|resolution| self.apply(resolution))
    }

    /// Sets a key if the setting has an effect, and returns whether it has.
    pub(super) fn apply(&mut self, resolution: Resolution) -> bool {
        match resolution {
            Resolution::Applied { key, value } => {
                self.values.insert(key, value);
                true
            }
            Resolution::NoEffect => false,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn kept(key: &str, value: &str) -> Resolution {
        let key = key.to_owned();
        let value = value.to_owned();
        Resolution::Applied { key, value }
    }

    /// Scripts that ran with any value, such as the `NONE` of early Flink versions, keep running.
    #[test]
    fn an_unknown_aggregation_strategy_has_no_effect() {
        let key = "table.optimizer.agg-phase-strategy";
        assert_eq!(resolve_for_job(key, "two_phase").unwrap(), kept(key, "TWO_PHASE"));
        assert_eq!(resolve_for_job(key, "NONE").unwrap(), Resolution::NoEffect);
    }

    #[test]
    fn autoscaler_keys_may_have_the_prefix_of_the_kubernetes_operator() {
        let resolved = |name: &str, value: &str| {
            resolve_for_job(&format!("kubernetes.operator.job.autoscaler.{name}"), value).unwrap()
        };
        assert_eq!(
            resolved("scaling.enabled", "false"),
            kept("job.autoscaler.scaling.enabled", "false")
        );
        assert_eq!(
            resolved("target.utilization", "0.5"),
            kept("job.autoscaler.utilization.target", "0.5")
        );
        assert_eq!(resolved("restart.time", "1m"), Resolution::NoEffect);
    }

    #[test]
    fn old_names_and_values_of_flink_mean_the_present_ones() {
        for (old, value, resolution) in [
            (
                "state.checkpoints.dir",
                "/c",
                kept("execution.checkpointing.dir", "file:///c"),
            ),
            (
                "state.checkpoints.dir",
                "s3a://b/c",
                kept("execution.checkpointing.dir", "s3://b/c"),
            ),
            (
                "taskmanager.tmp.dirs",
                "/a/tmp,/b/tmp",
                kept("io.tmp.dirs", "/a/tmp"),
            ),
            ("rest.bind-port", "8081-8090", kept("rest.bind-port", "8081")),
            (
                "state.backend",
                "filesystem",
                kept("state.backend.type", "hashmap"),
            ),
            (
                "restart-strategy",
                "fixed-delay",
                kept("restart-strategy.type", "fixed-delay"),
            ),
            (
                "cluster.evenly-spread-out-slots",
                "true",
                kept("taskmanager.load-balance.mode", "SLOTS"),
            ),
            (
                "env.java.opts",
                "-Xmx1g -Duser.timezone='Asia/Tokyo' -Dpassword=x -Duser.language.format=tr",
                kept(
                    "env.java.opts.all",
                    "-Duser.timezone=Asia/Tokyo -Duser.language.format=tr",
                ),
            ),
            ("env.java.opts.taskmanager", "-XX:+UseG1GC", Resolution::NoEffect),
            (
                "env.java.opts.jobmanager",
                "-Duser.timezone=UTC",
                Resolution::NoEffect,
            ),
            ("rest.address", "0.0.0.0", kept("rest.bind-address", "0.0.0.0")),
            ("taskmanager.host", "::", kept("taskmanager.bind-host", "::")),
            (
                "high-availability",
                "org.apache.flink.kubernetes.highavailability.KubernetesHaServicesFactory",
                kept("high-availability.type", "kubernetes"),
            ),
            ("web.port", "8082", kept("rest.port", "8082")),
            (
                "s3.path-style-access",
                "true",
                kept("s3.path.style.access", "true"),
            ),
            ("fs.s3a.access.key", "k", kept("s3.access-key", "k")),
            ("high-availability", "zookeeper", Resolution::NoEffect),
            ("high-availability.storageDir", "hdfs:///ha", Resolution::NoEffect),
            ("state.backend.incremental", "true", Resolution::NoEffect),
            (
                "execution.checkpointing.max-concurrent-checkpoints",
                "2",
                Resolution::NoEffect,
            ),
        ] {
            assert_eq!(resolve(old, value), Ok(resolution), "{old}");
        }
    }

    #[test]
    fn keys_without_a_counterpart_have_no_effect() {
        for key in [
            "jobmanager.memory.process.size",
            "metrics.reporter.prom.port",
            "state.backend.rocksdb.block.cache-size",
            "job.autoscaler.history.max.count",
            "job.autoscaler.restart.time",
            "s3.entropy.key",
            "security.ssl.provider",
            "sql-client.execution.result-mode",
        ] {
            assert_eq!(resolve(key, "1"), Ok(Resolution::NoEffect), "{key}");
        }
    }

    #[test]
    fn a_job_cannot_choose_the_kerberos_login_of_its_processes() {
        assert_eq!(
            resolve("security.keytab", "/k"),
            Ok(kept("security.kerberos.login.keytab", "/k"))
        );
        let error = resolve_for_job("security.keytab", "/k").unwrap_err();
        assert!(matches!(error, ConfigError::ProcessOnly { .. }), "{error}");
        for (key, value) in [
            ("security.keytab", ""),
            ("security.kerberos.login.use-ticket-cache", "false"),
        ] {
            assert_eq!(resolve_for_job(key, value), Ok(Resolution::NoEffect), "{key}");
        }
    }

    #[test]
    fn what_would_seem_to_protect_is_refused_and_its_default_is_not() {
        for (key, value, harmless) in [
            ("security.ssl.enabled", "true", "false"),
            ("fs.s3a.server-side-encryption-algorithm", "AES256", ""),
        ] {
            let error = resolve(key, value).unwrap_err();
            assert!(matches!(error, ConfigError::Unsupported { .. }), "{error}");
            assert_eq!(resolve(key, harmless), Ok(Resolution::NoEffect), "{key}");
        }
    }

    #[test]
    fn a_build_without_rocksdb_says_how_to_get_it() {
        let refusal = resolve_for_job("state.backend", "RocksDB").unwrap_err();
        assert!(refusal.to_string().contains("--features rocksdb"));
        let dirs = "state.backend.rocksdb.localdir";
        assert_eq!(resolve(dirs, "/a,/b"), Ok(kept(dirs, "/a")));
        assert_eq!(resolve_for_job(dirs, "/a"), Ok(Resolution::NoEffect));
    }

    #[test]
    fn only_what_is_near_is_suggested() {
        for (key, near) in [
            ("rest.prot", Some("rest.port")),
            (
                "execution.checkpoint.interval",
                Some("execution.checkpointing.interval"),
            ),
            ("paralelism.default", Some("parallelism.default")),
            (
                "taskmanager.memory.proces.size",
                Some("taskmanager.memory.process.size"),
            ),
            ("s3.secretkey", Some("s3.secret-key")),
            ("my.own.key", None),
            ("state.store", None),
            ("rest.host", None),
        ] {
            let nearest = near.map(str::to_owned);
            let key = key.to_owned();
            assert_eq!(resolve(&key, "1"), Err(ConfigError::UnknownKey { key, nearest }));
        }
    }

    #[test]
    fn a_job_cannot_allow_user_code_or_choose_its_programs() {
        for key in [
            "user-code.mode",
            "user-code.lib-dir",
            "user-code.java.opts",
            "user-code.python.executables",
            "user-code.user",
        ] {
            let error = resolve_for_job(key, "uploads").unwrap_err();
            assert!(matches!(error, ConfigError::ProcessOnly { .. }), "{error}");
        }
        for key in [
            "env.java.home",
            "env.java.opts.all",
            "python.client.executable",
            "python.execution-mode",
        ] {
            assert_eq!(resolve_for_job(key, "/opt/x"), Ok(Resolution::NoEffect), "{key}");
        }
        for key in ["python.files", "pipeline.global-job-parameters.a"] {
            assert_eq!(resolve_for_job(key, "x"), Ok(kept(key, "x")));
        }
    }

    #[test]
    fn a_job_sets_what_is_a_jobs() {
        let mut config = Configuration::new();
        assert_eq!(config.set_for_job("pipeline.name", "x"), Ok(true));
        assert_eq!(config.set_for_job("state.checkpoints.dir", "s3://b/c"), Ok(false));
        assert_eq!(
            config.set_for_job("table.exec.rank.topn-cache-size", "9"),
            Ok(false)
        );
        let error = config.set_for_job("rest.port", "1").unwrap_err();
        assert_eq!(
            error,
            ConfigError::ProcessOnly {
                key: "rest.port".to_owned()
            }
        );
        assert_eq!(config.iter().collect::<Vec<_>>(), [("pipeline.name", "x")]);
    }
}
