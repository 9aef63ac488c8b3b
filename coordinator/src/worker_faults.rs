//! Has a worker inject a drill's fault into its own process.

use crate::worker_requests::{WorkerAbilities, WorkerRequests};
use holdfast_common::features::DRILL_FAULTS;
use holdfast_proto::control::InjectFault;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::BTreeSet;
use std::time::Duration;

/// Why a process has not confirmed a fault. The message is a clause about the process.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultOrderError {
    /// The process has not injected the fault.
    #[error("{0}")]
    Refused(String),
    /// The process may have injected the fault.
    #[error("it has not responded: {0}")]
    Unanswered(String),
}

/// Sends the order, with an id of its own, to the worker with this resource id.
///
/// # Errors
/// If the worker refuses the fault, or does not reply before the deadline.
pub async fn inject_into_worker(
    workers: &WorkerRequests,
    name: &str,
    order: InjectFault,
    deadline: Duration,
) -> Result<(), FaultOrderError> {
    let is_victim = |worker: &WorkerAbilities| worker.name == name && worker.feature_level >= DRILL_FAULTS;
    let request = |id| Body::InjectFault(InjectFault { id, ..order });
    let Some(mut pending) = workers.send(is_victim, &mut BTreeSet::new(), request) else {
        return Err(FaultOrderError::Refused(format!(
            "it is not attached to the leader, or its version is below feature level {DRILL_FAULTS}"
        )));
    };
    match tokio::time::timeout(deadline, pending.reply()).await {
        Ok(Some(refusal)) if refusal.is_empty() => Ok(()),
        Ok(Some(refusal)) => Err(FaultOrderError::Refused(
            String::from_utf8_lossy(&refusal).into_owned(),
        )),
        Ok(None) => Err(FaultOrderError::Unanswered("the leader has lost it".to_owned())),
        Err(_) => Err(FaultOrderError::Unanswered("the request timed out".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker_requests::RequestTarget;
    use tokio::sync::mpsc;

    #[tokio::test(start_paused = true)]
    async fn only_the_named_worker_gets_the_order_and_only_if_it_knows_the_message() {
        for (name, feature_level, is_sent) in [
            ("victim", DRILL_FAULTS, true),
            ("victim", DRILL_FAULTS - 1, false),
            ("other", DRILL_FAULTS, false),
        ] {
            let requests = WorkerRequests::default();
            let abilities = WorkerAbilities {
                name: name.to_owned(),
                feature_level,
                ..WorkerAbilities::default()
            };
            let (stream, mut messages) = mpsc::channel(1);
            requests.attach(1, RequestTarget::new(abilities, stream.downgrade()));
            let outcome = inject_into_worker(
                &requests,
                "victim",
                InjectFault::default(),
                Duration::from_secs(1),
            )
            .await;
            assert_eq!(messages.try_recv().is_ok(), is_sent, "{name}, {feature_level}");
            assert_eq!(matches!(outcome, Err(FaultOrderError::Unanswered(_))), is_sent);
        }
    }
}
