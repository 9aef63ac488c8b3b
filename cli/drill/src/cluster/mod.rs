//! The cluster under test: the drill's own, or one that `up` has started.

mod temporary;

pub use temporary::{ClusterRequirements, RelayedLinks, WORKERS};

use crate::slowdown::Slowdown;
use crate::{DrillError, NotSteady, UnsupportedCase, storage};
use holdfast_common::clock::Random;
use holdfast_common::config::{Configuration, options};
use holdfast_fixtures::FixtureRun;
use holdfast_local::files::{self, ProcessEntry};
use holdfast_local::health::{ClusterMonitor, Unhealthy};
use holdfast_local::launcher::LocalCluster;
use holdfast_local::links::{ClusterLinks, RelayClient, link_end};
use holdfast_local::random::SystemRandom;
use holdfast_local::{Console, LocalError, connect};
use holdfast_rest::client::{
    AttemptOutcome, Idempotency, Method, RestClient, RestError, RestRequest, encode,
};
use holdfast_rest::model::{
    BlocklistInfo, CheckpointStatistics, ClusterInfo, JobDetails, JobExceptions, SubmittedJob,
};
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::tls::TlsContext;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a cluster may take to become steady, or to recover.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// Between two checks of a condition that a drill waits for.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The metric of a coordinator's current sync time.
const SYNC_METRIC: &str = "holdfast_raft_sync_seconds";

pub struct DrillCluster {
    pub dir: PathBuf,
    /// Settings that all processes share, as far as they are known.
    pub settings: Configuration,
    /// Where clients reach the coordinators' RPC.
    pub rpc: Vec<String>,
    /// The links, if they can be cut.
    pub links: Option<ClusterLinks>,
    /// What it was prepared for.
    pub slowdown: Option<Slowdown>,
    /// The files of its replaced connectors, if it has such.
    pub fixtures: Option<FixtureRun>,
    client: RestClient,
    monitor: ClusterMonitor,
    console: Console,
    /// The drill's own cluster, with the temporary directory that holds it.
    own: Option<(LocalCluster, PathBuf)>,
}

impl DrillCluster {
    /// Attaches to a cluster that `up` has started in `dir`, which is canonical.
    ///
    /// # Errors
    /// If none is running there, or none of its coordinators responds.
    pub async fn attach(dir: &Path, console: Console) -> Result<Self, DrillError> {
        let client = connect::client(dir).map_err(|error| match error {
            LocalError::NotRunning { dir } => DrillError::NoCluster { dir },
            other => other.into(),
        })?;
        let settings = effective_settings(&client).await?;
        let links = RelayClient::of_directory(dir)?.map(ClusterLinks::Remote);
        Self::connect(dir.to_owned(), settings, links, console)
    }

    fn connect(
        dir: PathBuf,
        settings: Configuration,
        links: Option<ClusterLinks>,
        console: Console,
    ) -> Result<Self, DrillError> {
        Ok(Self {
            rpc: for_clients(&files::processes(&dir)?, links.as_ref())?,
            client: connect::client(&dir)?,
            monitor: ClusterMonitor::new(connect::credentials(&dir)?, REQUEST_TIMEOUT),
            dir,
            settings,
            links,
            console,
            own: None,
            slowdown: None,
            fixtures: None,
        })
    }

    /// Writes a line of progress for the user.
    pub fn report(&self, line: &str) {
        (self.console.err)(line);
    }

    /// The TLS settings of its RPC ports.
    ///
    /// # Errors
    /// If its certificates cannot be read.
    pub fn tls(&self) -> Result<Option<Arc<TlsContext>>, LocalError> {
        Ok(TlsContext::if_enabled(
            Endpoint::Internal,
            &connect::security_settings(&self.dir)?,
        )?)
    }

