//! Every port, REST route and gRPC method, without a credential and with each weaker one.
//!
//! The routes and methods come from the sources, so a new one is tried without a change here.

use super::Installer;
use anyhow::{Context, Result, ensure};
use holdfast_common::config::Configuration;
use holdfast_rest::client::RestCredentials;
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::security::keys::KeyRing;
use holdfast_runtime::tls::{self, ServerCheck, TlsContext};
use hyper::{Method, Request};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use test_kit::binary::{self, workspace};
use test_kit::lan::{Host, Lan, with_lan};
use test_kit::rest::{Access, Call, Rest};
use test_kit::wait::SOON;
use tonic::{Code, Status};
use tower::Service;

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The end of the `GOAWAY` frame by which a port demands TLS.
const INADEQUATE_SECURITY: &[u8] = &[0, 0, 0, 12];
const METHODS: [Method; 5] = [
    Method::GET,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
];
/// The gRPC services that a worker needs.
const SERVICES_OF_WORKERS: [&str; 2] = ["/holdfast.control.v1.Control/", "/holdfast.control.v1.Results/"];

/// The texts of all files below a directory.
fn texts(dir: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(texts(&path)?);
        } else {
            found.extend(std::fs::read_to_string(path));
        }
    }
    Ok(found)
}

/// The paths of the last release, and those that the sources spell out. Each parameter is `1`.
fn routes() -> Result<BTreeSet<String>> {
    let released = std::fs::read_to_string(workspace().join("tests/released/2c6ca23.interface"))?;
    let released = released
        .lines()
        .filter(|line| line.starts_with("route ") || line.starts_with("call "));
    let released = released.filter_map(|line| line.split(' ').next_back()?.split('?').next());
    let sources = texts(&workspace().join("coordinator/api/src"))?;
    let calls = sources.iter().flat_map(|text| text.split(".route(").skip(1));
    let spelled = calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next());
    let fill = |path: &str| {
        let parts = path
            .split('/')
            .map(|part| if part.starts_with('{') { "1" } else { part });
        Vec::from_iter(parts).join("/")
    };
    let routes = BTreeSet::from_iter(released.chain(spelled).chain(["/machines"]).map(fill));
    ensure!(routes.len() > 100, "{routes:?}");
    Ok(routes)
}

/// The paths of all gRPC methods.
fn grpc_methods() -> Result<Vec<String>> {
    let mut methods = Vec::new();
    for text in texts(&workspace().join("proto/proto"))? {
        let (mut package, mut service) = ("", "");
        for line in text.lines() {
            match Vec::from_iter(line.trim().split([' ', '(', ';']))[..] {
                ["package", name, ..] => package = name,
                ["service", name, ..] => service = name,
                ["rpc", name, ..] => methods.push(format!("/{package}.{service}/{name}")),
                _ => {}
            }
        }
    }
    ensure!(methods.len() >= 15, "{methods:?}");
    Ok(methods)
}

/// The TCP ports at which a machine listens, on any address.
fn listening_ports(host: &Host) -> Result<BTreeSet<u16>> {
    let listing = binary::output_of(host.command(Path::new("ss"), "-Hltn"), SOON)?;
    let port = |line: &str| line.split_whitespace().nth(3)?.rsplit(':').next()?.parse().ok();
    Ok(listing.lines().filter_map(port).collect())
}

fn bearer(key_file: &Path) -> Result<Option<String>> {
    Ok(RestCredentials::from_keys(&KeyRing::read(key_file)?)?.token)
}

/// Whether a read-only token may make this request. A session checks each statement itself.
fn only_reads(method: &Method, path: &str) -> bool {
    let has_secrets = ["/backup", "/recovery/", "/artifacts/", "/machines"]
        .iter()
        .any(|start| path.starts_with(start));
    let changes_job =
        path.starts_with("/jobs/") && (path.ends_with("/result") || path.ends_with("/yarn-cancel"));
    path.starts_with("/sessions") || (method == Method::GET && !has_secrets && !changes_job)
}

