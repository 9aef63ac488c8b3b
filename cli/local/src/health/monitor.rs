//! The strict health check: every process runs, every coordinator follows one leader, and every worker is attached to it.

use super::{CoordinatorFault, Unhealthy, healthy_view, own_view};
use crate::files::ProcessEntry;
use holdfast_rest::client::{RestClient, RestCredentials};
use holdfast_rest::model::ClusterInfo;
use std::time::Duration;

/// Asks each coordinator of a local cluster for its own view.
pub struct ClusterMonitor {
    client: RestClient,
    timeout: Duration,
}

impl ClusterMonitor {
    /// `timeout` applies to each request.
    #[must_use]
    pub fn new(credentials: RestCredentials, timeout: Duration) -> Self {
        let client = RestClient::new(Vec::new(), credentials);
        Self { client, timeout }
    }

    /// The cluster as its leader sees it. Of several coordinators that claim to lead, the one with the highest term counts.
    pub async fn leader_view(&self, processes: &[ProcessEntry]) -> Option<ClusterInfo> {
        let mut newest: Option<ClusterInfo> = None;
        for address in processes.iter().filter_map(|process| process.rest.as_ref()) {
            let Ok(info) = own_view(&self.client, address, self.timeout).await else {
                continue;
            };
            let is_leader = info.leader == Some(info.answered_by);
            if is_leader && newest.as_ref().is_none_or(|known| known.term < info.term) {
                newest = Some(info);
            }
        }
        newest
    }

    /// Checks all of `processes` once, and returns the leader's view.
    ///
    /// # Errors
    /// The first process that fails the check.
    pub async fn check(&self, processes: &[ProcessEntry]) -> Result<ClusterInfo, Unhealthy> {
        let leader = self.leader_view(processes).await.ok_or(Unhealthy::NoLeader)?;
        for process in processes {
            let id = process.id;
            if process.pid == 0 {
                let role = process.role.clone();
                return Err(Unhealthy::NotRunning { role, id });
            }
            if let Some(address) = &process.rest
                && let Err(source) = self.check_coordinator(address, &leader).await
            {
                let address = address.clone();
                return Err(Unhealthy::Coordinator { id, address, source });
            }
            if let Some(name) = &process.resource_id {
                // By pid: after a restart the log still lists the worker's previous process.
                let worker = leader.workers.iter().find(|worker| worker.resource_id == *name);
                if !worker.is_some_and(|worker| worker.pid == process.pid && worker.attached == Some(true)) {
                    return Err(Unhealthy::WorkersMissing(vec![name.clone()]));
                }
            }
        }
        Ok(leader)
    }

    async fn check_coordinator(&self, address: &str, leader: &ClusterInfo) -> Result<(), CoordinatorFault> {
        let info = healthy_view(&self.client, address, self.timeout).await?;
        match (info.leader, info.term) == (leader.leader, leader.term) {
            true => Ok(()),
            false => Err(CoordinatorFault::StaleLeader),
        }
    }
}
