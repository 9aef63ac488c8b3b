//! Sends batches to their leaders, and handles the answers. A batch that a broker rejects for its content is split in halves
//! until the record at fault is alone; that one is dead-lettered, held, or fails the attempt.

use super::route::REQUEST_OVERHEAD;
use super::transactions::Transaction;
use super::{Event, LOOK_INTERVAL, LOOK_PAUSE, LaneId, Sender, table_rejection};
use crate::kafka::threads::{classify, with_advice};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin, Rejected, RejectionAction};
use holdfast_kafka::{Error, Outbound, Produced, ResponseError as Code, pause};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Every so many failures of a partition in a row are logged: about ten seconds.
const FAILURES_LOGGED: u32 = 25;

impl Sender {
    /// Sends a request to each free leader for which a parcel is due, and says when the next parcel is.
    pub(super) fn send_parcels(&mut self, now: Instant) -> Result<Instant, ConnectorError> {
        let mut next = now + LOOK_INTERVAL;
        let mut waiting: BTreeMap<i32, Vec<(u64, Instant, LaneId)>> = BTreeMap::new();
        let mut due = BTreeSet::new();
        let last_hold = self.outbox.last_hold(now);
        let held_row = last_hold.and_then(|_| self.first_held_row());
        for (topic, route) in self.routes.iter().enumerate() {
            for (partition, lane) in route.lanes.iter().enumerate() {
                let Some(parcel) = lane.queue.front().filter(|_| !lane.busy) else {
                    continue;
                };
                if held_row.is_some_and(|held| parcel.rows[0] > held) {
                    continue;
                }
                let is_stuck = lane.failures > 0 || lane.leader.is_none();
                if is_stuck {
                    self.look_at = self.look_at.map(|at| at.min(now + LOOK_PAUSE));
                }
                let may_send = self.may_send(parcel.interval, (topic, partition));
                let waited = now
                    - last_hold
                        .map_or(parcel.since, |held| held.max(parcel.since))
                        .min(now);
                if (is_stuck || !may_send) && waited > self.target.delivery_timeout {
                    return Err(ConnectorError::Io(format!(
                        "topic '{}', partition {partition} took no rows for {} s ('properties.delivery.timeout.ms'): {}",
                        route.topic,
                        waited.as_secs(),
                        self.last_error.as_ref().map_or_else(
                            || "its leader or Kafka's coordinator is away".to_owned(),
                            Error::to_string
                        )
                    )));
                }
                let Some(leader) = lane
                    .leader
                    .filter(|leader| may_send && !self.asked.contains(leader))
                else {
                    continue;
                };
                let may_grow = parcel.interval == self.open
                    && lane.queue.len() == 1
                    && parcel.charge < route.batch_bytes;
                let at = lane.retry_at.unwrap_or(if may_grow {
                    parcel.since + self.target.linger
                } else {
                    now
                });
                if at <= now {
                    due.insert(leader);
                } else {
                    next = next.min(at);
                }
                // A parcel that could still linger rides along.
                if at <= now || lane.retry_at.is_none() {
                    waiting.entry(leader).or_default().push((
                        parcel.interval,
                        parcel.since,
                        (topic, partition),
                    ));
                }
            }
        }
        for (leader, mut parcels) in waiting.into_iter().filter(|(leader, _)| due.contains(leader)) {
            parcels.sort_unstable();
            // A request belongs to one transaction.
            let interval = parcels[0].0;
            let lanes = parcels
                .iter()
                .filter(|parcel| parcel.0 == interval)
                .map(|parcel| parcel.2);
            self.send(leader, interval, lanes)
                .map_err(|error| classify(&error))?;
        }
        Ok(next)
    }

    fn first_held_row(&self) -> Option<u64> {
        let held = self
            .routes
            .iter()
            .flat_map(|route| &route.lanes)
            .filter(|lane| lane.is_held);
        held.filter_map(|lane| lane.queue.front()?.rows.first().copied())
            .min()
    }

