//! The log decides before a sink does: whatever a reader sees of a checkpoint, that checkpoint (or the later one that
//! carried its files) is complete in every linearizable answer that is asked for afterwards. And what a complete checkpoint
//! names is visible once the job has ended, cancelled or not.

use super::Case;
use super::catalogue::by_job;
use super::eos::Known;
use super::ops::{Op, ops};
use super::visible::{Change, parse_name, watches};
use crate::history::{Checker, Event, Finding};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The checker.
pub struct Commits;

/// Names of the files that are visible in the end, by job; only of jobs that have ended as they have to.
fn visible_at_the_end(history: &[Event]) -> BTreeMap<String, BTreeSet<String>> {
    let mut jobs: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let all = ["eos", "bank"].map(|workload| watches(history, workload));
    for watch in all.iter().flatten().filter(|watch| watch.complete.is_some()) {
        let there = jobs.entry(watch.job.to_owned()).or_default();
        for observation in &watch.observations {
            match observation.change {
                Change::Visible { .. } => drop(there.insert(observation.file.to_owned())),
                Change::Gone => drop(there.remove(observation.file)),
                Change::Unsynced | Change::Changed | Change::Torn => {}
            }
        }
    }
    jobs
}

fn judge_promises(case: &mut Case, history: &[Event], all: &[Op<'_>]) {
    let fetched = by_job(all, "fetch");
    for (job, there) in visible_at_the_end(history) {
        if Known::of(history, &job).is_damaged() {
            continue;
        }
        for manifest in fetched.get(job.as_str()).into_iter().flatten() {
            let files = manifest.field("files").and_then(Value::as_array);
            for file in files.into_iter().flatten().filter_map(Value::as_str) {
                case.count("promised files");
                if !there.contains(file) {
                    case.violation(format!(
                        "job {job} has ended without {file}, which complete checkpoint {} names",
                        manifest.number("id").unwrap_or(0)
                    ));
                }
            }
        }
    }
}

impl Checker for Commits {
    fn name(&self) -> &'static str {
        "commits"
    }

    fn check(&self, history: &[Event]) -> Finding {
        let mut case = Case::default();
        let all = ops(history, "catalogue");
        let polls = by_job(&all, "checkpoints");
        for event in history.iter().filter(|e| e.f == "visible") {
            let (Some(job), Some(name)) = (event.text("job"), event.text("file").and_then(parse_name)) else {
                continue;
            };
            let after = polls.get(job).into_iter().flatten().filter(|p| p.start > event.t);
            let Some(poll) = after.min_by_key(|p| p.start) else {
                continue;
            };
            case.count("files");
            if poll.number("latest").unwrap_or(0) < name.checkpoint {
                case.violation(format!(
                    "job {job}: {} was visible at {:.1} ms, and afterwards the newest complete checkpoint was older: {}",
                    event.text("file").unwrap_or_default(),
                    super::ops::ms(event.t),
                    poll.describe()
                ));
            }
        }
        judge_promises(&mut case, history, &all);
        case.finish(
            self.name(),
            "what a complete checkpoint names becomes visible, and nothing else",
            &["files"],
        )
    }
}
