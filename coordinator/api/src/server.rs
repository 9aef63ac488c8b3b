//! The HTTP server: routes, connections and their limits.

use super::audit::AuditEntry;
use super::connections::{ConnectionTrust, RestConnections};
use super::hosts::AllowedHosts;
use super::sql_gateway::{self, RestClientAddress, SqlGateway};
use super::user_code::{self, RestProtection};
use super::{
    Api, ApiDeps, ApiError, access, closing, cluster, flink, forward, history, jobs, kv, machines, members,
    metrics, page, readiness, recorder, results, routing, submit, timeline, workers, zookeeper,
};
use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{Method, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use futures::future::LocalBoxFuture;
use holdfast_common::config::options;
use holdfast_common::{NodeId, limits};
use holdfast_runtime::faults::ConnectionPeer;
use holdfast_runtime::security::local_users::{self, LocalUserError};
use holdfast_runtime::security::{self, Endpoint};
use holdfast_runtime::{Listener, NetStream};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tower::Service;

/// Serves REST until the future is dropped; open connections end with it.
///
/// # Errors
/// If the listener is closed under it.
pub fn serve(listener: TcpListener, deps: ApiDeps) -> LocalBoxFuture<'static, std::io::Result<()>> {
    Box::pin(accept_connections(listener, deps))
}

async fn accept_connections(listener: TcpListener, deps: ApiDeps) -> std::io::Result<()> {
    let has_tls = security::tls(Endpoint::Rest).is_some_and(|tls| !tls.accepts_plain_text());
    let is_secured = security::tokens().is_some() || has_tls;
    let is_loopback = listener.local_addr()?.ip().to_canonical().is_loopback();
    let hosts = Arc::new(AllowedHosts::new(&deps.config, is_loopback && !is_secured));
    let has_client_certificates = deps.config.get(&options::SSL_REST_MUTUAL).unwrap_or_default();
    let checks_users = || is_loopback && security::tokens().is_none() && !has_client_certificates;
    let listener = Listener::from(listener).with_tls(Endpoint::Rest);
    let protection = match (security::tokens().is_some(), is_loopback) {
        (true, _) => RestProtection::Tokens,
        (false, true) => RestProtection::Loopback,
        (false, false) => RestProtection::Open,
    };
    let own = deps.handle.metrics().id;
    let api = Arc::new(Api::new(deps, protection));
    let router = router(api.clone());
    let sql_gateway = Arc::new(SqlGateway::new(api.clone(), router.clone()));
    let router = router.merge(sql_gateway::routes(&sql_gateway).method_not_allowed_fallback(wrong_method));
    let mut open = RestConnections::new(limits::REST_CONNECTIONS_MAX);
    let mut connections = JoinSet::new();
    connections.spawn(results::watch_clients(api.clone()));
    connections.spawn(recorder::record(api.clone()));
    connections.spawn(history::keep(api.clone()));
    connections.spawn(user_code::collect_artifacts(api.clone()));
    connections.spawn(user_code::watch_artifacts(api.clone()));
    connections.spawn(super::summaries::summarize_ended_jobs(api.clone()));
    connections.spawn(super::replication_slots::watch_slots(api.clone()));
    connections.spawn(super::cancelled_jobs::expire_checkpoints(api.clone()));
    connections.spawn(sql_gateway.expire_sessions());
    let mut closing = std::pin::pin!(closing::end_upgrade(&api));
    loop {
        let Some(permit) = open.make_room().await else {
            return Ok(());
        };
        let refused = |error: &std::io::Error| tracing::warn!(%error, "failed to accept a REST connection");
        let stream = tokio::select! {
            stream = listener.next(refused) => stream,
            error = &mut closing => return Err(error),
        };
        let (api, router) = (api.clone(), router.clone());
        let hosts = hosts.clone();
        let trust = ConnectionTrust::default();
        let checked = stream.socket().filter(|_| checks_users());
        let other_user = checked.and_then(|socket| local_users::check(socket).err());
        let serving = connection(stream, own, api, router, hosts, trust.clone(), other_user);
        let task = connections.spawn(async move {
            serving.await;
            drop(permit);
        });
        open.add(trust, task);
        while connections.try_join_next().is_some() {}
    }
}

