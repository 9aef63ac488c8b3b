//! Why a drill cannot start or go on.

use crate::slowdown::SlowdownFailure;
use holdfast_common::config::ConfigError;
use holdfast_fixtures::FixtureError;
use holdfast_local::LocalError;
use holdfast_local::health::Unhealthy;
use holdfast_rest::client::RestError;
use std::path::PathBuf;
use std::time::Duration;

/// An error that ends a drill.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The cluster cannot be started or found, or a file operation failed.
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error(transparent)]
    Rest(#[from] RestError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The files of the replaced connectors cannot be read or written.
    #[error(transparent)]
    Fixture(#[from] FixtureError),
    /// `--against` names a directory without a running cluster.
    #[error(
        "no cluster is running in {dir}: start one with `holdfast up --dir {dir}`, or omit --against for a temporary cluster"
    )]
    NoCluster { dir: PathBuf },
    /// The temporary cluster did not accept the user's script.
    #[error("failed to submit the script: {0}")]
    ScriptRejected(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The user's job has failed, is blocked, or fails at every restart.
    #[error("job '{name}' {condition}: {error}")]
    JobFailed {
        name: String,
        /// What the job does, as a verb phrase.
        condition: String,
        /// The job's own error.
        error: String,
    },
    /// The user's job did not get to where the drill waited for it.
    #[error("{awaited}: no progress for {} s: {source}", timeout.as_secs())]
    JobStalled {
        /// What the drill waited for.
        awaited: String,
        timeout: Duration,
        /// The result of the last check.
        source: Box<NotSteady>,
    },
    /// `--watch` selects no job, or several.
    #[error(transparent)]
    JobLookup(#[from] holdfast_rest::job_lookup::JobLookupError),
    /// A real cluster has nothing to watch.
    #[error(
        "no job{} is running, and the drill measures one; start it first",
        name.as_ref().map(|name| format!(" '{name}'")).unwrap_or_default()
    )]
    NoRunningJob { name: Option<String> },
    /// This cluster does not allow the case.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedCase),
    /// The cluster is not healthy.
    #[error(transparent)]
    Unhealthy(Box<Unhealthy>),
    /// The cluster reports settings that this build does not know.
    #[error("the cluster runs with the settings of another version: {0}")]
    ForeignSettings(#[source] ConfigError),
    /// A coordinator's RPC address is invalid.
    #[error("invalid RPC address: {0}")]
    InvalidAddress(#[from] tonic::transport::Error),
    /// There is no slot for the job.
    #[error("the cluster has no free slot for the drill's job")]
    NoFreeSlot,
    /// The cluster did not accept the job.
    #[error("failed to submit the drill's job: {0}")]
    Submit(#[source] RestError),
    /// The job did not load and checkpoint its initial state.
    #[error(
        "the job is {state} and has no checkpoint of its {keys} keys, of which it has read about {read}: {}; try a smaller --state",
        exception.as_deref().unwrap_or("no task has failed")
    )]
    FillFailed {
        state: String,
        /// The keys that it should have.
        keys: u64,
        /// The keys that it has read.
        read: u64,
        exception: Option<String>,
    },
    /// The process that the fault should hit is not running.
    #[error("failed to inject the fault: {victim} is not running")]
    NoVictim {
        /// The process or its role.
        victim: String,
    },
    /// The case injects no fault.
    #[error("case '{0}' injects no fault")]
    NotAFault(&'static str),
    /// A rescale or an update failed.
    #[error("failed to change the job ({change}): {reason}")]
    ChangeFailed {
        change: String,
        /// The cluster's reason, or the timeout.
        reason: String,
    },
    /// The cluster did not reach a steady state before a fault.
    #[error("the cluster is not in a steady state after {} s: {source}", timeout.as_secs())]
    SteadyStateTimeout {
        /// How long the drill waited.
        timeout: Duration,
        /// The result of the last check.
        source: Box<NotSteady>,
    },
    /// The cluster did not recover from a fault.
    #[error("{case}, run {run} ({victim}): not recovered {} s after the fault: {source}", timeout.as_secs())]
    RecoveryTimeout {
        case: &'static str,
        /// The run, from 1.
        run: u32,
        victim: String,
        /// How long the drill waited.
        timeout: Duration,
        /// The result of the last check.
        source: Box<NotSteady>,
    },
    /// A slow case had no effect, or the cluster did not cope with it.
    #[error("{case}, run {run} ({victim}): {source}")]
    SlowdownFailed {
        case: &'static str,
        /// The run, from 1.
        run: u32,
        victim: String,
        source: SlowdownFailure,
    },
    /// The sink's files contain something else than the job's rows.
    #[error("{0} lines of the committed files are not rows of the job")]
    UnparsableOutput(u64),
}

/// Why a case cannot run on a cluster.
#[derive(Debug, thiserror::Error)]
pub enum UnsupportedCase {
    /// The case cuts links.
    #[error(
        "{0} cuts links, which needs a cluster with relays: start it with `holdfast up --relays`, or omit --against"
    )]
    NeedsRelays(&'static str),
    /// The case is a slowdown.
    #[error("{0} needs a new cluster for each run, which the drill prepares for it: omit --against")]
    NeedsOwnCluster(&'static str),
    /// The case needs relays in the drill's process.
    #[error("{0} needs a temporary cluster, whose links the drill controls: omit --against")]
    NeedsTemporaryCluster(&'static str),
    /// The case needs replaced connectors.
    #[error("{0} separates a worker from a script's tables: name the script with --job")]
    NeedsScript(&'static str),
    /// The case changes the built-in job.
    #[error("{0} applies only to the built-in job: omit --job, or choose another case")]
    NeedsBuiltInJob(&'static str),
    /// A real cluster's processes cannot inject the case.
    #[error("{0} cannot run on a real cluster: drill it on a temporary one, with --job instead of --rest")]
    NotOnRealCluster(&'static str),
    #[error("{0} needs more than one coordinator")]
    NeedsFollower(&'static str),
    /// The cluster has too few free slots.
    #[error("rescale needs {needed} free slots, and the cluster has {free}")]
    FreeSlots {
        /// The slots that the case needs.
        needed: u32,
        free: u32,
    },
    /// Snapshot storage is not a local directory.
    #[error("storage-outage needs snapshot storage in a local directory, and this cluster uses {url}")]
    RemoteStorage { url: String },
    /// Snapshot storage is still moved aside.
    #[error(
        "storage-outage cannot run: an earlier drill was killed before it restored snapshot storage. Stop the cluster, delete \
         the file {dir} if there is one, and move {aside} there"
    )]
    StorageStillAside {
        /// Where it belongs.
        dir: PathBuf,
        /// Where it is.
        aside: PathBuf,
    },
    /// Snapshot storage is outside of the cluster's directory.
    #[error(
        "storage-outage cannot run: {dir} is not inside the cluster's directory {cluster}, so other clusters may be using it"
    )]
    SharedStorage { dir: PathBuf, cluster: PathBuf },
    /// The directory of snapshot storage cannot be determined.
    #[error("storage-outage cannot run: {0}")]
    StorageUnusable(#[from] LocalError),
}

/// What keeps a cluster from counting as steady, or as recovered.
#[derive(Debug, thiserror::Error)]
pub enum NotSteady {
    /// A process fails its check.
    #[error(transparent)]
    Unhealthy(Box<Unhealthy>),
    #[error(transparent)]
    Rest(#[from] RestError),
    #[error(transparent)]
    Fixture(#[from] FixtureError),
    /// The probe of writes, or of reads, gets no response.
    #[error("no {0} has been served")]
    NotServed(&'static str),
    /// The job is not fully running.
    #[error("the job is {state}, and {tasks} of its tasks are not running")]
    JobNotRunning {
        state: String,
        /// The tasks that neither run nor have finished.
        tasks: usize,
    },
    /// No checkpoint has completed since the last restart or fault.
    #[error("no new checkpoint has completed")]
    NoCheckpoint,
    /// The job restarted, or the leader changed, a moment ago.
    #[error("the last restart or election is too recent")]
    TooRecent,
    /// The job has not passed the rows that it had emitted before the fault.
    #[error("the job has not caught up")]
    NotCaughtUp,
    #[error("no leader responds")]
    NoLeader,
    /// A fault's victim is not as healthy as before.
    #[error("{0} is not back in the cluster")]
    NotBack(String),
    /// A process that was told to end still runs.
    #[error("the stopped process has not exited")]
    StillRunning,
    /// The input has ended, and the job has not.
    #[error("the job has not finished")]
    NotFinished,
    /// The leader does not give a job's state.
    #[error("the leader does not respond: {0}")]
    NoResponse(String),
    /// The committed files have gaps.
    #[error("{0} rows are missing")]
    RowsMissing(u64),
    /// The sink has committed no file since the fault.
    #[error("nothing has been committed")]
    NothingCommitted,
}

impl From<Unhealthy> for DrillError {
    fn from(error: Unhealthy) -> Self {
        Self::Unhealthy(Box::new(error))
    }
}

impl From<Unhealthy> for NotSteady {
    fn from(error: Unhealthy) -> Self {
        Self::Unhealthy(Box::new(error))
    }
}
