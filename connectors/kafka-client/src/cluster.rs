//! The brokers of a cluster: who they are, who leads which partition, and connections to them. Each call has a connection to
//! itself, so that a silent broker holds up no other call. Nothing runs by itself.

use crate::connection::{Access, Connection, Settings};
use crate::error::Error;
use futures::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The first and the longest pause before a request is repeated. A transaction's markers take milliseconds, an election seconds.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));
/// After this silence a question that any broker can answer goes to the next one as well.
const SECOND_OPINION: Duration = Duration::from_secs(1);
/// Connections to one broker that are kept for later calls.
const IDLE_CONNECTIONS_MAX: usize = 16;
/// Coordinators that are remembered. Every attempt of a job brings new names.
const COORDINATORS_MAX: usize = 10_000;

/// Tells a topic from earlier ones of the same name.
pub type TopicId = uuid::Uuid;

/// A topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Brokers before 2.8 have none.
    pub id: Option<TopicId>,
    /// Its partitions by number.
    pub partitions: Vec<Partition>,
}

/// A partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Partition {
    /// Its number.
    pub index: i32,
    /// The broker that leads it; -1 if there is none now.
    pub leader: i32,
    /// Grows with each election. Some brokers do not report it.
    pub leader_epoch: Option<i32>,
}

/// Whose coordinator is asked.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Coordinated {
    Group(String),
    Transaction(String),
}

/// See the module. Clones share what is known, and the connections.
#[derive(Clone)]
pub struct Cluster {
    access: Arc<Access>,
    known: Arc<Mutex<Known>>,
    patience: Duration,
}

#[derive(Default)]
struct Known {
    brokers: BTreeMap<i32, String>,
    idle: BTreeMap<String, Vec<Connection>>,
    /// Addresses that did not answer the last time. They are asked last.
    silent: BTreeSet<String>,
    coordinators: BTreeMap<Coordinated, String>,
    /// By topic id and partition the newest epoch and its leader: a broker that is cut off from the others names former ones.
    leaders: BTreeMap<(u128, i32), (i32, i32)>,
    /// Brokers take turns, for the same reason.
    turn: usize,
}

pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(crate) fn topic_name(name: &str) -> TopicName {
    TopicName(text(name))
}

fn address(host: &str, port: i32) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// How long to wait after so many failures in a row.
#[must_use]
pub fn pause(failures: u32) -> Duration {
    (PAUSES.0 * (1 << failures.min(10))).min(PAUSES.1)
}

impl Cluster {
    /// Connects to nobody yet. Calls to coordinators are repeated for `patience` while their trouble may pass.
    #[must_use]
    pub fn new(settings: Arc<Settings>, patience: Duration) -> Self {
        Self {
            access: Arc::new(Access::new(settings)),
            known: Arc::default(),
            patience,
        }
    }

    /// The same cluster with another patience.
    #[must_use]
    pub fn with_patience(&self, patience: Duration) -> Self {
        Self {
            patience,
            ..self.clone()
        }
    }

    /// How its brokers are reached.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.access.settings
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Repeats a call while its trouble may pass and the patience lasts.
    ///
    /// # Errors
    /// That of the last try.
    pub async fn patiently<T>(&self, call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let began = Instant::now();
        let mut failures = 0;
        loop {
            match call().await {
                Err(error) if error.is_passing() && began.elapsed() < self.patience => {}
                result => return result,
            }
            sleep(pause(failures)).await;
            failures += 1;
        }
    }

