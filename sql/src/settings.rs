//! `SET` and `RESET`: job settings of a script over those of the cluster. Keys, types and allowed values live in
//! `holdfast_common::config`; a few keys steer only how a script is read, and live here.

use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use crate::warning::PlanWarning;
use holdfast_common::config::backends;
use holdfast_common::config::{
    ConfigError, Configuration, Resolution, Scope, canonical_name, options, resolve_for_job,
};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::plan_rules::PLAN_RULE_KEYS;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::zone::Zone;
use std::collections::BTreeMap;

const DML_SYNC: &str = "table.dml-sync";
const NOT_NULL: &str = "table.exec.sink.not-null-enforcer";
const TYPE_LENGTH: &str = "table.exec.sink.type-length-enforcer";
const RESULT_MODE: &str = "sql-client.execution.result-mode";
const COLUMN_WIDTHS: [&str; 2] = [
    "table.display.max-column-width",
    "sql-client.display.max-column-width",
];
/// Flink's default.
const COLUMN_WIDTH: u16 = 30;

/// The values of `table.exec.sink.type-length-enforcer`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LengthEnforcer {
    /// The value is written as it is.
    Ignore,
    /// It is cast to the column's type.
    TrimPad,
    /// It fails the job.
    Error,
}

/// What a script has set, by the keys' present names.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionSettings {
    /// Everything, as the script has it.
    pub written: BTreeMap<String, String>,
    /// What a job takes along.
    applied: BTreeMap<String, String>,
}

impl SessionSettings {
    /// The warning for a key that neither Holdfast nor Flink has. Flink takes any key, and so do `set` and `reset`.
    pub(crate) fn unknown_key(key: &str, pos: Pos) -> Option<PlanWarning> {
        match resolve_for_job(key, "") {
            Err(ConfigError::UnknownKey { key, nearest }) => Some(PlanWarning::unknown(
                pos,
                "configuration key",
                &key,
                nearest.as_deref(),
            )),
            _ => None,
        }
    }

    /// Applies one SET. `false` if it has no effect.
    pub(crate) fn set(&mut self, key: &str, value: &str, pos: Pos) -> Result<bool> {
        let name = canonical_name(key);
        let value = value.trim();
        let is = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(value));
        let require = |fits: bool, wanted: &str| match fits {
            true => Ok(true),
            false => Err(PlanError::of_kind(
                PlanErrorKind::Configuration,
                pos,
                format!("invalid value '{value}' for '{key}'; expected {wanted}"),
            )),
        };
        let has_effect = match name {
            DML_SYNC => require(is(&["true", "false"]), "true or false")?,
            NOT_NULL => require(is(&["error", "drop"]), "ERROR or DROP")?,
            TYPE_LENGTH => require(is(&["ignore", "trim_pad", "error"]), "IGNORE, TRIM_PAD or ERROR")?,
            _ if PLAN_RULE_KEYS.contains(&name) => {
                let text = format!("'{key}' is set by the cluster when a job is submitted: remove this SET");
                return Err(PlanError::of_kind(PlanErrorKind::Configuration, pos, text));
            }
            _ if name == options::PLAN_HELD_FILTERS.info.key => {
                let text = format!("'{key}' is set by an update: remove this SET");
                return Err(PlanError::of_kind(PlanErrorKind::Configuration, pos, text));
            }
            _ if name == options::PARALLELISM_OVERRIDE.info.key => {
                let text = format!("'{key}' is set by a rescale: set 'parallelism.default' instead");
                return Err(PlanError::of_kind(PlanErrorKind::Configuration, pos, text));
            }
            _ if [
                options::QUERIED_CHECKPOINT.info.key,
                options::QUERIED_PLAN.info.key,
            ]
            .contains(&name) =>
            {
                let text = format!("'{key}' is set by the cluster: set 'state.query.job' instead");
                return Err(PlanError::of_kind(PlanErrorKind::Configuration, pos, text));
            }
            _ if name == options::TAKEOVER_CUT.info.key => {
                let text = format!("'{key}' is set by `holdfast takeover`: remove this SET");
                return Err(PlanError::of_kind(PlanErrorKind::Configuration, pos, text));
            }
            _ if COLUMN_WIDTHS.contains(&name) => value.parse::<u16>().is_ok(),
            RESULT_MODE => is(&["table", "changelog", "tableau"]),
            // Results are the same with every state backend, and scripts of the first release run with these.
            "state.backend.type" if is(&["forst"]) || (is(&["rocksdb"]) && !backends::has_rocksdb()) => false,
            _ => match resolve_for_job(key, value) {
                Ok(Resolution::Applied { key, value }) => {
                    self.applied.insert(key, value);
                    Zone::of(&self.over(&Configuration::new())?).map_err(|reason| {
                        PlanError::of_kind(PlanErrorKind::Configuration, pos, reason.to_string())
                            .caused_by(reason)
                    })?;
                    true
                }
                // A SET does not change a running cluster of Flink's either.
                Ok(Resolution::NoEffect)
                | Err(ConfigError::ProcessOnly { .. } | ConfigError::UnknownKey { .. }) => false,
                Err(error) => return Err(PlanError::config_at(pos, error)),
            },
        };
        self.written.insert(name.to_owned(), value.to_owned());
        Ok(has_effect)
    }

    pub(crate) fn reset(&mut self, key: &str) {
        self.written.remove(canonical_name(key));
        self.applied.remove(canonical_name(key));
    }

    pub(crate) fn over(&self, base: &Configuration) -> Result<Configuration> {
        let mut config = base.clone();
        for (key, value) in &self.applied {
            config.set(key, value).map_err(PlanError::config)?;
        }
        Ok(config)
    }

    fn is(&self, key: &str, word: &str) -> bool {
        self.written
            .get(key)
            .is_some_and(|value| value.eq_ignore_ascii_case(word))
    }

    /// The job whose state the queries read.
    pub(crate) fn queried_job(&self) -> Option<&String> {
        self.written.get(options::QUERIED_JOB.info.key)
    }

    /// Whether a key of early or late firing is set.
    pub(crate) fn has_emit_strategy(&self) -> bool {
        self.applied
            .keys()
            .any(|key| key.starts_with(options::EMIT_PREFIX))
    }

    /// Whether the statement after an INSERT waits for the end of its job.
    pub(crate) fn waits(&self) -> bool {
        self.is(DML_SYNC, "true")
    }

    /// Whether an INSERT leaves out a row with NULL for a NOT NULL column. Otherwise such a row fails the job.
    pub(crate) fn drops_nulls(&self) -> bool {
        self.is(NOT_NULL, "drop")
    }

    /// What an INSERT does with a value that does not have the length of its column.
    pub(crate) fn length_enforcer(&self) -> LengthEnforcer {
        if self.is(TYPE_LENGTH, "trim_pad") {
            LengthEnforcer::TrimPad
        } else if self.is(TYPE_LENGTH, "error") {
            LengthEnforcer::Error
        } else {
            LengthEnforcer::Ignore
        }
    }

    /// Whether a terminal shows a changing result as a table. Otherwise it shows the changes.
    pub(crate) fn shows_table(&self) -> bool {
        !self.is(RESULT_MODE, "tableau") && !self.is(RESULT_MODE, "changelog")
    }

    /// Characters that a client shows of a text.
    pub(crate) fn column_width(&self) -> u16 {
        let set = COLUMN_WIDTHS
            .iter()
            .find_map(|key| self.written.get(*key)?.parse().ok());
        set.unwrap_or(COLUMN_WIDTH)
    }
}