    /// Whether it is the drill's own.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.own.is_some()
    }

    /// Where the drill keeps what the job writes.
    #[must_use]
    pub fn out(&self) -> PathBuf {
        match &self.own {
            Some((_, root)) => root.join("out"),
            None => std::env::temp_dir().join(temporary_name()),
        }
    }

    /// Its processes now.
    ///
    /// # Errors
    /// If `cluster.json` cannot be read.
    pub fn processes(&self) -> Result<Vec<ProcessEntry>, LocalError> {
        files::processes(&self.dir)
    }

    /// The cluster as its leader sees it.
    ///
    /// # Errors
    /// If there is no leader.
    pub async fn view(&self) -> Result<ClusterInfo, Unhealthy> {
        self.monitor
            .leader_view(&self.processes()?)
            .await
            .ok_or(Unhealthy::NoLeader)
    }

    /// The same, if every process is healthy.
    ///
    /// # Errors
    /// The first process that is not.
    pub async fn check_health(&self) -> Result<ClusterInfo, Unhealthy> {
        self.monitor.check(&self.processes()?).await
    }

    /// Waits until every process is healthy. A new cluster may have workers that are known and still on their way.
    ///
    /// # Errors
    /// The first process that is not healthy in time.
    pub async fn wait_healthy(&self) -> Result<ClusterInfo, DrillError> {
        let give_up = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            match self.check_health().await {
                Ok(view) => return Ok(view),
                Err(reason) if Instant::now() >= give_up => return Err(reason.into()),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Sends one GET to the leader of `view`. Unlike the other requests, it never waits long for a paused coordinator.
    ///
    /// # Errors
    /// If the leader does not give the answer in time.
    pub async fn ask_leader<T: DeserializeOwned>(
        &self,
        view: &ClusterInfo,
        path: &str,
    ) -> Result<T, NotSteady> {
        let leader = view.coordinators.iter().find(|one| Some(one.id) == view.leader);
        let address = &leader.ok_or(Unhealthy::NoLeader)?.rest;
        let request = RestRequest::get(path);
        match self
            .client
            .send_once(address, &request, 4 * REQUEST_TIMEOUT)
            .await
        {
            AttemptOutcome::Response { status, body, .. } if status.is_success() => {
                serde_json::from_slice(&body).map_err(|error| NotSteady::NoResponse(error.to_string()))
            }
            other => Err(NotSteady::NoResponse(other.to_string())),
        }
    }

    /// Takes all workers of the drill's own cluster off the blocklist, where a fault would leave them for minutes. The next
    /// fault then meets a whole cluster.
    ///
    /// # Errors
    /// If no coordinator responds.
    pub async fn unblock_workers(&self) -> Result<(), RestError> {
        if !self.is_own() {
            return Ok(());
        }
        let blocklist: BlocklistInfo = self.client.read(&RestRequest::get("/v1/blocklist")).await?;
        for block in blocklist.blocked {
            let path = format!("/v1/blocklist/{}", encode(&block.id));
            let request = RestRequest::new(Method::DELETE, path, Idempotency::Idempotent);
            self.client.call(&request).await?;
        }
        Ok(())
    }

    /// The sync time that a coordinator's metrics show; `None` if it does not respond.
    pub async fn sync_time(&self, coordinator: &ProcessEntry) -> Option<Duration> {
        let request = RestRequest::get("/metrics");
        let outcome = self
            .client
            .send_once(coordinator.rest.as_ref()?, &request, REQUEST_TIMEOUT)
            .await;
        let AttemptOutcome::Response { body, .. } = outcome else {
            return None;
        };
        let text = String::from_utf8_lossy(&body);
        let line = text.lines().find(|line| line.starts_with(SYNC_METRIC))?;
        Duration::try_from_secs_f64(line.rsplit(' ').next()?.parse().ok()?).ok()
    }

    /// The job.
    ///
    /// # Errors
    /// If no coordinator responds.
    pub async fn job(&self, id: &str) -> Result<JobDetails, RestError> {
        self.client
            .read(&RestRequest::get(format!("/v1/jobs/{id}")))
            .await
    }

    /// The job's checkpoints.
    ///
    /// # Errors
    /// If no coordinator responds.
    pub async fn checkpoints(&self, id: &str) -> Result<CheckpointStatistics, RestError> {
        let call = RestRequest::get(format!("/v1/jobs/{id}/checkpoints"));
        self.client.read(&call).await
    }

    /// The job's last exception; `None` if it has none or the request fails.
    pub async fn exception(&self, id: &str) -> Option<String> {
        let call = RestRequest::get(format!("/v1/jobs/{id}/exceptions"));
        let exceptions: JobExceptions = self.client.read(&call).await.ok()?;
        exceptions.root_exception
    }

    /// Submits the job.
    ///
    /// # Errors
    /// If it is rejected.
    pub async fn submit(&self, sql: &str) -> Result<String, DrillError> {
        let request = RestRequest::submit_job(sql, "", &new_request_id());
        let job: SubmittedJob = self.client.read(&request).await.map_err(DrillError::Submit)?;
        Ok(job.id)
    }

    /// Any other request.
    ///
    /// # Errors
    /// If it is rejected, or no coordinator responds.
    pub async fn call(&self, call: &RestRequest) -> Result<serde_json::Value, DrillError> {
        Ok(self.client.call(call).await?)
    }

    /// The same with a typed response.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn read<T: DeserializeOwned>(&self, call: &RestRequest) -> Result<T, DrillError> {
        Ok(self.client.read(call).await?)
    }

    /// Cancels the job, if the cluster can.
    pub async fn cancel(&self, id: &str) {
        let call = RestRequest::new(Method::PATCH, format!("/v1/jobs/{id}"), Idempotency::Idempotent);
        if let Err(error) = self.client.call(&call).await {
            (self.console.err)(&format!("the drill's job {id} could not be cancelled: {error}"));
        }
    }

    /// The process of a coordinator.
    ///
    /// # Errors
    /// If it is not listed or does not run.
    pub fn coordinator(&self, id: u64) -> Result<ProcessEntry, DrillError> {
        self.process(
            |p| p.role == "coordinator" && p.id == id,
            &format!("coordinator {id}"),
        )
    }

    /// The process of a worker.
    ///
    /// # Errors
    /// If it is not listed or does not run.
    pub fn worker(&self, resource: &str) -> Result<ProcessEntry, DrillError> {
        self.process(|p| p.resource_id.as_deref() == Some(resource), resource)
    }

    fn process(
        &self,
        chosen: impl Fn(&ProcessEntry) -> bool,
        name: &str,
    ) -> Result<ProcessEntry, DrillError> {
        let mut processes = self.processes()?.into_iter();
        processes
            .find(|p| chosen(p) && p.pid != 0)
            .ok_or_else(|| DrillError::NoVictim {
                victim: name.to_owned(),
            })
    }

    /// The directory of its snapshot storage.
    ///
    /// # Errors
    /// Why it cannot be taken away.
    pub fn storage(&self) -> Result<PathBuf, UnsupportedCase> {
        let url = self.settings.get_optional(&options::CHECKPOINT_DIR);
        storage::own_directory(&self.dir, url.map_err(LocalError::from)?.as_deref())
    }

    /// Stops an own cluster; its files are removed unless they may explain something.
    pub async fn stop(self, keep: bool) {
        let Some((running, root)) = self.own else { return };
        running.stop().await;
        if keep {
            (self.console.err)(&format!(
                "the cluster's files and logs are kept in {}",
                root.display()
            ));
        } else if let Err(error) = std::fs::remove_dir_all(&root) {
            (self.console.err)(&format!("failed to remove {}: {error}", root.display()));
        }
    }
}

