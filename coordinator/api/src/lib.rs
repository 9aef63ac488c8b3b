//! The REST API, which every coordinator serves. Each resource has a module.
//!
//! Reads are linearizable (ReadIndex on the leader) unless `?stale=true`. Followers forward requests that need the leader.
//! Handlers only propose to the log, or return what [`view`] computes.
//!
//! It is a crate of its own so that the profile `release` can leave it unoptimised. Work for each checkpoint, failover or
//! ZooKeeper request belongs in `holdfast-coordinator`.

mod access;
mod audit;
mod backup;
mod blocklist;
mod browsers;
mod cancelled_jobs;
mod catalogs;
mod closing;
mod cluster;
mod config;
mod connections;
mod damage;
mod detour;
mod drill;
mod error;
mod features;
mod flink;
mod forward;
mod history;
mod hosts;
mod job_request;
mod jobs;
mod kv;
mod leader_view;
mod leftovers;
mod machine_faults;
mod machines;
mod members;
mod metrics;
mod operations;
mod outdated_plans;
mod page;
mod persistent_catalog;
mod process_problems;
mod readiness;
mod recorder;
mod recovery;
mod replication_slots;
mod results;
mod routing;
mod script_results;
mod server;
mod sql_gateway;
mod state_queries;
mod submit;
mod summaries;
mod table_checks;
mod timeline;
mod user_code;
pub mod view;
mod workers;
mod zookeeper;

pub use error::ApiError;
pub use server::serve;

use forward::Forwarder;
use holdfast_coordinator::ApiDeps;
use holdfast_coordinator::live::LiveView;
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::command::{Command, Proposal, Response};
use holdfast_machine::state::{Job, State};
use holdfast_raft::MemberInfo;
use holdfast_rest::model::CoordinatorInfo;
use std::sync::Arc;
use view::ClusterSnapshot;
use view::cluster::RaftView;

/// The extractor of the API's shared state.
type ApiState = axum::extract::State<Arc<Api>>;
type QueryParams = axum::extract::Query<std::collections::BTreeMap<String, String>>;
type JsonResult<T> = Result<axum::Json<T>, ApiError>;

pub(crate) struct Api {
    deps: ApiDeps,
    /// REST addresses as this coordinator's configuration has them, for members whose own record lacks one.
    rest_peers: config::RestPeers,
    clients: results::ResultClients,
    catalog_changes: catalogs::CatalogChanges,
    drill: drill::DrillFaults,
    enrolments: machines::Enrolments,
    forwarder: Forwarder,
    browsers: browsers::BrowserPolicy,
    user_code: user_code::UserCodeGate,
    history: history::MetricsHistory,
    outdated_plans: outdated_plans::OutdatedPlans,
    queryable_states: state_queries::QueryableStates,
    retaining_slots: replication_slots::RetainingSlots,
    recoveries: parking_lot::Mutex<metrics::RecoveryDurations>,
    /// Events of the timeline that the log does not have yet.
    unwritten: tokio::sync::watch::Sender<Vec<holdfast_coordinator::timeline::TimelineEvent>>,
    /// Held while one request of a ZooKeeper import is compared with the tree and written.
    importing: tokio::sync::Mutex<()>,
    /// A permit for each backup that is being sent.
    backup_permits: Arc<tokio::sync::Semaphore>,
    /// Held while DDL is executed on the persistent catalogs and logged.
    changing_catalog: tokio::sync::Mutex<()>,
}

/// The inputs of one response, read together.
pub(crate) struct ApiSnapshot {
    state: Arc<State>,
    live: Arc<LiveView>,
    now_ms: u64,
}

impl ApiSnapshot {
    fn cluster_snapshot(&self) -> ClusterSnapshot<'_> {
        ClusterSnapshot {
            state: &self.state,
            live: &self.live,
            now_ms: self.now_ms,
        }
    }
}

