//! Finds the table that a writer continues, and keeps to it: the same UUID, and the same column ids.

use super::layout::TableLayout;
use crate::catalog::{self, LoadedTable};
use crate::columns::{ColumnIds, ColumnMatcher, former_ids};
use crate::commit::{
    PreparedIcebergFiles, TableBinding, add_global_spec, branch_head, has_commits, lost_references,
    report_history,
};
use crate::error::{IcebergError, Result};
use crate::options::IcebergOptions;
use holdfast_dataflow::connector::{RestoredSink, SinkContext};
use holdfast_dataflow::loss::Loss;
use iceberg::spec::TableMetadata;
use std::collections::BTreeMap;
use std::sync::Arc;

const REPLACED: &str = "Iceberg tables that were replaced after the job's savepoint";
const REMATCHED: &str =
    "restores that write to other columns of an Iceberg table, which have taken the names";
const DROPPED: &str = "Iceberg tables that do not store the values of dropped columns";

pub(super) struct TableOpener {
    options: Arc<IcebergOptions>,
    /// The restored checkpoint, for messages.
    checkpoint: u64,
    /// `None` until the job has found its table, or if the restored checkpoint does not name it.
    uuid: Option<String>,
    columns: ColumnIds,
    /// See [`ColumnMatcher::prefers_names`].
    prefers_names: bool,
    /// The sink has no table yet, or the user has chosen another one. Only then is a missing table created.
    takes_new_table: bool,
    /// The binding that a savepoint has for the table at this address, with that table's UUID, until the table is found.
    saved: Option<(String, ColumnIds)>,
    /// The losses that the writer has gone past, so that a reload does not count them again.
    accepted: Vec<Loss>,
}

fn address_crc(options: &IcebergOptions) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(options.location().as_bytes());
    crc.sum()
}

impl TableOpener {
    pub(super) fn new(options: Arc<IcebergOptions>, restored: Option<&RestoredSink>) -> Result<Self> {
        let is_updated = restored.is_some_and(|restored| restored.is_updated);
        let mut opener = Self {
            options,
            checkpoint: 0,
            uuid: None,
            columns: ColumnIds::new(),
            prefers_names: is_updated,
            takes_new_table: restored.is_none(),
            saved: None,
            accepted: Vec::new(),
        };
        let committables = restored
            .into_iter()
            .flat_map(|restored| restored.committables.iter());
        let Some(newest) =
            committables.max_by_key(|committable| (committable.subtask == 0, committable.checkpoint))
        else {
            let states = restored.into_iter().flat_map(|restored| restored.states.iter());
            for state in states.filter(|state| !state.is_empty()) {
                let saved = PreparedIcebergFiles::read(state)?;
                if let Some(binding) = saved.binding
                    && binding.address_crc == address_crc(&opener.options)
                {
                    opener.saved = Some((saved.table_uuid, binding.columns));
                }
            }
            return Ok(opener);
        };
        let prepared = PreparedIcebergFiles::read(&newest.data)?;
        // Without a binding, the former address is unknown.
        let binding = prepared.binding.as_ref();
        let has_moved =
            is_updated && binding.is_none_or(|binding| binding.address_crc != address_crc(&opener.options));
        opener.takes_new_table = has_moved || opener.options.skips_lost(prepared.checkpoint);
        opener.checkpoint = prepared.checkpoint;
        opener.uuid = Some(prepared.table_uuid);
        opener.columns = prepared
            .binding
            .map(|binding| binding.columns)
            .unwrap_or_default();
        Ok(opener)
    }

    pub(super) fn binding(&self) -> TableBinding {
        TableBinding {
            address_crc: address_crc(&self.options),
            columns: self.columns.clone(),
        }
    }

