//! `/machines`: enrols the machines of `holdfast join`, checks them, and adds their coordinators.

mod applicants;
mod shared;

use super::{Api, ApiError, ApiState, JsonResult, access};
use applicants::{VoterApplicants, VoterRoster};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use holdfast_common::NodeId;
use holdfast_common::config::options;
use holdfast_common::config::peers::host_of;
use holdfast_raft::MemberAddr;
use holdfast_rest::model::{
    ApplicationStatus, Enrolment, EnrolmentRequest, JOIN_PROBE_PREFIX, MEMBERS_HEADER, MachineMember,
    MachinesOverview, NewcomerCheck, NewcomerFindings, VoterApplication,
};
use holdfast_runtime::security::{self, TokenRole};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const DEFAULT_VOTERS: u32 = 3;
/// How long a new leader waits for the applications of running coordinators, before it gives an id away.
const NEW_LEADER_PAUSE: Duration = Duration::from_millis(700);
/// A voter that is silent for a moment does not cost a newcomer its place.
const ABSENCE_PAUSE: Duration = Duration::from_secs(1);
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
const STORAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// RPC, REST and data.
const CHECKED_PORTS_MAX: usize = 3;

/// What the leader knows of joining machines.
#[derive(Default)]
pub(crate) struct Enrolments {
    applicants: parking_lot::Mutex<VoterApplicants>,
    /// The last term in which this coordinator was asked as the leader, and when it was asked first.
    first_asked: parking_lot::Mutex<Option<(u64, Instant)>>,
    /// Held from the decision to add a coordinator until it is added.
    admitting: tokio::sync::Mutex<()>,
}

impl Enrolments {
    /// When the table has every running applicant.
    fn complete_at(&self, term: u64) -> Instant {
        let mut first_asked = self.first_asked.lock();
        first_asked.take_if(|(known, _)| *known != term);
        first_asked.get_or_insert((term, Instant::now())).1 + NEW_LEADER_PAUSE
    }
}

pub(super) fn local() -> Router<Arc<Api>> {
    Router::new().route("/machines/check", post(check))
}

pub(super) fn needs_leader() -> Router<Arc<Api>> {
    Router::new()
        .route("/machines", get(machines).post(enrol))
        .route("/machines/voters", post(apply))
}

/// Names the members in a response, so that clients can follow a change.
pub(super) fn announce_members(api: &Api, headers: &mut HeaderMap) {
    let addresses = api.members().into_iter().map(|member| member.addr.rest);
    let addresses: Vec<String> = addresses.filter(|rest| !rest.is_empty()).collect();
    if let Ok(value) = HeaderValue::try_from(addresses.join(","))
        && !value.is_empty()
    {
        // A forwarded response has the leader's list, which is newer.
        headers.entry(MEMBERS_HEADER).or_insert(value);
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

fn require_address(address: &str) -> Result<(), ApiError> {
    let invalid = || ApiError::bad_request(format!("invalid address '{address}'; expected host:port"));
    host_of(address).map(drop).ok_or_else(invalid)
}

/// Whether the request has the cluster key.
fn may_vote(headers: &HeaderMap) -> Result<bool, ApiError> {
    if security::key_ring().is_none() {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "machines can join only a cluster with a key: set 'security.key-file' on its coordinators",
        ));
    }
    Ok(access::holder(headers).is_some_and(|holder| holder.role == TokenRole::Cluster))
}

fn members(api: &Api) -> Vec<MachineMember> {
    let silent = api.deps.handle.silent_members();
    let members = api.members().into_iter().map(|member| MachineMember {
        id: member.id.0,
        rpc: member.addr.rpc,
        rest: member.addr.rest,
        is_voter: member.voter,
        is_away: silent.contains(&member.id),
    });
    members.collect()
}

fn roster(api: &Api) -> VoterRoster {
    let members = members(api);
    let configured = api.deps.config.get_optional(&options::RAFT_VOTERS);
    VoterRoster {
        has_absent_voter: members.iter().any(|member| member.is_voter && member.is_away),
        members: members
            .into_iter()
            .map(|member| (member.id, member.rpc))
            .collect(),
        configured: configured.ok().flatten().unwrap_or(DEFAULT_VOTERS),
    }
}

fn overview(api: &Api, may_vote: bool) -> Result<MachinesOverview, ApiError> {
    let moment = api.moment();
    let cluster = super::view::cluster::cluster(moment.cluster_snapshot(), api.raft_view(), api.deps.version);
    let cluster_id = cluster.cluster_id;
    let cluster_id =
        cluster_id.ok_or_else(|| ApiError::unavailable("the cluster is still starting; try again"))?;
    let roster = roster(api);
    let now_ms = api.deps.clock.now_ms();
    let is_settling = !roster.has_absent_voter
        && api.deps.handle.failures_tolerated() < roster.members.len().saturating_sub(1) / 2;
    let applicants = api.enrolments.applicants.lock();
    let (admitted, waiting): (Vec<_>, Vec<_>) =
        (applicants.verdicts(&roster, now_ms).into_iter()).partition(|(_, is_admitted)| *is_admitted);
    let workers = cluster.workers.into_iter();
    Ok(MachinesOverview {
        cluster_id,
        target_voters: applicants.target(&roster, now_ms),
        members: members(api),
        waiting: waiting.into_iter().map(|(rpc, _)| rpc).collect(),
        is_growing: is_settling || !admitted.is_empty(),
        workers: workers
            .map(|worker| (worker.resource_id, worker.attached == Some(true)))
            .collect(),
        settings: shared::shared_settings(&api.deps.config, may_vote),
        key_ids: security::key_ring().map(|keys| keys.ids()).unwrap_or_default(),
    })
}

