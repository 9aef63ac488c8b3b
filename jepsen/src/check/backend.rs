//! The state backend that a plan asks for is in use, by the files on the workers' disks. A binary without RocksDB runs
//! the jobs on `hashmap`, and state that fits in memory never reaches RocksDB's files: neither proves anything of RocksDB.

use super::Case;
use crate::history::{Checker, Event, Finding, Verdict};
use crate::plan::StateBackend;
use serde_json::Value;

/// A workload's note: the backend that it `asked` for, whether a worker had RocksDB `databases`, and whether the
/// workload's own rows were `found` in their files.
pub(crate) const BACKEND: &str = "backend";

/// The checker.
pub struct BackendInUse;

impl Checker for BackendInUse {
    fn name(&self) -> &'static str {
        BACKEND
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let mut unproven = Vec::new();
        for event in history.iter().filter(|e| e.f == BACKEND) {
            let is = |name: &str| event.value.get(name) == Some(&Value::Bool(true));
            let on_rocksdb = event.text("asked") == Some(StateBackend::Rocksdb.name());
            case.count("jobs");
            if on_rocksdb && is("found") {
                case.count("jobs with state in RocksDB's files");
            } else if on_rocksdb {
                unproven.push(event.workload.as_str());
            } else if is("databases") {
                case.violation(format!("{} asked for hashmap and got RocksDB", event.workload));
            }
        }
        if case.violations() == 0 && !unproven.is_empty() {
            let doubt = format!(
                "RocksDB's files held no state of {}; was the binary built with `--features rocksdb`?",
                unproven.join(", ")
            );
            return case.finish_as(BACKEND, Verdict::Unknown, doubt);
        }
        case.finish(BACKEND, "jobs use the state backend of the plan", &["jobs"])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::events::note;

    #[test]
    fn only_the_backend_that_was_asked_for_is_valid() {
        for (asked, databases, found, verdict) in [
            ("hashmap", false, false, Verdict::Valid),
            ("hashmap", true, false, Verdict::Invalid),
            ("rocksdb", true, true, Verdict::Valid),
            ("rocksdb", true, false, Verdict::Unknown),
            ("rocksdb", false, false, Verdict::Unknown),
        ] {
            let seen = note(1, "reader", "join", BACKEND).with("asked", asked);
            let seen = seen.with("databases", databases).with("found", found);
            assert_eq!(BackendInUse.check(&[seen]).verdict, verdict, "{asked}");
        }
    }
}
