//! `/v1/jobs…`: lists, details, configuration and exceptions of jobs.

use super::blocked::blocked;
use super::damage::damage;
use super::memory::{self};
use super::problems::FreeSlots;
use super::stalls::{self};
use super::standbys::{is_covered, standbys};
use super::tasks::{self};
use super::{ClusterSnapshot, time_or_minus_one};
use super::{late_rows, outages, progress, sinks, warnings};
use crate::results::collecting;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::EventTimeRole;
use holdfast_dataflow::udf::FunctionPins;
use holdfast_machine::state::{Job, JobFailure, JobStatus};
use holdfast_proto::command::EndedJobSummary;
use holdfast_rest::model::{
    ExceptionEntry, ExceptionHistory, ExecutionConfig, JobConfigInfo, JobDetails, JobExceptions, JobIdStatus,
    JobIds, JobSummary, VertexInfo, job_plan,
};
use std::collections::BTreeMap;

/// Flink's metric `numRestarts`: all attempts after the first, including those of updates and rescales.
#[must_use]
pub fn num_restarts(job: &Job) -> u32 {
    job.attempts.saturating_sub(1)
}

#[must_use]
pub fn ids(cluster_snapshot: ClusterSnapshot<'_>) -> JobIds {
    let jobs = cluster_snapshot.state.jobs.values();
    JobIds {
        jobs: jobs
            .map(|j| JobIdStatus {
                id: j.id.to_string(),
                status: j.status.as_str().to_owned(),
            })
            .collect(),
    }
}

/// What the log keeps of an ended job, so that [`summary`] needs no plan.
#[must_use]
pub fn ended_summary(
    cluster_snapshot: ClusterSnapshot<'_>,
    job: &Job,
    graph: Option<&JobGraph>,
) -> EndedJobSummary {
    let listed = summary(cluster_snapshot, job, graph);
    let count = |state: &str| listed.tasks.get(state).copied().unwrap_or_default();
    EndedJobSummary {
        finished_tasks: count("finished"),
        canceled_tasks: count("canceled"),
        failed_tasks: count("failed"),
        is_query: listed.query,
        has_server_leftovers: graph.is_some_and(|graph| graph.tables_with_leftovers().next().is_some()),
    }
}

/// One job in a list. `graph` is missing only if the job has [`Job::summary`], or its script cannot be planned here.
#[must_use]
pub fn summary(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, graph: Option<&JobGraph>) -> JobSummary {
    let vertices = graph
        .map(|g| tasks::vertices(cluster_snapshot, job, g))
        .unwrap_or_default();
    let words = vertices
        .iter()
        .flat_map(|v| &v.subtasks)
        .map(|s| s.status.as_str());
    let mut counts: BTreeMap<String, u32> = tasks::count_states(words)
        .into_iter()
        .map(|(word, n)| (word.to_lowercase(), n))
        .collect();
    if let Some(ended) = job.summary {
        counts.insert("finished".to_owned(), ended.finished_tasks);
        counts.insert("canceled".to_owned(), ended.canceled_tasks);
        counts.insert("failed".to_owned(), ended.failed_tasks);
    }
    counts.insert("total".to_owned(), counts.values().sum());
    JobSummary {
        jid: job.id.to_string(),
        name: job.name.clone(),
        job_type: "STREAMING".to_owned(),
        state: job.status.as_str().to_owned(),
        start_time: time_or_minus_one(Some(job.submitted_ms)),
        end_time: time_or_minus_one(job.ended_ms),
        duration: duration(cluster_snapshot, job),
        last_modification: time_or_minus_one(Some(job.status_ms)),
        tasks: counts,
        pending_operators: 0,
        attempt: job.attempt.as_ref().map_or(0, |a| a.number),
        restarts: super::blocked::restarts(job),
        query: graph.and_then(collecting).is_some() || job.summary.is_some_and(|ended| ended.is_query),
    }
}

