//! Whether coordinators count towards the next commit: `/health`, their part of `/cluster`, and the problems of a membership that
//! tolerates fewer failures than its configuration suggests.

use super::cluster::no_leader_cause;
use super::{Api, ApiState};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use holdfast_common::NodeId;
use holdfast_common::config::options::RAFT_PEERS;
use holdfast_common::config::peers::{TWO_MEMBERS, TWO_MEMBERS_ADVICE};
use holdfast_raft::{PEER_LIST_ADVICE, RaftHandle};
use holdfast_rest::model::{ClusterInfo, ProblemInfo};
use serde_json::json;

pub(super) const PEERS_DIFFER: &str = "peers-differ";

/// 200 while this coordinator can count towards the next commit of a leader that commits.
pub(crate) async fn health(State(api): ApiState) -> Response {
    let metrics = api.deps.handle.metrics();
    let last_error = if let Some(fatal) = metrics.fatal {
        Some(format!("this coordinator has failed: {fatal}"))
    } else if metrics.leadership.is_leader && !metrics.leadership.quorum_ok {
        Some(format!(
            "this coordinator is the leader, but it has lost contact with a majority: {}",
            no_leader_cause(&api)
        ))
    } else if metrics.leadership.leader.is_none() {
        Some(format!("no leader is known: {}", no_leader_cause(&api)))
    } else if api.deps.handle.do_hung_disks_block() {
        Some(format!(
            "no majority can write: {}",
            api.deps.handle.election_obstacles().join("; ")
        ))
    } else if api.deps.handle.is_disk_hung() {
        Some("this coordinator has a hung disk: a sync of the Raft log has waited for seconds".to_owned())
    } else {
        api.deps.handle.not_ready().map(|reason| reason.to_string())
    };
    let tolerated = api.deps.handle.failures_tolerated();
    // By this a page knows another coordinator of its cluster, before it sends a token there.
    let cluster_id = api
        .deps
        .handle
        .state()
        .cluster
        .as_ref()
        .map(|cluster| cluster.id.to_string());
    match last_error {
        None => {
            let leader = metrics.leadership.leader.map(|id| id.0);
            Json(json!({
                "status": "ok",
                "id": metrics.id.0,
                "leader": leader,
                "cluster_id": cluster_id,
                "failures_tolerated": tolerated,
            }))
            .into_response()
        }
        Some(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            Json(json!({ "errors": [reason], "cluster_id": cluster_id, "failures_tolerated": tolerated })),
        )
            .into_response(),
    }
}

/// Adds what this coordinator knows of the members, where `cluster` does not have it. A leader of release 0.5.0 reports none.
pub(super) fn complete(api: &Api, mut cluster: ClusterInfo) -> ClusterInfo {
    let raft = &api.deps.handle;
    let standings = raft.member_standings();
    cluster
        .failures_tolerated
        .get_or_insert_with(|| raft.failures_tolerated());
    for member in cluster
        .coordinators
        .iter_mut()
        .filter(|member| member.ready.is_none())
    {
        let standing = standings.get(&NodeId(member.id)).cloned().unwrap_or_default();
        member.ready = Some(standing.is_ready);
        member.version = standing.version;
    }
    cluster
}

/// Two members, the lists of peers that differ from the membership, and the REST ports that no other member reaches.
pub(super) fn problems(raft: &RaftHandle) -> Vec<ProblemInfo> {
    let warning = |kind, message, advice: &str, coordinator| ProblemInfo {
        kind,
        severity: "warning",
        message,
        advice: advice.to_owned(),
        jid: None,
        coordinator,
    };
    let mut found = Vec::new();
    let members = raft.metrics().members.len();
    if members == 2 {
        let advice = format!("{TWO_MEMBERS_ADVICE}: start it, and run `holdfast members add ID ADDRESS`");
        found.push(warning("two-coordinators", TWO_MEMBERS.to_owned(), &advice, None));
    }
    for (id, standing) in raft.member_standings() {
        if standing.is_rest_closed && members > 1 {
            let message = format!(
                "coordinator {id} serves REST only on loopback, so no command works at the other coordinators while it leads"
            );
            let advice = "set its 'rest.address' to an address that they reach, and restart it";
            found.push(warning("coordinator-rest-closed", message, advice, Some(id.0)));
        }
        if standing.is_outdated {
            let message = format!(
                "coordinator {id} runs an earlier release, and cannot read the enabled features' entries"
            );
            let advice = "it does not count towards a majority, so stop no other coordinator; start it with this release";
            found.push(warning("coordinator-behind", message, advice, Some(id.0)));
        }
        if let Some(difference) = standing.peer_list_difference {
            let key = RAFT_PEERS.info.key;
            let message = format!("{key} of coordinator {id} differs from the membership: it {difference}");
            found.push(warning(PEERS_DIFFER, message, PEER_LIST_ADVICE, Some(id.0)));
        }
    }
    found
}
