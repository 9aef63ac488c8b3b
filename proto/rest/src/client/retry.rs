//! Whether a request may be retried: a pure function of the outcome of its last attempt.

use bytes::Bytes;
use hyper::StatusCode;
use std::fmt;

/// Whether a request can safely be executed twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// A read, or a write with an idempotency key.
    Idempotent,
    /// Retried only if the last attempt certainly had no effect.
    NotIdempotent,
}

/// The result of sending a request to one coordinator.
#[derive(Debug, Clone)]
pub enum AttemptOutcome {
    /// The coordinator was not reached.
    NotSent(String),
    /// One side has rejected the other's certificate.
    Untrusted(String),
    /// Sent, but there is no complete response.
    NoResponse(String),
    /// The coordinator responded.
    Response {
        /// HTTP status.
        status: StatusCode,
        /// The coordinator does not know whether it took effect.
        outcome_unknown: bool,
        /// The body.
        body: Bytes,
    },
}

impl AttemptOutcome {
    /// Whether the request may have been executed without a confirmation.
    #[must_use]
    pub fn may_have_had_effect(&self) -> bool {
        match self {
            Self::NotSent(_) | Self::Untrusted(_) => false,
            Self::NoResponse(_) => true,
            Self::Response { outcome_unknown, .. } => *outcome_unknown,
        }
    }
}

impl fmt::Display for AttemptOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSent(reason) | Self::Untrusted(reason) | Self::NoResponse(reason) => f.write_str(reason),
            Self::Response { status, body, .. } => {
                let errors = serde_json::from_slice(body).ok().and_then(|v| super::errors(&v));
                match errors {
                    Some(errors) => f.write_str(&errors),
                    None => write!(f, "{status}"),
                }
            }
        }
    }
}

/// What to do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryDecision<'a> {
    /// The response is final.
    Done { status: StatusCode, body: &'a [u8] },
    /// Try another coordinator, or the same one later.
    Retry,
    /// Stop: it may have taken effect.
    Unknown,
}

/// The retry rule.
#[must_use]
pub fn decide(idempotency: Idempotency, outcome: &AttemptOutcome) -> RetryDecision<'_> {
    let uncertain = match idempotency {
        Idempotency::Idempotent => RetryDecision::Retry,
        Idempotency::NotIdempotent => RetryDecision::Unknown,
    };
    match outcome {
        AttemptOutcome::NotSent(_) | AttemptOutcome::Untrusted(_) => RetryDecision::Retry,
        AttemptOutcome::NoResponse(_) => uncertain,
        AttemptOutcome::Response {
            status,
            outcome_unknown,
            body,
        } => match *status {
            StatusCode::SERVICE_UNAVAILABLE if *outcome_unknown => uncertain,
            // Busy, stopping, without a leader: rejected before it had any effect.
            StatusCode::SERVICE_UNAVAILABLE => RetryDecision::Retry,
            status => RetryDecision::Done { status, body },
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: StatusCode, outcome_unknown: bool) -> AttemptOutcome {
        AttemptOutcome::Response {
            status,
            outcome_unknown,
            body: Bytes::new(),
        }
    }

    #[test]
    fn only_what_certainly_had_no_effect_is_sent_again() {
        let refused = AttemptOutcome::NotSent("refused".into());
        let cut = AttemptOutcome::NoResponse("reset".into());
        let busy = answer(StatusCode::SERVICE_UNAVAILABLE, false);
        let outcome_unknown = answer(StatusCode::SERVICE_UNAVAILABLE, true);
        for (idempotency, outcome, expected) in [
            (Idempotency::NotIdempotent, &refused, RetryDecision::Retry),
            (Idempotency::NotIdempotent, &cut, RetryDecision::Unknown),
            (Idempotency::NotIdempotent, &busy, RetryDecision::Retry),
            (
                Idempotency::NotIdempotent,
                &outcome_unknown,
                RetryDecision::Unknown,
            ),
            (Idempotency::Idempotent, &refused, RetryDecision::Retry),
            (Idempotency::Idempotent, &cut, RetryDecision::Retry),
            (Idempotency::Idempotent, &busy, RetryDecision::Retry),
            (Idempotency::Idempotent, &outcome_unknown, RetryDecision::Retry),
        ] {
            assert_eq!(
                decide(idempotency, outcome),
                expected,
                "{idempotency:?} {outcome:?}"
            );
        }
        for status in [
            StatusCode::OK,
            StatusCode::ACCEPTED,
            StatusCode::BAD_REQUEST,
            StatusCode::CONFLICT,
        ] {
            assert_eq!(
                decide(Idempotency::NotIdempotent, &answer(status, false)),
                RetryDecision::Done { status, body: &[] }
            );
        }
    }
}
