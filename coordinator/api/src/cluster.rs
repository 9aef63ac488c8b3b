//! The cluster as a whole: `/cluster`, `/problems`, `/overview` and its configuration.

use super::forward::FORWARDED;
use super::results::collecting;
use super::routing::asks_for_stale;
use super::view::{bottleneck, cluster as cluster_views, problems as problem_views, progress, stalls};
use super::{Api, ApiSnapshot, ApiState, leader_view, outdated_plans, process_problems, readiness};
use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::HeaderMap;
use holdfast_common::clock::millis;
use holdfast_common::config::options;
use holdfast_common::{JobId, NodeId};
use holdfast_machine::state::JobStatus;
use holdfast_rest::model::{CertificateInfo, ClusterInfo, JobWarning, ProblemInfo};
use holdfast_runtime::security;
use holdfast_runtime::security::{Endpoint, TokenRole};
use serde_json::{Value, json};

/// The leader's view, because only the leader receives heartbeats and knows the other logs. This coordinator's own view with
/// `?stale=true`, or if the leader does not respond quickly.
pub(crate) async fn cluster(
    State(api): ApiState,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Json<ClusterInfo> {
    let own = own_cluster(&api, &api.moment());
    let only_own = headers.contains_key(FORWARDED) || asks_for_stale(query.as_deref());
    let leaders = match only_own {
        true => None,
        false => leader_view::ask(&api, &own).await,
    };
    let cluster = match leaders {
        Some(leaders) => leaders,
        // A stale read returns at once.
        None if only_own && own.leader != Some(own.answered_by) => own,
        None => with_contacts(&api, own).await,
    };
    Json(readiness::complete(&api, cluster))
}

/// This coordinator's own response to `/cluster`.
pub(super) async fn own_view(api: &Api, moment: &ApiSnapshot) -> ClusterInfo {
    readiness::complete(api, with_contacts(api, own_cluster(api, moment)).await)
}

/// Marks who responds. The leader knows that from its heartbeats; any other coordinator probes the members.
async fn with_contacts(api: &Api, mut cluster: ClusterInfo) -> ClusterInfo {
    let silent = match cluster.leader == Some(cluster.answered_by) {
        true => api.deps.handle.silent_members(),
        false => api.deps.handle.unreachable_members().await,
    };
    for member in &mut cluster.coordinators {
        member.responding = Some(!silent.contains(&NodeId(member.id)));
    }
    cluster
}

fn own_cluster(api: &Api, moment: &ApiSnapshot) -> ClusterInfo {
    let certificate = |(endpoint, expires_ms): (Endpoint, u64)| CertificateInfo {
        name: endpoint.name().to_owned(),
        expires_ms,
        warning: security::expiry_warning(endpoint, expires_ms, moment.now_ms),
    };
    ClusterInfo {
        certificates: security::expiries().map(certificate).collect(),
        ..cluster_views::cluster(moment.cluster_snapshot(), api.raft_view(), api.deps.version)
    }
}

pub(crate) async fn problems(State(api): ApiState) -> Json<Value> {
    Json(json!({ "problems": current_problems(&api, &api.moment()).await }))
}

/// Everything that is wrong now, errors first.
pub(super) async fn current_problems(api: &Api, moment: &ApiSnapshot) -> Vec<ProblemInfo> {
    let interval = api
        .deps
        .config
        .get(&options::HEARTBEAT_INTERVAL)
        .unwrap_or_default();
    let consensus = problem_views::ConsensusHealth {
        digest_mismatch: api.deps.handle.metrics().digest_mismatch,
        heartbeat_interval_ms: millis(interval),
        election_obstacles: api.deps.handle.election_obstacles(),
        machine_faults: super::machine_faults::problems(&api.deps.handle),
    };
    let cluster = with_contacts(api, own_cluster(api, moment)).await;
    let mut found = problem_views::problems(moment.cluster_snapshot(), &cluster, &consensus);
    for job in moment.state.jobs.values() {
        // The client of a failed SELECT shows the error, and the cluster is not affected.
        if job.status == JobStatus::Failed
            && job.summary.is_none()
            && let Some(failure) = found
                .iter()
                .position(|problem| problem_views::is_failure_of(problem, job))
            && api
                .graph(job)
                .await
                .is_some_and(|graph| collecting(&graph).is_some())
        {
            found.remove(failure);
        }
        if stalls::has_holder(moment.cluster_snapshot(), job)
            && let Some(graph) = api.graph(job).await
        {
            found.extend(problem_views::of_event_time(
                moment.cluster_snapshot(),
                job,
                &graph,
            ));
        }
        let is_back_pressure = |problem: &&mut ProblemInfo| {
            problem.kind == bottleneck::BACK_PRESSURE && problem.jid == Some(job.id.to_string())
        };
        if let Some(problem) = found.iter_mut().find(is_back_pressure) {
            let graph = api.graph(job).await;
            problem.advice = bottleneck::advice(moment.cluster_snapshot(), job, graph.as_deref());
        }
        if progress::has_slow_checkpoint(moment.cluster_snapshot(), job) {
            let graph = api.graph(job).await;
            let slow = progress::slow_checkpoint(moment.cluster_snapshot(), job, graph.as_deref());
            found.extend(slow.map(|slow| job_problem(progress::CHECKPOINT_SLOW, job.id, slow)));
        }
        if let Some(outdated) = outdated_plans::warning(api, job).await {
            found.push(job_problem(outdated_plans::PLAN_OUTDATED, job.id, outdated));
        }
    }
    let processes = process_problems::reports(api, moment.cluster_snapshot().live);
    found.extend(super::closing::problems(&processes));
    found.extend(process_problems::problems(
        &processes,
        security::expired_peer(),
        moment.now_ms,
    ));
    found.extend(process_problems::zookeeper_reconnects(
        api.deps.zookeeper.reconnects(moment.now_ms),
    ));
    found.extend(process_problems::expiring_yarn_token());
    // The peers of a machine that has joined are the members of that moment.
    let has_joined = api
        .deps
        .config
        .is_set(holdfast_common::config::options::RAFT_VOTERS.info.key);
    let readiness = readiness::problems(&api.deps.handle).into_iter();
    found.extend(readiness.filter(|problem| !has_joined || problem.kind != readiness::PEERS_DIFFER));
    found.extend(super::backup::problem(api));
    found.extend(super::replication_slots::problems(api));
    found.extend(super::recovery::problem(api, &moment.state));
    found.extend(super::user_code::missing_artifacts(api, &moment.state));
    found.sort_by_key(|problem| problem.severity != "error");
    found
}

fn job_problem(kind: &'static str, job: JobId, warning: JobWarning) -> ProblemInfo {
    ProblemInfo {
        kind,
        severity: "warning",
        message: warning.message,
        advice: warning.advice,
        jid: Some(job.to_string()),
        coordinator: None,
    }
}

/// Why no leader serves, as far as this coordinator can tell.
pub(super) fn no_leader_cause(api: &Api) -> String {
    let raft = &api.deps.handle;
    raft.waiting_to_join().unwrap_or_else(|| {
        let mut clauses = raft.election_obstacles();
        clauses.push("a majority of the coordinators must be up and reach each other".to_owned());
        clauses.join("; ")
    })
}

pub(crate) async fn overview(State(api): ApiState) -> Json<Value> {
    let mut answer = json!(cluster_views::overview(
        api.moment().cluster_snapshot(),
        api.deps.version
    ));
    // Each job is one of Flink's applications.
    for state in ["running", "finished", "cancelled", "failed"] {
        answer[format!("applications-{state}")] = answer[format!("jobs-{state}")].clone();
    }
    Json(answer)
}

/// What Flink's dashboard asks first.
pub(crate) async fn dashboard_config(State(api): ApiState, headers: HeaderMap) -> Json<Value> {
    let mut answer = cluster_views::dashboard(api.deps.version);
    // Flink's own `web-submit` offers to upload jars.
    answer["features"]["web-submit-sql"] = api.browsers.submit.into();
    answer["features"]["web-cancel"] = api.browsers.cancel.into();
    answer["features"]["web-rescale"] = api.browsers.rescale.into();
    if let Some(holder) = super::access::holder(&headers) {
        let role = match holder.role {
            TokenRole::Worker => "worker",
            TokenRole::ReadOnly => "read-only",
            TokenRole::Admin | TokenRole::Cluster => "admin",
        };
        answer["login"] = json!({ "name": holder.name, "role": role });
    }
    Json(answer)
}

pub(crate) async fn process_config(State(api): ApiState) -> Json<Vec<super::config::ConfigEntry>> {
    Json(super::config::shown(&api.deps.config))
}
