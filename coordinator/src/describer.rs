//! Asks workers for the types of calls of user-defined functions, because coordinators run no user code.

use crate::worker_requests::{POLL_INTERVAL, PendingReply, WORKER_WAIT, WorkerRequests};
use bytes::Bytes;
use holdfast_common::limits::DESCRIBE_DEADLINE;
use holdfast_dataflow::udf::{CallDescription, DescribeRequest, UdfError, UdfErrorKind};
use holdfast_proto::control::DescribeFunction;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::BTreeSet;
use tokio::time::Instant;

const NO_WORKER: &str = "no worker that allows user code is registered; set 'user-code.mode' on the workers as on the \
                         coordinators, and restart them";

async fn description(mut pending: PendingReply) -> Result<CallDescription, UdfError> {
    let json = pending.reply().await;
    let failed = |what: String| {
        let text = format!("worker '{}' {what}; try again", pending.worker);
        UdfError::new(UdfErrorKind::Unavailable, text)
    };
    let json = json.ok_or_else(|| failed("was lost while it loaded the function".to_owned()))?;
    serde_json::from_slice::<Result<CallDescription, UdfError>>(&json).map_err(|error| {
        failed(format!(
            "has sent an invalid description of the function: {error}"
        ))
    })?
}

/// Asks one worker after another, as long as the failure is the worker's and not the function's.
pub async fn describe_function(
    workers: &WorkerRequests,
    request: &DescribeRequest,
) -> Result<CallDescription, UdfError> {
    use UdfErrorKind::{Disabled, Invalid, MissingRuntime, Timeout, Unavailable};
    let json = serde_json::to_vec(request).map_err(|error| UdfError::new(Invalid, error.to_string()))?;
    let json = Bytes::from(json);
    let body = |id| {
        Body::DescribeFunction(DescribeFunction {
            id,
            request: json.clone(),
        })
    };
    let started = Instant::now();
    let mut tried = BTreeSet::new();
    let mut failure = None;
    loop {
        let Some(pending) = workers.send(|worker| worker.allows_user_code, &mut tried, body) else {
            if failure.is_some() || started.elapsed() >= WORKER_WAIT {
                return Err(failure.unwrap_or_else(|| UdfError::new(Unavailable, NO_WORKER)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let worker = pending.worker.clone();
        match tokio::time::timeout_at(started + DESCRIBE_DEADLINE, description(pending)).await {
            Ok(Err(error)) if matches!(error.kind, Disabled | MissingRuntime | Unavailable) => {
                failure = Some(error);
            }
            Ok(answer) => return answer,
            Err(_) => {
                let text = format!(
                    "loading function '{}' timed out after {} s; see the log of worker '{worker}'",
                    request.function.name,
                    DESCRIBE_DEADLINE.as_secs()
                );
                return Err(UdfError::new(Timeout, text));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::leader::input::SessionId;
    use crate::worker_requests::{RequestTarget, WorkerAbilities};
    use holdfast_dataflow::udf::{Language, UdfIdentity};
    use holdfast_proto::control::CoordinatorMessage;
    use std::collections::BTreeMap;
    use tokio::sync::mpsc;

    /// A worker that answers its first question with an error of this kind. Without one, the leader gives the worker up.
    fn start_worker(workers: &WorkerRequests, session: SessionId, kind: Option<UdfErrorKind>) {
        let (stream, mut messages) = mpsc::channel(1);
        let abilities = WorkerAbilities {
            name: format!("w{session}"),
            allows_user_code: true,
            ..WorkerAbilities::default()
        };
        workers.attach(session, RequestTarget::new(abilities, stream.downgrade()));
        let workers = workers.clone();
        tokio::spawn(async move {
            let message: CoordinatorMessage = messages.recv().await.unwrap().unwrap();
            if let (Some(Body::DescribeFunction(asked)), Some(kind)) = (message.body, kind) {
                let answer = Err::<CallDescription, _>(UdfError::new(kind, format!("of {session}")));
                let result = serde_json::to_vec(&answer).unwrap().into();
                workers.answered(session, asked.id, result);
            }
            drop(stream);
        });
    }

    async fn error_with(workers: &[Option<UdfErrorKind>]) -> String {
        let requests = WorkerRequests::default();
        for (session, kind) in (1..).zip(workers) {
            start_worker(&requests, session, *kind);
        }
        let request = DescribeRequest {
            function: UdfIdentity {
                name: "f".to_owned(),
                language: Language::Java,
                class: "F".to_owned(),
                artifacts: Vec::new(),
            },
            arguments: Vec::new(),
            settings: BTreeMap::new(),
        };
        describe_function(&requests, &request).await.unwrap_err().message
    }

    #[tokio::test(start_paused = true)]
    async fn another_worker_is_asked_unless_the_function_is_at_fault() {
        use UdfErrorKind::{Crashed, Invalid, MissingRuntime};
        assert_eq!(
            error_with(&[None, Some(MissingRuntime), Some(Invalid)]).await,
            "of 3"
        );
        assert_eq!(error_with(&[Some(Crashed), Some(Invalid)]).await, "of 1");
        assert_eq!(error_with(&[Some(MissingRuntime)]).await, "of 1");
        assert_eq!(error_with(&[]).await, NO_WORKER);
    }
}
