//! A secure cluster works through failures and renewals, and rejects a client that lacks a certificate or a token.

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options};
use test_kit::output::{check_numbers_job, visible_lines};
use test_kit::script::Numbers;
use test_kit::wait::{self, LATER, SOON};

const CERTIFICATES: &str = "conf/certificates";

/// A cluster of `up --secure` with two workers of one slot each.
struct Secure(Cluster);

impl Secure {
    fn start(name: &str, options: Options) -> Result<Self> {
        let cluster = Cluster::prepare(&std::env::temp_dir(), name, options)?;
        let up = "up --secure --detach --workers 2 --slots 1 --config holdfast.yaml";
        cluster
            .cli(&Vec::from_iter(up.split(' ')))?
            .expect_code(0)?
            .expect_text("REST https://")?;
        Ok(Self(cluster))
    }

    fn path(&self, name: &str) -> String {
        self.0.dir().join(CERTIFICATES).join(name).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    fn json(&self, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.0.cli(&[command, "-o", "json"])?.expect_code(0)?.stdout,
        )?)
    }

    /// An address of the leader or of a follower.
    fn address(&self, kind: &str, leads: bool) -> Result<String> {
        let view = self.json("status")?;
        let mut all = view["coordinators"].as_array().into_iter().flatten();
        let found = all.find(|one| (one["id"] == view["leader"]) == leads);
        Ok(found
            .and_then(|one| one[kind].as_str())
            .context("no such coordinator")?
            .to_owned())
    }

    fn wait_all_log(&self, text: &str) -> Result<()> {
        for log in self
            .0
            .file()?
            .processes
            .into_iter()
            .filter_map(|process| process.log)
        {
            wait::until_true(format!("'{text}' in {}", log.display()), SOON, || {
                Ok(std::fs::read_to_string(&log)?.contains(text))
            })?;
        }
        Ok(())
    }

    fn submit(&self, name: &str, seconds: u64) -> Result<Numbers> {
        let job = Numbers {
            rows: seconds * 2000,
            rate: 2000,
            ..Numbers::lasting(seconds, &self.0.out(name)).set("pipeline.name", name)
        };
        std::fs::write(self.0.home().join("job.sql"), job.sql())?;
        self.0.cli(&["run", "--detach", "job.sql"])?.expect_code(0)?;
        Ok(job)
    }

    /// A command from another machine.
    fn remote(&self, rest: &str, variables: &[(&str, &str)], args: &[&str]) -> Result<Said> {
        let mut command = Command::new(binary::holdfast()?);
        command
            .args(args)
            .args(["--rest", rest])
            .current_dir(self.0.home());
        command.env_clear().envs(variables.iter().copied());
        binary::run_command(command, args.join(" "), LATER)
    }

    /// Sends a request over TLS, and returns the connection.
    fn send(&self, door: &str, address: &str, pem: Option<&str>, request: &str) -> Result<impl Read + use<>> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(
            self.path(&format!("{door}-ca.pem")),
        )?)?;
        let builder = rustls::ClientConfig::builder_with_provider(holdfast_runtime::tls::crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match pem.map(str::as_bytes) {
            Some(pem) => builder.with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(pem)?],
                PrivateKeyDer::from_pem_slice(pem)?,
            )?,
            None => builder.with_no_client_auth(),
        };
        let tls = rustls::ClientConnection::new(Arc::new(config), "localhost".try_into()?)?;
        let mut stream = rustls::StreamOwned::new(tls, dial(address)?);
        stream.write_all(request.as_bytes())?;
        Ok(stream)
    }

    /// The start of a response whose body need not be text.
    fn ask_start(&self, address: &str, line: &str, token: &str) -> Result<String> {
        let request = format!(
            "{line} HTTP/1.1\r\nconnection: close\r\nauthorization: Bearer {}\r\n\r\n",
            token.trim()
        );
        let mut response = Vec::new();
        self.send("rest", address, None, &request)?
            .read_to_end(&mut response)?;
        Ok(String::from_utf8_lossy(&response).chars().take(20).collect())
    }

    fn ask(&self, address: &str, line: &str, token: Option<&str>) -> Result<String> {
        let header = token.map(|token| format!("authorization: Bearer {}\r\n", token.trim()));
        let request = format!(
            "{line} HTTP/1.1\r\nconnection: close\r\n{}\r\n",
            header.unwrap_or_default()
        );
        Ok(std::io::read_to_string(
            self.send("rest", address, None, &request)?,
        )?)
    }
}

impl Drop for Secure {
    fn drop(&mut self) {
        self.0.cli(&["down"]).ok();
    }
}

fn dial(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(SOON))?;
    Ok(stream)
}

fn wait_exact(job: &Numbers) -> Result<()> {
    wait::until("every row once", LATER, || check_numbers_job(job).map(Some))
}

