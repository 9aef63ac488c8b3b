//! Every limit of the project, each with its reason. A limit is never written anywhere else.

use std::time::Duration;

/// Largest gRPC message in either direction: a full Raft batch (2 MiB) with an entry of [`ZOOKEEPER_ENTRY_BYTES_MAX`], or a large
/// acknowledgement, with a margin.
pub const RPC_MESSAGE_BYTES_MAX: usize = 24 << 20;
/// Largest entry of the replicated log. Larger metadata goes to snapshot storage, with its digest in the log.
pub const LOG_ENTRY_BYTES_MAX: usize = 1 << 20;
/// The largest `zookeeper.max-request-size`: above the values of `jute.maxbuffer` that ClickHouse's operators report.
pub const ZOOKEEPER_REQUEST_BYTES_MAX: usize = 16 << 20;
/// An entry of ZooKeeper's data tree: its clients' largest request, with their identities.
pub const ZOOKEEPER_ENTRY_BYTES_MAX: usize = ZOOKEEPER_REQUEST_BYTES_MAX + (256 << 10);
/// Largest SQL script that is accepted: half a log entry, since the script is stored in one.
pub const SQL_TEXT_BYTES_MAX: usize = 512 << 10;
/// Jobs of one script: fewer than [`ENDED_JOBS_MAX`], so that a repeated submission still finds the first.
pub const SCRIPT_JOBS_MAX: usize = 500;
/// Bytes of all jobs and answers of one script. Each job repeats the definitions before it.
pub const SCRIPT_STEPS_BYTES_MAX: usize = 16 << 20;
/// Definitions in all persistent catalogs. A client fetches all of them for a script that uses one.
pub const CATALOG_DEFINITIONS_MAX: usize = 10_000;
/// The SQL text of those definitions.
pub const CATALOG_BYTES_MAX: usize = 16 << 20;
/// The SQL text of one definition: a job's script must have room for a few of them.
pub const CATALOG_DEFINITION_BYTES_MAX: usize = SQL_TEXT_BYTES_MAX / 4;
/// Changes of the persistent catalogs whose idempotency keys are remembered: more than one script makes.
pub const CATALOG_REQUESTS_MAX: usize = 2 * SCRIPT_JOBS_MAX;
/// Brackets, CASEs and signs of a script inside one another, the statement itself included.
pub const SQL_NESTING_MAX: usize = 50;
/// Operators and brackets of a script without a comma between them. The parser makes a tree of them that can be as deep
/// as they are many, and that has to fit into [`PLAN_STACK_BYTES`]; a CASE may still have thousands of branches.
pub const SQL_CHAIN_MAX: usize = 4096;
/// Depth of an expression, in which every operator of a chain is a level, and number of queries in one UNION ALL. The
/// optimizer's time grows with the square of the depth: 3,000 levels took 7 s, so that these take some 50 ms.
pub const SQL_DEPTH_MAX: usize = 256;
/// Depth of a query with everything that it reads: its views and subqueries, and in each the deepest expression. The
/// optimizer puts them into one another, and workers evaluate the result on [`SLOT_STACK_BYTES`].
pub const SQL_LEVELS_MAX: usize = 1000;
/// Columns, constants and operators of a script, views counted wherever they are read and small arguments as often as their
/// function needs them. No text has more of its own, and some hundred megabytes hold these.
pub const SQL_PARTS_MAX: usize = SQL_TEXT_BYTES_MAX;
/// Calls of scalar functions in Java and Python in one query. Each is an operator with an instance of its function in every
/// subtask, and a level of the plan.
pub const SQL_FUNCTION_CALLS_MAX: usize = 512;
/// Expressions that the parser may read once more because it had taken them for something else. A right script needs
/// hardly any; a mistake inside of nested ones doubles their number at every level.
pub const SQL_RETRIES_MAX: usize = 50_000;
/// Stack of the thread that plans a script. Parser, binder and optimizer call themselves for every level, with frames of
/// tens of kilobytes where they are compiled without optimisation. What is not touched takes no memory.
pub const PLAN_STACK_BYTES: usize = 256 << 20;
/// Stack of a slot's thread: a query of [`SQL_LEVELS_MAX`] can become one expression of that depth.
pub const SLOT_STACK_BYTES: usize = 32 << 20;
/// Largest body of a REST request.
pub const REST_BODY_BYTES_MAX: usize = 1 << 20;
/// Largest frame between workers; a batch that is larger is split before it is sent.
pub const EXCHANGE_FRAME_BYTES_MAX: usize = 64 << 20;
/// Bytes that a channel holds at most. Two full batches keep a sender busy for a round trip.
pub const EXCHANGE_CREDIT_BYTES: usize = 1 << 20;
/// Bytes that a task's channels of one edge share. A sender collects as many before it sends a batch to each receiver, which
/// gives 16 receivers full batches of narrow rows.
pub const EXCHANGE_EDGE_BYTES: usize = 2 << 20;
/// Bytes that all receivers of one edge share, so that a job's buffers stop growing at a parallelism of 32.
pub const EXCHANGE_SHUFFLE_BYTES: usize = 64 << 20;
/// The least share of a channel in both budgets, so that batches stop shrinking. It is reached at a parallelism of 64.
pub const EXCHANGE_CHANNEL_BYTES_MIN: usize = 16 << 10;
/// Rows that a batch aims at: large enough to amortise per-batch work, small enough to stay in cache.
pub const BATCH_ROWS: usize = 4096;
/// Keys that a window firing merges or sorts in one step: a millisecond's work, so that other tasks of the slot go on.
pub const FIRING_KEYS_PER_STEP: u32 = 16_384;
/// Responses remembered per client session, for retries of requests that were in flight together.
pub const SESSION_WINDOW: usize = 256;
/// Client sessions in the replicated state; the least recently used one is dropped beyond it.
pub const SESSIONS_MAX: usize = 10_000;
/// Exceptions kept per job, as in Flink (`web.exception-history-size`).
pub const EXCEPTIONS_PER_JOB: usize = 16;
/// The accepted losses that a job remembers. It needs one only until a checkpoint is past it, and a user accepts each by hand.
pub const ACCEPTED_LOSSES_PER_JOB: usize = 1000;

