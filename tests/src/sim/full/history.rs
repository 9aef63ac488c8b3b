//! Checks the history of the key-value clients for linearizability. The log supplies the order: a write's revision is its
//! index, and a read returns the revision that it saw. So no search is needed, only a check that log order agrees with
//! real-time order.
//!
//! It does not depend on the network or on processes.

use super::super::Violation;
use std::collections::BTreeMap;

/// What was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvRequest {
    /// Write, whatever is there.
    Put,
    /// Write if the revision is this; 0: if nothing is there.
    Cas(u64),
    /// Read.
    Read,
}

/// What was answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KvResponse {
    /// No response yet, or one with an unknown outcome.
    Unknown,
    /// It certainly did not happen.
    NotDone,
    /// The write has this revision.
    Written(u64),
    /// The compare did not hold: this is the revision, 0 if nothing is there.
    Differs(u64),
    /// The read saw this revision and value; 0 and nothing if nothing is there.
    Saw(u64, Vec<u8>),
}

/// One operation. Times are counted in events of the simulation, which are in one order.
#[derive(Debug, Clone)]
pub struct Operation {
    /// Who.
    pub client: usize,
    /// On what.
    pub key: String,
    /// What.
    pub asked: KvRequest,
    /// Of writes; unique among all.
    pub value: Vec<u8>,
    /// When it was sent.
    pub invoked: u64,
    /// When the answer came.
    pub completed: Option<u64>,
    /// The answer.
    pub reported: KvResponse,
}

/// All operations.
#[derive(Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    clock: u64,
}

impl History {
    /// An operation begins; answers its number.
    pub fn invoke(&mut self, client: usize, key: &str, asked: KvRequest, value: Vec<u8>) -> usize {
        self.clock += 1;
        self.operations.push(Operation {
            client,
            key: key.to_owned(),
            asked,
            value,
            invoked: self.clock,
            completed: None,
            reported: KvResponse::Unknown,
        });
        self.operations.len() - 1
    }

    /// An operation is answered.
    pub fn complete(&mut self, number: usize, reported: KvResponse) {
        self.clock += 1;
        if let Some(operation) = self.operations.get_mut(number) {
            operation.completed = Some(self.clock);
            operation.reported = reported;
        }
    }

    /// Operations so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Operations that had an answer.
    #[must_use]
    pub fn answered(&self) -> usize {
        let answered = self
            .operations
            .iter()
            .filter(|o| o.reported != KvResponse::Unknown);
        answered.count()
    }

    /// The newest revision of each key that a client has seen, and its value if known.
    #[must_use]
    pub fn newest(&self) -> BTreeMap<String, u64> {
        let mut newest: BTreeMap<String, u64> = BTreeMap::new();
        for operation in &self.operations {
            if let KvResponse::Written(revision) = operation.reported {
                let known = newest.entry(operation.key.clone()).or_default();
                *known = revision.max(*known);
            }
        }
        newest
    }

    /// Everything that no order explains.
    #[must_use]
    pub fn check(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        let mut keys: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.operations {
            keys.entry(&operation.key).or_default().push(operation);
        }
        for (key, operations) in keys {
            check_key(key, &operations, &mut found);
        }
        check_real_time(&self.operations, true, "all keys", &mut found);
        found
    }
}

fn violation(what: &str, detail: String) -> Violation {
    Violation {
        invariant: format!("kv-linearizable: {what}"),
        detail,
        at_ms: super::trace::now_ms(),
    }
}

/// The revision that an operation saw or made.
fn revision(operation: &Operation) -> Option<u64> {
    match operation.reported {
        KvResponse::Written(revision) | KvResponse::Differs(revision) | KvResponse::Saw(revision, _) => {
            Some(revision)
        }
        KvResponse::Unknown | KvResponse::NotDone => None,
    }
}

