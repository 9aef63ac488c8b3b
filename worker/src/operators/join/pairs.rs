//! The pairs of a probe's rows. A step finds a batch of candidates, evaluates the join's condition on all of them, and then
//! applies the changes in their order.

use super::candidates::{CandidateColumns, Candidates};
use super::probe::{OutputIndices, ProbeBatch, ProbeChange, in_order, kind_of};
use super::rows::ScanCursor;
use super::{Join, LEFT, OuterEmission};
use crate::operators::failed_rows::join_condition;
use crate::operators::{OperatorError, batch_of, pick};
use crate::state::StateError;
use arrow::array::{Array, BooleanArray};
use holdfast_dataflow::operator::{JoinKind, JoinTime};
use holdfast_dataflow::rows::{RowBatch, RowKind};

/// A kept row, and its candidate with each row of a change that it is a partner of.
#[derive(Clone, Copy)]
struct Partner {
    offset: usize,
    of_old: Option<usize>,
    of_new: Option<usize>,
}

impl Join {
    /// Moves the probe on until a batch of candidates is found. Their kept rows go into the other side's decoder.
    fn candidates(&mut self, probe: &mut ProbeBatch) -> Result<Candidates, StateError> {
        let other = 1 - probe.side;
        // How much later than a row its partners may be.
        let interval_ms = match self.spec.time {
            Some(JoinTime::Interval {
                lower_ms, upper_ms, ..
            }) if probe.side == LEFT => Some((upper_ms.saturating_neg(), lower_ms.saturating_neg())),
            Some(JoinTime::Interval {
                lower_ms, upper_ms, ..
            }) => Some((lower_ms, upper_ms)),
            _ => None,
        };
        let needs_one = self.ends_with_first_pair(probe.side) && self.spec.condition.is_none();
        // Such rows are kept at once, while their key's entry is in the processor's cache.
        let keeps_rows = self.only_inserts_pairs(probe);
        let len = probe.rows.len();
        let mut found = Candidates::new(len - probe.row);
        while probe.row < len {
            // A change has up to two rows.
            self.table
                .load_ahead(&self.keys, probe.row + 2, &mut probe.slots)?;
            let (row, width) = (probe.row, probe.width(probe.row));
            for row in row..row + width {
                self.table
                    .fetch_ahead(&probe.slots, row, |rows| rows.prefetch_for(probe.side));
            }
            if !probe.has_key(row) {
                if keeps_rows && self.keeps_null_keys(probe.side) {
                    self.keep(probe, row, 0);
                }
                probe.row += width;
                continue;
            }
            let (slot, mut times_ms) = (probe.slots[row], i64::MIN..=i64::MAX);
            if let Some((least_ms, most_ms)) = interval_ms {
                let time_ms = probe.times_ms[row];
                times_ms = time_ms.saturating_add(least_ms)..=time_ms.saturating_add(most_ms);
                if self.table.get(slot).sides[other].lacks_time_index() {
                    self.table.get_mut(slot).sides[other].index_times();
                }
            }
            let mut stopped_at = None;
            let (decoder, group) = (&mut self.decoders[other], self.table.key_group(slot));
            self.table.get(slot).sides[other].scan(times_ms, probe.cursor, |kept| {
                if decoder.is_full() || found.rows.len() >= probe.pairs_max {
                    stopped_at = Some(kept.cursor());
                    return Ok(false);
                }
                for row in row..row + width {
                    found.push(row, (slot, kept.offset), (group, kept.row), decoder)?;
                }
                Ok(!needs_one)
            })?;
            if let Some(cursor) = stopped_at {
                probe.cursor = cursor;
                break;
            }
            if keeps_rows {
                self.keep(probe, row, 0);
            }
            (probe.row, probe.cursor) = (row + width, ScanCursor::START);
        }
        Ok(found)
    }

    /// One step of a probe.
    pub(super) fn step_pairs(&mut self, probe: &mut ProbeBatch) -> Result<RowBatch, OperatorError> {
        let (side, mut row) = (probe.side, probe.row);
        let found = self.candidates(probe)?;
        #[cfg(test)]
        super::tests::LARGEST_STEP.set(super::tests::LARGEST_STEP.get().max(found.rows.len()));
        let theirs = self.decoders[1 - side].finish(&mut self.table)?;
        let columns = CandidateColumns {
            side,
            probe: probe.rows.batch.columns(),
            decoded: &theirs,
        };
        let meets = self.test_condition(&columns, &found)?;
        if self.only_inserts_pairs(probe) {
            let (pairs, count) = columns.pairs(&found, meets.as_ref())?;
            return Ok(batch_of(&self.schema, pairs, count)?.into());
        }
        let meets = |candidate: &usize| {
            meets
                .as_ref()
                .is_none_or(|meets| meets.is_valid(*candidate) && meets.value(*candidate))
        };
        let (mut picks, mut candidate) = (OutputIndices::default(), 0);
        while row < probe.slots.len().min(probe.row + 1) {
            let mut change = match probe.change.take() {
                Some(unfinished) => unfinished,
                None => self.begin(probe, row, &mut picks)?,
            };
            let width = probe.width(row);
            let retracts = change
                .old
                .is_some_and(|old| old.stored_pairs.is_some() || old.is_forwarded);
            while found.rows.get(candidate) == Some(&(row as u32)) {
                let partner = Partner {
                    offset: found.offsets[candidate],
                    of_old: retracts.then_some(candidate).filter(meets),
                    of_new: change.new.map(|_| candidate + width - 1).filter(meets),
                };
                self.pair(probe, &mut change, partner, &mut picks);
                candidate += width;
            }
            if row < probe.row {
                self.finish(probe, change, &mut picks);
            } else {
                probe.change = Some(change);
            }
            row += width;
        }
        let mine = pick(probe.rows.batch.columns(), picks.rows.into())?;
        let decoded = picks
            .candidates
            .iter()
            .map(|candidate| candidate.map(|at| found.decoded[at as usize]));
        let theirs = pick(&theirs, decoded.collect())?;
        self.emitted(in_order(side, mine, theirs), picks.kinds)
    }