/// Savepoints, updates and rescales that a job remembers. Half of them may be unfinished.
pub const OPERATIONS_PER_JOB: usize = 32;

/// The report of an update in the log, which shares an entry with the script. A longer one goes only to the client.
pub const STATE_REPORT_BYTES_MAX: usize = 128 << 10;
/// Ended jobs kept in the replicated state, oldest dropped first (Flink: `jobstore.max-capacity`, unbounded there).
pub const ENDED_JOBS_MAX: usize = 1000;
/// Ended jobs that are kept beside those, because each is the last of its name and `holdfast apply` may ask for it.
pub const LAST_JOBS_MAX: usize = 1000;
/// How long a cancelled job keeps its last checkpoint by default: a mistake before a long weekend can still be undone.
pub const CANCELLED_STATE_AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Jobs that a restored job remembers as its ancestors: the first, and the latest ones.
pub const ANCESTORS_PER_JOB: usize = 32;
/// Finished checkpoints whose statistics are kept per job (Flink: `web.checkpoints.history` = 10).
pub const CHECKPOINT_HISTORY: usize = 10;

/// Events of the failover timeline that the log keeps of one job, of the cluster itself, and in all: a job that fails again and
/// again pushes out only its own.
pub const TIMELINE_JOB_EVENTS_MAX: usize = 32;
/// See [`TIMELINE_JOB_EVENTS_MAX`].
pub const TIMELINE_CLUSTER_EVENTS_MAX: usize = 128;
/// See [`TIMELINE_JOB_EVENTS_MAX`].
pub const TIMELINE_EVENTS_MAX: usize = 1024;
/// One of them: a cause of a few lines, and what a leader change has meant to a hundred jobs.
pub const TIMELINE_RECORD_BYTES_MAX: usize = 8 << 10;

