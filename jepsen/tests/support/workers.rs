//! What the model cluster's workers say of the commands that they accept.

use super::{JOB, MS, Tape};
use jepsen::check::events::note;
use jepsen::history::Nanos;

/// A process of a worker.
#[derive(Clone, Copy)]
struct Worker {
    node: &'static str,
    process: &'static str,
}

/// A command of a leader for an attempt.
struct Command {
    what: &'static str,
    epoch: u64,
    attempt: u64,
    checkpoint: Option<u64>,
}

fn hear(tape: &mut Tape, t: Nanos, worker: Worker, command: &Command) {
    let mut event = note(t, worker.node, "cluster", "fence")
        .with("what", command.what)
        .with("worker", worker.process)
        .with("epoch", command.epoch);
    if command.what != "attach" {
        event = event.with("job", JOB).with("attempt", command.attempt);
    }
    if let Some(checkpoint) = command.checkpoint {
        event = event.with("checkpoint", checkpoint);
    }
    tape.events.push(event);
}

fn gone(tape: &mut Tape, t: Nanos, worker: Worker, attempt: u64) {
    let event = note(t, worker.node, "cluster", "fence")
        .with("what", "stopped")
        .with("worker", worker.process);
    tape.events.push(event.with("job", JOB).with("attempt", attempt));
}

fn deploy(tape: &mut Tape, t: Nanos, worker: Worker, (epoch, attempt): (u64, u64), restored: Option<u64>) {
    for (at, what) in ["deploy", "deployed", "start"].into_iter().enumerate() {
        let command = Command {
            what,
            epoch,
            attempt,
            checkpoint: restored.filter(|_| what == "deploy"),
        };
        hear(tape, t + at as Nanos * 5 * MS, worker, &command);
    }
}

/// The streaming job on two workers: its checkpoints every 50 ms under a new leader every 350 ms. If it `restarts`, the
/// first worker is gone from 300 to 400 ms, and a new attempt restores checkpoint 16.
pub fn workers(tape: &mut Tape, restarts: bool) {
    let worker = |node, process| Worker { node, process };
    let (first, second) = (worker("node:w1", "a"), worker("node:w2", "b"));
    let again = worker("node:w1", "c");
    let attach = |epoch| Command {
        what: "attach",
        epoch,
        attempt: 0,
        checkpoint: None,
    };
    for worker in [first, second] {
        hear(tape, 2 * MS, worker, &attach(50));
        deploy(tape, 3 * MS, worker, (50, 100), None);
    }
    for c in 1..=20_u64 {
        let (t, epoch) = (c * 50 * MS, 50 + c / 7);
        let attempt = if restarts && c > 8 { 200 } else { 100 };
        let there = match (restarts, c) {
            (true, ..=5) | (false, _) => vec![first, second],
            (true, 6..=8) => vec![second],
            (true, _) => vec![again, second],
        };
        for worker in there {
            if c % 7 == 0 {
                hear(tape, t - 20 * MS, worker, &attach(epoch));
            }
            let command = |what, checkpoint| Command {
                what,
                epoch,
                attempt,
                checkpoint,
            };
            hear(tape, t - 5 * MS, worker, &command("trigger", None));
            if worker.process == second.process {
                hear(tape, t + 8 * MS, worker, &command("commit", Some(c * 2)));
            }
        }
    }
    if restarts {
        let command = |what, attempt, checkpoint| Command {
            what,
            epoch: 51,
            attempt,
            checkpoint,
        };
        hear(tape, 410 * MS, second, &command("cancel", 100, None));
        gone(tape, 411 * MS, second, 100);
        hear(tape, 412 * MS, again, &attach(51));
        hear(tape, 415 * MS, second, &command("recover", 200, Some(16)));
        for worker in [again, second] {
            deploy(tape, 420 * MS, worker, (51, 200), Some(16));
        }
    }
}
