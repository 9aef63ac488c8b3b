//! The arguments of the commands that submit and inspect jobs.

use super::{ClusterTarget, OutputFormat, ProcessArgs, RestoreFlags, ScriptInputs, SettingFlags, StateFlags};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The arguments of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The SQL script; - for standard input
    #[arg(value_name = "FILE.sql")]
    pub file: PathBuf,
    /// Submit the jobs without following them
    #[arg(long, short = 'd', alias = "detached")]
    pub detach: bool,
    /// Init files and variables
    #[command(flatten)]
    pub inputs: ScriptInputs,
    /// The jobs' settings
    #[command(flatten)]
    pub settings: SettingFlags,
    /// The state to start from
    #[command(flatten)]
    pub restore: RestoreFlags,
    /// What becomes of that state
    #[command(flatten)]
    pub state: StateFlags,
    /// Makes a repeated submission with the same key return the existing jobs [default: a random key]
    #[arg(long, value_name = "KEY")]
    pub idempotency_key: Option<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `sql`.
#[derive(Debug, Args)]
pub struct SqlArgs {
    /// A script to run instead of the prompt; the jobs of its INSERTs keep running
    #[arg(long, short, value_name = "FILE.sql")]
    pub file: Option<PathBuf>,
    /// Query this job's state at its latest checkpoint, by the names of its script; SHOW TABLES lists them
    #[arg(long, value_name = "JOB")]
    pub job: Option<String>,
    /// Init files and variables
    #[command(flatten)]
    pub inputs: ScriptInputs,
    /// A job setting; a SET overrides it; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `jobs`.
#[derive(Debug, Args)]
pub struct ListJobsArgs {
    /// Also list the SELECTs that have ended; JSON always has them
    #[arg(long, short)]
    pub all: bool,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of commands on one job.
#[derive(Debug, Args)]
pub struct JobArgs {
    /// The job's name, its id, or a unique prefix of its id
    #[arg(value_name = "JOB")]
    pub id: String,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `job`.
#[derive(Debug, Args)]
pub struct ShowJobArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// Show its restarts, updates, rescales and leader changes, with their phases and costs
    #[arg(long)]
    pub timeline: bool,
    /// Show a line for each subtask with its worker, instead of one for each vertex
    #[arg(long, conflicts_with = "timeline")]
    pub subtasks: bool,
}

/// The arguments of `checkpoints`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct CheckpointsArgs {
    /// What to do instead of showing them
    #[command(subcommand)]
    pub command: Option<CheckpointsCommand>,
    /// The job's name, its id, or a unique prefix of its id
    #[arg(value_name = "JOB", required = true)]
    pub id: Option<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `checkpoints`.
#[derive(Debug, Subcommand)]
pub enum CheckpointsCommand {
    /// Read all retained checkpoints, and list missing, corrupt and orphaned objects (exit code 6; 7 for orphans alone)
    Fsck {
        /// The job's name, its id, or a unique prefix of its id [default: all jobs]
        #[arg(value_name = "JOB")]
        id: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// List what ended and forgotten jobs have left in snapshot storage, their replication slots, and the unused artifacts
    Leftovers {
        /// The job's name, its id, or a unique prefix of its id [default: all jobs, and the artifacts]
        #[arg(value_name = "JOB")]
        id: Option<String>,
        /// Delete them, unless they are still needed; a failed job can then no longer be resumed from its checkpoints
        #[arg(long)]
        delete: bool,
        /// Also give up the job's last commit; the rows that it has not committed yet are lost
        #[arg(long, requires_all = ["id", "delete"])]
        give_up_commit: bool,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Resume a job that corrupt checkpoints or a lost transaction block; its results will not be exactly-once
    Restore {
        /// The checkpoint that `holdfast job` names, or 'nothing' to start without state
        #[arg(long, value_name = "CHECKPOINT|nothing")]
        from: String,
        /// Which job
        #[command(flatten)]
        job: JobArgs,
    },
}

/// The arguments of `explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The SQL scripts; - for standard input
    #[arg(value_name = "FILE.sql", required = true)]
    pub files: Vec<PathBuf>,
    /// Init files and variables
    #[command(flatten)]
    pub inputs: ScriptInputs,
    /// A job setting; a SET in the script overrides it; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// Also show which state of this savepoint or retained checkpoint is kept, starts empty or is dropped; needs a cluster
    #[arg(long, short = 's', aliases = ["from-savepoint", "fromSavepoint"], value_name = "PATH")]
    pub from: Option<String>,
    /// What becomes of that state
    #[command(flatten)]
    pub state: StateFlags,
    /// Which cluster; without a running one, the plan is made here
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `state`.
#[derive(Debug, Subcommand)]
pub enum StateCommand {
    /// List the operators with their keys and bytes, and the CREATE TABLE statements that read their state
    Inspect(InspectArgs),
}

/// The arguments of `state inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The directory of a savepoint, or the external path of a checkpoint
    pub path: String,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: OutputFormat,
    /// For the `s3.*` keys.
    #[command(flatten)]
    pub settings: ProcessArgs,
}
