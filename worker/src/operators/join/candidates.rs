//! The candidates of one step: rows of the probe and kept rows with equal keys.
//!
//! Many rows of a batch often meet one kept row, as orders meet their product. A wide one is decoded once for all of them. The
//! join's condition gets only the columns that it reads, so a pair is copied only if it is emitted.

use super::probe::in_order;
use crate::operators::{OperatorError, batch_of, pick};
use crate::state::StateError;
use crate::state::row_log::{RowGatherer, StateRow};
use crate::state::table::EntryIndex;
use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::expr::{ExprRef, Term};

/// Decoding a shorter row again costs less than repeating its values.
const SHARED_ROW_BYTES_MIN: usize = 64;
/// How many decoded rows are remembered at most.
const REMEMBERED_ROWS_MAX: usize = 1024;

/// A kept row, and its index in the decoder.
#[derive(Clone, Copy)]
struct DecodedRow {
    slot: EntryIndex,
    index: u32,
    offset: usize,
}

/// Each vector has one item for each candidate. A change of two rows has two candidates side by side for each kept row.
pub(super) struct Candidates {
    /// The row of the probe.
    pub rows: Vec<u32>,
    /// The offset of the kept row.
    pub offsets: Vec<usize>,
    /// The index of the kept row in the decoder.
    pub decoded: Vec<u32>,
    /// A cache by slot and offset. Its length is a power of two.
    remembered: Vec<Option<DecodedRow>>,
}

impl Candidates {
    /// For so many rows of the probe.
    pub fn new(rows: usize) -> Self {
        Self {
            rows: Vec::with_capacity(rows),
            offsets: Vec::with_capacity(rows),
            decoded: Vec::with_capacity(rows),
            remembered: vec![None; rows.next_power_of_two().min(REMEMBERED_ROWS_MAX)],
        }
    }

    /// Adds a row of the probe with the kept row at an offset of a slot, whose key group is `group`.
    #[inline(always)]
    pub fn push(
        &mut self,
        row: usize,
        (slot, offset): (EntryIndex, usize),
        (group, kept): (u32, StateRow<'_>),
        decoder: &mut RowGatherer,
    ) -> Result<(), StateError> {
        self.rows.push(row as u32);
        self.offsets.push(offset);
        let index = decoder.rows() as u32;
        if kept.row_bytes() >= SHARED_ROW_BYTES_MIN {
            let at = (slot as usize + 37 * (offset / 32)) & (self.remembered.len() - 1);
            match &mut self.remembered[at] {
                Some(known) if (known.slot, known.offset) == (slot, offset) => {
                    self.decoded.push(known.index);
                    decoder.count_again(kept);
                    return Ok(());
                }
                other => *other = Some(DecodedRow { slot, index, offset }),
            }
        }
        self.decoded.push(index);
        decoder.push(group, kept)
    }
}

/// The rows that candidates refer to.
pub(super) struct CandidateColumns<'a> {
    /// The side of the probe.
    pub side: usize,
    pub probe: &'a [ArrayRef],
    pub decoded: &'a [ArrayRef],
}

impl CandidateColumns<'_> {
    /// The columns of the candidates for which `meets` is true, or of all. Returns their number too.
    pub fn pairs(
        &self,
        found: &Candidates,
        meets: Option<&BooleanArray>,
    ) -> Result<(Vec<ArrayRef>, usize), OperatorError> {
        let meets = meets.map(|meets| match meets.nulls() {
            Some(nulls) => meets.values() & nulls.inner(),
            None => meets.values().clone(),
        });
        let chosen = |indices: &[u32]| {
            UInt32Array::from(match &meets {
                Some(meets) => meets.set_indices().map(|at| indices[at]).collect(),
                None => indices.to_vec(),
            })
        };
        let rows = chosen(&found.rows);
        let count = rows.len();
        let theirs = pick(self.decoded, chosen(&found.decoded))?;
        Ok((
            in_order(self.side, pick(self.probe, rows)?, theirs).concat(),
            count,
        ))
    }

    /// All candidates as pairs, in which only the columns that `is_read` marks have their values.
    pub fn read_by(
        &self,
        found: &Candidates,
        is_read: &[bool],
        schema: &SchemaRef,
    ) -> Result<RecordBatch, OperatorError> {
        let mut columns = Vec::with_capacity(is_read.len());
        let sides = in_order(
            self.side,
            (self.probe, &found.rows),
            (self.decoded, &found.decoded),
        );
        for (side, indices) in sides {
            let indices = UInt32Array::from(indices.clone());
            for column in side {
                match is_read[columns.len()] {
                    true => columns.extend(pick(std::slice::from_ref(column), indices.clone())?),
                    false => columns.push(unread(column, indices.len())),
                }
            }
        }
        batch_of(schema, columns, found.rows.len())
    }
}

/// Any values of a column's type.
fn unread(column: &ArrayRef, rows: usize) -> ArrayRef {
    match rows <= column.len() {
        true => column.slice(0, rows),
        false => new_null_array(column.data_type(), rows),
    }
}

/// For each of a pair's columns, whether the condition reads it. One that names no column may read any.
pub(super) fn columns_read(condition: Option<&ExprRef>, columns: usize) -> Vec<bool> {
    let terms = condition.map(|condition| condition.terms()).unwrap_or_default();
    let mut is_read = vec![!terms.iter().any(|term| matches!(term, Term::Column(_))); columns];
    for term in terms {
        if let Term::Column(index) = term {
            is_read[index] = true;
        }
    }
    is_read
}
