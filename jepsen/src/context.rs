//! What workloads see of a run: the clock, the history, the coordinators, the clients' namespaces.

use crate::history::{Event, Kind, Nanos};
use crate::kafka::Toolbox;
use crate::model::script::Script;
use crate::model::sinks::jobs::SinkStore;
use crate::plan::StateBackend;
use crate::plan::features::JobFeatures;
use crate::platform::SharedStore;
use anyhow::{Context, Result};
use nix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A coordinator as clients reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeAddr {
    /// `c1`, `c2`, ...
    pub name: String,
    /// Its address.
    pub ip: IpAddr,
    /// Where it serves gRPC.
    pub rpc: SocketAddr,
    /// Where it serves REST.
    pub rest: SocketAddr,
    /// Where it serves ZooKeeper's protocol, if it does.
    pub zookeeper: Option<SocketAddr>,
}

/// Where sinks write, and where that can be read without meeting a fault.
#[derive(Debug, Clone)]
pub enum Sinks {
    /// Below a directory on the host's file system (or an image of the run's own).
    Directory(PathBuf),
    /// On the run's object server.
    Objects(ObjectServer),
    /// On a real store.
    Store(SharedStore),
}

/// The run's object server, as the harness itself reaches it.
#[derive(Debug, Clone)]
pub struct ObjectServer {
    /// Its address.
    pub at: SocketAddr,
    /// Its network namespace, if it has one.
    pub namespace: Option<String>,
    /// The bucket.
    pub bucket: String,
}

/// What a world is made of.
#[derive(Debug, Clone)]
pub struct RunContextSpec {
    /// The run's seed.
    pub seed: u64,
    /// The coordinators at the beginning.
    pub coordinators: Vec<NodeAddr>,
    /// Namespaces of the clients; empty where there are none (loopback mode).
    pub clients: Vec<String>,
    /// Where sinks write.
    pub sinks: Sinks,
    /// Where snapshots lie, as `execution.checkpointing.dir` has it.
    pub snapshot_url: String,
    /// Where clients read snapshots that are not in a directory, as `http://HOST:PORT`.
    pub snapshot_endpoint: String,
    /// Interval of checkpoints that jobs shall ask for, in milliseconds.
    pub checkpoint_ms: u64,
    /// The session timeout that ZooKeeper's clients shall ask for, in milliseconds.
    pub session_timeout_ms: u64,
    /// Whether faults make the cluster slow, so that clients have to wait longer.
    pub is_slow: bool,
    /// Slots of all workers together.
    pub slots: u32,
    /// The parallelism that jobs shall ask for, unless each workload chooses its own.
    pub parallelism: Option<u32>,
    /// Optional mechanisms of the product.
    pub features: JobFeatures,
    /// Kafka's tools, if the run has brokers.
    pub kafka: Option<Toolbox>,
    /// The backend that stateful jobs shall ask for.
    pub state_backend: StateBackend,
    /// Each worker's directory for temporary files.
    pub worker_dirs: Vec<PathBuf>,
}

/// The one endless job of a workload. Operations of the nemesis replace its script, and the job itself.
#[derive(Debug, Clone)]
pub struct EndlessJob {
    /// Its id now.
    pub id: String,
    /// What it runs now.
    pub script: Script,
    /// The statements before the script that name a savepoint, from a restore until the next update.
    pub restore_settings: String,
    /// The locations of the savepoints that it and its predecessors have completed and not claimed.
    pub savepoints: Vec<String>,
    /// How many checkpoints it must complete between two rounds of faults.
    pub awaited_checkpoints: usize,
}

struct Inner {
    /// By workload.
    jobs: Mutex<BTreeMap<String, EndlessJob>>,
    store_pids: Mutex<BTreeMap<SinkStore, u32>>,
    spec: RunContextSpec,
    dir: PathBuf,
    epoch_ns: u64,
    history: Mutex<Record>,
    next_op: AtomicU64,
    stopping: AtomicBool,
    /// Those who may still have something to say: see [`EventProducer`].
    event_producers: AtomicUsize,
}

/// A producer whose events are on their way into the history, until this is dropped.
pub struct EventProducer(RunContext);

