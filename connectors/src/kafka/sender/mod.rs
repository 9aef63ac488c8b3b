//! Sends a writer's records, on the threads for Kafka. A partition has one batch under way, which is repeated unchanged until
//! the broker has it, while the next one grows. With exactly-once the records between two barriers are one transaction.
//!
//! `route` has the queues, `delivery` sends them and handles what brokers reject, `transactions` begins and prepares.
//!
//! The loop never waits for a broker: [`Sender::step`] starts calls, and their results come back as [`Event`]s.

mod delivery;
mod route;
mod transactions;

use super::names::Names;
use super::outbox::Outbox;
use super::outgoing::Outgoing;
use super::sink::{Partitioner, Target};
use super::threads::{classify, report_throttle};
use futures::future::{LocalBoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin, Rejected, RejectionAction};
use holdfast_kafka::{Cluster, Error, Identity, Topic, TopicConfig};
use route::{Parcel, Route};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, sleep_until};
use transactions::Transaction;

/// How often partitions are counted again, and the least time between two looks at their leaders.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// For a topic's first metadata: somebody waits to hear of a wrong address or name.
const START_PATIENCE: Duration = Duration::from_secs(10);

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

enum Event {
    Found(Topic, TopicConfig),
    ListsTransactions(bool),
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
        throttle: Duration,
    },
    Unthrottled {
        leader: i32,
    },
}