/// `GET /v1/machines`.
async fn machines(State(api): ApiState, headers: HeaderMap) -> JsonResult<MachinesOverview> {
    api.enrolments
        .complete_at(api.deps.handle.metrics().leadership.term);
    Ok(Json(overview(&api, may_vote(&headers)?)?))
}

/// `POST /v1/machines`: reserves an id if the cluster needs a coordinator. It changes no membership.
async fn enrol(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult<Enrolment> {
    let may_vote = may_vote(&headers)?;
    let request: EnrolmentRequest = parse(&body)?;
    require_address(&request.rpc)?;
    let mut coordinator = None;
    if may_vote {
        sleep_until(
            api.enrolments
                .complete_at(api.deps.handle.metrics().leadership.term),
        )
        .await;
        if roster(&api).has_absent_voter {
            sleep(ABSENCE_PAUSE).await;
        }
        // A machine deletes the data of a coordinator that is not a member, so a deposed leader must not answer.
        api.deps.handle.read_index().await?;
        let mut applicants = api.enrolments.applicants.lock();
        let mut changed = applicants.clone();
        let wish = request.voters.unwrap_or_default();
        coordinator = changed.enrol(&roster(&api), &request.rpc, wish, api.deps.clock.now_ms());
        if !request.dry_run {
            *applicants = changed;
        }
    }
    if !request.dry_run {
        let machine = host_of(&request.rpc);
        let user = access::user(&headers);
        tracing::info!(machine, coordinator, user, "machine enrolled");
    }
    let cluster = overview(&api, may_vote)?;
    Ok(Json(Enrolment { coordinator, cluster }))
}

/// `POST /v1/machines/voters`: adds the coordinator if it is its turn.
async fn apply(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult<ApplicationStatus> {
    if !may_vote(&headers)? {
        let reason = "this token is for workers only; a coordinator needs join.token";
        return Err(ApiError::new(StatusCode::FORBIDDEN, reason));
    }
    let VoterApplication { id, rpc, voters } = parse(&body)?;
    require_address(&rpc)?;
    if id == 0 {
        return Err(ApiError::bad_request(
            "invalid coordinator id '0'; expected 1, 2, 3, …",
        ));
    }
    let enrolments = &api.enrolments;
    enrolments.complete_at(api.deps.handle.metrics().leadership.term);
    // The lock comes first, so that the roster has the member that was added last.
    let turn = enrolments.admitting.try_lock();
    let roster = roster(&api);
    let now_ms = api.deps.clock.now_ms();
    let (is_admitted, partner) = {
        let mut applicants = enrolments.applicants.lock();
        applicants.apply(&roster, id, &rpc, voters, now_ms);
        let is_admitted = turn.is_ok() && applicants.admits(&roster, &rpc, now_ms);
        (is_admitted, applicants.partner_of(&roster, id, now_ms))
    };
    Ok(Json(match roster.members.get(&id) {
        Some(address) if *address == rpc => ApplicationStatus::Member,
        Some(_) => ApplicationStatus::IdTaken,
        None if is_admitted => {
            let new = Vec::from_iter(partner.into_iter().chain([(id, rpc)]));
            let member = |(id, rpc): &(u64, String)| {
                let (rpc, rest) = (rpc.clone(), String::new());
                (NodeId(*id), MemberAddr { rpc, rest })
            };
            api.deps
                .handle
                .add_members(new.iter().map(member).collect())
                .await?;
            tracing::info!(?new, "coordinators added");
            ApplicationStatus::Member
        }
        None => ApplicationStatus::Waiting,
    }))
}

/// `POST /v1/machines/check`: whether this coordinator reaches a newcomer, and shares snapshot storage with it.
async fn check(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult<NewcomerFindings> {
    may_vote(&headers)?;
    let NewcomerCheck { addresses, object } = parse(&body)?;
    addresses
        .iter()
        .try_for_each(|address| require_address(address))?;
    let is_probe = |name: &str| {
        let digits = name.strip_prefix(JOIN_PROBE_PREFIX);
        digits.is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
    };
    if addresses.len() > CHECKED_PORTS_MAX || !object.as_deref().is_none_or(is_probe) {
        return Err(ApiError::bad_request(format!(
            "expected at most {CHECKED_PORTS_MAX} addresses, and an object named {JOIN_PROBE_PREFIX}HEX"
        )));
    }
    let dials = addresses.into_iter().map(|address| async move {
        let error = match timeout(DIAL_TIMEOUT, TcpStream::connect(address.clone())).await {
            Ok(connected) => connected.err()?.to_string(),
            Err(_) => "connection timed out".to_owned(),
        };
        Some((address, error))
    });
    let storage = async {
        match timeout(STORAGE_TIMEOUT, api.deps.snapshots.exists(object.as_deref()?)).await {
            Ok(Ok(true)) => None,
            Ok(Ok(false)) => Some("the object is not there".to_owned()),
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some("the read timed out".to_owned()),
        }
    };
    let (dialled, storage_error) = tokio::join!(futures::future::join_all(dials), storage);
    Ok(Json(NewcomerFindings {
        unreachable: dialled.into_iter().flatten().collect(),
        storage_error,
    }))
}
