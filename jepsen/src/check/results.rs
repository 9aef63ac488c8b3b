//! A stateful job's result equals a batch evaluation of its query over the source tables, after all faults and restores.
//!
//! A result in files is the sum of the whole changelog, so a change that was lost or duplicated at any time remains visible.

use super::Case;
use super::ops::ops;
use crate::history::{Checker, Event, Finding, Verdict};
use crate::model::changelog::Multiset;
use crate::model::queries::{Query, Tables};
use holdfast_common::loss::LossId;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The workload from Debezium's messages into PostgreSQL.
pub const DEBEZIUM: &str = "debezium";
/// A workload's last note, made after its `job` was cancelled: the number of `changes` in the input, the `actual` rows,
/// and either the source `tables` or the rows that PostgreSQL `expected`. `drained` is false if the job was not seen to
/// reach the end of its input. `state` is how the job ended.
pub(crate) const RESULT: &str = "result";

/// Counts that the summary of a campaign shows.
pub(crate) const CHANGES: &str = "changes in";
pub(crate) const ROWS: &str = "rows compared";
pub(crate) const RESTORES: &str = "checkpoints restored";

/// The checker of the workload of this name.
pub struct BatchResult(pub &'static str);

fn field<'e, T: Deserialize<'e>>(event: &'e Event, name: &str) -> Option<T> {
    T::deserialize(event.value.get(name)?).ok()
}

impl BatchResult {
    fn expected(&self, result: &Event) -> Option<Multiset> {
        match Query::by_name(self.0) {
            Some(query) => Some(query.evaluate(&field::<Tables>(result, "tables")?)),
            None => field(result, "expected"),
        }
    }

    /// An error says why there is no verdict.
    fn judge(&self, case: &mut Case, history: &[Event]) -> Result<(), &'static str> {
        let result = history.iter().find(|e| e.workload == self.0 && e.f == RESULT);
        let result = result.ok_or("the result was not read")?;
        if let Some(state) = result.text("state").filter(|state| *state != "CANCELED") {
            let reason = result.error.as_deref().unwrap_or_default();
            case.violation(format!("the job ended by itself as {state}: {reason}"));
            return Ok(());
        }
        case.add(CHANGES, result.number("changes").unwrap_or(0));
        case.add(RESTORES, restores(history, result.text("job")));
        let is_loss = |reason: &&str| LossId::named_in(reason).is_some();
        if let Some(loss) = result.error.as_deref().filter(is_loss) {
            case.violation(format!("a loss has blocked the job: {loss}"));
            return Ok(());
        }
        if field(result, "drained") != Some(true) {
            return Err("the job did not reach the end of its input");
        }
        let expected = self.expected(result).ok_or("the input is not on record")?;
        let mut surplus: Multiset = field(result, "actual").ok_or("the output is not on record")?;
        surplus.add_all(&expected, -1);
        case.add(ROWS, expected.counts().count() as u64);
        for (row, count) in surplus.counts() {
            let what = if count < 0 {
                "rows missing"
            } else {
                "rows too many"
            };
            case.add(what, count.unsigned_abs());
            case.violation(format!("{what}: {} of {row}", count.abs()));
        }
        let is_control = history
            .iter()
            .any(|e| e.workload == "nemesis" && e.f == "control");
        if case.counted(RESTORES) == 0 && !is_control {
            return Err("the job restored no checkpoint");
        }
        Ok(())
    }
}

/// How many different checkpoints a job was seen to start from.
fn restores(history: &[Event], job: Option<&str>) -> u64 {
    let polls = ops(history, "catalogue");
    let of_job = polls.iter().filter(|op| op.f == "job" && op.text("job") == job);
    let restored: BTreeSet<u64> = of_job.filter_map(|op| op.number("restored")).collect();
    restored.len() as u64
}

impl Checker for BatchResult {
    fn name(&self) -> &'static str {
        self.0
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        match self.judge(&mut case, history) {
            Err(doubt) if case.violations() == 0 => case.finish_as(self.0, Verdict::Unknown, doubt),
            _ => case.finish(self.0, "the result equals the batch query's", &[ROWS]),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::check::events::{event, note};
    use crate::history::Kind;
    use crate::model::queries::example;
    use serde_json::json;

    /// Each checker with a good history and the right rows.
    fn cases() -> Vec<(BatchResult, Vec<Event>, Multiset)> {
        let case = |name, evidence, value, rows: Multiset| {
            let result = note(3, "reader", name, RESULT)
                .with("job", "j")
                .with("state", "CANCELED")
                .with("drained", true)
                .with("actual", json!(rows))
                .with(evidence, value);
            let history = vec![
                event(1, "observer", Kind::Invoke, "catalogue", "job", 1).with("job", "j"),
                event(2, "observer", Kind::Ok, "catalogue", "job", 1).with("restored", 4),
                result,
            ];
            (BatchResult(name), history, rows)
        };
        let of_query = |query: Query| {
            case(
                query.name(),
                "tables",
                json!(example()),
                query.evaluate(&example()),
            )
        };
        let mut cases = Vec::from(Query::ALL.map(of_query));
        let rows = Multiset::of_objects([json!({"id": 1}), json!({"id": 2})]);
        cases.push(case(DEBEZIUM, "expected", json!(rows), rows));
        cases
    }

    fn with(history: &[Event], name: &str, value: serde_json::Value) -> Vec<Event> {
        let mut history = history.to_vec();
        history[2].value.insert(name.to_owned(), value);
        history
    }

    #[test]
    fn the_right_rows_are_valid() {
        for (checker, history, _) in cases() {
            let finding = checker.check(&history);
            assert_eq!(finding.verdict, Verdict::Valid, "{finding:?}");
            assert_eq!(finding.counts[RESTORES], 1);
        }
    }

    #[test]
    fn lost_doubled_stale_and_wrongly_retracted_rows_are_invalid() {
        for (checker, history, rows) in cases() {
            let (row, _) = rows.counts().next().unwrap();
            for (row, count, what) in [
                (row, -1, "rows missing"),
                (row, 1, "rows too many"),
                ("{\"id\":77}", 1, "rows too many"),
                ("{\"id\":77}", -1, "rows missing"),
            ] {
                let mut doctored = rows.clone();
                doctored.add(row, count);
                let finding = checker.check(&with(&history, "actual", json!(doctored)));
                assert_eq!((finding.verdict, finding.counts[what]), (Verdict::Invalid, 1));
            }
        }
    }

    #[test]
    fn a_failed_job_is_invalid() {
        for (checker, history, _) in cases() {
            let finding = checker.check(&with(&history, "state", json!("FAILED")));
            assert_eq!(finding.verdict, Verdict::Invalid);
        }
    }

    #[test]
    fn a_run_without_a_restore_a_result_or_the_end_of_the_input_has_no_verdict() {
        for (checker, history, _) in cases() {
            for history in [
                &history[2..],
                &history[..2],
                &with(&history, "drained", json!(false)),
            ] {
                assert_eq!(checker.check(history).verdict, Verdict::Unknown);
            }
        }
    }
}
