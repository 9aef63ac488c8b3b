//! The interface by which a lookup join asks a connector's table.

use crate::connector::{ConnectorError, Wake};
use arrow::array::ArrayRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::clock::SharedClock;
use std::ops::Range;

#[derive(Clone)]
pub struct LookupContext {
    /// The age of what is cached.
    pub clock: SharedClock,
    /// For when an answer has come.
    pub wake: Wake,
    /// The [`Lookup::state`] of a lookup of the same table in the restored checkpoint.
    pub restored: Option<Vec<u8>>,
}

/// Asks a table as it is now, for one batch of keys at a time. No call waits.
pub trait Lookup: Send {
    /// Begins to look for the keys in these columns, one key in each row. The previous request has had its result.
    ///
    /// # Errors
    /// The attempt fails.
    fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError>;

    /// The result of the last request, once. Without a request it only reports failures.
    ///
    /// # Errors
    /// The attempt fails.
    fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError>;

    /// A little state that is the same for all lookups of the table, in the connector's own versioned form.
    fn state(&self) -> Option<Vec<u8>> {
        None
    }
}

/// The answer of a [`Lookup`].
#[derive(Debug)]
pub struct LookupResult {
    /// Rows in the table's physical schema.
    pub rows: RecordBatch,
    /// For each requested key, which of them it has. A key with a NULL has none.
    pub ranges: Vec<Range<usize>>,
}