fn check_key(key: &str, operations: &[&Operation], found: &mut Vec<Violation>) {
    // Revision to writer, for acknowledged writes and for those that a read has observed.
    let mut writers: BTreeMap<u64, &Operation> = BTreeMap::new();
    for operation in operations {
        if let KvResponse::Written(revision) = operation.reported
            && let Some(other) = writers.insert(revision, operation)
        {
            let text = format!("{key}: revision {revision} was given to {other:?} and to {operation:?}");
            found.push(violation("one write per revision", text));
        }
    }
    for read in operations {
        let KvResponse::Saw(revision, value) = &read.reported else {
            continue;
        };
        if *revision == 0 {
            continue;
        }
        let writer = operations
            .iter()
            .copied()
            .find(|o| o.asked != KvRequest::Read && o.value == *value);
        let fits = writer.is_some_and(|w| {
            let reported = match w.reported {
                KvResponse::Written(reported) => reported == *revision,
                KvResponse::Unknown => true,
                _ => false,
            };
            reported && read.completed.is_some_and(|at| w.invoked < at)
        });
        match writer.filter(|_| fits) {
            Some(writer) => {
                if writers
                    .insert(*revision, writer)
                    .is_some_and(|w| w.value != *value)
                {
                    let text = format!("{key}: {read:?} saw another value than was written at its revision");
                    found.push(violation("reads see what was written", text));
                }
            }
            None => {
                let text = format!("{key}: {read:?} saw what {writer:?} wrote");
                found.push(violation("reads see what was written", text));
            }
        }
    }
    for (revision, writer) in &writers {
        if let KvRequest::Cas(expected) = writer.asked
            && let Some((between, other)) = writers.range(expected + 1..*revision).next()
        {
            let text = format!("{key}: {writer:?} overwrote revision {between}, which is {other:?}");
            found.push(violation("compare and set", text));
        }
    }
    let owned: Vec<Operation> = operations.iter().map(|o| (*o).clone()).collect();
    check_real_time(&owned, false, key, found);
}

/// An operation that completed before another began is not newer than it. Across keys this holds only for writes, because a
/// read's revision implies nothing about other keys.
fn check_real_time(operations: &[Operation], writes_only: bool, what: &str, found: &mut Vec<Violation>) {
    let is_write = |o: &Operation| matches!(o.reported, KvResponse::Written(_));
    let relevant = |o: &&Operation| revision(o).is_some() && (!writes_only || is_write(o));
    let mut by_start: Vec<&Operation> = operations.iter().filter(relevant).collect();
    let mut by_end = by_start.clone();
    by_start.sort_by_key(|o| o.invoked);
    by_end.sort_by_key(|o| o.completed);
    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<&Operation> = None;
    for operation in by_start {
        while let Some(before) = ended.next_if(|o| o.completed < Some(operation.invoked)) {
            if newest.is_none_or(|n| revision(n) < revision(before)) {
                newest = Some(before);
            }
        }
        let Some(before) = newest else { continue };
        let stale = if is_write(operation) {
            revision(operation) <= revision(before)
        } else {
            revision(operation) < revision(before)
        };
        if stale {
            let text = format!("{what}: {before:?} was answered before {operation:?} was asked");
            found.push(violation("real time", text));
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(steps: &[(KvRequest, &str, KvResponse)]) -> Vec<String> {
        let mut history = History::default();
        for (asked, value, reported) in steps {
            let number = history.invoke(0, "k", asked.clone(), value.as_bytes().to_vec());
            history.complete(number, reported.clone());
        }
        history.check().into_iter().map(|v| v.invariant).collect()
    }

    fn saw(revision: u64, value: &str) -> KvResponse {
        KvResponse::Saw(revision, value.as_bytes().to_vec())
    }

    #[test]
    fn an_order_is_accepted() {
        let steps = [
            (KvRequest::Put, "a", KvResponse::Written(5)),
            (KvRequest::Read, "", saw(5, "a")),
            (KvRequest::Cas(5), "b", KvResponse::Written(7)),
            (KvRequest::Cas(5), "c", KvResponse::Differs(7)),
            (KvRequest::Put, "d", KvResponse::Unknown),
            (KvRequest::Read, "", saw(9, "d")),
        ];
        assert_eq!(run(&steps), Vec::<String>::new());
    }

    #[test]
    fn stale_reads_lost_writes_and_false_compares_are_found() {
        let stale = [
            (KvRequest::Put, "a", KvResponse::Written(5)),
            (KvRequest::Put, "b", KvResponse::Written(6)),
            (KvRequest::Read, "", saw(5, "a")),
        ];
        assert!(run(&stale).iter().any(|v| v.contains("real time")));
        let lost = [
            (KvRequest::Put, "a", KvResponse::Written(5)),
            (KvRequest::Read, "", KvResponse::Saw(0, Vec::new())),
        ];
        assert!(run(&lost).iter().any(|v| v.contains("real time")));
        let compare = [
            (KvRequest::Put, "a", KvResponse::Written(5)),
            (KvRequest::Put, "b", KvResponse::Written(6)),
            (KvRequest::Cas(5), "c", KvResponse::Written(7)),
        ];
        assert!(run(&compare).iter().any(|v| v.contains("compare and set")));
        let invented = [(KvRequest::Read, "", saw(3, "x"))];
        assert!(run(&invented).iter().any(|v| v.contains("reads see")));
        let undone = [
            (KvRequest::Put, "a", KvResponse::NotDone),
            (KvRequest::Read, "", saw(3, "a")),
        ];
        assert!(run(&undone).iter().any(|v| v.contains("reads see")));
    }
}
