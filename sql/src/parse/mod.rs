//! From script text to statements with positions. Knows the grammar, not the catalog.

pub(crate) mod alter;
pub(crate) mod boundary;
pub(crate) mod characters;
mod client;
mod data_type;
pub(crate) mod ddl;
pub(crate) mod dialect;
mod distribution;
pub(crate) mod encoding;
pub(crate) mod function;
mod hidden_errors;
pub(crate) mod hints;
mod json;
pub(crate) mod match_recognize;
pub(crate) mod name;
mod nesting;
pub(crate) mod outline;
pub(crate) mod position;
pub(crate) mod script;
mod short_forms;
pub(crate) mod sql_type;
pub(crate) mod statement;
mod time_difference;
mod timestamp_ltz;
mod unsupported;
pub(crate) mod variables;
