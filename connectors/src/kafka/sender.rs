//! Sends a writer's records, on the threads for Kafka. A partition has one batch under way, which is repeated unchanged until
//! the broker has it, while the next one grows. With exactly-once the records between two barriers are one transaction.
//!
//! The loop never waits for a broker: [`Sender::step`] starts calls, and their results come back as [`Event`]s.

use super::commit::Prepared;
use super::names::Names;
use super::outbox::Outbox;
use super::outgoing::Outgoing;
use super::sink::{Partitioner, Target};
use super::threads::failed;
use bytes::Bytes;
use futures::future::{LocalBoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_kafka::{
    BatchBuilder, Cluster, Error, Identity, Outbound, Producer, ResponseError, Topic, partition_of, pause,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep_until};

/// How often partitions are counted again, and the least time between two looks at their leaders.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// For a topic's first metadata: somebody waits to hear of a wrong address or name.
const START_PATIENCE: Duration = Duration::from_secs(10);
/// Every so many failures of a partition in a row are logged: about ten seconds.
const FAILURES_TOLD: u32 = 25;
/// Batches are added to a request until it has this size.
const REQUEST_BYTES: usize = 4 << 20;
/// An identity that has waited for so long is replaced: brokers forget idle ones.
const SPARE_AGE_MAX: Duration = Duration::from_secs(3600);

/// What a writer asks, in its order. The [`Outbox`] bounds how much waits.
pub(super) enum Order {
    /// The topic with the next number.
    Topic(String),
    Records(Outgoing),
    Barrier {
        checkpoint: CheckpointId,
        settled: CheckpointId,
    },
}

/// A topic's number and a partition.
type LaneId = (usize, usize);

/// The way to one partition.
#[derive(Default)]
struct Lane {
    leader: Option<i32>,
    queue: VecDeque<Parcel>,
    /// Its first parcel is under way.
    busy: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// Who has written last, and how many records.
    sequence: Option<(Identity, i32)>,
}

struct Route {
    topic: String,
    lanes: Vec<Lane>,
    /// The lane of the last record without a key.
    at: usize,
}

/// A batch on its way.
struct Parcel {
    interval: u64,
    batch: BatchBuilder,
    /// As it was first sent: a repetition must be the same for the broker to know it.
    sealed: Option<Bytes>,
    charge: usize,
    since: Instant,
}

/// The records between two barriers.
#[derive(Default)]
struct Interval {
    /// The barrier behind it, once it has passed.
    checkpoint: Option<CheckpointId>,
    /// Parcels that brokers do not have yet.
    left: usize,
    lanes: BTreeSet<LaneId>,
    transaction: Option<Transaction>,
}

struct Transaction {
    name: String,
    who: Identity,
    since: Instant,
    announced: BTreeSet<LaneId>,
    /// A call about it is under way; its coordinator takes one at a time.
    busy: bool,
    /// Whether it has announced the group for a mark (see `commit.rs`), and has written the mark.
    has_group: bool,
    is_marked: bool,
}

enum Event {
    Found(Topic),
    Looked(Result<Vec<Topic>, Error>),
    Identified(Identity),
    Initialised(String, Option<Identity>),
    Announced {
        interval: u64,
        lanes: BTreeSet<LaneId>,
        has_group: bool,
    },
    Marked {
        interval: u64,
    },
    Delivered {
        leader: i32,
        outcomes: Vec<(LaneId, Result<(), Error>)>,
    },
}

pub(super) struct Sender {
    target: Arc<Target>,
    outbox: Arc<Outbox>,
    cluster: Cluster,
    subtask: usize,
    calls: FuturesUnordered<LocalBoxFuture<'static, Result<Event, Error>>>,
    /// A new topic is being looked up; the orders behind it wait.
    finding: bool,
    orders: VecDeque<Order>,
    routes: Vec<Route>,
    /// When leaders are asked for next; `None` while they are.
    look_at: Option<Instant>,
    /// Leaders with a request under way.
    asked: BTreeSet<i32>,
    trouble: Option<Error>,
    intervals: BTreeMap<u64, Interval>,
    /// The number of the interval that takes records.
    open: u64,
    /// Who writes outside of transactions.
    identity: Option<Identity>,
    /// With exactly-once.
    names: Option<Names>,
    /// The next transaction, initialised ahead of need.
    spare: Option<(String, Identity, Instant)>,
    initialising: bool,
    may_mark: bool,
    /// When the prepared transactions began that are not known to be committed.
    unsettled: Vec<(CheckpointId, Instant)>,
}

impl Lane {
    fn takes(&self, interval: u64, charge: usize, bytes_max: usize) -> bool {
        let fits = |last: &Parcel| {
            last.interval == interval && last.sealed.is_none() && last.batch.bytes() + charge <= bytes_max
        };
        self.queue.back().is_some_and(fits)
    }
}

impl Route {
    /// Moves on to the next lane that takes records now, or else to the very next.
    fn advance(&mut self) -> usize {
        let count = self.lanes.len();
        let mut next = (1..=count).map(|step| (self.at + step) % count);
        let sound = next.find(|lane| self.lanes[*lane].leader.is_some() && self.lanes[*lane].failures == 0);
        self.at = sound.unwrap_or((self.at + 1) % count);
        self.at
    }

    fn learn(&mut self, topic: &Topic) {
        self.lanes
            .resize_with(self.lanes.len().max(topic.partitions.len()), Lane::default);
        for (lane, partition) in self.lanes.iter_mut().zip(&topic.partitions) {
            lane.leader = (partition.leader >= 0).then_some(partition.leader);
        }
    }
}

impl Sender {
    pub(super) fn new(target: Arc<Target>, outbox: Arc<Outbox>, subtask: u32, names: Option<Names>) -> Self {
        Self {
            cluster: Cluster::new(target.settings.clone(), target.delivery_timeout),
            target,
            outbox,
            subtask: subtask as usize,
            calls: FuturesUnordered::new(),
            finding: false,
            orders: VecDeque::new(),
            routes: Vec::new(),
            look_at: Some(Instant::now() + LOOK_INTERVAL),
            asked: BTreeSet::new(),
            trouble: None,
            intervals: BTreeMap::new(),
            open: 0,
            identity: None,
            names,
            spare: None,
            initialising: false,
            may_mark: true,
            unsettled: Vec::new(),
        }
    }

    /// Runs until it fails or the writer is gone. Then it aborts the transactions that no checkpoint can have.
    pub(super) async fn run(mut self, orders: UnboundedReceiver<Order>) {
        let error = self.deliver(orders).await.err();
        self.outbox.fail(error.map_or_else(ended, |error| failed(&error)));
        self.calls.clear();
        self.routes.clear();
        self.orders.clear();
        let open = self
            .intervals
            .values()
            .filter_map(|interval| interval.transaction.as_ref());
        for result in join_all(open.map(|transaction| self.cluster.fence(&transaction.name))).await {
            if let Err(error) = result {
                tracing::warn!(%error, "a Kafka transaction stays open until the next attempt or its timeout");
            }
        }
    }

    async fn deliver(&mut self, mut orders: UnboundedReceiver<Order>) -> Result<(), Error> {
        if self.names.is_none() && self.target.idempotent {
            self.call(async |cluster| cluster.idempotent().await.map(Event::Identified));
        }
        loop {
            let due = self.step(Instant::now())?;
            tokio::select! {
                order = orders.recv() => match order {
                    Some(order) => self.orders.push_back(order),
                    None => return Ok(()),
                },
                Some(event) = self.calls.next() => self.handle(event?, Instant::now())?,
                () = sleep_until(due) => {}
            }
        }
    }

    fn call(&self, call: impl AsyncFnOnce(Cluster) -> Result<Event, Error> + 'static) {
        let cluster = self.cluster.clone();
        self.calls.push(Box::pin(async move { call(cluster).await }));
    }

    /// Does all that can be done now, and says when more is due.
    fn step(&mut self, now: Instant) -> Result<Instant, Error> {
        while !self.finding
            && let Some(order) = self.orders.pop_front()
        {
            match order {
                Order::Topic(name) => self.find(name),
                Order::Records(records) => self.sort(&records, now),
                Order::Barrier { checkpoint, settled } => {
                    self.intervals.entry(self.open).or_default().checkpoint = Some(checkpoint);
                    self.open += 1;
                    self.unsettled.retain(|(prepared, _)| *prepared > settled);
                    if let Some(names) = &mut self.names {
                        names.barrier(settled);
                    }
                }
            }
        }
        self.begin_transactions(now);
        for number in Vec::from_iter(self.intervals.keys().copied()) {
            self.drive_transaction(number);
        }
        self.finish_intervals(now)?;
        let due = self.send_parcels(now)?;
        if self.look_at.take_if(|at| *at <= now).is_some() {
            let names: Vec<String> = self.routes.iter().map(|route| route.topic.clone()).collect();
            self.call(async move |cluster| Ok(Event::Looked(cluster.topics(Some(&names), true).await)));
        }
        Ok(self.look_at.map_or(due, |at| at.min(due)))
    }

    fn find(&mut self, name: String) {
        self.finding = true;
        self.call(async move |cluster| {
            let look = async || {
                let mut topics = cluster.topics(Some(std::slice::from_ref(&name)), true).await?;
                topics
                    .pop()
                    .filter(|topic| !topic.partitions.is_empty())
                    .ok_or_else(|| {
                        Error::Unreachable(format!(
                            "Kafka has no topic '{name}' and does not make it by itself; create it"
                        ))
                    })
            };
            cluster
                .with_patience(START_PATIENCE)
                .patiently(look)
                .await
                .map(Event::Found)
        });
    }

    /// Puts records into the batches of their partitions.
    fn sort(&mut self, records: &Outgoing, now: Instant) {
        let (open, bytes_max) = (self.open, self.target.batch_bytes);
        let interval = self.intervals.entry(open).or_default();
        for entry in &records.entries {
            let route = &mut self.routes[entry.topic];
            let (key, charge) = (records.get(&entry.key), entry.charge());
            let partition = match (self.target.partitioner, key) {
                (Partitioner::Fixed, _) => self.subtask % route.lanes.len(),
                (Partitioner::RoundRobin, _) => route.advance(),
                (Partitioner::ByKey, Some(key)) => partition_of(key, route.lanes.len()),
                _ if route.lanes[route.at].takes(open, charge, bytes_max) => route.at,
                _ => route.advance(),
            };
            let lane = &mut route.lanes[partition];
            if !lane.takes(open, charge, bytes_max) {
                interval.left += 1;
                interval.lanes.insert((entry.topic, partition));
                lane.queue.push_back(Parcel {
                    interval: open,
                    batch: BatchBuilder::default(),
                    sealed: None,
                    charge: 0,
                    since: now,
                });
            }
            if let Some(parcel) = lane.queue.back_mut() {
                parcel.charge += charge;
                parcel.batch.push_encoded(
                    entry.timestamp_ms,
                    key,
                    records.get(&entry.value),
                    &records.bytes[entry.headers.clone()],
                );
            }
        }
    }

    /// Gives the spare transaction to the first interval with records that has none, and gets the next one ready.
    fn begin_transactions(&mut self, now: Instant) {
        let Some(names) = &mut self.names else { return };
        if let Some((name, ..)) = self.spare.take_if(|(.., since)| now - *since > SPARE_AGE_MAX) {
            names.unused(name);
        }
        if let Some(interval) = self
            .intervals
            .values_mut()
            .find(|i| i.left > 0 && i.transaction.is_none())
            && let Some((name, who, _)) = self.spare.take()
        {
            interval.transaction = Some(Transaction {
                name,
                who,
                since: now,
                announced: BTreeSet::new(),
                busy: false,
                has_group: false,
                is_marked: false,
            });
        }
        if self.spare.is_none() && !self.initialising {
            self.initialising = true;
            // A new epoch for each use: a late commit of the id's last transaction must not end this one.
            let (name, timeout) = (names.take(), self.target.transaction_timeout);
            self.call(async move |cluster| {
                let who = cluster.initialise(&name, timeout).await?;
                if who.is_none() {
                    tokio::time::sleep(LOOK_PAUSE).await;
                }
                Ok(Event::Initialised(name, who))
            });
        }
    }

    /// Announces a transaction's new partitions. After its barrier it writes the mark, while the last batches are under way.
    fn drive_transaction(&mut self, interval: u64) {
        let Some(Interval {
            checkpoint,
            lanes,
            transaction: Some(transaction),
            ..
        }) = self.intervals.get_mut(&interval)
        else {
            return;
        };
        if transaction.busy {
            return;
        }
        let who = transaction.who;
        if transaction.announced.len() < lanes.len() {
            let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
            for (topic, partition) in lanes.difference(&transaction.announced) {
                partitions
                    .entry(self.routes[*topic].topic.clone())
                    .or_default()
                    .push(*partition as i32);
            }
            transaction.busy = true;
            let (name, lanes, mut has_group) =
                (transaction.name.clone(), lanes.clone(), transaction.has_group);
            let wants_group = self.may_mark && !has_group;
            self.call(async move |cluster| {
                if wants_group {
                    match cluster.add_group(&name, who, &name).await {
                        Ok(()) => has_group = true,
                        Err(error) => do_without_marks(error)?,
                    }
                }
                cluster.add_partitions(&name, who, &partitions).await?;
                Ok(Event::Announced {
                    interval,
                    lanes,
                    has_group,
                })
            });
        } else if let Some(checkpoint) = *checkpoint
            && transaction.has_group
            && !transaction.is_marked
        {
            transaction.busy = true;
            let topic = self.routes[lanes.first().map_or(0, |lane| lane.0)].topic.clone();
            let (name, lanes) = (transaction.name.clone(), lanes.clone());
            self.call(async move |cluster| {
                match cluster
                    .mark(&name, who, &name, (&topic, 0, checkpoint.0.cast_signed()))
                    .await
                {
                    Ok(()) => Ok(Event::Marked { interval }),
                    Err(error) => do_without_marks(error).map(|()| Event::Announced {
                        interval,
                        lanes,
                        has_group: false,
                    }),
                }
            });
        }
    }

    /// Hands the intervals that are whole to their checkpoints, oldest first.
    fn finish_intervals(&mut self, now: Instant) -> Result<(), Error> {
        while let Some(first) = self.intervals.first_entry()
            && let Interval {
                checkpoint: Some(checkpoint),
                left: 0,
                ref transaction,
                ..
            } = *first.get()
            && transaction.as_ref().is_none_or(|transaction| !transaction.busy)
        {
            self.unsettled.extend(
                transaction
                    .as_ref()
                    .map(|transaction| (checkpoint, transaction.since)),
            );
            // A restart replays these rows. If the checkpoint completed and the broker aborted them, they would be lost.
            let (age, timeout) = (
                self.unsettled
                    .first()
                    .map_or(Duration::ZERO, |(_, since)| now - *since),
                self.target.transaction_timeout,
            );
            if age > timeout / 10 * 9 {
                return Err(Error::Settings(format!(
                    "a transaction has waited {} s for a complete checkpoint, and Kafka aborts it after {} s; its rows are written \
                     again. 'properties.transaction.timeout.ms' must lie well above 'execution.checkpointing.interval'",
                    age.as_secs(),
                    timeout.as_secs()
                )));
            }
            let prepared = first
                .remove()
                .transaction
                .zip(self.names.as_mut())
                .map(|(transaction, names)| {
                    let prepared = Prepared::new(
                        &transaction.name,
                        transaction.who,
                        transaction.is_marked,
                        checkpoint,
                    );
                    names.prepared(transaction.name, checkpoint);
                    prepared
                });
            self.outbox.flushed(checkpoint, prepared);
        }
        Ok(())
    }

    /// Sends a request to each free leader for which a parcel is due, and says when the next parcel is.
    fn send_parcels(&mut self, now: Instant) -> Result<Instant, Error> {
        let mut next = now + LOOK_INTERVAL;
        let mut waiting: BTreeMap<i32, Vec<(u64, Instant, LaneId)>> = BTreeMap::new();
        let mut due = BTreeSet::new();
        for (topic, route) in self.routes.iter().enumerate() {
            for (partition, lane) in route.lanes.iter().enumerate() {
                let Some(parcel) = lane.queue.front().filter(|_| !lane.busy) else {
                    continue;
                };
                let is_stuck = lane.failures > 0 || lane.leader.is_none();
                if is_stuck {
                    self.look_at = self.look_at.map(|at| at.min(now + LOOK_PAUSE));
                }
                let may_send = self.may_send(parcel.interval, (topic, partition));
                if (is_stuck || !may_send) && now - parcel.since > self.target.delivery_timeout {
                    return Err(Error::Unreachable(format!(
                        "topic '{}', partition {partition} took no rows for {} s ('properties.delivery.timeout.ms'): {}",
                        route.topic,
                        (now - parcel.since).as_secs(),
                        self.trouble.as_ref().map_or_else(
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
                    && parcel.charge < self.target.batch_bytes;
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
            self.send(
                leader,
                interval,
                parcels
                    .iter()
                    .filter(|parcel| parcel.0 == interval)
                    .map(|parcel| parcel.2),
            )?;
        }
        Ok(next)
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

    fn send(&mut self, leader: i32, interval: u64, lanes: impl Iterator<Item = LaneId>) -> Result<(), Error> {
        let name = self
            .transaction(interval)
            .map(|transaction| transaction.name.clone());
        let who = self
            .transaction(interval)
            .map(|transaction| transaction.who)
            .or(self.identity);
        let (mut sent, mut batches, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (topic, partition) in lanes {
            let route = &mut self.routes[topic];
            let lane = &mut route.lanes[partition];
            let Some(parcel) = lane.queue.front_mut().filter(|_| bytes < REQUEST_BYTES) else {
                break;
            };
            if parcel.sealed.is_none() {
                let producer = who.map(|who| {
                    let sequence = lane
                        .sequence
                        .filter(|(last, _)| *last == who)
                        .map_or(0, |(_, written)| written);
                    // Behind the greatest number comes 0.
                    lane.sequence = Some((who, sequence.wrapping_add(parcel.batch.count()) & i32::MAX));
                    Producer {
                        id: who.id,
                        epoch: who.epoch,
                        sequence,
                        transactional: name.is_some(),
                    }
                });
                parcel.sealed = Some(parcel.batch.finish(self.target.compression, producer)?);
            }
            lane.busy = true;
            bytes += parcel.charge;
            sent.push((topic, partition));
            batches.push(Outbound {
                topic: route.topic.clone(),
                partition: partition as i32,
                batch: parcel.sealed.clone().unwrap_or_default(),
            });
        }
        self.asked.insert(leader);
        let acks = self.target.acks;
        self.call(async move |cluster| {
            let results = cluster.produce(leader, name.as_deref(), acks, &batches).await;
            Ok(Event::Delivered {
                leader,
                outcomes: sent.into_iter().zip(results).collect(),
            })
        });
        Ok(())
    }

    fn handle(&mut self, event: Event, now: Instant) -> Result<(), Error> {
        match event {
            Event::Found(topic) => {
                // Subtasks begin at different partitions.
                let mut route = Route {
                    topic: topic.name.clone(),
                    lanes: Vec::new(),
                    at: self.subtask % topic.partitions.len(),
                };
                route.learn(&topic);
                self.routes.push(route);
                self.finding = false;
            }
            Event::Looked(result) => {
                self.look_at = Some(now + LOOK_INTERVAL);
                for topic in result.or_else(|error| self.bear(error).map(|()| Vec::new()))? {
                    if let Some(route) = self.routes.iter_mut().find(|route| route.topic == topic.name) {
                        route.learn(&topic);
                    }
                }
            }
            Event::Identified(who) => self.identity = Some(who),
            Event::Initialised(name, who) => {
                self.initialising = false;
                self.spare = who.map(|who| (name, who, now));
            }
            Event::Announced {
                interval,
                lanes,
                has_group,
            } => {
                self.may_mark &= has_group;
                if let Some(transaction) = self.answered(interval) {
                    (transaction.announced, transaction.has_group) = (lanes, has_group);
                }
            }
            Event::Marked { interval } => {
                if let Some(transaction) = self.answered(interval) {
                    transaction.is_marked = true;
                }
            }
            Event::Delivered { leader, outcomes } => {
                self.asked.remove(&leader);
                for (lane, outcome) in outcomes {
                    self.delivered(lane, outcome, now)?;
                }
            }
        }
        Ok(())
    }

    fn answered(&mut self, interval: u64) -> Option<&mut Transaction> {
        let transaction = self.intervals.get_mut(&interval)?.transaction.as_mut()?;
        transaction.busy = false;
        Some(transaction)
    }

    fn delivered(
        &mut self,
        (topic, partition): LaneId,
        outcome: Result<(), Error>,
        now: Instant,
    ) -> Result<(), Error> {
        let lane = &mut self.routes[topic].lanes[partition];
        lane.busy = false;
        if let Err(error) = outcome {
            lane.retry_at = Some(now + pause(lane.failures));
            lane.failures += 1;
            if lane.failures.is_multiple_of(FAILURES_TOLD) {
                tracing::warn!(%error, "Kafka takes no rows, the job waits");
            }
            return self.bear(error);
        }
        (lane.failures, lane.retry_at) = (0, None);
        if let Some(parcel) = lane.queue.pop_front()
            && let Some(interval) = self.intervals.get_mut(&parcel.interval)
        {
            interval.left -= 1;
            self.outbox.release(parcel.charge);
        }
        Ok(())
    }

    /// Remembers trouble that may pass, and fails with any other.
    fn bear(&mut self, error: Error) -> Result<(), Error> {
        if !error.is_passing() {
            return Err(error);
        }
        self.trouble = Some(error);
        Ok(())
    }
}

/// Nobody waits for a sender that has panicked.
impl Drop for Sender {
    fn drop(&mut self) {
        self.outbox.fail(ended());
    }
}

fn ended() -> ConnectorError {
    ConnectorError::Io("the task that writes to Kafka has ended".to_owned())
}

/// Marks need the right to read a group and the topic, which Flink's sink does not need. Any other error stays one.
fn do_without_marks(error: Error) -> Result<(), Error> {
    if !matches!(
        error.code(),
        Some(ResponseError::GroupAuthorizationFailed | ResponseError::TopicAuthorizationFailed)
    ) {
        return Err(error);
    }
    tracing::warn!(%error, "transactions go without their checkpoint's number: a damaged checkpoint would double rows");
    Ok(())
}
