//! Partitioning by key group, round-robin or forward, and the buffering of rows into full batches for each receiver.

use crate::flow::channel::edge_bytes;
use crate::flow::event::batch_bytes;
use crate::keys::canonical::KeyBatch;
use crate::operators::OperatorError;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::{concat_batches, interleave};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_common::keygroup::{key_group, subtask_of};
use holdfast_common::limits::BATCH_ROWS;
use std::collections::VecDeque;
use std::sync::Arc;

/// The memory of a row's place in [`HashRule::rows`].
const PLACE_BYTES: usize = size_of::<(usize, usize)>();
/// A batch of one part in so many of the largest is not merged with others.
const PASSED_PART: usize = 4;

/// Distributes the batches of one edge.
pub struct RowPartitioner {
    rule: PartitionRule,
    destinations: usize,
    /// Rows that wait for company.
    open: Vec<RecordBatch>,
    open_rows: usize,
    open_bytes: usize,
    /// Batches that are ready, in order.
    full: VecDeque<(usize, RecordBatch)>,
}

enum PartitionRule {
    /// Everything to the only destination.
    Single,
    /// Round-robin by batch.
    RoundRobin { next: usize },
    /// By key.
    Hash(Box<HashRule>),
}

struct HashRule {
    columns: Vec<usize>,
    max_parallelism: u32,
    /// Destination of every key group.
    owner: Vec<u32>,
    keys: KeyBatch,
    batch_bytes_max: usize,
    /// By destination: batch and row of what is being collected.
    rows: Vec<Vec<(usize, usize)>>,
}

impl RowPartitioner {
    /// Everything to one destination.
    #[must_use]
    pub fn single() -> Self {
        Self::with(PartitionRule::Single, 1)
    }

    /// Round-robin by batch; `first` spreads the subtasks' starting points.
    #[must_use]
    pub fn round_robin(destinations: usize, first: usize) -> Self {
        Self::with(
            PartitionRule::RoundRobin {
                next: first % destinations.max(1),
            },
            destinations,
        )
    }

    /// By key group of some columns. `channel_bytes` fill the window of one destination.
    #[must_use]
    pub fn hash(
        columns: Vec<usize>,
        max_parallelism: u32,
        destinations: usize,
        channel_bytes: usize,
    ) -> Self {
        if destinations <= 1 {
            return Self::single();
        }
        let owner = (0..max_parallelism)
            .map(|group| subtask_of(group, max_parallelism, destinations as u32))
            .collect();
        let rule = HashRule {
            columns,
            max_parallelism,
            owner,
            keys: KeyBatch::default(),
            // Any batch passes an empty channel, so a hot key's would exceed the receiver's budget many times.
            batch_bytes_max: 2 * channel_bytes,
            rows: vec![Vec::new(); destinations],
        };
        Self::with(PartitionRule::Hash(Box::new(rule)), destinations)
    }

    fn with(rule: PartitionRule, destinations: usize) -> Self {
        Self {
            rule,
            destinations,
            open: Vec::new(),
            open_rows: 0,
            open_bytes: 0,
            full: VecDeque::new(),
        }
    }

