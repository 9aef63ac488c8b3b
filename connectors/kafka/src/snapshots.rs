//! Notices that Debezium sends a snapshot again. It then has no delete for the rows that have gone meanwhile, so state is swept,
//! or the job blocks (docs/internals/adr/0099). Pure.

use crate::loss_numbers::{first_unaccepted, occurrence};
use crate::position::TopicPartition;
use crate::source::SourceConfig;
use holdfast_base::snapshot_rows::{REPEATED_SNAPSHOTS, repeated_snapshot_loss};
use holdfast_dataflow::connector::{ConnectorError, SourceContext, SplitState};
use holdfast_dataflow::loss::Loss;
use holdfast_formats::{SnapshotPart, SnapshotRow};
use holdfast_kafka_client::KafkaRecord;
use std::collections::BTreeSet;

pub(super) const DAY_MS: u64 = 24 * 3600 * 1000;
/// Follows a partition's name in the id of the split that stores its [`OtherTables`]. No partition's name ends with it.
const OTHER_TABLES_SUFFIX: &str = " tables";

/// `scan.snapshot.missing-rows`. Debezium marks a snapshot with a filter as it marks one of the whole table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingRows {
    /// A row that the snapshot does not have is a loss.
    Block,
    /// Snapshots have the whole table.
    Delete,
    /// They may be partial, and the topic has all deletes.
    Keep,
}

/// What a partition's last record was. Positions store the numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum SnapshotPhase {
    /// None is known.
    #[default]
    Unread = 0,
    /// A row of a snapshot, but not its last.
    Within = 1,
    /// A change, or a snapshot's last row.
    After = 2,
}

impl SnapshotPhase {
    pub(super) fn of_code(code: u8) -> Option<Self> {
        [Self::Unread, Self::Within, Self::After]
            .into_iter()
            .find(|phase| *phase as u8 == code)
    }
}

/// What a record shows about the snapshots of its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SnapshotEvent {
    /// A marked snapshot begins after earlier rows.
    Repeated { is_first_row: bool },
    /// A row of a snapshot that may be partial follows a change.
    Overlaps,
    /// The snapshot of a sweep has no last row.
    Interrupted,
}

/// What the reader does with a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotStep {
    Emit,
    /// It first emits the earlier rows, and calls [`SnapshotHistory::begin_sweep`]. Then it takes the record again.
    BeginSweep,
}

/// The tables of which a partition has had snapshot rows, apart from [`SnapshotHistory::table`], such as further shards.
#[derive(Debug, Default)]
pub(super) struct OtherTables(BTreeSet<u32>);

impl OtherTables {
    /// Whether a checkpoint's split stores them, and is no partition.
    pub(super) fn is_stored_in(split: &SplitState) -> bool {
        split.split_id.ends_with(OTHER_TABLES_SUFFIX)
    }

    pub(super) fn restore(topic_partition: &TopicPartition, restored: &[SplitState]) -> Self {
        let id = Self::split_id(topic_partition);
        let stored = restored.iter().filter(|split| split.split_id == id);
        let tables = stored.flat_map(|split| split.position.as_chunks::<4>().0);
        Self(tables.copied().map(u32::from_le_bytes).collect())
    }

    /// `None` if there are none.
    pub(super) fn to_split(&self, topic_partition: &TopicPartition) -> Option<SplitState> {
        (!self.0.is_empty()).then(|| SplitState {
            split_id: Self::split_id(topic_partition),
            position: self.0.iter().flat_map(|table| table.to_le_bytes()).collect(),
            finished: true,
        })
    }

    fn split_id(topic_partition: &TopicPartition) -> String {
        format!("{}{OTHER_TABLES_SUFFIX}", topic_partition.id())
    }
}

/// The snapshots that a partition has had.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SnapshotHistory {
    pub(super) phase: SnapshotPhase,
    /// [`SnapshotRow::table`] of the first snapshot. Of other tables, only the first rows are followed.
    pub(super) table: Option<u32>,
    /// Then changes of one table can come during the snapshot of another.
    pub(super) has_several_tables: bool,
    /// The [number](crate::loss_numbers) of the loss at the next repetition.
    pub(super) repetitions: u32,
    /// State has got the marker that begins a sweep, and not the one that ends it.
    pub(super) is_sweeping: bool,
}

impl SnapshotHistory {
    /// Takes the next record with rows, which is a change if it has no `row`. `may_sweep`: state has all rows of the table, and
    /// this partition has all its changes.
    ///
    /// # Errors
    /// At a loss.
    #[inline]
    pub(super) fn take(
        &mut self,
        row: Option<SnapshotRow>,
        other_tables: &mut OtherTables,
        may_sweep: bool,
        place: &RecordPlace<'_>,
    ) -> Result<SnapshotStep, ConnectorError> {
        if let Some(event) = self.event_of(row, other_tables)
            && self.handle(event, may_sweep, place)? == SnapshotStep::BeginSweep
        {
            return Ok(SnapshotStep::BeginSweep);
        }
        self.advance(row, other_tables);
        Ok(SnapshotStep::Emit)
    }

    /// The partition has read all records that it had when the attempt began, so no acceptance covers a further snapshot.
    pub(super) fn expire_acceptances(&mut self, table: &str, context: &SourceContext) {
        self.repetitions = first_unaccepted(REPEATED_SNAPSHOTS, table, self.repetitions, &context.warnings);
    }

