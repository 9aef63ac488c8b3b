//! A small running job for the tests of the responses.

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_common::{
    AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId, VertexId,
};
use holdfast_coordinator::leader::placement::Locality;
use holdfast_coordinator::live::{LiveJob, LiveTask, LiveView, LiveWorker, WorkerHardware};
use holdfast_dataflow::graph::{Edge, JobGraph, OperatorNode, Partitioning, TableSpec, Vertex};
use holdfast_dataflow::operator::{CalcSpec, OperatorSpec};
use holdfast_machine::state::{
    Attempt, Checkpoint, CheckpointOutcome, CheckpointStats, CheckpointStatus, ClusterIdentity, Job,
    JobFailure, JobStatus, LeaderClaim, RegisteredWorker, SlotAssignment, State,
};
use holdfast_proto::control::{OperatorReport, RecentMetrics, TaskReport, TaskStatus};
use holdfast_proto::snapshot::TaskWarning;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub(crate) const JOB: JobId = JobId(0xabc);

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("carrier", DataType::Utf8, true)]))
}

/// Two vertices with two subtasks each: calc, then sink.
pub(crate) fn graph() -> JobGraph {
    let calc = OperatorSpec::Calc(CalcSpec {
        filter: None,
        projection: None,
        schema: schema(),
    });
    let sink = OperatorSpec::Sink(TableSpec {
        name: "result".into(),
        connector: "filesystem".into(),
        options: BTreeMap::new(),
        schema: schema(),
        ..TableSpec::default()
    });
    let vertex = |id: u32, name: &str, spec: OperatorSpec| Vertex {
        id: VertexId(id),
        name: name.into(),
        parallelism: 2,
        first_slot: 0,
        chain: vec![OperatorNode {
            lines: Vec::new(),
            retractions: Default::default(),
            failed_rows: None,
            outdated: Default::default(),
            uid: format!("uid-{id}"),
            name: name.into(),
            spec,
            schema: schema(),
        }],
    };
    JobGraph {
        has_fixed_parallelism: false,
        name: "flights".into(),
        vertices: vec![
            vertex(0, "Source: flights", calc),
            vertex(1, "Sink: result", sink),
        ],
        edges: vec![Edge {
            changes: false,
            id: 0,
            from: VertexId(0),
            to: VertexId(1),
            input: 0,
            partitioning: Partitioning::Hash(vec![0]),
            schema: schema(),
        }],
        parallelism: 2,
        max_parallelism: 128,
        settings: BTreeMap::new(),
    }
}

pub(crate) fn checkpoint() -> Checkpoint {
    Checkpoint {
        id: CheckpointId(2),
        attempt: AttemptId(77),
        manifest_path: "c/jobs/j/chk/2/a77/manifest".into(),
        manifest_sha256: [0; 32],
        state_bytes: 2_000,
        triggered_ms: 10_200,
        completed_ms: 10_240,
        needs_commit: true,
        status: CheckpointStatus::Committed,
        is_final: false,
        sharing: None,
    }
}

fn job() -> Job {
    let place = || SlotAssignment {
        resource_id: "worker-1".into(),
        incarnation: Incarnation(5),
        data_addr: "127.0.0.1:9001".into(),
    };
    let outcome = |id: u64, failure: Option<&str>| CheckpointOutcome {
        written_bytes: None,
        id: CheckpointId(id),
        triggered_ms: 10_000 + id * 100,
        ended_ms: 10_000 + id * 100 + 20 * id,
        state_bytes: if failure.is_some() { 0 } else { 1_000 * id },
        failure: failure.map(str::to_owned),
    };
    Job {
        id: JOB,
        name: "flights".into(),
        sql: "INSERT INTO result SELECT carrier FROM flights".into(),
        settings: BTreeMap::from([("parallelism.default".to_owned(), "2".to_owned())]),
        fingerprint: "f".into(),
        parallelism: 2,
        max_parallelism: 128,
        status: JobStatus::Running,
        status_ms: 10_100,
        submitted_ms: 9_000,
        ended_ms: None,
        attempt: Some(Attempt {
            is_stopped: false,
            id: AttemptId(77),
            number: 2,
            assignment: vec![place(), place()],
            restored: Some(CheckpointId(1)),
            started_ms: 9_900,
            running_ms: Some(10_100),
        }),
        attempts: 2,
        planned_attempts: 0,
        ancestors: Vec::new(),
        restart_at_ms: 0,
        failure_times_ms: VecDeque::from([9_500]),
        failures_evicted: 0,
        blocked: Default::default(),
        worker_deaths_ms: Default::default(),
        full_worker_deaths: 0,
        output_kept_through: CheckpointId(0),
        output_directories: Vec::new(),
        is_cleaned_up: false,
        owes_last_commit: false,
        abandoned_commit: None,
        accepted_losses: std::collections::VecDeque::new(),
        queries: std::collections::BTreeMap::new(),
        summary: None,
        exceptions: VecDeque::from([JobFailure {
            at_ms: 9_500,
            attempt_number: 1,
            task: "Source: flights (1/2)".into(),
            worker: "worker-2".into(),
            message: "worker-2 is gone: connection refused".into(),
        }]),
        next_checkpoint: CheckpointId(1_000),
        checkpoints: BTreeMap::from([(CheckpointId(2), checkpoint())]),
        checkpoint_stats: CheckpointStats {
            completed: 2,
            failed: 1,
            consecutive_failures: 1,
            restored: 1,
            newest_completed: CheckpointId(2),
            history: VecDeque::from([
                outcome(1, None),
                outcome(2, None),
                outcome(3, Some("snapshot storage is unavailable")),
            ]),
        },
        idempotency_key: None,
        revision: 0,
        operations: Default::default(),
        mapping: None,
        replaced: None,
        bounds: None,
        last_reports: prost::bytes::Bytes::new(),
    }
}

