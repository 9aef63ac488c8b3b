//! The connector interface. The planner validates tables through a [`ConnectorRegistry`]; workers get readers, writers and
//! committers from it.
//!
//! A slot thread polls readers and writers, so they must not block on the network. Slow work is returned as a closure that
//! runs on another thread.

use crate::cascade::{CascadeTargets, SinkCascade};
use crate::catalog::{CatalogRequest, CatalogResponse};
use crate::compatibility::SourceEdits;
pub use crate::connector_error::{ConnectorError, ConnectorErrorKind};
use crate::descriptor::ConnectorDescriptor;
use crate::graph::TableSpec;
use crate::rejection::{Rejections, RowOrigins};
pub use crate::replay::{Replay, Rerun, RerunNeed};
use crate::resnapshot::{SnapshotMarker, SnapshotSupport, TruncateContext, TruncateSinks, WrittenRows};
pub use crate::rows::{Changelog, RowKind};
use crate::scan_filter::ColumnCondition;
pub use crate::source_lag::SourceLag;
pub use crate::table_check::{CheckResult, TableFinding};
pub use crate::table_lookup::{Lookup, LookupContext, LookupResult};
use crate::takeover::{LogExtent, MidInputStart};
pub use crate::wake::Wake;
use crate::warnings::Warnings;
use crate::write_budget::WriteBudget;
use crate::write_lease::WriteLease;
use arrow::record_batch::RecordBatch;
use holdfast_common::clock::SharedClock;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

/// The connector of a bare `SELECT`'s sink: its rows go to the client.
pub const COLLECT: &str = "collect";

/// The connector that generates the row numbers of a `VALUES` clause, with Flink's options for sequences.
pub const SEQUENCE_GENERATOR: &str = "datagen";

/// The connector behind the table function of this name.
pub const SAVEPOINT_METADATA: &str = "savepoint_metadata";

/// The values of a row as display text; `None` for NULL.
pub type Cells = Vec<Option<String>>;

/// All connectors of a process, by name.
pub trait ConnectorRegistry: Send + Sync {
    /// The connectors that a script can name. A registry that wraps another one includes its descriptors.
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor>;

    /// Checks a source table: connector, options (every option of the WITH clause must be known), types.
    ///
    /// # Errors
    /// [`ConnectorError::definition`].
    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError>;

    /// Checks a sink table.
    ///
    /// # Errors
    /// [`ConnectorError::definition`].
    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError>;

    /// The options of a table that [`Self::source`] and [`Self::sink`] accept, and that have no effect.
    fn ineffective_options(&self, _table: &TableSpec) -> Vec<crate::ineffective_options::IneffectiveOption> {
        Vec::new()
    }

    /// Asks or changes an external catalog. It blocks until the catalog has answered.
    ///
    /// # Errors
    /// [`ConnectorError::io`] if the catalog cannot be reached; any other kind if it refuses.
    fn catalog(&self, request: &CatalogRequest) -> Result<CatalogResponse, ConnectorError> {
        Err(ConnectorError::definition(format!(
            "'{}': this connector registry has no external catalogs",
            request.name
        )))
    }

    /// Rows of a [`COLLECT`] sink as text, which the worker sends to the client.
    ///
    /// # Errors
    /// If a column's type has no text.
    fn cells(&self, _rows: &RecordBatch) -> Result<Vec<Cells>, ConnectorError> {
        Err(ConnectorError::definition(
            "this connector registry cannot display rows".to_owned(),
        ))
    }
}

/// The properties of a source table. They have no defaults, so that no connector can overlook one.
#[derive(Debug, Clone)]
pub struct SourceProperties {
    /// Whether its input ends.
    pub is_bounded: bool,
    /// Which rows it gives. Readers of more than [`Changelog::Append`] answer [`SourcePoll::Changes`]. The deletion of an
    /// upsert has the primary key, and may have NULL in all other columns.
    pub changelog: Changelog,
    /// Whether it reads its table again on [`SourceEdits::resnapshots`]. Its first subtask must then read all rows.
    pub snapshots: SnapshotSupport,
    /// The table's own `table.exec.source.idle-timeout`, if its options set one.
    pub idle_timeout: Option<Duration>,
    /// The table's own `pipeline.auto-watermark-interval`, if its options set one.
    pub watermark_interval: Option<Duration>,
    /// Whether the input's server keeps offsets that another job can continue from ([`Source::commit_offsets`]).
    pub commits_offsets: bool,
    /// What stays on the input's server after a job has ended and can fill its disk, and how to remove it. Tables that may
    /// leave the same thing have the same text. See [`Source::find_leftover`].
    pub leftover: Option<String>,
    /// Whether it implements [`Source::lookup`]. An error in its options for lookups fails only the plan of a lookup join.
    pub has_lookup: Result<bool, ConnectorError>,
}