pub(super) struct Sender {
    target: Arc<Target>,
    outbox: Arc<Outbox>,
    cluster: Cluster,
    context: SinkContext,
    calls: FuturesUnordered<LocalBoxFuture<'static, Result<Event, Error>>>,
    /// A new topic is being looked up; the orders behind it wait.
    finding: bool,
    orders: VecDeque<Order>,
    routes: Vec<Route>,
    /// When leaders are asked for next; `None` while they are.
    look_at: Option<Instant>,
    /// Leaders with a request under way, or that throttle this client.
    asked: BTreeSet<i32>,
    last_error: Option<Error>,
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

impl Sender {
    pub(super) fn new(
        target: Arc<Target>,
        outbox: Arc<Outbox>,
        context: SinkContext,
        names: Option<Names>,
    ) -> Self {
        Self {
            cluster: Cluster::new(target.settings.clone(), target.delivery_timeout),
            target,
            outbox,
            context,
            calls: FuturesUnordered::new(),
            finding: false,
            orders: VecDeque::new(),
            routes: Vec::new(),
            look_at: Some(Instant::now() + LOOK_INTERVAL),
            asked: BTreeSet::new(),
            last_error: None,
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
        self.outbox.fail(error.unwrap_or_else(ended));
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

    async fn deliver(&mut self, mut orders: UnboundedReceiver<Order>) -> Result<(), ConnectorError> {
        if self.names.is_none() && self.target.idempotent {
            self.call_or_hold(async |cluster| cluster.idempotent().await.map(Event::Identified));
        }
        if self.names.is_some() && self.context.subtask == 0 {
            self.call(async |cluster| {
                let lists = cluster
                    .patiently(async || cluster.lists_transactions().await)
                    .await;
                // Other calls report a broker that cannot be asked.
                Ok(Event::ListsTransactions(lists.unwrap_or(true)))
            });
        }
        loop {
            let due = self.step(Instant::now())?;
            tokio::select! {
                order = orders.recv() => match order {
                    Some(order) => self.orders.push_back(order),
                    None => return Ok(()),
                },
                Some(event) = self.calls.next() => self.handle(event.map_err(|error| classify(&error))?, Instant::now())?,
                () = sleep_until(due) => {}
            }
        }
    }

    fn call(&self, call: impl AsyncFnOnce(Cluster) -> Result<Event, Error> + 'static) {
        let cluster = self.cluster.clone();
        self.calls.push(Box::pin(async move { call(cluster).await }));
    }

    /// As [`Self::call`]. After an error that only another setting or permission fixes, the sink may hold and try again.
    fn call_or_hold(&self, call: impl AsyncFn(Cluster) -> Result<Event, Error> + 'static) {
        let outbox = self.outbox.clone();
        self.call(async move |cluster| {
            let mut is_held = false;
            loop {
                let error = match call(cluster.clone()).await {
                    Ok(event) => {
                        outbox.resume(&mut is_held);
                        return Ok(event);
                    }
                    Err(error) => error,
                };
                let rejected = table_rejection(&error);
                if rejected
                    .is_none_or(|rejected| outbox.reject(rejected, &mut is_held) != RejectionAction::Block)
                {
                    return Err(error);
                }
                sleep(BLOCKED_RETRY_INTERVAL).await;
            }
        });
    }

    /// Does all that can be done now, and says when more is due.
    fn step(&mut self, now: Instant) -> Result<Instant, ConnectorError> {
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
        self.call_or_hold(async move |cluster| {
            let absent = Error::Unreachable(format!(
                "Kafka has no topic '{name}' and does not make it by itself; create it"
            ));
            let look = async || {
                let mut topics = cluster.topics(Some(std::slice::from_ref(&name)), true).await?;
                let topic = topics.pop().filter(|topic| !topic.partitions.is_empty());
                topic.ok_or_else(|| absent.clone())
            };
            let topic = match cluster.with_patience(START_PATIENCE).patiently(look).await {
                Err(error) if error == absent => return Err(Error::Settings(error.to_string())),
                found => found?,
            };
            let config = cluster.topic_config(&topic).await;
            Ok(Event::Found(topic, config))
        });
    }

    /// Has one subtask report what all of them find.
    fn warn_once(&self, what: &str, example: impl FnOnce() -> String) {
        if self.context.subtask == 0 {
            self.context.notes.report(what, 1, example);
        }
    }

    /// Compares a topic's settings with the table's.
    fn check_topic(&self, topic: &Topic, config: TopicConfig) {
        let name = &topic.name;
        if config.is_compacted == Some(true) && !self.target.writes_keys {
            self.warn_once("compacted topics written without a key", || {
                format!("topic '{name}' rejects records without a key; set 'key.format' and 'key.fields'")
            });
        }
        let limits = [
            (
                "batch.size",
                self.target.batch_bytes,
                "max.message.bytes",
                config.batch_bytes_max,
            ),
            (
                "max.request.size",
                self.target.request_bytes,
                "socket.request.max.bytes",
                config.request_bytes_max,
            ),
        ];
        for (property, wanted, setting, limit) in limits {
            if let Some((wanted, limit)) = wanted.zip(limit).filter(|(wanted, limit)| wanted > limit) {
                self.warn_once("sizes lowered to Kafka's limit", || {
                    format!(
                        "'properties.{property}' is {wanted}, but {setting} is {limit} for topic '{name}'"
                    )
                });
            }
        }
        if let Some(warning) = self
            .target
            .partitioning_warning
            .filter(|_| topic.partitions.len() > 1)
        {
            self.warn_once("topics whose partitioning affects the order of changes", || {
                format!("topic '{name}': {warning}")
            });
        }
    }

    /// Puts records into the batches of their partitions.
    fn sort(&mut self, records: &Outgoing, now: Instant) {
        let open = self.open;
        let interval = self.intervals.entry(open).or_default();
        for entry in &records.entries {
            let route = &mut self.routes[entry.topic];
            let (key, charge) = (records.get(&entry.key), entry.charge());
            let partition = route.partition(self.target.partitioner, key, open, charge);
            let lane = &mut route.lanes[partition];
            if !lane.takes(open, charge, route.batch_bytes) {
                interval.left += 1;
                interval.lanes.insert((entry.topic, partition));
                lane.queue.push_back(Parcel::new(open, now));
            }
            if let Some(parcel) = lane.queue.back_mut() {
                parcel.charge += charge;
                parcel.rows.push(entry.row);
                parcel.batch.push_encoded(
                    entry.timestamp_ms,
                    key.filter(|_| self.target.writes_keys),
                    records.get(&entry.value),
                    &records.bytes[entry.headers.clone()],
                );
            }
        }
    }

    fn handle(&mut self, event: Event, now: Instant) -> Result<(), ConnectorError> {
        match event {
            Event::Found(topic, config) => {
                self.check_topic(&topic, config);
                let subtask = self.context.subtask as usize;
                self.routes
                    .push(Route::new(&topic, config, &self.target, subtask));
                self.finding = false;
            }
            Event::Looked(result) => {
                self.look_at = Some(now + LOOK_INTERVAL);
                match result {
                    Ok(topics) => topics.iter().try_for_each(|topic| self.learn(topic))?,
                    // Writes meet the same error, unless they do not need the metadata.
                    Err(error) => self.last_error = Some(error),
                }
            }
            Event::ListsTransactions(false) => {
                self.warn_once("exactly-once sinks on brokers older than Kafka 3.0", || {
                    "they cannot list transactions, so a restart finds those of the failed attempt by their groups; one that \
                     it misses blocks read_committed readers until 'properties.transaction.timeout.ms'"
                        .to_owned()
                });
            }
            Event::ListsTransactions(true) => {}
            Event::Unthrottled { leader } => _ = self.asked.remove(&leader),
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
            Event::Delivered {
                leader,
                outcomes,
                throttle,
            } => {
                if throttle.is_zero() {
                    self.asked.remove(&leader);
                } else {
                    report_throttle(&self.context.notes, leader, "producer_byte_rate");
                    self.call(async move |_| {
                        sleep(throttle).await;
                        Ok(Event::Unthrottled { leader })
                    });
                }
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

    fn learn(&mut self, topic: &Topic) -> Result<(), ConnectorError> {
        let Some(route) = self.routes.iter_mut().find(|route| route.topic == topic.name) else {
            return Ok(());
        };
        let before = route.lanes.len();
        if topic.id != route.topic_id && topic.partitions.len() < before {
            return Err(ConnectorError::Io(format!(
                "topic '{}' was recreated with fewer partitions",
                topic.name
            )));
        }
        route.learn(topic);
        if route.lanes.len() > before && self.target.partitioner == Partitioner::ByChangeKey {
            self.warn_once("topics of changes that have gained partitions", || {
                format!(
                    "topic '{}' had {before}; keys keep their partitions until the job restarts, and then move, so that a \
                     reader that lags can see their changes out of order",
                    topic.name
                )
            });
        }
        Ok(())
    }
}

/// Nobody waits for a sender that has panicked.
impl Drop for Sender {
    fn drop(&mut self) {
        self.outbox.fail(ended());
    }
}

/// The error as a rejection, if it is permanent and no row's fault.
fn table_rejection(error: &Error) -> Option<Rejected> {
    let ConnectorError::Definition(reason) = classify(error) else {
        return None;
    };
    Some(Rejected {
        reason,
        origin: RecordOrigin::Table,
        key: None,
        value: None,
    })
}

fn ended() -> ConnectorError {
    ConnectorError::Io("the task that writes to Kafka has ended".to_owned())
}