fn is_for_workers(method: &Method, path: &str) -> bool {
    let adds_voter = method == Method::POST && path == "/machines/voters";
    (path.starts_with("/machines") && !adds_voter) || (method == Method::GET && path == "/security/keys")
}

async fn try_routes(host: &Host, foreign: &Path) -> Result<()> {
    let client = Access::of_admin(&host.keys())?.client()?;
    type MayPass = fn(&Method, &str) -> bool;
    let callers: [(&str, Option<String>, u16, MayPass); 6] = [
        ("no token", None, 401, |_, _| false),
        (
            "another cluster's key",
            bearer(&foreign.join("join.token"))?,
            401,
            |_, _| false,
        ),
        (
            "another cluster's admin",
            bearer(&foreign.join("admin.token"))?,
            401,
            |_, _| false,
        ),
        (
            "the worker key",
            bearer(&host.keys().join("worker.token"))?,
            403,
            is_for_workers,
        ),
        (
            "the read-only token",
            bearer(&host.keys().join("read-only.token"))?,
            403,
            only_reads,
        ),
        (
            "the admin token",
            bearer(&host.keys().join("admin.token"))?,
            403,
            |_, path| !path.starts_with("/machines"),
        ),
    ];
    let mut admitted = Vec::new();
    for path in routes()? {
        for (method, prefix) in METHODS.iter().flat_map(|method| [(method, ""), (method, "/v1")]) {
            for (caller, token, refusal, may_pass) in &callers {
                if may_pass(method, &path) || (method == Method::GET && path == "/health") {
                    continue;
                }
                let mut request =
                    client.request(method.clone(), format!("https://{}{prefix}{path}", host.rest()));
                if let Some(token) = token {
                    request = request.bearer_auth(token);
                }
                let response = request.timeout(SOON).send().await?;
                let status = response.status();
                response.bytes().await?;
                if status != *refusal {
                    admitted.push(format!("{method} {prefix}{path} with {caller}: {status}"));
                }
            }
        }
    }
    ensure!(admitted.is_empty(), "{admitted:#?}");
    for (file, path) in [
        ("worker.token", "/machines"),
        ("read-only.token", "/jobs"),
        ("admin.token", "/backup"),
    ] {
        let token = bearer(&host.keys().join(file))?.context("no bearer token")?;
        let request = client.get(format!("https://{}/v1{path}", host.rest()));
        request
            .bearer_auth(token)
            .send()
            .await?
            .error_for_status()
            .context(file)?;
    }
    Ok(())
}

/// Calls each gRPC method without a message, so an admitted call changes nothing.
async fn try_grpc(host: &Host, key_file: &str, may_pass: fn(&str) -> bool) -> Result<()> {
    let path = host.keys().join(key_file).display().to_string();
    let config = Configuration::from_pairs([("security.key-file", path)])?;
    let tls = TlsContext::if_enabled(Endpoint::Internal, &config)?.context("a key gives no TLS")?;
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}:6123", host.address))?.timeout(SOON);
    let mut channel = holdfast_runtime::channel_with(&endpoint, Some(tls));
    for method in grpc_methods()? {
        let request = Request::post(&method).header("content-type", "application/grpc");
        std::future::poll_fn(|context| channel.poll_ready(context)).await?;
        let response = channel.call(request.body(tonic::body::Body::empty())?).await?;
        let status = Status::from_header_map(response.headers());
        let is_refused = status
            .as_ref()
            .is_some_and(|status| status.code() == Code::PermissionDenied);
        ensure!(
            is_refused != may_pass(&method),
            "{method} with {key_file}: {status:?}"
        );
    }
    Ok(())
}

