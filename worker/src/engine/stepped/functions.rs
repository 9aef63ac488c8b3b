//! Makes the calls of user-defined functions synchronous. Otherwise the speed of a runner would decide which task works next.

use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::Wake;
use holdfast_dataflow::udf::{
    CallContext, CallReply, FunctionChannel, FunctionRuntime, UdfCall, UdfError, ViewBudget,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

/// A channel is polled again after this time even without a wake. The runner's own timeout bounds the whole wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A runtime whose channels block until the runner has answered.
pub(super) struct BlockingFunctions(pub Arc<dyn FunctionRuntime>);

impl FunctionRuntime for BlockingFunctions {
    fn open(&self, call: &UdfCall, context: CallContext) -> Result<Box<dyn FunctionChannel>, UdfError> {
        let (wake, woken) = sync_channel(1);
        let wake = Wake::new(move || {
            // A full channel has the message already.
            let _ = wake.try_send(());
        });
        Ok(Box::new(BlockingChannel {
            channel: self.0.open(call, CallContext { wake, ..context })?,
            woken,
            unanswered: VecDeque::new(),
        }))
    }

    fn view_budget(&self) -> Arc<ViewBudget> {
        self.0.view_budget()
    }
}

struct BlockingChannel {
    channel: Box<dyn FunctionChannel>,
    woken: Receiver<()>,
    /// The number of rows of each request that is not answered completely.
    unanswered: VecDeque<usize>,
}

impl BlockingChannel {
    fn wait(&self) {
        // The caller polls again, whether the channel has woken it or not.
        let _ = self.woken.recv_timeout(POLL_INTERVAL);
    }
}

impl FunctionChannel for BlockingChannel {
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError> {
        self.unanswered.push_back(request.num_rows());
        self.channel.send(request)
    }

    fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
        // An idle channel is not polled: when its runner's failure is noticed must not depend on timing.
        while let Some(&rows) = self.unanswered.front() {
            let Some(reply) = self.channel.poll()? else {
                self.wait();
                continue;
            };
            if reply.rows_done >= rows {
                self.unanswered.pop_front();
            }
            return Ok(Some(reply));
        }
        Ok(None)
    }

    fn poll_close(&mut self) -> Result<bool, UdfError> {
        while !self.channel.poll_close()? {
            self.wait();
        }
        Ok(true)
    }
}
