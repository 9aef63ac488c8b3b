//! The cluster that is hurt: one of the drill's own, or one that `up` started. Says who is who, and whether all is well.

use super::storage;
use crate::args::{DrillArgs, UpArgs};
use crate::commands::{fresh_key, submit};
use crate::config_file;
use crate::connect;
use crate::connect::credentials;
use crate::exit::Failure;
use crate::files::{ClusterFile, PidStamp, ProcessEntry, cluster_path, read_json};
use crate::links::{Links, Remote, place, through_relays};
use crate::output::several;
use crate::pids;
use crate::random::SystemRandom;
use crate::up::local::{self, Local};
use holdfast_common::clock::Random;
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_rest::client::{AttemptOutcome, Idempotency, RestClient, RestRequest};
use holdfast_rest::model::{CheckpointStatistics, ClusterInfo, JobDetails, JobExceptions};
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::tls::TlsContext;
use hyper::Method;
use nix::sys::statfs::TMPFS_MAGIC;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Patience with one coordinator's answer about the cluster.
const ANSWER: Duration = Duration::from_millis(500);
/// The cluster as the coordinator that is asked sees it, not as its leader does.
const OWN_VIEW: &str = "/v1/cluster?stale=true";
/// Workers of an own cluster, and their slots if no setting names them: one worker's loss leaves room for the job.
const WORKERS: u32 = 3;
const SLOTS: u32 = 2;

/// A cluster under drill.
pub struct Cluster {
    /// Its directory.
    pub dir: PathBuf,
    /// Settings that all processes share, as far as they are known.
    pub settings: Configuration,
    /// Where clients reach the coordinators' RPC.
    pub rpc: Vec<String>,
    /// The links, if they can be cut.
    pub links: Option<Links>,
    rest: Vec<String>,
    client: RestClient,
    own: Option<(Local, PathBuf)>,
}

impl Cluster {
    /// Starts a cluster of the drill's own, below a fresh directory; `None` if it is to stop before that is up.
    ///
    /// # Errors
    /// If it does not come up.
    pub async fn own(
        args: &DrillArgs,
        relays: bool,
        stopping: &mut watch::Receiver<bool>,
    ) -> Result<Option<Self>, Failure> {
        let settings = config_file::load(args.config.as_deref(), &args.set)?.config;
        let slots = slots(&settings).map_err(|e| Failure::usage(e.to_string()))?;
        say!(
            "starting a cluster: 3 coordinators, {} with {} each",
            several(WORKERS as usize, "worker"),
            several(slots as usize, "slot")
        );
        let scratch = args.scratch.clone().unwrap_or_else(std::env::temp_dir);
        if nix::sys::statfs::statfs(&scratch).is_ok_and(|disk| disk.filesystem_type() == TMPFS_MAGIC) {
            say!(
                "note: {} lies in memory, where nothing waits for a disk: name a directory on one with --scratch",
                scratch.display()
            );
        }
        let home = scratch.join(format!("holdfast-drill-{:016x}", SystemRandom.next_u64()));
        let up = UpArgs {
            coordinators: Some(3),
            workers: Some(WORKERS),
            slots: Some(slots),
            dir: home.join("cluster"),
            jobs: Vec::new(),
            detach: false,
            config: None,
            no_restart: false,
            relays: false,
            secure: args.secure,
        };
        let mut links = None;
        if relays {
            // Coordinators form a cluster only if all are told the same addresses; afterwards each one's own
            // configuration goes.
            match local::prepare(&up, &settings)?.start(stopping).await? {
                Some(formed) => formed.stop().await,
                None => return Ok(abandoned(&home)),
            }
        }
        let mut prepared = local::prepare(&up, &settings)?;
        if relays {
            links = Some(Links::Here(through_relays(&mut prepared.specs).await?));
        }
        let dir = prepared.dir.clone();
        let entries: Vec<ProcessEntry> = prepared.specs.iter().map(|s| s.entry.clone()).collect();
        let rest: Vec<String> = entries.iter().filter_map(|e| e.rest.clone()).collect();
        let rpc = for_clients(&entries, links.as_ref())?;
        let Some(running) = prepared.start(stopping).await? else {
            return Ok(abandoned(&home));
        };
        let credentials = match credentials::of_directory(&dir) {
            Ok(credentials) => credentials,
            Err(failure) => {
                running.stop().await;
                return Err(failure);
            }
        };
        Ok(Some(Self {
            dir,
            settings,
            rpc,
            links,
            client: RestClient::new(rest.clone(), credentials),
            rest,
            own: Some((running, home)),
        }))
    }