/// What a source's server keeps for its job, such as a replication slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerLeftover {
    /// Equal for all tables that use it, whichever address they give the server.
    pub identity: String,
    /// What and where it is.
    pub description: String,
    /// What the server stores because of it.
    pub bytes: u64,
    /// A client is connected to it now.
    pub is_in_use: bool,
}

pub trait Source: Send + Sync {
    /// What the planner and the runtime must know of the table. It does no IO.
    fn properties(&self) -> SourceProperties;

    /// Whether its readers can skip rows by such a condition in [`TableSpec::scan_filter`]. A position that was stored under
    /// one filter must stay valid under any other. It does no IO.
    fn can_filter(&self, _condition: &ColumnCondition) -> bool {
        false
    }

    /// About how large a bounded table is, if that is cheap to find out. A batch job reads smaller tables first. It may block.
    fn size_bytes(&self) -> Option<u64> {
        None
    }

    /// Whether two readers get the same inserts, at less cost than storing them in a join. It does no IO.
    fn can_read_twice(&self) -> bool {
        false
    }

    /// A reader for one subtask. `restored` holds the state of every split of every former subtask (empty on a fresh
    /// start); the reader takes those that are its own: assignment is a pure function of (split id, parallelism).
    ///
    /// # Errors
    /// If the input cannot be opened.
    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError>;

    /// Opens the input as a new reader would, and lists what is wrong. It changes nothing there: it creates no topic, slot or
    /// publication, and disturbs no running reader. Runs on a worker, and may block.
    ///
    /// # Errors
    /// If the input cannot be opened.
    fn check(&self) -> CheckResult {
        Ok(vec![TableFinding::unchecked("this connector has no check")])
    }

    /// Fits the splits that another script or job has stored to this table and its server, before [`Self::reader`] gets them.
    /// The result may omit the splits of other subtasks, but is never empty. It may block.
    ///
    /// # Errors
    /// If the positions belong to other data than the table has now.
    fn adapt_splits(
        &self,
        _context: &SourceContext,
        restored: Vec<SplitState>,
        _edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(restored)
    }

    /// Stores the positions of a job's last checkpoint there, after the sinks have committed it. Idempotent; runs on any
    /// worker, and may block.
    ///
    /// # Errors
    /// [`ConnectorError::io`] is retried; anything else is logged.
    fn commit_offsets(&self, _splits: &[SplitState]) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// Checks that the rows which a job would read again are still there, and the same. Runs on the leader, and may block.
    ///
    /// # Errors
    /// Why that is not so, or not certain.
    fn check_replay(&self, _replay: &Replay) -> Result<(), ConnectorError> {
        Err(ConnectorError::conflict("its rows may have changed".to_owned()))
    }

    /// Names input that a rerun needs, and that is gone. Runs on a coordinator, and may block.
    ///
    /// # Errors
    /// If the input cannot be asked.
    fn missing_input(&self, _rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        Ok(None)
    }

    /// By split, what the server has of a log that a takeover can read up to a [`TableSpec::cut`]. It may block.
    ///
    /// # Errors
    /// If the server cannot be asked.
    fn log_extents(&self) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        Ok(BTreeMap::new())
    }

    /// Asks the server for [`SourceProperties::leftover`]; `None` if it is gone. Runs on a coordinator, and may block.
    ///
    /// # Errors
    /// If the server cannot be asked.
    fn find_leftover(&self) -> Result<Option<ServerLeftover>, ConnectorError> {
        Ok(None)
    }

    /// Deletes it at a user's request. Idempotent; runs on a coordinator, and may block.
    ///
    /// # Errors
    /// If it is in use, or the server cannot be asked.
    fn delete_leftover(&self) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// One subtask's way to the rows that have given values in the columns at `keys`, of which there is at least one.
    ///
    /// # Errors
    /// If the table cannot be asked.
    fn lookup(&self, _keys: &[usize], _context: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        Err(ConnectorError::definition(
            "this connector does not support lookup joins".to_owned(),
        ))
    }
}

