//! A server's heartbeats. The leader's answer renews the sessions that were active. A heartbeat is *confirmed* when the server's
//! tree has also caught up with the answer, and so it is the barrier for `sync` and for connecting.
//!
//! Several are under way on a slow link. A lease counts from the sending of its heartbeat, and one that had to wait for the
//! answer before it would have too little left.

use super::connection::{ClientConnection, ConnectionId};
use holdfast_common::delay::PeakDelay;
use holdfast_proto::zookeeper as pb;
use std::collections::VecDeque;
use std::time::Duration;

/// Between two heartbeats, unless a client waits for one and none is under way.
const INTERVAL_MS: u64 = 250;
/// Heartbeats under way.
pub(crate) const UNANSWERED_MAX: usize = 32;
/// Answers that the tree has not caught up with. At this many the server stops renewing sessions, and loses its clients.
const LAGGING_MAX: usize = 256;
/// A leader that owes an answer and sends nothing is given up after the first time plus twice the peak delay, and at the latest
/// after the second. Attaching again is harmless, but loses what is under way.
const LEADER_TIMEOUT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(15));
const DELAY_HALF_LIFE: Duration = Duration::from_secs(20);

pub(super) struct SentHeartbeat {
    pub(super) id: u64,
    pub(super) sent_ms: u64,
    pub(super) connections: Vec<ConnectionId>,
}

struct AnsweredHeartbeat {
    id: u64,
    sent_ms: u64,
    /// The tree must reach it.
    position: u64,
}

pub(super) struct ServerHeartbeats {
    last_id: u64,
    last_sent_ms: u64,
    last_answer_ms: Option<u64>,
    confirmed_id: u64,
    /// Those with [`ClientConnection::is_due`].
    due: Vec<ConnectionId>,
    is_urgent: bool,
    unanswered: VecDeque<SentHeartbeat>,
    answered: VecDeque<AnsweredHeartbeat>,
    /// From a heartbeat to its answer.
    delay: PeakDelay,
}

impl ServerHeartbeats {
    pub(super) fn new() -> Self {
        Self {
            last_id: 0,
            last_sent_ms: 0,
            last_answer_ms: None,
            confirmed_id: 0,
            due: Vec::new(),
            is_urgent: false,
            unanswered: VecDeque::new(),
            answered: VecDeque::new(),
            delay: PeakDelay::new(DELAY_HALF_LIFE),
        }
    }

    /// The client has sent or been answered a request.
    pub(super) fn on_activity(&mut self, connection: &mut ClientConnection, now_ms: u64) {
        connection.unconfirmed_since_ms.get_or_insert(now_ms);
        if !std::mem::replace(&mut connection.is_due, true) {
            self.due.push(connection.id);
        }
    }

    /// Asks for the next heartbeat at once, and returns its id.
    pub(super) fn request(&mut self) -> u64 {
        self.is_urgent = true;
        self.last_id + 1
    }

    pub(super) fn is_confirmed(&self, id: u64) -> bool {
        id <= self.confirmed_id
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        let is_wanted =
            (self.is_urgent && self.unanswered.is_empty()) || now_ms >= self.last_sent_ms + INTERVAL_MS;
        is_wanted && self.unanswered.len() < UNANSWERED_MAX && self.answered.len() < LAGGING_MAX
    }

    /// Since when the leader has owed an answer and given none.
    pub(super) fn silent_since_ms(&self) -> Option<u64> {
        let oldest = self.unanswered.front()?;
        Some(oldest.sent_ms.max(self.last_answer_ms.unwrap_or(0)))
    }

    pub(super) fn last_answer_ms(&self) -> Option<u64> {
        self.last_answer_ms
    }

    /// How far the tree is behind the log, at most.
    pub(super) fn lag_ms(&self, now_ms: u64) -> u64 {
        self.answered.front().map_or(0, |oldest| now_ms - oldest.sent_ms)
    }

    pub(super) fn leader_timeout(&self, now_ms: u64) -> Duration {
        let (least, most) = LEADER_TIMEOUT;
        most.min(least + 2 * self.delay.get(Duration::from_millis(now_ms)))
    }

    /// An answer has taken this long, or has not come in this time.
    pub(super) fn observe_delay(&mut self, now_ms: u64, delay: Duration) {
        self.delay.observe(Duration::from_millis(now_ms), delay);
    }

    /// `session_of` gets a connection and the heartbeat's id, and returns the session if the connection still exists.
    pub(super) fn send(
        &mut self,
        now_ms: u64,
        mut session_of: impl FnMut(ConnectionId, u64) -> Option<i64>,
    ) -> pb::Heartbeat {
        self.last_id += 1;
        let id = self.last_id;
        let mut connections = std::mem::take(&mut self.due);
        connections.sort_unstable();
        connections.dedup();
        let mut sessions = Vec::with_capacity(connections.len());
        connections.retain(|connection| {
            session_of(*connection, id)
                .map(|session| sessions.push(session))
                .is_some()
        });
        self.last_sent_ms = now_ms;
        self.is_urgent = false;
        self.unanswered.push_back(SentHeartbeat {
            id,
            sent_ms: now_ms,
            connections,
        });
        pb::Heartbeat {
            id,
            sessions,
            gateway: None,
        }
    }

    /// There is a new stream to the leader.
    pub(super) fn resend(&mut self) {
        self.due
            .extend(self.unanswered.drain(..).flat_map(|lost| lost.connections));
        self.is_urgent = true;
    }

    /// Returns the heartbeat that is answered. The leader answers in order.
    pub(super) fn on_ack(&mut self, ack: &pb::HeartbeatAck, now_ms: u64) -> Option<SentHeartbeat> {
        let sent = self.unanswered.pop_front_if(|sent| sent.id == ack.id)?;
        self.last_answer_ms = Some(now_ms);
        self.observe_delay(now_ms, Duration::from_millis(now_ms - sent.sent_ms));
        self.answered.push_back(AnsweredHeartbeat {
            id: sent.id,
            sent_ms: sent.sent_ms,
            position: ack.position,
        });
        Some(sent)
    }

    /// Returns whether a tree at this position confirms further heartbeats.
    pub(super) fn confirm(&mut self, position: u64) -> bool {
        let before = self.confirmed_id;
        while let Some(answered) = self
            .answered
            .pop_front_if(|answered| answered.position <= position)
        {
            self.confirmed_id = answered.id;
        }
        self.confirmed_id > before
    }
}
