//! Holds a transaction's rows until its end tells which of them count. Pure.
//!
//! A transaction that has written a non-transactional table, or created a temporary one, is logged with the rows that it
//! rolled back, followed by `ROLLBACK` or `ROLLBACK TO`. One that is too large to hold is read twice: first for its
//! rollbacks, then for its rows.

use super::rows_event::BinlogTable;
use crate::core::log::{ChangeLogEvent, RowOperation};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// Beside reading this much, a new connection costs little.
pub(super) const HELD_BYTES_MAX: usize = 64 << 20;
/// The room that stays allocated between transactions.
const SPARE_BYTES: usize = 1 << 20;

pub(super) enum HeldEvent {
    Rows {
        table: Rc<BinlogTable>,
        operation: RowOperation,
        event_ms: i64,
    },
    /// Stands for rows that cannot be read or are not logged, and is rolled back like them.
    UnreadableRows(Box<ChangeLogEvent>),
    /// The effect of a statement, which a rollback may not undo.
    Statement(Box<ChangeLogEvent>),
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum HoldPhase {
    #[default]
    Holding,
    /// Events are only counted.
    Overflowed,
    /// All rollbacks are known.
    Decided,
}

#[derive(Default)]
pub(super) struct HeldTransaction {
    phase: HoldPhase,
    /// The newest events, each with its part of `bytes`.
    events: VecDeque<(HeldEvent, Range<usize>)>,
    bytes: Vec<u8>,
    /// The parents' keys in those of the events that are cascades.
    cascade_bytes: usize,
    /// Of all events so far. An event's number is the count before it.
    count: usize,
    /// Names in lower case, each with the count at that point.
    savepoints: Vec<(String, usize)>,
    /// Numbers of events, ascending and apart.
    rolled_back: Vec<Range<usize>>,
}

impl HeldTransaction {
    pub(super) fn begin(&mut self) {
        self.phase = HoldPhase::Holding;
        self.count = 0;
        self.savepoints.clear();
        self.rolled_back.clear();
        self.discard_events();
    }

    /// Begins the second reading of a transaction that was too large.
    pub(super) fn begin_again(&mut self) {
        self.phase = HoldPhase::Decided;
        self.count = 0;
    }

    fn discard_events(&mut self) {
        self.events.clear();
        self.events.shrink_to(SPARE_BYTES / size_of::<HeldEvent>());
        self.bytes.clear();
        self.bytes.shrink_to(SPARE_BYTES);
        self.cascade_bytes = 0;
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.bytes.len() + self.cascade_bytes + self.events.len() * size_of::<(HeldEvent, Range<usize>)>()
    }

    /// Whether it has all events so far.
    pub(super) fn is_complete(&self) -> bool {
        self.phase == HoldPhase::Holding
    }

    /// Gives all rows this time.
    pub(super) fn set_time(&mut self, commit_ms: i64) {
        for (event, _) in &mut self.events {
            if let HeldEvent::Rows { event_ms, .. } = event {
                *event_ms = commit_ms;
            }
        }
    }

    pub(super) fn push(&mut self, event: HeldEvent, bytes: &[u8]) {
        self.count += 1;
        if self.events.is_empty() {
            self.bytes.clear();
        }
        let start = self.bytes.len();
        if self.phase == HoldPhase::Holding && self.held_bytes() > HELD_BYTES_MAX {
            self.phase = HoldPhase::Overflowed;
            self.discard_events();
        }
        if self.phase != HoldPhase::Overflowed {
            if let HeldEvent::UnreadableRows(unlogged) = &event
                && let ChangeLogEvent::Cascade(cascade) = &**unlogged
            {
                self.cascade_bytes += size_of_val(cascade.changes.as_slice());
            }
            self.bytes.extend_from_slice(bytes);
            self.events.push_back((event, start..self.bytes.len()));
        }
    }

    pub(super) fn set_savepoint(&mut self, name: &str) {
        let name = name.to_lowercase();
        self.savepoints.pop_if(|(last, _)| *last == name);
        self.savepoints.push((name, self.count));
    }

    /// Returns false if there is no such savepoint.
    pub(super) fn roll_back_to(&mut self, name: &str) -> bool {
        let name = name.to_lowercase();
        let Some(index) = self.savepoints.iter().rposition(|(own, _)| *own == name) else {
            return self.count == 0;
        };
        self.savepoints.truncate(index + 1);
        self.roll_back_from(self.savepoints[index].1);
        true
    }

    pub(super) fn roll_back(&mut self) {
        self.roll_back_from(0);
    }

    fn roll_back_from(&mut self, first: usize) {
        if self.phase != HoldPhase::Decided {
            let earlier = self.rolled_back.partition_point(|range| range.start < first);
            self.rolled_back.truncate(earlier);
            self.rolled_back.push(first..self.count);
        }
    }

    /// Releases the events. Returns false if the transaction must be read again instead.
    pub(super) fn end(&mut self) -> bool {
        std::mem::replace(&mut self.phase, HoldPhase::Decided) != HoldPhase::Overflowed
    }

    /// The next released event that was not rolled back, with its bytes.
    pub(super) fn pop(&mut self) -> Option<(HeldEvent, &[u8])> {
        if self.phase != HoldPhase::Decided {
            return None;
        }
        loop {
            let number = self.count - self.events.len();
            let (event, part) = self.events.pop_front()?;
            let nearest = self.rolled_back.partition_point(|range| range.end <= number);
            let is_rolled_back = self
                .rolled_back
                .get(nearest)
                .is_some_and(|range| range.contains(&number));
            if !is_rolled_back || matches!(event, HeldEvent::Statement(_)) {
                return Some((event, &self.bytes[part]));
            }
        }
    }
}
