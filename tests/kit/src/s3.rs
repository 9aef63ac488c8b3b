//! Buckets on S3 servers, which the tests of a program share.
//!
//! `MINIO_PROGRAM` names the program `minio`, which checks signatures. `HOLDFAST_S3_SERVER` names `moto_server`, which accepts
//! any credentials.

use crate::cluster::Options;
use crate::daemon::{Daemon, SharedServer};
use crate::rest::{Call, Reply};
use crate::store::{Store, encode, encode_path, request, unique_name, xml_sizes};
use crate::wait::{self, LATER, SOON};
use anyhow::{Context, Result};
use reqwest::Method;
use ring::{digest, hmac};
use std::collections::BTreeMap;
use std::process::Command;
use tempfile::TempDir;

/// The access key that both servers accept.
pub const ACCESS_KEY: &str = "test";
/// Its secret key.
pub const SECRET_KEY: &str = "open-sesame";
/// The region of all buckets.
pub const REGION: &str = "us-east-1";

/// A bucket of one test.
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// Its server, as `host:port`.
    pub address: String,
}

type Server = (u16, Daemon, TempDir);

fn start_server(variable: &str, configure: fn(&mut Command, u16)) -> Result<Server> {
    let program = std::env::var_os(variable).with_context(|| format!("{variable} names no S3 server"))?;
    let home = tempfile::Builder::new().prefix("holdfast-s3-").tempdir()?;
    let port = crate::ports::free_port()?;
    let mut command = Command::new(program);
    configure(command.current_dir(&home), port);
    let mut daemon = Daemon::start(command, home.path().join("log"))?.owning(home.path())?;
    daemon.wait_listening(port)?;
    Ok((port, daemon, home))
}

fn configure_moto(command: &mut Command, port: u16) {
    command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
}

fn configure_minio(command: &mut Command, port: u16) {
    command
        .args(["server", "--quiet", "--certs-dir", "certs", "--address"])
        .args([format!("127.0.0.1:{port}").as_str(), "data"])
        .envs([
            ("MINIO_ROOT_USER", ACCESS_KEY),
            ("MINIO_ROOT_PASSWORD", SECRET_KEY),
        ])
        // It asks for no newer release, and serves no console.
        .envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]);
}

fn settings_at(address: &str) -> Vec<(String, String)> {
    let endpoint = format!("http://{address}");
    let settings = [
        ("s3.endpoint", endpoint.as_str()),
        ("s3.access-key", ACCESS_KEY),
        ("s3.secret-key", SECRET_KEY),
        ("s3.path.style.access", "true"),
    ];
    Vec::from(settings.map(|(key, value)| (key.to_owned(), value.to_owned())))
}

