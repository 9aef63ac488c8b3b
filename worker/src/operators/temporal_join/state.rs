//! The state of one key of a temporal join: its versions, and the left rows that wait for the watermark.

use crate::operators::conversions::RowConversion;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{SmallBytes, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::logged::{LoggedTree, StoredItem};
use holdfast_dataflow::rows::RowKind;

/// A kind is stored as its index here.
const KINDS: [RowKind; 4] = [
    RowKind::Insert,
    RowKind::UpdateBefore,
    RowKind::UpdateAfter,
    RowKind::Delete,
];

/// A row of either side. A version of the kind `-D` has no values: the key has no row from its time on.
#[derive(Clone)]
pub struct TimedRow {
    pub time_ms: i64,
    pub kind: RowKind,
    pub values: SmallBytes,
}

impl StoredItem for TimedRow {
    fn heap_bytes(&self) -> usize {
        self.values.heap_bytes()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.i64(self.time_ms);
        let kind = KINDS.iter().position(|kind| *kind == self.kind);
        out.u8(kind.unwrap_or_default() as u8);
        out.bytes(&self.values);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let time_ms = from.i64()?;
        let kind = KINDS.get(usize::from(from.u8()?));
        Ok(Self {
            time_ms,
            kind: *kind.ok_or_else(|| StateError::Corrupt("a stored row has an unknown kind".to_owned()))?,
            values: SmallBytes::from_slice(from.bytes()?),
        })
    }
}

/// Rows by time, and then by arrival.
type RowsByTime = LoggedTree<TimedRow>;

/// How many rows are of this time or earlier.
fn count_until(rows: &RowsByTime, time_ms: i64) -> usize {
    rows.partition_point(|row| row.time_ms <= time_ms)
}

fn convert_rows(
    rows: &mut RowsByTime,
    conversion: &RowConversion,
    has_values: fn(&TimedRow) -> bool,
) -> Result<(), StateError> {
    let stored = std::mem::take(rows);
    for row in stored.iter() {
        let mut row = row.clone();
        if has_values(&row) {
            row.values = SmallBytes::from_slice(&conversion.convert(&row.values)?);
        }
        rows.push(row);
    }
    Ok(())
}

/// The state of one key.
#[derive(Clone, Default)]
pub struct KeyHistory {
    waiting: RowsByTime,
    /// No two have the same time.
    versions: RowsByTime,
    /// Whether versions before the first one have been cleaned up.
    is_pruned: bool,
}

impl KeyHistory {
    /// Adds a left row. Those of one time keep their order, so a retraction follows its row.
    pub fn push_waiting(&mut self, row: TimedRow) {
        let index = count_until(&self.waiting, row.time_ms);
        self.waiting.insert(index, row);
    }

    /// Takes the first left row, if the watermark has reached it.
    pub fn pop_due(&mut self, watermark_ms: i64) -> Option<TimedRow> {
        self.has_due_row(watermark_ms).then(|| self.waiting.remove(0))
    }

    fn has_due_row(&self, watermark_ms: i64) -> bool {
        self.waiting.get(0).is_some_and(|row| row.time_ms <= watermark_ms)
    }

    /// Adds a version. It replaces one of the same time.
    pub fn put_version(&mut self, version: TimedRow) {
        let mut index = count_until(&self.versions, version.time_ms);
        if index > 0
            && self
                .versions
                .get(index - 1)
                .is_some_and(|known| known.time_ms == version.time_ms)
        {
            index -= 1;
            self.versions.remove(index);
        }
        self.versions.insert(index, version);
    }

    /// Applies a `-D` or a `-U` of the versioned table.
    ///
    /// A delete ends the newest version at its own time. Without a later time of its own, it replaces that version, as in
    /// Flink. A `-U` counts only if it has a later time: one with its old row's time belongs to an update, and that row stays
    /// valid until the new one's time.
    pub fn retract_version(&mut self, kind: RowKind, time_ms: Option<i64>) {
        let newest_ms = self.versions.last().map(|newest| newest.time_ms);
        if kind == RowKind::UpdateBefore && time_ms <= newest_ms {
            return;
        }
        if let Some(time_ms) = time_ms.max(newest_ms) {
            self.put_version(TimedRow {
                time_ms,
                kind: RowKind::Delete,
                values: SmallBytes::default(),
            });
        }
    }

    /// The values of the version that was valid at a time.
    pub fn version_at(&self, time_ms: i64) -> Option<&[u8]> {
        let version = self
            .versions
            .get(count_until(&self.versions, time_ms).checked_sub(1)?)?;
        version.kind.is_accumulate().then_some(&version.values[..])
    }

    /// Whether the version of a time may have been cleaned up.
    pub fn may_have_lost(&self, time_ms: i64) -> bool {
        self.is_pruned && count_until(&self.versions, time_ms) == 0
    }

    /// Drops the versions that no row at the watermark or after it can see, unless due rows are still to be joined.
    pub fn prune(&mut self, watermark_ms: i64) {
        while !self.has_due_row(watermark_ms)
            && self
                .first_version_ends_ms()
                .is_some_and(|end_ms| end_ms <= watermark_ms)
        {
            self.versions.remove(0);
            self.is_pruned = true;
        }
    }

    /// When the first version is no longer needed.
    fn first_version_ends_ms(&self) -> Option<i64> {
        let first = self.versions.get(0)?;
        let last_needed = if first.kind.is_accumulate() {
            self.versions.get(1)?
        } else {
            first
        };
        Some(last_needed.time_ms)
    }

    /// The values of the waiting rows (side 0) or of the versions (side 1).
    pub fn stored(&self, side: usize) -> impl Iterator<Item = &[u8]> {
        let rows = [&self.waiting, &self.versions][side].iter();
        rows.filter(move |row| side == 0 || row.kind.is_accumulate())
            .map(|row| &row.values[..])
    }

    /// Gives the rows of both sides the columns of the current layout.
    pub fn convert(
        &mut self,
        conversions: &[Vec<RowConversion>; 2],
        version: usize,
    ) -> Result<(), StateError> {
        convert_rows(&mut self.waiting, &conversions[0][version], |_| true)?;
        convert_rows(&mut self.versions, &conversions[1][version], |row| {
            row.kind.is_accumulate()
        })
    }
}

impl StateValue for KeyHistory {
    const MAY_OUTLIVE_TTL: bool = true;

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.versions.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.waiting.heap_bytes() + self.versions.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        let first_row_ms = self.waiting.get(0).map(|row| row.time_ms);
        first_row_ms.into_iter().chain(self.first_version_ends_ms()).min()
    }

    fn outlives_ttl(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u8(u8::from(self.is_pruned));
        self.waiting.encode(out);
        self.versions.encode(out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            is_pruned: from.u8()? != 0,
            waiting: RowsByTime::decode(from)?,
            versions: RowsByTime::decode(from)?,
        })
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

impl Incremental for KeyHistory {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        out.u8(u8::from(self.is_pruned));
        self.waiting.encode_changes(out);
        self.versions.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.is_pruned = from.u8()? != 0;
        self.waiting.apply_changes(from)?;
        self.versions.apply_changes(from)
    }
}
