//! SQL functions and operators with Flink's names, types and results.
//!
//! Each function is declared once, in a file of [`scalar`] or [`aggregate`], with its name, signature, body, description
//! and example. Name lookup, suggestions, `SHOW FUNCTIONS` and docs/reference/functions.md all come from the [`registry`].
//! [`operators`] and [`internal`] hold the kernels that no name refers to.

pub(crate) mod aggregate;
pub(crate) mod cast;
mod cast_nested;
mod constant;
mod error;
pub(crate) mod floats;
mod identities;
pub(crate) mod internal;
mod java_parse;
pub(crate) mod java_time;
mod kernel;
pub(crate) mod length;
mod needle;
pub(crate) mod nested;
pub(crate) mod nondeterministic;
pub(crate) mod operators;
mod prepared;
pub(crate) mod registry;
pub(crate) mod scalar;
mod signature;
mod text_column;
pub(crate) mod time;
pub(crate) mod time_text;

pub(crate) use error::FunctionError;
pub(crate) use kernel::{BoundFunction, Invocation, Kernel, KernelResult, any_arguments};
use kernel::{collect_text, int_at, long_at, string_at, strings, try_text};
