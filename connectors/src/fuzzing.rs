//! The fuzz targets of this crate, which `fuzz/` runs. Each panics if an input violates its property.

pub use crate::filesystem::file_position;
pub use crate::kafka::kafka_position;
