//! What the log and the leader tell a server: applied batches, a replaced tree, and the answers to its heartbeats.

use super::answers::QueuedAnswer;
use super::connection::{ConnectionId, ConnectionPhase};
use super::outbox::SubmissionOutbox;
use super::{ConnectionSignal, ServerCore};
use holdfast_common::inject::{self, bugs};
use holdfast_machine::AppliedBatch;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::{
    BatchReplay, DataTree, NodeChange, OperationResult, SubmissionOutcome, SubmissionStatus,
};

/// A client that leaves this many bytes unread gets no more events, and so must lose its connection.
const OUTPUT_BYTES_MAX: usize = 32 << 20;
/// What an event counts for while it waits behind a reply.
const QUEUED_EVENT_BYTES: usize = size_of::<QueuedAnswer>();

/// How far a batch's events and results are handed to the connections.
struct BatchDelivery<'a> {
    applied: &'a AppliedBatch,
    tree_before: DataTree,
    /// Only if a read has its place in the middle of the batch.
    replay: Option<BatchReplay>,
    results: usize,
    changes: usize,
    /// They have got results.
    answered: Vec<ConnectionId>,
}

impl<'a> BatchDelivery<'a> {
    /// Those of the batch's first `count` changes that have not fired their watches yet.
    fn take_changes(&mut self, count: usize) -> &'a [NodeChange] {
        if inject::bug(bugs::ZOOKEEPER_REPLY_BEFORE_EVENT) {
            return &[];
        }
        let changes = self
            .applied
            .outcome
            .changes
            .get(self.changes..count)
            .unwrap_or_default();
        self.changes += changes.len();
        changes
    }

    /// The tree before the next result, and the number of changes that it shows.
    fn tree_here(&mut self) -> (DataTree, usize) {
        let applied = self.applied;
        let replay = self.replay.get_or_insert_with(|| {
            BatchReplay::new(
                self.tree_before.clone(),
                &applied.batch,
                applied.now_ms,
                &applied.outcome,
            )
        });
        let shows_next_write = inject::bug(bugs::ZOOKEEPER_WRITE_OVERTAKES_READ);
        let (tree, changes) = replay.after(self.results + usize::from(shows_next_write));
        (tree.clone(), changes)
    }
}

impl ServerCore {
    /// The next batch is applied. Its events and replies are queued in the order of its operations.
    pub(crate) fn on_batch(&mut self, applied: &AppliedBatch) {
        let outcome = &applied.outcome;
        let mut delivery = BatchDelivery {
            applied,
            tree_before: std::mem::replace(&mut self.context.tree, applied.tree.clone()),
            replay: None,
            results: 0,
            changes: 0,
            answered: Vec::new(),
        };
        for submission in &outcome.submissions {
            self.take_results(submission, &mut delivery);
        }
        self.fire_watches(delivery.take_changes(outcome.changes.len()));
        for session in outcome.opened_sessions.iter().chain(&outcome.closed_sessions) {
            self.follow_session(*session);
        }
        for id in delivery.answered {
            self.advance(id);
        }
        while self.context.outbox.has_space()
            && let Some(id) = self.context.awaiting_space.pop_front()
        {
            self.advance(id);
        }
        self.confirm_heartbeats();
        if inject::bug(bugs::ZOOKEEPER_REPLY_BEFORE_EVENT) {
            self.fire_watches(&outcome.changes);
        }
    }

