//! A real HDFS on loopback: Hadoop's `MiniDFSCluster` with two NameNodes in one JVM.
//! It has one DataNode, or those of [`datanodes`].
//!
//! `HDFS_LIBS` names the folder with its jars. Hadoop's own client reads and writes for the tests.

use crate::daemon::SharedServer;
use crate::kafka::QUICK_JVM;
use crate::kdc::{Kdc, LONG_LIFETIME};
use crate::program::Program;
use crate::store::{Store, unique_name};
use anyhow::{Context, Result, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

/// The name under which clients find the active NameNode: `hdfs://mini/`.
pub const NAMESERVICE: &str = "mini";

/// The settings for a server with several DataNodes and HDFS's default replication.
#[must_use]
pub fn datanodes(count: &str) -> [(&str, &str); 2] {
    [("test.datanodes", count), ("dfs.replication", "3")]
}

/// The server. Dropping it and its directories ends it and removes its files.
///
/// Its superuser is `hdfs`, so permissions apply to every other client.
#[derive(Clone)]
pub struct HdfsServer {
    program: Arc<Mutex<Program>>,
    home: Arc<TempDir>,
}

fn write_site_files(directory: &Path, settings: &BTreeMap<String, String>) -> Result<()> {
    std::fs::create_dir(directory)?;
    for (file, is_hdfs) in [("core-site.xml", false), ("hdfs-site.xml", true)] {
        let properties = settings
            .iter()
            .filter(|(key, _)| key.starts_with("dfs.") == is_hdfs)
            .map(|(key, value)| format!("<property><name>{key}</name><value>{value}</value></property>\n"));
        let properties = Vec::from_iter(properties).concat();
        std::fs::write(
            directory.join(file),
            format!("<configuration>\n{properties}</configuration>\n"),
        )?;
    }
    Ok(())
}

impl HdfsServer {
    /// A new server without Kerberos. `settings` are Hadoop's, for the server and its clients.
    pub fn start(settings: &[(&str, &str)]) -> Result<Self> {
        let mut java = Command::new("java");
        java.env("HADOOP_USER_NAME", "hdfs");
        Self::launch(java, settings)
    }

    /// A new server that accepts only the realm's tickets and its own delegation tokens. It adds the principal `hdfs/localhost`.
    pub fn secured(kdc: &Kdc, settings: &[(&str, &str)]) -> Result<Self> {
        let login = kdc.add("hdfs/localhost", LONG_LIFETIME)?;
        let keytab = login.keytab.display().to_string();
        let mut java = Command::new("java");
        java.args(kdc.jvm_options());
        let security = [
            ("hadoop.security.authentication", "kerberos"),
            ("dfs.namenode.kerberos.principal", login.principal.as_str()),
            ("dfs.datanode.kerberos.principal", login.principal.as_str()),
            ("dfs.namenode.keytab.file", keytab.as_str()),
            ("dfs.datanode.keytab.file", keytab.as_str()),
            ("dfs.block.access.token.enable", "true"),
            ("dfs.data.transfer.protection", "authentication"),
        ];
        Self::launch(java, &[&security[..], settings].concat())
    }

    fn launch(mut java: Command, settings: &[(&str, &str)]) -> Result<Self> {
        let libs = std::env::var_os("HDFS_LIBS");
        let libs = std::path::absolute(libs.context("set HDFS_LIBS, or run .ci/suite platforms")?)?;
        let dir = tempfile::Builder::new().prefix("holdfast-hdfs-").tempdir()?;
        let home = dir.path();
        let port = crate::ports::free_ports(2)?;
        let namenodes = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let mut all = BTreeMap::from([
            ("fs.defaultFS".to_owned(), format!("hdfs://{NAMESERVICE}")),
            ("dfs.nameservices".to_owned(), NAMESERVICE.to_owned()),
            (format!("dfs.ha.namenodes.{NAMESERVICE}"), "nn1,nn2".to_owned()),
            (
                format!("dfs.namenode.rpc-address.{NAMESERVICE}.nn1"),
                namenodes[0].clone(),
            ),
            (
                format!("dfs.namenode.rpc-address.{NAMESERVICE}.nn2"),
                namenodes[1].clone(),
            ),
            (
                format!("dfs.client.failover.proxy.provider.{NAMESERVICE}"),
                "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider".to_owned(),
            ),
            ("dfs.replication".to_owned(), "1".to_owned()),
            // Small, so that tests cross blocks.
            ("dfs.blocksize".to_owned(), (4 << 20).to_string()),
        ]);
        all.extend(
            settings
                .iter()
                .map(|&(key, value)| (key.to_owned(), value.to_owned())),
        );
        write_site_files(&home.join("conf"), &all)?;
        // With this file the JVM asks no name server.
        let machine = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
        std::fs::write(home.join("hosts"), format!("127.0.0.1 localhost {machine}"))?;
        std::fs::write(home.join("MiniHdfs.java"), include_str!("MiniHdfs.java"))?;
        java.args(QUICK_JVM)
            // The warning of a locked file of performance data would go to the standard output.
            .arg("-XX:-UsePerfData")
            .arg("--add-opens=java.base/java.lang=ALL-UNNAMED")
            .arg(format!("-Djdk.net.hosts.file={}/hosts", home.display()))
            .arg(format!("-Djava.io.tmpdir={}", home.display()))
            .arg("-Dorg.slf4j.simpleLogger.showDateTime=true")
            .args(["-cp", &format!("{}/conf:{}/*", home.display(), libs.display())])
            .args(["MiniHdfs.java", NAMESERVICE, &port.to_string()])
            .current_dir(home);
        let program = Program::start(&mut java, home.join("log"))?;
        let server = Self {
            program: Arc::new(Mutex::new(program)),
            home: Arc::new(dir),
        };
        server
            .active()
            .with_context(|| holdfast_local::logs::tail(&server.home.path().join("log"), 60))?;
        Ok(server)
    }

    fn ask(&self, words: &[&str]) -> Result<Vec<String>> {
        let answer: Result<Vec<String>, String> = self.program.lock().ask(&words.join("\t"))?;
        answer.map_err(|error| anyhow!("HDFS failed to {}: {error}", words[0]))
    }

    /// Its whole log.
    pub fn log_text(&self) -> Result<String> {
        let bytes = std::fs::read(self.home.path().join("log"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The directory for `HADOOP_CONF_DIR`.
    #[must_use]
    pub fn conf_dir(&self) -> PathBuf {
        self.home.path().join("conf")
    }

    /// Creates an empty directory in which everybody may write.
    pub fn directory(&self) -> Result<HdfsDirectory> {
        let path = format!("/{}", unique_name());
        self.create_directory(&path, "hdfs", "777")?;
        let server = self.clone();
        Ok(HdfsDirectory { path, server })
    }

    /// Creates a directory if it is missing, and sets its owner and its octal mode.
    pub fn create_directory(&self, path: &str, owner: &str, mode: &str) -> Result<()> {
        self.ask(&["mkdir", path, owner, mode]).map(drop)
    }

    /// The index of the NameNode that is active, or was so last. It is 0 at the start.
    pub fn active(&self) -> Result<usize> {
        Ok(self.ask(&["active"])?.concat().parse()?)
    }

    /// Makes the active NameNode a standby. Until [`Self::failover`], both refuse every client, the tests' own too.
    pub fn demote(&self) -> Result<()> {
        self.ask(&["demote"]).map(drop)
    }

    /// Makes the other NameNode the active one, as `hdfs haadmin -failover` does.
    pub fn failover(&self) -> Result<()> {
        self.ask(&["failover"]).map(drop)
    }

    /// Stops the active NameNode with its connections, makes the other one active, and starts the first again as a standby.
    pub fn crash_namenode(&self) -> Result<()> {
        self.ask(&["crash"]).map(drop)
    }

    /// Stops the DataNode that has run longest. The NameNode hands it out for ten more minutes.
    pub fn stop_datanode(&self) -> Result<()> {
        self.ask(&["stop-datanode"]).map(drop)
    }

    /// Starts the stopped DataNodes again, with their blocks and ports.
    pub fn restart_datanodes(&self) -> Result<()> {
        self.ask(&["restart-datanodes"]).map(drop)
    }

    /// The number of blocks of which the NameNode knows too few replicas, such as those written without a stopped DataNode.
    pub fn under_replicated_blocks(&self) -> Result<u64> {
        Ok(self.ask(&["under-replicated"])?.concat().parse()?)
    }

    /// The number of replicas that the file at an absolute path is to have.
    pub fn replication(&self, path: &str) -> Result<u32> {
        Ok(self.ask(&["replication", path])?.concat().parse()?)
    }

    /// Enters or leaves safe mode, in which the active NameNode refuses every change.
    pub fn set_safe_mode(&self, is_on: bool) -> Result<()> {
        self.ask(&["safemode", &is_on.to_string()]).map(drop)
    }
}

/// A directory of one test.
pub struct HdfsDirectory {
    /// Its absolute path.
    pub path: String,
    /// Its server.
    pub server: HdfsServer,
}

impl HdfsDirectory {
    /// Creates an empty directory on the server that the tests of this program share.
    /// A test that disturbs a server starts its own.
    pub fn new() -> Result<Self> {
        static SERVER: SharedServer<HdfsServer> = SharedServer::new();
        SERVER.get(|| HdfsServer::start(&[]))?.directory()
    }

    fn path_of(&self, name: &str) -> String {
        format!("{}/{name}", self.path)
    }
}

impl Store for HdfsDirectory {
    fn url(&self, name: &str) -> String {
        format!("hdfs://{NAMESERVICE}{}", self.path_of(name))
    }

    fn settings(&self) -> Vec<(String, String)> {
        let directory = self.server.conf_dir().display().to_string();
        vec![("env.hadoop.conf.dir".to_owned(), directory)]
    }

    fn sizes(&self, prefix: &str) -> Result<BTreeMap<String, u64>> {
        let directory = prefix.rsplit_once('/').map_or("", |(directory, _)| directory);
        let mut sizes = BTreeMap::new();
        for entry in self.server.ask(&["list", &self.path_of(directory)])? {
            let (size, path) = entry.split_once(' ').context("a listed file has no size")?;
            let name = &path[self.path.len() + 1..];
            if name.starts_with(prefix) {
                sizes.insert(name.to_owned(), size.parse()?);
            }
        }
        Ok(sizes)
    }

    fn get(&self, name: &str) -> Result<Vec<u8>> {
        let content = self.server.ask(&["get", &self.path_of(name)])?;
        Ok(BASE64_STANDARD.decode(content.concat())?)
    }

    fn put(&self, name: &str, content: &[u8]) -> Result<()> {
        let content = BASE64_STANDARD.encode(content);
        self.server.ask(&["put", &self.path_of(name), &content]).map(drop)
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.server.ask(&["delete", &self.path_of(name)]).map(drop)
    }
}