async fn connection(
    stream: NetStream,
    own: NodeId,
    api: Arc<Api>,
    router: Router,
    hosts: Arc<AllowedHosts>,
    trust: ConnectionTrust,
    other_user: Option<LocalUserError>,
) {
    if let Err(error) = stream.set_nodelay() {
        tracing::debug!(%error, "failed to set TCP_NODELAY on a REST connection");
    }
    let address = stream
        .socket()
        .and_then(|socket| Some(socket.peer_addr().ok()?.ip().to_canonical()));
    let is_plain = matches!(stream, NetStream::Tcp(_));
    let stream = stream.gated(ConnectionPeer::Client);
    let service = hyper::service::service_fn(move |mut request: hyper::Request<Incoming>| {
        let (api, router) = (api.clone(), router.clone());
        let (hosts, trust) = (hosts.clone(), trust.clone());
        async move {
            if is_plain && let Some(refusal) = access::plain_text_refusal(&request) {
                return Ok(refusal);
            }
            if let Some(refusal) = forward::misdirected(request.headers(), own) {
                return Ok(refusal.into_response());
            }
            let members = || api.members().into_iter().map(|member| member.addr.rest).collect();
            if let Some(refusal) = hosts.refusal(&request, members) {
                return Ok(refusal);
            }
            request.extensions_mut().insert(RestClientAddress(address));
            let audited = AuditEntry::of(&request, address);
            let sender = api.browsers.sender(request.headers_mut(), members);
            let at_once = page::file(request.method(), request.uri().path())
                .or_else(|| access::other_user_refusal(&request, other_user?))
                .or_else(|| api.browsers.answer(&sender, &request))
                .or_else(|| access::refusal(&request));
            let is_authorized =
                at_once.is_none() && access::needed(request.method(), request.uri().path()).is_some();
            if is_authorized {
                trust.grant();
            }
            let mut response = match at_once {
                Some(response) => response,
                None => match api.browsers.check_body(&sender, request.map(Body::new)).await {
                    Ok(request) => routed(&api, router, request).await,
                    Err(refusal) => refusal.into_response(),
                },
            };
            if let Some(entry) = audited {
                response = entry.log(response).await;
            }
            if is_authorized {
                machines::announce_members(&api, response.headers_mut());
            }
            api.browsers.finish(sender, response.headers_mut());
            Ok::<_, Infallible>(response)
        }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::REST_HEADER_DEADLINE)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a REST connection ended early");
    }
}

pub(super) async fn routed(api: &Api, mut router: Router, request: Request) -> Response {
    let of_user_code = api.user_code.deadline(request.method(), request.uri().path());
    let deadline = of_user_code.unwrap_or(limits::REST_MEMBERS_DEADLINE) + limits::REST_LEADER_WAIT;
    let answer = async {
        let _artifacts = match of_user_code {
            Some(_) => Some(api.user_code.hold_artifacts().await),
            None => None,
        };
        router.call(request).await
    };
    match tokio::time::timeout(deadline, answer).await {
        Ok(Ok(response)) => response,
        Ok(Err(never)) => match never {},
        Err(_) => ApiError::outcome_unknown("the request timed out").into_response(),
    }
}

/// Every path is served under `/v1` and, as in Flink, without it.
fn router(api: Arc<Api>) -> Router {
    let leaders = needs_leader().route_layer(from_fn_with_state(api.clone(), routing::route));
    let routes = leaders.merge(local());
    Router::new()
        .nest("/v1", routes.clone())
        .merge(routes)
        .fallback(unknown_path)
        .method_not_allowed_fallback(wrong_method)
        .layer(from_fn_with_state(
            api.clone(),
            routing::unless_awaiting_replacement,
        ))
        .layer(DefaultBodyLimit::max(limits::REST_BODY_BYTES_MAX))
        .with_state(api)
}

