//! The threads on which all Kafka tables of a process wait for brokers.

use holdfast_dataflow::connector::ConnectorError;
use holdfast_kafka::{Error, ResponseError};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::task::{AbortOnDropHandle, LocalPoolHandle};

/// Runs a task there.
pub(super) fn spawn<F: Future<Output = ()> + 'static>(
    task: impl FnOnce() -> F + Send + 'static,
) -> JoinHandle<()> {
    // Senders compress on them, so that their number grows with the machine.
    static POOL: LazyLock<LocalPoolHandle> = LazyLock::new(|| {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        LocalPoolHandle::new((processors / 2).clamp(2, 16))
    });
    POOL.spawn_pinned(task)
}

/// Runs calls to brokers and waits for them. For threads that may block, never a slot's.
pub(super) fn wait<T: Send + 'static, F: Future<Output = Result<T, Error>> + 'static>(
    deadline: Duration,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T, ConnectorError> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let _running = AbortOnDropHandle::new(spawn(move || async move {
        let _ = sender.send(Box::pin(work()).await);
    }));
    match receiver.recv_timeout(deadline) {
        Ok(result) => result.map_err(|e| failed(&e)),
        Err(_) => Err(ConnectorError::Io(format!(
            "Kafka did not answer within {} s",
            deadline.as_secs()
        ))),
    }
}

/// What a failure of the client means for a job, and what helps.
pub(super) fn failed(error: &Error) -> ConnectorError {
    use ResponseError as Code;
    let advice = match error.code() {
        Some(Code::MessageTooLarge | Code::RecordListTooLarge) => {
            "; raise the topic's max.message.bytes, or lower 'properties.batch.size'"
        }
        Some(Code::InvalidTransactionTimeout) => {
            "; set 'properties.transaction.timeout.ms' to at most the brokers' transaction.max.timeout.ms"
        }
        Some(Code::ProducerFenced | Code::InvalidProducerEpoch) => {
            "; the transaction has outlived 'properties.transaction.timeout.ms', or a newer attempt has aborted it"
        }
        _ => "",
    };
    ConnectorError::Io(format!("{error}{advice}"))
}
