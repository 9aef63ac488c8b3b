//! The checkers of [`jepsen_zookeeper`], which the simulator shares.
//!
//! Every event of the workload `zookeeper` carries one of their records in the value `record`. Requests but pings are
//! operations, and all else are notes.

use super::Case;
use crate::history::{Checker, Event, Finding};
use jepsen_zookeeper::check::{GUARANTEES, Guarantee};
use jepsen_zookeeper::history::Record;
use serde::Deserialize;

/// The workload's name.
pub const WORKLOAD: &str = "zookeeper";
/// The value that holds a [`Record`].
pub const RECORD: &str = "record";
/// A client has not finished its last round in time, although everything was healed.
pub const UNFINISHED: &str = "unfinished";

struct GuaranteeChecker(&'static Guarantee);

/// One checker for each guarantee.
#[must_use]
pub fn checkers() -> Vec<Box<dyn Checker>> {
    let checker = |guarantee| Box::new(GuaranteeChecker(guarantee)) as Box<dyn Checker>;
    GUARANTEES.iter().map(checker).collect()
}

impl Checker for GuaranteeChecker {
    fn name(&self) -> &'static str {
        self.0.name
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let events = history.iter().filter(|event| event.workload == WORKLOAD);
        let records: Result<Vec<Record>, _> = events
            .filter_map(|event| event.value.get(RECORD))
            .map(Record::deserialize)
            .collect();
        match records.map(|records| self.0.check(&records)) {
            Ok(findings) => {
                for (what, count) in findings.counts {
                    case.add(what, count);
                }
                for text in findings.violations {
                    case.violation(text);
                }
            }
            Err(error) => case.add_note(format!("the history has an unreadable record: {error}")),
        }
        case.finish(self.0.name, self.0.promise, &[self.0.needs])
    }
}