/// A cluster whose snapshot storage is a bucket on the server at `host:port`.
#[must_use]
pub fn storage_at(options: Options, address: &str, bucket: &str) -> Options {
    let bucket = Bucket {
        name: bucket.to_owned(),
        address: address.to_owned(),
    };
    bucket.as_storage(options)
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

impl Bucket {
    /// Creates an empty bucket on moto.
    pub fn new() -> Result<Self> {
        static SERVER: SharedServer<Server> = SharedServer::new();
        Self::create(SERVER.get(|| start_server("HOLDFAST_S3_SERVER", configure_moto))?)
    }

    /// Creates an empty bucket on MinIO.
    pub fn on_minio() -> Result<Self> {
        static SERVER: SharedServer<Server> = SharedServer::new();
        Self::create(SERVER.get(|| start_server("MINIO_PROGRAM", configure_minio))?)
    }

    fn create((port, ..): &Server) -> Result<Self> {
        let bucket = Self {
            name: unique_name(),
            address: format!("127.0.0.1:{port}"),
        };
        // MinIO listens before it serves.
        wait::until("a new bucket", LATER, || {
            bucket.call(Method::PUT, "", "", b"").map(Some)
        })?;
        Ok(bucket)
    }

    /// Sends a request with Signature Version 4. `query` is encoded and sorted, and an empty `name` means the bucket.
    pub fn call(&self, method: Method, name: &str, query: &str, body: &[u8]) -> Result<Reply> {
        let path = encode_path(format!("/{}/{name}", self.name).trim_end_matches('/'));
        let time = chrono::Utc::now().format("%Y%m%dT%H%M%SZ").to_string();
        let scope = format!("{}/{REGION}/s3/aws4_request", &time[..8]);
        let sha256 = |bytes: &[u8]| hex(digest::digest(&digest::SHA256, bytes).as_ref());
        let content = sha256(body);
        let signed = "host;x-amz-content-sha256;x-amz-date";
        let headers = format!(
            "host:{}\nx-amz-content-sha256:{content}\nx-amz-date:{time}\n",
            self.address
        );
        let canonical = format!("{method}\n{path}\n{query}\n{headers}\n{signed}\n{content}");
        let text = format!(
            "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
            sha256(canonical.as_bytes())
        );
        let mut key = format!("AWS4{SECRET_KEY}").into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes());
            key = tag.as_ref().to_vec();
        }
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={signed}, Signature={}",
            hex(&key)
        );
        let call = Call::new(method, format!("{path}?{query}").trim_end_matches('?'))
            .header("authorization", &authorization)
            .header("x-amz-content-sha256", &content)
            .header("x-amz-date", &time)
            .header("content-type", "application/octet-stream")
            .header("content-length", &body.len().to_string())
            .body(body.to_vec());
        request(&self.address, &call)
    }

    /// Reads; moto sometimes stumbles over what others write at the same time.
    fn read(&self, name: &str, query: &str) -> Result<Reply> {
        wait::until(format!("GET {name}?{query}"), SOON, || {
            self.call(Method::GET, name, query, b"").map(Some)
        })
    }
}

/// A MinIO server that no other test uses, so that its uploads can be damaged.
pub struct OwnMinio {
    /// Its only bucket.
    pub bucket: Bucket,
    server: Server,
}

impl OwnMinio {
    /// Starts the server.
    pub fn start() -> Result<Self> {
        let server = start_server("MINIO_PROGRAM", configure_minio)?;
        let bucket = Bucket::create(&server)?;
        Ok(Self { bucket, server })
    }

    /// Leaves all incomplete uploads as MinIO does if their client disconnects while it completes them: without the files that
    /// match `pattern`. `part.*.meta` are the records of their parts, and `xl.meta` is their own.
    pub fn destroy_uploads(&self, pattern: &str) -> Result<()> {
        let mut find = Command::new("find");
        find.arg(self.server.2.path().join("data/.minio.sys/multipart"));
        // It fails whenever an upload ends meanwhile.
        find.args(["-name", pattern, "-delete"]).output()?;
        Ok(())
    }
}

impl Store for Bucket {
    fn url(&self, name: &str) -> String {
        format!("s3://{}/{name}", self.name)
    }

    fn settings(&self) -> Vec<(String, String)> {
        settings_at(&self.address)
    }

    fn sizes(&self, prefix: &str) -> Result<BTreeMap<String, u64>> {
        let mut sizes: BTreeMap<String, u64> = BTreeMap::new();
        loop {
            let after = sizes
                .last_key_value()
                .map(|(name, _)| format!("&start-after={}", encode(name)))
                .unwrap_or_default();
            let page = self.read("", &format!("list-type=2&prefix={}{after}", encode(prefix)))?;
            let found = xml_sizes(&page.text(), "Key", "Size")?;
            if found.is_empty() {
                return Ok(sizes);
            }
            sizes.extend(found);
        }
    }

    fn get(&self, name: &str) -> Result<Vec<u8>> {
        Ok(self.read(name, "")?.body.to_vec())
    }

    fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        self.call(Method::PUT, name, "", content).map(drop)
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.call(Method::DELETE, name, "", b"").map(drop)
    }
}
