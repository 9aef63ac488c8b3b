//! A source for the engine's tests whose rows are a function of split and offset, and the result that they must give.
#![allow(clippy::unwrap_used)]

use super::tables::TextTables;
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use holdfast_dataflow::connector::*;
use holdfast_dataflow::resnapshot::SnapshotSupport;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// Rows of a run's result, in a form that sorts.
pub type WindowResult = (Option<String>, i64, i64, Option<i64>, i64, Option<String>);

/// Numbers from a seed.
pub struct SeededRandom(pub u64);

impl SeededRandom {
    pub fn below(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % below.max(1)
    }
}

/// What the fake source emits: `splits` splits of `rows` rows, with event times up to `disorder_ms` out of order.
#[derive(Debug, Clone, Copy)]
pub struct GeneratedInput {
    pub splits: u64,
    pub rows: u64,
    pub keys: u64,
    pub disorder_ms: i64,
}

impl GeneratedInput {
    /// key (sometimes null), value (sometimes null), text, event time: a function of split and offset.
    pub fn row(&self, split: u64, offset: u64) -> (Option<String>, Option<i64>, String, i64) {
        let mut random = SeededRandom(split * 1_000_003 + offset);
        let key = random.below(self.keys + 1);
        let key = (key > 0).then(|| format!("k{key}"));
        let value = (random.below(10) > 0).then(|| random.below(50) as i64 - 10);
        let at = (offset * (3 + split)) as i64 - random.below(self.disorder_ms as u64 + 1) as i64;
        (key, value, format!("t{}", random.below(1000)), at)
    }

    pub fn schema() -> SchemaRef {
        Arc::new(Schema::new(vec![
            Field::new("k", DataType::Utf8, true),
            Field::new("v", DataType::Int64, true),
            Field::new("s", DataType::Utf8, true),
            Field::new("ts", DataType::Timestamp(TimeUnit::Millisecond, None), true),
        ]))
    }

    pub fn batch(rows: &[(Option<String>, Option<i64>, String, i64)]) -> RecordBatch {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter(rows.iter().map(|r| r.0.as_deref()))),
            Arc::new(Int64Array::from_iter(rows.iter().map(|r| r.1))),
            Arc::new(StringArray::from_iter_values(rows.iter().map(|r| &r.2))),
            Arc::new(TimestampMillisecondArray::from_iter_values(
                rows.iter().map(|r| r.3),
            )),
        ];
        RecordBatch::try_new(Self::schema(), columns).unwrap()
    }

    /// The result by definition: per window and key COUNT(*), SUM(v), COUNT(DISTINCT v), MAX(s). A row does not count where
    /// the window had ended by the rows before it, with a watermark `delay_ms` behind them.
    pub fn expected(&self, slide_ms: i64, size_ms: i64, delay_ms: i64) -> Vec<WindowResult> {
        type GroupState = Vec<(Option<i64>, String)>;
        let mut groups: BTreeMap<(i64, Option<String>), GroupState> = BTreeMap::new();
        for split in 0..self.splits {
            let mut watermark_ms = i64::MIN;
            for offset in 0..self.rows {
                let (key, value, text, at) = self.row(split, offset);
                let mut start = at.div_euclid(slide_ms) * slide_ms;
                while start > at - size_ms && start + size_ms - 1 > watermark_ms {
                    groups
                        .entry((start + size_ms, key.clone()))
                        .or_default()
                        .push((value, text.clone()));
                    start -= slide_ms;
                }
                watermark_ms = watermark_ms.max(at - delay_ms);
            }
        }
        let mut all: Vec<WindowResult> = groups
            .into_iter()
            .map(|((end, key), rows)| {
                let mut values: Vec<i64> = rows.iter().filter_map(|r| r.0).collect();
                let sum = (!values.is_empty()).then(|| values.iter().sum());
                values.sort_unstable();
                values.dedup();
                let max = rows.iter().map(|r| r.1.clone()).max();
                (key, end, rows.len() as i64, sum, values.len() as i64, max)
            })
            .collect();
        all.sort();
        all
    }
}

/// A bounded source of several splits, and the rows that the job has committed to its text table.
pub struct GeneratedJob {
    pub input: GeneratedInput,
    /// Rows per poll at most.
    pub poll_rows: u64,
    pub committed: Mutex<Vec<WindowResult>>,
    /// A source at this offset panics, once.
    pub panic_at: AtomicU64,
    /// Readers do not come back for as long as this is set.
    pub hangs: AtomicBool,
    /// One does hang.
    pub hanging: AtomicBool,
}

