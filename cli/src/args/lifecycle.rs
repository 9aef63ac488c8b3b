//! The arguments of the commands for savepoints, updates and rescales. The aliases are the spellings of Flink's command line.

use super::{ClusterTarget, JobArgs, ScriptInputs};
use clap::{Args, ValueEnum};
use holdfast_common::config::options;
use std::path::PathBuf;

/// Flink's formats of savepoints. Holdfast has one, which every state backend reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FormatType {
    /// Flink's default.
    Canonical,
    /// The same here.
    Native,
}

/// How a savepoint is taken.
#[derive(Debug, Default, Args)]
pub struct SavepointFlags {
    /// Ignored: Holdfast has one format, which every state backend reads
    #[arg(long = "type", value_enum, ignore_case = true, hide_possible_values = true)]
    pub format: Option<FormatType>,
    /// Do not wait for the savepoint; `holdfast job` shows the outcome
    #[arg(long, alias = "detached")]
    pub detach: bool,
}

/// The arguments of `savepoint`.
#[derive(Debug, Args)]
pub struct SavepointArgs {
    /// The job's name, its id, or a unique prefix of its id
    #[arg(value_name = "JOB", required_unless_present = "dispose")]
    pub id: Option<String>,
    /// The directory in which the savepoint is created [default: execution.checkpointing.savepoint-dir]
    #[arg(value_name = "DIRECTORY")]
    pub directory: Option<String>,
    /// Delete this savepoint instead
    #[arg(long, short = 'd', value_name = "PATH", conflicts_with_all = ["id", "directory", "detach"])]
    pub dispose: Option<String>,
    /// How
    #[command(flatten)]
    pub flags: SavepointFlags,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `checkpoint`.
#[derive(Debug, Args)]
pub struct CheckpointArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// Take a full checkpoint, which shares no object with earlier ones
    #[arg(long)]
    pub full: bool,
}

/// The arguments of `stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// The directory in which the savepoint is created [default: execution.checkpointing.savepoint-dir]
    #[arg(
        long = "savepoint-path",
        short = 'p',
        alias = "savepointPath",
        value_name = "DIRECTORY"
    )]
    pub directory: Option<String>,
    /// Emit the maximum watermark first, so that all windows fire. Use it only for a job that will not be resumed
    #[arg(long, short = 'd')]
    pub drain: bool,
    /// How
    #[command(flatten)]
    pub flags: SavepointFlags,
}

/// The arguments of `cancel`.
#[derive(Debug, Args)]
pub struct CancelArgs {
    /// The job's name, its id, or a unique prefix of its id
    #[arg(value_name = "JOB", required_unless_present = "with_savepoint")]
    pub id: Option<String>,
    /// Take a savepoint first, in this directory or in execution.checkpointing.savepoint-dir
    #[arg(long, short = 's', alias = "withSavepoint", value_name = "DIRECTORY", num_args = 0..=1)]
    pub with_savepoint: Option<Option<String>>,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// Who deletes the savepoint that a job starts from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClaimMode {
    /// The job deletes it after its own first checkpoint
    Claim,
    /// The user deletes it
    #[value(name = "no_claim", alias = "no-claim")]
    NoClaim,
    /// The same as no_claim
    Legacy,
}

/// The job settings that flags give.
#[derive(Debug, Args)]
pub struct SettingFlags {
    /// A job setting; a SET in the script overrides it; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// The same as -D parallelism.default=N
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub parallelism: Option<u32>,
    /// Continue even if state is dropped or starts empty, or output is written twice
    #[arg(long, short = 'n', alias = "allowNonRestoredState")]
    pub allow_non_restored_state: bool,
}

impl SettingFlags {
    /// Each as `KEY=VALUE`.
    #[must_use]
    pub fn settings(&self) -> Vec<String> {
        let mut settings = self.define.clone();
        if let Some(parallelism) = self.parallelism {
            settings.push(format!("{}={parallelism}", options::PARALLELISM.info.key));
        }
        if self.allow_non_restored_state {
            settings.push(format!("{}=true", options::RECOVERY_ALLOWS_LOSS.info.key));
        }
        settings
    }
}

/// What an update or a restore does with the state, beside what the script implies.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub struct StateFlags {
    /// Start this table where its options say, and keep the state downstream; may be repeated
    #[arg(long, value_name = "TABLE")]
    pub reset_source: Vec<String>,
    /// Read this CDC table's rows again, as `holdfast resnapshot` does; may be repeated
    #[arg(long, value_name = "TABLE")]
    pub resnapshot: Vec<String>,
    /// Start event time over, as after a row with a time far in the future
    #[arg(long)]
    pub reset_watermarks: bool,
    /// Drop all state and start every table where its options say, with all plan rules
    #[arg(long, conflicts_with_all = ["reset_source", "resnapshot", "reset_watermarks"])]
    pub reset_state: bool,
    /// Keep the plan rules of the state, and turn on none of later releases
    #[arg(long)]
    pub keep_plan_level: bool,
}