impl Drop for EventProducer {
    fn drop(&mut self) {
        self.0.inner.event_producers.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Record {
    events: Vec<Event>,
    file: BufWriter<File>,
    broken: Option<String>,
}

/// A run, as its workloads may use it. Cheap to clone.
#[derive(Clone)]
pub struct RunContext {
    inner: Arc<Inner>,
}

impl RunContext {
    /// A world whose time begins now and whose history is also written to a file, line by line.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn new(spec: RunContextSpec, history: &Path) -> Result<Self> {
        let file = File::create(history).with_context(|| history.display().to_string())?;
        let dir = std::path::absolute(history)?;
        Ok(Self {
            inner: Arc::new(Inner {
                jobs: Mutex::default(),
                store_pids: Mutex::default(),
                spec,
                dir: dir.parent().map(Path::to_owned).unwrap_or_default(),
                epoch_ns: monotonic_ns(),
                history: Mutex::new(Record {
                    events: Vec::new(),
                    file: BufWriter::new(file),
                    broken: None,
                }),
                next_op: AtomicU64::new(1),
                stopping: AtomicBool::new(false),
                event_producers: AtomicUsize::new(0),
            }),
        })
    }

    /// Time since the run began.
    #[must_use]
    pub fn now(&self) -> Nanos {
        monotonic_ns().saturating_sub(self.inner.epoch_ns)
    }

    /// `CLOCK_MONOTONIC` at the beginning, in nanoseconds: what client processes take off their own times.
    #[must_use]
    pub fn epoch_ns(&self) -> u64 {
        self.inner.epoch_ns
    }

    /// Adds an event to the history. It is in the file before this returns for notes, else soon after.
    pub fn record(&self, event: Event) {
        let mut record = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner);
        let written = serde_json::to_vec(&event)
            .map_err(std::io::Error::other)
            .and_then(|mut line| {
                line.push(b'\n');
                record.file.write_all(&line)
            });
        if let Err(error) = written
            && record.broken.is_none()
        {
            record.broken = Some(error.to_string());
        }
        if event.kind == Kind::Note {
            let _ = record.file.flush();
        }
        record.events.push(event);
    }

    /// Adds a note with values.
    pub fn note(&self, process: &str, workload: &str, f: &str, value: BTreeMap<String, serde_json::Value>) {
        self.record(Event {
            t: self.now(),
            process: process.to_owned(),
            kind: Kind::Note,
            workload: workload.to_owned(),
            f: f.to_owned(),
            op: 0,
            value,
            error: None,
        });
    }

    /// A number for an operation that no other has.
    #[must_use]
    pub fn next_op(&self) -> u64 {
        self.inner.next_op.fetch_add(1, Ordering::Relaxed)
    }

    /// Reserves `count` numbers for a client process and answers the first.
    #[must_use]
    pub fn reserve_ops(&self, count: u64) -> u64 {
        self.inner.next_op.fetch_add(count, Ordering::Relaxed)
    }

    /// The coordinators at the beginning.
    #[must_use]
    pub fn coordinators(&self) -> Vec<NodeAddr> {
        self.inner.spec.coordinators.clone()
    }

    /// The network namespace of a client; `None` where clients run on the host (loopback mode).
    #[must_use]
    pub fn client_netns(&self, index: u32) -> Option<String> {
        let clients = &self.inner.spec.clients;
        let at = (index as usize).checked_rem(clients.len())?;
        clients.get(at).cloned()
    }

    /// A command that runs this program as `jepsen client ARGS` where client `index` lives; killed with its handle.
    ///
    /// # Errors
    /// If this program's own path is not known.
    pub fn client_command(&self, index: u32, args: &[String]) -> Result<tokio::process::Command> {
        let me = std::env::current_exe().context("failed to find the path of this program")?;
        let mut command = match self.client_netns(index) {
            Some(namespace) => {
                // Not `ip netns exec`: that copies every mount into a namespace of its own, and a disk whose power is
                // taken away could not be unmounted while a client holds such a copy.
                let mut command = tokio::process::Command::new("nsenter");
                command.arg(format!("--net=/var/run/netns/{namespace}")).arg(me);
                command
            }
            None => tokio::process::Command::new(me),
        };
        command
            .arg("client")
            .args(args)
            .kill_on_drop(true)
            .process_group(0);
        Ok(command)
    }

    /// Where sinks write.
    #[must_use]
    pub fn sinks(&self) -> &Sinks {
        &self.inner.spec.sinks
    }

    /// The run's own directory, where the history lies. No fault meets it.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// Where snapshots lie.
    #[must_use]
    pub fn snapshot_url(&self) -> String {
        self.inner.spec.snapshot_url.clone()
    }

    /// Where clients read snapshots that are not in a directory.
    #[must_use]
    pub fn snapshot_endpoint(&self) -> String {
        self.inner.spec.snapshot_endpoint.clone()
    }

    /// The interval of checkpoints that the plan asks for, in milliseconds.
    #[must_use]
    pub fn checkpoint_ms(&self) -> u64 {
        self.inner.spec.checkpoint_ms
    }

