//! SQL functions and operators with Flink's names, types and results.
//!
//! Each function is declared once, in a file of [`scalar`] or [`aggregate`], with its name, signature, body, description
//! and example. Name lookup, suggestions, `SHOW FUNCTIONS` and docs/reference/functions.md all come from the [`registry`].
//! [`operators`] and [`internal`] hold the kernels that no name refers to.
//!
//! This crate has all of SQL that runs for each row, so the quick profile optimises it. Of planning it has only what a
//! declaration needs: [`types`], their rules in [`typing`], and [`error`]. It knows no syntax, catalog or query.

pub mod aggregate;
pub mod cast;
mod cast_nested;
mod constant;
pub mod error;
pub mod evaluate;
mod float_rounding;
pub mod floats;
mod function_error;
mod identities;
pub mod inline_calls;
pub mod internal;
pub mod invisible;
mod java_parse;
pub(crate) mod java_time;
mod kernel;
pub mod lazy_arguments;
pub mod length;
pub mod members;
mod needle;
pub(crate) mod nested;
pub mod nondeterministic;
pub mod operators;
mod prepared;
pub mod registry;
pub mod scalar;
mod signature;
pub mod sqltext;
mod text_column;
pub mod time;
pub mod time_text;
pub mod types;
pub mod typing;

pub use function_error::FunctionError;
pub use kernel::{BoundFunction, Invocation, Kernel, KernelResult};
use kernel::{any_arguments, collect_text, int_at, long_at, string_at, strings, try_text};