    /// Batches were skipped, and with them events and results. The clients reconnect, and set their watches again.
    pub(crate) fn on_tree_replaced(&mut self, tree: DataTree) {
        let context = &mut self.context;
        context.tree = tree;
        context.turns.drop_lists();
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

    /// A lease does not wait for the tree, which a slow disk holds back by seconds. But a server that is behind by a session's
    /// timeout gives it none, so that its client moves on.
    pub(crate) fn on_heartbeat_ack(&mut self, ack: &pb::HeartbeatAck) {
        let context = &mut self.context;
        let Some(heartbeat) = context.heartbeats.on_ack(ack, context.now_ms) else {
            return;
        };
        context.heartbeats.confirm(context.tree.position());
        let lag_ms = context.heartbeats.lag_ms(context.now_ms);
        for id in &heartbeat.connections {
            if let Some(connection) = self.connections.get_mut(id)
                && !ack.expired.contains(&connection.session)
                && lag_ms < connection.session_ms()
            {
                connection.lease_until_ms = heartbeat.sent_ms + connection.lease_ms();
                let was_active_since = connection.is_due || connection.last_heartbeat > heartbeat.id;
                connection.unconfirmed_since_ms = was_active_since.then_some(context.now_ms);
            }
        }
        self.advance_awaiting();
    }

    fn fire_watches(&mut self, changes: &[NodeChange]) {
        let context = &mut self.context;
        if context.watches.is_empty() {
            return;
        }
        let mut overflowing = Vec::new();
        for change in changes {
            context.watches.trigger(change, |id, event, acl| {
                let Some(connection) = self.connections.get_mut(&id) else {
                    return;
                };
                if connection.output.tail.len() + connection.answers.len() * QUEUED_EVENT_BYTES
                    > OUTPUT_BYTES_MAX
                {
                    return overflowing.push(id);
                }
                if !acl.allows_read(&connection.identities) {
                    return;
                }
                if !connection.answers.is_empty() {
                    return connection.answers.push_back(QueuedAnswer::Event(event.clone()));
                }
                // It needs no lease: asking for one would renew the session of a client that is gone.
                if connection.output.is_empty() {
                    context.signals.push((id, ConnectionSignal::Writable));
                }
                event.encode(&mut connection.output.tail);
                context.counters.packets_sent += 1;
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

    /// Hands the results of this server's submission to their connections.
    fn take_results(&mut self, submission: &SubmissionOutcome, delivery: &mut BatchDelivery<'_>) {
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
        let mut waiting = waiting.into_iter().flatten();
        for result in results {
            if let Some(id) = waiting.next() {
                self.take_result(id, result, delivery);
            }
            delivery.results += 1;
        }
    }

    fn take_result(&mut self, id: ConnectionId, result: &OperationResult, delivery: &mut BatchDelivery<'_>) {
        if self
            .connections
            .get(&id)
            .is_some_and(|connection| connection.has_read_first())
        {
            let (tree, changes) = delivery.tree_here();
            self.fire_watches(delivery.take_changes(changes));
            if let Some(connection) = self.connections.get_mut(&id) {
                self.context.evaluate_reads(connection, Some(&tree));
            }
        }
        self.fire_watches(delivery.take_changes(result.changes));
        let context = &mut self.context;
        let Some(connection) = self.connections.get_mut(&id) else {
            return;
        };
        match connection.phase {
            ConnectionPhase::Connecting => context.on_connect_result(connection, result),
            ConnectionPhase::Open => connection.on_write_result(result),
            _ => return,
        }
        if connection.is_open() && delivery.answered.last() != Some(&id) {
            delivery.answered.push(id);
        }
        if connection.is_open() && connection.connect_response.is_some() {
            // The session's earlier connection to this server has lost it.
            let earlier = context.by_session.insert(connection.session, id);
            if let Some(earlier) = earlier.and_then(|earlier| self.connections.get_mut(&earlier)) {
                context.close(earlier);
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
                while context.send_next(connection) {}
                context.close(connection);
            }
        }
    }

    fn confirm_heartbeats(&mut self) {
        if self.context.heartbeats.confirm(self.context.tree.position()) {
            self.advance_awaiting();
        }
    }

    fn advance_awaiting(&mut self) {
        for id in std::mem::take(&mut self.context.awaiting_heartbeat) {
            self.advance(id);
        }
    }
}