    /// Whether faults make the cluster slow, so that clients have to wait longer.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.inner.spec.is_slow
    }

    /// The session timeout that ZooKeeper's clients shall ask for, in milliseconds.
    #[must_use]
    pub fn session_timeout_ms(&self) -> u64 {
        self.inner.spec.session_timeout_ms
    }

    /// Slots of all workers together.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.inner.spec.slots
    }

    /// The parallelism that jobs shall ask for, unless each workload chooses its own.
    #[must_use]
    pub fn parallelism(&self) -> Option<u32> {
        self.inner.spec.parallelism
    }

    /// Optional mechanisms of the product.
    #[must_use]
    pub fn features(&self) -> JobFeatures {
        self.inner.spec.features
    }

    /// The backend that stateful jobs shall ask for.
    #[must_use]
    pub fn state_backend(&self) -> StateBackend {
        self.inner.spec.state_backend
    }

    /// Each worker's directory for temporary files.
    #[must_use]
    pub fn worker_dirs(&self) -> &[PathBuf] {
        &self.inner.spec.worker_dirs
    }

    /// How many checkpoints a job had completed when its observer last got an answer.
    #[must_use]
    pub fn completed_checkpoints(&self, job: &str) -> u64 {
        let record = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner);
        let mut answers = BTreeMap::new();
        for event in record.events.iter().rev().filter(|e| e.f == "checkpoints") {
            if let Some(count) = event.number("done") {
                answers.insert(event.op, count);
            }
            if let (Some(count), true) = (answers.get(&event.op), event.text("job") == Some(job)) {
                return *count;
            }
        }
        0
    }

    /// The endless jobs, by workload.
    #[must_use]
    pub fn jobs(&self) -> BTreeMap<String, EndlessJob> {
        self.inner
            .jobs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Adds or replaces a workload's job.
    pub fn set_job(&self, workload: &str, job: EndlessJob) {
        let mut jobs = self.inner.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.insert(workload.to_owned(), job);
    }

    /// The process of a server that a workload has started for its sinks.
    #[must_use]
    pub fn store_pid(&self, store: SinkStore) -> Option<u32> {
        let pids = self
            .inner
            .store_pids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        pids.get(&store).copied()
    }

    /// Lets the nemesis stall a server. The server must run until the faults have ended.
    pub fn set_store_pid(&self, store: SinkStore, pid: u32) {
        let mut pids = self
            .inner
            .store_pids
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        pids.insert(store, pid);
    }

    /// The run's seed.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.inner.spec.seed
    }

    /// Whether clients must stop issuing operations.
    #[must_use]
    pub fn stopping(&self) -> bool {
        self.inner.stopping.load(Ordering::SeqCst)
    }

    /// Tells clients to stop issuing operations.
    pub fn stop(&self) {
        self.inner.stopping.store(true, Ordering::SeqCst);
    }

    /// Lets clients issue operations again (after a phase that ended early).
    pub fn resume(&self) {
        self.inner.stopping.store(false, Ordering::SeqCst);
    }

    /// Whether an operation of a workload was answered since a moment.
    #[must_use]
    pub fn answered_since(&self, since: Nanos, workload: &str) -> bool {
        let record = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = record.events.iter().rev().take(20_000);
        let mut answered = recent.filter(|e| e.kind == Kind::Ok && e.workload == workload);
        answered.any(|e| e.t >= since)
    }

    /// Whether something was noted of a workload since a moment.
    #[must_use]
    pub fn noted_since(&self, since: Nanos, workload: &str, f: &str) -> bool {
        let record = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner);
        let last = record.events.iter().rfind(|e| e.workload == workload && e.f == f);
        last.is_some_and(|e| e.t >= since)
    }

    /// Looks at the events so far, in the order of their arrival. Nothing can be recorded meanwhile.
    pub fn read_history<T>(&self, read: impl FnOnce(&[Event]) -> T) -> T {
        read(
            &self
                .inner
                .history
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .events,
        )
    }

    /// Kafka's tools, if the run has brokers.
    #[must_use]
    pub fn kafka(&self) -> Option<&Toolbox> {
        self.inner.spec.kafka.as_ref()
    }

    /// Registers an observer of something that goes on record: the output of a client process, a sink's directory.
    #[must_use]
    pub fn event_producer(&self) -> EventProducer {
        self.inner.event_producers.fetch_add(1, Ordering::SeqCst);
        EventProducer(self.clone())
    }

    /// Waits until every producer has reported its events, before a run is taken down and judged. A write that is missing in the
    /// history, and that another client has read, would look like one that no client made; a sink's directory that is being
    /// removed, like one that loses its files.
    pub fn hear_witnesses(&self, longest: Duration) {
        let end = Instant::now() + longest;
        while self.inner.event_producers.load(Ordering::SeqCst) > 0 && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The history so far, in the order of time.
    ///
    /// # Errors
    /// If a line could not be written: the stored history would be less than this one.
    pub fn history(&self) -> Result<Vec<Event>> {
        let mut record = self.inner.history.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reason) = &record.broken {
            anyhow::bail!("the history could not be written: {reason}");
        }
        record.file.flush().context("the history")?;
        let mut events = record.events.clone();
        // Client processes hand their events over with a delay of their own.
        events.sort_by_key(|event| event.t);
        Ok(events)
    }
}

/// `CLOCK_MONOTONIC` in nanoseconds; one kernel, hence one clock for all processes of a run.
#[must_use]
pub fn monotonic_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(0, |time| {
        u64::try_from(time.tv_sec()).unwrap_or(0) * 1_000_000_000 + u64::try_from(time.tv_nsec()).unwrap_or(0)
    })
}

/// The wall clock, since 1970.
#[must_use]
pub fn unix_time() -> Duration {
    clock_gettime(ClockId::CLOCK_REALTIME).map_or(Duration::ZERO, Duration::from)
}
