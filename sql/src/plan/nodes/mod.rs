//! One file for each kind of logical node.

mod alias;
mod filter;
pub(crate) mod function_call;
pub(crate) mod group_aggregate;
pub(crate) mod join;
pub(crate) mod lookup_join;
pub(crate) mod match_recognize;
pub(crate) mod non_deterministic;
pub(crate) mod over;
pub(super) mod projection;
pub(crate) mod rank;
mod scan;
pub(crate) mod shared;
pub(crate) mod sort;
pub(crate) mod temporal_join;
mod union;
pub(crate) mod unnest;
pub(crate) mod window_aggregate;
pub(crate) mod window_tvf;
