//! Tests that write with the sink and read with the source.

pub(crate) mod binary;
mod changelog;
mod partitions;
mod released;
mod round_trip;
