//! Waiting until a cluster works: it has a leader, a majority of its coordinators is well, and every worker is registered
//! with the process that runs now. A minority that is not well is waited for a little, named, and done without.

use super::logs;
use super::policy::can_lose;
use crate::commands::print;
use crate::connect::credentials;
use crate::exit::Failure;
use crate::files::{ClusterFile, ProcessEntry, cluster_path, read_json};
use holdfast_rest::client::{AttemptOutcome, RestClient, RestRequest};
use holdfast_rest::model::ClusterInfo;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// A healthy machine needs about a second; one that builds something else meanwhile needs more.
const PATIENCE: Duration = Duration::from_secs(120);
/// Patience with coordinators that the cluster can do without.
const SPARE_PATIENCE: Duration = Duration::from_secs(10);
/// Between two lines about the same wait.
const REPEAT: Duration = Duration::from_secs(5);
/// One question to one coordinator.
const ANSWER: Duration = Duration::from_secs(3);
/// Lines of the log of a coordinator that is done without.
const TAIL_LINES: usize = 3;

/// A cluster that works.
#[derive(Debug)]
pub struct Healthy {
    /// As its newest leader sees it.
    pub info: ClusterInfo,
    /// How many of its coordinators are not well.
    pub unwell: usize,
}

/// A listed coordinator that the cluster works without.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Unwell<'a> {
    process: &'a ProcessEntry,
    reason: String,
    /// One that is no member is not waited for.
    is_member: bool,
}

impl fmt::Display for Unwell<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.process.rest.as_deref().unwrap_or_default();
        write!(f, "coordinator {} ({address}): {}", self.process.id, self.reason)
    }
}

