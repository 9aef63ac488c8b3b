//! `register`: puts, reads and compare-and-sets on a few keys at a time through every coordinator. Values are unique. A
//! client whose operation has an unknown outcome goes on under a new name.

use super::client::{Client, Command, Node, values};
use super::kv::{Connections, DEADLINE, KvError, Put, SLOW_DEADLINE, Seen, Written};
use super::process::ClientProcess;
use super::session::Session;
use super::{Workload, judges};
use crate::context::RunContext;
use crate::history::{Checker, Kind};
use anyhow::Result;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// Client processes, each in a namespace of its own.
const PROCESSES: u32 = 2;
/// Clients in each: the first two without a session, the others with.
const TASKS: u32 = 4;
/// Nanoseconds after which a new set of keys is used: a search per key needs short histories.
const GENERATION_NS: u64 = 15_000_000_000;
/// How long the last reads of coordinators that lag behind are repeated: longer than the checker of digests lets them lag.
const CATCH_UP: Duration = Duration::from_secs(40);
/// The same for one that does not answer, and at least for each.
const ANSWERS: Duration = Duration::from_secs(10);
/// For the last reads and repetitions of one client process.
const FINISH: Duration = Duration::from_secs(90);
/// The clients' parameter that is 1 under slow faults.
const SLOW: &str = "slow";
/// Between two writes of a client that stays with one coordinator.
const PINNED_PAUSE: Duration = Duration::from_millis(200);

/// The workload.
pub(super) struct RegisterWorkload {
    keys: u64,
    clients: Vec<ClientProcess>,
}

impl RegisterWorkload {
    pub(super) fn new(seed: u64) -> Self {
        // 8, 16, 32 or 64 keys: contention or breadth.
        Self {
            keys: 8 << (seed % 4),
            clients: Vec::new(),
        }
    }
}

#[tonic::async_trait]
impl Workload for RegisterWorkload {
    fn name(&self) -> &'static str {
        "register"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        judges(&["register-wgl", "register-versioned", "digests", "service"])
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        if context.is_slow() {
            // Slow clients would seldom meet at a key otherwise.
            self.keys = 8;
        }
        for index in 0..PROCESSES {
            let params = values([
                ("keys", self.keys.into()),
                (SLOW, u64::from(context.is_slow()).into()),
            ]);
            self.clients
                .push(ClientProcess::start(context, "register", index, params)?);
        }
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        while !context.stopping() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for client in &mut self.clients {
            client.send_command(&Command::Stop).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, _world: &RunContext) -> Result<()> {
        for client in &mut self.clients {
            client.send_command(&Command::Final).await?;
        }
        for client in self.clients.drain(..) {
            client.end(FINISH).await?;
        }
        Ok(())
    }
}

/// What a client has seen of the keys, for its next compare.
#[derive(Default)]
pub(super) struct Values(BTreeMap<String, (Option<String>, u64)>);

impl Values {
    pub(super) fn learn(&mut self, key: &str, value: Option<String>, revision: u64) {
        self.0.insert(key.to_owned(), (value, revision));
    }
}

/// Whom to ask: mostly the coordinator that is believed to lead, often any other.
pub(super) struct Choice {
    random: StdRng,
    leader: Option<String>,
    /// The only coordinator that is asked.
    pinned: Option<Node>,
}

impl Choice {
    pub(super) fn node(&mut self, client: &Client) -> Node {
        if let Some(node) = &self.pinned {
            return node.clone();
        }
        let nodes = &client.spec().nodes;
        let any = self.random.random_range(0..nodes.len().max(1));
        let led = nodes.iter().find(|n| Some(n.rpc.to_string()) == self.leader);
        let node = led
            .filter(|_| self.random.random_bool(0.75))
            .or_else(|| nodes.get(any));
        node.cloned().unwrap_or_else(|| nodes[0].clone())
    }

    /// What a refusal says of the leader.
    pub(super) fn on_failure(&mut self, leader: Option<String>) {
        self.leader = leader;
    }
}

/// One client of a process.
struct Task {
    client: Client,
    number: u32,
    generation: u32,
    written: u64,
    connections: Connections,
    choice: Choice,
    seen: Values,
    session: Option<Session>,
    used: Arc<Mutex<BTreeSet<String>>>,
}