/// The file that delays a coordinator's syncs by the milliseconds in it, in a cluster that was prepared for that.
pub fn sync_delay_file(coordinator: &ProcessEntry) -> PathBuf {
    Path::new(&coordinator.data_dir).with_extension("sync-delay")
}

fn temporary_name() -> String {
    format!("holdfast-drill-{:016x}", SystemRandom.next_u64())
}

pub fn new_request_id() -> String {
    format!("drill-{:032x}", SystemRandom.next_u128())
}

/// A setting as `/jobmanager/config` shows it.
#[derive(Deserialize)]
struct ClusterSetting {
    key: String,
    value: String,
}

/// The settings of a running coordinator: only itself knows what its environment has laid over its file.
pub async fn effective_settings(client: &RestClient) -> Result<Configuration, DrillError> {
    let shown: Vec<ClusterSetting> = client.read(&RestRequest::get("/v1/jobmanager/config")).await?;
    Configuration::from_pairs(shown.iter().map(|s| (&s.key, &s.value))).map_err(DrillError::ForeignSettings)
}

/// The RPC addresses for the probes. They go through the relays too: a probe that still reached a partitioned leader would
/// measure the partition, not the failover.
fn for_clients(processes: &[ProcessEntry], links: Option<&ClusterLinks>) -> Result<Vec<String>, DrillError> {
    let relayed = links
        .map(ClusterLinks::for_clients)
        .transpose()?
        .unwrap_or_default();
    let coordinators = processes
        .iter()
        .filter_map(|e| Some((link_end(e), e.rpc.clone()?)));
    Ok(coordinators
        .map(|(to, address)| relayed.get(&to).cloned().unwrap_or(address))
        .collect())
}
