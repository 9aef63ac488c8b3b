//! Values as text. Casts, formats and connectors share these parsers and printers. Pure.

pub mod decimal;
pub mod time;