/// Whether `SET 'key' = 'value'` changes anything.
///
/// # Errors
/// If a script may not set the key to this value.
pub fn setting_has_effect(key: &str, value: &str) -> Result<bool> {
    SessionSettings::default().set(key, value, Pos::default())
}

/// The rules by which a script is planned over `base`. A script outside of a cluster has no plan level, and gets every rule.
pub(crate) fn plan_rules(base: &Configuration) -> PlanRules {
    let mut settings = base.to_pairs();
    let level = settings.entry(options::PLAN_LEVEL.info.key.to_owned());
    level.or_insert_with(|| FEATURE_LEVEL.to_string());
    PlanRules::of_job(&settings)
}

/// Every explicit setting of a job: the graph's `settings`.
pub(crate) fn job_settings(config: &Configuration) -> BTreeMap<String, String> {
    config
        .iter()
        .filter(|(key, _)| {
            key.starts_with(options::JOB_PARAMETER_PREFIX)
                || options::lookup(key).is_some_and(|info| info.scope == Scope::Job)
        })
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_setting_keeps_its_position() {
        let pos = Pos { line: 4, column: 7 };
        for (key, value, text) in [
            (
                "restart-strategy.type",
                "fixed-dely",
                "did you mean 'fixed-delay'?",
            ),
            ("state.backend.type", "rocks", "not 'rocks'"),
            (
                "parallelism.default",
                "40000",
                "must be between 1 and 32768, not '40000'",
            ),
            ("table.local-time-zone", "Oslo", "did you mean 'Europe/Oslo'?"),
        ] {
            let error = SessionSettings::default().set(key, value, pos).expect_err(key);
            assert_eq!((error.line, error.column), (4, 7), "{error}");
            assert!(error.message.contains(text), "{error}");
        }
    }

    #[test]
    fn rocksdb_has_no_effect_in_a_build_without_it() {
        let has_effect = SessionSettings::default().set("state.backend", "rocksdb", Pos::default());
        assert_eq!(has_effect, Ok(false));
    }

    #[test]
    fn settings_of_exactly_once_jobs_in_flink_are_taken() {
        for (key, value) in [
            ("execution.checkpointing.mode", "EXACTLY_ONCE"),
            ("execution.checkpointing.max-concurrent-checkpoints", "1"),
            ("execution.checkpointing.unaligned.enabled", "false"),
            ("execution.checkpointing.incremental", "false"),
        ] {
            assert_eq!(
                SessionSettings::default().set(key, value, Pos::default()),
                Ok(true),
                "{key}"
            );
        }
    }
}