    fn transaction(&self, interval: u64) -> Option<&Transaction> {
        self.intervals.get(&interval)?.transaction.as_ref()
    }

    fn may_send(&self, interval: u64, lane: LaneId) -> bool {
        match self.names {
            Some(_) => self
                .transaction(interval)
                .is_some_and(|transaction| transaction.announced.contains(&lane)),
            None => self.identity.is_some() || !self.target.idempotent,
        }
    }

    /// Sends the first parcels of as many lanes as fit a request, and at least one.
    fn send(&mut self, leader: i32, interval: u64, lanes: impl Iterator<Item = LaneId>) -> Result<(), Error> {
        let name = self
            .transaction(interval)
            .map(|transaction| transaction.name.clone());
        let who = self
            .transaction(interval)
            .map(|transaction| transaction.who)
            .or(self.identity);
        let mut sent = Vec::new();
        let mut batches = Vec::new();
        let mut bytes = REQUEST_OVERHEAD;
        let mut too_large = None;
        for (topic, partition) in lanes {
            let route = &mut self.routes[topic];
            let overhead = route.overhead();
            let lane = &mut route.lanes[partition];
            let batch = lane.seal(who, name.is_some(), self.target.compression)?;
            bytes += batch.len() + overhead;
            if bytes > route.request_bytes && !sent.is_empty() {
                break;
            }
            // The broker would close the connection without a reason. A held record is sent all the same, in case its limit
            // was raised.
            if let Some(limit) = route
                .broker_request_bytes
                .filter(|limit| bytes > *limit && !lane.is_held)
            {
                too_large = Some(Error::TooLarge(format!(
                    "topic '{}' is on a broker that takes requests of {limit} bytes; raise its socket.request.max.bytes",
                    route.topic
                )));
            } else if let Some(limit) = self.target.request_bytes.filter(|limit| batch.len() > *limit) {
                self.context.notes.report(
                    "records larger than 'properties.max.request.size', sent alone",
                    1,
                    || {
                        format!(
                            "{} bytes for topic '{}', where the limit is {limit}",
                            batch.len(),
                            route.topic
                        )
                    },
                );
            }
            lane.busy = true;
            sent.push((topic, partition));
            batches.push(Outbound {
                topic: route.topic.clone(),
                partition: partition as i32,
                batch,
            });
            if bytes >= route.request_bytes {
                break;
            }
        }
        self.asked.insert(leader);
        let (acks, timeout) = (self.target.acks, self.target.produce_timeout);
        self.call(async move |cluster| {
            let produced = match too_large {
                Some(error) => Produced {
                    outcomes: vec![Err(error)],
                    throttle: Duration::ZERO,
                },
                None => {
                    cluster
                        .produce(leader, name.as_deref(), acks, timeout, &batches)
                        .await
                }
            };
            Ok(Event::Delivered {
                leader,
                outcomes: sent.into_iter().zip(produced.outcomes).collect(),
                throttle: produced.throttle,
            })
        });
        Ok(())
    }