impl Api {
    fn new(deps: ApiDeps, protection: user_code::RestProtection) -> Self {
        let rest_peers = config::RestPeers::of(&deps.config);
        Self {
            browsers: browsers::BrowserPolicy::of(&deps.config),
            user_code: user_code::UserCodeGate::new(user_code::UserCodePolicy::new(&deps.config, protection)),
            history: history::MetricsHistory::default(),
            outdated_plans: outdated_plans::OutdatedPlans::default(),
            queryable_states: state_queries::QueryableStates::default(),
            retaining_slots: replication_slots::RetainingSlots::default(),
            recoveries: parking_lot::Mutex::default(),
            unwritten: tokio::sync::watch::Sender::default(),
            changing_catalog: tokio::sync::Mutex::default(),
            importing: tokio::sync::Mutex::default(),
            backup_permits: Arc::new(tokio::sync::Semaphore::new(backup::BACKUPS_CONCURRENT)),
            catalog_changes: Default::default(),
            drill: drill::DrillFaults::default(),
            enrolments: machines::Enrolments::default(),
            forwarder: Forwarder::new(deps.handle.clone()),
            deps,
            rest_peers,
            clients: results::ResultClients::default(),
        }
    }

    fn moment(&self) -> ApiSnapshot {
        // Read the state second: it has the last reports of an ended job that the live view has dropped.
        let live = Arc::clone(&self.deps.live.borrow());
        let state = self.deps.handle.state();
        ApiSnapshot {
            // The last entry's time may be ahead of this clock, if another leader has proposed it.
            now_ms: self.deps.clock.now_ms().max(state.now_ms),
            state,
            live,
        }
    }

    fn storage_url(&self) -> String {
        self.deps
            .config
            .get(&holdfast_common::config::options::CHECKPOINT_DIR)
            .unwrap_or_default()
    }

    async fn graph(&self, job: &Job) -> Option<Arc<JobGraph>> {
        let planned = self.deps.planner.plan_job(&job.sql, &job.settings).await;
        let warn = |error: &_| tracing::warn!(job = %job.id, %error, "failed to plan a job for display");
        planned.inspect_err(warn).ok().map(|planned| planned.graph)
    }

    async fn propose(&self, command: Command) -> Result<Response, ApiError> {
        let proposal = Proposal {
            proposed_ms: self.deps.clock.now_ms(),
            session: None,
            command,
        };
        match self.deps.handle.propose(proposal).await {
            Ok(applied) => match applied.response {
                Response::Rejected(rejection) => Err(ApiError::from(rejection)),
                response => Ok(response),
            },
            Err(error) => Err(ApiError::from(error)),
        }
    }

    /// The members, each with its REST address as far as it is known.
    fn members(&self) -> Vec<MemberInfo> {
        let metrics = self.deps.handle.metrics();
        let (mut members, own) = (metrics.members, metrics.id);
        for member in members.iter_mut().filter(|member| member.id != own) {
            member.addr.rest = self.rest_peers.address(member.id, &member.addr.rest);
        }
        members
    }

    /// Raft's view, converted for responses. A leader without a quorum does not count as the leader.
    fn raft_view(&self) -> RaftView {
        let metrics = self.deps.handle.metrics();
        let cut_off = metrics.leadership.is_leader && !metrics.leadership.quorum_ok;
        RaftView {
            own_id: metrics.id.0,
            leader: metrics.leadership.leader.filter(|_| !cut_off).map(|id| id.0),
            term: metrics.leadership.term,
            waiting_to_join: self.deps.handle.waiting_to_join(),
            coordinators: self
                .members()
                .into_iter()
                .map(|m| CoordinatorInfo {
                    id: m.id.0,
                    rpc: m.addr.rpc,
                    rest: m.addr.rest,
                    role: m.role.to_owned(),
                    last_log: m.last_log,
                    applied: m.applied,
                    ..CoordinatorInfo::default()
                })
                .collect(),
        }
    }
}
