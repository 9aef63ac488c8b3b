//! Aggregate functions: in columns for windows, whose rows only come, and by key for groups, whose rows also go. Must not know
//! operators.

pub mod accumulator;
mod accumulator_state;
mod distinct;
mod exact;
mod moments;
pub mod results;
pub mod running;
