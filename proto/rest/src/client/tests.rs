//! The client against scripted HTTP servers.
#![allow(clippy::unwrap_used)]
use super::request::{READ_TIMEOUT, WRITE_TIMEOUT};
use super::*;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A server that gives the same answer to every request, and counts them.
async fn server(answer: &'static str) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let count = Arc::new(AtomicUsize::new(0));
    let counted = count.clone();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            counted.fetch_add(1, Ordering::SeqCst);
            let mut buffer = [0; 4096];
            let _ = stream.read(&mut buffer).await;
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    (address, count)
}

async fn closed_port() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string()
}

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 8\r\nconnection: close\r\n\r\n{\"a\": 1}";
const NO_LEADER: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 19\r\nconnection: close\r\n\r\n{\"errors\":[\"none\"]}";
const REFUSED: &str =
    "HTTP/1.1 400 Bad Request\r\ncontent-length: 20\r\nconnection: close\r\n\r\n{\"errors\":[\"wrong\"]}";

#[tokio::test]
async fn a_dead_coordinator_is_skipped_and_the_live_one_is_preferred() {
    let (healthy, count) = server(OK).await;
    let client = RestClient::new(vec![closed_port().await, healthy], RestCredentials::default());
    let call = RestRequest::new(Method::POST, "/v1/x", Idempotency::NotIdempotent);
    assert_eq!(client.call(&call).await.unwrap()["a"], 1);
    assert_eq!(client.call(&call).await.unwrap()["a"], 1);
    // Each was preceded by a health check.
    assert_eq!(count.load(Ordering::SeqCst), 4);
    assert_eq!(client.preferred.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_refusal_is_final_and_carries_its_reason() {
    let (refusing, count) = server(REFUSED).await;
    let client = RestClient::new(vec![refusing], RestCredentials::default());
    let error = client.call(&RestRequest::get("/v1/x")).await.unwrap_err();
    assert_eq!(error.to_string(), "wrong");
    assert_eq!(count.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn without_a_leader_the_deadline_ends_it() {
    let (leaderless, count) = server(NO_LEADER).await;
    let client = RestClient::new(vec![leaderless], RestCredentials::default());
    let call = RestRequest::get("/v1/x").deadline(Duration::from_millis(350));
    let error = client.call(&call).await.unwrap_err();
    assert!(matches!(error, RestError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("none"), "{error}");
    assert!(count.load(Ordering::SeqCst) >= 2);
}

#[tokio::test]
async fn an_unreachable_cluster_is_reported_within_a_second() {
    let short = RestRequest::get("/v1/x").deadline(WARN_AFTER + CONNECT_CHECK_TIMEOUT);
    let (leaderless, _) = server(NO_LEADER).await;
    for (endpoint, has_warned) in [(closed_port().await, true), (leaderless, false)] {
        let client = RestClient::new(vec![endpoint], RestCredentials::default()).on_unreachable(|_| {});
        client.call(&short).await.unwrap_err();
        assert_eq!(client.has_warned.load(Ordering::Relaxed), has_warned);
    }
}

#[tokio::test]
async fn retry_for_ends_retries_before_the_deadline() {
    let (leaderless, _) = server(NO_LEADER).await;
    let client = RestClient::new(vec![leaderless], RestCredentials::default());
    let call = RestRequest::new(Method::POST, "/v1/x", Idempotency::NotIdempotent)
        .deadline(Duration::from_secs(90))
        .retry_for(Duration::from_millis(250));
    let begun = Instant::now();
    let error = client.call(&call).await.unwrap_err();
    assert!(error.to_string().contains("none"), "{error}");
    assert!(begun.elapsed() < Duration::from_secs(30));
}

#[tokio::test]
async fn a_dead_coordinator_does_not_hide_what_another_says() {
    let (leaderless, _) = server(NO_LEADER).await;
    let client = RestClient::new(vec![leaderless, closed_port().await], RestCredentials::default());
    let call = RestRequest::get("/v1/x").deadline(Duration::from_millis(350));
    let error = client.call(&call).await.unwrap_err();
    assert!(error.to_string().contains("none"), "{error}");
}

/// A stopped process: the kernel accepts connections for it, and it never responds.
async fn hanging() -> (String, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap().to_string(), listener)
}

#[tokio::test]
async fn a_hanging_coordinator_is_skipped_in_time() {
    let (hanging_address, _open) = hanging().await;
    let (healthy, _) = server(OK).await;
    let read = RestRequest::get("/v1/x").deadline(Duration::from_secs(3));
    let write =
        RestRequest::new(Method::POST, "/v1/x", Idempotency::NotIdempotent).deadline(Duration::from_secs(30));
    for call in [read, write] {
        let client = RestClient::new(
            vec![hanging_address.clone(), healthy.clone()],
            RestCredentials::default(),
        );
        assert_eq!(client.call(&call).await.unwrap()["a"], 1);
        assert_eq!(client.preferred.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn a_non_idempotent_request_gets_the_whole_deadline() {
    let left = Duration::from_secs(90);
    let attempt_timeout = |method, idempotency, coordinators| {
        let call = RestRequest::new(method, "/", idempotency).deadline(left);
        call.attempt_timeout(left, coordinators)
    };
    assert_eq!(attempt_timeout(Method::POST, Idempotency::NotIdempotent, 3), left);
    assert_eq!(
        attempt_timeout(Method::POST, Idempotency::Idempotent, 3),
        WRITE_TIMEOUT
    );
    assert_eq!(
        attempt_timeout(Method::GET, Idempotency::Idempotent, 3),
        READ_TIMEOUT
    );
    let short = RestRequest::get("/").deadline(Duration::from_secs(3));
    assert_eq!(short.attempt_timeout(left, 3), Duration::from_secs(1));
}

#[test]
fn paths_are_encoded() {
    assert_eq!(encode("a b/ü&"), "a%20b%2F%C3%BC%26");
}

/// A coordinator that responds with its view of the cluster.
async fn coordinator(cluster_id: Option<&str>, id: u64, leader: Option<u64>) -> String {
    let view = serde_json::json!({"cluster_id": cluster_id, "answered_by": id, "leader": leader});
    server(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{view}").leak())
        .await
        .0
}

#[tokio::test]
async fn the_leader_of_another_cluster_does_not_hide_an_outage() {
    let leader = coordinator(Some("a"), 2, Some(2)).await;
    for (cluster_id, answered_by) in [(Some("a"), 2), (Some("b"), 1), (None, 2)] {
        let endpoints = vec![coordinator(cluster_id, 1, None).await, leader.clone()];
        let client = RestClient::new(endpoints, RestCredentials::default());
        let view: Value = client.cluster().await.unwrap();
        assert_eq!(view["answered_by"], answered_by, "{cluster_id:?}");
    }
}

#[tokio::test]
async fn hanging_coordinators_do_not_delay_the_leaders_view() {
    let (hanging_address, _open) = hanging().await;
    let mut endpoints = vec![coordinator(Some("a"), 1, None).await];
    endpoints.extend(vec![hanging_address; 20]);
    endpoints.push(coordinator(Some("a"), 2, Some(2)).await);
    let client = RestClient::new(endpoints, RestCredentials::default());
    let view: Value = timeout(10 * OTHER_VIEW_TIMEOUT, client.cluster())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(view["leader"], 2);
}