    /// A cluster that `up` started.
    ///
    /// # Errors
    /// If none runs there, or none of its coordinators answers.
    pub async fn of_directory(dir: &Path) -> Result<Self, Failure> {
        let dir = std::fs::canonicalize(dir)
            .map_err(|e| Failure::usage(format!("cannot use {}: {e}", dir.display())))?;
        let rest = connect::of_directory(&dir)?;
        let file: ClusterFile = read_json(&cluster_path(&dir))?.unwrap_or_default();
        let client = connect::client_of(&dir)?;
        let settings = in_force(&client).await?;
        let links = Remote::of_directory(&dir)?.map(Links::There);
        Ok(Self {
            dir,
            settings,
            rpc: for_clients(&file.processes, links.as_ref())?,
            links,
            client,
            rest,
            own: None,
        })
    }

    /// The TLS that its RPC asks for.
    ///
    /// # Errors
    /// If its certificates cannot be read.
    pub fn tls(&self) -> Result<Option<Arc<TlsContext>>, Failure> {
        Ok(TlsContext::if_enabled(
            Endpoint::Internal,
            &credentials::kept(&self.dir)?,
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
            Some((_, home)) => home.join("out"),
            None => std::env::temp_dir().join(format!("holdfast-drill-{:016x}", SystemRandom.next_u64())),
        }
    }

    /// Its processes now.
    ///
    /// # Errors
    /// If `cluster.json` cannot be read.
    pub fn processes(&self) -> Result<Vec<ProcessEntry>, Failure> {
        let file: Option<ClusterFile> = read_json(&cluster_path(&self.dir))?;
        Ok(file.unwrap_or_default().processes)
    }

    /// The cluster as its leader sees it; an older leader that does not know better is not believed.
    pub async fn view(&self) -> Option<ClusterInfo> {
        let mut newest: Option<ClusterInfo> = None;
        for address in &self.rest {
            let Some(info) = self.ask::<ClusterInfo>(address, OWN_VIEW).await else {
                continue;
            };
            let leads = info.leader == Some(info.answered_by);
            if leads && newest.as_ref().is_none_or(|n| n.term < info.term) {
                newest = Some(info);
            }
        }
        newest
    }

    async fn ask<T: DeserializeOwned>(&self, address: &str, path: &str) -> Option<T> {
        match self
            .client
            .send_once(address, &RestRequest::get(path), ANSWER)
            .await
        {
            AttemptOutcome::Response { status, body, .. } if status.is_success() => {
                serde_json::from_slice(&body).ok()
            }
            _ => None,
        }
    }

    /// Whether every process is well: all coordinators follow one leader, all workers are attached to it.
    ///
    /// # Errors
    /// What is missing.
    pub async fn whole(&self) -> Result<ClusterInfo, String> {
        let processes = self.processes().map_err(|f| f.message)?;
        let leader = self.view().await.ok_or("there is no leader")?;
        for process in &processes {
            let name = format!("{} {}", process.role, process.id);
            if process.pid == 0 {
                return Err(format!("{name} does not run"));
            }
            if let Some(rest) = &process.rest {
                let info = self.ask::<ClusterInfo>(rest, OWN_VIEW).await;
                let info = info.ok_or_else(|| format!("{name} does not answer"))?;
                if (info.leader, info.term) != (leader.leader, leader.term) {
                    return Err(format!("{name} does not follow the leader"));
                }
                let health = self
                    .client
                    .send_once(rest, &RestRequest::get("/health"), ANSWER)
                    .await;
                if !matches!(health, AttemptOutcome::Response { status, .. } if status.is_success()) {
                    return Err(format!("{name} is not well: {health}"));
                }
            }
            if let Some(resource) = &process.resource_id {
                let worker = leader.workers.iter().find(|w| w.resource_id == *resource);
                let attached = worker.filter(|w| w.pid == process.pid && w.attached == Some(true));
                attached.ok_or_else(|| format!("{name} is not attached"))?;
            }
        }
        Ok(leader)
    }

    /// The job.
    ///
    /// # Errors
    /// If nobody answers.
    pub async fn job(&self, id: &str) -> Result<JobDetails, Failure> {
        Ok(self
            .client
            .read(&RestRequest::get(format!("/v1/jobs/{id}")))
            .await?)
    }

    /// The job's checkpoints.
    ///
    /// # Errors
    /// If nobody answers.
    pub async fn checkpoints(&self, id: &str) -> Result<CheckpointStatistics, Failure> {
        let call = RestRequest::get(format!("/v1/jobs/{id}/checkpoints"));
        Ok(self.client.read(&call).await?)
    }

    /// The job's last failure, if it had one and somebody answers.
    pub async fn exception(&self, id: &str) -> Option<String> {
        let call = RestRequest::get(format!("/v1/jobs/{id}/exceptions"));
        let exceptions: JobExceptions = self.client.read(&call).await.ok()?;
        exceptions.root_exception
    }

    /// Submits the job.
    ///
    /// # Errors
    /// If it is refused.
    pub async fn submit(&self, sql: &str) -> Result<String, Failure> {
        let job = submit(&self.client, sql, "", &fresh_key(), 1).await;
        let job = job.map_err(|failure| failure.in_file(Path::new("the drill's job")))?;
        Ok(job.id)
    }

    /// Any other request.
    ///
    /// # Errors
    /// If it is refused, or nobody answers.
    pub async fn call(&self, call: &RestRequest) -> Result<serde_json::Value, Failure> {
        Ok(self.client.call(call).await?)
    }

    /// Cancels the job, if the cluster can.
    pub async fn cancel(&self, id: &str) {
        let call = RestRequest::new(Method::PATCH, format!("/v1/jobs/{id}"), Idempotency::Idempotent);
        if let Err(error) = self.client.call(&call).await {
            say!("the drill's job {id} could not be cancelled: {error}");
        }
    }

    /// The process of a coordinator.
    ///
    /// # Errors
    /// If it is not listed or does not run.
    pub fn coordinator(&self, id: u64) -> Result<ProcessEntry, Failure> {
        self.process(
            |p| p.role == "coordinator" && p.id == id,
            &format!("coordinator {id}"),
        )
    }

    /// The process of a worker.
    ///
    /// # Errors
    /// If it is not listed or does not run.
    pub fn worker(&self, resource: &str) -> Result<ProcessEntry, Failure> {
        self.process(|p| p.resource_id.as_deref() == Some(resource), resource)
    }

    fn process(&self, chosen: impl Fn(&ProcessEntry) -> bool, name: &str) -> Result<ProcessEntry, Failure> {
        let mut processes = self.processes()?.into_iter();
        processes
            .find(|p| chosen(p) && p.pid != 0)
            .ok_or_else(|| Failure::error(format!("{name} does not run")))
    }

    /// The process that cannot be mistaken for a later one.
    #[must_use]
    pub fn stamp(entry: &ProcessEntry) -> PidStamp {
        pids::stamp(entry.pid)
    }

    /// The directory of its snapshot storage.
    ///
    /// # Errors
    /// Why it cannot be taken away.
    pub fn storage(&self) -> Result<PathBuf, String> {
        let url = self.settings.get_optional(&options::CHECKPOINT_DIR);
        storage::own_directory(&self.dir, url.map_err(|e| e.to_string())?.as_deref())
    }

    /// Stops an own cluster; its files are removed unless they may explain something.
    pub async fn stop(self, keep: bool) {
        let Some((running, home)) = self.own else { return };
        running.stop().await;
        if keep {
            say!("the cluster's files and logs are kept in {}", home.display());
        } else if let Err(error) = std::fs::remove_dir_all(&home) {
            say!("cannot remove {}: {error}", home.display());
        }
    }
}

/// A cluster that never came to be leaves nothing behind.
fn abandoned(home: &Path) -> Option<Cluster> {
    let _ = std::fs::remove_dir_all(home);
    None
}

/// Slots of each worker of an own cluster.
fn slots(settings: &Configuration) -> Result<u32, ConfigError> {
    if settings.is_set(options::TM_SLOTS.info.key) {
        settings.get(&options::TM_SLOTS)
    } else {
        Ok(SLOTS)
    }
}

/// A setting as `/jobmanager/config` shows it.
#[derive(Deserialize)]
struct Setting {
    key: String,
    value: String,
}

/// The settings of a running coordinator: only itself knows what its environment has laid over its file.
async fn in_force(client: &RestClient) -> Result<Configuration, Failure> {
    let shown: Vec<Setting> = client.read(&RestRequest::get("/v1/jobmanager/config")).await?;
    Configuration::from_pairs(shown.iter().map(|s| (&s.key, &s.value)))
        .map_err(|e| Failure::error(format!("the cluster runs with settings of another version: {e}")))
}

/// Where clients reach the coordinators. They come through relays as everybody does: one that still reached a leader whom
/// nobody else hears would measure the cut, not the cluster.
fn for_clients(processes: &[ProcessEntry], links: Option<&Links>) -> Result<Vec<String>, Failure> {
    let relayed = links.map(Links::for_clients).transpose()?.unwrap_or_default();
    let coordinators = processes.iter().filter_map(|e| Some((place(e), e.rpc.clone()?)));
    Ok(coordinators
        .map(|(to, address)| relayed.get(&to).cloned().unwrap_or(address))
        .collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn slots_are_the_settings_or_the_drills() {
        assert_eq!(slots(&Configuration::new()), Ok(SLOTS));
        let settings = Configuration::from_pairs([("taskmanager.numberOfTaskSlots", "5")]).unwrap();
        assert_eq!(slots(&settings), Ok(5));
    }
}
