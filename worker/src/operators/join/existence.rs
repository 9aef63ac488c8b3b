//! Regular semi and anti joins without a condition beside their keys: `IN`, `EXISTS`, `INTERSECT`, `EXCEPT`. Every right row of
//! a key is a partner of every left one. A left row therefore reads no right rows, and a right row reads the left ones only if
//! it is the key's first or last.

use super::probe::{OutputIndices, ProbeBatch, ProbeChange, kind_of};
use super::rows::ScanCursor;
use super::{Join, LEFT, OuterEmission, RIGHT};
use crate::operators::{OperatorError, pick};
use crate::state::StateError;
use arrow::array::ArrayRef;
use holdfast_dataflow::rows::{RowBatch, RowKind};

impl Join {
    /// Whether this is such a join.
    pub(super) fn tests_existence(&self) -> bool {
        !self.emits_pairs() && self.spec.condition.is_none() && self.spec.time.is_none()
    }

    /// One step of a probe.
    pub(super) fn step_existence(&mut self, probe: &mut ProbeBatch) -> Result<RowBatch, OperatorError> {
        let mut picks = OutputIndices::default();
        while probe.row < probe.slots.len() {
            let row = probe.row;
            let mut change = match probe.change.take() {
                Some(unfinished) => unfinished,
                None => self.begin(probe, row, &mut picks)?,
            };
            if probe.has_key(row) {
                change.new_pairs = self.table.get(probe.slots[row]).sides[1 - probe.side].len();
            }
            if probe.side == RIGHT && !self.count_left_rows(probe, change, &mut picks.kinds)? {
                probe.change = Some(change);
                break;
            }
            self.finish(probe, change, &mut picks);
            (probe.row, probe.cursor) = (row + probe.width(row), ScanCursor::START);
        }
        let columns: Vec<ArrayRef> = match probe.side {
            LEFT => pick(probe.rows.batch.columns(), picks.rows.into())?,
            _ => self.decoders[LEFT].finish(&mut self.table)?,
        };
        self.emitted([columns, Vec::new()], picks.kinds)
    }

    /// Counts a change of the right side for the left rows. Those that enter or leave the result go into the decoder, and
    /// their kinds into `kinds`. False if the batch is full before all are counted.
    fn count_left_rows(
        &mut self,
        probe: &mut ProbeBatch,
        change: ProbeChange,
        kinds: &mut Vec<RowKind>,
    ) -> Result<bool, StateError> {
        let adds = change.new.is_some();
        let retracts = change.old.is_some_and(|old| old.stored_pairs.is_some());
        if adds == retracts || !probe.has_key(probe.row) {
            return Ok(true);
        }
        let group = self.table.key_group(probe.slots[probe.row]);
        let sides = &mut self.table.get_mut(probe.slots[probe.row]).sides;
        // The changed row itself is not in the state now.
        if sides[RIGHT].len() > 0 {
            sides[LEFT].count_all(adds);
            return Ok(true);
        }
        let kind = kind_of(OuterEmission::of(self.spec.kind, LEFT).shows(u32::from(adds)));
        let (decoder, mut offsets, mut stopped_at) = (&mut self.decoders[LEFT], Vec::new(), None);
        sides[LEFT].scan(i64::MIN..=i64::MAX, probe.cursor, |kept| {
            if decoder.is_full() {
                stopped_at = Some(kept.cursor());
                return Ok(false);
            }
            // A row that counts an expired partner stays as it is.
            if kept.pairs == u32::from(!adds) {
                decoder.push(group, kept.row)?;
                kinds.push(kind);
            }
            offsets.push(kept.offset);
            Ok(true)
        })?;
        for offset in offsets {
            sides[LEFT].count(offset, adds);
        }
        probe.cursor = stopped_at.unwrap_or(ScanCursor::START);
        Ok(stopped_at.is_none())
    }
}
