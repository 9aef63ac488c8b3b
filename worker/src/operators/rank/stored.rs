//! The changes that an update makes a Top-N emit from its stored rows.

use super::{Rank, RankState, RankedRow, indexes};
use crate::operators::backfill::BackfillPass;
use crate::operators::conversions::RowConversion;
use crate::operators::{Collector, LaterState, OperatorError};
use holdfast_dataflow::rows::RowKind;

impl Rank {
    /// Retracts the ranks that only a later state has.
    pub(super) fn rewinding(mut self, later: Option<LaterState>) -> Result<Self, OperatorError> {
        if let Some(later) = later {
            self.later_shown = later.mapping.former_ranks.map_or(self.shown.clone(), indexes);
            let conversions = RowConversion::all(&later.history, 0)?;
            let convert =
                move |ranking: &mut RankState, version: usize| ranking.convert(&conversions[version]);
            self.backfill.rewind(later, convert);
        }
        Ok(self)
    }

    /// Adds the next step of the backfill to the output.
    pub(super) fn push_stored(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let (shown, former, output) = (&self.shown, &self.formerly_shown, &mut self.output);
        let (later, is_numbered) = (&self.later_shown, self.spec.numbered);
        self.backfill.step(&mut self.table, out, |ranking| {
            let group = ranking.key_group;
            let emitted = if ranking.pass == BackfillPass::Rewind {
                later
            } else {
                former
            };
            for (index, row) in ranking.stored.rows_in(emitted) {
                match ranking.pass {
                    BackfillPass::Correct if shown.contains(&index) => {}
                    BackfillPass::Correct | BackfillPass::Retract => {
                        output.push(group, row, index, RowKind::Delete)?
                    }
                    // An upsert sink has one row for each rank, or without their numbers one for the partition.
                    BackfillPass::Sweep | BackfillPass::Rewind => {
                        let place = if is_numbered { index } else { shown.start };
                        let current = ranking.current.rows.get(place).filter(|_| shown.contains(&place));
                        let current = current.map(RankedRow::row);
                        if current != Some(row) {
                            output.push_change(group, Some(row), current, index, true)?;
                        }
                    }
                    BackfillPass::Fill | BackfillPass::Clear => {}
                }
            }
            for (index, row) in ranking.stored.rows_in(shown) {
                if ranking.pass == BackfillPass::Fill
                    || ranking.pass == BackfillPass::Correct && !former.contains(&index)
                {
                    output.push(group, row, index, RowKind::Insert)?;
                }
            }
            Ok(())
        })
    }
}
