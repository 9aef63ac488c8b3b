//! A server's heartbeats. One renews the sessions that were active, and is *confirmed* when the leader has answered it and the
//! server's tree has caught up with the answer. So it also is the barrier for `sync` and for connecting.

use super::connection::{ClientConnection, ConnectionId};
use holdfast_proto::zookeeper as pb;
use std::collections::VecDeque;

/// Between two heartbeats, unless a client waits for one.
const INTERVAL_MS: u64 = 250;
/// Answers that the tree has not caught up with. At this many the server stops renewing sessions, and loses its clients.
const LAGGING_MAX: usize = 64;

pub(super) struct SentHeartbeat {
    id: u64,
    pub(super) sent_ms: u64,
    pub(super) connections: Vec<ConnectionId>,
}

#[derive(Default)]
pub(super) struct ServerHeartbeats {
    last_id: u64,
    last_sent_ms: u64,
    confirmed_id: u64,
    /// Those with [`ClientConnection::is_due`].
    due: Vec<ConnectionId>,
    is_urgent: bool,
    unanswered: Option<SentHeartbeat>,
    answered: VecDeque<(SentHeartbeat, pb::HeartbeatAck)>,
}

impl ServerHeartbeats {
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
        let is_wanted = self.is_urgent || now_ms >= self.last_sent_ms + INTERVAL_MS;
        is_wanted && self.unanswered.is_none() && self.answered.len() < LAGGING_MAX
    }

    pub(super) fn unanswered_since_ms(&self) -> Option<u64> {
        self.unanswered.as_ref().map(|sent| sent.sent_ms)
    }

    /// `session_of` returns the session of a connection that is still open.
    pub(super) fn send(
        &mut self,
        now_ms: u64,
        mut session_of: impl FnMut(ConnectionId) -> Option<i64>,
    ) -> pb::Heartbeat {
        let mut connections = std::mem::take(&mut self.due);
        connections.sort_unstable();
        connections.dedup();
        let mut sessions = Vec::with_capacity(connections.len());
        connections.retain(|id| session_of(*id).map(|session| sessions.push(session)).is_some());
        self.last_id += 1;
        self.last_sent_ms = now_ms;
        self.is_urgent = false;
        self.unanswered = Some(SentHeartbeat {
            id: self.last_id,
            sent_ms: now_ms,
            connections,
        });
        pb::Heartbeat {
            id: self.last_id,
            sessions,
        }
    }

    /// There is a new stream to the leader.
    pub(super) fn resend(&mut self) {
        self.due.extend(
            self.unanswered
                .take()
                .into_iter()
                .flat_map(|lost| lost.connections),
        );
        self.is_urgent = true;
    }

    pub(super) fn on_ack(&mut self, ack: pb::HeartbeatAck) {
        if let Some(sent) = self.unanswered.take_if(|sent| sent.id == ack.id) {
            self.answered.push_back((sent, ack));
        }
    }

    /// The next heartbeat that a tree at this position confirms, with the sessions that were not renewed.
    pub(super) fn next_confirmed(&mut self, position: u64) -> Option<(SentHeartbeat, Vec<i64>)> {
        let (sent, ack) = self.answered.pop_front_if(|(_, ack)| ack.position <= position)?;
        self.confirmed_id = sent.id;
        Some((sent, ack.expired))
    }
}