/// Waits; says what it waits for when that takes longer than a moment.
///
/// # Errors
/// If a process was given up, or the wait is too long: what is missing, and where the logs are.
pub async fn wait(dir: &Path, given_up: &mut watch::Receiver<Vec<String>>) -> Result<Healthy, Failure> {
    let client = RestClient::new(Vec::new(), credentials::of_directory(dir)?);
    let started = Instant::now();
    let mut said = Instant::now();
    let mut works: Option<Instant> = None;
    loop {
        if let Some(reason) = given_up.borrow().first() {
            return Err(Failure::error(reason.clone()));
        }
        let file: ClusterFile = read_json(&cluster_path(dir))?.unwrap_or_default();
        let missing = match look(&client, &file.processes).await {
            Ok((info, unwell)) => {
                let patient = works.get_or_insert_with(Instant::now).elapsed() < SPARE_PATIENCE;
                match unwell.iter().find(|one| one.is_member && patient) {
                    Some(waited_for) => waited_for.to_string(),
                    None => {
                        unwell.iter().for_each(warn);
                        let unwell = unwell.iter().filter(|one| one.is_member).count();
                        return Ok(Healthy { info, unwell });
                    }
                }
            }
            Err(missing) => {
                works = None;
                missing
            }
        };
        if started.elapsed() > PATIENCE && works.is_none() {
            return Err(Failure::error(format!(
                "the cluster is not healthy after {} s: {missing}. The logs are in {}",
                PATIENCE.as_secs(),
                dir.join("log").display()
            )));
        }
        if said.elapsed() >= REPEAT {
            print(&format!("waiting: {missing}\n"));
            said = Instant::now();
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn warn(unwell: &Unwell<'_>) {
    let log = &unwell.process.log;
    say!(
        "the cluster works without {unwell}; the end of {log}:\n{}",
        logs::tail(Path::new(log), TAIL_LINES).trim_end()
    );
}

/// One look: the cluster and the coordinators that it works without, or what is missing.
async fn look<'a>(
    client: &RestClient,
    processes: &'a [ProcessEntry],
) -> Result<(ClusterInfo, Vec<Unwell<'a>>), String> {
    let mut answers = Vec::new();
    for process in processes {
        if let Some(rest) = &process.rest {
            answers.push((process, ask(client, rest).await));
        }
    }
    let (info, unwell) = judge(answers)?;
    missing_workers(processes, &info).map_or(Ok((info, unwell)), Err)
}

/// The cluster as one coordinator sees it, if that one is well.
async fn ask(client: &RestClient, rest: &str) -> Result<ClusterInfo, String> {
    let answer = async |path: &str| match client.send_once(rest, &RestRequest::get(path), ANSWER).await {
        AttemptOutcome::Response { status, body, .. } if status.is_success() => Ok(body),
        other => Err(other.to_string()),
    };
    answer("/health").await?;
    let info = answer("/v1/cluster?stale=true").await?;
    serde_json::from_slice(&info).map_err(|e| format!("unexpected answer: {e}"))
}

/// The newest view of the cluster and the coordinators that are not well, if a majority is. Members that are not listed
/// are not known to be unwell: a leader that is well has heard a majority.
fn judge(
    answers: Vec<(&ProcessEntry, Result<ClusterInfo, String>)>,
) -> Result<(ClusterInfo, Vec<Unwell<'_>>), String> {
    let mut newest: Option<ClusterInfo> = None;
    let mut unwell = Vec::new();
    for (process, answer) in answers {
        let reason = match answer {
            Ok(info) if info.leader.is_some() => {
                if newest.as_ref().is_none_or(|known| known.term < info.term) {
                    newest = Some(info);
                }
                continue;
            }
            Ok(_) => "it knows no leader".to_owned(),
            Err(reason) => reason,
        };
        unwell.push(Unwell {
            process,
            reason,
            is_member: true,
        });
    }
    let first = |unwell: &[Unwell<'_>]| match unwell.first() {
        Some(one) => one.to_string(),
        None => "no coordinator has been started yet".to_owned(),
    };
    let Some(info) = newest else {
        return Err(first(&unwell));
    };
    let voters = info.coordinators.iter().filter(|c| c.role != "learner");
    let voters: BTreeSet<u64> = voters.map(|c| c.id).collect();
    for one in unwell.iter_mut().filter(|one| !voters.contains(&one.process.id)) {
        one.is_member = false;
        "it is not a member of the cluster".clone_into(&mut one.reason);
    }
    let lost = unwell.iter().filter(|one| one.is_member).count();
    if !can_lose(lost, voters.len()) {
        return Err(first(&unwell));
    }
    Ok((info, unwell))
}

fn missing_workers(processes: &[ProcessEntry], info: &ClusterInfo) -> Option<String> {
    let registered: BTreeSet<(&str, u32)> = info
        .workers
        .iter()
        .map(|w| (w.resource_id.as_str(), w.pid))
        .collect();
    let missing: Vec<&str> = processes
        .iter()
        .filter_map(|p| Some((p.resource_id.as_deref()?, p.pid)))
        .filter(|worker| !registered.contains(worker))
        .map(|(name, _)| name)
        .collect();
    (!missing.is_empty()).then(|| format!("not registered yet: {}", missing.join(", ")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_rest::model::{CoordinatorInfo, WorkerInfo};

    fn coordinator(id: u64) -> ProcessEntry {
        ProcessEntry {
            role: "coordinator".into(),
            id,
            pid: 7,
            rpc: None,
            rest: Some(format!("127.0.0.1:808{id}")),
            resource_id: None,
            data_dir: String::new(),
            log: String::new(),
        }
    }

    fn info(leader: Option<u64>, term: u64, members: &[u64]) -> ClusterInfo {
        let member = |id: &u64| CoordinatorInfo {
            id: *id,
            rpc: String::new(),
            rest: String::new(),
            role: "follower".into(),
            last_log: None,
            applied: None,
        };
        ClusterInfo {
            certificates: Vec::new(),
            leader,
            term,
            cluster_id: None,
            cluster_name: String::new(),
            leader_epoch: None,
            leader_epoch_by: None,
            feature_level: 1,
            supported_feature_level: 1,
            answered_by: 1,
            version: String::new(),
            coordinators: members.iter().map(member).collect(),
            workers: Vec::new(),
        }
    }

    fn dead() -> Result<ClusterInfo, String> {
        Err("connection refused".to_owned())
    }

    #[test]
    fn a_majority_with_a_leader_is_enough_and_the_others_are_named() {
        let all: Vec<ProcessEntry> = (1..=3).map(coordinator).collect();
        let well = || Ok(info(Some(2), 5, &[1, 2, 3]));
        let judged = |answers: [Result<ClusterInfo, String>; 3]| judge(all.iter().zip(answers).collect());
        let (whole, unwell) = judged([well(), well(), well()]).unwrap();
        assert_eq!((whole.leader, unwell.len()), (Some(2), 0));
        // One without its disk knows nothing, whatever its place in the list.
        let (newest, unwell) = judged([Ok(info(None, 0, &[])), well(), well()]).unwrap();
        assert_eq!(newest.term, 5);
        assert_eq!(unwell.len(), 1);
        assert!(unwell[0].is_member);
        assert_eq!(
            unwell[0].to_string(),
            "coordinator 1 (127.0.0.1:8081): it knows no leader"
        );
        let refusal = judged([well(), dead(), dead()]).unwrap_err();
        assert_eq!(refusal, "coordinator 2 (127.0.0.1:8082): connection refused");
        assert!(judged([dead(), dead(), dead()]).is_err());
        assert!(judge(Vec::new()).unwrap_err().contains("no coordinator"));
    }

    #[test]
    fn a_removed_coordinator_is_not_waited_for() {
        let all: Vec<ProcessEntry> = (1..=3).map(coordinator).collect();
        let well = || Ok(info(Some(1), 5, &[1, 3]));
        let answers = all.iter().zip([well(), dead(), well()]).collect();
        let (_, unwell) = judge(answers).unwrap();
        assert_eq!(unwell.len(), 1);
        assert_eq!((unwell[0].process.id, unwell[0].is_member), (2, false));
    }

    #[test]
    fn a_worker_counts_only_with_the_process_that_runs_now() {
        let worker = ProcessEntry {
            role: "worker".into(),
            rest: None,
            resource_id: Some("worker-1".into()),
            ..coordinator(1)
        };
        let with = |pid: u32| ClusterInfo {
            workers: vec![WorkerInfo {
                resource_id: "worker-1".into(),
                data_addr: String::new(),
                slots: 1,
                free_slots: 1,
                pid,
                incarnation: String::new(),
                version: String::new(),
                attached: Some(true),
                heartbeat_age_ms: None,
            }],
            ..info(Some(1), 1, &[1])
        };
        let processes = [worker];
        assert_eq!(missing_workers(&processes, &with(7)), None);
        assert_eq!(
            missing_workers(&processes, &with(6)),
            Some("not registered yet: worker-1".into())
        );
    }
}
