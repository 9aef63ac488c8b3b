//! How the job reads the changes of one version of a database's table.

use super::error::{CdcError, CdcResult, START_AGAIN};
use super::feed::{TableFeed, missing_column};
use super::log::{BeforeImage, LogKind, LogShortfall, LoggedChange, LoggedTable, RowOperation};
use super::position::{CdcCatalog, LogPosition};
use super::rows::{ImageCell, RowImage, RowProjection};
use super::shape::find_column;
use super::table::CdcTable;
use super::zone::SourceZone;
use holdfast_dataflow::connector::{Changelog, RowKind};
use std::rc::Rc;

pub(super) struct TableRoute {
    pub logged: Rc<LoggedTable>,
    pub projection: RowProjection,
    /// Whether the job can retract a row by the columns of its replica identity.
    pub takes_identity: bool,
    pub table_id: Option<u32>,
}

impl TableRoute {
    /// `is_replaying` tells whether the change is older than the session, whose start has checked the table's columns.
    pub(super) fn new<L: LogPosition>(
        feed: &mut TableFeed<'_, L>,
        logged: &Rc<LoggedTable>,
        zone: &SourceZone,
        is_replaying: bool,
    ) -> CdcResult<Self> {
        let name = &logged.name;
        let projection = RowProjection::new(&feed.table, name, &logged.columns, zone);
        match projection.missing.first() {
            Some(column) if is_replaying => check_added_column(feed, logged, column)?,
            Some(column) => return Err(missing_column(&feed.table, name, column)),
            None => {}
        }
        feed.note_table(name);
        let is_logged = |index: &usize| logged.columns[*index].is_identity;
        Ok(Self {
            logged: logged.clone(),
            takes_identity: feed.table.retracts_by_key && projection.primary_key.iter().all(is_logged),
            table_id: feed.position.catalog.table_id(name),
            projection,
        })
    }

    /// The columns that the job reads and the row lacks.
    pub(super) fn absent_columns(&self, row: &RowImage) -> impl Iterator<Item = usize> {
        let columns = self.projection.columns();
        columns.filter(move |index| row.cells.get(*index) == Some(&ImageCell::Absent))
    }

    pub(super) fn check_values<K: LogKind>(&self, table: &CdcTable, row: &RowImage) -> CdcResult<()> {
        let Some(absent) = self.absent_columns(row).next() else {
            return Ok(());
        };
        let (name, column) = (&self.logged.name, &self.logged.columns[absent].name);
        let cause = K::advice(LogShortfall::AbsentValue, name);
        Err(CdcError::permanent(format!(
            "table '{}': the log lacks the value of column '{column}' in a change of {name}: {cause}; {START_AGAIN}",
            table.name
        )))
    }

    /// The kinds of the old and the new row.
    pub(super) fn kinds<T>(
        &self,
        table: &CdcTable,
        change: &LoggedChange<T>,
    ) -> (Option<RowKind>, Option<RowKind>) {
        let differs = |index: &usize| change.before.value(*index) != change.after.value(*index);
        match (change.operation, change.before_image) {
            _ if table.skipped_operations.contains(&(change.operation as u8)) => (None, None),
            (RowOperation::Insert, _) => (None, Some(RowKind::Insert)),
            (RowOperation::Delete, _) => (Some(RowKind::Delete), None),
            (_, BeforeImage::Omitted) => (None, Some(RowKind::UpdateAfter)),
            _ if self.projection.primary_key.iter().any(differs) => {
                (Some(RowKind::Delete), Some(RowKind::Insert))
            }
            (_, BeforeImage::Complete) if table.changelog != Changelog::Upsert => {
                (Some(RowKind::UpdateBefore), Some(RowKind::UpdateAfter))
            }
            _ => (None, Some(RowKind::UpdateAfter)),
        }
    }
}

/// A change is older than a column that the job reads. NULL is not its value if the column had another name then.
fn check_added_column<L: LogPosition>(
    feed: &mut TableFeed<'_, L>,
    logged: &LoggedTable,
    column: &str,
) -> CdcResult<()> {
    if feed.awaits_resnapshot() {
        return Ok(());
    }
    let name = &logged.name;
    let former = feed.shapes.get(name).and_then(|now| {
        let mut columns = logged.columns.iter();
        columns.find(|former| find_column(&now.columns, &former.name).is_none())
    });
    if let Some(former) = former {
        let how = format!(
            "was changed before it had the column '{column}', which may have been renamed from '{}'",
            former.name
        );
        return feed.diverge(name, feed.table.gap_in(column), &how);
    }
    feed.warn(
        "columns that are NULL in changes from before their table was altered",
        || format!("'{column}' of {name}"),
    );
    Ok(())
}
