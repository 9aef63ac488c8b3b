//! What a file's beginning says of its records: where the first one stands, and how the names above it order the columns.
//! Pure.
//!
//! A reader has one decoder for many files, which may differ. It shows the decoder each file's head when it opens the file,
//! also when reading goes on in its middle, and hands the [`FileLayout`] back before it decodes bytes of that file. The same
//! head gives the same layout, however much of the file is shown behind it.

use crate::csv::header::CsvLayout;
use crate::json::layout::JsonLayout;
use crate::{Consumed, DecodeWarning};
use std::sync::Arc;

/// Bytes of a file that may say something of its records: enough for titles and thousands of column names.
pub const HEAD_BYTES_MAX: usize = 1 << 20;

/// How the records of one file are read. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct FileLayout {
    /// A record leans on what stands before it (one JSON array, objects over several lines).
    pub(crate) is_one_piece: bool,
    pub(crate) csv: Arc<CsvLayout>,
    pub(crate) json: JsonLayout,
}

impl FileLayout {
    /// Whether reading may begin at any record, so that several readers can share the file.
    pub fn is_splittable(&self) -> bool {
        !self.is_one_piece
    }
}

/// What a file begins with.
#[derive(Debug, Clone, Default)]
pub struct FileHeader {
    /// How to decode the records.
    pub layout: FileLayout,
    /// What stands before the first record: the column names, and titles, blank lines and comments above them.
    pub before: Consumed,
    /// What people should know of it.
    pub warnings: Vec<DecodeWarning>,
}