fn duration(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> i64 {
    let until = job.ended_ms.unwrap_or(cluster_snapshot.now_ms);
    time_or_minus_one(Some(until.saturating_sub(job.submitted_ms)))
}

fn timestamps(job: &Job) -> BTreeMap<String, i64> {
    let words = [
        "INITIALIZING",
        "CREATED",
        "RUNNING",
        "FAILING",
        "FAILED",
        "CANCELLING",
        "CANCELED",
        "FINISHED",
        "RESTARTING",
        "SUSPENDED",
        "RECONCILING",
    ];
    let mut times: BTreeMap<String, i64> = words.iter().map(|w| ((*w).to_owned(), 0)).collect();
    times.insert("CREATED".into(), time_or_minus_one(Some(job.submitted_ms)));
    times.insert("INITIALIZING".into(), time_or_minus_one(Some(job.submitted_ms)));
    if let Some(running) = job.attempt.as_ref().and_then(|a| a.running_ms) {
        times.insert("RUNNING".into(), time_or_minus_one(Some(running)));
    }
    if job.status != JobStatus::Created {
        times.insert(
            job.status.as_str().to_owned(),
            time_or_minus_one(Some(job.status_ms)),
        );
    }
    times
}

#[must_use]
pub fn details(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, graph: Option<&JobGraph>) -> JobDetails {
    let jid = job.id.to_string();
    let vertices = graph
        .map(|g| tasks::vertices(cluster_snapshot, job, g))
        .unwrap_or_default();
    let plan = graph.map(|g| job_plan(&jid, &job.name, g)).unwrap_or_default();
    let totals = graph.map(|g| totals(g, &vertices)).unwrap_or_default();
    let restored = tasks::restored_rows(cluster_snapshot, job);
    let standbys = standbys(cluster_snapshot, job);
    JobDetails {
        application_id: jid.clone(),
        jid,
        name: job.name.clone(),
        is_stoppable: false,
        state: job.status.as_str().to_owned(),
        job_type: "STREAMING".to_owned(),
        start_time: time_or_minus_one(Some(job.submitted_ms)),
        end_time: time_or_minus_one(job.ended_ms),
        duration: duration(cluster_snapshot, job),
        max_parallelism: job.max_parallelism,
        now: time_or_minus_one(Some(cluster_snapshot.now_ms)),
        timestamps: timestamps(job),
        status_counts: tasks::count_states(vertices.iter().map(|v| v.status.as_str())),
        late_records_dropped: vertices.iter().map(|v| v.metrics.late_records_dropped).sum(),
        watermark_delays: graph
            .map(|g| late_rows::watermark_delays(cluster_snapshot, job, g))
            .unwrap_or_default(),
        bad_records_skipped: vertices.iter().map(|v| v.metrics.bad_records_skipped).sum(),
        row_warnings: graph
            .map(|g| warnings::warnings(cluster_snapshot, job, g, &vertices))
            .unwrap_or_default(),
        blocked: blocked(cluster_snapshot, job),
        warnings: FreeSlots::of(cluster_snapshot)
            .shortage(cluster_snapshot, job)
            .into_iter()
            .chain(outages::warning(cluster_snapshot, job))
            .chain(memory::of_job(cluster_snapshot, job))
            .chain(progress::restart_loop(cluster_snapshot, job))
            .chain(sinks::failing_commit(cluster_snapshot, job))
            .chain(sinks::abandoned_commit(cluster_snapshot, job))
            .chain(progress::slow_checkpoint(cluster_snapshot, job, graph))
            .collect(),
        covered: is_covered(&standbys),
        standbys,
        damage: damage(job),
        event_time_stalls: graph
            .map(|g| stalls::stalls(cluster_snapshot, job, g))
            .unwrap_or_default(),
        vertices,
        plan,
        pending_operators: 0,
        attempt: job.attempt.as_ref().map_or(0, |a| a.number),
        attempt_id: job.attempt.as_ref().map(|a| a.id.0),
        restarts: super::blocked::restarts(job),
        restored_checkpoint: job.attempt.as_ref().and_then(|a| a.restored).map(|c| c.0),
        parallelism: job.parallelism,
        records_in: restored.records_in + totals.records_in,
        records_out: restored.records_out + totals.records_out,
        current_watermark: totals.watermark,
        fingerprint: job.fingerprint.clone(),
        sql: shown_script(&job.sql),
    }
}

/// A script without its secrets and the types of its calls. It keeps the comments that name its files with their digests.
fn shown_script(sql: &str) -> String {
    let (script, mut pins) = FunctionPins::split(sql);
    pins.calls.clear();
    holdfast_common::secrets::hide_script(script) + &pins.comments()
}

#[derive(Default)]
struct Totals {
    records_in: u64,
    records_out: u64,
    watermark: Option<i64>,
}

/// Rows at the two ends of the last attempt. A source counts what it reads as rows in; one that counts only what it emits
/// is taken at that. What sinks were given is out.
fn totals(graph: &JobGraph, vertices: &[VertexInfo]) -> Totals {
    let mut sums = Totals::default();
    let mut of_sinks = Vec::new();
    let mut of_timed_operators = Vec::new();
    for (vertex, info) in graph.vertices.iter().zip(vertices) {
        if graph.inputs(vertex.id).next().is_none() {
            let read = info.metrics.read_records;
            sums.records_in += if read > 0 {
                read
            } else {
                info.metrics.write_records
            };
        }
        if graph.outputs(vertex.id).next().is_none() {
            sums.records_out += info.metrics.write_records;
            of_sinks.push(info.current_watermark);
        }
        let mut roles = vertex.chain.iter().map(|node| node.spec.semantics().event_time);
        if roles.any(|role| !matches!(role, EventTimeRole::Ignores)) {
            of_timed_operators.push(info.current_watermark);
        }
    }
    // A sink behind a table without a WATERMARK never has one, which says nothing about the job's windows.
    let watermarks = if of_timed_operators.is_empty() {
        of_sinks
    } else {
        of_timed_operators
    };
    sums.watermark = watermarks
        .into_iter()
        .collect::<Option<Vec<i64>>>()
        .and_then(|w| w.into_iter().min());
    sums
}

#[must_use]
pub fn config(job: &Job) -> JobConfigInfo {
    JobConfigInfo {
        jid: job.id.to_string(),
        name: job.name.clone(),
        execution_config: ExecutionConfig {
            restart_strategy: super::checkpoints::setting(
                job,
                &holdfast_common::config::options::RESTART_TYPE.info,
            ),
            job_parallelism: job.parallelism,
            object_reuse_mode: true,
            user_config: holdfast_dataflow::state_query::shown_settings(&job.settings),
        },
    }
}

/// What went wrong, newest first, at most `limit`.
#[must_use]
pub fn exceptions(job: &Job, limit: usize) -> JobExceptions {
    let newest = job.exceptions.back();
    // The state keeps a bounded number; a full queue may have dropped some.
    let truncated =
        job.exceptions.len() > limit || job.exceptions.len() >= holdfast_common::limits::EXCEPTIONS_PER_JOB;
    JobExceptions {
        root_exception: newest.map(|f| f.message.clone()),
        timestamp: newest.map(|f| f.at_ms),
        truncated,
        exception_history: ExceptionHistory {
            entries: job.exceptions.iter().rev().take(limit).map(exception).collect(),
            truncated,
        },
    }
}

fn exception(failure: &JobFailure) -> ExceptionEntry {
    let named = |text: &String| Some(text.clone()).filter(|t| !t.is_empty());
    ExceptionEntry {
        exception_name: failure.message.split(':').next().unwrap_or_default().to_owned(),
        stacktrace: failure.message.clone(),
        timestamp: failure.at_ms,
        task_name: named(&failure.task),
        endpoint: named(&failure.worker),
        task_manager_id: named(&failure.worker),
        attempt: failure.attempt_number,
        failure_labels: BTreeMap::new(),
        concurrent_exceptions: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use std::sync::Arc;

    #[test]
    fn details_carry_flinks_fields_and_ours() {
        let (state, live) = fixture::running();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let graph = fixture::graph();
        let json = serde_json::to_value(details(
            cluster_snapshot,
            &state.jobs[&fixture::JOB],
            Some(&graph),
        ))
        .unwrap();
        assert_eq!(json["jid"], "00000000000000000000000000000abc");
        assert_eq!(json["state"], "RUNNING");
        assert_eq!(json["start-time"], 9_000);
        assert_eq!(json["end-time"], -1);
        assert_eq!(json["duration"], 1_500);
        assert_eq!(json["attempt"], 2);
        assert_eq!(json["attempt-id"], 77);
        assert_eq!(json["restarts"], 1);
        assert_eq!(json["restored-checkpoint"], 1);
        assert_eq!(json["records-in"], 300);
        assert_eq!(json["records-out"], 20);
        assert_eq!(json["current-watermark"], 5_000);
        assert_eq!(json["late-records-dropped"], 2);
        assert_eq!(json["notes"][0]["count"], 8);
        assert_eq!(json["notes"][0]["first"], "flights.csv, line 7: 'x' is no INT");
        assert_eq!(json["notes"][1]["count"], 2);
        assert_eq!(json["timestamps"]["RUNNING"], 10_100);
        assert_eq!(json["timestamps"]["FINISHED"], 0);
        assert_eq!(json["status-counts"]["RUNNING"], 2);
        assert_eq!(json["vertices"][1]["name"], "Sink: result");
        assert_eq!(json["plan"]["nodes"][1]["inputs"][0]["ship_strategy"], "HASH");
        assert_eq!(
            json["plan"]["nodes"][1]["inputs"][0]["id"],
            json["vertices"][0]["id"]
        );
    }

    #[test]
    fn the_rows_of_a_job_include_those_before_its_restored_checkpoint() {
        let (state, mut live) = fixture::running();
        let tasks = &mut live.jobs.get_mut(&fixture::JOB).unwrap().tasks;
        tasks.values_mut().next().unwrap().report.restored_rows = Some(holdfast_proto::snapshot::RowTotals {
            records_in: 5000,
            records_out: 400,
        });
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let job = details(
            cluster_snapshot,
            &state.jobs[&fixture::JOB],
            Some(&fixture::graph()),
        );
        assert_eq!((job.records_in, job.records_out), (5300, 420));
        assert_eq!(job.vertices[0].metrics.read_records, 300);
    }

    #[test]
    fn the_list_counts_tasks() {
        let (state, live) = fixture::running();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let graph = fixture::graph();
        let json = serde_json::to_value(summary(
            cluster_snapshot,
            &state.jobs[&fixture::JOB],
            Some(&graph),
        ))
        .unwrap();
        assert_eq!(json["tasks"]["running"], 4);
        assert_eq!(json["tasks"]["total"], 4);
        assert_eq!(json["last-modification"], 10_100);
        assert_eq!(
            serde_json::to_value(ids(cluster_snapshot)).unwrap(),
            serde_json::json!({"jobs":[{"id":"00000000000000000000000000000abc","status":"RUNNING"}]})
        );
    }

    #[test]
    fn an_ended_job_is_listed_the_same_without_its_plan() {
        let (state, live) = fixture::running();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 20_000,
        };
        let graph = fixture::graph();
        for status in [JobStatus::Finished, JobStatus::Canceled, JobStatus::Failed] {
            let mut job = Job::clone(&state.jobs[&fixture::JOB]);
            job.status = status;
            job.ended_ms = Some(15_000);
            let planned = serde_json::to_value(summary(cluster_snapshot, &job, Some(&graph))).unwrap();
            assert_eq!(planned["tasks"][status.as_str().to_lowercase()], 4);
            job.summary = Some(ended_summary(cluster_snapshot, &job, Some(&graph)));
            assert_eq!(
                serde_json::to_value(summary(cluster_snapshot, &job, None)).unwrap(),
                planned
            );
        }
    }

    #[test]
    fn exceptions_come_newest_first_and_report_truncation() {
        let (mut state, _) = fixture::running();
        let job = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
        let mut second = job.exceptions[0].clone();
        second.message = "flights.csv: line 7: 'x' is not a BIGINT".into();
        second.at_ms = 9_800;
        second.worker.clear();
        job.exceptions.push_back(second);
        let json = serde_json::to_value(exceptions(job, 10)).unwrap();
        assert_eq!(json["root-exception"], "flights.csv: line 7: 'x' is not a BIGINT");
        assert_eq!(json["timestamp"], 9_800);
        assert_eq!(
            json["exceptionHistory"]["entries"][0]["exceptionName"],
            "flights.csv"
        );
        assert_eq!(
            json["exceptionHistory"]["entries"][0]["endpoint"],
            serde_json::Value::Null
        );
        assert_eq!(
            json["exceptionHistory"]["entries"][1]["taskName"],
            "Source: flights (1/2)"
        );
        assert_eq!(json["exceptionHistory"]["truncated"], false);
        assert!(exceptions(job, 1).truncated);
    }

    #[test]
    fn a_job_that_waits_for_slots_says_so() {
        let (state, live) = fixture::running();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 20_000,
        };
        let mut job = Job::clone(&state.jobs[&fixture::JOB]);
        job.parallelism = 99;
        assert!(details(cluster_snapshot, &job, None).warnings.is_empty());
        job.status = JobStatus::Created;
        job.attempt = None;
        let warnings = details(cluster_snapshot, &job, None).warnings;
        assert_eq!(warnings.len(), 1);
        assert!(
            warnings[0].message.contains("waits for slots: it needs 99, and "),
            "{warnings:?}"
        );
    }
}
