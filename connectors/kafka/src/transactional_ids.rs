//! Transactional ids: `PREFIX-JOB-ATTEMPT-SINK-SUBTASK-N`. With the attempt in them, nothing that a zombie sends can touch a
//! transaction of its successor. Pure.

use holdfast_common::{AttemptId, CheckpointId, JobId};
use std::collections::BTreeSet;

/// How the ids of a job begin.
#[derive(Debug, Clone)]
pub(super) struct JobPrefix(String);

impl JobPrefix {
    pub(super) fn new(prefix: &str, job: JobId) -> Self {
        Self(format!("{prefix}-{job}-"))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// The attempt that an id belongs to, if it is this job's.
    pub(super) fn attempt_of(&self, name: &str) -> Option<AttemptId> {
        let (attempt, _) = name.strip_prefix(&self.0)?.split_once('-')?;
        attempt.parse().ok().map(AttemptId)
    }
}

/// Some ids, and the next ones that their subtasks may have used.
pub(super) fn with_successors(names: &[&str]) -> BTreeSet<String> {
    // One transaction takes rows while another is initialised ahead of need.
    const AHEAD: u64 = 2;
    let mut all = BTreeSet::new();
    for (begin, number) in names.iter().filter_map(|name| name.rsplit_once('-')) {
        let last = number.parse::<u64>().unwrap_or(0).saturating_add(AHEAD);
        all.extend((last.saturating_sub(2 * AHEAD)..=last).map(|number| format!("{begin}-{number}")));
    }
    all
}

/// The ids of a subtask: as few as possible, since brokers remember each for a week.
pub(super) struct TransactionalIds {
    begin: String,
    made: u64,
    free: BTreeSet<String>,
    prepared: Vec<(CheckpointId, String)>,
}

impl TransactionalIds {
    pub(super) fn new(job: &JobPrefix, attempt: AttemptId, uid: &str, subtask: u32) -> Self {
        Self {
            begin: format!("{}{}-{uid}-{subtask}", job.0, attempt.0),
            made: 0,
            free: BTreeSet::new(),
            prepared: Vec::new(),
        }
    }

    /// An id that no checkpoint needs. It is not handed out again unless it comes back.
    pub(super) fn take(&mut self) -> String {
        self.free.pop_first().unwrap_or_else(|| {
            self.made += 1;
            format!("{}-{}", self.begin, self.made - 1)
        })
    }

    /// Nothing was written under it.
    pub(super) fn unused(&mut self, name: String) {
        self.free.insert(name);
    }

    pub(super) fn prepared(&mut self, name: String, checkpoint: CheckpointId) {
        self.prepared.push((checkpoint, name));
    }

    /// A barrier passes. Its checkpoint lists nothing that had settled before, and none is taken before the log has the last
    /// one's commit. So those ids are free now, and not earlier.
    pub(super) fn barrier(&mut self, completed: CheckpointId) {
        let committed = self
            .prepared
            .extract_if(.., |(checkpoint, _)| *checkpoint <= completed);
        self.free.extend(committed.map(|(_, name)| name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_stay_as_released() {
        let mut ids = TransactionalIds::new(&JobPrefix::new("shop", JobId(0xab)), AttemptId(3), "sink-1", 2);
        assert_eq!(ids.take(), "shop-000000000000000000000000000000ab-3-sink-1-2-0");
    }

    #[test]
    fn an_id_comes_again_only_after_its_commit() {
        let job = JobPrefix::new("p-1", JobId(7));
        let mut names = TransactionalIds::new(&job, AttemptId(12), "sink-a", 0);
        let mut numbers = String::new();
        // Checkpoint 3 is aborted, and its transaction rides on into 4.
        for (checkpoint, completed) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 4), (6, 5), (7, 6)] {
            let name = names.take();
            assert_eq!(job.attempt_of(&name), Some(AttemptId(12)));
            assert_eq!(JobPrefix::new("p-1", JobId(8)).attempt_of(&name), None);
            numbers.extend(name.chars().last());
            names.barrier(CheckpointId(completed));
            names.prepared(name, CheckpointId(checkpoint));
        }
        assert_eq!(numbers, "0101201");
    }
}
