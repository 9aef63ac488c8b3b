//! `GET /metrics`: the values of the metrics for Prometheus.
//!
//! Names are Flink's, with the prefix `holdfast_`. Every coordinator exports its own Raft metrics and those of its
//! ZooKeeper port. Only the leader exports those of the cluster, its jobs and the data tree, so that a sum over
//! coordinators is correct. No label names a subtask, so the number of series does not grow with the parallelism.

mod machines;
mod page;
mod recoveries;
mod registry;

pub(super) use recoveries::RecoveryDurations;

use super::view::ClusterSnapshot;
use super::view::checkpoints as checkpoint_views;
use super::view::cluster::overview;
use super::{Api, view};
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use holdfast_coordinator::leader::scaling::needed_slots;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_raft::RaftMetrics;
use holdfast_rest::model::{ProblemInfo, VertexInfo, WatermarkDelay, ZooKeeperInfo};
use page::{Page, seconds};
use registry::Metric;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long an ended job is exported, in milliseconds.
const ENDED_MS: u64 = 24 * 60 * 60 * 1000;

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
    let (state, live) = (cluster_snapshot.state, cluster_snapshot.live);
    let needed = state
        .jobs
        .values()
        .filter(|job| !job.status.is_terminal())
        .map(|job| {
            let recommended = live
                .jobs
                .get(&job.id)
                .and_then(|live| live.recommended_parallelism);
            u64::from(needed_slots(job, recommended))
        });
    page.add(Metric::SlotsNeeded, &[], needed.sum::<u64>());
    page.add(Metric::RunningJobs, &[], counts.jobs_running);
    for (name, worker) in &cluster_snapshot.live.workers {
        let labels = [("tm_id", name.as_str())];
        page.add(
            Metric::WorkerCpuTime,
            &labels,
            seconds(worker.machine.cpu_time_ms),
        );
        page.add(Metric::WorkerCpuCores, &labels, worker.machine.cpu_cores);
        page.add(Metric::WorkerFalseSuspicions, &labels, worker.false_alarms);
        if let Some(memory) = &worker.memory {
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
    page.add(Metric::NumRestarts, &labels, view::jobs::num_restarts(job));
    page.add(Metric::JobRestarts, &labels, job.restarts());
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
    let completed_ms = job
        .checkpoints
        .values()
        .map(|checkpoint| checkpoint.completed_ms)
        .max();
    let age_ms = cluster_snapshot
        .now_ms
        .saturating_sub(completed_ms.unwrap_or(job.submitted_ms));
    page.add(Metric::LastCheckpointAge, &labels, seconds(age_ms));
    page.add(
        Metric::CheckpointInterval,
        &labels,
        seconds(checkpoint_views::config(job).interval),
    );
    if let Some(live) = cluster_snapshot.live.jobs.get(&job.id) {
        page.add_histogram(Metric::CheckpointDuration, &labels, &live.durations.checkpoint);
        page.add_histogram(Metric::CommitDuration, &labels, &live.durations.commit);
        if let Some(parallelism) = live.recommended_parallelism {
            page.add(Metric::RecommendedParallelism, &labels, parallelism);
        }
    }
    let standbys = view::standbys::standbys(cluster_snapshot, job);
    if let Some(is_covered) = view::standbys::is_covered(&standbys) {
        page.add(Metric::StandbyCovered, &labels, u32::from(is_covered));
    }
    if let Some(lag_ms) = standbys.iter().filter_map(|standby| standby.lag_ms).max() {
        page.add(Metric::StandbyLag, &labels, lag_ms);
    }
    if let Some(last) = checkpoints.latest.completed {
        page.add(Metric::LastCheckpointId, &labels, last.id);
        page.add(Metric::LastCheckpointTime, &labels, last.latest_ack_timestamp);
        page.add(Metric::LastCheckpointDuration, &labels, last.end_to_end_duration);
        page.add(Metric::LastCheckpointSize, &labels, last.state_size);
    }
}

/// The job's CPU time and memory. Like the vertices' counters they need the reports of all subtasks.
fn job_resources(page: &mut Page, job: &Job, vertices: &[VertexInfo]) {
    if vertices
        .iter()
        .any(|vertex| !vertex.metrics.read_records_complete)
    {
        return;
    }
    let id = job.id.to_string();
    let labels = [("job_id", id.as_str()), ("job_name", job.name.as_str())];
    let cpu_ms = vertices.iter().map(|vertex| vertex.metrics.accumulated_cpu_time);
    page.add(Metric::JobCpuTime, &labels, seconds(cpu_ms.sum()));
    let operators = vertices.iter().flat_map(|vertex| &vertex.chain);
    let memory_bytes: u64 = operators.filter_map(|operator| operator.state_memory_bytes).sum();
    page.add(Metric::JobStateMemory, &labels, memory_bytes);
}

fn watermark_delays(page: &mut Page, job: &Job, delays: &[WatermarkDelay]) {
    let id = job.id.to_string();
    for delay in delays {
        let labels = [
            ("job_id", id.as_str()),
            ("job_name", job.name.as_str()),
            ("table", delay.table.as_str()),
        ];
        page.add(Metric::RequiredWatermarkDelay, &labels, delay.required);
    }
}

/// How unevenly a vertex's subtasks are loaded.
fn skew(page: &mut Page, labels: &[(&str, &str)], vertex: &VertexInfo) {
    let running = || {
        vertex
            .subtasks
            .iter()
            .filter_map(|subtask| Some((subtask.subtask, subtask.rates?)))
    };
    let Some((index, most_loaded)) = running().max_by(|a, b| a.1.read_records.total_cmp(&b.1.read_records))
    else {
        return;
    };
    let busy_time = running().map(|(_, rates)| rates.busy_time).fold(0.0, f64::max);
    page.add(Metric::BusyTimeMax, labels, busy_time);
    let total: f64 = running().map(|(_, rates)| rates.read_records).sum();
    if total > 0.0 {
        page.add(
            Metric::Skew,
            labels,
            most_loaded.read_records * f64::from(vertex.parallelism) / total,
        );
        page.add(Metric::MostLoadedSubtask, labels, index);
    }
}

fn problems(page: &mut Page, found: &[ProblemInfo]) {
    let mut counts = BTreeMap::<_, u64>::new();
    for problem in found {
        *counts.entry((problem.kind, problem.severity)).or_default() += 1;
    }
    for ((kind, severity), count) in counts {
        page.add(
            Metric::Problems,
            &[("kind", kind), ("problem_severity", severity)],
            count,
        );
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
    if let Some(lag_ms) = vertex.watermark_lag {
        page.add(Metric::WatermarkLag, &labels, lag_ms);
    }
    page.add(Metric::Parallelism, &labels, vertex.parallelism);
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
    page.add(Metric::DeadLetters, &labels, counts.dead_letter_records);
    if let Some(lag_ms) = counts.emit_lag {
        page.add(Metric::EmitLag, &labels, lag_ms);
    }
    if let Some(pending) = counts.pending_records {
        page.add(Metric::PendingRecords, &labels, pending);
    }
    skew(page, &labels, vertex);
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

pub(crate) async fn metrics(State(api): State<Arc<Api>>) -> impl IntoResponse {
    let mut page = Page::default();
    raft(&mut page, &api.deps.handle.metrics());
    machines::add(&mut page, &api.deps.handle);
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
        problems(&mut page, &super::cluster::current_problems(&api, &moment).await);
        let unwritten = api.unwritten.borrow().clone();
        let timeline = view::timeline::timeline(moment.cluster_snapshot(), &unwritten, None);
        api.recoveries.lock().update(&timeline);
        // A failed job is exported for only a day, or an alert would never end.
        let since_ms = moment.now_ms.saturating_sub(ENDED_MS);
        let reported = |job: &&Arc<Job>| job.ended_ms.is_none_or(|at| at >= since_ms);
        for each in moment.state.jobs.values().filter(reported) {
            job_state(&mut page, each);
        }
        for each in moment.state.jobs.values().filter(|j| !j.status.is_terminal()) {
            job(&mut page, moment.cluster_snapshot(), each);
            if let Some(graph) = api.graph(each).await {
                let vertices = view::tasks::vertices(moment.cluster_snapshot(), each, &graph);
                job_resources(&mut page, each, &vertices);
                let delays = view::late_rows::watermark_delays(moment.cluster_snapshot(), each, &graph);
                watermark_delays(&mut page, each, &delays);
                for info in &vertices {
                    vertex(&mut page, each, info);
                }
            }
        }
    }
    // Followers export it too: in a series that begins at 1, `increase` would miss the election of this coordinator.
    for (kind, histogram) in api.recoveries.lock().histograms() {
        page.add_histogram(Metric::RecoveryDuration, &[("kind", kind)], &histogram);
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
    use super::registry::ALL;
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
        let updated = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
        updated.name = "a \"b\"".into();
        updated.planned_attempts = 1;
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
            "holdfast_taskSlotsNeeded 2".to_owned(),
            format!("holdfast_job_state{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\",state=\"RUNNING\"}} 1"),
            format!("holdfast_job_state{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\",state=\"FAILED\"}} 0"),
            format!("holdfast_numRestarts{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\"}} 1"),
            format!("holdfast_job_restarts_total{{job_id=\"{id}\",job_name=\"a \\\"b\\\"\"}} 0"),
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
    fn a_thousand_subtasks_have_as_many_series_as_two_and_show_their_skew() {
        let (state, _) = fixture::running();
        let text = |parallelism: u32| {
            let mut info = fixture::vertex();
            let loaded = |subtask| holdfast_rest::model::SubtaskInfo {
                subtask,
                rates: Some(holdfast_rest::model::TaskRates {
                    read_records: if subtask == 1 { 1001.0 } else { 1.0 },
                    ..Default::default()
                }),
                ..info.subtasks[0].clone()
            };
            info.subtasks = (0..parallelism).map(loaded).collect();
            info.parallelism = parallelism;
            let mut page = Page::default();
            vertex(&mut page, &state.jobs[&fixture::JOB], &info);
            page.text()
        };
        let wide = text(1000);
        assert_eq!(wide.lines().count(), text(2).lines().count());
        let value = |name: &str| {
            wide.lines()
                .find(|line| line.starts_with(name))
                .and_then(|line| line.rsplit(' ').next())
        };
        assert_eq!(value("holdfast_subtask_skew_ratio"), Some("500.5"));
        assert_eq!(value("holdfast_subtask_most_loaded"), Some("1"));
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
