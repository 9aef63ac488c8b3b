//! The words of a history: which events workloads, faults and nodes write, and what is in their values.
//!
//! - workload: process: f: value
//! - `register`: `kv-N` (no session), `kvs-N` (session, retries): `read`: `key`, `node`; answer: `value` (null:
//!   absent), `revision`, `applied`
//! - `write`: `key`, `value`, `node`; answer: `revision`, `index`
//! - `cas`: as `write`, and `expected` (value), `expected_revision`
//! - `repeat`: `session`, `seq`, `first`; answer: `revision` (of the repeated request's answer)
//! - `final`: a stale read after healing: `key`, `node`, `value`, `revision`, `applied`
//! - `jobs`: `jobs-N`: `submit`: `key`, `name`; answer: `job`, `existing`
//! - `cancel`: `job`
//! - `list`: `node`; answer: `jobs`: {id: {`name`, `state`}}
//! - `get`: `job`; answer: `state`, `attempt`, `attempt_id`, `restarts`
//! - `catalogue`: `catalogue-N`: `cluster`: `node`; answer: `leader`, `term`, `epoch`, `epoch_by`, `version` (local, not
//!   linearizable)
//! - `checkpoints`: `job`, `node`; answer: `completed`, `failed`, `in_progress`, `latest`, `restored`, `done` (see
//!   [`crate::check::catalogue`])
//! - `job`: `job`, `node`; answer: `state`, `attempt`, `attempt_id`, `restored`
//! - `exceptions`: after a restart: `job`, `node`; answer: `texts`, `attempts` (the number of the attempt that each text
//!   is about)
//! - `fetch`: `job`, `id`, `attempt`, `path`; answer: `outcome` (`ok`, `missing`, `damaged`, `unavailable`), `epoch`,
//!   `objects`, `what`
//! - `eos`, `bank`: `reader`: `expect`: `job`, `sink`, `oracle`, `rows`, ... : what the directory must hold in the end
//! - `visible`: `job`, `sink`, `file`, `runs` or `lines`
//! - `gone`, `changed`, `torn`: `job`, `sink`, `file`
//! - `ended`: `job`, `state`: seen by a linearizable read; the last scan came after it
//! - `overdue`: `job`: after healing it had not ended by its deadline, and the harness stopped waiting
//! - `kafka`: see [`crate::check::kafka`]
//! - the stateful workloads: see [`crate::check::results`] and [`crate::check::backend`]
//! - `sinks`, `changing-lookups`: see [`crate::check::sinks`]
//! - `resources`: see [`crate::check::resources`]
//! - `operations`: see [`crate::check::operations`]
//! - `administrator`: see [`crate::check::administrator`]
//! - `zookeeper`: see [`crate::check::zookeeper`]
//! - `nemesis`: `nemesis`: the fault's name: `outcome` (`installed`, `skipped`, `indeterminate`), `targets`; `phase` =
//!   `heal` when it ends; `fault`: its parameters, as the plan has them
//! - `harness`: `blocked`: the leader has blocked a `worker`, for a fault of this `kind`
//! - `cluster`: `node:c1`: `start`, `exit`, `role`, `renew`, `log`: `exit`: `expected`; `role`: `role`, `term`; `renew`
//!   (an empty disk and another id): `id`; `log`: `line`; `stubborn` (not ended in time after SIGTERM): `signalled`,
//!   `stopped`
//! - `node:w1`: `start`: `fences` (whether its log says what it accepts); `fence`: what it has accepted of a leader, or
//!   what became of an attempt's tasks: `what`, `worker` (the process), `epoch`, `job`, `attempt`, `checkpoint` (see
//!   [`crate::check::receivers`])
//! - `harness`: `points`: of a run with armed crash points: `fired`, how many
//! - `machine`: [`STALL`]: the machine's own disk or processors stalled: `until`; [`LAG`]: the same for any delay

use crate::history::{Event, Kind, Nanos};
use serde_json::Value;
use std::collections::BTreeMap;

/// The machine stalled, from the event's time `until` a later one.
pub const STALL: &str = "stall";
/// The machine was late, however little, from the event's time `until` a later one.
pub const LAG: &str = "lag";
/// A job that was submitted and never accepted, although everything was healed.
pub const UNACCEPTED: &str = "unaccepted";
/// A job that was cancelled and never ended, although everything was healed: `job`.
pub const UNENDED: &str = "unended";

/// Builds an event.
#[must_use]
pub fn event(t: Nanos, process: &str, kind: Kind, workload: &str, f: &str, op: u64) -> Event {
    Event {
        t,
        process: process.to_owned(),
        kind,
        workload: workload.to_owned(),
        f: f.to_owned(),
        op,
        value: BTreeMap::new(),
        error: None,
    }
}

/// Builds a note.
#[must_use]
pub fn note(t: Nanos, process: &str, workload: &str, f: &str) -> Event {
    event(t, process, Kind::Note, workload, f, 0)
}

impl Event {
    /// With a value.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.value.insert(name.to_owned(), value.into());
        self
    }

    /// With a reason.
    #[must_use]
    pub fn because(mut self, error: impl Into<String>) -> Self {
        self.error = Some(error.into());
        self
    }

    /// A value that is text.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.value.get(name).and_then(Value::as_str)
    }

    /// A value that is a number.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.value.get(name).and_then(Value::as_u64)
    }
}
