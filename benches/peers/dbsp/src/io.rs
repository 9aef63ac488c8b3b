//! The two ends of a circuit. Its rows are parsed, filtered and keyed while it is built, which is before the clock starts.

use crate::events::EventRow;
use dbsp::utils::Tup2;
use dbsp::{DBData, IndexedZSetReader, OrdIndexedZSet, RootCircuit, Runtime, Stream};
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

type KeyedStream<K, V> = Stream<RootCircuit, OrdIndexedZSet<K, V>>;

/// Hands the next step's rows to one input of the circuit.
pub type StepFeed = Box<dyn FnMut() + Send>;

/// The rows that the output's changes leave.
#[derive(Default)]
pub struct FinalRows {
    pub count: AtomicI64,
    /// Of one column.
    pub sum: AtomicI64,
}

/// What all workers build their circuits from.
#[derive(Clone)]
pub struct CircuitSettings {
    /// Has a folder for each table, with the file `0.csv`.
    pub directory: PathBuf,
    pub steps: usize,
    /// Only a check reads the output.
    pub checked: Option<Arc<FinalRows>>,
}

/// Builds one worker's circuit.
pub struct CircuitBuilder<'a> {
    pub circuit: &'a RootCircuit,
    pub settings: &'a CircuitSettings,
    /// Only the first worker has any. An input spreads its rows over all workers.
    pub feeds: RefCell<Vec<StepFeed>>,
}

impl CircuitBuilder<'_> {
    /// The rows of a table for which `keyed` returns a key and a value.
    pub fn input<K: DBData, V: DBData>(
        &self,
        table: &str,
        keyed: &dyn Fn(&EventRow) -> Option<(K, V)>,
    ) -> KeyedStream<K, V> {
        let (stream, handle) = self.circuit.add_input_indexed_zset::<K, V>();
        if Runtime::worker_index() == 0 {
            let path = self.settings.directory.join(table).join("0.csv");
            let text = std::fs::read_to_string(&path);
            let text = text.unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
            let lines: Vec<&str> = text.lines().collect();
            let parse =
                |line: &&str| keyed(&EventRow::new(line)).map(|(key, value)| Tup2(key, Tup2(value, 1)));
            let steps = lines.chunks(lines.len().div_ceil(self.settings.steps));
            let mut steps: Vec<Vec<_>> = steps
                .rev()
                .map(|step| step.iter().filter_map(parse).collect())
                .collect();
            let feed = move || handle.append(&mut steps.pop().unwrap_or_default());
            self.feeds.borrow_mut().push(Box::new(feed));
        }
        stream
    }

    /// Ends the circuit. `summed` is the column whose sum a check compares.
    pub fn output<K: DBData, V: DBData>(&self, results: KeyedStream<K, V>, summed: fn(&K, &V) -> i64) {
        let checked = self.settings.checked.clone();
        results.inspect(move |changes| {
            let Some(rows) = &checked else { return };
            for (key, value, weight) in changes.iter() {
                rows.count.fetch_add(weight, Ordering::Relaxed);
                rows.sum
                    .fetch_add(weight * summed(&key, &value), Ordering::Relaxed);
            }
        });
    }
}