    /// Topics with their partitions: those that are named, or all but the internal ones. `create` lets the broker make
    /// what is missing, if it is set up to. A topic that is not there, or is just being made, is left out.
    ///
    /// # Errors
    /// If no broker answers, or one refuses.
    pub async fn topics(&self, names: Option<&[String]>, create: bool) -> Result<Vec<Topic>, Error> {
        let topic = |name: &String| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = MetadataRequest::default()
            .with_topics(names.map(|names| names.iter().map(topic).collect()))
            .with_allow_auto_topic_creation(create);
        let answer = self.ask_any(&request, 12).await?;
        if answer.brokers.is_empty() {
            return Err(Error::Unreachable(
                "Kafka is starting and has no brokers yet".to_owned(),
            ));
        }
        let mut known = self.known();
        known.brokers = answer
            .brokers
            .iter()
            .map(|b| (b.node_id.0, address(&b.host, b.port)))
            .collect();
        let absent = [
            ResponseError::UnknownTopicOrPartition,
            ResponseError::LeaderNotAvailable,
        ];
        let mut topics = Vec::new();
        for topic in answer.topics {
            let name = topic.name.map(|n| n.0.to_string()).unwrap_or_default();
            if absent.iter().any(|code| code.code() == topic.error_code)
                || (names.is_none() && topic.is_internal)
            {
                continue;
            }
            Error::check(topic.error_code, || format!("Kafka does not show topic '{name}'"))?;
            let mut partitions = Vec::new();
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let mut told = (partition.leader_epoch, partition.leader_id.0);
                if names.is_some() && !topic.topic_id.is_nil() {
                    let newest = known
                        .leaders
                        .entry((topic.topic_id.as_u128(), index))
                        .or_insert(told);
                    if told.0 >= newest.0 {
                        *newest = told;
                    }
                    told = *newest;
                }
                partitions.push(Partition {
                    index,
                    leader: told.1,
                    leader_epoch: (told.0 >= 0).then_some(told.0),
                });
            }
            partitions.sort_unstable_by_key(|p| p.index);
            let id = (!topic.topic_id.is_nil()).then_some(topic.topic_id);
            topics.push(Topic { name, id, partitions });
        }
        Ok(topics)
    }

    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.known().brokers.keys().copied().collect()
    }

    /// Every address that is known, in the order in which they are asked.
    fn candidates(&self) -> Vec<String> {
        let mut known = self.known();
        known.turn = known.turn.wrapping_add(1);
        let mut all: Vec<String> = known.brokers.values().cloned().collect();
        all.rotate_left(known.turn % known.brokers.len().max(1));
        for address in &self.settings().bootstrap {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all.sort_by_key(|address| known.silent.contains(address));
        all
    }

    /// The first answer of any broker.
    pub(crate) async fn ask_any<R: Request>(&self, request: &R, newest: i16) -> Result<R::Response, Error> {
        let candidates = self.candidates();
        let mut untried = candidates.iter();
        let mut asking = FuturesUnordered::new();
        let mut failure = Error::Unreachable("there are no addresses of Kafka brokers".to_owned());
        loop {
            let next = untried.next();
            asking.extend(next.map(|address| self.ask(address, request, newest, Duration::ZERO)));
            tokio::select! {
                answer = asking.next() => match answer {
                    Some(Ok(answer)) => return Ok(answer),
                    // A refused login says more than a broker that is down.
                    Some(Err(error)) if failure.is_passing() => failure = error,
                    Some(Err(_)) => {}
                    None => return Err(failure),
                },
                () = sleep(SECOND_OPINION), if next.is_some() => self.known().silent.extend(next.cloned()),
            }
        }
    }

    /// Asks a broker once. `wait` is how long the request lets it hold its answer back.
    pub(crate) async fn ask_broker<R: Request>(
        &self,
        id: i32,
        request: &R,
        newest: i16,
        wait: Duration,
    ) -> Result<R::Response, Error> {
        self.ask(&self.address_of(id)?, request, newest, wait).await
    }

    /// As [`Self::ask_broker`], for requests that count against a quota. Also returns for how long the broker throttles
    /// this client. It reads nothing from the connection in that time, so other calls use another one.
    pub(crate) async fn ask_throttled<R: Request>(
        &self,
        id: i32,
        request: &R,
        newest: i16,
        wait: Duration,
        throttle_ms: fn(&R::Response) -> i32,
    ) -> Result<(R::Response, Duration), Error> {
        let mut connection = self.connection(&self.address_of(id)?).await?;
        let answer = self.call(&mut connection, request, newest, wait).await?;
        let throttle = Duration::from_millis(u64::try_from(throttle_ms(&answer)).unwrap_or(0));
        connection.mute(throttle);
        self.release(connection);
        Ok((answer, throttle))
    }

    /// Whether a broker knows a kind of request.
    pub(crate) async fn supports<R: Request>(&self, id: i32) -> Result<bool, Error> {
        let connection = self.connection(&self.address_of(id)?).await?;
        let supported = connection.supports::<R>();
        self.release(connection);
        Ok(supported)
    }

    fn address_of(&self, id: i32) -> Result<String, Error> {
        let gone = || Error::Unreachable("a partition has no leader among Kafka's brokers now".to_owned());
        self.known().brokers.get(&id).cloned().ok_or_else(gone)
    }

    async fn ask<R: Request>(
        &self,
        address: &str,
        request: &R,
        newest: i16,
        wait: Duration,
    ) -> Result<R::Response, Error> {
        self.ask_on(self.connection(address).await?, request, newest, wait)
            .await
    }

    async fn connection(&self, address: &str) -> Result<Connection, Error> {
        let kept = self.known().idle.get_mut(address).and_then(|idle| {
            idle.retain(Connection::is_fresh);
            let newest = idle.iter().rposition(|connection| !connection.is_muted())?;
            Some(idle.remove(newest))
        });
        if let Some(connection) = kept {
            return Ok(connection);
        }
        let opened = Box::pin(Connection::open(address, &self.access)).await;
        opened.inspect_err(|_| self.distrust(address))
    }

    /// A call that is dropped half-way takes its connection along, whose next answer would be that of another request.
    pub(crate) async fn ask_on<R: Request>(
        &self,
        mut connection: Connection,
        request: &R,
        newest: i16,
        wait: Duration,
    ) -> Result<R::Response, Error> {
        let answer = self.call(&mut connection, request, newest, wait).await?;
        self.release(connection);
        Ok(answer)
    }

    async fn call<R: Request>(
        &self,
        connection: &mut Connection,
        request: &R,
        newest: i16,
        wait: Duration,
    ) -> Result<R::Response, Error> {
        let deadline = self.settings().request_timeout.saturating_add(wait);
        let answer = connection.call(request, newest, deadline).await;
        answer.inspect_err(|_| self.distrust(connection.address()))
    }

    /// Keeps a connection for later calls.
    fn release(&self, connection: Connection) {
        let mut known = self.known();
        known.silent.remove(connection.address());
        let idle = known.idle.entry(connection.address().to_owned()).or_default();
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }

    fn distrust(&self, address: &str) {
        let mut known = self.known();
        known.idle.remove(address);
        known.coordinators.retain(|_, at| at != address);
        known.silent.insert(address.to_owned());
    }

    /// Asks a coordinator, and looks for it again for as long as it moves. `read` finds the refusal in an answer.
    pub(crate) async fn coordinated<R: Request, T>(
        &self,
        of: Coordinated,
        request: &R,
        newest: i16,
        read: impl Fn(R::Response) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.patiently(async || {
            let answer = self
                .ask_on(self.coordinator(&of).await?, request, newest, Duration::ZERO)
                .await?;
            read(answer).inspect_err(|error| self.refused_by(&of, error))
        })
        .await
    }

    /// Forgets a coordinator, unless it has only asked for time to write a transaction's markers.
    pub(crate) fn refused_by(&self, of: &Coordinated, error: &Error) {
        if error.code() != Some(ResponseError::ConcurrentTransactions) {
            self.forget(of);
        }
    }

    pub(crate) fn forget(&self, of: &Coordinated) {
        self.known().coordinators.remove(of);
    }

    pub(crate) async fn coordinator(&self, of: &Coordinated) -> Result<Connection, Error> {
        let known = self.known().coordinators.get(of).cloned();
        let address = match known {
            Some(address) => address,
            None => Box::pin(self.find_coordinator(of)).await?,
        };
        self.connection(&address).await
    }

    async fn find_coordinator(&self, of: &Coordinated) -> Result<String, Error> {
        if self.brokers().is_empty() {
            self.topics(Some(&[]), false).await?;
        }
        let (kind, key, setting) = match of {
            Coordinated::Group(key) => (0, key, "offsets.topic"),
            Coordinated::Transaction(key) => (1, key, "transaction.state.log"),
        };
        let request = FindCoordinatorRequest::default()
            .with_key(text(key))
            .with_key_type(kind);
        let answer = self.ask_any(&request, 3).await?;
        Error::check(answer.error_code, || {
            match answer.error_code == ResponseError::CoordinatorNotAvailable.code() {
                true => format!(
                    "Kafka has no coordinator for '{key}' (do fewer brokers run than its {setting}.replication.factor?)"
                ),
                false => format!("Kafka names no coordinator for '{key}'"),
            }
        })?;
        let address = address(&answer.host, answer.port);
        let mut known = self.known();
        if known.coordinators.len() >= COORDINATORS_MAX {
            known.coordinators.clear();
        }
        known.coordinators.insert(of.clone(), address.clone());
        Ok(address)
    }
}
