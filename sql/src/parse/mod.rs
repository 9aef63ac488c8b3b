//! From script text to statements with positions. Knows the grammar, not the catalogue.

pub(crate) mod characters;
mod data_type;
pub(crate) mod ddl;
pub(crate) mod dialect;
pub(crate) mod encoding;
mod missing;
mod nesting;
pub(crate) mod script;
mod zones;