    pub(super) fn delivered(
        &mut self,
        id: LaneId,
        outcome: Result<(), Error>,
        now: Instant,
    ) -> Result<(), ConnectorError> {
        let lane = &mut self.routes[id.0].lanes[id.1];
        lane.busy = false;
        let failures = std::mem::take(&mut lane.failures);
        lane.retry_at = None;
        let Err(error) = outcome else {
            self.outbox.resume(&mut lane.is_held);
            if let Some(parcel) = lane.queue.pop_front() {
                self.finish_parcel(parcel.interval, parcel.charge);
            }
            return Ok(());
        };
        match error.code() {
            None if matches!(error, Error::TooLarge(_)) => return self.find_bad_record(id, &error, now),
            Some(
                Code::MessageTooLarge
                | Code::RecordListTooLarge
                | Code::InvalidRecord
                | Code::InvalidTimestamp,
            ) => {
                return self.find_bad_record(id, &error, now);
            }
            // In a transaction the earlier records would be missing from what is committed.
            Some(Code::OutOfOrderSequenceNumber | Code::UnknownProducerId)
                if self.identity.is_some() && lane.epoch_bumps < i16::MAX - 1 =>
            {
                lane.split(1).map_err(|error| classify(&error))?;
                lane.epoch_bumps += 1;
                self.context.notes.report("times that Kafka had lost the writer's last records", 1, || {
                    format!("{error}; the log was truncated or emptied, or the topic recreated, and writing goes on")
                });
            }
            _ if error.is_passing() => {}
            _ => {
                let verdict =
                    table_rejection(&error).map(|rejected| self.outbox.reject(rejected, &mut lane.is_held));
                lane.retry_at = Some(now + BLOCKED_RETRY_INTERVAL);
                return (verdict == Some(RejectionAction::Block))
                    .then_some(())
                    .ok_or_else(|| classify(&error));
            }
        }
        lane.retry_at = Some(
            now + if lane.is_held {
                BLOCKED_RETRY_INTERVAL
            } else {
                pause(failures)
            },
        );
        lane.failures = failures + 1;
        if lane.failures.is_multiple_of(FAILURES_LOGGED) {
            tracing::warn!(%error, "Kafka is not accepting writes; retrying");
        }
        self.last_error = Some(error);
        Ok(())
    }

    fn finish_parcel(&mut self, interval: u64, charge: usize) {
        if let Some(interval) = self.intervals.get_mut(&interval) {
            interval.left -= 1;
        }
        self.outbox.release(charge);
    }

    /// The broker has rejected a lane's first parcel for its content.
    fn find_bad_record(
        &mut self,
        (topic, partition): LaneId,
        error: &Error,
        now: Instant,
    ) -> Result<(), ConnectorError> {
        let route = &mut self.routes[topic];
        let lane = &mut route.lanes[partition];
        let Some(parcel) = lane.queue.front() else {
            return Ok(());
        };
        let (interval, charge) = (parcel.interval, parcel.charge);
        let [row] = parcel.rows[..] else {
            // It was held for the table's sake, and that cause is gone.
            self.outbox.resume(&mut lane.is_held);
            let added = lane.split(2).map_err(|error| classify(&error))?;
            self.intervals.entry(interval).or_default().left += added;
            if matches!(
                error.code(),
                Some(Code::MessageTooLarge | Code::RecordListTooLarge)
            ) {
                // The limit is below this batch's size, so later ones are not made smaller than half the limit.
                let rejected_bytes: usize = lane.queue.iter().take(2).map(|half| half.batch.bytes()).sum();
                route.batch_bytes = route.batch_bytes.min(rejected_bytes / 2);
            }
            return Ok(());
        };
        let batch = parcel.records().map_err(|error| classify(&error))?;
        let record = batch.record(0).ok().flatten().map(|(record, _)| record);
        let key = record.and_then(|record| record.key).map(<[u8]>::to_vec);
        let value = record.and_then(|record| record.value).map(<[u8]>::to_vec);
        let bytes = key.as_ref().map_or(0, Vec::len) + value.as_ref().map_or(0, Vec::len);
        let reason = format!(
            "a record of {bytes} bytes cannot be written: {}",
            with_advice(error)
        );
        let rejected = Rejected {
            reason: reason.clone(),
            origin: RecordOrigin::Row(row),
            key,
            value,
        };
        match self.outbox.reject(rejected, &mut lane.is_held) {
            RejectionAction::Fail => return Err(ConnectorError::Data(reason)),
            RejectionAction::Block => lane.retry_at = Some(now + BLOCKED_RETRY_INTERVAL),
            RejectionAction::DeadLettered => {
                self.outbox.resume(&mut lane.is_held);
                lane.pop_rejected();
                self.finish_parcel(interval, charge);
            }
        }
        Ok(())
    }
}
