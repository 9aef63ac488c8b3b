//! A regular join whose sides have different TTLs. The table expires a key by the longer one, so a sweep removes the rows of the
//! other side from the keys that get no further row. It only frees state: a probe drops its keys' expired rows itself.
//!
//! The sweep reads one key group at a time. New rows and passing time pay for it, so its cost does not follow the size of the
//! side that stays. A timer for each key would take memory also with a spill store.

use super::rows::KeyRows;
use super::{Join, LEFT, RIGHT};
use crate::state::{StateBackend, StateError};
use holdfast_dataflow::operator::JoinSpec;
use std::ops::Range;
use std::time::Duration;

/// Rounds over all key groups in one TTL, at most.
const ROUNDS_PER_TTL: i64 = 2;
/// The stored rows that the sweep may read for each new row. So it reads faster than rows expire.
const READS_PER_ROW: i64 = 4;
/// Those that it may read in each millisecond, so that a join without input is swept too.
const READS_PER_MS: i64 = 20;
/// The reads that it can save up.
const CREDIT_MAX: i64 = 1 << 16;
/// How soon an idle task goes on with a round.
const STEP_EVERY: Duration = Duration::from_millis(1);

/// The sweep of the side with the shorter TTL. Its times are those of the table's clock.
pub(super) struct TtlSweep {
    side: usize,
    /// For each earlier layout of the table, whether its sides are in the other order.
    is_swapped: Vec<bool>,
    groups: Range<u32>,
    /// The rest of this round.
    unswept: Range<u32>,
    round_ms: i64,
    next_round_ms: i64,
    /// The rows that it may read. A large key group leaves a debt.
    credit: i64,
    credited_ms: i64,
}

impl TtlSweep {
    /// `None` if the table's own TTL expires the rows of both sides.
    pub fn of(spec: &JoinSpec, backend: &StateBackend) -> Option<Self> {
        let ttl_ms = |side: usize| spec.sides[side].ttl_ms.unwrap_or(i64::MAX);
        let side = [LEFT, RIGHT]
            .into_iter()
            .find(|side| spec.time.is_none() && ttl_ms(*side) < ttl_ms(1 - *side))?;
        let layouts = backend.history.layouts.iter();
        Some(Self {
            side,
            is_swapped: layouts
                .map(|layout| layout.iter().any(|input| input.is_swapped))
                .collect(),
            groups: backend.owner.groups.clone(),
            unswept: 0..0,
            round_ms: ttl_ms(side) / ROUNDS_PER_TTL,
            next_round_ms: 0,
            credit: 0,
            credited_ms: 0,
        })
    }

    pub fn on_rows(&mut self, side: usize, rows: usize) {
        if side == self.side {
            self.earn(READS_PER_ROW * rows as i64);
        }
    }

    fn earn(&mut self, reads: i64) {
        self.credit = self.credit.saturating_add(reads).min(CREDIT_MAX);
    }

    /// The key group to sweep now, if one is due and paid for.
    fn next_group(&mut self, clock_ms: i64) -> Option<u32> {
        let elapsed_ms = clock_ms - std::mem::replace(&mut self.credited_ms, clock_ms);
        self.earn(elapsed_ms.saturating_mul(READS_PER_MS));
        if self.credit <= 0 {
            return None;
        }
        if self.unswept.is_empty() && clock_ms > self.next_round_ms {
            self.unswept = self.groups.clone();
            self.next_round_ms = clock_ms.saturating_add(self.round_ms);
        }
        self.unswept.next()
    }
}

impl Join {
    /// Sweeps one key group, if that is due. Returns how soon the next one may be.
    pub(super) fn sweep_expired(&mut self) -> Result<Option<Duration>, StateError> {
        if self.probe.is_some() || self.table.is_loading() {
            return Ok(None);
        }
        let Some(mut sweep) = self.sweep.take() else {
            return Ok(None);
        };
        let group = sweep.next_group(self.table.clock_ms());
        let swept = group.map(|group| self.sweep_group(&mut sweep, group));
        self.sweep = Some(sweep);
        Ok(swept.transpose()?.map(|()| STEP_EVERY))
    }

    fn sweep_group(&mut self, sweep: &mut TtlSweep, group: u32) -> Result<(), StateError> {
        let expired_ms = self.expired_ms(sweep.side);
        // Beginning to read costs a little for each key group of the table.
        sweep.credit -= sweep.groups.len() as i64;
        let has_expired_rows = |rows: &KeyRows, version: usize| {
            sweep.credit -= i64::from(rows.sides[LEFT].len()) + i64::from(rows.sides[RIGHT].len());
            let is_swapped = sweep.is_swapped.get(version) == Some(&true);
            let oldest = rows.sides[sweep.side ^ usize::from(is_swapped)].at(0);
            oldest.is_some_and(|oldest| oldest.time_ms <= expired_ms)
        };
        for keys in self.table.find_stored(group, has_expired_rows)? {
            let slots = self.table.load(&keys)?;
            self.forget_expired(&slots);
            self.table.end_batch()?;
        }
        Ok(())
    }
}