    /// Which candidates meet the join's condition; `None` if all do.
    fn test_condition(
        &self,
        columns: &CandidateColumns<'_>,
        found: &Candidates,
    ) -> Result<Option<BooleanArray>, OperatorError> {
        let Some(condition) = self.spec.condition.as_ref().filter(|_| !found.rows.is_empty()) else {
            return Ok(None);
        };
        let whole = || {
            let (pairs, count) = columns.pairs(found, None)?;
            batch_of(&self.pair_schema, pairs, count)
        };
        // A dead letter has all columns.
        if self.failed_rows.is_some() {
            return join_condition(condition, &whole()?, self.failed_rows.as_ref()).map(Some);
        }
        let pairs = columns.read_by(found, &self.condition_columns, &self.pair_schema)?;
        let meets = join_condition(condition, &pairs, None)?;
        debug_assert!(
            !condition.is_deterministic()
                || !condition.udf_calls().is_empty()
                || meets == join_condition(condition, &whole()?, None)?,
            "a condition reads a column that its terms do not name"
        );
        Ok(Some(meets))
    }

    /// Whether the result of a probe is just its pairs, and no row has to count them.
    fn only_inserts_pairs(&self, probe: &ProbeBatch) -> bool {
        let expires = self.spec.sides.iter().any(|side| side.ttl_ms.is_some());
        // An update may add a TTL, and a later retraction then needs its row's count.
        let side = &self.spec.sides[probe.side];
        let retracts = probe.rows.kinds.is_some() || side.checks_null_keys || side.forwards_deletes.is_some();
        self.spec.kind == JoinKind::Inner && !retracts && !expires
    }

    /// A change ends a pair with a kept row, makes one, or both.
    #[inline]
    fn pair(
        &mut self,
        probe: &ProbeBatch,
        change: &mut ProbeChange,
        partner: Partner,
        picks: &mut OutputIndices,
    ) {
        let (old, new) = (change.old.zip(partner.of_old), change.new.zip(partner.of_new));
        let Some((row, candidate)) = new.or(old.map(|(old, candidate)| (old.row, candidate))) else {
            return;
        };
        change.old_pairs += u32::from(old.is_some());
        change.new_pairs += u32::from(new.is_some());
        let other = 1 - probe.side;
        let (adds, alone) = (new.is_some(), OuterEmission::of(self.spec.kind, other));
        let was_counted = old.is_some_and(|(old, _)| old.stored_pairs.is_some());
        // An update may add a TTL, and a row that is retracted then must not count pairs that have ended.
        let is_checked = !adds || self.spec.sides[other].checks_null_keys || self.partners_expire(other);
        let counts = adds != was_counted && (alone != OuterEmission::Never || is_checked);
        let turns = counts && {
            let is_done = self.ends_with_first_pair(other);
            let (kept, mut log) = self.table.get_with_rows(probe.slots[row]);
            let theirs = &mut kept.sides[other];
            if is_done {
                theirs.discard(partner.offset, &mut log) == Some(0)
            } else {
                theirs.count(partner.offset, adds)
            }
        };
        let by_itself = match alone {
            OuterEmission::Paired if turns => Some(kind_of(adds)),
            OuterEmission::Unpaired if turns && self.spec.time.is_none() => Some(kind_of(!adds)),
            _ => None,
        };
        // A retraction is emitted before the row that replaces it.
        if by_itself == Some(RowKind::Delete) {
            picks.push(None, Some(candidate), RowKind::Delete);
        }
        if self.emits_pairs() {
            let keeps_kinds = self.spec.kind == JoinKind::Inner || old.is_some() && adds;
            let mut emit = |row: usize, candidate: usize| {
                let kind = probe.rows.kind(row);
                picks.push(
                    Some(row),
                    Some(candidate),
                    if keeps_kinds {
                        kind
                    } else {
                        kind_of(kind.is_accumulate())
                    },
                );
            };
            if let Some((old, candidate)) = old {
                emit(old.row, candidate);
            }
            if adds {
                emit(row, candidate);
            }
        }
        if by_itself == Some(RowKind::Insert) {
            picks.push(None, Some(candidate), RowKind::Insert);
        }
    }
}
