//! Binding: from syntax to logical plans. Names are resolved, types checked and made equal, and everything that is
//! not supported is rejected with its name and position. Knows nothing of vertices.

pub(crate) mod aggregate;
mod aggregate_call;
mod arguments;
pub(crate) mod call;
mod column;
mod correlation;
pub(crate) mod current_watermark;
mod empty_aggregate;
mod existence;
pub(crate) mod expr;
mod from;
pub(crate) mod group_window;
mod grouping;
pub(crate) mod insert;
pub(crate) mod introspection;
pub(crate) mod literal;
mod match_recognize;
pub(crate) mod operator;
mod over;
mod over_aggregate;
mod over_frame;
pub(crate) mod query;
mod rank;
pub(crate) mod raw;
mod row_membership;
mod savepoint;
mod sets;
pub(crate) mod size;
mod subquery;
pub(crate) mod table;
mod table_function;
mod temporal_join;
pub(crate) mod udf;
mod udf_aggregate;
mod udf_argument;
pub(crate) mod user_function;
pub(crate) mod values;
pub(crate) mod window;

use holdfast_functions::typing::Typed;