#[derive(Clone)]
pub struct SourceContext {
    pub job: JobId,
    pub subtask: u32,
    pub parallelism: u32,
    /// Stamps and rate limits.
    pub clock: SharedClock,
    /// Rows that did not parse and were skipped by option.
    pub bad_records: Arc<AtomicU64>,
    /// What the job's operators should know of the input, beside that number.
    pub warnings: Arc<Warnings>,
    /// For when input has come.
    pub wake: Wake,
    /// Other subtasks, and the next reader of the positions, may run a build of this level ([`holdfast_common::features`]).
    pub feature_level: u32,
    /// Decides about records that cannot be read.
    pub rejections: Arc<Rejections>,
}

/// Where one split continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SplitState {
    /// Stable name of the split.
    pub split_id: String,
    /// Position of the next record, in the connector's own versioned form.
    pub position: Vec<u8>,
    /// Everything of the split was emitted.
    pub finished: bool,
}

/// How a reader's snapshot has changed. The snapshot consists of numbered entries, in the order of their numbers.
#[derive(Debug, Clone, Default)]
pub struct SnapshotChanges {
    /// The entries that are not listed are gone.
    pub has_all: bool,
    /// Those that may have changed.
    pub entries: Vec<SnapshotEntry>,
}

#[derive(Debug, Clone)]
pub struct SnapshotEntry {
    /// It identifies the entry while the reader lives.
    pub number: usize,
    /// The index of the first of `states` among [`SourceReader::splits`], if the reader lists it.
    pub split: Option<usize>,
    /// None if the entry is gone.
    pub states: Vec<SplitState>,
}

/// Rows of one split.
#[derive(Debug)]
pub struct SourceBatch {
    /// Index of the split among those that [`SourceReader::splits`] lists; stable while the reader lives.
    pub split: usize,
    /// Rows in the table's physical schema.
    pub rows: RecordBatch,
}

#[derive(Debug)]
pub enum SourcePoll {
    Batch(SourceBatch),
    /// Rows with a kind for each.
    Changes(SourceBatch, Vec<RowKind>),
    /// Only from a source with [`SourceProperties::snapshots`], or with
    /// [`TableSpec::truncate_events`]. The reader of such a table returns [`SnapshotMarker::Truncate`] twice for each event:
    /// while its position is before the event, and when it has moved past it. The connector registry passes the second one on.
    Marker(SnapshotMarker),
    /// Nothing now; ask again after this long at the latest.
    Pending(Duration),
    /// A split has come to its end (others may continue). It no longer holds the watermark back.
    SplitFinished(usize),
    /// Nothing will ever come again from this subtask.
    End,
}

/// What the source operator wants of one split in a poll.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SplitDemand {
    /// The split's watermark; the least value of all if it has none yet.
    pub event_time_ms: i64,
    /// About so many of its rows at most.
    pub rows_max: usize,
    /// It is too far ahead of its alignment group.
    pub is_paused: bool,
    /// Its table has an alignment group, which waits for every split to have a watermark.
    pub is_aligned: bool,
}

impl SplitDemand {
    /// For a split that is not paused.
    #[must_use]
    pub fn new(rows_max: usize, event_time_ms: i64) -> Self {
        Self {
            event_time_ms,
            rows_max,
            is_paused: false,
            is_aligned: false,
        }
    }
}

/// Reads splits, one subtask's share of a source.
pub trait SourceReader: Send {
    /// At most about `max_rows` rows. Never waits.
    ///
    /// # Errors
    /// The attempt fails.
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError>;

