//! Notices that Debezium sends a snapshot again, which is a loss (docs/internals/adr/0099). Pure.
//!
//! Files may hold the partitions of a topic, so the rows of one snapshot can come in any order, and between later changes. The
//! evidence is therefore what no order explains: a second first or last row, another position in the log, or an older change.

use super::position::FilePosition;
use bytes::Buf;
use holdfast_base::snapshot_rows::repeated_snapshot_loss;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use holdfast_dataflow::loss::Loss;
use holdfast_formats::{ChangeRun, SnapshotPart};

/// The split in which checkpoints keep a [`SeenSnapshots`]. The ids of files are relative paths.
pub(super) const SPLIT_ID: &str = "/snapshots";

/// The first byte of that split's position. Optional numbers are 0 for none.
const NOTHING: u8 = 0;
const CHANGES: u8 = 1;
const SNAPSHOT: u8 = 2;

/// What a table's files have had so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SeenSnapshots {
    Nothing,
    /// A job has read rows without recording this, as release 0.5.0 does.
    Unknown,
    /// Only rows without a mark. The time of the oldest is `None` if a message had none.
    Changes {
        oldest_ms: Option<i64>,
    },
    Snapshot(SeenSnapshot),
}

/// The snapshot that was read last. Those of other database tables are not followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SeenSnapshot {
    table: u32,
    log_position: Option<u32>,
    has_first: bool,
    has_last: bool,
    /// A change has followed one of its rows.
    has_changes: bool,
}

/// Why a row begins another snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repetition {
    /// The positions of both snapshots, sorted. The files of several partitions alternate between them.
    Positions([u32; 2]),
    /// Only the row's own place identifies the event.
    Row,
}

impl Repetition {
    /// The loss in the table with this name. `origin` names the row's file and line.
    pub(super) fn loss(self, table: &str, origin: &str) -> Loss {
        match self {
            Self::Positions([one, other]) => {
                repeated_snapshot_loss(&format!("{table} {one} {other}"), origin)
            }
            Self::Row => repeated_snapshot_loss(origin, origin),
        }
    }
}

impl SeenSnapshots {
    /// Takes the history out of a checkpoint's splits.
    pub(super) fn restore(splits: &mut Vec<SplitState>) -> Result<Self, ConnectorError> {
        if let Some(stored) = splits.extract_if(.., |split| split.split_id == SPLIT_ID).last() {
            return Self::decode(&stored.position).ok_or_else(|| {
                ConnectorError::conflict(format!(
                    "position of split '{SPLIT_ID}': it is corrupt, or of a newer release"
                ))
            });
        }
        let is_begun = |split: &SplitState| {
            FilePosition::decode(&split.split_id, &split.position).is_ok_and(|position| position.offset > 0)
        };
        Ok(match splits.iter().any(is_begun) {
            true => Self::Unknown,
            false => Self::Nothing,
        })
    }

    /// Takes the next rows.
    pub(super) fn take(&mut self, run: &ChangeRun) -> Option<Repetition> {
        let Some(row) = run.snapshot_row else {
            match self {
                Self::Nothing => {
                    *self = Self::Changes {
                        oldest_ms: run.time_ms,
                    }
                }
                Self::Unknown => *self = Self::Changes { oldest_ms: None },
                Self::Changes { oldest_ms } => *oldest_ms = run.time_ms.min(*oldest_ms),
                Self::Snapshot(seen) => seen.has_changes = true,
            }
            return None;
        };
        let mut next = SeenSnapshot {
            table: row.table,
            log_position: run.log_position,
            has_first: row.part == SnapshotPart::First,
            has_last: row.part == SnapshotPart::Last,
            has_changes: false,
        };
        let repetition = match *self {
            Self::Nothing => None,
            Self::Unknown => std::mem::replace(&mut next.has_first, true).then_some(Repetition::Row),
            Self::Changes { oldest_ms } => {
                let are_later = run.time_ms.is_some() && oldest_ms > run.time_ms;
                (!are_later).then_some(Repetition::Row)
            }
            Self::Snapshot(seen) if seen.table != row.table => return None,
            Self::Snapshot(seen) => {
                let repetition = seen.repetition_at(next);
                if repetition.is_none() {
                    next.has_first |= seen.has_first;
                    next.has_last |= seen.has_last;
                    next.has_changes = seen.has_changes;
                }
                repetition
            }
        };
        *self = Self::Snapshot(next);
        repetition
    }

    /// As a checkpoint holds it.
    pub(super) fn to_split(self) -> Option<SplitState> {
        let position = match self {
            Self::Unknown => return None,
            Self::Nothing => vec![NOTHING],
            Self::Changes { oldest_ms } => [&[CHANGES][..], &oldest_ms.unwrap_or(0).to_le_bytes()].concat(),
            Self::Snapshot(seen) => [
                &[SNAPSHOT][..],
                &seen.table.to_le_bytes(),
                &seen.log_position.unwrap_or(0).to_le_bytes(),
                &[seen.has_first, seen.has_last, seen.has_changes].map(u8::from),
            ]
            .concat(),
        };
        Some(SplitState {
            split_id: SPLIT_ID.to_owned(),
            position,
            finished: true,
        })
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let seen = match bytes.try_get_u8().ok()? {
            NOTHING => Self::Nothing,
            CHANGES => Self::Changes {
                oldest_ms: Some(bytes.try_get_i64_le().ok()?).filter(|time_ms| *time_ms != 0),
            },
            SNAPSHOT => Self::Snapshot(SeenSnapshot {
                table: bytes.try_get_u32_le().ok()?,
                log_position: Some(bytes.try_get_u32_le().ok()?).filter(|position| *position != 0),
                has_first: bytes.try_get_u8().ok()? != 0,
                has_last: bytes.try_get_u8().ok()? != 0,
                has_changes: bytes.try_get_u8().ok()? != 0,
            }),
            _ => return None,
        };
        bytes.is_empty().then_some(seen)
    }
}

impl SeenSnapshot {
    fn repetition_at(self, row: Self) -> Option<Repetition> {
        let has_mark_twice = self.has_first && row.has_first || self.has_last && row.has_last;
        // A writer that gives each row a position of its own would otherwise block at every row.
        let may_have_ended = has_mark_twice || self.has_last || self.has_changes;
        match self.log_position.zip(row.log_position) {
            Some((own, other)) if own != other && may_have_ended => {
                Some(Repetition::Positions([own.min(other), own.max(other)]))
            }
            _ => has_mark_twice.then_some(Repetition::Row),
        }
    }
}
