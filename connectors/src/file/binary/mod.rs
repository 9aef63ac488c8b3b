//! The source of files that contain their own schema, such as Parquet and Avro. Its positions count rows, not bytes.

mod reader;
#[cfg(test)]
mod tests;

pub(super) use reader::BinaryReader;
