//! `/v1/problems`: what is wrong now, and what to do about it.

use super::ClusterSnapshot;
use super::stalls::stalls;
use super::workers::free_slots;
use super::zookeeper::{limit_usage, zookeeper};
use super::{bottleneck, memory, outages, progress, sinks};
use holdfast_common::config::options::USER_CODE_REQUIRED;
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::ancestry::LastState;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_rest::model::{ClusterInfo, EventTimeStall, JobWarning, ProblemInfo, ZooKeeperInfo};

/// A job that has failed for good is an error for this long, so that an alert ends.
const FAILED_MS: u64 = 24 * 3_600_000;
/// A repaired object of a checkpoint is a problem for this long.
const REPAIRED_MS: u64 = 15 * 60_000;
/// The kind of a coordinator's hung disk.
pub const DISK_HUNG: &str = "coordinator-disk-hung";
pub const LOG_REVERTED: &str = "coordinator-log-reverted";
pub const LOG_LOST: &str = "coordinator-log-lost";
const JOB_FAILED: &str = "job-failed";
const JOB_NEEDS_SLOTS: &str = "job-needs-slots";
/// Damaged objects that a problem names.
const OBJECTS_SHOWN: usize = 3;
/// Retired checkpoints of a job from which their deletion counts as behind. Large state retires up to some twenty at once.
const DELETION_BACKLOG_MIN: usize = 32;
/// A worker reports several times a second.
const WORKER_SILENT_MS: u64 = 1000;
/// A worker that has returned from a pause is a problem for this long.
const RETURNED_MS: u64 = 5 * 60_000;
/// Of a limit of ZooKeeper's data tree, above which it is a problem.
const TREE_LIMIT_PERCENT: u64 = 80;

fn warning(kind: &'static str, message: String, advice: impl Into<String>) -> ProblemInfo {
    ProblemInfo {
        kind,
        severity: "warning",
        message,
        advice: advice.into(),
        ..ProblemInfo::default()
    }
}

fn error(kind: &'static str, message: String, advice: impl Into<String>) -> ProblemInfo {
    ProblemInfo {
        severity: "error",
        ..warning(kind, message, advice)
    }
}

/// What the answering coordinator knows beside the cluster's answer.
#[derive(Debug, Clone, Default)]
pub struct ConsensusHealth {
    /// Why two coordinators are known to have different states.
    pub digest_mismatch: Option<String>,
    /// `heartbeat.interval` in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// What delays or prevents an election, as clauses of a sentence.
    pub election_obstacles: Vec<String>,
    /// The problems of the coordinators' disks, links and clocks.
    pub machine_faults: Vec<ProblemInfo>,
}

