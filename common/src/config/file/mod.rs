//! The text of a configuration file, parsed and written. Reading and writing the file is the caller's job.

mod parse;
mod write;

pub use parse::{EncodingError, ParsedFile, SyntaxError, decode, parse};
pub use write::{to_yaml, yaml_lines};