/// A certificate with its key, signed in the name of a door's authority.
fn issue(door: &str, signer: &str, until_year: i32) -> Result<String> {
    let mut authority = CertificateParams::default();
    authority
        .distinguished_name
        .push(DnType::CommonName, format!("Holdfast {door} authority"));
    let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
    params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
    let certificate = params.signed_by(&key, &Issuer::new(authority, KeyPair::from_pem(signer)?))?;
    Ok(certificate.pem() + &key.serialize_pem())
}

#[test]
fn a_follower_with_a_wrong_rest_address_of_the_leader_answers_through_the_rpc_port() -> Result<()> {
    let mut secure = Secure(Cluster::prepare(
        &std::env::temp_dir(),
        "secure-tunnel",
        Options::relaxed(),
    )?);
    let up = "up --secure --detach --no-restart --workers 1 --config holdfast.yaml";
    secure.0.cli(&Vec::from_iter(up.split(' ')))?.expect_code(0)?;
    let rpc = Some(secure.address("rpc", false)?);
    let follower = secure
        .0
        .coordinators()?
        .into_iter()
        .find(|one| one.rpc == rpc)
        .unwrap();
    let own = follower.rest.clone().context("no REST address")?;
    let mut command_line = secure.0.command_line(&follower)?;
    let setting = format!("-Dhigh-availability.raft.rest-peers=1@{own},2@{own},3@{own}");
    command_line.args.push(setting);
    secure.0.kill_9(&follower)?;
    secure.0.start_by_hand(&command_line)?;
    let token = secure.read("change.token");
    for request in ["GET /jobs", "GET /backup"] {
        wait::until_true(request, SOON, || {
            Ok(secure.ask_start(&own, request, &token)?.contains("200 OK"))
        })?;
    }
    Ok(())
}

#[test]
fn a_keyed_job_runs_through_a_renewal_and_a_leader_kill() -> Result<()> {
    let secure = Secure::start("secure-job", Options::relaxed())?;
    let cluster = &secure.0;
    cluster
        .cli(&["status"])?
        .expect_text("internal certificate valid until")?;
    let job = secure.submit("first", 8)?;
    wait::until_true("output", LATER, || Ok(!visible_lines(&job.raw)?.is_empty()))?;

    let expired = issue("internal", &secure.read("internal-ca.key"), 2001)?;
    std::fs::write(secure.path("internal.pem"), expired)?;
    secure.wait_all_log("to 2001-01-01")?;
    // A process that starts now waits for the renewal.
    let worker = cluster.workers()?.remove(0);
    cluster.kill_9(&worker)?;
    let log = worker.log.context("no log")?;
    wait::until_true("a worker that waits", LATER, || {
        Ok(std::fs::read_to_string(&log)?.contains("waiting for a valid file"))
    })?;
    binary::run(
        &cluster.dir(),
        &["certificates", CERTIFICATES, "--days", "3"],
        SOON,
    )?
    .expect_code(0)?;
    let warning = "'security.ssl.internal.keystore' expires at";
    secure.wait_all_log(warning)?;
    cluster.cli(&["status"])?.expect_text(warning)?;
    wait::until_true("a problem that names the workers", LATER, || {
        let token = secure.read("look.token");
        let problems = secure.ask(&secure.address("rest", true)?, "GET /problems", Some(&token))?;
        Ok(problems.contains("worker worker-1, worker worker-2, the certificate"))
    })?;

    let rpc = Some(secure.address("rpc", true)?);
    let leader = cluster
        .coordinators()?
        .into_iter()
        .find(|one| one.rpc == rpc)
        .unwrap();
    cluster.kill_9(&leader)?;
    wait_exact(&job)?;
    wait::until_true("a follower that noticed the closed port", SOON, || {
        let mut logs = cluster
            .coordinators()?
            .into_iter()
            .filter_map(|one| std::fs::read_to_string(one.log?).ok());
        Ok(logs.any(|log| log.contains("the leader's process is gone")))
    })?;
    // Its data connections are made with the new certificate.
    wait_exact(&secure.submit("second", 1)?)
}