/// All problems, errors first.
#[must_use]
pub fn problems(
    cluster_snapshot: ClusterSnapshot<'_>,
    cluster: &ClusterInfo,
    consensus: &ConsensusHealth,
) -> Vec<ProblemInfo> {
    let mut found = of_coordinators(cluster, consensus);
    let silent_ms = WORKER_SILENT_MS.max(4 * consensus.heartbeat_interval_ms);
    for worker in &cluster.workers {
        if worker.attached == Some(false) || worker.heartbeat_age_ms > Some(silent_ms) {
            let message = format!("worker {} is not sending heartbeats", worker.resource_id);
            let advice = "check its process and its network; after heartbeat.timeout its jobs restart on other workers";
            found.push(warning("worker-silent", message, advice));
        }
        found.extend(paused(cluster_snapshot, &worker.resource_id));
        found.extend(wrong_clock(cluster_snapshot, &worker.resource_id));
        if let Some((short, job)) = memory::of_worker(cluster_snapshot, &worker.resource_id) {
            found.push(ProblemInfo {
                jid: job.map(|job| job.to_string()),
                ..warning(memory::MEMORY_SHORT, short.message, short.advice)
            });
        }
    }
    found.extend(super::lost_workers::problem(cluster_snapshot));
    found.extend(super::blocklist::problems(cluster_snapshot));
    let slots = FreeSlots::of(cluster_snapshot);
    for job in cluster_snapshot.state.jobs.values() {
        let files = sinks::many_files(cluster_snapshot, job)
            .into_iter()
            .chain(sinks::uncompacted_tables(cluster_snapshot, job));
        let histories = sinks::long_histories(cluster_snapshot, job).into_iter();
        let of_job = server_outage(cluster_snapshot, job)
            .into_iter()
            .chain(of_job(cluster_snapshot, slots, job))
            .chain(histories.map(|long| warning(sinks::HISTORY_GROWS, long.message, long.advice)))
            .chain(files.map(|many| warning(sinks::MANY_FILES, many.message, many.advice)))
            .chain(super::tables::problems(cluster_snapshot, job))
            .chain(of_commits(cluster_snapshot, job))
            .chain(damaged_object(cluster_snapshot, job))
            .chain(deletion_backlog(job));
        found.extend(of_job.map(|problem| ProblemInfo {
            jid: Some(job.id.to_string()),
            ..problem
        }));
    }
    found.extend(of_zookeeper(&zookeeper(&cluster_snapshot.state.zookeeper, None)));
    found.sort_by_key(|problem| problem.severity != "error");
    found
}

fn paused(cluster_snapshot: ClusterSnapshot<'_>, worker: &str) -> Option<ProblemInfo> {
    let returned_ms = cluster_snapshot.live.workers.get(worker)?.returned_ms?;
    (cluster_snapshot.now_ms.abs_diff(returned_ms) < RETURNED_MS).then(|| {
        let message =
            format!("worker {worker} has returned from a pause that has restarted jobs on it");
        let advice =
            "look for pauses of its machine or its network; if they are usual, set heartbeat.timeout above them";
        warning("worker-paused", message, advice)
    })
}