    /// As [`Self::poll`], of a table with event time, with a `demand` for each split. A reader that can choose reads the
    /// split that is furthest behind, so that no split holds event time back for longer than it must.
    ///
    /// No reader is polled while all its splits are paused. Otherwise it leaves a paused split alone, unless it must read
    /// that one before it can get to another.
    ///
    /// # Errors
    /// As [`Self::poll`].
    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        self.poll(demand(0).rows_max)
    }

    /// Before the first poll, if the sinks that no state precedes can apply a `TRUNCATE` of this table.
    fn truncate_sinks_with(&mut self, _truncate: TruncateSinks) {}

    /// Before the first poll, if the job's state and sinks can apply the cascades of this table's foreign keys.
    fn apply_cascades_with(&mut self, _targets: CascadeTargets) {}

    /// Before the first poll, if only checkpoints make the job's output visible, and one begins at this interval. The reader may
    /// then read less often, as long as each record reaches the same [`Self::snapshot`]. Returns for how much longer a drain must
    /// poll the reader, so that it gets the records that it has put off.
    fn pace_by_checkpoints(&mut self, _interval: Duration) -> Duration {
        Duration::ZERO
    }

    /// A drain declares the input complete. Returns whether the reader may hold records back that are due now. It is then polled
    /// until [`SourcePoll::End`], which it reaches without waiting for more input. Otherwise it ends where it is.
    fn end_input(&mut self) -> bool {
        false
    }

    /// Where the rows of the batch came from that the last poll returned. Asked after every batch, so it must be cheap.
    fn origins(&self) -> Option<RowOrigins> {
        None
    }

    /// Names of this reader's splits, in the order of their indexes. Grows when files appear.
    fn splits(&self) -> Vec<String>;

    /// Those from an index on. It is asked for many times a second: a reader whose splits grow for weeks looks at the new
    /// ones only.
    fn splits_from(&self, first: usize) -> Vec<String> {
        self.splits().into_iter().skip(first).collect()
    }

    /// Of a reader without a checkpoint that does not begin with the first record of its input.
    fn mid_input_start(&self) -> Option<MidInputStart> {
        None
    }

    /// Identifies the connection within this process, if the readers of other tables may use it too. While one of them is not
    /// polled, the others get nothing.
    fn shared_connection(&self) -> Option<usize> {
        None
    }

    /// Whether other subtasks have all splits. Such a subtask does not hold event time back, even without an idle timeout.
    fn has_no_assigned_splits(&self) -> bool {
        false
    }

    /// For how long a split has had nothing to read, if the reader knows. A split whose server does not answer is not
    /// idle. With `None` the time counts in which the subtask waited for input.
    fn idle_time(&self, _split: usize) -> Option<Duration> {
        None
    }

    /// Whether it has emitted all that its input had when it was opened, and so all that an earlier attempt can have read.
    /// With a [`TableSpec::cut`]: all before that. `is_waiting`: its last poll has found nothing to read.
    fn has_caught_up(&self, is_waiting: bool) -> bool {
        is_waiting
    }

    /// How far this reader is behind its input. Asked once, when the task is built.
    fn lag(&self) -> SourceLag {
        SourceLag::Unknown
    }

    /// Position of the next record to emit, for every split known, including finished ones.
    ///
    /// # Errors
    /// The checkpoint is declined. [`ConnectorError::postponed`] does not count as a failed checkpoint.
    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError>;

    /// How [`Self::snapshot`] has changed since the last call; the first call has all of it. A reader that may have many
    /// thousands of splits implements this, and its checkpoints then cost what has changed.
    fn snapshot_changes(&mut self) -> Option<SnapshotChanges> {
        None
    }

    /// A checkpoint is complete in the log.
    fn notify_checkpoint_complete(&mut self, _checkpoint: CheckpointId) {}
}

