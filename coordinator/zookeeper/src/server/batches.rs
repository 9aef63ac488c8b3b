//! What the log and the leader tell a server: applied batches, a replaced tree, and the answers to its heartbeats.

use super::connection::{ConnectionId, ConnectionPhase};
use super::outbox::SubmissionOutbox;
use super::{ConnectionSignal, ServerCore};
use holdfast_common::inject::{self, bugs};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::{BatchOutcome, DataTree, SubmissionOutcome, SubmissionStatus};

/// A client that leaves this many bytes unread gets no more events, and so must lose its connection.
const OUTPUT_BYTES_MAX: usize = 32 << 20;

impl ServerCore {
    /// `tree` is the result of the next batch.
    pub(crate) fn on_batch(&mut self, tree: DataTree, outcome: &BatchOutcome) {
        self.context.tree = tree;
        let replies_first = inject::bug(bugs::ZOOKEEPER_REPLY_BEFORE_EVENT);
        if !replies_first {
            self.fire_watches(outcome);
        }
        let mut answered = Vec::new();
        for submission in &outcome.submissions {
            self.take_results(submission, &mut answered);
        }
        for session in outcome.opened_sessions.iter().chain(&outcome.closed_sessions) {
            self.follow_session(*session);
        }
        for id in answered {
            self.advance(id);
        }
        while self.context.outbox.has_space()
            && let Some(id) = self.context.awaiting_space.pop_front()
        {
            self.advance(id);
        }
        self.confirm_heartbeats();
        if replies_first {
            self.fire_watches(outcome);
        }
    }

    /// Batches were skipped, and with them events and results. The clients reconnect, and set their watches again.
    pub(crate) fn on_tree_replaced(&mut self, tree: DataTree) {
        let context = &mut self.context;
        context.tree = tree;
        context.outbox = SubmissionOutbox::new(context.random.next_u64());
        let is_affected =
            |phase: &ConnectionPhase| matches!(phase, ConnectionPhase::Connecting | ConnectionPhase::Open);
        let mut connections = 0;
        for connection in self
            .connections
            .values_mut()
            .filter(|connection| is_affected(&connection.phase))
        {
            context.close(connection);
            connections += 1;
        }
        if connections > 0 {
            tracing::warn!(
                connections,
                "this server has fallen too far behind the log; its ZooKeeper clients must reconnect"
            );
        }
        self.confirm_heartbeats();
    }

    pub(crate) fn on_heartbeat_ack(&mut self, ack: pb::HeartbeatAck) {
        self.context.heartbeats.on_ack(ack);
        self.confirm_heartbeats();
    }

    fn fire_watches(&mut self, outcome: &BatchOutcome) {
        let context = &mut self.context;
        if context.watches.is_empty() {
            return;
        }
        let mut overflowing = Vec::new();
        for change in &outcome.changes {
            context.watches.trigger(change, |id, event, acl| {
                let Some(connection) = self.connections.get_mut(&id) else {
                    return;
                };
                if connection.output.len() > OUTPUT_BYTES_MAX {
                    overflowing.push(id);
                } else if acl.allows_read(&connection.identities) {
                    if connection.output.is_empty() {
                        context.signals.push((id, ConnectionSignal::Writable));
                    }
                    event.encode(&mut connection.output);
                    context.counters.packets_sent += 1;
                }
            });
            for id in overflowing.drain(..) {
                if let Some(connection) = self.connections.get_mut(&id) {
                    context.refuse(
                        connection,
                        format_args!("the client has not read {OUTPUT_BYTES_MAX} bytes of events"),
                    );
                    context.abort(connection);
                }
            }
        }
    }

    /// Hands the results of this server's submission to their connections, which are added to `answered`.
    fn take_results(&mut self, submission: &SubmissionOutcome, answered: &mut Vec<ConnectionId>) {
        let context = &mut self.context;
        let results = match &submission.status {
            SubmissionStatus::Applied(results) => results,
            SubmissionStatus::UnknownOrigin => {
                let new_origin = context.random.next_u64();
                return context
                    .outbox
                    .on_unknown_origin(submission.origin, submission.sequence, new_origin);
            }
            // A gap comes from a stream that has ended, and all that was lost is sent again on the next.
            SubmissionStatus::Repeated | SubmissionStatus::Gap => return,
        };
        let waiting = context.outbox.on_applied(submission.origin, submission.sequence);
        for (id, result) in waiting.into_iter().flatten().zip(results) {
            let Some(connection) = self.connections.get_mut(&id) else {
                continue;
            };
            match connection.phase {
                ConnectionPhase::Connecting => context.on_connect_result(connection, result),
                ConnectionPhase::Open => connection.results.push_back(result.clone()),
                _ => continue,
            }
            if connection.is_open() && answered.last() != Some(&id) {
                answered.push(id);
            }
            if connection.is_open() && connection.connect_response.is_some() {
                // The session's earlier connection to this server has lost it.
                let earlier = context.by_session.insert(connection.session, id);
                if let Some(earlier) = earlier.and_then(|earlier| self.connections.get_mut(&earlier)) {
                    context.close(earlier);
                }
            }
        }
    }

    /// Closes the connection of a session that has ended or moved.
    fn follow_session(&mut self, session: i64) {
        let context = &mut self.context;
        let connection = context
            .by_session
            .get(&session)
            .and_then(|id| self.connections.get_mut(id));
        let Some(connection) = connection else { return };
        match context.tree.session(session) {
            Some(stored) if stored.connection == connection.id => {}
            None if connection.connect_response.is_some() => context.report_expired(connection),
            _ => {
                // Among them is the reply to `closeSession`. They need no lease, since the connection ends with them.
                context.answer_writes(connection);
                context.close(connection);
            }
        }
    }

    fn confirm_heartbeats(&mut self) {
        let context = &mut self.context;
        let mut has_confirmed = false;
        while let Some((heartbeat, expired)) = context.heartbeats.next_confirmed(context.tree.position()) {
            has_confirmed = true;
            for id in &heartbeat.connections {
                let connection = self.connections.get_mut(id);
                if let Some(connection) =
                    connection.filter(|connection| !expired.contains(&connection.session))
                {
                    connection.lease_until_ms = heartbeat.sent_ms + connection.lease_ms();
                    connection.unconfirmed_since_ms = connection.is_due.then_some(context.now_ms);
                }
            }
        }
        if has_confirmed {
            for id in std::mem::take(&mut context.awaiting_heartbeat) {
                self.advance(id);
            }
        }
    }
}
