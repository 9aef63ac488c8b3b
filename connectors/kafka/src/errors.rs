//! Maps the Kafka client's errors to connector errors with advice, and runs blocking requests on the IO pool.

use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::warnings::Warnings;
use holdfast_kafka_client::{Error, ResponseError};
use holdfast_runtime::io_pool;
use std::time::Duration;

/// Runs calls to brokers and waits for them. For threads that may block, never a slot's. Every failure is
/// retriable: a commit must outlast an expired password.
pub(super) fn wait<T: Send + 'static, F: Future<Output = Result<T, Error>> + 'static>(
    deadline: Duration,
    work: impl FnOnce() -> F + Send + 'static,
) -> Result<T, ConnectorError> {
    let result = io_pool::block_on(deadline, work)
        .map_err(|e| ConnectorError::io(format!("Kafka request failed: {e}")).caused_by(e))?;
    result.map_err(|e| ConnectorError::io(with_advice(&e)).caused_by(e))
}

/// What a failure of the client means for a reader or writer.
pub(super) fn classify(error: &Error) -> ConnectorError {
    use ResponseError as Code;
    let text = with_advice(error);
    let failure = match error {
        Error::DataLoss(_) | Error::TooLarge(_) => ConnectorError::data(text),
        Error::Settings(_) => ConnectorError::definition(text),
        // These name the transaction, whose id differs at each attempt.
        Error::Refused {
            code: code @ (Code::InvalidTransactionTimeout | Code::TransactionalIdAuthorizationFailed),
            ..
        } => ConnectorError::definition(format!(
            "Kafka rejects the sink's transactions: {code:?}{}",
            advice(*code)
        )),
        Error::Refused { code, .. } if is_permanent(*code) => ConnectorError::definition(text),
        _ => ConnectorError::io(text),
    };
    failure.caused_by(error.clone())
}

/// Whether only a change of the table or of Kafka's settings helps.
fn is_permanent(code: ResponseError) -> bool {
    use ResponseError as Code;
    matches!(
        code,
        Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::ClusterAuthorizationFailed
            | Code::InvalidTopicException
            | Code::InvalidGroupId
            | Code::InvalidRequiredAcks
            | Code::PolicyViolation
            | Code::UnsupportedVersion
            | Code::UnsupportedCompressionType
            | Code::UnsupportedForMessageFormat
    )
}

pub(super) fn with_advice(error: &Error) -> String {
    format!("{error}{}", error.code().map_or("", advice))
}

fn advice(code: ResponseError) -> &'static str {
    use ResponseError as Code;
    match code {
        Code::MessageTooLarge => "; raise the topic's max.message.bytes",
        Code::RecordListTooLarge => "; raise the topic's segment.bytes",
        Code::InvalidRecord => "; a compacted topic needs a key ('key.fields')",
        Code::InvalidTimestamp => {
            "; see the topic's message.timestamp.before.max.ms and message.timestamp.after.max.ms"
        }
        Code::InvalidTransactionTimeout => {
            "; set 'properties.transaction.timeout.ms' to at most the brokers' transaction.max.timeout.ms"
        }
        Code::TransactionalIdAuthorizationFailed => {
            "; grant Write on the ids that begin with 'sink.transactional-id-prefix'"
        }
        Code::ProducerFenced | Code::InvalidProducerEpoch => {
            "; the transaction has outlived 'properties.transaction.timeout.ms', or a newer attempt has aborted it"
        }
        Code::UnsupportedForMessageFormat => {
            "; a message format from before Kafka 0.11 needs 'properties.enable.idempotence' = 'false', and has no transactions"
        }
        _ => "",
    }
}

/// Counts a request that a broker has delayed because of `quota`.
pub(super) fn report_throttle(warnings: &Warnings, broker: i32, quota: &str) {
    warnings.report("requests that Kafka has throttled", 1, || {
        format!("broker {broker} enforces a quota on this client; see {quota} and request_percentage")
    });
}