fn server_outage(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<ProblemInfo> {
    let outage = outages::warning(cluster_snapshot, job)?;
    Some(match outages::has_error(cluster_snapshot, job) {
        true => error(
            holdfast_rest::model::SERVER_UNAVAILABLE,
            outage.message,
            outage.advice,
        ),
        false => warning(
            holdfast_rest::model::SERVER_UNAVAILABLE,
            outage.message,
            outage.advice,
        ),
    })
}

/// The problems of a job's commits that do not hide its other problems, such as its failure.
fn of_commits(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> impl Iterator<Item = ProblemInfo> + use<> {
    let owed = sinks::failing_commit(cluster_snapshot, job).filter(|_| job.status.is_terminal());
    let abandoned = sinks::abandoned_commit(cluster_snapshot, job);
    let slow = sinks::slow_commit(cluster_snapshot, job);
    let problems = [
        owed.map(|owed| error(sinks::COMMIT_FAILS, owed.message, owed.advice)),
        abandoned.map(|abandoned| warning(sinks::COMMIT_ABANDONED, abandoned.message, abandoned.advice)),
        slow.map(|slow| warning(sinks::COMMIT_SLOW, slow.message, slow.advice)),
    ];
    problems.into_iter().flatten()
}

fn wrong_clock(cluster_snapshot: ClusterSnapshot<'_>, worker: &str) -> Option<ProblemInfo> {
    let offset_ms = cluster_snapshot.live.workers.get(worker)?.machine.clock_offset_ms;
    (offset_ms != 0).then(|| {
        let message = format!(
            "worker {worker} has a clock that is {} s {} that of the coordinators",
            offset_ms.unsigned_abs() / 1000,
            if offset_ms > 0 { "ahead of" } else { "behind" }
        );
        let advice = "synchronize the clocks with NTP; the worker's jobs ignore its machine's clock until the two agree";
        warning("worker-clock-wrong", message, advice)
    })
}

fn of_zookeeper(info: &ZooKeeperInfo) -> impl Iterator<Item = ProblemInfo> + use<> {
    let all = limit_usage(info).into_iter();
    let near = all.filter(|usage| usage.used * 100 > usage.limit * TREE_LIMIT_PERCENT);
    near.map(|usage| {
        let message = format!(
            "the ZooKeeper tree has {} {}, {} % of its limit",
            usage.used,
            usage.name,
            usage.used * 100 / usage.limit
        );
        let advice = "delete the znodes of applications that no longer run, and look for clients that leak znodes or sessions; \
             at the limit, requests that need more are refused";
        match usage.used < usage.limit {
            true => warning("zookeeper-limit", message, advice),
            false => error("zookeeper-limit", message, advice),
        }
    })
}

/// A warning for each table that holds the event time of a job back.
#[must_use]
pub fn of_event_time(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, graph: &JobGraph) -> Vec<ProblemInfo> {
    let problem = |stall: EventTimeStall| ProblemInfo {
        jid: Some(job.id.to_string()),
        ..warning(
            "event-time-stalled",
            format!("job '{}': {}", job.name, stall.message),
            stall.advice,
        )
    };
    stalls(cluster_snapshot, job, graph)
        .into_iter()
        .map(problem)
        .collect()
}

/// A task or the leader has recently found an object of its checkpoints missing or damaged.
fn damaged_object(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<ProblemInfo> {
    let live = cluster_snapshot.live.jobs.get(&job.id)?;
    let repaired = live
        .tasks
        .values()
        .filter_map(|task| task.report.repaired.as_ref())
        .chain(&live.missing_object)
        .max_by_key(|repaired| repaired.at_ms)?;
    let message = format!(
        "job '{}' replaces corrupt checkpoints from its live state: {}",
        job.name, repaired.error
    );
    let advice = "newer checkpoints are intact, older ones may not be; find out what deletes or changes objects in \
         snapshot storage";
    (cluster_snapshot.now_ms < repaired.at_ms + REPAIRED_MS)
        .then(|| warning("checkpoint-object-damaged", message, advice))
}

/// Snapshot storage deletes a job's checkpoints more slowly than they are retired, or not at all.
fn deletion_backlog(job: &Job) -> Option<ProblemInfo> {
    let is_queried = |id| job.queries.values().any(|queried| *queried == id);
    let retired = job
        .checkpoints
        .values()
        .filter(|c| c.is_retired() && !is_queried(c.id))
        .count();
    (retired >= DELETION_BACKLOG_MIN).then(|| {
        let message = format!("job '{}' has {retired} discarded checkpoints that are not deleted yet", job.name);
        let advice = "check that the coordinators may delete in snapshot storage, and that it is not overloaded; the \
             leader's log has the errors";
        warning("checkpoint-deletion-behind", message, advice)
    })
}

fn of_coordinators(cluster: &ClusterInfo, consensus: &ConsensusHealth) -> Vec<ProblemInfo> {
    let mut found = Vec::new();
    if let Some(cause) = cluster
        .waiting_to_join
        .as_ref()
        .filter(|_| cluster.leader.is_none())
    {
        let message = format!(
            "coordinator {} is not part of a cluster yet; {cause}",
            cluster.answered_by
        );
        let advice = "start every coordinator of high-availability.raft.peers, with the same list on each";
        found.push(error("no-leader", message, advice));
    } else if cluster.leader.is_none() {
        let advice = "start coordinators until a majority is up and they reach each other; running jobs continue \
             meanwhile, but commit nothing";
        let message = [
            &["there is no leader".to_owned()],
            consensus.election_obstacles.as_slice(),
        ]
        .concat();
        found.push(error("no-leader", message.join("; "), advice));
    }
    if let Some(mismatch) = &consensus.digest_mismatch {
        let advice = "copy the data directories of all coordinators. If one has gone back to a snapshot, start a new cluster and \
                      run 'holdfast recover --from-disk' with the disk whose writes should stay; otherwise report it as a bug";
        found.push(error(
            "states-differ",
            format!("the coordinators' states have diverged: {mismatch}"),
            advice,
        ));
    }
    for member in &cluster.coordinators {
        // These faults keep a running member from responding to heartbeats, and say more than that.
        let is_cause = |fault: &ProblemInfo| {
            [DISK_HUNG, LOG_REVERTED, LOG_LOST].contains(&fault.kind) && fault.coordinator == Some(member.id)
        };
        if member.responding != Some(false) || consensus.machine_faults.iter().any(is_cause) {
            continue;
        }
        let message = format!("coordinator {} is not responding", member.id);
        let advice = format!(
            "start it again at {}. If it has lost its disk or its machine, start it with an empty data directory and run \
             'holdfast members replace {} [NEW_ADDRESS]'. If it is already running, its log has the cause",
            member.rpc, member.id
        );
        found.push(ProblemInfo {
            coordinator: Some(member.id),
            ..warning("coordinator-unreachable", message, advice)
        });
    }
    found.extend(consensus.machine_faults.iter().cloned());
    found
}

/// Whether the job restarts for an update or a rescale, and nothing has failed since.
fn is_switching(job: &Job) -> bool {
    let failed_ms = job.exceptions.back().map(|failure| failure.at_ms);
    let mut switched = job
        .operations
        .iter()
        .filter(|operation| operation.is_update() || operation.is_rescale());
    switched.any(|operation| operation.is_started() && operation.started_ms > failed_ms)
}

fn of_job(cluster_snapshot: ClusterSnapshot<'_>, slots: FreeSlots, job: &Job) -> Option<ProblemInfo> {
    let name = &job.name;
    if let Some(damage) = super::damage::damage(job) {
        let message = format!("job '{name}' {}", damage.summary(OBJECTS_SHOWN));
        let kind = match damage.transaction_lost {
            true => "transaction-lost",
            false => "checkpoints-damaged",
        };
        return Some(error(kind, message, damage.advice));
    }
    if let Some(blocked) = super::blocked::blocked(cluster_snapshot, job) {
        let message = format!("job '{name}' is blocked {}: {}", blocked.cause(), blocked.error);
        let kind = match blocked.is_out_of_memory {
            true => "job-out-of-memory",
            false => "job-blocked",
        };
        return Some(error(kind, message, blocked.advice));
    }
    let failure = job
        .exceptions
        .back()
        .map_or("", |failure| first_line(&failure.message));
    let waits = waits(cluster_snapshot, job);
    if let Some(isolated) =
        memory::isolation(cluster_snapshot, job, true).filter(|_| waits && slots.all >= job.parallelism)
    {
        return Some(error(memory::ISOLATED, isolated.message, isolated.advice));
    }
    if let Some(shortage) = slots.shortage(cluster_snapshot, job) {
        return Some(error(JOB_NEEDS_SLOTS, shortage.message, shortage.advice));
    }
    if let Some(commit) = sinks::failing_commit(cluster_snapshot, job).filter(|_| !job.status.is_terminal()) {
        return Some(error(sinks::COMMIT_FAILS, commit.message, commit.advice));
    }
    if let Some(restart_loop) = progress::restart_loop(cluster_snapshot, job) {
        return Some(error(
            progress::RESTART_LOOP,
            restart_loop.message,
            restart_loop.advice,
        ));
    }
    let failed = job.checkpoint_stats.consecutive_failures;
    Some(match job.status {
        JobStatus::Restarting if !is_switching(job) => {
            let advice = format!(
                "{}; if this repeats, fix the cause that its exceptions show",
                progress::resumption(job)
            );
            warning(
                "job-restarts",
                format!("job '{name}' is restarting: {failure}"),
                advice,
            )
        }
        JobStatus::Failed => return failed_job(cluster_snapshot, job, failure),
        // One fails with every change of the leader.
        JobStatus::Running if failed > 1 => {
            let last = job
                .checkpoint_stats
                .history
                .back()
                .and_then(|c| c.failure.as_deref());
            let message = format!(
                "{failed} checkpoints of job '{name}' have failed in a row: {}",
                first_line(last.unwrap_or_default())
            );
            let completed_ms = job
                .checkpoints
                .values()
                .map(|checkpoint| checkpoint.completed_ms)
                .max();
            let has_restarted = job
                .exceptions
                .back()
                .is_some_and(|last| Some(last.at_ms) > completed_ms);
            let cause = outages::as_cause(cluster_snapshot, job).or_else(|| {
                has_restarted.then(|| format!("fix the cause of the job's last restart: {failure}"))
            });
            let advice = format!(
                "{}; exactly-once sinks commit no new output until a checkpoint completes",
                cause
                    .as_deref()
                    .unwrap_or("check snapshot storage and backpressure")
            );
            error("checkpoints-fail", message, advice)
        }
        JobStatus::Running if bottleneck::is_backpressured(cluster_snapshot, job) => warning(
            bottleneck::BACK_PRESSURE,
            format!("job '{name}' is backpressured"),
            bottleneck::advice(cluster_snapshot, job, None),
        ),
        _ => return None,
    })
}

/// A failure is a problem until another job takes the failed one's place. After a day it is a warning, which ends with the
/// job's checkpoints.
fn failed_job(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, failure: &str) -> Option<ProblemInfo> {
    let is_recent = cluster_snapshot.now_ms < job.status_ms + FAILED_MS;
    // The client of a failed SELECT shows the error, and the cluster is not affected.
    if job.summary.is_some_and(|ended| ended.is_query)
        || (!is_recent && job.latest_restorable().is_none())
        || cluster_snapshot.state.has_successor(job)
    {
        return None;
    }
    let message = format!("job '{}' has failed: {failure}", job.name);
    let next = match job.last_state() {
        Some(LastState::Checkpoint(_)) => {
            "`holdfast update` then resumes it from its last checkpoint".to_owned()
        }
        Some(LastState::Location(location)) => {
            format!("`holdfast update` then starts it from {location} again")
        }
        None => "it has left no state, so start a new job with `holdfast run`".to_owned(),
    };
    let advice = format!("fix the cause that its exceptions show; {next}");
    Some(match is_recent {
        true => error(JOB_FAILED, message, advice),
        false => warning(
            JOB_FAILED,
            message,
            format!(
                "{advice}, or `holdfast checkpoints leftovers {} --delete` gives it up",
                job.id
            ),
        ),
    })
}

/// The workers' free slots, which are counted once for all jobs.
#[derive(Debug, Clone, Copy)]
pub(super) struct FreeSlots {
    all: u32,
    /// On the workers that allow user code; `None` if all do.
    for_user_code: Option<u32>,
}

impl FreeSlots {
    pub(super) fn of(cluster_snapshot: ClusterSnapshot<'_>) -> Self {
        let mut all: u32 = 0;
        let mut without_user_code: Option<u32> = None;
        for worker in cluster_snapshot.state.workers.values() {
            let free = free_slots(cluster_snapshot, worker);
            all += free;
            let live = cluster_snapshot.live.workers.get(&worker.resource_id);
            if live.is_some_and(|live| !live.allows_user_code) {
                *without_user_code.get_or_insert(0) += free;
            }
        }
        Self {
            all,
            for_user_code: without_user_code.map(|without| all - without),
        }
    }

    /// `None` unless the job's next attempt is overdue, and the slots are too few for it.
    pub(super) fn shortage(self, cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<JobWarning> {
        let needs_user_code = job.settings.contains_key(USER_CODE_REQUIRED.info.key);
        let (free, advice) = match self.for_user_code.filter(|_| needs_user_code) {
            None => (self.all, "start more workers, or cancel another job"),
            Some(free) => (
                free,
                "its functions run only on workers that allow user code: set 'user-code.mode' on more of them",
            ),
        };
        let verb = if free == 1 { "is" } else { "are" };
        (waits(cluster_snapshot, job) && free < job.parallelism).then(|| JobWarning {
            kind: JOB_NEEDS_SLOTS.to_owned(),
            message: format!(
                "job '{}' waits for slots: it needs {}, and {free} {verb} free",
                job.name, job.parallelism
            ),
            advice: advice.to_owned(),
        })
    }
}

/// Whether a problem is the failure of this job.
#[must_use]
pub fn is_failure_of(problem: &ProblemInfo, job: &Job) -> bool {
    problem.kind == JOB_FAILED && problem.jid == Some(job.id.to_string())
}

/// Its next attempt is overdue.
pub(super) fn waits(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> bool {
    let is_placed = job
        .attempt
        .as_ref()
        .is_some_and(|attempt| attempt.running_ms.is_none());
    let needs_attempt = matches!(job.status, JobStatus::Created | JobStatus::Restarting) && !is_placed;
    needs_attempt
        && job.blocked.loss().is_none()
        && cluster_snapshot.now_ms > job.restart_at_ms.max(job.status_ms) + 1000
}

pub(super) fn first_line(text: &str) -> &str {
    let line = text.lines().next().unwrap_or_default();
    line.char_indices().nth(300).map_or(line, |(end, _)| &line[..end])
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::cluster::{RaftView, cluster};
    use super::super::fixture;
    use super::*;
    use holdfast_machine::state::{CheckpointEvent, CheckpointStatus};
    use std::sync::Arc;

    fn kinds(leader: Option<u64>, now_ms: u64, change: impl FnOnce(&mut Job)) -> Vec<&'static str> {
        let (mut state, mut live) = fixture::running();
        state.feature_level = holdfast_common::features::FEATURE_LEVEL;
        change(Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap()));
        live.workers.get_mut("worker-1").unwrap().heartbeat_ms = now_ms;
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms,
        };
        let raft = RaftView {
            leader,
            ..RaftView::default()
        };
        let found = problems(
            cluster_snapshot,
            &cluster(cluster_snapshot, raft, ""),
            &ConsensusHealth::default(),
        );
        found.iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn the_tree_is_a_problem_above_four_fifths_of_a_limit() {
        for (znodes, expected) in [
            (800_000, None),
            (800_001, Some("warning")),
            (1_000_000, Some("error")),
        ] {
            let info = ZooKeeperInfo {
                znodes,
                ..zookeeper(&holdfast_tree::DataTree::default(), None)
            };
            let severities: Vec<&str> = of_zookeeper(&info).map(|problem| problem.severity).collect();
            assert_eq!(severities, expected.as_slice(), "{znodes}");
        }
    }

    #[test]
    fn a_backlog_of_deletions_is_reported() {
        for (count, expected) in [(31, None), (32, Some("checkpoint-deletion-behind"))] {
            let found = kinds(Some(1), 10_500, |job| {
                for number in 100..100 + count {
                    let mut checkpoint = fixture::checkpoint();
                    checkpoint.id.0 = number;
                    checkpoint.record(CheckpointEvent::Retired);
                    job.checkpoints.insert(checkpoint.id, checkpoint);
                }
            });
            assert_eq!(found, expected.as_slice());
        }
    }

    #[test]
    fn a_cancelled_job_is_a_problem_while_its_output_may_still_be_committed() {
        for (status, committed, is_owed, now_ms, expected) in [
            (JobStatus::Cancelling, false, true, 10_500, None),
            (JobStatus::Cancelling, false, true, 13_000, Some("commit-fails")),
            (JobStatus::Canceled, true, false, 20_000, None),
            (JobStatus::Canceled, false, true, 99_000_000, Some("commit-fails")),
            (JobStatus::Canceled, false, false, 20_000, None),
        ] {
            let found = kinds(Some(1), now_ms, |job| {
                job.status = status;
                job.owes_last_commit = is_owed;
                job.ended_ms = status.is_terminal().then_some(15_000);
                job.checkpoints
                    .values_mut()
                    .for_each(|c| c.status = CheckpointStatus::initial(!committed));
            });
            assert_eq!(found, expected.as_slice(), "{status:?} at {now_ms}");
        }
    }

    #[test]
    fn a_workers_wrong_clock_is_reported() {
        let (state, mut live) = fixture::running();
        let mut message = |offset_ms| {
            live.workers.get_mut("worker-1").unwrap().machine.clock_offset_ms = offset_ms;
            let cluster_snapshot = ClusterSnapshot {
                state: &state,
                live: &live,
                now_ms: 10_500,
            };
            wrong_clock(cluster_snapshot, "worker-1").map(|problem| problem.message)
        };
        assert_eq!(message(0), None);
        assert!(message(-90_000).unwrap().contains("90 s behind"));
    }

    #[test]
    fn a_worker_that_returns_after_its_timeout_is_reported_for_a_while() {
        let (state, mut live) = fixture::running();
        live.workers.get_mut("worker-1").unwrap().returned_ms = Some(10_000);
        let kinds = [10_500, 10_000 + RETURNED_MS].map(|now_ms| {
            let cluster_snapshot = ClusterSnapshot {
                state: &state,
                live: &live,
                now_ms,
            };
            paused(cluster_snapshot, "worker-1").map(|problem| problem.kind)
        });
        assert_eq!(kinds, [Some("worker-paused"), None]);
    }

    #[test]
    fn a_problem_is_reported_while_it_lasts() {
        assert_eq!(kinds(Some(1), 10_500, |_| {}), [""; 0]);
        assert_eq!(kinds(None, 10_500, |_| {}), ["no-leader"]);
        assert_eq!(
            kinds(Some(1), 10_500, |job| job.checkpoint_stats.consecutive_failures =
                2),
            ["checkpoints-fail"]
        );
        assert_eq!(
            kinds(Some(1), 10_500, |job| job.status = JobStatus::Restarting),
            ["job-restarts"]
        );
        assert_eq!(
            kinds(Some(1), 20_000, |job| job.status = JobStatus::Restarting),
            ["job-needs-slots"]
        );
        assert_eq!(
            kinds(Some(1), 20_000, |job| job.status = JobStatus::Failed),
            ["job-failed"]
        );
    }

    #[test]
    fn a_failed_job_is_a_problem_until_it_is_resumed_or_given_up() {
        let (mut state, live) = fixture::running();
        let mut job = Job::clone(&state.jobs[&fixture::JOB]);
        job.status = JobStatus::Failed;
        let severity = |state: &holdfast_machine::State, job: &Job, age_ms: u64| {
            let cluster_snapshot = ClusterSnapshot {
                state,
                live: &live,
                now_ms: job.status_ms + age_ms,
            };
            failed_job(cluster_snapshot, job, "").map(|problem| problem.severity)
        };
        assert_eq!(severity(&state, &job, FAILED_MS - 1), Some("error"));
        assert_eq!(severity(&state, &job, 365 * FAILED_MS), Some("warning"));
        let mut given_up = job.clone();
        given_up.checkpoints.clear();
        assert_eq!(severity(&state, &given_up, FAILED_MS), None);

        let mut successor = given_up;
        successor.id.0 += 1;
        successor.submitted_ms = job.status_ms;
        successor.ancestors.push(holdfast_machine::ancestry::StateOrigin {
            job: job.id,
            checkpoint: holdfast_common::CheckpointId(1),
        });
        state.jobs.insert(successor.id, Arc::new(successor));
        assert_eq!(severity(&state, &job, 0), None);
    }
}
