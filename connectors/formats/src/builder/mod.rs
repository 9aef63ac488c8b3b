//! Builds Arrow batches from decoded values. The CSV, JSON, raw and Avro decoders share these builders. Pure.

pub(crate) mod batch;
pub(crate) mod column;
pub(crate) mod digits;
pub(crate) mod lenient;
pub(crate) mod nested;
pub(crate) mod warning;
