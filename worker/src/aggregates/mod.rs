//! Aggregate functions: in columns for windows, whose rows only come, and by key for groups, whose rows also go. Must not know
//! operators.

pub mod accumulator;
mod accumulator_state;
mod arrivals;
mod bag;
mod distinct;
mod exact;
mod moments;
mod non_finite;
pub mod results;
pub mod retraction;
pub mod running;
mod running_state;
