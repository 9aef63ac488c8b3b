//! Reading a table.

use crate::catalog::scanned_table;
use crate::plan::time_attributes::is_proctime_call;
use crate::plan::{
    ChangelogMode, ColumnLineage, KeyContext, KeyRule, LogicalNode, TimeAttributes, UpsertKey,
};
use datafusion_expr::TableScan;
use holdfast_dataflow::connector::Changelog;

impl LogicalNode for TableScan {
    fn time_attributes(&self) -> TimeAttributes {
        let watermark = scanned_table(&self.source).and_then(|table| table.watermark.as_ref());
        let rowtime = watermark.map(|(column, _)| *column);
        let columns = 0..self.projected_schema.fields().len();
        TimeAttributes {
            rowtime: columns
                .map(|column| Some(table_column(self, column)) == rowtime)
                .collect(),
            window: None,
        }
    }

    fn is_proctime(&self, column: usize) -> bool {
        let computed = scanned_table(&self.source)
            .and_then(|table| table.computed.as_ref()?.get(table_column(self, column)));
        computed.is_some_and(is_proctime_call)
    }

    fn key_rule(&self, context: KeyContext<'_>) -> KeyRule<'_> {
        let source = scanned_table(&self.source).and_then(|table| context.registry.source(&table.spec).ok());
        let is_updating = source.is_some_and(|source| source.properties().changelog != Changelog::Append);
        KeyRule::Own(primary_key(self).filter(|_| is_updating))
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        scanned_table(&self.source).map_or(ColumnLineage::SameName, |table| ColumnLineage::Table(table))
    }
}

/// The table's PRIMARY KEY among the columns that the scan emits.
pub(super) fn primary_key(scan: &TableScan) -> Option<UpsertKey> {
    let table = scanned_table(&scan.source)?;
    let key = UpsertKey::primary(&table.key(), table.schema.fields().len())?;
    Some(match &scan.projection {
        Some(columns) => key.selected(columns),
        None => key,
    })
}

/// The index in the table of a column that the scan emits.
fn table_column(scan: &TableScan, column: usize) -> usize {
    scan.projection.as_ref().map_or(column, |read| read[column])
}