/// The properties of a sink table. They have no defaults, so that no connector can overlook one.
#[derive(Debug, Clone)]
pub struct SinkProperties {
    /// Which rows it accepts.
    pub changelog: Changelog,
    /// The columns by which it keeps rows, if its options decide them. The planner uses them as the table's PRIMARY KEY.
    pub own_key: Option<Vec<usize>>,
    /// Whether writers return committables that must be committed.
    pub commits: bool,
    /// Whether its server aborts output that is not committed by its [`Committable::deadline`]. Such sinks commit first.
    pub has_commit_deadline: bool,
    /// Whether no reader can see what a writer was given before it is committed.
    pub stages_output: bool,
    /// Whether [`Sink::recover`] removes all output after the restored checkpoint, committed output included.
    pub retracts_output: bool,
    /// Whether writers pass rows to [`SinkContext::rejections`]. The task then remembers where its recent rows came from.
    pub rejects_rows: bool,
    pub pace: SinkPace,
    /// The absolute path of the directory that all workers must share, if the output is on a local file system. The runtime
    /// makes sure that a worker sees the job's own directory there before the worker writes, commits or recovers.
    pub shared_directory: Option<PathBuf>,
    /// Where the output is stored, for messages.
    pub location: Option<String>,
}

/// What limits the speed of a sink, and so when the runtime can measure that speed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SinkPace {
    /// The sink is never slower than its input, so the job's buffers need not start small.
    Unlimited,
    /// The writer works on the slot thread, or its buffer starts small, so every write shows its speed.
    Writes,
    /// A server, or a query's client. Its speed shows only when the writer is full, so the job's buffers stay small while there
    /// is little input.
    Server,
}

/// What the leader knows about a commit, beside its committables.
#[derive(Debug, Clone, Default)]
pub struct CommitScope {
    pub job: JobId,
    /// On whose behalf it commits or recovers.
    pub attempt: AttemptId,
    /// The checkpoint; `None` when the job starts from nothing.
    pub checkpoint: Option<CheckpointId>,
    /// Tasks start from the checkpoint next, or the job has ended without reaching the end of its input.
    pub recovers: bool,
    /// No later checkpoint has completed, so a recovery has no committed output to undo.
    pub is_newest: bool,
    /// No attempt follows.
    pub is_last: bool,
    /// The Raft log lacks this last commit, so its committables may come again. Another call follows without them.
    pub may_be_repeated: bool,
    /// Another job or script may continue from the checkpoint, so no committed row may stay hidden.
    pub publishes_all: bool,
    /// A user has accepted that the rows of lost transactions are missing.
    pub accepts_loss: bool,
    /// The checkpoints to which the job can still fall back.
    pub retained: Vec<CheckpointId>,
    /// Until its first own checkpoint: the jobs whose state it continues.
    pub ancestors: Vec<JobId>,
}

impl CommitScope {
    /// That of [`Sink::recover`], which knows nothing else.
    #[must_use]
    pub fn of_recovery(job: JobId, attempt: AttemptId, restored: Option<CheckpointId>) -> Self {
        Self {
            job,
            attempt,
            checkpoint: restored,
            recovers: true,
            ..Self::default()
        }
    }
}

pub trait Sink: Send + Sync {
    /// What the planner and the runtime must know of the table. It does no IO.
    fn properties(&self) -> SinkProperties;

    /// A writer for one subtask.
    ///
    /// # Errors
    /// If the output cannot be opened.
    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError>;

    /// Opens the output as a writer would, and lists what is wrong. It changes nothing there: it creates no topic, table or
    /// file, and fences no running writer. Runs on a worker, and may block.
    ///
    /// # Errors
    /// If the output cannot be opened.
    fn check(&self) -> CheckResult {
        Ok(vec![TableFinding::unchecked("this connector has no check")])
    }

