//! The arguments of `drill`.

use super::{OutputFormat, ScriptInputs};
use clap::Args;
use holdfast_common::config::{ConfigValue, MemorySize};
use holdfast_drill::cases::DrillCase;
use holdfast_drill::report::compare::ROUNDS_MIN;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

const SCRIPT: &str = "Your own job";
const REAL_CLUSTER: &str = "A real cluster";
const THRESHOLDS: &str = "Thresholds";
const BUILT_IN_JOB: &str = "The built-in job";
const TEMPORARY_CLUSTER: &str = "The temporary cluster";

/// The arguments of `drill`.
#[derive(Debug, Clone, Args)]
pub struct DrillArgs {
    /// The faults to inject, separated by commas
    #[arg(
        value_enum,
        value_name = "CASE",
        value_delimiter = ',',
        default_value = "leader"
    )]
    pub cases: Vec<DrillCase>,
    /// Faults per case [default: 10; with --job, about 20 in all; with --compare, about 6 in each round; with --rest, 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub runs: Option<u32>,
    /// Rows per second that the job reads [default: 1000; with --job, the input is spread over the drill]
    #[arg(long, value_name = "ROWS_PER_S", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub load: Option<u64>,
    /// Draw the order, times and victims of the faults from this number; with --job or --rest [default: a random one]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Inject the faults of the plan that a failed drill has written; with --job or --rest
    #[arg(long, value_name = "PLAN", conflicts_with_all = ["cases", "runs", "seed"])]
    pub replay: Option<PathBuf>,
    /// Write an HTML report with the verdict, the timeline, the version and the settings
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write all measurements as JSON
    #[arg(long, value_name = "FILE")]
    pub details: Option<PathBuf>,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: OutputFormat,
    /// Fail if a fault leaves more time than this between two completed checkpoints
    #[arg(long, value_name = "DURATION", help_heading = THRESHOLDS, value_parser = threshold)]
    pub max_commit_gap: Option<Duration>,
    /// Fail if the job needs longer than this after a fault's start to catch up and commit again
    #[arg(long, value_name = "DURATION", help_heading = THRESHOLDS, value_parser = threshold)]
    pub max_recovery: Option<Duration>,
    /// Fail if all faults together restart the job more often than this
    #[arg(long, value_name = "N", help_heading = THRESHOLDS)]
    pub max_restarts: Option<u64>,
    /// Pass if the verdict is unknown, because the result also varies without faults; with --job
    #[arg(long, help_heading = THRESHOLDS)]
    pub allow_unknown: bool,
    /// Drill this script, with files in the place of its connectors, instead of the built-in job
    #[arg(long, value_name = "FILE.sql", help_heading = SCRIPT, requires = "input", conflicts_with_all = ["against", "rest"])]
    pub job: Option<PathBuf>,
    /// The directory with a file of rows for each source table, as for `holdfast test`
    #[arg(long, value_name = "DIR", help_heading = SCRIPT, requires = "job")]
    pub input: Option<PathBuf>,
    /// The script's init files and variables.
    #[command(flatten, next_help_heading = SCRIPT)]
    pub script_inputs: ScriptInputs,
    /// Drill the running cluster at these REST addresses, which is disrupted. It needs the admin token, and the cluster must
    /// allow fault injection
    #[arg(long, value_name = "URL[,URL…]", help_heading = REAL_CLUSTER, conflicts_with = "against")]
    pub rest: Option<String>,
    /// The name or id of the job to measure [default: all running jobs]
    #[arg(long, value_name = "JOB", help_heading = REAL_CLUSTER, requires = "rest")]
    pub watch: Option<String>,
    /// First fill the job with about this much keyed state, such as `100mb` or `1gb`. Only results of restored keys then
    /// count as output [default: a few kilobytes]
    #[arg(long, value_name = "SIZE", help_heading = BUILT_IN_JOB, value_parser = size)]
    pub state: Option<u64>,
    /// The job's checkpoint interval, from 1s to 30s [default: 1s]
    #[arg(long, value_name = "DURATION", help_heading = BUILT_IN_JOB)]
    #[arg(value_parser = |text: &str| delay(text, 1000..=30_000))]
    pub checkpoint_interval: Option<Duration>,
    /// How much longer slow-disk makes the leader's syncs, from 100ms to 10s [default: 500ms]
    #[arg(long, value_name = "DURATION", help_heading = BUILT_IN_JOB, conflicts_with = "against")]
    #[arg(value_parser = |text: &str| delay(text, 100..=10_000))]
    pub sync_delay: Option<Duration>,
    /// How much longer slow-network makes all round trips, up to 500ms [default: 100ms]
    #[arg(long, value_name = "DURATION", help_heading = BUILT_IN_JOB, conflicts_with = "against")]
    #[arg(value_parser = |text: &str| delay(text, 1..=500))]
    pub round_trip: Option<Duration>,
    /// Run against the local cluster in this directory, which is disrupted; partition-leader and blip need `up --relays`, and
    /// the slow cases are not possible [default: a temporary cluster]
    #[arg(long, value_name = "DIR", help_heading = BUILT_IN_JOB)]
    pub against: Option<PathBuf>,
    /// Configuration file of the temporary cluster (YAML). Its storage, addresses and keys are not used
    #[arg(long, value_name = "FILE", help_heading = TEMPORARY_CLUSTER, conflicts_with_all = ["against", "rest"])]
    pub config: Option<PathBuf>,
    /// A setting of the temporary cluster; may be repeated
    #[arg(long, value_name = "KEY=VALUE", help_heading = TEMPORARY_CLUSTER, conflicts_with_all = ["against", "rest"])]
    pub set: Vec<String>,
    /// Inject the same faults under the settings of two files in turns, and print the ratios. Both apply on top of --config
    #[arg(long, value_names = ["A.yaml", "B.yaml"], num_args = 2, action = clap::ArgAction::Set)]
    #[arg(help_heading = TEMPORARY_CLUSTER, conflicts_with_all = ["against", "rest"])]
    pub compare: Vec<PathBuf>,
    /// How often --compare drills each of its settings [default: 3]
    #[arg(long, value_name = "N", help_heading = TEMPORARY_CLUSTER, requires = "compare")]
    #[arg(value_parser = clap::value_parser!(u32).range(i64::from(ROUNDS_MIN)..=100))]
    pub rounds: Option<u32>,
    /// Parent directory of the temporary cluster [default: the system's temporary directory]
    #[arg(long, value_name = "DIR", help_heading = TEMPORARY_CLUSTER, conflicts_with_all = ["against", "rest"])]
    pub scratch: Option<PathBuf>,
    /// Start the temporary cluster as `up --secure` does
    #[arg(long, help_heading = TEMPORARY_CLUSTER, conflicts_with_all = ["against", "rest"])]
    pub secure: bool,
}

/// A threshold, written as in a setting. It needs its unit: `3` would be 3 ms, which no job meets.
fn threshold(text: &str) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    if text.trim().parse::<f64>().is_ok() {
        return Err("it needs a unit, as in 3s or 1500ms".into());
    }
    Ok(Duration::parse(text)?)
}

/// A duration, written as in a setting, in whole milliseconds.
fn delay(
    text: &str,
    range_ms: RangeInclusive<u64>,
) -> Result<Duration, Box<dyn std::error::Error + Send + Sync>> {
    let millis = u64::try_from(Duration::parse(text)?.as_millis())?;
    if !range_ms.contains(&millis) {
        return Err(format!(
            "it must be between {} and {} ms",
            range_ms.start(),
            range_ms.end()
        )
        .into());
    }
    Ok(Duration::from_millis(millis))
}

/// Bytes, written as in a setting.
fn size(text: &str) -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
    Ok(MemorySize::parse(text)?.0)
}
