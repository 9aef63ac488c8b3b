//! An operator's channel to one instance of a function. The slot thread only encodes requests and moves them to a queue. A task
//! of the IO pool writes requests and reads replies at the same time, so a full socket in one direction never blocks the other.

use crate::connection::{RunnerCall, RunnerConnection, of_function, within};
use crate::frame::{RunnerFault, RunnerHeader, encode_frame, read_frame, write_frame};
use crate::replies::{check_reply, decode_batch};
use arrow::buffer::Buffer;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::RUNNER_REPLIES_MAX;
use holdfast_dataflow::connector::Wake;
use holdfast_dataflow::udf::{CallReply, FunctionChannel, FunctionKind, UdfCall, UdfError, UdfErrorKind};
use holdfast_runtime::io_pool;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::mpsc::{self, Receiver, Sender, UnboundedReceiver, UnboundedSender};

struct EncodedCall {
    rows: usize,
    frame: Vec<Buffer>,
}

pub(crate) struct RunnerChannel {
    name: String,
    /// The operator limits how many are pending.
    requests: UnboundedSender<EncodedCall>,
    replies: Receiver<CallReply>,
    closing: Arc<Notify>,
    /// How the task has ended.
    outcome: Arc<OnceLock<Result<(), UdfError>>>,
    _lease: Arc<dyn Send + Sync>,
}

impl RunnerChannel {
    /// Opens the function with this `open` header. The channel holds `lease` for as long as it lives.
    pub(crate) fn open(
        runner: RunnerCall,
        call: &UdfCall,
        header: Value,
        wake: Wake,
        lease: Arc<dyn Send + Sync>,
    ) -> Self {
        let (requests, queued) = mpsc::unbounded_channel();
        let (answers, replies) = mpsc::channel(RUNNER_REPLIES_MAX);
        let (closing, outcome) = (Arc::new(Notify::new()), Arc::new(OnceLock::new()));
        let task = RunnerChannelTask {
            runner,
            kind: call.description.kind,
            schema: call.reply_schema(),
            replies: answers,
            closing: Arc::clone(&closing),
            outcome: Arc::clone(&outcome),
            wake,
        };
        io_pool::spawn(move || task.run(header, queued));
        Self {
            name: call.function.name.clone(),
            requests,
            replies,
            closing,
            outcome,
            _lease: lease,
        }
    }

    /// Why the task has ended.
    fn error(&self) -> UdfError {
        let message = match self.outcome.get() {
            Some(Err(error)) => return error.clone(),
            Some(Ok(())) => "it was called after the end of its input",
            None => "the worker's task for its runner has panicked",
        };
        of_function(&self.name, &UdfError::new(UdfErrorKind::Crashed, message))
    }
}

impl FunctionChannel for RunnerChannel {
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError> {
        if self.outcome.get().is_some() {
            return Err(self.error());
        }
        let rows = request.num_rows();
        let schema = (request.num_columns() > 0).then_some(request.schema_ref().as_ref());
        let frame = encode_frame(&json!({"type": "call", "rows": rows}), schema, Some(&request));
        let frame = frame.map_err(|error| of_function(&self.name, &error))?;
        // The task ends only with an error, which the next poll returns.
        let _ = self.requests.send(EncodedCall { rows, frame });
        Ok(())
    }

    fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
        match (self.replies.try_recv(), self.outcome.get()) {
            (Ok(reply), _) => Ok(Some(reply)),
            (Err(TryRecvError::Empty), None) | (_, Some(Ok(()))) => Ok(None),
            _ => Err(self.error()),
        }
    }

    fn poll_close(&mut self) -> Result<bool, UdfError> {
        self.closing.notify_one();
        self.poll()?;
        Ok(matches!(self.outcome.get(), Some(Ok(()))))
    }
}

/// A JVM never runs a static initializer again after it has thrown.
fn is_failed_initializer(message: &str) -> bool {
    message.contains("ExceptionInInitializerError") || message.contains("Could not initialize class")
}

