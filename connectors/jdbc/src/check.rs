//! Words the outcome of the client's check of a table.

use holdfast_dataflow::table_check::TableFinding;
use holdfast_sql_client::{Error, TableDefects, TableDefinition};

pub(super) fn findings(table: &TableDefinition, outcome: Result<TableDefects, Error>) -> Vec<TableFinding> {
    let error = |error: &Error| TableFinding::error(format!("{} at {}: {error}", table.name, table.database));
    let defects = match outcome {
        Ok(defects) => defects,
        Err(cause) => return vec![error(&cause)],
    };
    let warnings = defects.warnings.iter();
    let warnings =
        warnings.map(|warning| TableFinding::warning(format!("{} ({})", warning.example, warning.what)));
    defects.errors.iter().map(error).chain(warnings).collect()
}
