//! `/drill`: the leader decides whether the cluster survives a fault, and has the victims inject it into themselves.
//!
//! Every victim first checks the fault in a dry run, so that one refusal does not leave half a fault. Every coordinator learns
//! when the fault ends, because any of them may lead by the next request.

mod survival;

use super::forward::{Buffered, ForwardError};
use super::{Api, ApiError, ApiState, JsonResult, cluster};
use axum::extract::State;
use axum::http::{Extensions, HeaderMap, Method, StatusCode, header};
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use futures::future::join_all;
use holdfast_common::NodeId;
use holdfast_common::clock::millis;
use holdfast_common::config::options::DRILL_ENABLED;
use holdfast_common::markers::AUDIT_TARGET;
use holdfast_coordinator::{FaultOrderError, inject_into_worker};
use holdfast_proto::control::{InjectFault, WorkerFaultKind};
use holdfast_raft::MemberInfo;
use holdfast_rest::model::{FAULTS_PATH, FaultEffect, FaultInfo, FaultProcess, FaultRequest, FaultVictim};
use holdfast_runtime::faults::{self, DURATION_MAX, START_DELAY, SelfFault, SelfFaultRefusal};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Where a coordinator accepts the leader's [`CoordinatorFaultOrder`].
const ORDERS_PATH: &str = "/drill/orders";
/// How long a victim may take to reply. Before an exit it may have to ask systemd.
const VICTIM_DEADLINE: Duration = Duration::from_secs(2);
/// How long the leader waits for the other coordinators to note a fault. One that misses it is not ready to lead.
const NOTICE_DEADLINE: Duration = Duration::from_millis(500);

/// What this coordinator knows about the cluster's faults.
#[derive(Default)]
pub(super) struct DrillFaults {
    /// Held while the leader handles a request.
    deciding: tokio::sync::Mutex<()>,
    last_end: parking_lot::Mutex<Option<Instant>>,
}

/// The leader's request to a coordinator.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct CoordinatorFaultOrder {
    /// The Raft term of the leader that has decided.
    term: u64,
    /// `None` only announces the fault.
    effect: Option<FaultEffect>,
    duration_ms: u64,
    is_dry_run: bool,
}

/// A fault that the leader has approved.
struct ApprovedFault<'a> {
    api: &'a Api,
    request: &'a FaultRequest,
    term: u64,
    /// The client's token, so that each coordinator checks it and logs its user.
    authorization: HeaderMap,
}

pub(super) fn needs_leader() -> Router<Arc<Api>> {
    Router::new().route(FAULTS_PATH, post(inject))
}

pub(super) fn local() -> Router<Arc<Api>> {
    Router::new().route(ORDERS_PATH, post(receive_order))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body)
        .map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

fn refused(reason: impl ToString) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, reason.to_string())
}

async fn inject(State(api): ApiState, headers: HeaderMap, body: Bytes) -> JsonResult<FaultInfo> {
    if !api.deps.config.get(&DRILL_ENABLED).unwrap_or_default() {
        let own = api.deps.handle.metrics().id;
        let reason = format!(
            "the leader, coordinator {own}, rejects the fault: {}",
            SelfFaultRefusal::Disabled
        );
        return Err(ApiError::new(StatusCode::FORBIDDEN, reason));
    }
    let request: FaultRequest = parse(&body)?;
    survival::validate(&request).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let outcome = decide_and_inject(&api, &request, &headers).await;
    let victims: Vec<String> = request.victims.iter().map(ToString::to_string).collect();
    tracing::info!(
        target: AUDIT_TARGET,
        action = "drill",
        user = super::access::user(&headers),
        fault = victims.join(", "),
        duration_ms = request.duration_ms,
        refusal = outcome.as_ref().err().map(ApiError::message),
        "the leader has decided on a drill's fault"
    );
    outcome.map(Json)
}

async fn decide_and_inject(
    api: &Api,
    request: &FaultRequest,
    headers: &HeaderMap,
) -> Result<FaultInfo, ApiError> {
    let in_progress = || refused("another fault is in progress");
    let _deciding = api.drill.deciding.try_lock().map_err(|_| in_progress())?;
    let last_end = *api.drill.last_end.lock();
    if last_end.is_some_and(|end| Instant::now() < end) {
        return Err(in_progress());
    }
    // A leader that is cut off still has the view of a healthy cluster.
    api.deps.handle.read_index().await?;
    let unreachable = api.deps.handle.unreachable_members().await;
    let moment = api.moment();
    let mut view = cluster::own_view(api, &moment).await;
    survival::count_as_failed(&mut view, &unreachable);
    survival::check(request, &view, moment.cluster_snapshot()).map_err(refused)?;
    let token = headers.get(header::AUTHORIZATION).cloned();
    let fault = ApprovedFault {
        api,
        request,
        term: view.term,
        authorization: token
            .into_iter()
            .map(|token| (header::AUTHORIZATION, token))
            .collect(),
    };
    if let Some((victim, error)) = fault.order_victims(true).await.into_iter().next() {
        return Err(refused(format!("{} rejects the fault: {error}", victim.process)));
    }
    fault.announce().await;
    let start_time = api.deps.clock.now_ms() + millis(START_DELAY);
    if let Some((victim, error)) = fault.order_victims(false).await.into_iter().next() {
        let reason = format!(
            "{} has not confirmed the fault, which ends by itself: {error}",
            victim.process
        );
        return Err(ApiError::outcome_unknown(reason));
    }
    Ok(FaultInfo {
        start_time,
        end_time: start_time + request.duration_ms,
    })
}

