//! Loads a sink's table and matches its columns as a new writer would, without creating or changing it.

use super::layout::TableLayout;
use crate::catalog;
use crate::columns::ColumnMatcher;
use crate::commit::branch_head;
use crate::error::Result;
use crate::options::IcebergOptions;
use holdfast_dataflow::table_check::TableFinding;

/// See [`holdfast_dataflow::connector::Sink::check`].
pub(crate) fn check(options: &IcebergOptions) -> Result<Vec<TableFinding>> {
    let catalog = catalog::open(options)?;
    if catalog.load()?.is_none() {
        let message = format!(
            "the table {} does not exist; a new job would create it",
            options.location()
        );
        return Ok(vec![TableFinding::warning(message)]);
    }
    let table = catalog.load_existing()?;
    table.require_mounted()?;
    branch_head(options, &table)?;
    let stored = table.metadata.current_schema().as_struct();
    let columns = ColumnMatcher::default().columns(options.spec.schema.fields(), stored, "")?;
    TableLayout::new(options, &table, columns)?;
    Ok(Vec::new())
}
