//! The gateway: a server beside the clients, on their own machine. It has no log, and keeps its copy of the tree from the
//! leader's batches. Its clients stay connected when any coordinator dies, and it can see their processes exit.

pub(crate) mod client_process;
mod coordinators;
pub(crate) mod session_end;

use crate::ZooKeeperError;
use crate::port::ClientPorts;
use crate::server::{ServerCore, ServerMode};
use crate::settings::ServerSettings;
use crate::shared::{ServerThread, SharedServer};
use crate::uplink::{AttachError, AttachRetries, LeaderLink};
use coordinators::KnownCoordinators;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use holdfast_common::clock::SharedRandom;
use holdfast_common::config::{Configuration, validation};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::limits::RPC_DEADLINE;
use holdfast_machine::AppliedBatch;
use holdfast_proto::zookeeper as pb;
use holdfast_runtime::security::{self, Endpoint};
use holdfast_runtime::tls::requires_tls;
use holdfast_tree::{DataTree, TreeLoadError, TreeLoader};
use parking_lot::Mutex;
use pb::from_leader::Body;
use session_end::EarlySessionEnd;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_PORT: u16 = 2181;
/// When the leader has been silent for this long, the gateway asks the other coordinators whether one of them leads. On a slow
/// link that is harmless: the stream stays until one does.
const SILENCE_MS_MAX: u64 = 400;
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a gateway until `shutdown` completes. The sessions of its clients outlive it.
///
/// # Errors
/// Why it does not start, or had to stop.
pub fn run_gateway<'a>(
    config: &'a Configuration,
    random: SharedRandom,
    shutdown: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<(), ZooKeeperError>> {
    Box::pin(async move {
        let mut settings = ServerSettings::read(config, 0)?;
        if !settings.has_port() {
            settings.port = Some(DEFAULT_PORT);
        }
        let configured: Vec<String> = validation::peers(config)?.into_values().collect();
        let cluster_name = validation::cluster_name(config)?;
        let session_end = EarlySessionEnd::read(config)?.map(Arc::new);
        let hello = pb::Hello {
            cluster_name,
            subscription: None,
            requires_sasl: settings.requires_sasl,
            feature_level: FEATURE_LEVEL,
        };
        let ports = ClientPorts::bind(&settings).await?;
        tracing::info!(address = ports.address, "the ZooKeeper gateway is up");
        let server = SharedServer::new(ServerCore::new(settings, random));
        let mut gateway = GatewayUplink {
            server: Arc::clone(&server),
            hello,
            coordinators: Arc::new(Mutex::new(KnownCoordinators::new(configured))),
            tree: None,
        };
        let mut thread = ServerThread::spawn(Box::pin(async move {
            tokio::select! {
                biased;
                error = gateway.follow_leader() => error,
                error = ports.serve(server, session_end) => error,
            }
        }))?;
        tokio::select! {
            biased;
            () = shutdown => Ok(()),
            error = thread.failure() => Err(error),
        }
    })
}

/// Returns when the leader is silent and another coordinator leads. The stream to a machine that has died does not end, and
/// its timeout is longer than the shortest lease.
async fn other_leader(server: &SharedServer, others: impl Fn() -> Vec<String>, hello: pb::Hello, epoch: u64) {
    let until_silence_is = |is_silent: bool| async move {
        while (server.with(|core| core.leader_silence_ms()) >= SILENCE_MS_MAX) != is_silent {
            tokio::time::sleep(SILENCE_CHECK_INTERVAL).await;
        }
    };
    // Another address may be one of the same leader, or of one that it has replaced.
    let is_other = |link: LeaderLink| link.epoch == 0 || link.epoch > epoch;
    let hello = &hello;
    let until_it_leads = |address: String| async move {
        while !LeaderLink::dial(&address, hello.clone())
            .await
            .is_ok_and(is_other)
        {
            tokio::time::sleep(SILENCE_CHECK_INTERVAL).await;
        }
    };
    loop {
        until_silence_is(true).await;
        let mut probes: FuturesUnordered<_> = others().into_iter().map(until_it_leads).collect();
        tokio::select! {
            biased;
            Some(()) = probes.next() => return,
            () = until_silence_is(false) => {}
        }
    }
}

/// Why a coordinator has refused the gateway. A port that requires TLS sends only an error code of HTTP/2.
async fn refusal(address: &str, status: &tonic::Status) -> ZooKeeperError {
    let needs_tls = security::tls(Endpoint::Internal).is_none()
        && matches!(
            tokio::time::timeout(RPC_DEADLINE, requires_tls(address)).await,
            Ok(Ok(true))
        );
    ZooKeeperError::Refused(match needs_tls {
        true => format!(
            "the coordinator at {address} requires TLS, but this gateway has no cluster key: set 'security.key-file' to the \
             cluster's join.token, or 'security.ssl.internal.*' if the cluster has its own certificates"
        ),
        false => status.message().to_owned(),
    })
}