/// The client process.
pub(super) async fn client(client: &Client) -> Result<()> {
    let used: Arc<Mutex<BTreeSet<String>>> = Arc::default();
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..TASKS {
        let mut task = Task::new(client, number, Arc::clone(&used));
        tasks.spawn(async move {
            task.work().await;
            task.last_words().await;
        });
    }
    // With a long deadline, all other clients may wait for the one coordinator that hangs.
    if client.param(SLOW, 0) == 1 && client.spec().index == 0 {
        for (number, node) in (PROCESSES * TASKS..).zip(client.spec().nodes.clone()) {
            tasks.spawn(Task::new(client, number, Arc::clone(&used)).write_through(node));
        }
    }
    while let Some(done) = tasks.join_next().await {
        done?;
    }
    Ok(())
}

impl Task {
    fn new(client: &Client, number: u32, used: Arc<Mutex<BTreeSet<String>>>) -> Self {
        let seed = client.spec().seed ^ (u64::from(number) << 48);
        let index = client.spec().index * TASKS + number;
        Self {
            client: client.clone(),
            number: index,
            generation: 0,
            written: 0,
            connections: Connections::new(if client.param(SLOW, 0) == 1 {
                SLOW_DEADLINE
            } else {
                DEADLINE
            }),
            choice: Choice {
                random: StdRng::seed_from_u64(seed),
                leader: None,
                pinned: None,
            },
            seen: Values::default(),
            session: (number >= TASKS / 2).then(|| Session::new(format!("kvs-{index}"))),
            used,
        }
    }

    fn name(&self) -> String {
        format!("kv-{}.{}", self.number, self.generation)
    }

    fn key(&mut self) -> String {
        let generation = self.client.now() / GENERATION_NS;
        let keys = self.client.param("keys", 16);
        let key = format!("jx/{generation}/{}", self.choice.random.random_range(0..keys));
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.insert(key.clone());
        key
    }