impl ApprovedFault<'_> {
    fn order(&self, effect: Option<FaultEffect>, is_dry_run: bool) -> CoordinatorFaultOrder {
        CoordinatorFaultOrder {
            term: self.term,
            effect,
            duration_ms: self.request.duration_ms,
            is_dry_run,
        }
    }

    async fn announce(&self) {
        let members = self.api.members();
        let notices = members
            .iter()
            .map(|member| self.send(member, self.order(None, false), NOTICE_DEADLINE));
        join_all(notices).await;
    }

    /// Returns the victims that have not confirmed the order.
    async fn order_victims(&self, is_dry_run: bool) -> Vec<(&FaultVictim, FaultOrderError)> {
        let victims = &self.request.victims;
        let replies = join_all(victims.iter().map(|victim| self.order_victim(victim, is_dry_run))).await;
        let replies = victims.iter().zip(replies);
        replies
            .filter_map(|(victim, reply)| Some((victim, reply.err()?)))
            .collect()
    }

    async fn order_victim(&self, victim: &FaultVictim, is_dry_run: bool) -> Result<(), FaultOrderError> {
        match &victim.process {
            FaultProcess::Coordinator(id) => {
                let member = self
                    .api
                    .members()
                    .into_iter()
                    .find(|member| member.id == NodeId(*id));
                let member =
                    member.ok_or_else(|| FaultOrderError::Refused("it is not a member".to_owned()))?;
                self.send(
                    &member,
                    self.order(Some(victim.effect), is_dry_run),
                    VICTIM_DEADLINE,
                )
                .await
            }
            FaultProcess::Worker(name) => {
                let kind = match victim.effect {
                    FaultEffect::Exit => WorkerFaultKind::Exit,
                    // A worker has no clients.
                    FaultEffect::Silence | FaultEffect::Isolation => WorkerFaultKind::Silence,
                    FaultEffect::HoldSent => WorkerFaultKind::HoldSent,
                    FaultEffect::HoldReceived => WorkerFaultKind::HoldReceived,
                    FaultEffect::Cut(_) => WorkerFaultKind::CutLeader,
                };
                let order = InjectFault {
                    id: 0,
                    kind: kind.into(),
                    duration_ms: self.request.duration_ms,
                    is_dry_run,
                };
                inject_into_worker(&self.api.deps.worker_requests, name, order, VICTIM_DEADLINE).await
            }
        }
    }

    async fn send(
        &self,
        to: &MemberInfo,
        order: CoordinatorFaultOrder,
        deadline: Duration,
    ) -> Result<(), FaultOrderError> {
        if to.id == self.api.deps.handle.metrics().id {
            return obey(self.api, order)
                .await
                .map_err(|error| FaultOrderError::Refused(error.message().to_owned()));
        }
        let request = Buffered {
            method: Method::POST,
            path_and_query: format!("/v1{ORDERS_PATH}"),
            headers: self.authorization.clone(),
            extensions: Extensions::new(),
            body: json!(order).to_string().into(),
        };
        let response =
            self.api
                .forwarder
                .send(to, &request, deadline)
                .await
                .map_err(|error| match error {
                    ForwardError::NotSent(reason) => {
                        FaultOrderError::Refused(format!("the leader does not reach it: {reason}"))
                    }
                    ForwardError::Unanswered(reason) => FaultOrderError::Unanswered(reason),
                })?;
        match response.status() {
            StatusCode::OK => Ok(()),
            StatusCode::NOT_FOUND => Err(FaultOrderError::Refused(
                "its version injects no faults; upgrade it".to_owned(),
            )),
            status => {
                let body = axum::body::to_bytes(response.into_body(), usize::MAX)
                    .await
                    .unwrap_or_default();
                Err(FaultOrderError::Refused(
                    ApiError::of_response(status, &body).message().to_owned(),
                ))
            }
        }
    }
}

async fn receive_order(State(api): ApiState, body: Bytes) -> JsonResult<Value> {
    obey(&api, parse(&body)?).await?;
    Ok(Json(json!({})))
}

async fn obey(api: &Api, order: CoordinatorFaultOrder) -> Result<(), ApiError> {
    if order.term != api.deps.handle.metrics().leadership.term {
        return Err(refused("the leader has changed"));
    }
    let duration = Duration::from_millis(order.duration_ms);
    let fault = match order.effect {
        None => {
            let remaining = NOTICE_DEADLINE + START_DELAY + duration.min(DURATION_MAX);
            *api.drill.last_end.lock() = Some(Instant::now() + remaining);
            return Ok(());
        }
        Some(FaultEffect::Exit) => SelfFault::Exit,
        Some(FaultEffect::Silence) => SelfFault::Silence,
        Some(FaultEffect::Isolation) => SelfFault::Isolation,
        Some(FaultEffect::HoldSent) => SelfFault::HoldSent,
        Some(FaultEffect::HoldReceived) => SelfFault::HoldReceived,
        Some(FaultEffect::Cut(peer)) => {
            // Each coordinator may know the peer by other addresses.
            let member = api.members().into_iter().find(|member| member.id == NodeId(peer));
            let addr = member
                .ok_or_else(|| refused(format!("it does not know coordinator {peer}")))?
                .addr;
            SelfFault::Cut(vec![addr.rpc, addr.rest])
        }
    };
    faults::inject(fault, duration, order.is_dry_run)
        .await
        .map_err(refused)
}