    /// Takes rows.
    ///
    /// # Errors
    /// If a column cannot be a key.
    pub fn push(&mut self, batch: RecordBatch) -> Result<(), OperatorError> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }
        if let PartitionRule::Hash(rule) = &mut self.rule {
            rule.assign(&batch, self.open.len())?;
        }
        self.open_bytes += batch_bytes(&batch);
        self.open.push(batch);
        self.open_rows += rows;
        // A hash splits the rows: collecting several batches' worth fills every destination's batch.
        let wanted = match self.rule {
            PartitionRule::Hash(_) => BATCH_ROWS * self.destinations,
            _ => BATCH_ROWS / 2,
        };
        let bytes_max = edge_bytes(self.destinations);
        if self.open_rows >= wanted || self.open_bytes + self.open_rows * PLACE_BYTES >= bytes_max {
            self.close()?;
        }
        Ok(())
    }

    /// Makes batches of all that is being collected.
    ///
    /// # Errors
    /// If batches of one edge differ in their columns.
    pub fn close(&mut self) -> Result<(), OperatorError> {
        let open = std::mem::take(&mut self.open);
        let row_bytes = self.open_bytes / self.open_rows.max(1);
        (self.open_rows, self.open_bytes) = (0, 0);
        let Some(first) = open.first() else {
            return Ok(());
        };
        match &mut self.rule {
            PartitionRule::Hash(rule) => rule.gather(&open, row_bytes, &mut self.full)?,
            rule => {
                let to = match rule {
                    PartitionRule::RoundRobin { next } => {
                        let to = *next;
                        *next = (to + 1) % self.destinations;
                        to
                    }
                    _ => 0,
                };
                let batch = if open.len() == 1 {
                    first.clone()
                } else {
                    concat_batches(&first.schema(), &open)?
                };
                self.full.push_back((to, batch));
            }
        }
        Ok(())
    }

    /// The next batch that is ready.
    pub fn take_full(&mut self) -> Option<(usize, RecordBatch)> {
        self.full.pop_front()
    }

    /// How many rows wait for company.
    #[must_use]
    pub fn open_rows(&self) -> usize {
        self.open_rows
    }

    /// Whether rows wait for company.
    #[must_use]
    pub fn is_collecting(&self) -> bool {
        self.open_rows > 0
    }
}

impl HashRule {
    fn assign(&mut self, batch: &RecordBatch, index: usize) -> Result<(), OperatorError> {
        self.keys.fill(batch, &self.columns)?;
        for (row, hash) in self.keys.hashes.iter().enumerate() {
            let owner = self.owner[key_group(*hash, self.max_parallelism) as usize];
            self.rows[owner as usize].push((index, row));
        }
        Ok(())
    }

    fn gather(
        &mut self,
        open: &[RecordBatch],
        row_bytes: usize,
        full: &mut VecDeque<(usize, RecordBatch)>,
    ) -> Result<(), OperatorError> {
        let batches: Vec<&RecordBatch> = open.iter().collect();
        let rows_max = (self.batch_bytes_max / row_bytes.max(1)).clamp(1, BATCH_ROWS);
        for (to, rows) in self.rows.iter_mut().enumerate() {
            let mut emit = |batch| full.push_back((to, batch));
            let (mut start, mut end) = (0, 0);
            while let Some(&(index, _)) = rows.get(end) {
                let count = rows[end..].partition_point(|(batch, _)| *batch == index);
                // A large batch whose rows have one receiver passes as it is, as between two operators with the same key.
                if count == open[index].num_rows() && (rows_max / PASSED_PART..=rows_max).contains(&count) {
                    gather_rows(&batches, &rows[start..end], rows_max, &mut emit)?;
                    emit(open[index].clone());
                    start = end + count;
                }
                end += count;
            }
            gather_rows(&batches, &rows[start..], rows_max, &mut emit)?;
            // A key that was hot once does not keep its memory.
            let capacity_max = 4 * rows.len().max(64);
            rows.clear();
            rows.shrink_to(capacity_max);
        }
        Ok(())
    }
}

/// Emits batches of some rows, each given as its batch and its index there.
fn gather_rows(
    batches: &[&RecordBatch],
    rows: &[(usize, usize)],
    rows_max: usize,
    emit: &mut impl FnMut(RecordBatch),
) -> Result<(), OperatorError> {
    for rows in rows.chunks(rows_max) {
        let first = batches[rows[0].0];
        // All rows of one batch, in order: nothing needs copying.
        if rows[0].0 == rows[rows.len() - 1].0 && first.num_rows() == rows.len() {
            emit(first.clone());
            continue;
        }
        let column = |index| {
            let parts: Vec<&dyn Array> = batches.iter().map(|batch| batch.column(index).as_ref()).collect();
            gather_booleans(&parts, rows).map_or_else(|| interleave(&parts, rows), Ok)
        };
        let columns = (0..first.num_columns()).map(column).collect::<Result<_, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        emit(RecordBatch::try_new_with_options(
            first.schema(),
            columns,
            &options,
        )?);
    }
    Ok(())
}

fn bits_of(buffer: &BooleanBuffer) -> (&[u8], usize) {
    (buffer.values(), buffer.offset())
}

