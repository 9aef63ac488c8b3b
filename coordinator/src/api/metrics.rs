//! `GET /metrics`: every metric's name, type and meaning, and the page for Prometheus.
//!
//! Names are Flink's, with the prefix `holdfast_`. Every coordinator exports its own Raft metrics and those of its
//! ZooKeeper port. Only the leader exports those of the cluster, its jobs and the data tree, so that a sum over
//! coordinators is correct.

use super::view::ClusterSnapshot;
use super::view::checkpoints as checkpoint_views;
use super::view::cluster::overview;
use super::{Api, view};
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_raft::RaftMetrics;
use holdfast_rest::model::{VertexInfo, ZooKeeperInfo};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

/// How long an ended job is exported, in milliseconds.
const ENDED_MS: u64 = 24 * 60 * 60 * 1000;

/// What is known of a metric.
#[derive(Debug, Clone, Copy)]
struct Info {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
}

macro_rules! metrics {
    ($($id:ident = $kind:literal $name:literal $help:literal;)*) => {
        /// Index of a metric in [`ALL`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        enum Metric { $($id),* }
        /// The registry, in the page's order.
        static ALL: &[(Metric, Info)] =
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
    RaftFatal = "gauge" "holdfast_raft_fatal" "1 if consensus has stopped on this coordinator: the process must be replaced.";
    DigestMismatch = "gauge" "holdfast_state_digest_mismatch" "1 if coordinators computed different states from the same log: stop and report.";
    CertificateExpiry = "gauge" "holdfast_certificate_expiry_timestamp_seconds" "When a certificate of this coordinator expires, seconds since the epoch.";
    FeatureLevel = "gauge" "holdfast_feature_level" "The cluster's enabled feature level.";
    TaskManagers = "gauge" "holdfast_numRegisteredTaskManagers" "Registered workers.";
    SlotsTotal = "gauge" "holdfast_taskSlotsTotal" "Slots of all registered workers.";
    SlotsAvailable = "gauge" "holdfast_taskSlotsAvailable" "Available slots.";
    WorkerMemoryUsed = "gauge" "holdfast_taskmanager_memoryUsedBytes" "Resident memory of a worker.";
    WorkerMemoryLimit = "gauge" "holdfast_taskmanager_memoryLimitBytes" "A worker's memory limit. At 90 % of it the worker stops its largest job.";
    RunningJobs = "gauge" "holdfast_numRunningJobs" "Jobs that have not ended.";
    JobState = "gauge" "holdfast_job_state" "1 for the job's current state.";
    JobAttempt = "gauge" "holdfast_job_attempt" "Current attempt of the job, from 1.";
    NumRestarts = "counter" "holdfast_numRestarts" "Restarts of the job.";
    CheckpointsCompleted = "counter" "holdfast_numberOfCompletedCheckpoints" "Completed checkpoints of the job.";
    CheckpointsFailed = "counter" "holdfast_numberOfFailedCheckpoints" "Failed checkpoints of the job.";
    CheckpointsFailedInARow = "gauge" "holdfast_numberOfConsecutiveFailedCheckpoints" "Failed checkpoints since the last completed one.";
    CheckpointsInProgress = "gauge" "holdfast_numberOfInProgressCheckpoints" "Checkpoints in progress.";
    LastCheckpointId = "gauge" "holdfast_lastCompletedCheckpointId" "Id of the last completed checkpoint.";
    LastCheckpointTime = "gauge" "holdfast_lastCompletedCheckpointTimestamp" "When the last checkpoint completed, milliseconds since the epoch.";
    LastCheckpointDuration = "gauge" "holdfast_lastCheckpointDuration" "End-to-end duration of the last completed checkpoint, in milliseconds.";
    LastCheckpointSize = "gauge" "holdfast_lastCheckpointSize" "Bytes of state of the last completed checkpoint.";
    RecordsIn = "counter" "holdfast_numRecordsIn" "Rows into a vertex since its attempt started.";
    RecordsOut = "counter" "holdfast_numRecordsOut" "Rows out of a vertex since its attempt started.";
    BytesIn = "counter" "holdfast_numBytesIn" "Bytes into a vertex since its attempt started.";
    BytesOut = "counter" "holdfast_numBytesOut" "Bytes out of a vertex since its attempt started.";
    LateRecords = "counter" "holdfast_numLateRecordsDropped" "Late rows that were dropped because their window had closed.";
    BadRecords = "counter" "holdfast_numBadRecordsSkipped" "Rows that failed to parse and were skipped, as a table option allows.";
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

/// Samples by metric: Prometheus wants those of one metric together.
#[derive(Default)]
struct Page {
    samples: BTreeMap<Metric, String>,
}

impl Page {
    fn add(&mut self, metric: Metric, labels: &[(&str, &str)], value: impl std::fmt::Display) {
        let Some((_, info)) = ALL.iter().find(|(m, _)| *m == metric) else {
            return;
        };
        let text = self.samples.entry(metric).or_default();
        text.push_str(info.name);
        for (position, (name, content)) in labels.iter().enumerate() {
            text.push(if position == 0 { '{' } else { ',' });
            let _ = write!(text, "{name}=\"{}\"", escape(content));
        }
        if !labels.is_empty() {
            text.push('}');
        }
        let _ = writeln!(text, " {value}");
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for (metric, info) in ALL {
            if let Some(samples) = self.samples.get(metric) {
                let _ = writeln!(
                    text,
                    "# HELP {} {}\n# TYPE {} {}",
                    info.name, info.help, info.name, info.kind
                );
                text.push_str(samples);
            }
        }
        text
    }
}

fn escape(label: &str) -> String {
    label
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn raft(page: &mut Page, metrics: &RaftMetrics) {
    let id = metrics.id.0.to_string();
    let own = [("coordinator", id.as_str())];
    let leadership = &metrics.leadership;
    page.add(Metric::RaftIsLeader, &own, u8::from(leadership.is_leader));
    // A leader without a quorum does not count as the leader.
    let cut_off = leadership.is_leader && !leadership.quorum_ok;
    let leader = leadership.leader.filter(|_| !cut_off);
    page.add(Metric::RaftLeader, &own, leader.map_or(0, |l| l.0));
    if leadership.is_leader {
        page.add(Metric::RaftQuorumOk, &own, u8::from(leadership.quorum_ok));
    }
    page.add(Metric::RaftTerm, &own, leadership.term);
    page.add(Metric::RaftLastLog, &own, metrics.last_log);
    page.add(Metric::RaftApplied, &own, metrics.applied);
    page.add(Metric::RaftSnapshot, &own, metrics.snapshot);
    for role in ["voter", "learner"] {
        let count = metrics
            .members
            .iter()
            .filter(|m| m.voter == (role == "voter"))
            .count();
        page.add(
            Metric::RaftMembers,
            &[("coordinator", &id), ("role", role)],
            count,
        );
    }
    page.add(Metric::RaftFatal, &own, u8::from(metrics.fatal.is_some()));
    page.add(
        Metric::DigestMismatch,
        &own,
        u8::from(metrics.digest_mismatch.is_some()),
    );
}

fn cluster(page: &mut Page, cluster_snapshot: ClusterSnapshot<'_>) {
    let counts = overview(cluster_snapshot, "");
    page.add(Metric::FeatureLevel, &[], cluster_snapshot.state.feature_level);
    page.add(Metric::TaskManagers, &[], counts.taskmanagers);
    page.add(Metric::SlotsTotal, &[], counts.slots_total);
    page.add(Metric::SlotsAvailable, &[], counts.slots_available);
    page.add(Metric::RunningJobs, &[], counts.jobs_running);
    for (name, worker) in &cluster_snapshot.live.workers {
        if let Some(memory) = &worker.memory {
            let labels = [("tm_id", name.as_str())];
            page.add(Metric::WorkerMemoryUsed, &labels, memory.used_bytes);
            page.add(Metric::WorkerMemoryLimit, &labels, memory.limit_bytes);
        }
    }
}

fn zookeeper(page: &mut Page, info: &ZooKeeperInfo, is_leader: bool) {
    for server in &info.servers {
        let id = server.coordinator.to_string();
        let own = [("coordinator", id.as_str())];
        page.add(Metric::Connections, &own, server.connections);
        page.add(Metric::Watches, &own, server.watches);
        page.add(Metric::OutstandingRequests, &own, server.outstanding_requests);
        page.add(Metric::PacketsReceived, &own, server.packets_received);
        page.add(Metric::PacketsSent, &own, server.packets_sent);
        page.add(Metric::RefusedConnections, &own, server.refused_connections);
    }
    if !is_leader || !info.in_use {
        return;
    }
    page.add(Metric::Znodes, &[], info.znodes);
    page.add(Metric::Ephemerals, &[], info.ephemerals);
    page.add(Metric::TreeBytes, &[], info.bytes);
    page.add(Metric::Sessions, &[], info.sessions);
    for usage in view::zookeeper::limit_usage(info) {
        let share = view::precise(usage.used) / view::precise(usage.limit);
        page.add(Metric::TreeLimitUsage, &[("limit", usage.name)], share);
    }
}

/// The state of a job that runs or has ended: an alert on `FAILED` needs the latter.
fn job_state(page: &mut Page, job: &Job) {
    let id = job.id.to_string();
    let labels = [("job_id", id.as_str()), ("job_name", job.name.as_str())];
    for status in [
        JobStatus::Created,
        JobStatus::Running,
        JobStatus::Restarting,
        JobStatus::Cancelling,
        JobStatus::Finished,
        JobStatus::Canceled,
        JobStatus::Failed,
    ] {
        let state = [labels[0], labels[1], ("state", status.as_str())];
        page.add(Metric::JobState, &state, u8::from(job.status == status));
    }
}

fn job(page: &mut Page, cluster_snapshot: ClusterSnapshot<'_>, job: &Job) {
    let id = job.id.to_string();
    let labels = [("job_id", id.as_str()), ("job_name", job.name.as_str())];
    page.add(
        Metric::JobAttempt,
        &labels,
        job.attempt.as_ref().map_or(0, |a| a.number),
    );
    page.add(Metric::NumRestarts, &labels, view::jobs::restarts(job));
    let checkpoints = checkpoint_views::checkpoints(cluster_snapshot, job);
    page.add(
        Metric::CheckpointsCompleted,
        &labels,
        checkpoints.counts.completed,
    );
    page.add(Metric::CheckpointsFailed, &labels, checkpoints.counts.failed);
    page.add(
        Metric::CheckpointsFailedInARow,
        &labels,
        job.checkpoint_stats.consecutive_failures,
    );
    page.add(
        Metric::CheckpointsInProgress,
        &labels,
        checkpoints.counts.in_progress,
    );
    if let Some(last) = checkpoints.latest.completed {
        page.add(Metric::LastCheckpointId, &labels, last.id);
        page.add(Metric::LastCheckpointTime, &labels, last.latest_ack_timestamp);
        page.add(Metric::LastCheckpointDuration, &labels, last.end_to_end_duration);
        page.add(Metric::LastCheckpointSize, &labels, last.state_size);
    }
}

fn vertex(page: &mut Page, job: &Job, vertex: &VertexInfo) {
    let id = job.id.to_string();
    let labels = [
        ("job_id", id.as_str()),
        ("job_name", job.name.as_str()),
        ("vertex_id", vertex.id.as_str()),
        ("vertex", vertex.name.as_str()),
    ];
    let counts = &vertex.metrics;
    if let Some(watermark) = vertex.current_watermark {
        page.add(Metric::Watermark, &labels, watermark);
    }
    if !counts.read_records_complete {
        // A new leader lacks some reports, and a counter that drops and recovers would be read as growth.
        return;
    }
    page.add(Metric::RecordsIn, &labels, counts.read_records);
    page.add(Metric::RecordsOut, &labels, counts.write_records);
    page.add(Metric::BytesIn, &labels, counts.read_bytes);
    page.add(Metric::BytesOut, &labels, counts.write_bytes);
    page.add(Metric::LateRecords, &labels, counts.late_records_dropped);
    page.add(Metric::BadRecords, &labels, counts.bad_records_skipped);
    page.add(Metric::BusyTime, &labels, counts.accumulated_busy_time);
    page.add(
        Metric::BackpressuredTime,
        &labels,
        counts.accumulated_backpressured_time,
    );
    for (place, operator) in vertex.chain.iter().enumerate() {
        let id = format!("{}-{place}", vertex.id);
        let own = [
            ("operator_id", id.as_str()),
            ("operator_name", operator.name.as_str()),
        ];
        let labels = [&labels[..3], &own].concat();
        page.add(Metric::OperatorRecordsIn, &labels, operator.read_records);
        page.add(Metric::OperatorRecordsOut, &labels, operator.write_records);
        page.add(Metric::OperatorBusyTime, &labels, operator.accumulated_busy_time);
        if let Some(watermark) = operator.current_watermark {
            page.add(Metric::OperatorWatermark, &labels, watermark);
        }
        if let Some((memory_bytes, disk_bytes)) = operator.state_memory_bytes.zip(operator.state_disk_bytes) {
            page.add(Metric::OperatorStateMemory, &labels, memory_bytes);
            page.add(Metric::OperatorStateDisk, &labels, disk_bytes);
        }
    }
}

/// The handler.
pub(crate) async fn metrics(State(api): State<Arc<Api>>) -> impl IntoResponse {
    let mut page = Page::default();
    raft(&mut page, &api.deps.handle.metrics());
    for (endpoint, expires_ms) in holdfast_runtime::security::expiries() {
        page.add(
            Metric::CertificateExpiry,
            &[("certificate", endpoint.name())],
            expires_ms / 1000,
        );
    }
    let moment = api.moment();
    zookeeper(
        &mut page,
        &super::zookeeper::own_info(&api),
        moment.live.epoch.is_some(),
    );
    if moment.live.epoch.is_some() {
        cluster(&mut page, moment.cluster_snapshot());
        // A failed job is exported for only a day, or an alert would never end.
        let since_ms = moment.now_ms.saturating_sub(ENDED_MS);
        let reported = |job: &&Arc<Job>| job.ended_ms.is_none_or(|at| at >= since_ms);
        for each in moment.state.jobs.values().filter(reported) {
            job_state(&mut page, each);
        }
        for each in moment.state.jobs.values().filter(|j| !j.status.is_terminal()) {
            job(&mut page, moment.cluster_snapshot(), each);
            if let Some(graph) = api.graph(each).await {
                for info in view::tasks::vertices(moment.cluster_snapshot(), each, &graph) {
                    vertex(&mut page, each, &info);
                }
            }
        }
    }
    (
        [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        page.text(),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::view::fixture;
    use super::*;
    use holdfast_common::NodeId;
    use holdfast_raft::Leadership;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_valid() {
        let names: BTreeSet<&str> = ALL.iter().map(|(_, info)| info.name).collect();
        assert_eq!(names.len(), ALL.len());
        for name in names {
            assert!(
                name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_'),
                "{name}"
            );
        }
    }

    #[test]
    fn the_page_groups_samples_and_escapes_labels() {
        let (mut state, live) = fixture::running();
        Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap()).name = "a \"b\"".into();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let mut page = Page::default();
        cluster(&mut page, cluster_snapshot);
        let running = &state.jobs[&fixture::JOB];
        job_state(&mut page, running);
        job(&mut page, cluster_snapshot, running);
        for info in view::tasks::vertices(cluster_snapshot, running, &fixture::graph()) {
            vertex(&mut page, running, &info);
        }
        let text = page.text();
        let id = fixture::JOB;
        for line in [
            "holdfast_taskSlotsTotal 2".to_owned(),
            format!("holdfast_job_state{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\",state=\"RUNNING\"}} 1"),
            format!("holdfast_job_state{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\",state=\"FAILED\"}} 0"),
            format!("holdfast_numRestarts{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\"}} 1"),
            format!("holdfast_numberOfCompletedCheckpoints{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\"}} 2"),
            format!("holdfast_lastCheckpointDuration{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\"}} 40"),
        ] {
            assert!(text.lines().any(|l| l == line), "{line}\n{text}");
        }
        let records = text
            .lines()
            .filter(|l| l.starts_with("holdfast_numRecordsIn{"))
            .count();
        assert_eq!(records, 2);
        let is_operator = |l: &&str| l.starts_with("holdfast_operator_numRecordsIn{");
        let operator = text.lines().find(is_operator).unwrap();
        assert!(
            operator.ends_with("-0\",operator_name=\"Source: flights\"} 300"),
            "{operator}"
        );
        assert_eq!(text.matches("# TYPE holdfast_numRecordsIn counter").count(), 1);
    }

    #[test]
    fn only_the_leader_exports_the_tree_and_only_once_it_is_in_use() {
        let text = |server, is_leader| {
            let info = view::zookeeper::zookeeper(&holdfast_tree::DataTree::default(), server);
            let mut page = Page::default();
            zookeeper(&mut page, &info, is_leader);
            page.text()
        };
        let server = holdfast_rest::model::ZooKeeperServerInfo {
            coordinator: 2,
            watches: 7,
            ..Default::default()
        };
        assert_eq!(text(None, true), "");
        let follower = text(Some(server.clone()), false);
        assert!(follower.contains("holdfast_zookeeper_watches{coordinator=\"2\"} 7\n"));
        assert!(!follower.contains("znodes"));
        assert!(text(Some(server), true).contains("holdfast_zookeeper_znodes 4\n"));
    }

    #[test]
    fn a_follower_exports_its_raft_metrics() {
        let mut page = Page::default();
        raft(
            &mut page,
            &RaftMetrics {
                id: NodeId(2),
                leadership: Leadership {
                    leader: Some(NodeId(1)),
                    is_leader: false,
                    term: 4,
                    quorum_ok: false,
                },
                last_log: 10,
                applied: 9,
                snapshot: 0,
                purged: 0,
                members: Vec::new(),
                fatal: None,
                digest_mismatch: None,
            },
        );
        let text = page.text();
        assert!(text.contains("holdfast_raft_leader{coordinator=\"2\"} 1\n"));
        assert!(text.contains("holdfast_raft_term{coordinator=\"2\"} 4\n"));
        assert!(!text.contains("quorum_ok"));
    }
}
