//! Parts of messages that the drill, the fault harness, the simulators and the benchmarks search for in logs and exceptions.
//!
//! The code that writes a message and the checker that looks for it share the constant, so rewording the message cannot
//! make the checker miss it.

pub const AUDIT_TARGET: &str = "holdfast::audit";

/// Two coordinators computed different states from the same log. Released versions log the same text, and the test of a
/// rolling upgrade looks for it in their logs too: it cannot change.
pub const STATE_DIVERGED: &str = "the coordinators' states differ";

/// A sink cannot commit output that a completed checkpoint contains. The number of rows comes before it.
pub const COMMITTED_ROWS_LOST: &str = "committed rows are lost";

/// A peer was silent for `heartbeat.timeout`. The duration follows.
pub const HEARTBEAT_TIMED_OUT: &str = "no heartbeat received for";

/// A worker's connection broke, and the worker did not return within `heartbeat.timeout`. The duration follows.
pub const RECONNECT_TIMED_OUT: &str = "it did not reconnect within";

/// A cancelled job has ended although its sinks have not committed and cleaned up.
pub const SINK_CLEANUP_TIMED_OUT: &str =
    "the cancelled job's sinks did not finish committing and cleaning up";

/// A worker stops although its jobs have not moved to other workers.
pub const SHUTDOWN_TIMED_OUT: &str = "graceful shutdown timed out";

/// A task begins with a table's state that its worker has held as a hot standby.
pub const STANDBY_PROMOTED: &str = "standby is promoted";

/// A job gives up a checkpoint. `checkpoint N` comes before it.
pub const NOT_RESTORABLE: &str = "cannot be restored";

/// Why a job whose fallback is otherwise exact waits for a user. The sink's name comes before it.
pub const REPLACES_VISIBLE_FILES: &str = "would replace visible files";

/// A follower has found the leader's port closed.
pub const LEADER_GONE: &str = "the leader's process is gone";

/// A coordinator starts an election.
pub const VOTES_REQUESTED: &str = "asks for votes";

/// A coordinator's view of who leads has changed. The line has the fields `term` and `mine`.
pub const LEADERSHIP: &str = "leadership";

/// A new leader's claim is in the log, and it serves requests.
pub const LEADERSHIP_CLAIMED: &str = "this coordinator leads";

/// The leader gives up a worker. `worker 'ID'` comes before it. Failures in the replicated state have the same words.
pub const WORKER_LOST: &str = "is lost";

/// A worker is silent, and its jobs may move before it is lost. `worker 'ID'` comes before it, also in the jobs' exceptions.
pub const WORKER_SUSPECTED: &str = "is suspected";

/// A worker's stream to a leader is open. The line has a field `epoch`.
pub const WORKER_ATTACHED: &str = "attached to the leader";

/// A new leader has taken over a job's running tasks. `attempt N` comes before it.
pub const ATTEMPT_ADOPTED: &str = "is adopted: all its tasks run";

/// A worker starts the tasks of a new attempt.
pub const ATTEMPT_STARTED: &str = "attempt starts";
