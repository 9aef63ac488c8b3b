//! Applies a foreign key's action to the rows that the job has, by the parent's key (docs/internals/adr/0108).
//!
//! State gets the cascade as a marker. A sink without state applies it to its table at once, and the source applies it to the
//! rows that the sink may not have written yet (`recent.rs`). Any other cascade is a gap.

use super::chunk::ChunkCascade;
use super::database::{CdcDatabase, CdcHost};
use super::error::{CdcError, CdcResult};
use super::feed::TableFeed;
use super::follower::CdcFollower;
use super::gap::LogGap;
use super::log::{ChangeLog, LogKind, UnloggedEffect};
use super::merger::TableMerger;
use super::position::LogPosition;
use super::recent::RecentEvent;
use super::rows::KeptRow;
use super::shape::SourceTableName;
use super::subscription::CdcDelivery;
use holdfast_dataflow::cascade::{
    CascadeAction, CascadeBatch, ForeignKeyColumns, ReferencedKey, RowCascade, SinkCascade, is_key_type,
};
use holdfast_dataflow::connector::{ConnectorErrorKind, RowKind};

/// What one statement's changes of parents have done to a table through one foreign key.
pub(crate) struct LoggedCascade {
    pub table: SourceTableName,
    /// A single column stands in both places.
    pub columns: [String; 2],
    /// The foreign key's other columns. It reaches no row that has NULL in one of them.
    pub required: Vec<String>,
    /// In their order.
    pub changes: Vec<(ReferencedKey, CascadeAction)>,
    /// Begins with "when".
    pub cause: String,
}

impl LoggedCascade {
    fn has_action(&self, action: CascadeAction) -> bool {
        self.changes.iter().any(|(_, own)| *own == action)
    }

    /// The columns whose values it changes.
    fn updated_columns(&self) -> impl Iterator<Item = &String> {
        let is_updated = |place: &usize| {
            self.changes.iter().any(|(old, action)| match action {
                CascadeAction::Delete => false,
                CascadeAction::SetNull => true,
                CascadeAction::Set(new) => new[*place] != old[*place],
            })
        };
        (0..self.columns.len())
            .filter(is_updated)
            .map(|place| &self.columns[place])
    }

    /// What it is to a job that cannot apply it.
    fn effects(&self) -> Vec<UnloggedEffect> {
        let updates = self
            .updated_columns()
            .cloned()
            .map(UnloggedEffect::CascadedValues);
        let deletion = (self.has_action(CascadeAction::Delete)).then_some(UnloggedEffect::CascadedDeletion);
        updates.chain(deletion).collect()
    }
}

/// Continues a sentence whose subject is the table.
pub(crate) fn describe_cascade(effect: &UnloggedEffect, cause: &str) -> String {
    match effect {
        UnloggedEffect::CascadedValues(column) => {
            format!("may have got other values in its column '{column}' {cause}")
        }
        _ => format!("may have lost rows {cause}"),
    }
}

/// Cascades that the position has passed, and the next flush applies. No row is pending meanwhile.
pub(super) struct PendingCascades {
    batch: CascadeBatch,
    table: SourceTableName,
    /// For a sink that refuses them.
    gap: LogGap,
    how: String,
    /// Whether they change the keys of rows.
    moves_rows: bool,
}

/// How a job applies a cascade.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CascadeWay {
    /// Its state and its sinks find the rows.
    Routes { moves_rows: bool },
    /// The foreign key is the table's key, so the source knows the row.
    DeleteByKey,
}

