//! Windows: which ones a row belongs to, what is kept of them, and when they come out.
//!
//! | operator | keeps |
//! |---|---|
//! | `assign` | nothing |
//! | `aggregate` | `panes`: a `pane` of columns for each slide, `blocks` of them, and what is `stored`; `firing` emits them |
//! | `keyed` | `key_windows` in a table |
//!
//! `bounds` is their arithmetic. `progress` and `group_times` say what time it is, and `ends` when a source must tell it.

mod aggregate;
mod assign;
mod blocks;
mod bounds;
mod clock;
mod ends;
mod firing;
mod group_times;
mod key_windows;
mod keyed;
mod pane;
mod pane_layouts;
mod panes;
mod stored;

pub use aggregate::WindowAggregate;
pub use assign::WindowAssign;
pub(super) use bounds::last_instant_ms;
pub use ends::WindowEnds;
pub use group_times::GroupTimes;
pub(super) use key_windows::KeyWindows;
pub(super) use keyed::KeyedWindows;
pub(super) use stored::read_panes;

#[cfg(test)]
mod tests;
