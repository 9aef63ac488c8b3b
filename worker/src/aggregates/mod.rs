//! Aggregate functions: in columns for windows, whose rows only come, and by key for groups, whose rows also go. Must not know
//! operators.

mod accumulator;
mod accumulator_state;
mod arrivals;
mod bag;
mod distinct;
mod exact;
mod moments;
mod non_finite;
mod results;
mod retraction;
mod running;
mod running_state;

pub use accumulator::{Accumulator, AggregateArgument, AggregateCall};
pub use results::ResultBuilder;
pub use retraction::can_retract;
pub use running::{Direction, RetractableAccumulator};