/// The indexes of the foreign key's columns among those that the job reads, and how it applies the cascade. `None` if it cannot.
fn plan<K: LogKind>(
    merger: &TableMerger<'_, K>,
    cascade: &LoggedCascade,
) -> Option<(ForeignKeyColumns, CascadeWay)> {
    let (feed, table) = (&merger.feed, &merger.feed.table);
    let read = [
        table.read_index(&cascade.columns[0])?,
        table.read_index(&cascade.columns[1])?,
    ];
    let field = |read: usize| table.schema.field(table.columns[read].field);
    let is_never_null = |name: &String| {
        (table.read_index(name)).is_some_and(|read| table.columns[read].is_key || !field(read).is_nullable())
    };
    let sets_null = cascade.has_action(CascadeAction::SetNull);
    let fits =
        |read: &usize| is_key_type(field(*read).data_type()) && (field(*read).is_nullable() || !sets_null);
    // Neither state nor a sink knows from which of several tables a row is.
    let is_possible = feed
        .position
        .tables
        .iter()
        .chain(feed.shapes.keys())
        .all(|own| *own == cascade.table)
        && table.skipped_operations.iter().all(|letter| *letter == b't')
        && read.iter().all(fits)
        && cascade.required.iter().all(is_never_null);
    if !is_possible {
        return None;
    }
    let deletes = cascade.has_action(CascadeAction::Delete);
    let moves_rows = cascade
        .updated_columns()
        .any(|column| table.has_key_column(column));
    // Such a row could move into the part of the table that the snapshot has passed.
    let chunk_key = merger.cursor.iter().flat_map(|cursor| &cursor.query.shape.key);
    let mut ordering = chunk_key.map(|column| column.name.to_lowercase());
    let reorders_rows = ordering.any(|own| {
        cascade
            .updated_columns()
            .any(|column| column.to_lowercase() == own)
    });
    let is_carried = feed.subscription.cascade_routes.as_ref().is_some_and(|routes| {
        // The state of the new key is that of another subtask.
        routes.carry(read.map(|read| table.columns[read].field), !deletes)
            && (routes.state.is_empty() || !moves_rows)
    });
    let mut columns = table.columns.iter().enumerate();
    let is_key = columns.all(|(index, column)| column.is_key == read.contains(&index));
    let deletes_by_key = deletes && is_key && feed.deletes_by_key();
    // State would warn of the deletion of an unknown key, if the parent had no child.
    let prefers_key = deletes_by_key && feed.has_cascaded_sinks();
    if is_carried && !reorders_rows && !prefers_key {
        return Some((read, CascadeWay::Routes { moves_rows }));
    }
    deletes_by_key.then_some((read, CascadeWay::DeleteByKey))
}

/// The cascades of the script's table with this index.
pub(super) struct CascadeRun<'f, 'a, D: CdcDatabase, H> {
    pub follower: &'f mut CdcFollower<'a, D, H>,
    pub index: usize,
}

