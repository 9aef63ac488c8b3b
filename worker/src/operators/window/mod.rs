//! Windows: which ones a row belongs to, what is kept of them, and when they come out.

mod aggregate;
mod assign;
mod blocks;
mod bounds;
mod ends;
mod firing;
mod group_times;
mod pane;

pub use aggregate::WindowAggregate;
pub use assign::WindowAssign;
pub(super) use bounds::last_instant_ms;
pub use ends::WindowEnds;
pub use group_times::GroupTimes;
