//! Finds the leader through any coordinator and attaches to it. All known coordinators are asked at the same time, each
//! at its own pace, so that one that does not answer holds up nobody.

use holdfast_common::LeaderEpoch;
use holdfast_common::clock::SharedRandom;
use holdfast_common::inject::{self, points};
use holdfast_common::limits::{AGENT_QUEUE_MAX, CONNECT_DEADLINE, RPC_DEADLINE, RPC_MESSAGE_BYTES_MAX};
use holdfast_proto::control::control_client::ControlClient;
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use holdfast_proto::control::{CoordinatorMessage, Register, Welcome, WorkerMessage};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

/// Shortest and longest wait before a coordinator is asked again.
const RETRY_MS: (u64, u64) = (20, 50);
/// After so many tries in vain the waits are ten times as long.
const PATIENT_AFTER: u32 = 200;
/// After so many it is said what keeps a coordinator from being attached to. Within them a leader is replaced.
const SAID_AFTER: u32 = 100;
/// Before a coordinator is asked at an address that others know, and this worker's settings do not: its own way there may be
/// the only one meant for it.
const OWN_WAY: Duration = Duration::from_secs(1);
/// Coordinators that hints may add to those configured.
const COORDINATORS_MAX: usize = 32;

/// Makes the registration that fits the moment.
pub type MakeRegister = Arc<dyn Fn() -> Register + Send + Sync>;

/// An open stream to the leader.
pub struct LeaderStream {
    /// Its greeting.
    pub welcome: Welcome,
    /// Which coordinator.
    pub addr: String,
    /// To the leader.
    pub outgoing: mpsc::Sender<WorkerMessage>,
    /// From the leader.
    pub incoming: Streaming<CoordinatorMessage>,
}

/// How a search ended.
pub enum DiscoveryResult {
    /// With the leader.
    Leader(Box<LeaderStream>),
    /// With a coordinator that does not want this worker.
    Refused(String),
}

/// What one question to one coordinator brought.
enum RegisterReply {
    Leader(Box<LeaderStream>),
    Refused(String),
    /// It does not lead; perhaps it knows who does, and where.
    Elsewhere(Option<(u64, String)>),
    /// It did not answer.
    Silent(String),
}

/// What a coordinator's own search reports.
enum DiscoveryUpdate {
    Found(DiscoveryResult),
    Hint(u64, String),
}

/// Searches until there is a leader that is not older than `seen`, at the coordinators that were configured and at the `others`
/// that a leader has named.
pub async fn seek(
    [coordinators, others]: [Vec<(u64, String)>; 2],
    register: MakeRegister,
    seen: LeaderEpoch,
    random: SharedRandom,
) -> DiscoveryResult {
    let (reports, mut inbox) = mpsc::channel(COORDINATORS_MAX);
    let mut known: BTreeSet<String> = BTreeSet::new();
    let mut tasks = JoinSet::new();
    let configured: BTreeSet<u64> = coordinators.iter().map(|(id, _)| *id).collect();
    for (_, addr) in coordinators {
        if known.insert(addr.clone()) {
            tasks.spawn(ask_for_ever(
                addr,
                register.clone(),
                seen,
                random.clone(),
                reports.clone(),
            ));
        }
    }
    // Those that were configured are asked there.
    for (id, addr) in others.into_iter().filter(|(id, _)| !configured.contains(id)) {
        let _ = reports.try_send(DiscoveryUpdate::Hint(id, addr));
    }
    // This function holds a sender, so the inbox never ends; dropping `tasks` ends all searches.
    loop {
        match inbox.recv().await {
            Some(DiscoveryUpdate::Found(found)) => return found,
            Some(DiscoveryUpdate::Hint(id, addr)) => {
                if known.len() < COORDINATORS_MAX && known.insert(addr.clone()) {
                    let asking = ask_for_ever(addr, register.clone(), seen, random.clone(), reports.clone());
                    let wait = if configured.contains(&id) {
                        OWN_WAY
                    } else {
                        Duration::ZERO
                    };
                    tasks.spawn(async move {
                        tokio::time::sleep(wait).await;
                        asking.await;
                    });
                }
            }
            None => tokio::time::sleep(Duration::from_millis(RETRY_MS.1)).await,
        }
    }
}

