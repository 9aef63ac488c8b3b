//! The order in which a batch job reads its tables. A source waits until its joins have all rows of their other sides, if those
//! come from smaller tables. The joins then store none of its rows.
//!
//! A source waits by not reading, so no channel is blocked, and barriers pass. It waits only for the subtasks on its own worker.
//! No result depends on the order.

use crate::flow::cell::TaskCell;
use crate::flow::waker::Waker;
use holdfast_common::VertexId;
use holdfast_dataflow::graph::JobGraph;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A source stops waiting if no task on its worker has moved a row for so long. Workers that have seen different sizes could
/// otherwise wait for each other.
const PATIENCE_MS: u64 = 5000;

/// For inputs of joins, by vertex and number: the sources that wait for their end. A source waits only for smaller ones, so
/// there is no cycle. Sources that `sizes` lacks neither wait nor are awaited.
pub fn waiting_sources(
    graph: &JobGraph,
    sizes: &BTreeMap<VertexId, u64>,
) -> BTreeMap<(VertexId, usize), BTreeSet<VertexId>> {
    let rank = |source: &VertexId| sizes.get(source).map(|size| (*size, *source));
    let mut waiting = BTreeMap::new();
    for vertex in &graph.vertices {
        for input in graph.closing_inputs(vertex) {
            let awaited = graph.sources_of_input(vertex.id, input);
            let ranks: Option<Vec<_>> = awaited.iter().map(rank).collect();
            let Some(largest) = ranks.and_then(|ranks| ranks.into_iter().max()) else {
                continue;
            };
            let mut larger = graph.sources_of_input(vertex.id, 1 - input);
            larger.retain(|source| rank(source) > Some(largest));
            if !larger.is_empty() {
                waiting.insert((vertex.id, input), larger);
            }
        }
    }
    waiting
}

/// Opens when one input has ended in all subtasks of its vertex on this worker.
pub struct InputLatch {
    open_subtasks: AtomicUsize,
    wakers: Vec<Arc<Waker>>,
}

impl InputLatch {
    #[must_use]
    pub fn new(subtasks: usize, wakers: Vec<Arc<Waker>>) -> Self {
        Self {
            open_subtasks: AtomicUsize::new(subtasks),
            wakers,
        }
    }

    pub fn count_down(&self) {
        if self.open_subtasks.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.wakers.iter().for_each(|waker| waker.wake());
        }
    }

    fn is_open(&self) -> bool {
        self.open_subtasks.load(Ordering::Acquire) == 0
    }
}

/// What one subtask of a source waits for before it reads.
#[derive(Default)]
pub struct SourceTurn {
    latches: Vec<Arc<InputLatch>>,
    /// The attempt's tasks on this worker.
    cells: Vec<Arc<TaskCell>>,
    /// When their rows were last counted, and how many they were.
    counted: Option<(u64, u64)>,
}

impl SourceTurn {
    #[must_use]
    pub fn new(latches: Vec<Arc<InputLatch>>, cells: Vec<Arc<TaskCell>>) -> Self {
        Self {
            latches,
            cells,
            counted: None,
        }
    }

    /// For how long the source waits unless it is woken; `None` once it may read.
    pub fn wait(&mut self, now_ms: u64) -> Option<Duration> {
        self.latches.retain(|latch| !latch.is_open());
        if self.latches.is_empty() {
            return None;
        }
        let waited_ms = self.counted.map(|(at_ms, _)| now_ms.abs_diff(at_ms));
        if let Some(waited_ms) = waited_ms.filter(|waited_ms| *waited_ms < PATIENCE_MS) {
            return Some(Duration::from_millis(PATIENCE_MS - waited_ms));
        }
        let moved = |cell: &Arc<TaskCell>| {
            cell.counters.records_in.load(Ordering::Relaxed)
                + cell.counters.records_out.load(Ordering::Relaxed)
        };
        let rows = self.cells.iter().map(moved).sum();
        if self
            .counted
            .replace((now_ms, rows))
            .is_some_and(|(_, before)| before == rows)
        {
            self.latches.clear();
            return None;
        }
        Some(Duration::from_millis(PATIENCE_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::cell::TaskId;
    use holdfast_common::{AttemptId, JobId};

    #[test]
    fn a_source_waits_for_all_subtasks_while_rows_move() {
        let id = TaskId {
            job: JobId(1),
            attempt: AttemptId(1),
            vertex: VertexId(0),
            subtask: 0,
        };
        let cell = Arc::new(TaskCell::new(id, 1, false, Arc::default(), 0));
        let latch = Arc::new(InputLatch::new(2, Vec::new()));
        let [mut turn, mut stalled] =
            [(); 2].map(|()| SourceTurn::new(vec![latch.clone()], vec![cell.clone()]));
        for now_ms in [0, PATIENCE_MS, 2 * PATIENCE_MS] {
            cell.counters.records_in.fetch_add(1, Ordering::Relaxed);
            assert!(turn.wait(now_ms).is_some() && stalled.wait(now_ms).is_some());
        }
        assert_eq!(stalled.wait(3 * PATIENCE_MS - 1), Some(Duration::from_millis(1)));
        assert_eq!(stalled.wait(3 * PATIENCE_MS), None);
        latch.count_down();
        assert!(turn.wait(2 * PATIENCE_MS).is_some());
        latch.count_down();
        assert_eq!(turn.wait(2 * PATIENCE_MS), None);
    }
}
