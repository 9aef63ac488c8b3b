//! Holds a table function's results back until their row is done, so that a row that becomes a dead letter has emitted nothing.

use super::request::{COLLECTED_BYTES_MAX, request_rows};
use arrow::compute::concat_batches;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::udf::{CallReply, FunctionChannel, UdfError, UdfErrorKind};

/// A channel whose replies have only the results of rows that are done, unless one row has more than [`COLLECTED_BYTES_MAX`].
pub(super) struct WholeRows {
    channel: Box<dyn FunctionChannel>,
    /// The results of the request's row `held_row`, which is not done yet.
    held: Vec<RecordBatch>,
    held_row: usize,
    held_bytes: usize,
}

impl WholeRows {
    pub fn new(channel: Box<dyn FunctionChannel>) -> Self {
        Self {
            channel,
            held: Vec::new(),
            held_row: 0,
            held_bytes: 0,
        }
    }

    fn release(&mut self) -> Vec<RecordBatch> {
        self.held_bytes = 0;
        std::mem::take(&mut self.held)
    }
}

impl FunctionChannel for WholeRows {
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError> {
        self.channel.send(request)
    }

    fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
        let Some(mut reply) = self.channel.poll()? else {
            return Ok(None);
        };
        let done = request_rows(&reply).partition_point(|row| (*row as usize) < reply.rows_done);
        let mut parts = match self.held_row < reply.rows_done {
            true => self.release(),
            false => Vec::new(),
        };
        parts.push(reply.batch.slice(0, done));
        let open = reply.batch.slice(done, reply.batch.num_rows() - done);
        if open.num_rows() > 0 {
            let bytes = open
                .columns()
                .iter()
                .map(|column| column.to_data().get_slice_memory_size());
            self.held_bytes += bytes.flatten().sum::<usize>();
            self.held_row = reply.rows_done;
            self.held.push(open);
        }
        if self.held_bytes > COLLECTED_BYTES_MAX {
            parts.extend(self.release());
        }
        reply.batch = concat_batches(reply.batch.schema_ref(), &parts).map_err(|error| {
            let message = format!("protocol error in the runner of a table function: {error}");
            UdfError::new(UdfErrorKind::Crashed, message)
        })?;
        Ok(Some(reply))
    }

    fn poll_close(&mut self) -> Result<bool, UdfError> {
        self.channel.poll_close()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{ArrayRef, Int32Array};
    use std::sync::Arc;

    /// Each reply has the request's rows of its results, and how many rows are done.
    struct Replies(std::vec::IntoIter<(Vec<i32>, usize)>);

    impl FunctionChannel for Replies {
        fn send(&mut self, _request: RecordBatch) -> Result<(), UdfError> {
            Ok(())
        }

        fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
            Ok(self.0.next().map(|(rows, rows_done)| {
                let rows: ArrayRef = Arc::new(Int32Array::from(rows));
                CallReply {
                    batch: RecordBatch::try_from_iter([("value", rows.clone()), ("row", rows)]).unwrap(),
                    rows_done,
                    failures: Vec::new(),
                }
            }))
        }

        fn poll_close(&mut self) -> Result<bool, UdfError> {
            Ok(true)
        }
    }

    #[test]
    fn results_wait_until_their_row_is_done() {
        let replies = vec![
            (vec![0, 1], 1),
            (vec![1], 1),
            (vec![1, 2], 2),
            (vec![], 3),
            (vec![0], 0),
        ];
        let mut channel = WholeRows::new(Box::new(Replies(replies.into_iter())));
        let replies = std::iter::from_fn(|| channel.poll().unwrap());
        let rows: Vec<Vec<i32>> = replies.map(|reply| request_rows(&reply).to_vec()).collect();
        assert_eq!(rows, [vec![0], vec![], vec![1, 1, 1], vec![2], vec![]]);
    }
}
