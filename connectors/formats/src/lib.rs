//! Table formats: conversion between bytes and Arrow batches, configured by a table's options.
//!
//! Each format implements [`Format`] in its own folder and has one line in `registry.rs`. Connectors name no format. They ask
//! for a [`FileCodec`] or a [`MessageCodec`], which the option `format` selects.
//!
//! Only the readers of binary files and the client of the schema registry do IO.

mod advice;
mod avro;
mod builder;
mod cdc;
mod conform;
mod csv;
mod error;
mod file;
mod format;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod json;
mod message;
mod parquet;
mod print;
mod protobuf;
mod raw;
mod registry;
#[cfg(test)]
mod tests;

pub use builder::batch::check_schema;
pub use builder::column::sql_name;
pub use builder::warning::{DecodeLoss, DecodeWarning};
pub use cdc::{ChangeRun, SnapshotPart, SnapshotRow};
pub use conform::{MissingField, missing_fields};
pub use error::{AvroInputError, ConversionError, DecodeError, FileError, MetadataError, SchemaError};
pub use file::FileCodec;
pub use file::binary::{
    BinaryCodec, BinaryEncoder, EncoderFactory, OpenedFile, ReportWarning, RowChunk, Selection, identify,
    preview_file,
};
pub use file::boundary::BoundaryFinder;
pub use file::detect::{FileEncoding, HEAD_BYTES, UnsupportedContent, detect_encoding};
pub use file::input::{FileBytes, FileRange, InputFile};
pub use file::layout::{FileHeader, FileLayout, HEAD_BYTES_MAX};
pub use file::line_ends::LineEnds;
pub use file::row_lines::RowLines;
pub use file::rows::ConformingReader;
pub use file::text::{BadRecord, Consumed, LineBatch, ParseFailure, TextCodec, TextDecoder};
pub use format::{Format, Medium};
pub use message::{MessageBatch, MessageCodec, MessageDecoder, MessageEncoder};
pub use print::{TextColumn, TextStyle};
pub use registry::OPTION_TABLES;
pub use registry::{formats, ineffective_options};
