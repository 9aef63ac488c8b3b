//! The fuzz targets of this crate, which `tests/fuzz/` runs. Each panics if an input violates its property.

pub use crate::exchange::fuzzing::exchange;
pub use crate::operators::window::fuzzing::window_state;