    pub(super) fn begin_sweep(&mut self) {
        self.phase = SnapshotPhase::Unread;
        self.is_sweeping = true;
    }

    /// Whether the last row of a sweep's snapshot has been taken.
    pub(super) fn has_ended_sweep(self) -> bool {
        self.is_sweeping && self.phase == SnapshotPhase::After
    }

    fn is_followed(self, row: SnapshotRow) -> bool {
        self.table.is_none_or(|table| table == row.table)
    }

    #[inline]
    fn event_of(self, row: Option<SnapshotRow>, other_tables: &OtherTables) -> Option<SnapshotEvent> {
        use SnapshotPart::{First, Further, Last, Unmarked};
        if row.is_some_and(|row| row.part == First && other_tables.0.contains(&row.table)) {
            return Some(SnapshotEvent::Repeated { is_first_row: true });
        }
        let is_after = self.phase == SnapshotPhase::After;
        match row.filter(|row| self.is_followed(*row)).map(|row| row.part) {
            Some(First) if self.phase != SnapshotPhase::Unread => {
                Some(SnapshotEvent::Repeated { is_first_row: true })
            }
            // A lone last row is a table's only row, or a record that was sent twice. A sweep would then delete all others.
            Some(Further | Last) if is_after && !self.has_several_tables => {
                Some(SnapshotEvent::Repeated { is_first_row: false })
            }
            None | Some(Unmarked) if self.is_sweeping => Some(SnapshotEvent::Interrupted),
            Some(Unmarked) if is_after => Some(SnapshotEvent::Overlaps),
            _ => None,
        }
    }

    #[inline]
    fn advance(&mut self, row: Option<SnapshotRow>, other_tables: &mut OtherTables) {
        let Some(row) = row else {
            self.phase = SnapshotPhase::After;
            return;
        };
        if !self.is_followed(row) {
            self.has_several_tables = true;
            other_tables.0.insert(row.table);
            return;
        }
        self.table = Some(row.table);
        self.phase = match (row.part, self.phase) {
            (SnapshotPart::Last, _) | (SnapshotPart::Unmarked, SnapshotPhase::After) => SnapshotPhase::After,
            _ => SnapshotPhase::Within,
        };
    }

    #[cold]
    fn handle(
        &mut self,
        event: SnapshotEvent,
        may_sweep: bool,
        place: &RecordPlace<'_>,
    ) -> Result<SnapshotStep, ConnectorError> {
        let reading = place.reading;
        if reading.missing_rows == MissingRows::Keep && !reading.trusts_retractions {
            self.is_sweeping = false;
            return Ok(SnapshotStep::Emit);
        }
        let named_tables = reading
            .truncate_events
            .as_ref()
            .map_or(0, |events| events.tables().len());
        self.has_several_tables |= named_tables > 1;
        let is_at_beginning = event == SnapshotEvent::Repeated { is_first_row: true };
        // Only an earlier snapshot shows that state has no rows of another table, which a sweep would delete.
        let is_only_table = named_tables == 1 && self.table.is_some() && !self.has_several_tables;
        if is_at_beginning && may_sweep && is_only_table {
            return Ok(SnapshotStep::BeginSweep);
        }
        if event == SnapshotEvent::Overlaps && !reading.trusts_retractions {
            return Ok(SnapshotStep::Emit);
        }
        if place.is_newer_than_attempt {
            self.expire_acceptances(&reading.table, place.context);
        }
        // All partitions of a snapshot have the same occurrence. No row shows where an unmarked snapshot ends.
        let day = place.record.timestamp_ms / DAY_MS.cast_signed();
        let occurrence = match event {
            SnapshotEvent::Overlaps => format!("{} unmarked {day}", reading.table),
            _ => occurrence(&reading.table, self.repetitions),
        };
        let origin = place.topic_partition.origin(place.record.offset);
        let loss = match event {
            SnapshotEvent::Interrupted => {
                let message = format!(
                    "{origin} follows a repeated snapshot that has no last row, so rows that were deleted before it would stay \
                     in the result; accept this loss, and have the tool send a whole snapshot"
                );
                Loss::new(REPEATED_SNAPSHOTS, &occurrence, message)
            }
            SnapshotEvent::Repeated { .. } | SnapshotEvent::Overlaps => {
                repeated_snapshot_loss(&occurrence, &origin)
            }
        };
        place.context.warnings.block_unless_accepted(&loss)?;
        self.is_sweeping = false;
        // A tool sends the snapshots of all its tables in one go, and they share an acceptance.
        if event != SnapshotEvent::Overlaps && !self.has_several_tables {
            self.repetitions = self.repetitions.wrapping_add(1);
        }
        Ok(SnapshotStep::Emit)
    }
}

/// A record with its source.
pub(super) struct RecordPlace<'a> {
    pub(super) reading: &'a SourceConfig,
    pub(super) context: &'a SourceContext,
    pub(super) topic_partition: &'a TopicPartition,
    pub(super) record: &'a KafkaRecord<'a>,
    /// Whether the partition got the record after this attempt's first fetch.
    pub(super) is_newer_than_attempt: bool,
}
