//! The checkers of a history. They are pure, and each names one guarantee.
//!
//! ZooKeeper numbers the writes of a node and of the whole tree, so no checker has to search for an order.

mod index;
mod linearizable;
mod locks;
mod order;
mod watches;

use crate::history::Record;
use index::Index;
use std::collections::BTreeMap;

/// A guarantee and its checker.
pub struct Guarantee {
    /// The checker's name.
    pub name: &'static str,
    /// What it promises.
    pub promise: &'static str,
    /// A history proves nothing unless its verdict counts some of these.
    pub needs: &'static str,
    check: fn(&Index<'_>, &mut Findings),
}

/// Writes, and reads after a `sync`, are linearizable, and each write is applied once.
pub const LINEARIZABLE: Guarantee = Guarantee {
    name: "zookeeper-linearizable",
    promise: "writes and reads after a sync are linearizable",
    needs: linearizable::SYNCED_READS,
    check: linearizable::check,
};

/// A session's requests take effect in the order in which they were sent.
pub const SESSION_ORDER: Guarantee = Guarantee {
    name: "zookeeper-session-order",
    promise: "a session's requests take effect in their order",
    needs: order::PIPELINED,
    check: order::check,
};

/// An event precedes every reply that shows its change.
pub const WATCHES: Guarantee = Guarantee {
    name: "zookeeper-watches",
    promise: "no watch event is missed, late or made up",
    needs: watches::EVENTS,
    check: watches::check,
};

/// No two clients believe that they hold one lock.
pub const LOCKS: Guarantee = Guarantee {
    name: "zookeeper-locks",
    promise: "a lock never has two holders",
    needs: locks::HANDOVERS,
    check: locks::check,
};

/// All guarantees.
pub static GUARANTEES: [Guarantee; 4] = [LINEARIZABLE, SESSION_ORDER, WATCHES, LOCKS];

/// What a checker has found.
#[derive(Debug, Default)]
pub struct Findings {
    /// One sentence for each time that the guarantee was broken.
    pub violations: Vec<String>,
    /// What was checked how often.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Guarantee {
    /// Checks a history.
    #[must_use]
    pub fn check(&self, history: &[Record]) -> Findings {
        let mut findings = Findings::default();
        (self.check)(&Index::new(history), &mut findings);
        findings
    }
}

impl Findings {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn violation(&mut self, text: String) {
        self.violations.push(text);
    }
}

#[cfg(test)]
mod tests;
