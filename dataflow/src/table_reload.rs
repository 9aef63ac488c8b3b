//! Lets a connector follow a rotated secret without a restart, by reading the `${file:…}` of its options again.

use crate::graph::TableSpec;
use std::fmt;
use std::sync::Arc;

/// Reads a table's references again.
#[derive(Clone)]
pub struct TableReload(Arc<dyn Fn() -> Option<TableSpec> + Send + Sync>);

impl TableReload {
    /// `read` does the work of [`Self::current`].
    pub fn new(read: impl Fn() -> Option<TableSpec> + Send + Sync + 'static) -> Self {
        Self(Arc::new(read))
    }

    /// The table with the values that its files have now; `None` if one cannot be read. Blocks.
    ///
    /// The caller uses only the login. Another address would be another server, and new values are not redacted from errors.
    #[must_use]
    pub fn current(&self) -> Option<TableSpec> {
        (self.0)()
    }
}

impl fmt::Debug for TableReload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableReload").finish_non_exhaustive()
    }
}