impl<'a, D: CdcDatabase, H: CdcHost<D::Position>> CascadeRun<'_, 'a, D, H> {
    fn merger(&mut self) -> &mut TableMerger<'a, D> {
        &mut self.follower.mergers[self.index]
    }

    /// Takes the log's next event.
    pub(super) async fn take(
        mut self,
        cascade: &LoggedCascade,
        transaction: D::Transaction,
    ) -> CdcResult<()> {
        let table = self.merger().feed.table.clone();
        if !table.matches(&cascade.table) {
            return Ok(());
        }
        self.merger().note_dropped(transaction);
        if self.merger().cascades.is_none() {
            self.follower.flush().await?;
        }
        let effects = cascade.effects();
        let worst = effects.iter().max_by_key(|effect| effect.gap(&table));
        let gap =
            worst.and_then(|effect| Some((effect.gap(&table)?, describe_cascade(effect, &cascade.cause))));
        let Some(((read, way), (gap, how))) = plan(self.merger(), cascade).zip(gap) else {
            return self.take_as_gap(cascade, transaction).await;
        };
        let columns = read.map(|read| table.columns[read].field);
        for (referenced, action) in cascade.changes.iter().copied() {
            let change = RowCascade {
                columns,
                referenced,
                action,
            };
            match way {
                _ if !self.merger().is_next_cascade_new() => {}
                CascadeWay::DeleteByKey => self.delete_by_key(read, referenced).await?,
                CascadeWay::Routes { moves_rows } => {
                    let pending = self.merger().cascades.as_mut();
                    if !pending.is_some_and(|own| own.moves_rows == moves_rows && own.batch.try_add(change)) {
                        if self.merger().cascades.is_some() {
                            self.follower.flush().await?;
                        }
                        let mut batch = CascadeBatch::new(columns);
                        batch.try_add(change);
                        self.merger().cascades = Some(PendingCascades {
                            batch,
                            table: cascade.table.clone(),
                            gap,
                            how: how.clone(),
                            moves_rows,
                        });
                    }
                }
            }
            self.merger().count_cascades(1);
        }
        if let Some(cursor) = &mut self.merger().cursor
            && cursor.query.shape.name == cascade.table
            && cursor.withheld.is_some()
        {
            cursor.cascades.push(ChunkCascade {
                columns: read,
                parents: cascade
                    .changes
                    .iter()
                    .map(|(referenced, _)| *referenced)
                    .collect(),
                transaction,
            });
        }
        Ok(())
    }

    async fn take_as_gap(&mut self, cascade: &LoggedCascade, transaction: D::Transaction) -> CdcResult<()> {
        if self.merger().cascades.is_some() {
            self.follower.flush().await?;
        }
        let merger = self.merger();
        merger.count_cascades(cascade.changes.len() as u64);
        // A position from amid this transaction is after the gap only if it is after all of the statement's cascades.
        if merger.is_last_cascade_new() {
            for effect in cascade.effects() {
                let how = describe_cascade(&effect, &cascade.cause);
                merger.on_unlogged(&cascade.table, &effect, &how, transaction)?;
            }
        }
        Ok(())
    }

    async fn delete_by_key(&mut self, read: ForeignKeyColumns, referenced: ReferencedKey) -> CdcResult<()> {
        if self.merger().is_full() || self.merger().cascades.is_some() {
            self.follower.flush().await?;
        }
        let merger = self.merger();
        let mut row = KeptRow::of_nulls(&merger.feed.table);
        for (column, value) in read.into_iter().zip(referenced) {
            row.values[column] = Some(value.to_string().into_bytes());
        }
        merger.pending.push_kept(&row, Some(RowKind::Delete));
        // The parent may have had no child. So the number of rows stays as an upper bound, and the checksum is unknown.
        merger.feed.position.checksums = None;
        Ok(())
    }

    /// Applies the pending cascades, and delivers the position after them.
    pub(super) async fn apply(mut self) -> CdcResult<()> {
        let Some(pending) = self.merger().cascades.take() else {
            return Ok(());
        };
        let feed = &self.merger().feed;
        let may_have_written = feed.position.has_rows || feed.subscription.is_restored;
        let is_in_sinks = feed.has_cascaded_sinks() && may_have_written;
        // Neither can be repeated after later rows are written.
        let is_fenced = is_in_sinks && (pending.moves_rows || !feed.position.owns_sinks);
        if is_in_sinks {
            self.apply_to_sinks(&pending, is_fenced).await?;
        }
        let boundary = self.follower.log.as_ref().map(|(log, _)| log.position());
        let merger = self.merger();
        let routes = merger.feed.subscription.cascade_routes.as_ref();
        merger.state_cascades = routes.and_then(|routes| routes.for_state(&pending.batch));
        if let Some(boundary) = boundary {
            merger.advance(boundary);
        }
        if is_in_sinks {
            let recent = &mut merger.feed.subscription.recent;
            recent.push(RecentEvent::Cascade(pending.batch));
        }
        self.follower.deliver(self.index, true).await?;
        if is_fenced {
            self.await_checkpoint(&pending.table).await?;
        }
        Ok(())
    }

    async fn await_checkpoint(&mut self, name: &SourceTableName) -> CdcResult<()> {
        let event = format!("{name} was reached by a cascade");
        self.follower.await_checkpoint(self.index, &event).await
    }

    async fn apply_to_sinks(&mut self, pending: &PendingCascades, is_fenced: bool) -> CdcResult<()> {
        let (host, index) = (self.follower.host, self.index);
        let recent = &mut self.merger().feed.subscription.recent;
        recent.expire(host.status(index));
        if recent.obstructs(&pending.batch) || is_fenced && !recent.is_empty() {
            self.await_checkpoint(&pending.table).await?;
        }
        let feed = &mut self.merger().feed;
        let request = SinkCascade {
            batch: pending.batch.clone(),
            hashed: feed
                .table
                .hashed_columns()
                .map(|(_, column)| column.field)
                .collect(),
            rows_max: (!feed.position.owns_sinks).then(|| rows_max(feed)),
        };
        let mut deleted = match host.cascade_sinks(index, request).await {
            Ok(deleted) => deleted,
            Err(error) if error.kind == ConnectorErrorKind::Io => {
                return Err(CdcError::transient(format!(
                    "a cascade has failed in a sink: {error}"
                )));
            }
            Err(error) => {
                let evidence = format!("cannot be followed by its sink ({error}): it ");
                return feed.diverge_by(&pending.table, pending.gap, &evidence, &pending.how);
            }
        };
        feed.position.owns_sinks = true;
        let recent = &feed.subscription.recent;
        let changes = recent.changes(&pending.batch);
        let changes =
            changes.map_err(|error| CdcError::permanent(format!("table '{}': {error}", feed.table.name)))?;
        recent.remove_recent(&mut deleted);
        for batch in changes {
            deleted.extend(batch.key_hashes.iter().filter(|_| pending.batch.deletes()));
            // A restart from here repeats the cascade.
            let delivery = CdcDelivery {
                rows: Some((batch.rows.clone(), batch.kinds.clone())),
                marker: None,
                cascades: None,
                position: feed.subscription.position.clone(),
                complete_to_ms: 0,
            };
            feed.subscription.recent.push(RecentEvent::Rows(batch));
            feed.subscription.has_delivered_rows = true;
            host.deliver(index, delivery).await;
            feed.subscription.recent.count_delivery();
        }
        feed.subtract_keys(&deleted);
        Ok(())
    }
}

/// The most rows that a sink has if only this job has written it.
fn rows_max<L: LogPosition>(feed: &TableFeed<'_, L>) -> u64 {
    let expected = feed.position.expected_rows.as_ref().map(|rows| rows.count);
    let count = expected.max(feed.position.row_count).unwrap_or_default();
    u64::try_from(count).unwrap_or_default()
}
