//! What a source has emitted since its last truncate event. A sink's table is emptied only if it has exactly those rows. Pure.
//!
//! An event is applied only if one subtask reads all rows, but a rescale can change which. So every subtask restores the tally
//! with the highest revision, and stores it again.

use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use holdfast_base::key_hash;
use holdfast_dataflow::connector::{ConnectorError, RowKind, SplitState};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{KeyChecksum, WrittenRows};
use holdfast_dataflow::truncate_events::TruncateEvents;
use std::sync::Arc;

/// Precedes the subtask in a tally's split id. The ids of files are relative paths, and a topic has no slash.
const SPLIT_PREFIX: &str = "/truncate-tally-";
/// A position is `VERSION REVISION COUNT SUM`, and a line for each of [`TruncateEvents::tables`].
const VERSION: &str = "1";

pub(super) struct RowTally {
    pub(super) events: Arc<TruncateEvents>,
    /// The columns of the primary key that [`KeyChecksum`] covers.
    hashed: Vec<usize>,
    /// Grows with each change.
    revision: u64,
    /// Insertions minus deletions.
    count: i64,
    sum: u64,
}

impl RowTally {
    pub(super) fn is_in(split: &SplitState) -> bool {
        split.split_id.starts_with(SPLIT_PREFIX)
    }

    /// The newest of the stored tallies, or an empty one.
    pub(super) fn restore(
        table: &TableSpec,
        stored: &[SplitState],
        events: Arc<TruncateEvents>,
    ) -> Result<Self, ConnectorError> {
        let is_hashed = |column: &usize| {
            !table.metadata.contains_key(column)
                && KeyChecksum::covers(table.schema.field(*column).data_type())
        };
        let mut tally = Self {
            events,
            hashed: table.primary_key.iter().copied().filter(is_hashed).collect(),
            revision: 0,
            count: 0,
            sum: 0,
        };
        for split in stored {
            tally.merge(&split.position).ok_or_else(|| {
                ConnectorError::conflict(format!(
                    "table '{}': the checkpoint's tally of rows is corrupt, or of a newer release",
                    table.name
                ))
            })?;
        }
        Ok(tally)
    }

    fn merge(&mut self, position: &[u8]) -> Option<()> {
        let mut lines = std::str::from_utf8(position).ok()?.split('\n');
        let fields: Vec<&str> = lines.next()?.split(' ').collect();
        let [VERSION, revision, count, sum] = fields[..] else {
            return None;
        };
        let revision: u64 = revision.parse().ok()?;
        if revision > self.revision {
            self.revision = revision;
            self.count = count.parse().ok()?;
            self.sum = sum.parse().ok()?;
        }
        for name in lines {
            self.events.note_table(name);
        }
        Some(())
    }

    /// `None` until a subtask has emitted something.
    pub(super) fn to_split(&self, subtask: u32) -> Option<SplitState> {
        let mut text = format!("{VERSION} {} {} {}", self.revision, self.count, self.sum);
        for name in self.events.tables() {
            text.push('\n');
            text.push_str(&name.replace('\n', " "));
        }
        (self.revision > 0).then(|| SplitState {
            split_id: format!("{SPLIT_PREFIX}{subtask}"),
            position: text.into_bytes(),
            finished: true,
        })
    }

    /// Notes a batch that no sink will be compared with.
    pub(super) fn touch(&mut self) {
        self.revision += 1;
    }

    /// Counts a batch. An update keeps its key, because formats emit the change of a key as a deletion and an insertion.
    pub(super) fn add(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.touch();
        let failed = |error| ConnectorError::data(format!("failed to hash a row's key: {error}"));
        let options = FormatOptions::new();
        let columns = self.hashed.iter();
        let formatters: Vec<ArrayFormatter<'_>> = columns
            .map(|column| ArrayFormatter::try_new(rows.column(*column), &options))
            .collect::<Result<_, _>>()
            .map_err(failed)?;
        let mut texts = vec![String::new(); formatters.len()];
        for (row, kind) in kinds.iter().enumerate() {
            let sign: i64 = match kind {
                RowKind::Insert => 1,
                RowKind::Delete => -1,
                RowKind::UpdateBefore | RowKind::UpdateAfter => continue,
            };
            for (text, formatter) in texts.iter_mut().zip(&formatters) {
                text.clear();
                formatter.value(row).write(text).map_err(failed)?;
            }
            let hash = key_hash::of(texts.iter().map(|text| Some(text.as_bytes())));
            self.count += sign;
            self.sum = self.sum.wrapping_add(hash.wrapping_mul(sign.cast_unsigned()));
        }
        Ok(())
    }

    /// The rows that the sinks must have.
    pub(super) fn written(&self) -> WrittenRows {
        WrittenRows {
            count: u64::try_from(self.count).unwrap_or(0),
            keys: (!self.hashed.is_empty()).then(|| KeyChecksum {
                columns: self.hashed.clone(),
                sum: self.sum,
            }),
        }
    }

    /// Counts from zero again.
    pub(super) fn clear(&mut self) {
        self.touch();
        self.count = 0;
        self.sum = 0;
    }
}
