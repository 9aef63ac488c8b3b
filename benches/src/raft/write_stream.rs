//! A client of `ExecuteStream` that many writers share. The requests that wait together travel in one message.

use anyhow::{Context, Result, bail};
use holdfast_proto::client::client_client::ClientClient;
use holdfast_proto::client::{ExecuteRequest, ExecuteRequests, ExecuteResponse, execute_result};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tonic::transport::Channel;

/// Requests in one message.
const MESSAGE_REQUESTS_MAX: usize = 1024;

type ResultSender = oneshot::Sender<Option<execute_result::Outcome>>;

/// One open call. It ends when this is dropped.
pub struct WriteStream {
    requests: mpsc::UnboundedSender<(ExecuteRequest, ResultSender)>,
    reader: JoinHandle<()>,
}

impl WriteStream {
    /// Opens the call.
    ///
    /// # Errors
    /// If the coordinator is unreachable, or too old to know the call.
    pub async fn open(mut client: ClientClient<Channel>) -> Result<Self> {
        let (requests, mut waiting) = mpsc::unbounded_channel::<(ExecuteRequest, ResultSender)>();
        let (sent, mut unanswered) = mpsc::unbounded_channel();
        let messages = futures::stream::poll_fn(move |cx| {
            let mut taken = Vec::new();
            waiting
                .poll_recv_many(cx, &mut taken, MESSAGE_REQUESTS_MAX)
                .map(|count| {
                    // Once the reader has ended, a request is dropped here and its writer fails.
                    let requests = taken
                        .into_iter()
                        .filter_map(|(request, result)| sent.send(result).ok().map(|()| request));
                    (count > 0).then(|| ExecuteRequests {
                        requests: requests.collect(),
                    })
                })
        });
        let mut incoming = client.execute_stream(messages).await?.into_inner();
        let reader = tokio::spawn(async move {
            while let Ok(Some(message)) = incoming.message().await {
                for result in message.results {
                    let Ok(writer) = unanswered.try_recv() else { return };
                    let _ = writer.send(result.outcome);
                }
            }
        });
        Ok(Self { requests, reader })
    }

    /// Whether the call has ended, so that another one is needed.
    pub fn has_ended(&self) -> bool {
        self.reader.is_finished()
    }

    /// As the call `Execute`.
    ///
    /// # Errors
    /// If the request fails, or the call ends before its result.
    pub async fn execute(&self, request: ExecuteRequest) -> Result<ExecuteResponse> {
        let (sender, result) = oneshot::channel();
        // A failure drops the sender, which the receiver reports.
        let _ = self.requests.send((request, sender));
        match result.await.context("the stream has ended")? {
            Some(execute_result::Outcome::Response(response)) => Ok(response),
            other => bail!("the write has failed: {other:?}"),
        }
    }
}