impl GeneratedJob {
    pub fn new(input: GeneratedInput, poll_rows: u64) -> Arc<Self> {
        Arc::new(Self {
            input,
            poll_rows,
            committed: Mutex::default(),
            panic_at: AtomicU64::new(u64::MAX),
            hangs: AtomicBool::new(false),
            hanging: AtomicBool::new(false),
        })
    }

    pub fn registry(self: &Arc<Self>) -> Arc<dyn ConnectorRegistry> {
        TextTables::with_source(Arc::new(GeneratorSource(self.clone()))).registry()
    }

    pub fn commit(&self, committables: &[Committable]) {
        let texts = committables
            .iter()
            .map(|committable| str::from_utf8(&committable.data).unwrap());
        self.committed
            .lock()
            .extend(texts.flat_map(str::lines).map(parse_result));
    }

    pub fn result(&self) -> Vec<WindowResult> {
        let mut rows = self.committed.lock().clone();
        rows.sort();
        rows
    }
}

/// A row of `result_schema` as a text table writes it.
fn parse_result(line: &str) -> WindowResult {
    let values: Vec<&str> = line.strip_prefix("+I ").unwrap().split(' ').collect();
    let text = |column: usize| (values[column] != "null").then(|| values[column].to_owned());
    let integer = |column: usize| text(column).map(|text| text.parse::<i64>().unwrap());
    let end_ms = (values[1].parse::<f64>().unwrap() * 1000.0).round() as i64;
    (
        text(0),
        end_ms,
        integer(2).unwrap(),
        integer(3),
        integer(4).unwrap(),
        text(5),
    )
}

struct GeneratorSource(Arc<GeneratedJob>);

impl Source for GeneratorSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: true,
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(false),
        }
    }

    fn reader(
        &self,
        c: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let mine = (0..self.0.input.splits).filter(|s| s % u64::from(c.parallelism) == u64::from(c.subtask));
        let splits = mine
            .map(|id| {
                let state = restored.iter().find(|r| r.split_id == format!("split-{id}"));
                let offset = state.map_or(0, |r| u64::from_le_bytes(r.position[..].try_into().unwrap()));
                (id, offset, state.is_some_and(|r| r.finished))
            })
            .collect();
        Ok(Box::new(GeneratedRowsReader {
            generator: self.0.clone(),
            splits,
            random: SeededRandom(u64::from(c.subtask) + 77),
        }))
    }
}

struct GeneratedRowsReader {
    generator: Arc<GeneratedJob>,
    splits: Vec<(u64, u64, bool)>,
    random: SeededRandom,
}

impl SourceReader for GeneratedRowsReader {
    fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        while self.generator.hangs.load(Ordering::Relaxed) {
            self.generator.hanging.store(true, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(5));
        }
        let open: Vec<usize> = (0..self.splits.len()).filter(|s| !self.splits[*s].2).collect();
        if open.is_empty() {
            return Ok(SourcePoll::End);
        }
        let split = open[self.random.below(open.len() as u64) as usize];
        let (id, offset, finished) = &mut self.splits[split];
        if *offset == self.generator.input.rows {
            *finished = true;
            return Ok(SourcePoll::SplitFinished(split));
        }
        if self.random.below(20) == 0 {
            return Ok(SourcePoll::Pending(Duration::from_millis(1)));
        }
        let until =
            (*offset + 1 + self.random.below(self.generator.poll_rows)).min(self.generator.input.rows);
        let panic_at = self.generator.panic_at.load(Ordering::Relaxed);
        if (*offset..until).contains(&panic_at) {
            self.generator.panic_at.store(u64::MAX, Ordering::Relaxed);
            panic!("a bug in the reader");
        }
        let rows: Vec<_> = (*offset..until)
            .map(|o| self.generator.input.row(*id, o))
            .collect();
        *offset = until;
        Ok(SourcePoll::Batch(SourceBatch {
            split,
            rows: GeneratedInput::batch(&rows),
        }))
    }

    fn splits(&self) -> Vec<String> {
        self.splits
            .iter()
            .map(|(id, _, _)| format!("split-{id}"))
            .collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(self
            .splits
            .iter()
            .map(|(id, offset, finished)| SplitState {
                split_id: format!("split-{id}"),
                position: offset.to_le_bytes().to_vec(),
                finished: *finished,
            })
            .collect())
    }
}