async fn unknown_path(method: Method, uri: Uri) -> ApiError {
    ApiError::not_found(format!("there is no {method} {}", uri.path()))
}

async fn wrong_method(request: Request) -> ApiError {
    ApiError::new(
        axum::http::StatusCode::METHOD_NOT_ALLOWED,
        format!(
            "method {} is not allowed on {}",
            request.method(),
            request.uri().path()
        ),
    )
}

/// Answered by whichever coordinator is asked, at once.
fn local() -> Router<Arc<Api>> {
    flink::local()
        .merge(user_code::local())
        .merge(machines::local())
        .merge(super::drill::local())
        .route("/cluster", get(cluster::cluster))
        .route("/health", get(readiness::health))
        .route("/metrics", get(metrics::metrics))
        .route("/config", get(cluster::dashboard_config))
        .route("/jobmanager/config", get(cluster::process_config))
        .route("/sql/explain", post(submit::explain))
        .route("/zookeeper", get(zookeeper::overview))
}

/// Answered by the leader.
fn needs_leader() -> Router<Arc<Api>> {
    flink::needs_leader()
        .merge(super::operations::routes())
        .merge(super::persistent_catalog::routes())
        .merge(super::blocklist::routes())
        .merge(super::backup::routes())
        .merge(user_code::needs_leader())
        .merge(machines::needs_leader())
        .merge(super::drill::needs_leader())
        .route("/security/keys", get(closing::keys))
        .route("/problems", get(cluster::problems))
        .route("/timeline", get(timeline::timeline))
        .route("/overview", get(cluster::overview))
        .route("/jobs", get(jobs::jobs).post(submit::submit))
        .route(super::table_checks::CHECK_PATH, post(super::table_checks::check))
        .route("/jobs/overview", get(jobs::jobs_overview))
        .route("/jobs/{job}", get(jobs::job).patch(jobs::patch_job))
        .route("/jobs/{job}/status", get(jobs::job_status))
        .route("/jobs/{job}/plan", get(jobs::job_plan))
        .route("/jobs/{job}/config", get(jobs::job_config))
        .route("/jobs/{job}/checkpoints", get(jobs::checkpoints))
        .route("/jobs/{job}/checkpoints/config", get(jobs::checkpoint_config))
        .route("/jobs/{job}/checkpoints/history", get(history::history))
        .route("/jobs/{job}/checkpoints/fsck", get(super::damage::fsck))
        .route("/jobs/{job}/checkpoints/restore", post(super::damage::restore))
        .route("/checkpoints/fsck", get(super::damage::fsck_forgotten))
        .route("/checkpoints/leftovers", get(super::leftovers::list))
        .route("/checkpoints/leftovers/{id}", delete(super::leftovers::delete))
        .route("/jobs/{job}/state-tables", get(super::state_queries::tables))
        .route("/jobs/{job}/timeline", get(timeline::job_timeline))
        .route("/jobs/{job}/exceptions", get(jobs::exceptions))
        .route("/jobs/{job}/result", get(results::page))
        .route("/taskmanagers", get(workers::task_managers))
        .route("/taskmanagers/{worker}", get(workers::task_manager))
        .route(
            "/kv/{*key}",
            get(kv::kv_get).put(kv::kv_put).delete(kv::kv_delete),
        )
        .route(
            "/members/{id}",
            post(members::add_member).delete(members::remove_member),
        )
        .route("/members/{id}/replace", post(members::replace_member))
        .route("/recovery", post(super::recovery::take_over))
        .route("/recovery/wait", delete(super::recovery::end_wait))
        .route(
            "/recovery/{cluster}/jobs/{job}",
            post(super::recovery::recover_job),
        )
        .route("/features/enable", post(super::features::enable))
        .route("/leader/transfer", post(members::transfer))
        .route(
            zookeeper::IMPORT_PATH,
            post(zookeeper::import).layer(DefaultBodyLimit::max(zookeeper::IMPORT_BODY_BYTES_MAX)),
        )
}