    /// Makes committables visible. Idempotent; runs on any worker, from the committables alone, after the checkpoint's
    /// log entry. May block (it runs on a thread for blocking work).
    ///
    /// # Errors
    /// [`ConnectorError::io`] is retried, and [`ConnectorErrorKind::TransactionLost`] makes the job fall back or wait.
    /// Anything else stops the job.
    fn commit(&self, checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError>;

    /// [`Self::commit`] as the runtime calls it. A sink that keeps committed rows hidden for a while needs the scope.
    ///
    /// # Errors
    /// As [`Self::commit`].
    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> Result<(), ConnectorError> {
        self.commit(scope.checkpoint.unwrap_or_default(), committables)
    }

    /// Whether committed rows may stay hidden until a later commit or [`Self::conclude`]. It does no IO.
    fn hides_committed_rows(&self) -> bool {
        false
    }

    /// Called after all sinks have committed the checkpoint, if the scope recovers or is the job's last. It makes all committed
    /// rows visible. A recovery also removes what abandoned attempts of the job left behind, and makes invisible again what later
    /// checkpoints had committed. A sink without commits has nothing to do. Idempotent, and may block.
    ///
    /// # Errors
    /// As [`Self::commit`]; a sink that cannot undo a later commit returns [`ConnectorError::conflict`].
    fn conclude(&self, _scope: &CommitScope) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// [`Self::conclude`] before tasks start from `restored`, or from nothing. The runtime does not call it, so no sink
    /// overrides it.
    ///
    /// # Errors
    /// As [`Self::conclude`].
    fn recover(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<(), ConnectorError> {
        self.conclude(&CommitScope::of_recovery(job, attempt, restored))
    }

    /// Whether the server confirms that the table has no row. May block.
    fn is_known_empty(&self) -> bool {
        false
    }

    /// Deletes all rows of the table, to which the job has `written` rows and is not writing now. May block.
    ///
    /// # Errors
    /// If some rows may be another writer's. [`ConnectorError::io`] is retried.
    fn truncate(&self, _written: &WrittenRows, _context: &TruncateContext) -> Result<(), ConnectorError> {
        Err(ConnectorError::definition(
            "this sink cannot be truncated".to_owned(),
        ))
    }

    /// Applies cascades to the rows that the table has now, while the job writes others. A sink that can be truncated must
    /// support it. Returns the hash of each deleted row's key. May block.
    ///
    /// # Errors
    /// If some rows may be another writer's. [`ConnectorError::io`] is retried.
    fn cascade(
        &self,
        _request: &SinkCascade,
        _context: &TruncateContext,
    ) -> Result<Vec<u64>, ConnectorError> {
        Err(ConnectorError::definition(
            "this sink cannot apply a cascade".to_owned(),
        ))
    }
}

#[derive(Clone)]
pub struct SinkContext {
    pub job: JobId,
    /// The attempt: part of every unfinished object's name.
    pub attempt: AttemptId,
    /// The sink operator's identity.
    pub uid: String,
    pub subtask: u32,
    /// How many there are of it.
    pub parallelism: u32,
    pub clock: SharedClock,
    /// Directory for temporary files of this worker.
    pub tmp_dir: PathBuf,
    /// Called when the writer is no longer backpressured.
    pub wake: Wake,
    /// Warnings for the job's operators.
    pub warnings: Arc<Warnings>,
    /// The committables may be read by a build of this level ([`holdfast_common::features`]).
    pub feature_level: u32,
    /// Decides about rows that cannot be written.
    pub rejections: Arc<Rejections>,
    /// A writer whose rows are visible at once sends nothing while this is not valid, and overwrites no key unless it is
    /// confirmed.
    pub lease: WriteLease,
    /// Whether the table may be ahead of the writer's rows until [`SinkWriter::end_replay`]. Only jobs with a sink that
    /// has [`ConnectorDescriptor::has_constraints`] track that.
    pub is_replaying: bool,
    /// `None` if the job starts without a checkpoint, or if the sink is new in its script.
    pub restored: Option<RestoredSink>,
}

/// What the restored checkpoint has of a sink.
#[derive(Debug, Clone, Default)]
pub struct RestoredSink {
    /// Those of all former subtasks. They are committed already. A job that starts from a savepoint has none.
    pub committables: Arc<[Committable]>,
    /// The [`SinkWriter::state`] of each former subtask that had one. Savepoints, updates and rescales keep it.
    pub states: Arc<[Vec<u8>]>,
    /// Whether another script or job has taken the checkpoint.
    pub is_updated: bool,
}

/// Something prepared and not yet visible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committable {
    /// The checkpoint at whose barrier it was prepared.
    pub checkpoint: CheckpointId,
    /// Who prepared it.
    pub subtask: u32,
    /// The sink's own versioned record.
    pub data: Vec<u8>,
    /// No checkpoint that lists it completes after this time, because its commit might come too late. It is not stored.
    pub deadline: Option<Instant>,
}

/// What remains to be done to make a prepared output durable (flush, fsync, upload). Runs off the slot thread.
pub type PrepareJob = Box<dyn FnOnce() -> Result<Vec<Committable>, ConnectorError> + Send>;

/// Encodes a writer's state in the sink's own versioned form. Runs off the slot thread, after the checkpoint's [`PrepareJob`].
pub type SinkState = Box<dyn FnOnce() -> Vec<u8> + Send + Sync>;

/// Whether a writer takes rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// It accepts rows. With a duration, it must be polled again after that time at the latest.
    Ready(Option<Duration>),
    /// It is backpressured, and calls [`SinkContext::wake`] when that ends. Until then the task reads no input.
    Full,
    /// As [`Self::Full`] for this time at most, but it accepts the rows before a barrier that is on its way.
    Throttled(Duration),
}

