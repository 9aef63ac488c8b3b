//! The fault harness's S3 server, `jepsen objd`. It keeps its objects in memory, logs each request, and can delay them.

use anyhow::{Context, Result};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use test_kit::cluster::Options;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, SOON};
use test_kit::{ports, s3};

const BUCKET: &str = "bench";

/// It ends when it is dropped, or with this program.
pub struct ObjectServer {
    child: Child,
    address: String,
    log: PathBuf,
    rest: Rest,
}

impl ObjectServer {
    /// Runs the `jepsen` beside this program, with its log in `dir`.
    pub fn start(dir: &Path) -> Result<Self> {
        let program = std::env::current_exe()?.with_file_name("jepsen");
        let port = ports::free_port()?;
        let address = format!("127.0.0.1:{port}");
        let log = dir.join(format!("requests-{port}.jsonl"));
        let rest = Rest::new()?;
        let child = Command::new(&program)
            .args(["objd", "--listen", &address, "--log"])
            .arg(&log)
            .stdin(Stdio::piped())
            .spawn()
            .with_context(|| format!("cannot start {}: build it with `-p jepsen`", program.display()))?;
        let server = Self {
            child,
            address,
            log,
            rest,
        };
        wait::until("the object server", SOON, || server.objects().map(Some))?;
        Ok(server)
    }

    /// A cluster whose snapshot storage is here.
    pub fn as_storage(&self, options: Options) -> Options {
        s3::storage_at(options, &self.address, BUCKET)
    }

    pub fn bucket(&self) -> s3::Bucket {
        s3::Bucket {
            name: BUCKET.to_owned(),
            address: self.address.clone(),
        }
    }

    /// The lines of a configuration that reach it, each after a line break.
    pub fn settings(&self) -> String {
        let address = &self.address;
        format!(
            "\ns3.endpoint: http://{address}\ns3.access-key: test\ns3.secret-key: test\ns3.path.style.access: true"
        )
    }

    pub fn url(prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// Copies the files of a directory below a prefix.
    pub fn upload(&self, directory: &Path, prefix: &str) -> Result<()> {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let path = format!("/{BUCKET}/{prefix}/{}", entry.file_name().display());
            let call = Call::new("PUT".parse()?, path).body(std::fs::read(entry.path())?);
            self.rest.call_at(&self.address, &call, wait::LATER)?.ok()?;
        }
        Ok(())
    }

    /// Delays all further requests.
    pub fn delay(&self, delay_ms: u32) -> Result<()> {
        let mut input = self
            .child
            .stdin
            .as_ref()
            .context("the object server has no input")?;
        Ok(writeln!(input, "fault slow 1000 {delay_ms}")?)
    }

    /// The requests that it has answered.
    pub fn requests(&self) -> Result<u64> {
        Ok(std::fs::read_to_string(&self.log)?.lines().count() as u64)
    }

    /// The objects that it has. This request is neither logged nor delayed.
    pub fn objects(&self) -> Result<usize> {
        let call = Call::get(format!("/{BUCKET}?everything-below="));
        let listing = self.rest.call_at(&self.address, &call, SOON)?.ok()?;
        Ok(listing.text().lines().count())
    }
}

impl Drop for ObjectServer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