struct RunnerChannelTask {
    runner: RunnerCall,
    kind: FunctionKind,
    schema: SchemaRef,
    replies: Sender<CallReply>,
    closing: Arc<Notify>,
    outcome: Arc<OnceLock<Result<(), UdfError>>>,
    wake: Wake,
}

impl RunnerChannelTask {
    async fn run(self, header: Value, requests: UnboundedReceiver<EncodedCall>) {
        let mut outcome = Ok(());
        if let Err(fault) = self.serve(header, requests).await {
            // A failed `open` may have left static fields half set.
            self.runner.process.is_reusable.store(false, Ordering::Relaxed);
            let mut error = self.runner.fail(fault).await;
            // Some worker has described the call, so this one must not end the job for good: a restart may find the runtime.
            if error.kind == UdfErrorKind::MissingRuntime {
                error.kind = UdfErrorKind::Unavailable;
            }
            outcome = Err(error);
        }
        let _ = self.outcome.set(outcome);
        self.wake.wake();
    }

    /// Returns without a fault when the operator has closed or dropped the channel.
    async fn serve(
        &self,
        header: Value,
        requests: UnboundedReceiver<EncodedCall>,
    ) -> Result<(), RunnerFault> {
        let mut connection = self.runner.connect().await?;
        tokio::select! {
            biased;
            () = self.replies.closed() => {}
            exchanged = self.exchange(&mut connection, header, requests) => return exchanged,
            error = self.runner.process.ended() => return Err(error.into()),
        }
        self.runner.cancel(connection).await;
        Ok(())
    }

    async fn exchange(
        &self,
        connection: &mut RunnerConnection,
        header: Value,
        mut requests: UnboundedReceiver<EncodedCall>,
    ) -> Result<(), RunnerFault> {
        match self
            .runner
            .begin(connection, header, Some(self.schema.as_ref()))
            .await?
        {
            RunnerHeader::Opened {} => {}
            other => return Err(other.into_fault()),
        }
        let RunnerConnection { reader, writer, .. } = connection;
        let (sent, pending) = mpsc::unbounded_channel();
        let writing = async {
            while let Some(request) = requests.recv().await {
                let _ = sent.send(request.rows);
                // The reader finds out why: the runner may have sent an error before it closed the connection.
                if write_frame(writer, &request.frame).await.is_err() {
                    break;
                }
            }
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            biased;
            never = writing => match never {},
            fault = self.read_replies(reader, pending) => match fault? {},
            () = self.closing.notified() => {}
        }
        self.runner.close(connection).await
    }

    /// `pending` has the number of rows of each request that is written.
    async fn read_replies(
        &self,
        reader: &mut BufReader<OwnedReadHalf>,
        mut pending: UnboundedReceiver<usize>,
    ) -> Result<Infallible, RunnerFault> {
        let limit = self.runner.timeout;
        loop {
            let rows = tokio::select! {
                biased;
                rows = pending.recv() => rows,
                // Without a request, only an error or the end of the connection can arrive.
                _ = reader.fill_buf() => pending.try_recv().ok(),
            };
            let mut done = 0;
            while rows.is_none_or(|rows| done < rows) {
                let (header, body) = within(limit, read_frame(reader))
                    .await
                    .ok_or(RunnerFault::Silent(limit))??;
                let reply = match (header, rows) {
                    (RunnerHeader::Result { rows_done, failures }, Some(rows)) => {
                        let batch = decode_batch(&body, &self.schema)?;
                        check_reply(self.kind, done..rows, batch, rows_done, failures)?
                    }
                    (other, _) => return Err(other.into_fault()),
                };
                if reply
                    .failures
                    .iter()
                    .any(|failure| is_failed_initializer(&failure.message))
                {
                    self.runner.process.is_reusable.store(false, Ordering::Relaxed);
                }
                done = reply.rows_done;
                // A full queue is backpressure, during which no timeout runs. A closed one ends `serve`.
                let _ = self.replies.send(reply).await;
                self.wake.wake();
            }
        }
    }
}
