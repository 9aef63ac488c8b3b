//! Aggregate functions at run time. This module does not depend on operators.
//!
//! Each family of aggregates has one file with both forms of its state (`family.rs` has the traits), and its lines in
//! `registry.rs`:
//!
//! - An [`Accumulator`] holds the state of many keys in columns, and takes append-only batches. Windows use it.
//! - A [`RetractableAccumulator`] holds the state of one group, and accumulates or retracts one row at a time.
//!
//! `GROUP BY` without a window packs the second form into a [`GroupState`], and changes many of them in a [`GroupBatch`].

mod call;
mod cells;
mod changes;
mod count;
mod distinct;
mod distinct_set;
mod distinct_values;
mod exact_floats;
mod family;
mod floats;
mod group_batch;
mod group_layout;
mod group_state;
mod list;
mod multiset;
mod non_finite;
mod partial;
mod pick;
mod picked_number;
mod registry;
mod results;
mod sum;
mod superaccumulator;
mod value_lists;
mod variance;
mod word;
mod word_counts;

#[cfg(test)]
mod exact_tests;
#[cfg(test)]
mod group_tests;
#[cfg(test)]
mod tests;

pub use call::{AggregateArgument, AggregateCall, can_retract};
pub use family::Direction;
pub use group_batch::GroupBatch;
pub use group_layout::{DistinctStorage, GroupLayout};
pub use group_state::GroupState;
pub use partial::{PartialStates, PartialSupport, merge_into_columns};
pub use registry::{Accumulator, RetractableAccumulator};
pub use results::ResultBuilder;