/// The state that a new job starts from.
#[derive(Debug, Args)]
pub struct RestoreFlags {
    /// The savepoint or retained checkpoint whose state the job starts from
    #[arg(
        long,
        short = 's',
        visible_alias = "from",
        alias = "fromSavepoint",
        value_name = "PATH"
    )]
    pub from_savepoint: Option<String>,
    /// Who deletes that savepoint [default: no_claim]
    #[arg(long, aliases = ["claimMode", "restoreMode"], value_enum, ignore_case = true, value_name = "MODE")]
    pub claim_mode: Option<ClaimMode>,
}

impl RestoreFlags {
    /// Each as `KEY=VALUE`.
    #[must_use]
    pub fn settings(&self) -> Vec<String> {
        let mode = self.claim_mode.map(|mode| match mode {
            ClaimMode::Claim => "CLAIM",
            ClaimMode::NoClaim => "NO_CLAIM",
            ClaimMode::Legacy => "LEGACY",
        });
        let path = self.from_savepoint.as_ref();
        let path = path.map(|path| format!("{}={path}", options::RECOVERY_PATH.info.key));
        let mode = mode.map(|mode| format!("{}={mode}", options::RECOVERY_CLAIM_MODE.info.key));
        path.into_iter().chain(mode).collect()
    }
}

/// What `update` and `apply` share.
#[derive(Debug, Args)]
pub struct ChangeFlags {
    /// Only print what would happen, and have a worker open the tables without writing; exit code 2 if anything is wrong
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait for the outcome; `holdfast job` shows it
    #[arg(long, alias = "detached")]
    pub detach: bool,
    /// How long a new job may take to complete its first checkpoint
    #[arg(long, value_name = "SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    pub start_timeout: u32,
    /// Init files and variables
    #[command(flatten)]
    pub inputs: ScriptInputs,
    /// The new settings
    #[command(flatten)]
    pub settings: SettingFlags,
    /// What becomes of the state
    #[command(flatten)]
    pub state: StateFlags,
}

/// The arguments of `update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// The new script, with one job; - for standard input
    #[arg(value_name = "FILE.sql")]
    pub file: PathBuf,
    /// How
    #[command(flatten)]
    pub flags: ChangeFlags,
}

/// The arguments of `apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Scripts whose jobs each have a 'pipeline.name'
    #[arg(value_name = "FILE.sql", required_unless_present = "allow_empty")]
    pub files: Vec<PathBuf>,
    /// Stop every other job of the cluster with a savepoint, except for SELECTs
    #[arg(long)]
    pub prune: bool,
    /// Let --prune stop all jobs if no script has one
    #[arg(long, requires = "prune")]
    pub allow_empty: bool,
    /// How long to wait for a cluster that is still starting
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
    pub connect_timeout: Option<u32>,
    /// How
    #[command(flatten)]
    pub flags: ChangeFlags,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `resnapshot`.
#[derive(Debug, Args)]
pub struct ResnapshotArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// The CDC tables, by their names in the job's script
    #[arg(value_name = "TABLE", required_unless_present = "all")]
    pub tables: Vec<String>,
    /// Read all CDC tables of the job again
    #[arg(long, conflicts_with = "tables")]
    pub all: bool,
    /// Only print what it would repair
    #[arg(long)]
    pub dry_run: bool,
    /// Do not wait until the job has accepted it; `holdfast job` shows the outcome
    #[arg(long)]
    pub detach: bool,
}

/// The arguments of `accept`.
#[derive(Debug, Args)]
pub struct AcceptArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// The loss, by the id in the job's error; by default the one that blocks the job now
    #[arg(value_name = "LOSS")]
    pub loss: Option<holdfast_common::loss::LossId>,
}

/// The arguments of `rescale`.
#[derive(Debug, Args)]
pub struct RescaleArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// The new parallelism, at most the job's number of key groups
    #[arg(long, short = 'p', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub parallelism: u32,
    /// Do not wait for the outcome; `holdfast job` shows it
    #[arg(long, alias = "detached")]
    pub detach: bool,
}

#[cfg(test)]
mod tests {
    use crate::args::Cli;
    use clap::Parser;

    fn parsed(line: &str) -> String {
        let words = std::iter::once("holdfast").chain(line.split(' '));
        let cli = Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        format!("{cli:?}")
    }

    #[test]
    fn flinks_spellings_mean_the_same() {
        for (ours, flinks) in [
            (
                "savepoint a d --detach --type native",
                "savepoint a d --detached --type NATIVE",
            ),
            ("savepoint --dispose p", "savepoint -d p"),
            ("stop a --savepoint-path d --drain", "stop -d --savepointPath d a"),
            ("stop a --savepoint-path d", "stop -p d a"),
            ("cancel a --with-savepoint d", "cancel --withSavepoint d a"),
            ("cancel a --with-savepoint", "cancel a -s"),
            (
                "run f --from-savepoint p --allow-non-restored-state --claim-mode no-claim --detach",
                "run --fromSavepoint p --allowNonRestoredState --claimMode NO_CLAIM --detached f",
            ),
            (
                "run f --from p --allow-non-restored-state --parallelism 2 --detach",
                "run -d -s p -n -p 2 f",
            ),
        ] {
            assert_eq!(parsed(ours), parsed(flinks));
        }
    }
}
