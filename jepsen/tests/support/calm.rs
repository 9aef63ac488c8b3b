//! A run without faults: nothing fails, there is no election, nothing restarts.

use super::{JOB, MS, Random, Tape, registers};
use jepsen::check::events::note;
use jepsen::history::{Event, Kind};
use serde_json::json;

/// Such a history.
pub fn calm(seed: u64) -> Vec<Event> {
    let (mut random, mut tape) = (Random(seed), Tape::default());
    tape.events.push(note(0, "nemesis", "nemesis", "control"));
    registers(&mut tape, &mut random, 0, 400 * MS);
    for turn in 0..8_u64 {
        let t = (turn * 50 + 1 + random.below(20)) * MS;
        let answers = [
            (
                "cluster",
                json!({ "leader": 2, "term": 3, "epoch": 50, "epoch_by": 2 }),
            ),
            (
                "job",
                json!({ "state": "RUNNING", "attempt": 1, "attempt_id": 100 }),
            ),
        ];
        for (at, (f, answer)) in (0..).zip(answers) {
            let span = (t + at * 2 * MS, t + (at * 2 + 1) * MS);
            let ask = json!({ "job": JOB, "node": "c1" });
            tape.op("catalogue-3", "catalogue", f, span, Kind::Ok, ask, answer);
        }
    }
    tape.done()
}