/// `None` unless the parts are booleans. Arrow's kernel takes five times as long for a boolean as for an integer.
fn gather_booleans(parts: &[&dyn Array], rows: &[(usize, usize)]) -> Option<ArrayRef> {
    let parts: Vec<&BooleanArray> = parts
        .iter()
        .map(|part| part.as_boolean_opt())
        .collect::<Option<_>>()?;
    let gather = |bits: Vec<(&[u8], usize)>| {
        BooleanBuffer::collect_bool(rows.len(), |at| {
            let (part, row) = rows[at];
            let (bytes, bit) = (bits[part].0, bits[part].1 + row);
            // A part without NULLs has no bits for them.
            bytes.get(bit / 8).is_none_or(|byte| byte >> (bit % 8) & 1 != 0)
        })
    };
    let nulls = parts.iter().any(|part| part.null_count() > 0).then(|| {
        let valid = parts
            .iter()
            .map(|part| part.nulls().map(|nulls| bits_of(nulls.inner())));
        NullBuffer::new(gather(valid.map(Option::unwrap_or_default).collect()))
    });
    let values = gather(parts.iter().map(|part| bits_of(part.values())).collect());
    Some(Arc::new(BooleanArray::new(values, nulls)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::flow::channel::channel_bytes;
    use crate::testing::generator::GeneratedInput;
    use arrow::array::Int64Array;
    use arrow::datatypes::TimestampMillisecondType;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn texts(batch: &RecordBatch) -> Vec<(Option<String>, i64)> {
        let keys = batch.column(0).as_string::<i32>();
        let times = batch.column(3).as_primitive::<TimestampMillisecondType>();
        (0..batch.num_rows())
            .map(|r| (keys.is_valid(r).then(|| keys.value(r).to_owned()), times.value(r)))
            .collect()
    }

    proptest! {
        /// Every row arrives once, all rows of a key at one receiver and in their order.
        #[test]
        fn hashing_keeps_keys_together_and_in_order(
            sizes in prop::collection::vec(0u64..900, 1..12),
            to in 1usize..5,
            window in prop::sample::select(vec![1000_usize, 1 << 20]),
        ) {
            let input = GeneratedInput { splits: 1, rows: 0, keys: 6, disorder_ms: 0 };
            let mut partitioner = RowPartitioner::hash(vec![0], 16, to, window);
            let (mut sent, mut offset) = (Vec::new(), 0);
            let mut received: BTreeMap<usize, Vec<(Option<String>, i64)>> = BTreeMap::new();
            for size in sizes {
                let batch = GeneratedInput::batch(&(offset..offset + size).map(|o| input.row(0, o)).collect::<Vec<_>>());
                offset += size;
                sent.extend(texts(&batch));
                partitioner.push(batch).unwrap();
                while let Some((to, batch)) = partitioner.take_full() {
                    prop_assert!(batch.num_rows() <= BATCH_ROWS + 900);
                    received.entry(to).or_default().extend(texts(&batch));
                }
            }
            partitioner.close().unwrap();
            prop_assert!(!partitioner.is_collecting());
            while let Some((to, batch)) = partitioner.take_full() {
                received.entry(to).or_default().extend(texts(&batch));
            }
            let by_key = |rows: &[(Option<String>, i64)]| {
                let mut keys: BTreeMap<Option<String>, Vec<i64>> = BTreeMap::new();
                rows.iter().for_each(|(k, t)| keys.entry(k.clone()).or_default().push(*t));
                keys
            };
            let mut merged = BTreeMap::new();
            for rows in received.values() {
                for (key, times) in by_key(rows) {
                    prop_assert!(merged.insert(key, times).is_none(), "a key at two places");
                }
            }
            prop_assert_eq!(merged, by_key(&sent));
        }
    }

    proptest! {
        #[test]
        fn booleans_are_gathered_as_arrow_does(
            values in prop::collection::vec(prop::collection::vec(prop::option::weighted(0.9, any::<bool>()), 4..30), 1..4),
            picks in prop::collection::vec((0usize..99, 0usize..99), 0..90),
        ) {
            let arrays = values.iter().map(|values| BooleanArray::from(values.clone()).slice(3, values.len() - 3));
            let arrays: Vec<BooleanArray> = arrays.collect();
            let parts: Vec<&dyn Array> = arrays.iter().map(|array| array as &dyn Array).collect();
            let place = |(part, row): &(usize, usize)| (part % parts.len(), row % parts[part % parts.len()].len());
            let rows: Vec<(usize, usize)> = picks.iter().map(place).collect();
            prop_assert_eq!(&gather_booleans(&parts, &rows).unwrap(), &interleave(&parts, &rows).unwrap());
        }
    }

    #[test]
    fn a_large_batch_of_one_receiver_is_not_copied_and_keeps_its_place() {
        let mut partitioner = RowPartitioner::hash(vec![0], 1024, 2, channel_bytes(2));
        let batch = |rows: usize| {
            let keys: ArrayRef = Arc::new(Int64Array::from(vec![7; rows]));
            RecordBatch::try_from_iter([("k", keys)]).unwrap()
        };
        let sent = [10, 20, 3000, 5, 6].map(batch);
        for batch in &sent {
            partitioner.push(batch.clone()).unwrap();
        }
        partitioner.close().unwrap();
        let received = Vec::from_iter(partitioner.full.iter().map(|(_, batch)| batch));
        assert_eq!(
            Vec::from_iter(received.iter().map(|batch| batch.num_rows())),
            [30, 3000, 11]
        );
        assert!(Arc::ptr_eq(received[1].column(0), sent[2].column(0)));
    }

    /// The rows of each batch that a partitioner sends when it is full for the first time. A row has 16 bytes.
    fn first_batches(parallelism: usize, key: impl Fn(i64) -> i64) -> Vec<usize> {
        let mut partitioner = RowPartitioner::hash(vec![0], 1024, parallelism, channel_bytes(parallelism));
        let mut numbers = 0_i64..;
        while partitioner.full.is_empty() {
            let keys = Int64Array::from_iter_values(numbers.by_ref().take(BATCH_ROWS).map(&key));
            let keys: ArrayRef = Arc::new(keys);
            let batch = RecordBatch::try_from_iter([("k", keys.clone()), ("v", keys)]).unwrap();
            partitioner.push(batch).unwrap();
        }
        partitioner
            .full
            .iter()
            .map(|(_, batch)| batch.num_rows())
            .collect()
    }

    #[test]
    fn a_full_batch_is_collected_for_each_receiver_within_the_memory_budget() {
        let collected = [2, 8, 16, 64, 256].map(|to| first_batches(to, |n| n).iter().sum::<usize>() / to);
        assert_eq!(collected, [BATCH_ROWS, BATCH_ROWS, BATCH_ROWS, 512, 512]);
    }

    #[test]
    fn the_batches_of_a_hot_key_take_two_windows_at_most() {
        assert_eq!(first_batches(64, |_| 7), [2048; 16]);
        let mut partitioner = RowPartitioner::hash(vec![0], 1024, 64, 800);
        let keys: ArrayRef = Arc::new(Int64Array::from(vec![7; 500]));
        partitioner
            .push(RecordBatch::try_from_iter([("k", keys)]).unwrap())
            .unwrap();
        partitioner.close().unwrap();
        let rows: Vec<usize> = partitioner
            .full
            .iter()
            .map(|(_, batch)| batch.num_rows())
            .collect();
        assert_eq!(rows, [200, 200, 100]);
    }

    #[test]
    fn round_robin_reaches_every_receiver() {
        let input = GeneratedInput {
            splits: 1,
            rows: 0,
            keys: 6,
            disorder_ms: 0,
        };
        let full: Vec<_> = (0..BATCH_ROWS as u64).map(|o| input.row(0, o)).collect();
        let mut partitioner = RowPartitioner::round_robin(3, 4);
        for _ in 0..3 {
            partitioner.push(GeneratedInput::batch(&full)).unwrap();
        }
        let order: Vec<usize> = std::iter::from_fn(|| partitioner.take_full())
            .map(|(to, _)| to)
            .collect();
        assert_eq!(order, [1, 2, 0]);
    }
}