#[test]
fn each_port_admits_only_a_good_certificate_even_among_a_thousand_handshakes() -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let options = Options::relaxed().set("security.ssl.rest.authentication-enabled", "true");
    let secure = Secure::start("secure-ports", options)?;
    let data = secure.json("status")?["workers"][0]["data_addr"]
        .as_str()
        .unwrap()
        .to_owned();
    let http = "GET /health HTTP/1.1\r\n\r\n";
    let mut open = Vec::new();
    for (door, address, of_other_door, request) in [
        (
            "internal",
            secure.address("rpc", true)?,
            "client.pem",
            "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        ),
        ("internal", data, "rest.pem", http),
        ("rest", secure.address("rest", true)?, "internal.pem", http),
    ] {
        for _ in 0..1000 {
            let mut half = dial(&address)?;
            half.write_all(&[22, 3, 1, 2, 0, 1])?;
            open.push(half);
        }
        let knock =
            |pem: Option<&str>| anyhow::Ok(secure.send(door, &address, pem, request)?.read_exact(&mut [0])?);
        let signer = secure.read(&format!("{door}-ca.key"));
        knock(Some(&issue(door, &signer, 2999)?)).context(address.clone())?;
        for (pem, alert) in [
            (None, "CertificateRequired"),
            (Some(secure.read(of_other_door)), "UnknownCA"),
            (
                Some(issue(door, &KeyPair::generate()?.serialize_pem(), 2999)?),
                "DecryptError",
            ),
            (Some(issue(door, &signer, 2001)?), "CertificateExpired"),
        ] {
            let answer = format!("{:?}", knock(pem.as_deref()));
            ensure!(answer.contains(alert), "{address}: {answer} instead of {alert}");
        }
        let mut plain = dial(&address)?;
        plain.write_all(request.as_bytes())?;
        let answer = std::io::read_to_string(plain)?;
        // An internal port ends with HTTP/2's error code INADEQUATE_SECURITY.
        let refusal = if door == "rest" {
            "use https://"
        } else {
            "\0\0\0\x0c"
        };
        ensure!(answer.contains(refusal), "{address}: {answer:?}");
    }
    wait_exact(&secure.submit("meanwhile", 1)?)?;
    let follower = format!("https://{}", secure.address("rest", false)?);
    secure
        .remote(
            &follower,
            &[("HOLDFAST_CLIENT_CONFIG", &secure.path("client.yaml"))],
            &["jobs"],
        )?
        .expect_code(0)?;
    for mut half in open {
        let end = half.read(&mut [0]).map_err(|error| error.kind());
        ensure!(
            matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)),
            "half a handshake is kept: {end:?}"
        );
    }
    Ok(())
}

#[test]
fn tokens_decide_who_looks_and_who_changes() -> Result<()> {
    let secure = Secure::start("secure-tokens", Options::relaxed())?;
    let (follower, look) = (secure.address("rest", false)?, secure.read("look.token"));
    let led = format!("\"answered_by\":{}", secure.json("status")?["leader"]);
    wait::until_true("the leader's view from a follower", SOON, || {
        Ok(secure.ask(&follower, "GET /cluster", Some(&look))?.contains(&led))
    })?;
    for (line, token, expected) in [
        ("GET /health", None, "200 OK"),
        ("GET /metrics", None, "401 Unauthorized"),
        ("POST /v1/jobs", None, "401 Unauthorized"),
        ("GET /jobs", Some("0123456789abcdef"), "401 Unauthorized"),
        ("GET /jobs", Some(&look), "200 OK"),
        (
            "GET /metrics",
            Some(&look),
            "expiry_timestamp_seconds{certificate=\"rest\"}",
        ),
        ("GET /v1/jobs/1/result", Some(&look), "403 Forbidden"),
        ("PUT /kv/a", Some(&look), "403 Forbidden"),
    ] {
        let answer = secure.ask(&follower, line, token)?;
        ensure!(answer.contains(expected), "{line}: {answer}");
    }

    let home = secure.0.home();
    std::fs::write(home.join("query.sql"), "SELECT 'hold' || 'ing';")?;
    std::fs::write(
        home.join("trust.yaml"),
        format!("security.ssl.rest.truststore: {}", secure.path("rest-ca.pem")),
    )?;
    let query = |variable, value: &str| {
        let variables = [("HOLDFAST_CLIENT_CONFIG", "trust.yaml"), (variable, value)];
        secure.remote(
            &format!("https://{follower}"),
            &variables,
            &["sql", "-f", "query.sql"],
        )
    };
    query("HOLDFAST_TOKEN", "")?
        .expect_code(1)?
        .expect_text("needs a token")?;
    query("HOLDFAST_TOKEN", &look)?
        .expect_code(1)?
        .expect_text("is read-only")?;
    ensure!(secure.json("jobs")?["jobs"] == serde_json::json!([]));
    query("HOLDFAST_TOKEN_FILE", &secure.path("change.token"))?
        .expect_code(0)?
        .expect_text("holding")?;
    secure
        .remote(&follower, &[], &["jobs"])?
        .expect_text("use https://")?;

    std::fs::write(secure.path("look.token"), "")?;
    wait::until_true("the end of a withdrawn token", SOON, || {
        Ok(secure
            .ask(&follower, "GET /config", Some(&look))?
            .contains("401 Unauthorized"))
    })
}
