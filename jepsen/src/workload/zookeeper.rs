//! `zookeeper`: the clients of [`jepsen_zookeeper`] at every coordinator. Besides the plan's faults, the workload freezes one
//! of its own processes now and then, for up to twice the session timeout.

use super::Workload;
use super::client::{Client, Command, Pending, values};
use super::process::ClientProcess;
use crate::check::zookeeper::{self, RECORD, UNFINISHED, WORKLOAD};
use crate::context::RunContext;
use crate::history::{Checker, Kind};
use anyhow::Result;
use holdfast_drill::seed::Stream;
use jepsen_zookeeper::history::{Answer, Nanos, Record, Request, Step};
use jepsen_zookeeper::{ClientHost, ClientRole, ClientSpec, run_client};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

/// Client processes, each in a namespace of its own.
const PROCESSES: u32 = 2;
/// The clients of each process. So every lock has a contender in the other one.
const ROLES: [ClientRole; 6] = [
    ClientRole::Registers,
    ClientRole::Registers,
    ClientRole::Lock(0),
    ClientRole::Lock(1),
    ClientRole::Lock(2),
    ClientRole::Lock(3),
];
/// The parameter of a client process that has the session timeout.
const TIMEOUT_MS: &str = "timeout_ms";
/// For a client's last round.
const LAST_ROUND: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// The workload.
#[derive(Default)]
pub(super) struct ZooKeeperWorkload {
    clients: Vec<ClientProcess>,
}

#[tonic::async_trait]
impl Workload for ZooKeeperWorkload {
    fn name(&self) -> &'static str {
        WORKLOAD
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        zookeeper::checkers()
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        for index in 0..PROCESSES {
            let params = values([(TIMEOUT_MS, context.session_timeout_ms().into())]);
            self.clients
                .push(ClientProcess::start(context, WORKLOAD, index, params)?);
        }
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        let mut random = Stream::new(context.seed(), "frozen clients");
        let timeout_ms = context.session_timeout_ms();
        while !context.stopping() {
            let freeze_at = Instant::now() + Duration::from_millis(random.between(3000, 8000));
            while Instant::now() < freeze_at && !context.stopping() {
                sleep(POLL).await;
            }
            if let Some(client) = self.clients.last().filter(|_| !context.stopping()) {
                let frozen_ms = random.between(timeout_ms / 3, timeout_ms * 2);
                client.freeze(Duration::from_millis(frozen_ms)).await?;
            }
        }
        for client in &mut self.clients {
            client.send_command(&Command::Stop).await?;
        }
        Ok(())
    }

    async fn finish(&mut self, _context: &RunContext) -> Result<()> {
        for client in self.clients.drain(..) {
            client.end(LAST_ROUND * 2).await?;
        }
        Ok(())
    }
}

/// The client process.
pub(super) async fn client(client: &Client) -> Result<()> {
    let addresses = client.spec().nodes.iter().filter_map(|node| node.zookeeper);
    let servers: Vec<String> = addresses.map(|address| address.to_string()).collect();
    let mut tasks = tokio::task::JoinSet::new();
    for (number, role) in (client.spec().index * ROLES.len() as u32..).zip(ROLES) {
        let spec = ClientSpec {
            number,
            role,
            servers: servers.clone(),
            timeout: Duration::from_millis(client.param(TIMEOUT_MS, 0)),
            seed: client.spec().seed,
        };
        let host = ProcessHost {
            client: client.clone(),
            name: format!("zookeeper-{number}"),
            pending: Mutex::default(),
        };
        tasks.spawn(async move {
            tokio::select! {
                () = run_client(&host, &spec) => {}
                () = host.last_round_is_overdue() => host.client.note(&host.name, WORKLOAD, UNFINISHED, values([])),
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done?;
    }
    Ok(())
}

/// Turns one client's records into events.
struct ProcessHost {
    client: Client,
    name: String,
    /// The operations without an answer, by the ids of their requests.
    pending: Mutex<BTreeMap<u64, Pending>>,
}

impl ProcessHost {
    async fn last_round_is_overdue(&self) {
        while !self.client.stopping() {
            sleep(POLL).await;
        }
        sleep(LAST_ROUND).await;
    }
}

impl ClientHost for ProcessHost {
    type Stream = TcpStream;

    async fn connect(&self, address: &str) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn now(&self) -> Nanos {
        self.client.now()
    }

    fn record(&self, record: Record) {
        let value = values([(RECORD, serde_json::json!(record))]);
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        match record.step {
            Step::Sent { id, request } if request != Request::Ping => {
                pending.insert(
                    id,
                    self.client.invoke(&self.name, WORKLOAD, request.name(), value),
                );
            }
            Step::Answered { id, answer, .. } if pending.contains_key(&id) => {
                let kind = match answer {
                    Answer::BadVersion | Answer::Exists | Answer::Refused => Kind::Fail,
                    _ => Kind::Ok,
                };
                if let Some(operation) = pending.remove(&id) {
                    self.client.complete(&operation, kind, value, None);
                }
            }
            step => {
                if step == Step::Disconnected {
                    for operation in std::mem::take(&mut *pending).into_values() {
                        self.client.complete(
                            &operation,
                            Kind::Info,
                            values([]),
                            Some("connection loss".into()),
                        );
                    }
                }
                self.client.note(&self.name, WORKLOAD, "step", value);
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.client.stopping()
    }
}