struct GatewayUplink {
    server: Arc<SharedServer>,
    /// Without a subscription.
    hello: pb::Hello,
    coordinators: Arc<Mutex<KnownCoordinators>>,
    tree: Option<DataTree>,
}

impl GatewayUplink {
    async fn follow_leader(&mut self) -> ZooKeeperError {
        let server = Arc::clone(&self.server);
        let coordinators = Arc::clone(&self.coordinators);
        let mut last_leader = String::new();
        loop {
            let (leader, link) = match self.attach().await {
                Ok(attached) => attached,
                Err(error) => return error,
            };
            if leader != last_leader {
                tracing::info!(leader, "attached to the leader");
                last_leader = leader;
            }
            let others = || {
                let mut addresses = coordinators.lock().addresses();
                addresses.retain(|address| *address != last_leader);
                addresses
            };
            let replaced = other_leader(&server, others, self.hello.clone(), link.epoch);
            let mut loader = TreeLoader::default();
            let on_message = |body| {
                let applied = self.apply(body, &mut loader);
                applied
                    .inspect_err(
                        |error| tracing::error!(%error, "failed to load the leader's tree; retrying"),
                    )
                    .is_ok()
            };
            tokio::select! {
                biased;
                () = link.run(&server, ServerMode::Observer, on_message) => {}
                () = replaced => {}
            }
            server.with(ServerCore::on_detached);
            tokio::time::sleep(AttachRetries::new().retry_delay()).await;
        }
    }

    /// Asks all coordinators at once, since any of them may be frozen.
    async fn attach(&mut self) -> Result<(String, LeaderLink), ZooKeeperError> {
        let subscription = self.tree.as_ref().map(|tree| pb::Subscription {
            position: tree.position(),
            digest: tree.digest(),
        });
        let hello = pb::Hello {
            subscription: Some(subscription.unwrap_or_default()),
            ..self.hello.clone()
        };
        let dial = |address: String, delay: Duration| {
            let hello = hello.clone();
            async move {
                tokio::time::sleep(delay).await;
                (LeaderLink::dial(&address, hello).await, address)
            }
        };
        let addresses = self.coordinators.lock().addresses();
        let mut attempts: FuturesUnordered<_> = addresses
            .into_iter()
            .map(|address| dial(address, Duration::ZERO))
            .collect();
        let mut retries = AttachRetries::new();
        while let Some((result, address)) = attempts.next().await {
            let error = match result {
                Ok(link) => {
                    retries.on_success();
                    return Ok((address, link));
                }
                Err(error) => error,
            };
            match &error {
                // A learnt address may belong to another cluster by now.
                AttachError::Rpc(status)
                    if status.code() == tonic::Code::PermissionDenied
                        && self.tree.is_none()
                        && self.coordinators.lock().is_configured(&address) =>
                {
                    return Err(refusal(&address, status).await);
                }
                AttachError::NotLeader {
                    leader_rpc: Some(leader),
                } if self.coordinators.lock().add_redirect(leader) => {
                    attempts.push(dial(leader.clone(), Duration::ZERO));
                }
                _ => {}
            }
            retries.on_failure(&address, &error);
            attempts.push(dial(address, retries.retry_delay()));
        }
        Err(ZooKeeperError::Stopped)
    }

    fn apply(&mut self, body: Body, loader: &mut TreeLoader) -> Result<(), TreeLoadError> {
        match (body, &mut self.tree) {
            (Body::Batch(logged), Some(tree)) => {
                let outcome = tree.apply(&logged.batch, logged.now_ms);
                let applied = AppliedBatch {
                    tree: tree.clone(),
                    now_ms: logged.now_ms,
                    batch: logged.batch,
                    outcome,
                };
                self.server.with(|core| core.on_batch(&applied));
            }
            (Body::HeartbeatAck(ack), _) => self.coordinators.lock().set_members(ack.members),
            (Body::Tree(chunk), _) => {
                chunk
                    .records
                    .into_iter()
                    .try_for_each(|record| loader.push(record))?;
                if chunk.is_last {
                    let tree = self.tree.insert(std::mem::take(loader).finish()?);
                    tracing::info!(znodes = tree.stats().nodes, "loaded the leader's tree");
                    self.server.with(|core| core.on_tree_replaced(tree.clone()));
                }
            }
            _ => {}
        }
        Ok(())
    }
}