/// The end of a worker's log that the leader has for REST: some hundred lines.
pub const WORKER_LOG_BYTES_MAX: usize = 32 << 10;
/// Checkpoint numbers that a leader reserves at once, so that a trigger needs no log entry.
pub const CHECKPOINT_ID_BLOCK: u64 = 1000;
/// The time between two checkpoints while a sink holds changes, unless the job's interval is shorter. It is the default
/// interval, so holding never costs more checkpoints than a job with default settings takes.
pub const HELD_CHANGES_INTERVAL: Duration = Duration::from_secs(1);
/// Deadline of a control call between processes on a healthy network.
pub const RPC_DEADLINE: Duration = Duration::from_secs(5);
/// Deadline for opening a connection between processes.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// Pending proposals at the leader; more are refused as busy, so that memory stays bounded.
pub const PROPOSALS_PENDING_MAX: usize = 4096;
/// Coordinators' user-visible key-value space: largest key and value.
pub const KV_KEY_BYTES_MAX: usize = 1024;
/// See [`KV_KEY_BYTES_MAX`].
pub const KV_VALUE_BYTES_MAX: usize = 256 << 10;
/// All keys and values of that space: every coordinator holds them in memory, and sends them in a snapshot.
pub const KV_BYTES_MAX: usize = 256 << 20;
/// Deadline of one call to snapshot storage or an object store that moves no data to speak of.
pub const STORAGE_DEADLINE: Duration = Duration::from_secs(15);
/// How long a job waits for a store that throttles its requests before it restarts. S3 takes about a minute to scale a prefix.
pub const THROTTLING_WAIT_MAX: Duration = Duration::from_secs(90);
/// Slowest transfer that is waited for: a large object's deadline grows by its size over this.
pub const STORAGE_BYTES_PER_SECOND_MIN: u64 = 2 << 20;
/// Deletions that run at once, so that collecting many objects neither takes for ever nor floods the store.
pub const STORAGE_DELETES_CONCURRENT: usize = 8;
/// Objects that one request deletes: half of what S3 accepts, so that a slow store keeps the [`STORAGE_DEADLINE`].
pub const STORAGE_DELETE_OBJECTS_MAX: usize = 500;
/// The largest part that is stored in its checkpoint's manifest instead of an object. It is Flink's default threshold.
pub const INLINE_PART_BYTES_MAX: usize = 20 << 10;
/// All such parts of one checkpoint: the leader holds them in memory, and every worker reads them for a restore.
pub const INLINE_JOB_BYTES_MAX: usize = 2 << 20;
/// Keys in that space: it is for people and drills, not a database.
pub const KV_ENTRIES_MAX: usize = 1_000_000;
/// Names, keys, addresses and paths in the replicated state.
pub const NAME_BYTES_MAX: usize = 1024;
/// Text of one stored exception: a long stack, and small enough that a job's whole history fits a REST answer.
pub const EXCEPTION_TEXT_BYTES_MAX: usize = 16 << 10;
/// Times of failures kept per job, for the restart strategy's rates and delays; of earlier ones the number is kept.
pub const FAILURE_TIMES_PER_JOB: usize = 1000;
pub const WORKERS_MAX: usize = 10_000;
/// Jobs that have not ended.
pub const ACTIVE_JOBS_MAX: usize = 10_000;
/// Key groups of a job, as in Flink (`pipeline.max-parallelism`).
pub const MAX_PARALLELISM_MAX: u32 = 1 << 15;
/// Checkpoints of a job in the catalogue, retired ones included: far beyond any retention, so that a collector that
/// stands still is noticed.
pub const CHECKPOINTS_PER_JOB_MAX: usize = 10_000;
/// Checkpoint numbers reserved by one entry.
pub const CHECKPOINT_RESERVE_MAX: u64 = 1_000_000;
/// Time that a deployment tries to reach a peer that does not answer. One that answers may go on restoring.
pub const EXCHANGE_CONNECT_DEADLINE: Duration = Duration::from_secs(30);
/// Pause between two attempts to reach a peer that has not deployed yet.
pub const EXCHANGE_CONNECT_RETRY: Duration = Duration::from_millis(20);
/// Largest handshake between workers: ids and an address, nothing else.
pub const EXCHANGE_HELLO_BYTES_MAX: usize = 4096;
/// Time that a cancelled attempt's tasks have to stop; a connector that blocks longer is reported as leaked.
pub const CANCEL_DEADLINE: Duration = Duration::from_secs(5);
/// Time after which a worker ends itself if a cancelled task still computes. Flink has 180 s (`task.cancellation.timeout`).
pub const HANG_DEADLINE: Duration = Duration::from_secs(60);
/// For each slot, the threads that may hang in cancelled tasks. Each keeps its tasks' memory, so with more the worker exits.
pub const HUNG_THREADS_PER_SLOT_MAX: usize = 8;
/// With so many hung calls of one job, a worker refuses the job's deployments and commits. All jobs share 512 threads for
/// blocking work.
pub const HUNG_CALLS_PER_JOB_MAX: usize = 32;
/// Of those threads, how many snapshot storage in a directory may take, and how many the local copies of checkpoints.
pub const DIRECTORY_THREADS_MAX: usize = 128;
/// Events that an engine holds for its agent before it keeps them on its own side.
pub const ENGINE_EVENTS_MAX: usize = 1024;
/// Commands that wait in one task's mailbox; a task that falls behind this far does not step and fails.
pub const TASK_MAIL_MAX: usize = 4096;
/// Turns that a task takes before the next task of its slot has its turn: one slow task must not delay barriers.
pub const TASK_POLLS_PER_STEP: usize = 16;
/// Longest time that an idle slot thread sleeps: bounds the harm of a connector that forgets to name its deadline.
pub const SLOT_PARK_MAX: Duration = Duration::from_secs(1);
/// Committables that a sink subtask keeps for checkpoints that never complete; beyond it the attempt fails.
pub const COMMITTABLES_PENDING_MAX: usize = 100_000;
/// What one task's sinks may have waiting for a checkpoint to complete, encoded: it travels in one acknowledgement, so
/// half a message. Beyond it the attempt fails, and its output is made anew from the last checkpoint.
pub const COMMITTABLES_TASK_BYTES_MAX: usize = 8 << 20;
/// The same of a whole job: the leader holds it in memory and writes it into one manifest.
pub const COMMITTABLES_JOB_BYTES_MAX: usize = 128 << 20;
/// Keyed objects of one task's snapshot, some 128 to 256 GiB: their list fills the other half of an acknowledgement.
pub const KEYED_OBJECTS_TASK_MAX: usize = 32_768;
/// Committables in one Commit message, encoded: a quarter of a message, since the script and its settings go with them.
pub const COMMIT_SLICE_BYTES: usize = 4 << 20;
/// Committables in one Commit message: on an object store each costs a call or two, sixteen at a time, and all of them have
/// [`COMMIT_DEADLINE`]. A repeated commit reads local files again to compare them: a cancelled job whose last checkpoint was
/// half committed leaves the rest out if 256 of its files take longer than that.
pub const COMMIT_SLICE_COUNT: usize = 256;
/// How long a REST request waits for a leader before it is answered with 503: several elections under load, and less
/// than the timeout of any HTTP client.
pub const REST_LEADER_WAIT: Duration = Duration::from_secs(2);
/// Deadline of a REST request that reads, or proposes one entry to the log.
pub const REST_DEADLINE: Duration = Duration::from_secs(15);
/// Deadline of a REST request that changes the members: a learner must first receive the whole state.
pub const REST_MEMBERS_DEADLINE: Duration = Duration::from_secs(60);
/// Time for a client to send a request's headers, so that idle connections do not pile up.
pub const REST_HEADER_DEADLINE: Duration = Duration::from_secs(10);
/// Open REST connections of one coordinator; a further one evicts an unauthorized one, or waits in the kernel's backlog.
pub const REST_CONNECTIONS_MAX: usize = 1024;
/// Unfinished TLS handshakes at one port; one more ends the oldest.
pub const HANDSHAKES_MAX: usize = 512;
/// Time from accepting a connection to the end of its TLS handshake.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// How long before a certificate expires people are warned.
pub const CERTIFICATE_EXPIRY_WARNING: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Longest `Idempotency-Key`: enough for a UUID with a prefix; it is stored in the log.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;
/// What the log keeps of an ended job's task counters: some seven hundred subtasks. More is not kept at all.
pub const LAST_REPORTS_BYTES_MAX: usize = 64 << 10;
/// What a file source reads at once: large enough to amortise the system call, small enough to stay in cache.
pub const SOURCE_CHUNK_BYTES: usize = 128 << 10;
/// Input that one poll of a source parses at most, so that barriers wait for milliseconds only.
pub const SOURCE_POLL_BYTES_MAX: usize = 4 << 20;
/// Largest record of a file source that spans several lines; beyond it a quote was probably never closed.
pub const RECORD_BYTES_MAX: usize = 8 << 20;
/// Longest line of a text file, and largest record of an Avro file: enough for a document or a picture in a column.
pub const FILE_LINE_BYTES_MAX: usize = 64 << 20;
/// Tasks of one job, all its vertices together: REST lists each of them.
pub const JOB_TASKS_MAX: u64 = 100_000;
/// Submitted scripts, and also jobs, that a process plans at the same time. Each may take hundreds of megabytes, and
/// consensus needs a processor.
pub const PLANS_AT_ONCE: usize = 2;
/// Files of one source table. Its readers keep the position of each in memory, and each subtask lists all of them.
pub const SOURCE_FILES_MAX: usize = 1_000_000;
/// Files that one reader of a table with event time reads side by side: each has a buffer and a descriptor. More unread
/// files hold event time back until they are read.
pub const SOURCE_FILES_OPEN_MAX: usize = 64;
/// What a file source requests of an object at once: a request costs little beside it, and an open file holds one or two.
pub const SOURCE_BLOCK_BYTES: u64 = 1 << 20;
/// Blocks that are fetched ahead of one sequential read, and of the next files: they cover 20 ms at 800 MB a second.
pub const SOURCE_READ_AHEAD_BLOCKS: usize = 16;
/// Requests of one file source's subtask at a time, and files that it fetches ahead: small files cost one latency each.
pub const SOURCE_REQUESTS_MAX: usize = 128;
/// Deadline of one of them. It may be throttled, and shares the network with the others.
pub const SOURCE_REQUEST_DEADLINE: Duration = THROTTLING_WAIT_MAX.saturating_add(STORAGE_DEADLINE);
/// What a file sink gathers before it writes.
pub const SINK_BUFFER_BYTES: usize = 256 << 10;
/// One part of an upload to an object store; S3 wants at least 5 MiB and at most 10,000 parts.
pub const SINK_PART_BYTES: usize = 8 << 20;
/// Deadline of one try to commit a checkpoint's sinks on one worker; then another worker is asked. Commits are
/// idempotent, so a slow one that goes on does no harm.
pub const COMMIT_DEADLINE: Duration = Duration::from_secs(30);
/// Deadline for a worker to restore and build its share of an attempt. State of some gigabytes must fit in.
pub const DEPLOY_DEADLINE: Duration = Duration::from_secs(600);
/// How long a new attempt waits for the tasks of the old one to be gone. They are fenced anyway; waiting only spares
/// them the company.
pub const CANCEL_WAIT: Duration = Duration::from_secs(1);
/// How long the end of a job waits for its tasks to be gone.
pub const END_WAIT: Duration = Duration::from_secs(5);
/// How long after a job's end, or after the last worker has said that it has stopped, storage is searched once more for
/// objects that nothing refers to. Uploads that were under way then have ended: each has [`STORAGE_DEADLINE`].
pub const LATE_SWEEP_AFTER: Duration = Duration::from_secs(2 * STORAGE_DEADLINE.as_secs());
/// How long a cancelled job waits for its sinks to commit what its newest checkpoint holds.
pub const CANCEL_COMMIT_WAIT: Duration = Duration::from_secs(30);
/// Commands queued for one worker. A worker that lags behind by more is disconnected and comes back.
pub const WORKER_QUEUE_MAX: usize = 4096;
/// Inputs queued for the leader's services; beyond it workers' streams are read more slowly.
pub const LEADER_QUEUE_MAX: usize = 8192;
/// Least time between two publications of the live view.
pub const LIVE_VIEW_INTERVAL: Duration = Duration::from_millis(50);
/// The time between two updates of its jobs, for each job: an update copies the reports of every job that has new ones.
pub const LIVE_VIEW_INTERVAL_PER_JOB: Duration = Duration::from_millis(3);
/// The upper bound of that time.
pub const LIVE_VIEW_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Messages that a worker keeps for the next leader while it has none; more means that something is very wrong, and the
/// oldest are dropped (a checkpoint then times out).
pub const AGENT_ATTEMPTS_MAX: usize = 65_536;
/// Messages queued for the leader: all that was kept for it must fit at once, and what happens meanwhile.
pub const AGENT_QUEUE_MAX: usize = AGENT_ATTEMPTS_MAX + 4096;
/// The JSON header of a frame to or from a runner: the stack traces of all rows of one result.
pub const RUNNER_HEADER_BYTES_MAX: usize = 128 << 20;
/// The rows in a frame to or from a runner: half of what a Java array holds.
pub const RUNNER_BODY_BYTES_MAX: usize = 1 << 30;
/// Replies of one function that wait for their operator. Beyond it the runner is backpressured.
pub const RUNNER_REPLIES_MAX: usize = 2;
/// How long a runner may take to listen, on a busy machine with a cold disk.
pub const RUNNER_START_TIMEOUT: Duration = Duration::from_secs(60);
/// The least timeout for describing, opening and closing a function, however short `user-code.timeout` is: libraries load then.
pub const RUNNER_OPEN_TIMEOUT_MIN: Duration = Duration::from_secs(15);
/// How long a runner that is no longer needed may take to close its functions.
pub const RUNNER_CLOSE_WAIT: Duration = Duration::from_secs(2);
/// How long a job's runners wait for its next attempt: longer than the first delays of a restart strategy.
pub const RUNNER_LINGER: Duration = Duration::from_secs(5);
/// How long a runner that has described a call waits for the next one of a script or an interactive session.
pub const DESCRIBING_RUNNER_LINGER: Duration = Duration::from_secs(20);
/// Calls that one worker describes at once, and the sets of files for which it keeps runners for that.
pub const DESCRIBING_RUNNERS_MAX: usize = 2;
/// One line of a runner's output in the log.
pub const RUNNER_LINE_BYTES_MAX: usize = 2000;
/// Lines of one runner that are logged in each [`RUNNER_LOG_PERIOD`]: several stack traces.
pub const RUNNER_LOG_LINES_MAX: u64 = 500;
/// The period of that limit.
pub const RUNNER_LOG_PERIOD: Duration = Duration::from_secs(10);
/// The last lines of a runner's output in the message of its crash.
pub const RUNNER_TAIL_LINES: usize = 20;
/// Artifacts that a worker keeps on its disk for later runners: four of the largest that can be uploaded by default.
pub const ARTIFACT_CACHE_BYTES_MAX: u64 = 2 << 30;
/// Deadline of one try to plan a job's script.
pub const PLAN_DEADLINE: Duration = Duration::from_secs(60);
/// Deadline for the workers to describe one call of a user-defined function: a download, and a JVM's start on a busy machine.
pub const DESCRIBE_DEADLINE: Duration = Duration::from_secs(180);
/// Deadline of a REST request with a script whose functions a coordinator has described.
pub const FUNCTIONS_REQUEST_DEADLINE: Duration = Duration::from_secs(300);
/// Scripts that one coordinator reads at a time while they wait for their functions. Each has a planning thread.
pub const FUNCTION_READS_MAX: usize = 4;
/// Deadline of a REST request that transfers an artifact: 512 MB at 300 kB a second.
pub const ARTIFACT_REQUEST_DEADLINE: Duration = Duration::from_secs(1800);
/// How long an artifact is unused before it is retired, and then again before it is deleted. It is far above the time from an
/// upload to its job's log entry.
pub const ARTIFACT_GRACE: Duration = Duration::from_secs(3600);
/// Rows of a query that wait for the client in one subtask, beside one batch; then the subtask takes no input.
pub const RESULT_WAITING_BYTES_MAX: usize = 1 << 20;
/// Rows of a query in one message or answer, unless a single row is larger.
pub const RESULT_PAGE_BYTES: usize = 256 << 10;
/// Statements of one session of the SQL gateway that wait or run, open queries included. Each holds its text or a page of rows.
pub const SQL_GATEWAY_ACTIVE_OPERATIONS_MAX: usize = 32;
/// Operations that one session of the SQL gateway keeps. Flink's JDBC driver never closes those without a result set.
pub const SQL_GATEWAY_OPERATIONS_MAX: usize = 128;
/// One row of a query as text: it must fit a message.
pub const RESULT_ROW_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// How long the leader holds rows that a worker offers before it answers that the client has not taken them.
pub const RESULT_OFFER_WAIT: Duration = Duration::from_secs(3);