    async fn work(&mut self) {
        while !self.client.stopping() {
            let key = self.key();
            match self.choice.random.random_range(0..10) {
                0..4 => self.read(&key).await,
                4..7 => self.write(&key, false).await,
                7..9 => self.write(&key, true).await,
                _ => self.repeat_one().await,
            }
            // Runs under slow faults are long, and need their CPU for the cluster.
            let factor = if self.client.param(SLOW, 0) == 1 { 10 } else { 1 };
            let pause = self.choice.random.random_range(2..20) * factor;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    async fn write_through(mut self, node: Node) {
        (self.choice.pinned, self.session) = (Some(node), None);
        while !self.client.stopping() {
            let key = self.key();
            self.write(&key, false).await;
            tokio::time::sleep(PINNED_PAUSE).await;
        }
    }

    async fn read(&mut self, key: &str) {
        let node = self.choice.node(&self.client);
        self.read_at(&node, key, "read").await;
    }

    /// A read; what fails has no effect, so it never has an unknown outcome.
    async fn read_at(&mut self, node: &Node, key: &str, f: &str) -> Option<Seen> {
        let invoked = values([("key", key.into()), ("node", node.name.clone().into())]);
        let op = self.client.invoke(&self.name(), "register", f, invoked);
        match self.connections.read(node, key, f == "final").await {
            Ok(seen) => {
                let answer = values([
                    ("value", seen.value.clone().map_or(Value::Null, Value::from)),
                    ("revision", seen.revision.into()),
                    ("applied", seen.applied.into()),
                ]);
                self.client.complete(&op, Kind::Ok, answer, None);
                self.seen.learn(key, seen.value.clone(), seen.revision);
                Some(seen)
            }
            Err(KvError::Refused { reason, leader }) => {
                if f == "read" {
                    self.choice.on_failure(leader);
                }
                self.client.complete(&op, Kind::Fail, values([]), Some(reason));
                None
            }
            Err(KvError::Unknown(reason)) => {
                self.choice.on_failure(None);
                self.client.complete(&op, Kind::Fail, values([]), Some(reason));
                None
            }
        }
    }

    async fn write(&mut self, key: &str, compares: bool) {
        self.written += 1;
        let value = format!("{}-{}", self.number, self.written);
        let compare = compares.then(|| {
            let seen = self.seen.0.get(key).cloned();
            let (value, revision) = seen.unwrap_or((None, 0));
            (revision, value)
        });
        if let Some(session) = &mut self.session {
            let wanted = (key, value.as_str(), compare);
            session
                .write(
                    &self.client,
                    &mut self.connections,
                    &mut self.choice,
                    wanted,
                    &mut self.seen,
                )
                .await;
            return;
        }
        let node = self.choice.node(&self.client);
        let f = if compare.is_some() { "cas" } else { "write" };
        let mut invoked = values([
            ("key", key.into()),
            ("value", value.clone().into()),
            ("node", node.name.clone().into()),
        ]);
        if let Some((revision, expected)) = &compare {
            invoked.insert("expected_revision".into(), (*revision).into());
            invoked.insert(
                "expected".into(),
                expected.clone().map_or(Value::Null, Value::from),
            );
        }
        let if_revision = compare.map(|(revision, _)| revision);
        let put = Put {
            session: 0,
            seq: 0,
            acked_up_to: 0,
            key: key.to_owned(),
            value: value.clone(),
            if_revision,
        };
        let op = self.client.invoke(&self.name(), "register", f, invoked);
        match self.connections.put(&node, &put).await {
            Ok(Written::Applied { index, revision }) => {
                let answer = values([("revision", revision.into()), ("index", index.into())]);
                self.client.complete(&op, Kind::Ok, answer, None);
                self.seen.learn(key, Some(value), revision);
            }
            Ok(Written::Mismatch { revision }) => {
                let answer = values([("mismatch", 1.into()), ("revision", revision.into())]);
                self.client.complete(
                    &op,
                    Kind::Fail,
                    answer,
                    Some("the revision is another one".into()),
                );
                self.seen.0.remove(key);
            }
            Ok(Written::Forgotten(reason)) => {
                self.client.complete(&op, Kind::Info, values([]), Some(reason));
                self.generation += 1;
            }
            Err(KvError::Refused { reason, leader }) => {
                self.choice.on_failure(leader);
                self.client.complete(&op, Kind::Fail, values([]), Some(reason));
            }
            Err(KvError::Unknown(reason)) => {
                self.choice.on_failure(None);
                self.client.complete(&op, Kind::Info, values([]), Some(reason));
                self.generation += 1;
            }
        }
    }

    async fn repeat_one(&mut self) {
        let Some(session) = &mut self.session else { return };
        let known = session.repeatable();
        if known > 0 {
            let at = self.choice.random.random_range(0..known);
            session
                .repeat(&self.client, &mut self.connections, &mut self.choice, at)
                .await;
        }
    }

    /// After healing: one client reads every key at every coordinator; sessions repeat what they still can.
    async fn last_words(&mut self) {
        while !self.client.finishing() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if let Some(session) = &mut self.session {
            for at in 0..session.repeatable() {
                session
                    .repeat(&self.client, &mut self.connections, &mut self.choice, at)
                    .await;
            }
        }
        // A write and a read of every client show that the cluster serves again.
        let key = self.key();
        for _ in 0..20 {
            self.write(&key, false).await;
            self.read(&key).await;
        }
        if self.number.is_multiple_of(TASKS) {
            self.read_everything().await;
        }
    }

    async fn read_everything(&mut self) {
        let keys: Vec<String> = self
            .used
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .cloned()
            .collect();
        let nodes = self.client.spec().nodes.clone();
        for key in &keys {
            for _ in 0..10 {
                let node = self.choice.node(&self.client);
                if self.read_at(&node, key, "read").await.is_some() {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        let caught_up = Instant::now() + CATCH_UP;
        for node in nodes {
            self.read_own(&node, &keys, caught_up).await;
        }
    }

    /// Reads every key from one coordinator's own memory, each until that has caught up or time is over.
    async fn read_own(&mut self, node: &Node, keys: &[String], caught_up: Instant) {
        let answers = Instant::now() + ANSWERS;
        for key in keys {
            let wanted = self.seen.0.get(key).map_or(0, |(_, revision)| *revision);
            loop {
                let seen = self.read_at(node, key, "final").await;
                if seen.as_ref().is_some_and(|seen| seen.applied >= wanted) {
                    break;
                }
                if Instant::now() >= caught_up.max(answers) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
