//! Batches that a sink must keep, however many they are. Those that exceed its memory wait in files of `io.tmp.dirs`.

use crate::exchange::{decode_rows, encode_rows};
use crate::flow::event::batch_bytes;
use crate::state::StateError;
use crate::state::spill::files::FileStoreFactory;
use crate::state::spill::{SpillFile, SpilledCopy};
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

/// The bytes that one buffer of a sink keeps in memory.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The size at which a spill continues in another file, so that the disk is freed while a queue is read.
const FILE_BYTES: usize = 256 << 20;

/// By their stored numbers.
pub(super) const KINDS: [RowKind; 4] = [
    RowKind::Insert,
    RowKind::UpdateBefore,
    RowKind::UpdateAfter,
    RowKind::Delete,
];

/// Decides for one buffer which of its contents stay in memory. A file ends with the last of its contents.
#[derive(Clone)]
pub(super) struct Spiller {
    files: FileStoreFactory,
    file: Option<Weak<dyn SpillFile>>,
    file_bytes: usize,
    memory_bytes: usize,
}

/// A batch that [`Spiller::keep`] has taken.
#[derive(Clone)]
pub(super) struct SpillableRows {
    place: RowsPlace,
    len: usize,
    bytes: usize,
}

#[derive(Clone)]
enum RowsPlace {
    Memory(RowBatch),
    /// The encoded columns, and then a byte for the kind of each row.
    Disk(SpilledCopy, SchemaRef),
}

/// Bytes that [`Spiller::keep_bytes`] has taken.
pub(super) enum SpillableBytes {
    Memory(bytes::Bytes),
    Disk(SpilledCopy),
}

impl Spiller {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self::with_memory(directory, MEMORY_BYTES_MAX)
    }

    pub(super) fn with_memory(directory: PathBuf, memory_bytes_max: usize) -> Self {
        Self {
            files: FileStoreFactory {
                directory,
                memory_bytes_max,
            },
            file: None,
            file_bytes: 0,
            memory_bytes: 0,
        }
    }

    /// One with the same limit, for another buffer.
    pub(super) fn sibling(&self) -> Self {
        Self::with_memory(self.files.directory.clone(), self.files.memory_bytes_max)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Takes this much memory, if the limit allows it.
    fn reserve(&mut self, bytes: usize) -> bool {
        let fits = self.memory_bytes + bytes <= self.files.memory_bytes_max;
        self.memory_bytes += if fits { bytes } else { 0 };
        fits
    }

    fn spill(&mut self, bytes: &[u8]) -> Result<SpilledCopy, StateError> {
        let open = self.file.as_ref().and_then(Weak::upgrade);
        let file = match open.filter(|_| self.file_bytes < FILE_BYTES) {
            Some(file) => file,
            None => {
                self.file_bytes = 0;
                self.files.file()?
            }
        };
        self.file = Some(Arc::downgrade(&file));
        self.file_bytes += bytes.len();
        SpilledCopy::write(&file, bytes)
    }

    pub(super) fn keep(&mut self, rows: RowBatch) -> Result<SpillableRows, StateError> {
        let (len, bytes) = (rows.len(), batch_bytes(&rows.batch));
        let place = if self.reserve(bytes) {
            RowsPlace::Memory(rows)
        } else {
            let mut encoded = encode_rows(&rows.batch)
                .map_err(|error| StateError::Internal(format!("cannot spill a sink's rows: {error}")))?;
            encoded.extend((0..len).map(|row| rows.kind(row) as u8));
            RowsPlace::Disk(self.spill(&encoded)?, rows.batch.schema())
        };
        Ok(SpillableRows { place, len, bytes })
    }

    /// The reverse of [`Self::keep`].
    pub(super) fn take(&mut self, kept: SpillableRows) -> Result<RowBatch, StateError> {
        if matches!(kept.place, RowsPlace::Memory(_)) {
            self.memory_bytes -= kept.bytes;
        }
        kept.read()
    }

    /// For a buffer that is dropped as a whole.
    pub(super) fn keep_bytes(&mut self, bytes: bytes::Bytes) -> Result<SpillableBytes, StateError> {
        match self.reserve(bytes.len()) {
            true => Ok(SpillableBytes::Memory(bytes)),
            false => self.spill(&bytes).map(SpillableBytes::Disk),
        }
    }
}

impl SpillableRows {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Its size in memory, also if it is on the disk.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn read(self) -> Result<RowBatch, StateError> {
        let (copy, schema) = match self.place {
            RowsPlace::Memory(rows) => return Ok(rows),
            RowsPlace::Disk(copy, schema) => (copy, schema),
        };
        // The checksum covers the length and the kinds.
        let mut encoded = copy.read()?;
        let kinds = encoded.split_off(encoded.len() - self.len);
        let batch = decode_rows(&encoded.into(), &schema)
            .map_err(|error| StateError::Internal(format!("cannot read a sink's spilled rows: {error}")))?;
        let kinds = kinds.into_iter().map(|kind| KINDS[usize::from(kind)]);
        Ok(RowBatch::new(batch, kinds.collect()))
    }
}

impl SpillableBytes {
    pub(super) fn read(&self) -> Result<bytes::Bytes, StateError> {
        match self {
            Self::Memory(bytes) => Ok(bytes.clone()),
            Self::Disk(copy) => Ok(copy.read()?.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{ArrayRef, Int64Array, ListArray, StringArray};
    use arrow::datatypes::Int32Type;
    use arrow::record_batch::RecordBatch;

    #[test]
    fn rows_beyond_the_memory_come_back_from_a_file_that_ends_with_them() {
        let lists = (0..4).map(|n| Some(vec![Some(n), None]));
        let columns: [(&str, ArrayRef); 3] = [
            ("k", Arc::new(Int64Array::from(vec![1, 2, 3, 4]))),
            (
                "s",
                Arc::new(StringArray::from(vec![Some("a"), None, Some("c"), Some("")])),
            ),
            (
                "l",
                Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)),
            ),
        ];
        let rows = RowBatch::new(RecordBatch::try_from_iter(columns).unwrap(), KINDS.to_vec()).slice(1, 3);
        let bytes = batch_bytes(&rows.batch);
        let mut spiller = Spiller::with_memory(std::env::temp_dir(), bytes);
        let kept: Vec<_> = (0..3).map(|_| spiller.keep(rows.clone()).unwrap()).collect();
        assert_eq!(spiller.memory_bytes(), bytes);
        for kept in kept {
            let taken = spiller.take(kept).unwrap();
            assert_eq!((&taken.batch, &taken.kinds), (&rows.batch, &rows.kinds));
        }
        assert_eq!(spiller.memory_bytes(), 0);
        assert!(spiller.file.unwrap().upgrade().is_none());
    }
}