/// Lets a file sink make its rows durable between barriers.
#[derive(Debug, Clone)]
pub struct EarlyWrites {
    /// Bounds the rows that are not durable.
    pub budget: WriteBudget,
    /// The checkpoint after the restored one. The first barrier has this number or a greater one. `None` in a dry run, whose rows
    /// need not be kept.
    pub next_checkpoint: Option<CheckpointId>,
}

/// Writes one subtask's share of a sink. No call waits for a network: what is sent over one is in a buffer that
/// something else empties, and [`Self::poll`] says when that is full.
pub trait SinkWriter: Send {
    /// Asks the writer, before its first row, to buffer no more than its server takes in about this time. A writer with
    /// a buffer sizes it with a [`crate::buffer_limit::BufferLimit`].
    fn debloat(&mut self, _target: Duration) {}

    /// Called before the first row, except for a dead-letter table. Without it, a file sink syncs or uploads only at barriers.
    fn write_early(&mut self, _terms: EarlyWrites) {}

    /// Called before each unit of work of the task: flushes what is due by time, and returns errors of earlier writes.
    ///
    /// # Errors
    /// The attempt fails.
    fn poll(&mut self, _now_ms: u64) -> Result<Readiness, ConnectorError> {
        Ok(Readiness::Ready(None))
    }

    /// A checkpoint is complete in the log: what was prepared for it and for those before it is being committed.
    fn notify_checkpoint_complete(&mut self, _checkpoint: CheckpointId) {}

    /// No further rows come soon, so the buffered ones need not wait for a flush interval.
    fn flush_soon(&mut self) {}

    /// Whether it has rows that its server has not acknowledged. It calls [`SinkContext::wake`] when that ends.
    fn is_writing(&self) -> bool {
        false
    }

    /// The memory of its buffers and open files, which the worker attributes to its job. Called as often as [`Self::poll`].
    fn memory_bytes(&self) -> usize {
        0
    }

    /// The job's sources have caught up ([`SourceReader::has_caught_up`]), so the table is not ahead of the rows that follow.
    ///
    /// # Errors
    /// The attempt fails.
    fn end_replay(&mut self) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// Event time has advanced. The greatest value of all says that the input has ended.
    fn watermark(&mut self, _watermark_ms: i64) {}

    /// Takes rows in the table's physical schema.
    ///
    /// # Errors
    /// The attempt fails.
    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError>;

    /// Takes rows of several kinds, one for each row. Only sinks whose [`SinkProperties::changelog`] is more than
    /// [`Changelog::Append`] are given any, and only those of [`Changelog::Retract`] get
    /// [`RowKind::UpdateBefore`].
    ///
    /// # Errors
    /// As [`Self::write`].
    fn write_changelog(&mut self, _rows: &RecordBatch, _kinds: &[RowKind]) -> Result<(), ConnectorError> {
        Err(ConnectorError::definition("this sink is append-only".to_owned()))
    }

    /// A little state for the checkpoint that was just prepared. Every writer of a later attempt gets that of all subtasks in
    /// [`RestoredSink::states`]. Not of a dead-letter table.
    fn state(&self) -> Option<SinkState> {
        None
    }

    /// Closes what was written before the barrier, so that it can become visible when the checkpoint completes. The
    /// runtime keeps the committables until then: those of an aborted checkpoint ride into the next one.
    ///
    /// # Errors
    /// The attempt fails: what could not be closed comes back only by replaying.
    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError>;
}
