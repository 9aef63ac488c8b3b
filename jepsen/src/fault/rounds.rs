//! Carries out a plan in rounds (see [`crate::plan::rounds`]). Each round meets a job that has just committed: faults that
//! only keep a job down would prove nothing.

use super::{Tools, carry_out};
use crate::check::kafka::{RECOVERED, ROUND, SEEN, WORKLOAD};
use crate::check::words::note;
use crate::plan::Step;
use crate::plan::rounds::ROUND_MS;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(25);
const ANSWER: Duration = Duration::from_millis(300);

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

fn play_round(tools: &Tools, round: &[Step]) -> Vec<String> {
    let play_step = |step: &Step| {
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