async fn ask_for_ever(
    addr: String,
    register: MakeRegister,
    seen: LeaderEpoch,
    random: SharedRandom,
    reports: mpsc::Sender<DiscoveryUpdate>,
) {
    let Some(channel) = channel(&addr) else {
        tracing::error!(addr, "this is no address of a coordinator; expected host:port");
        return;
    };
    let mut tries: u32 = 0;
    let (mut trouble, mut said) = (String::new(), String::new());
    loop {
        let report = match ask(&addr, channel.clone(), register(), seen).await {
            RegisterReply::Leader(session) => Some(DiscoveryUpdate::Found(DiscoveryResult::Leader(session))),
            RegisterReply::Refused(reason) => Some(DiscoveryUpdate::Found(DiscoveryResult::Refused(reason))),
            RegisterReply::Elsewhere(hint) => {
                trouble = match &hint {
                    Some((id, at)) => format!("it does not lead, but coordinator {id} at {at}"),
                    None => "it does not lead, and knows nobody who does".to_owned(),
                };
                hint.filter(|(_, h)| *h != addr)
                    .map(|(id, addr)| DiscoveryUpdate::Hint(id, addr))
            }
            RegisterReply::Silent(reason) => {
                trouble = reason;
                None
            }
        };
        let is_end = matches!(report, Some(DiscoveryUpdate::Found(_)));
        if let Some(report) = report
            && reports.send(report).await.is_err()
        {
            return;
        }
        if is_end {
            return;
        }
        tries = tries.saturating_add(1);
        if tries >= SAID_AFTER && trouble != said {
            tracing::warn!(
                addr,
                reason = trouble,
                "no leader is found through this coordinator yet"
            );
            said.clone_from(&trouble);
        }
        let (least, most) = RETRY_MS;
        let factor = if tries > PATIENT_AFTER { 10 } else { 1 };
        let wait_ms = (least + random.next_u64() % (most - least + 1)) * factor;
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
    }
}

async fn ask(addr: &str, channel: Channel, register: Register, seen: LeaderEpoch) -> RegisterReply {
    if let Err(error) = inject::point(points::WORKER_REGISTER) {
        return RegisterReply::Silent(error.to_string());
    }
    let (outgoing, messages) = mpsc::channel(AGENT_QUEUE_MAX);
    let first = WorkerMessage {
        body: Some(WorkerBody::Register(register)),
    };
    if outgoing.try_send(first).is_err() {
        return RegisterReply::Silent("its queue is closed".to_owned());
    }
    let mut client = ControlClient::new(channel)
        .max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX);
    let greeting = async {
        let mut incoming = client.attach(ReceiverStream::new(messages)).await?.into_inner();
        let first = incoming.message().await?;
        Ok::<_, tonic::Status>((incoming, first))
    };
    let (incoming, first) = match tokio::time::timeout(RPC_DEADLINE, greeting).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(status)) => return RegisterReply::Silent(status.to_string()),
        Err(_) => return RegisterReply::Silent(format!("no answer within {} s", RPC_DEADLINE.as_secs())),
    };
    match first.and_then(|m| m.body) {
        Some(Body::Welcome(welcome)) if welcome.leader_epoch >= seen.0 => {
            RegisterReply::Leader(Box::new(LeaderStream {
                welcome,
                addr: addr.to_owned(),
                outgoing,
                incoming,
            }))
        }
        Some(Body::Welcome(old)) => RegisterReply::Silent(format!(
            "it leads by epoch {}, and {seen} was obeyed before",
            old.leader_epoch
        )),
        Some(Body::NotLeader(hint)) => RegisterReply::Elsewhere(
            Some((hint.leader_id, hint.leader_rpc)).filter(|(_, addr)| !addr.is_empty()),
        ),
        Some(Body::Refused(refused)) => RegisterReply::Refused(refused.reason),
        Some(_) | None => RegisterReply::Silent("it did not greet".to_owned()),
    }
}

pub(super) fn channel(addr: &str) -> Option<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).ok()?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_DEADLINE)
        .tcp_nodelay(true)
        .keep_alive_while_idle(true)
        .http2_keep_alive_interval(RPC_DEADLINE)
        .keep_alive_timeout(RPC_DEADLINE);
    Some(holdfast_runtime::channel(&endpoint))
}