    /// Loads the table, after adding the partition spec of the job's deletes if that is missing.
    pub(super) fn open(&mut self, context: &SinkContext) -> Result<(LoadedTable, TableLayout)> {
        let options = self.options.clone();
        let catalog = catalog::open(&options)?;
        if self.takes_new_table && catalog.load()?.is_none() {
            crate::ddl::create(&*catalog, &options, &BTreeMap::new(), &BTreeMap::new())?;
        }
        let mut table = catalog.load_existing()?;
        let mut layout = self.layout(&table, context)?;
        if layout.is_none() {
            add_global_spec(&*catalog)?;
            table = catalog.load_existing()?;
            layout = self.layout(&table, context)?;
        }
        let layout = layout.ok_or_else(IcebergError::missing_global_spec)?;
        if context.subtask == 0 {
            report_history(&options, &table, &context.warnings);
            for loss in lost_references(&options, &table) {
                self.block_unless_accepted(loss, context)?;
            }
            if let Err(error) = catalog.release_abandoned_locks(&table, context.clock.now_ms()) {
                tracing::warn!(table = options.spec.name, %error, "cannot release abandoned locks of an Iceberg table");
            }
        }
        Ok((table, layout))
    }

    /// As [`TableLayout::new`]. The first layout decides which table and which columns the later ones have.
    fn layout(&mut self, table: &LoadedTable, context: &SinkContext) -> Result<Option<TableLayout>> {
        let uuid = table.metadata.uuid().to_string();
        let mut matcher = ColumnMatcher {
            prefers_names: self.prefers_names,
            ..ColumnMatcher::default()
        };
        let has_unknown_binding = self.uuid.is_none() && self.prefers_names && self.saved.is_none();
        if let Some((saved_uuid, columns)) = self.saved.clone() {
            if saved_uuid == uuid {
                matcher.former = columns;
            } else {
                let message = "the table was dropped and created again, or replaced by another one, after the job's \
                               savepoint: restore the former table, or submit the job without the savepoint. If the job goes \
                               on, it writes only the later rows";
                self.block_unless_accepted(Loss::new(REPLACED, &uuid, message), context)?;
            }
        } else if has_unknown_binding {
            matcher.former = former_ids(&table.metadata);
        } else if self.uuid.as_ref().is_none_or(|known| *known == uuid) {
            matcher.former.clone_from(&self.columns);
        } else if !self.takes_new_table {
            return Err(IcebergError::replaced(self.checkpoint));
        }
        table.require_mounted()?;
        branch_head(&self.options, table)?;
        let stored = table.metadata.current_schema().as_struct();
        let columns = matcher.columns(self.options.spec.schema.fields(), stored, "")?;
        let Some(layout) = TableLayout::new(&self.options, table, columns)? else {
            return Ok(None);
        };
        for loss in column_losses(&table.metadata, &matcher) {
            self.block_unless_accepted(loss, context)?;
        }
        if context.subtask == 0 && has_unknown_binding && !has_commits(&table.metadata) {
            let what = "Iceberg tables that have no rows from before the job's savepoint";
            context.warnings.report(what, 1, || {
                format!(
                    "'{}' was replaced, unless the savepoint's job had written nothing",
                    self.options.spec.name
                )
            });
        }
        self.saved = None;
        self.uuid = Some(uuid);
        self.columns = matcher.found;
        self.prefers_names = false;
        self.takes_new_table = false;
        Ok(Some(layout))
    }

    fn block_unless_accepted(&mut self, loss: Loss, context: &SinkContext) -> Result<()> {
        if !self.accepted.contains(&loss) {
            context
                .warnings
                .block_unless_accepted(&loss)
                .map_err(IcebergError::unaccepted)?;
            self.accepted.push(loss);
        }
        Ok(())
    }
}

/// The declared columns whose values would go to another column than before, or to none.
fn column_losses(table: &TableMetadata, matcher: &ColumnMatcher) -> Vec<Loss> {
    let occurrence = |paths: &[String]| {
        let ids = paths.iter().filter_map(|path| matcher.found.get(path));
        ids.fold(table.uuid().to_string(), |text, id| format!("{text} {id}"))
    };
    let mut losses = Vec::new();
    if !matcher.rematched.is_empty() {
        let message = format!(
            "the column '{}' that the job has written was renamed, and another column has its name now: give it its new name \
             in the script. If the job goes on, it writes to the column that has the name now",
            matcher.rematched.join("', '")
        );
        losses.push(Loss::new(REMATCHED, &occurrence(&matcher.rematched), message));
    }
    if !matcher.dropped.is_empty() {
        let message = format!(
            "the column '{}' was dropped from the table: remove it from the script, or add it to the table again, and run \
             `holdfast update`. If the job goes on, its values are not stored",
            matcher.dropped.join("', '")
        );
        losses.push(Loss::new(DROPPED, &occurrence(&matcher.dropped), message));
    }
    losses
}
