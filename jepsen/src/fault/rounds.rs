//! Carries out a plan in rounds (see [`crate::plan::rounds`]). Each round meets a job that has just committed: faults that
//! only keep a job down would prove nothing.

use super::{Tools, carry_out};
use crate::check::kafka::{RECOVERED, ROUND, SEEN, WORKLOAD};
use crate::check::words::note;
use crate::plan::rounds::{ROUND_MS, Request};
use crate::plan::{Fault, Step};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(25);
const ANSWER: Duration = Duration::from_millis(300);
/// For the first rows to pass through tools that have only just started.
const FIRST_ROWS: Duration = Duration::from_secs(60);

/// Waits for the job's first output, so that starting takes nothing from the fault phase.
pub(super) fn wait_started(tools: &Tools) {
    let began = Instant::now();
    while began.elapsed() < FIRST_ROWS && !tools.cluster.world().noted_since(0, WORKLOAD, SEEN) {
        std::thread::sleep(LOOK);
    }
}

/// Plays rounds until the phase ends. Answers what could not be installed or healed.
pub(super) fn play(tools: &Tools, steps: &[Step]) -> Vec<String> {
    let world = tools.cluster.world();
    let record = |f| world.record(note(world.now(), "harness", WORKLOAD, f));
    let mut failures = Vec::new();
    let mut rounds = steps.chunk_by(|a, b| a.at_ms / ROUND_MS == b.at_ms / ROUND_MS);
    let mut running = wait_output(tools);
    while running && let Some(round) = rounds.next() {
        record(ROUND);
        failures.extend(play_round(tools, round));
        if let Some(Err(error)) = tools.cluster.env().brokers().map(|brokers| brokers.revive()) {
            failures.push(format!("{error:#}"));
        }
        running = wait_output(tools);
        if running {
            record(RECOVERED);
        }
    }
    failures
}

/// Whether a step waits for a request that only a running job sends. The round's other faults must not stop the job before.
fn needs_running_job(step: &Step) -> bool {
    match step.fault {
        Fault::Late { request } => request != Request::ListTransactions,
        Fault::KillCommitter => true,
        _ => false,
    }
}

fn play_round(tools: &Tools, round: &[Step]) -> Vec<String> {
    let world = tools.cluster.world();
    let began = world.now();
    let play_step = |step: &Step| {
        if let Some(first) = round
            .first()
            .filter(|first| first.id != step.id && needs_running_job(first))
        {
            while !tools.stopping() && !world.noted_since(began, "nemesis", &first.name) {
                std::thread::sleep(LOOK);
            }
        }
        tools.sleep(Duration::from_millis(step.at_ms % ROUND_MS));
        if tools.stopping() {
            None
        } else {
            carry_out(tools, step)
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = round.iter().map(|step| scope.spawn(|| play_step(step))).collect();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended
            .filter_map(|end| end.unwrap_or_else(|_| Some("a step broke".to_owned())))
            .collect()
    })
}

/// Waits until the job has committed and Kafka's consumer has seen new rows; `false` if the phase ends first.
fn wait_output(tools: &Tools) -> bool {
    let world = tools.cluster.world();
    let since = world.now();
    wait_committed(tools, Duration::MAX);
    while !tools.stopping() && !world.noted_since(since, WORKLOAD, SEEN) {
        std::thread::sleep(LOOK);
    }
    !tools.stopping()
}

/// Waits until a checkpoint that completes from now on is committed. The completion of one more shows that, since no
/// checkpoint begins before the last one's commit.
pub(super) fn wait_committed(tools: &Tools, patience: Duration) -> bool {
    let began = Instant::now();
    let mut seen = BTreeSet::new();
    while !tools.stopping() && began.elapsed() < patience {
        seen.extend(latest_checkpoint(tools));
        if seen.len() > 2 {
            return true;
        }
        std::thread::sleep(LOOK);
    }
    false
}

fn latest_checkpoint(tools: &Tools) -> Option<u64> {
    let leader = tools.cluster.leader()?;
    let get = |path: &str| -> Option<Value> {
        let (_, body) = tools.cluster.rest(&leader, "GET", path, ANSWER).ok()?;
        serde_json::from_str(&body).ok()
    };
    let jobs = get("/v1/jobs/overview")?;
    let job = jobs["jobs"][0]["jid"].as_str()?;
    get(&format!("/v1/jobs/{job}/checkpoints"))?["latest"]["completed"]["id"].as_u64()
}