/// The state of a cluster with one worker and one job, and its leader's live view.
pub(crate) fn running() -> (State, LiveView) {
    let worker = RegisteredWorker {
        resource_id: "worker-1".into(),
        incarnation: Incarnation(5),
        data_addr: "127.0.0.1:9001".into(),
        slots: 2,
        version: "0.1.0".into(),
        pid: 4711,
        registered_ms: 8_000,
    };
    let state = State {
        applied: 90,
        now_ms: 10_400,
        cluster: Some(ClusterIdentity {
            id: ClusterId(9),
            name: "test".into(),
            created_ms: 1,
        }),
        leader: Some(LeaderClaim {
            epoch: LeaderEpoch(60),
            node: NodeId(1),
            incarnation: Incarnation(1),
        }),
        workers: vec![("worker-1".to_owned(), worker)].into(),
        jobs: BTreeMap::from([(JOB, Arc::new(job()))]),
        ..State::default()
    };
    let task = |vertex: u32, subtask: u32| {
        let pace = RecentMetrics {
            span_ms: 500,
            records_in: 100 * (u64::from(subtask) + 1),
            busy_ms: 100,
            backpressured_ms: 300 * u64::from(subtask),
            ..RecentMetrics::default()
        };
        let report = TaskReport {
            blocked_row: None,
            repaired: None,
            pending_records: None,
            emit_lag_ms: None,
            has_generated_times: false,
            dead_letter_records: 0,
            cpu_time_ms: 0,
            held_changes: 0,
            restored_rows: None,
            vertex,
            subtask,
            status: TaskStatus::Running as i32,
            started_ms: 10_000,
            records_in: 100 * (u64::from(subtask) + 1),
            records_out: 10,
            bytes_in: 1_000,
            bytes_out: 100,
            watermark_ms: 5_000 + i64::from(subtask),
            late_records_dropped: u64::from(subtask),
            required_delay_ms: 0,
            bad_records_skipped: 2,
            busy_ms: 5,
            backpressured_ms: 1,
            recent: Some(pace),
            event_time: None,
            operators: vec![OperatorReport {
                records_in: pace.records_in,
                input_watermark_ms: Some(6_000),
                busy_ms: 5,
                backpressured_ms: 1,
                recent: Some(pace),
                state: Some(holdfast_proto::control::StateSize {
                    memory_bytes: 1000,
                    disk_bytes: 30,
                }),
            }],
            warnings: vec![TaskWarning {
                message: "rows left out since they could not be read".into(),
                count: 2,
                example: "flights.csv, line 7: 'x' is no INT".into(),
            }],
        };
        (
            (VertexId(vertex), subtask),
            LiveTask {
                worker: "worker-1".into(),
                report,
            },
        )
    };
    let live = LiveView {
        spared_workers: Vec::new(),
        stalls: Vec::new(),
        epoch: Some(LeaderEpoch(60)),
        workers: BTreeMap::from([(
            "worker-1".to_owned(),
            LiveWorker {
                incarnation: Incarnation(5),
                heartbeat_ms: 10_000,
                free_slots: 0,
                allows_user_code: false,
                returned_ms: None,
                false_alarms: 0,
                locality: Locality {
                    node: "node-1".to_owned(),
                    zone: "zone-a".to_owned(),
                },
                memory: None,
                machine: WorkerHardware {
                    cpu_cores: 4,
                    memory_bytes: 8 << 30,
                    memory_used_bytes: 1 << 30,
                    cpu_time_ms: 2500,
                    clock_offset_ms: 0,
                    certificate_expires_ms: None,
                    log_lines_dropped: 0,
                    security: Default::default(),
                },
            },
        )]),
        jobs: BTreeMap::from([(
            JOB,
            LiveJob {
                attempt: AttemptId(77),
                tasks: [task(0, 0), task(0, 1), task(1, 0), task(1, 1)].into(),
                first_slots: vec![0, 0],
                pending: None,
                standbys: Vec::new(),
                missing_object: None,
                commit_failures: None,
                commit_began_ms: None,
                outages: Vec::new(),
                is_sweep_due: false,
                recommended_parallelism: None,
                durations: holdfast_coordinator::live::CheckpointDurations::default(),
            },
        )]),
    };
    (state, live)
}

/// The job's first vertex at 10,500.
pub(crate) fn vertex() -> holdfast_rest::model::VertexInfo {
    let (state, live) = running();
    let cluster_snapshot = super::ClusterSnapshot {
        state: &state,
        live: &live,
        now_ms: 10_500,
    };
    super::tasks::vertex(cluster_snapshot, &state.jobs[&JOB], &graph().vertices[0])
}
