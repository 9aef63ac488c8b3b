//! Every metric's name, type and meaning. A released name never changes.

#[derive(Debug, Clone, Copy)]
pub(super) struct Info {
    pub name: &'static str,
    pub kind: &'static str,
    pub help: &'static str,
}

macro_rules! metrics {
    ($($id:ident = $kind:literal $name:literal $help:literal;)*) => {
        /// Index of a metric in [`ALL`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Metric { $($id),* }
        /// The registry, in the page's order.
        pub(super) static ALL: &[(Metric, Info)] =
            &[$((Metric::$id, Info { name: $name, kind: $kind, help: $help })),*];
    };
}

metrics! {
    RaftIsLeader = "gauge" "holdfast_raft_is_leader" "1 if this coordinator is the leader.";
    RaftLeader = "gauge" "holdfast_raft_leader" "Id of the leader as this coordinator knows it, 0 if none.";
    RaftQuorumOk = "gauge" "holdfast_raft_quorum_ok" "On the leader: 1 while it has a quorum.";
    RaftTerm = "gauge" "holdfast_raft_term" "Raft term of this coordinator.";
    RaftLastLog = "gauge" "holdfast_raft_last_log" "Index of the last entry in this coordinator's log.";
    RaftApplied = "gauge" "holdfast_raft_applied" "Index of the last entry that this coordinator has applied.";
    RaftSnapshot = "gauge" "holdfast_raft_snapshot" "Index of the last entry in this coordinator's snapshot.";
    RaftMembers = "gauge" "holdfast_raft_members" "Members of the Raft group, by role.";
    RaftSyncDuration = "histogram" "holdfast_raft_sync_duration_seconds" "From a write to the Raft log until it is durable.";
    RaftSyncCurrent = "gauge" "holdfast_raft_sync_seconds" "The last such time, or that of a write which has already waited longer.";
    RaftLogBytes = "gauge" "holdfast_raft_log_bytes" "Size of the Raft log's files.";
    RaftDiskFree = "gauge" "holdfast_raft_disk_free_bytes" "Free space on the disk of the Raft log.";
    RaftDiskTotal = "gauge" "holdfast_raft_disk_total_bytes" "Size of that disk.";
    RaftRoundTrip = "gauge" "holdfast_raft_peer_round_trip_seconds" "The last round trip to another coordinator.";
    RaftClockOffset = "gauge" "holdfast_raft_peer_clock_offset_seconds" "How far another coordinator's clock is ahead of this one's.";
    RaftFatal = "gauge" "holdfast_raft_fatal" "1 if consensus has stopped on this coordinator: the process must be replaced.";
    DigestMismatch = "gauge" "holdfast_state_digest_mismatch" "1 if coordinators computed different states from the same log: stop and report.";
    CertificateExpiry = "gauge" "holdfast_certificate_expiry_timestamp_seconds" "When a certificate of this coordinator expires, seconds since the epoch.";
    FeatureLevel = "gauge" "holdfast_feature_level" "The cluster's enabled feature level.";
    Problems = "gauge" "holdfast_problems" "Current entries of /problems, by kind and severity.";
    RecoveryDuration = "histogram" "holdfast_recovery_duration_seconds" "From a failure until a new leader leads or the job runs again, by kind.";
    TaskManagers = "gauge" "holdfast_numRegisteredTaskManagers" "Registered workers.";
    SlotsTotal = "gauge" "holdfast_taskSlotsTotal" "Slots of all registered workers.";
    SlotsAvailable = "gauge" "holdfast_taskSlotsAvailable" "Available slots.";
    SlotsNeeded = "gauge" "holdfast_taskSlotsNeeded" "Slots that all jobs need, with those of waiting jobs and those that the autoscaler asks for.";
    WorkerMemoryUsed = "gauge" "holdfast_taskmanager_memoryUsedBytes" "Resident memory of a worker.";
    WorkerMemoryLimit = "gauge" "holdfast_taskmanager_memoryLimitBytes" "A worker's memory limit. At 90 % of it the worker stops its largest job.";
    WorkerCpuTime = "counter" "holdfast_taskmanager_cpu_seconds_total" "CPU time of a worker's process.";
    WorkerCpuCores = "gauge" "holdfast_taskmanager_cpuCores" "Processors that a worker may use.";
    WorkerFalseSuspicions = "counter" "holdfast_taskmanager_falseSuspicions_total" "How often this leader has suspected a worker that then returned before its timeout.";
    RunningJobs = "gauge" "holdfast_numRunningJobs" "Jobs that have not ended.";
    JobState = "gauge" "holdfast_job_state" "1 for the job's current state.";
    JobAttempt = "gauge" "holdfast_job_attempt" "Current attempt of the job, from 1.";
    RecommendedParallelism = "gauge" "holdfast_job_recommendedParallelism" "The parallelism that the autoscaler wants, while the job has another one.";
    NumRestarts = "counter" "holdfast_numRestarts" "Restarts of the job, including one for each update and rescale.";
    JobRestarts = "counter" "holdfast_job_restarts_total" "Restarts of the job, without updates and rescales.";
    JobCpuTime = "counter" "holdfast_job_cpu_seconds_total" "CPU time of the job's slot threads since its attempt started.";
    JobStateMemory = "gauge" "holdfast_job_stateMemoryBytes" "Bytes of the job's state in the memory of all workers.";
    StandbyCovered = "gauge" "holdfast_job_standbyCovered" "For a job with standbys, 1 while every slot has one that keeps up with the checkpoints.";
    StandbyLag = "gauge" "holdfast_job_standbyLag" "How far the slowest of the job's standbys is behind the last checkpoint, in milliseconds.";
    CheckpointsCompleted = "counter" "holdfast_numberOfCompletedCheckpoints" "Completed checkpoints of the job.";
    CheckpointsFailed = "counter" "holdfast_numberOfFailedCheckpoints" "Failed checkpoints of the job.";
    CheckpointsFailedInARow = "gauge" "holdfast_numberOfConsecutiveFailedCheckpoints" "Failed checkpoints since the last completed one.";
    CheckpointsInProgress = "gauge" "holdfast_numberOfInProgressCheckpoints" "Checkpoints in progress.";
    LastCheckpointId = "gauge" "holdfast_lastCompletedCheckpointId" "Id of the last completed checkpoint.";
    LastCheckpointTime = "gauge" "holdfast_lastCompletedCheckpointTimestamp" "When the last checkpoint completed, milliseconds since the epoch.";
    LastCheckpointDuration = "gauge" "holdfast_lastCheckpointDuration" "End-to-end duration of the last completed checkpoint, in milliseconds.";
    LastCheckpointSize = "gauge" "holdfast_lastCheckpointSize" "Bytes of state of the last completed checkpoint.";
    LastCheckpointAge = "gauge" "holdfast_lastCheckpoint_age_seconds" "Time since the last checkpoint completed, or since the submission before the first.";
    CheckpointInterval = "gauge" "holdfast_checkpoint_interval_seconds" "The job's checkpoint interval.";
    CheckpointDuration = "histogram" "holdfast_checkpoint_duration_seconds" "From the trigger of a checkpoint until it is complete.";
    CommitDuration = "histogram" "holdfast_commit_duration_seconds" "From the completion of a checkpoint until its sinks have committed.";
    RecordsIn = "counter" "holdfast_numRecordsIn" "Rows into a vertex since its attempt started.";
    RecordsOut = "counter" "holdfast_numRecordsOut" "Rows out of a vertex since its attempt started.";
    BytesIn = "counter" "holdfast_numBytesIn" "Bytes into a vertex since its attempt started.";
    BytesOut = "counter" "holdfast_numBytesOut" "Bytes out of a vertex since its attempt started.";
    LateRecords = "counter" "holdfast_numLateRecordsDropped" "Late rows that were dropped because their window had closed.";
    RequiredWatermarkDelay = "gauge" "holdfast_requiredWatermarkDelay" "The least watermark delay of a table that would have kept its late rows, in milliseconds.";
    BadRecords = "counter" "holdfast_numBadRecordsSkipped" "Rows that failed to parse and were skipped, as a table option allows.";
    DeadLetters = "counter" "holdfast_numDeadLetterRecords" "Records that were written to dead-letter tables since the attempt started.";
    EmitLag = "gauge" "holdfast_currentEmitEventTimeLag" "Milliseconds by which a CDC source is behind its database.";
    PendingRecords = "gauge" "holdfast_pendingRecords" "Records that a Kafka source has not read yet.";
    WatermarkLag = "gauge" "holdfast_watermarkLag" "Milliseconds by which the lowest watermark of a vertex is behind the clock.";
    Parallelism = "gauge" "holdfast_parallelism" "Subtasks of a vertex.";
    Skew = "gauge" "holdfast_subtask_skew_ratio" "Recent rows into the most loaded subtask of a vertex, over the mean of its subtasks.";
    MostLoadedSubtask = "gauge" "holdfast_subtask_most_loaded" "The index of that subtask, from 0.";
    BusyTimeMax = "gauge" "holdfast_maxBusyTimeMsPerSecond" "Recent busy time of the busiest subtask of a vertex.";
    BusyTime = "counter" "holdfast_accumulatedBusyTimeMs" "Milliseconds that a vertex's subtasks were busy.";
    BackpressuredTime = "counter" "holdfast_accumulatedBackPressuredTimeMs" "Milliseconds that a vertex's subtasks were backpressured.";
    Watermark = "gauge" "holdfast_currentInputWatermark" "Lowest watermark of a vertex, milliseconds of event time.";
    OperatorRecordsIn = "counter" "holdfast_operator_numRecordsIn" "Rows into an operator since its attempt started.";
    OperatorRecordsOut = "counter" "holdfast_operator_numRecordsOut" "Rows out of an operator since its attempt started.";
    OperatorBusyTime = "counter" "holdfast_operator_accumulatedBusyTimeMs" "Milliseconds that an operator was busy, summed over its subtasks.";
    OperatorWatermark = "gauge" "holdfast_operator_currentOutputWatermark" "Lowest output watermark of an operator, milliseconds of event time.";
    OperatorStateMemory = "gauge" "holdfast_operator_stateMemoryBytes" "Bytes of an operator's state in memory, in all subtasks.";
    OperatorStateDisk = "gauge" "holdfast_operator_stateDiskBytes" "Bytes of an operator's state in RocksDB's files, in all subtasks.";
    Znodes = "gauge" "holdfast_zookeeper_znodes" "Nodes of ZooKeeper's data tree.";
    Ephemerals = "gauge" "holdfast_zookeeper_ephemerals" "Ephemeral nodes of the data tree.";
    TreeBytes = "gauge" "holdfast_zookeeper_bytes" "Bytes of the data tree's paths, data and ACLs.";
    Sessions = "gauge" "holdfast_zookeeper_sessions" "Open sessions of ZooKeeper's clients.";
    TreeLimitUsage = "gauge" "holdfast_zookeeper_limit_usage_ratio" "The used share of a limit of the data tree, from 0 to 1.";
    Connections = "gauge" "holdfast_zookeeper_connections" "Connections to this coordinator's ZooKeeper ports.";
    Watches = "gauge" "holdfast_zookeeper_watches" "Watches of those connections.";
    OutstandingRequests = "gauge" "holdfast_zookeeper_outstanding_requests" "Their requests that have no reply yet.";
    PacketsReceived = "counter" "holdfast_zookeeper_packets_received_total" "Requests from ZooKeeper's clients.";
    PacketsSent = "counter" "holdfast_zookeeper_packets_sent_total" "Replies and watch events to ZooKeeper's clients.";
    RefusedConnections = "counter" "holdfast_zookeeper_refused_connections_total" "Connections that the ZooKeeper ports refused.";
}
