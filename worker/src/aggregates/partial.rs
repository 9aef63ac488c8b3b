//! Partial aggregates, which a sender computes before the shuffle. They have the form of the receiver's own state, so merging
//! them leaves the bytes that their rows would have left.

use super::{Accumulator, AggregateCall, Direction, RetractableAccumulator};
use crate::keys::column::PhysicalType;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::AggregateFunction::{
    Avg, Count, First, Last, List, Max, Min, SquaredDeviations, Sum,
};

/// Whether an aggregate is computed in two phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartialSupport {
    /// Whenever its partial aggregates arrive.
    Always,
    /// If they arrive about when their rows would have.
    InArrivalOrder,
    /// It would round differently, or keeps every value anyway.
    Never,
}

impl AggregateCall {
    /// Whether it is computed in two phases.
    #[must_use]
    pub fn partial_support(&self) -> PartialSupport {
        match self.spec.function {
            Sum | Avg if self.argument_type == Some(PhysicalType::F64) => PartialSupport::Never,
            Count | Sum | Avg | Min | Max => PartialSupport::Always,
            First | Last => PartialSupport::InArrivalOrder,
            List | SquaredDeviations => PartialSupport::Never,
        }
    }

    /// Whether its state has every distinct value.
    #[must_use]
    pub fn is_distinct(&self) -> bool {
        self.distinct
    }
}

/// The partial aggregates of one call for many groups of append-only rows, indexed by the groups' dense numbers.
pub enum PartialStates {
    /// For the panes of a window aggregation.
    Columnar(Accumulator),
    PerGroup(Vec<RetractableAccumulator>),
}

impl PartialStates {
    /// Grows to `len` groups, and accumulates row `i` of a batch into group `groups[i]`.
    ///
    /// # Errors
    /// If the batch does not have the call's types.
    pub fn update(
        &mut self,
        call: &AggregateCall,
        batch: &RecordBatch,
        groups: &[u32],
        len: usize,
    ) -> Result<(), StateError> {
        let argument = call.argument(batch)?;
        match self {
            Self::Columnar(column) => {
                column.resize(len);
                let rows: Vec<u32> = (0..groups.len() as u32).collect();
                call.update(column, &argument, &rows, groups)
            }
            Self::PerGroup(states) => {
                states.resize_with(len, || RetractableAccumulator::new(call, false));
                let mut scratch = Vec::new();
                for (row, group) in groups.iter().enumerate() {
                    states[*group as usize].apply(
                        call,
                        &argument,
                        row,
                        Direction::Accumulate,
                        &mut scratch,
                    )?;
                }
                Ok(())
            }
        }
    }

    /// Appends the state of one group.
    #[inline]
    pub fn encode(&self, group: usize, out: &mut StateWriter) {
        match self {
            Self::Columnar(column) => column.encode(group, out),
            Self::PerGroup(states) => states[group].encode(out),
        }
    }
}

/// Merges `partials[i]`, which has one [`PartialStates::Columnar`] state for each call, into key `keys[i]` of the columns.
///
/// # Errors
/// If the bytes are corrupt, or belong to other calls.
pub fn merge_into_columns(
    calls: &[AggregateCall],
    columns: &mut [Accumulator],
    partials: &mut [StateReader<'_>],
    keys: &[u32],
) -> Result<(), StateError> {
    for (call, column) in calls.iter().zip(columns) {
        let mut later = call.accumulator();
        later.resize(partials.len());
        for (index, from) in partials.iter_mut().enumerate() {
            later.decode(index, from)?;
        }
        call.merge(column, &later, 0, keys)?;
    }
    partials.iter().try_for_each(StateReader::finish)
}
