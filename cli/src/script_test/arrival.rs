//! Decides in which order the rows of a job's input tables arrive. Pure: the watermarks are an argument.

use holdfast_common::VertexId;
use holdfast_dataflow::connector::RowKind;
use std::sync::Arc;

/// Which table delivers next. The rows of one table always keep the order of their file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ArrivalOrder {
    /// Tables without a watermark, by name; then always the table with the lowest watermark. So the watermark that a row meets
    /// at a join is that of its own table.
    ByWatermark,
    /// One table after the other, by name.
    Sequential,
    /// The same from the last table to the first.
    Reversed,
    /// All tables at the same relative speed, as in a drill.
    Even,
    /// As an earlier run has chosen, for each job.
    Repeated(Vec<Vec<usize>>),
}

/// One input table of a job.
#[derive(Debug, Clone)]
pub(super) struct InputFeed {
    /// The kind of each row.
    pub kinds: Arc<[RowKind]>,
    /// The vertices that read the table and generate watermarks.
    pub timed_by: Vec<VertexId>,
    /// How many rows have arrived.
    pub released: usize,
}

impl InputFeed {
    fn has_rows(&self) -> bool {
        self.released < self.kinds.len()
    }

    /// The halves of an update arrive together, as they do from a database.
    fn release(&mut self, rows: usize) {
        self.released = self.kinds.len().min(self.released + rows);
        if self.has_rows() && self.kinds[self.released - 1] == RowKind::UpdateBefore {
            self.released += 1;
        }
    }
}

/// The input of one job on its way in.
pub(super) struct JobArrival<'a> {
    /// Sorted by the tables' names.
    pub feeds: Vec<InputFeed>,
    /// The feed that has delivered in each step so far.
    pub choices: Vec<usize>,
    order: &'a ArrivalOrder,
    job: usize,
    rows_per_step: usize,
}

impl<'a> JobArrival<'a> {
    /// Rows arrive one by one, unless that takes more than `steps_max` steps. `job` is the job's index in its script.
    pub(super) fn new(feeds: Vec<InputFeed>, order: &'a ArrivalOrder, job: usize, steps_max: usize) -> Self {
        let rows: usize = feeds.iter().map(|feed| feed.kinds.len()).sum();
        Self {
            feeds,
            choices: Vec::new(),
            order,
            job,
            rows_per_step: rows.div_ceil(steps_max).max(1),
        }
    }

    /// About how many steps all rows take.
    pub(super) fn steps(&self) -> usize {
        let steps = self
            .feeds
            .iter()
            .map(|feed| feed.kinds.len().div_ceil(self.rows_per_step));
        steps.sum()
    }

    /// Releases the next rows, and returns the index of their feed; `None` once all have arrived.
    pub(super) fn advance(&mut self, watermark_ms: impl Fn(VertexId) -> Option<i64>) -> Option<usize> {
        let mut open = self.feeds.iter().enumerate().filter(|(_, feed)| feed.has_rows());
        let (chosen, _) = match self.order {
            ArrivalOrder::ByWatermark => open.min_by_key(|(_, feed)| {
                // Both having no watermark at all and having none yet come before every time.
                feed.timed_by.iter().map(|vertex| watermark_ms(*vertex)).min()
            }),
            ArrivalOrder::Sequential => open.next(),
            ArrivalOrder::Reversed => open.next_back(),
            ArrivalOrder::Even => open.min_by(|(_, one), (_, other)| {
                (one.released * other.kinds.len()).cmp(&(other.released * one.kinds.len()))
            }),
            ArrivalOrder::Repeated(jobs) => {
                let earlier = jobs
                    .get(self.job)
                    .and_then(|choices| choices.get(self.choices.len()));
                open.min_by_key(|(index, _)| Some(index) != earlier)
            }
        }?;
        self.feeds[chosen].release(self.rows_per_step);
        self.choices.push(chosen);
        Some(chosen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(rows: usize, timed_by: &[u32]) -> InputFeed {
        InputFeed {
            kinds: vec![RowKind::Insert; rows].into(),
            timed_by: timed_by.iter().map(|id| VertexId(*id)).collect(),
            released: 0,
        }
    }

    /// The tables 0 and 1 have the event times in `TIMES`, and table 2 has none.
    fn choices(order: &ArrivalOrder) -> Vec<usize> {
        const TIMES: [&[i64]; 2] = [&[1, 2, 9, 10], &[5, 6]];
        let mut arrival = JobArrival::new(vec![feed(4, &[0]), feed(2, &[1]), feed(2, &[])], order, 0, 100);
        loop {
            let released: Vec<usize> = arrival.feeds.iter().map(|feed| feed.released).collect();
            let watermark_ms = |vertex: VertexId| {
                let table = vertex.0 as usize;
                TIMES[table][..released[table]].last().copied()
            };
            if arrival.advance(watermark_ms).is_none() {
                return arrival.choices;
            }
        }
    }

    #[test]
    fn each_order_has_its_sequence() {
        assert_eq!(choices(&ArrivalOrder::ByWatermark), [2, 2, 0, 1, 0, 0, 1, 0]);
        assert_eq!(choices(&ArrivalOrder::Sequential), [0, 0, 0, 0, 1, 1, 2, 2]);
        assert_eq!(choices(&ArrivalOrder::Reversed), [2, 2, 1, 1, 0, 0, 0, 0]);
        assert_eq!(choices(&ArrivalOrder::Even), [0, 1, 2, 0, 0, 1, 2, 0]);
        let earlier = ArrivalOrder::Repeated(vec![vec![1, 1, 1, 2]]);
        assert_eq!(choices(&earlier), [1, 1, 0, 2, 0, 0, 0, 2]);
    }

    #[test]
    fn a_large_input_arrives_in_batches_that_split_no_update() {
        let mut kinds = vec![RowKind::Insert; 6];
        (kinds[1], kinds[2]) = (RowKind::UpdateBefore, RowKind::UpdateAfter);
        let changes = InputFeed {
            kinds: kinds.into(),
            ..feed(0, &[])
        };
        let mut arrival = JobArrival::new(vec![changes], &ArrivalOrder::Sequential, 0, 3);
        let mut released = Vec::new();
        while arrival.advance(|_| None).is_some() {
            released.push(arrival.feeds[0].released);
        }
        assert_eq!(released, [3, 5, 6]);
    }
}
