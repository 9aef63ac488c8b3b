//! The check of snapshot storage. A child process runs it, as the user and with the environment that the servers will have.
//!
//! The child writes an object, and deletes it when its standard input ends. So the object also goes if the command is killed.

use super::home::{MachineHome, PACKAGE_CONFIG_DIR, SERVICE_USER, find_user};
use crate::args::ProbeStorageArgs;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_common::clock::Random;
use holdfast_common::config::{Configuration, options};
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use holdfast_local::random::SystemRandom;
use holdfast_rest::model::JOIN_PROBE_PREFIX;
use holdfast_storage::SnapshotStore;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const STORAGE_TIMEOUT: Duration = Duration::from_secs(60);
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// An object in snapshot storage that exists until this value is dropped.
pub(super) struct StorageProbeObject {
    pub(super) name: String,
    child: Child,
}

impl StorageProbeObject {
    /// Tries every request that snapshot storage needs, and writes the object.
    pub(super) async fn write(home: &MachineHome, config: &Configuration) -> Result<Self, CliError> {
        let url = config.get(&options::CHECKPOINT_DIR)?;
        let binary = std::env::current_exe().io_context(|| "failed to find the path of this executable")?;
        let mut command = Command::new(binary);
        command.arg("probe-storage").process_group(0);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut remedy = "Check the location, its permissions and this machine's credentials".to_owned();
        if *home == MachineHome::Package {
            let file = Path::new(PACKAGE_CONFIG_DIR).join("environment");
            command
                .args(["--user", SERVICE_USER])
                .current_dir("/")
                .env_clear();
            command
                .env("PATH", SERVICE_PATH)
                .env("USER", SERVICE_USER)
                .env("HOME", home.data_dir());
            command.envs(variables(&std::fs::read_to_string(&file).unwrap_or_default()));
            remedy += &format!(
                ": the services run as the user {SERVICE_USER}, with the variables of {} and not those of this shell",
                file.display()
            );
        }
        let failed = || "failed to run the check of snapshot storage";
        let mut child = command.spawn().io_context(failed)?;
        let name = format!("{JOIN_PROBE_PREFIX}{:016x}", SystemRandom.next_u64());
        let order = serde_json::to_string(&(&name, config.to_pairs())).map_err(CliError::failed)? + "\n";
        let (Some(input), Some(output)) = (child.stdin.as_mut(), child.stdout.take()) else {
            return Err(CliError::error(failed()));
        };
        // A child that has failed already says why below.
        let _ = input.write_all(order.as_bytes()).await;
        let reason = match timeout(STORAGE_TIMEOUT, BufReader::new(output).lines().next_line()).await {
            Ok(Ok(Some(_))) => return Ok(Self { name, child }),
            Ok(_) => {
                let stderr = child.wait_with_output().await.io_context(failed)?.stderr;
                String::from_utf8_lossy(&stderr)
                    .trim()
                    .trim_start_matches("holdfast: ")
                    .to_owned()
            }
            Err(_) => {
                let _ = child.start_kill();
                format!("timed out after {} s", STORAGE_TIMEOUT.as_secs())
            }
        };
        let url = holdfast_common::secrets::shown(options::CHECKPOINT_DIR.info.key, &url);
        Err(CliError::error(format!(
            "cannot use snapshot storage {url}: {reason}. {remedy}"
        )))
    }

    /// Waits until the object is deleted.
    pub(super) async fn delete(mut self) {
        // `wait` closes the child's standard input.
        if !timeout(STORAGE_TIMEOUT, self.child.wait())
            .await
            .is_ok_and(|exit| exit.is_ok_and(|exit| exit.success()))
        {
            notify!(
                "note: failed to delete the object {} in snapshot storage; it can be deleted by hand",
                self.name
            );
        }
    }
}

/// The assignments of a systemd `EnvironmentFile`. A value over several lines is not supported.
fn variables(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with(['#', ';']));
    lines
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| {
            let value = value.trim();
            let unquoted = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
            (
                name.trim(),
                unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value),
            )
        })
}

/// `probe-storage`: the child. Its first line of input has the object's name and the settings.
///
/// # Errors
/// If the storage cannot be used.
pub fn probe_storage(args: &ProbeStorageArgs) -> Result<Exit, CliError> {
    if let Some(name) = &args.user {
        let user = find_user(name)?;
        #[cfg(target_os = "linux")]
        nix::unistd::initgroups(
            &std::ffi::CString::new(name.as_str()).map_err(CliError::invalid)?,
            user.gid,
        )
        .map_err(CliError::failed)?;
        let changed = nix::unistd::setgid(user.gid).and_then(|()| nix::unistd::setuid(user.uid));
        changed
            .map_err(|error| CliError::failed(error).context(format!("failed to become the user {name}")))?;
    }
    let mut input = std::io::stdin().lines();
    let order = input
        .next()
        .transpose()
        .io_context(|| "failed to read standard input")?;
    let (name, settings): (String, BTreeMap<String, String>) =
        serde_json::from_str(&order.unwrap_or_default()).map_err(CliError::invalid)?;
    let mut config = Configuration::from_pairs(settings)?;
    config.merge(&crate::setup::config::load(None, &[])?.config);
    holdfast_runtime::kerberos::install(&config).map_err(CliError::invalid)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .io_context(|| "failed to start the runtime")?
        .block_on(async {
            let store = SnapshotStore::open(&config.get(&options::CHECKPOINT_DIR)?, &config)
                .map_err(CliError::failed)?;
            store.check_access().await.map_err(CliError::failed)?;
            let text = "A joining machine tests this storage. This file can be deleted.\n";
            store
                .put_new(&name, text.into())
                .await
                .map_err(CliError::failed)?;
            print("written\n");
            let _ = input.next();
            store.delete(vec![name]).await.map_err(CliError::failed)?;
            Ok(Exit::Ok)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_environment_file_has_comments_and_quotes() {
        let found: Vec<_> = variables("# A=1\nB = \"x y\"\n\nC='='\nD=e=f\n").collect();
        assert_eq!(found, [("B", "x y"), ("C", "="), ("D", "e=f")]);
    }
}