/// An internal port refuses plain text, a client without a certificate, and one with another authority's.
/// The client accepts any server, so the refusal is the server's.
fn try_internal_port(address: &str) -> Result<()> {
    let dial = || {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(SOON))?;
        anyhow::Ok(stream)
    };
    let mut plain = dial()?;
    plain.write_all(HTTP2_PREFACE)?;
    let mut answer = Vec::new();
    let ended = plain.read_to_end(&mut answer).map_err(|error| error.kind());
    ensure!(
        ended != Err(std::io::ErrorKind::WouldBlock),
        "{address} keeps a plain connection"
    );
    ensure!(
        answer.ends_with(INADEQUATE_SECURITY),
        "{address} answers plain text: {answer:?}"
    );

    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let foreign = CertifiedKey::from_der(vec![own.cert.der().clone()], key, &tls::crypto_provider())?;
    for identity in [None, Some(foreign)] {
        let config = tls::client::config(ServerCheck::Nothing, Vec::new(), identity)?;
        let connection = rustls::ClientConnection::new(Arc::new(config), "localhost".try_into()?)?;
        let mut stream = rustls::StreamOwned::new(connection, dial()?);
        // In TLS 1.3, a client learns of the refusal only when it reads.
        let answer = stream.flush().and_then(|()| stream.read_exact(&mut [0]));
        ensure!(
            format!("{answer:?}").contains("AlertReceived"),
            "{address}: {answer:?}"
        );
    }
    Ok(())
}

/// The commands and processes of a machine that has too weak a secret.
fn try_commands(lan: &Lan, member: &Host, stranger: &Host) -> Result<()> {
    let config = lan.write_fixed_config(&[member, stranger], "")?;
    let foreign = stranger.home.join("foreign");
    for secret in [
        foreign.join("join.token"),
        member.keys().join("admin.token"),
        member.keys().join("read-only.token"),
    ] {
        let join = format!("join {} --token-file {}", member.address, secret.display());
        stranger.run(&stranger.setup_arguments(&join))?.expect_code(2)?;
        ensure!(!stranger.keys().exists(), "a refused join has left keys");
    }
    for (role, secret) in [
        ("coordinator", "worker.token"),
        ("coordinator", "admin.token"),
        ("worker", "admin.token"),
        ("worker", "read-only.token"),
    ] {
        let key_file = member.keys().join(secret);
        let start = format!(
            "{role} --config {config} -Dsecurity.key-file={}",
            key_file.display()
        );
        stranger.run(&start)?.expect_code(2)?;
    }
    for role in ["coordinator", "worker"] {
        let start = format!("{role} --config {config} -Dtaskmanager.host={}", stranger.address);
        stranger
            .run(&start)?
            .expect_code(2)?
            .expect_text("security.insecure")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn no_port_or_route_admits_a_missing_or_weaker_credential() -> Result<()> {
    with_lan(&std::env::temp_dir(), "credentials", |lan| {
        let host = Installer { lan, commands: 0 }.init()?;
        let stranger = lan.add_host()?;
        stranger.run("key create foreign")?.expect_code(0)?;

        let ports = listening_ports(&host)?;
        ensure!(
            ports == BTreeSet::from([6121, 6123, 8081]),
            "this test does not try all of {ports:?}"
        );
        for port in [6121, 6123] {
            try_internal_port(&format!("{}:{port}", host.address))?;
        }
        let plain = Rest::new()?;
        plain.call_at(&host.rest(), &Call::get("/health"), SOON)?.ok()?;
        let admin = format!("Bearer {}", bearer(&host.keys().join("admin.token"))?.unwrap());
        for path in ["/", "/metrics", "/v1/jobs", "/v1/backup"] {
            let reply = plain.call_at(
                &host.rest(),
                &Call::get(path).header("authorization", &admin),
                SOON,
            )?;
            ensure!(reply.status.is_client_error(), "plain {path}: {}", reply.status);
        }
        lan.cluster.rest().runtime().block_on(async {
            try_routes(&host, &stranger.home.join("foreign")).await?;
            try_grpc(&host, "join.token", |_| true).await?;
            try_grpc(&host, "worker.token", |method| {
                SERVICES_OF_WORKERS
                    .iter()
                    .any(|service| method.starts_with(service))
            })
            .await
        })?;
        try_commands(lan, &host, &stranger)?;
        lan.check_members(&[&host], &[&host])
    })
}
