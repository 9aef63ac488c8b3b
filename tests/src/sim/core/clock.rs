//! Stubs for the dependencies of the leader's IO that the simulator replaces: a fixed clock, and a log, a planner and a
//! dialer that are never called.

use async_trait::async_trait;
use holdfast_common::clock::Clock;
use holdfast_common::{ClusterId, NodeId};
use holdfast_coordinator::leader::error::JobPlanError;
use holdfast_coordinator::leader::io::{LeaderIo, ManifestCache};
use holdfast_coordinator::leader::log::ReplicatedLog;
use holdfast_coordinator::leader::ports::{Dialer, TopologyPlanner};
use holdfast_coordinator::leader::topology::JobTopology;
use holdfast_machine::command::Proposal;
use holdfast_machine::state::{Job, State};
use holdfast_raft::{AppliedProposal, Leadership, ProposeError};
use std::sync::Arc;
use tokio::sync::watch;

use super::ops::SimulatedStorage;

struct FixedClock;

impl Clock for FixedClock {
    fn now_ms(&self) -> u64 {
        0
    }
}

struct Stub;

#[async_trait]
impl ReplicatedLog for Stub {
    async fn propose(&self, _: Proposal) -> Result<AppliedProposal, ProposeError> {
        Err(ProposeError::Stopped("the simulator has its own log".to_owned()))
    }

    async fn read_index(&self) -> Result<u64, ProposeError> {
        Err(ProposeError::Stopped("the simulator has its own log".to_owned()))
    }

    fn state(&self) -> Arc<State> {
        Arc::default()
    }

    fn watch_applied(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        watch::channel(Leadership::default()).1
    }

    fn rpc_of(&self, _: NodeId) -> Option<String> {
        None
    }
}

#[async_trait]
impl TopologyPlanner for Stub {
    /// Its sources are generators, and its sinks retract files.
    async fn obstacles(&self, _: &Job, _: holdfast_dataflow::replay::Rewind) -> Vec<String> {
        Vec::new()
    }

    async fn shape(&self, _: &Job) -> Result<JobTopology, JobPlanError> {
        Err(JobPlanError::Unsupported)
    }
}

#[async_trait]
impl Dialer for Stub {
    async fn is_refused(&self, _: &str) -> bool {
        false
    }

    async fn accepts_connections(&self, _: &str) -> bool {
        false
    }
}

/// The leader's real IO over simulated storage.
pub(super) fn leader_io(
    outside: &SimulatedStorage,
    cluster: ClusterId,
    manifests: &Arc<ManifestCache>,
) -> LeaderIo {
    LeaderIo {
        log: Arc::new(Stub),
        snapshots: Arc::new(outside.clone()),
        planner: Arc::new(Stub),
        dialer: Arc::new(Stub),
        clock: Arc::new(FixedClock),
        cluster,
        manifests: Arc::clone(manifests),
        cleanup_permits: Arc::default(),
    }
}
