//! The simulated operator that replaces a coordinator with a lost disk. It retries at any coordinator that claims to be the
//! leader.

use super::trace;
use holdfast_common::NodeId;
use holdfast_raft::{MembershipError, testing};
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

/// Between an answer and the next try.
const PAUSE_MS: u64 = 100;
/// A leader that does not answer for this long is left to itself, and the next one is asked.
const WAIT_TIMEOUT_MS: u64 = 2_000;

/// One replacement.
pub(super) struct Replacing {
    id: NodeId,
    asked: Option<Receiver<Result<bool, MembershipError>>>,
    next_ms: u64,
}

/// What the cluster is to do.
pub(super) enum Step {
    Wait,
    Done,
    /// The newcomer has entries of a leader whose addition of it was lost.
    EmptyAgain,
}

impl Replacing {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            id,
            asked: None,
            next_ms: 0,
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    pub(super) fn step(&mut self, now_ms: u64, coordinators: &[NodeId]) -> Step {
        if let Some(asked) = &mut self.asked {
            match asked.try_recv() {
                Err(TryRecvError::Empty) if now_ms < self.next_ms => return Step::Wait,
                Ok(Ok(_)) => {
                    trace::event(&format!("coordinator {} is replaced", self.id));
                    trace::count("replacements", 1);
                    return Step::Done;
                }
                Ok(Err(MembershipError::Invalid(why))) if why.contains("has been a member before") => {
                    trace::event(&why);
                    return Step::EmptyAgain;
                }
                other => trace::event(&format!("coordinator {} is not replaced yet: {other:?}", self.id)),
            }
            (self.asked, self.next_ms) = (None, now_ms + PAUSE_MS);
        }
        if now_ms >= self.next_ms {
            let leading = coordinators.iter().filter_map(|id| {
                let node = testing::node(*id)?;
                let leadership = node.metrics()?.leadership;
                leadership.is_leader.then_some((leadership.term, node))
            });
            if let Some((_, leader)) = leading.max_by_key(|(term, _)| *term) {
                (self.asked, self.next_ms) = (Some(leader.replace(self.id)), now_ms + WAIT_TIMEOUT_MS);
            }
        }
        Step::Wait
    }
}
