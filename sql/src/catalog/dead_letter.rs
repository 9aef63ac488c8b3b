//! Resolves the options `dead-letter.table` and `late-rows.table` of a table that a statement uses.

use super::{Catalog, CatalogTable};
use crate::error::{PlanError, Result};
use crate::parse::name::QualifiedName;
use arrow::error::ArrowError;
use holdfast_dataflow::dead_letter::{self, SideOutput};
use holdfast_dataflow::graph::TableSpec;
use sqlparser::ast::Ident;
use std::sync::Arc;

impl Catalog {
    /// The table with the dead-letter and late-rows tables that it names.
    pub(super) fn with_side_tables(&self, table: Arc<CatalogTable>) -> Result<Arc<CatalogTable>> {
        let dead_letter = self.side_table(&table, SideOutput::DeadLetters)?;
        let late_rows = self.side_table(&table, SideOutput::LateRows)?;
        if dead_letter.is_none() && late_rows.is_none() {
            return Ok(table);
        }
        let mut table = CatalogTable::clone(&table);
        table.spec.dead_letter = dead_letter;
        table.spec.late_rows = late_rows;
        Ok(Arc::new(table))
    }

    fn side_table(&self, table: &CatalogTable, kind: SideOutput) -> Result<Option<Arc<TableSpec>>> {
        let option = kind.option();
        let Some(written) = table.spec.options.get(option) else {
            return Ok(None);
        };
        let pos = table.option_pos.get(option).copied().unwrap_or(table.with_pos);
        let reject = |reason: &str| {
            let text = format!("table '{}': option '{option}': {reason}", table.name);
            PlanError::new(pos, text)
        };
        if kind == SideOutput::LateRows && table.watermark.is_none() {
            return Err(reject(
                "the table has no WATERMARK, so none of its rows is late; set the option on the source that has one",
            ));
        }
        let parts = written
            .split('.')
            .map(|part| Ident::new(part.trim().trim_matches('`')));
        let name = QualifiedName::of(&parts.collect::<Vec<_>>(), pos)?;
        let (target, _) = self.table(&name, "it").map_err(|error| reject(&error.message))?;
        target.check_connector()?;
        let is_set = |own: &SideOutput| target.spec.options.contains_key(own.option());
        if let Some(own) = SideOutput::ALL.into_iter().find(is_set) {
            return Err(reject(&match own == kind {
                true => format!(
                    "'{name}' has this option itself; a {} table cannot have one of its own",
                    kind.name()
                ),
                false => format!(
                    "'{name}' has the option '{}', which a {} table cannot have",
                    own.option(),
                    kind.name()
                ),
            }));
        }
        let target = self.with_descriptors(target)?.written().spec;
        for field in target.schema.fields() {
            dead_letter::check_column(kind, field).map_err(|error| match error {
                ArrowError::SchemaError(reason) => reject(&format!("'{name}': {reason}")),
                other => reject(&other.to_string()),
            })?;
        }
        Ok(Some(Arc::new(target)))
    }
}
