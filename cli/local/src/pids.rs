//! Other processes: whether one is still the same, and signals to it.

use crate::files::ProcessIdentity;
use holdfast_runtime::{socket_holders, socket_table};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often a process that is not our child is checked for its exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The stamp of a running process.
#[must_use]
pub fn identify(pid: u32) -> ProcessIdentity {
    ProcessIdentity {
        pid,
        started: stat(pid).map(|s| s.started),
    }
}

struct ProcStat {
    zombie: bool,
    started: u64,
}

/// From `/proc/PID/stat`; the command's name may contain anything, so fields are counted after its closing bracket.
fn stat(pid: u32) -> Option<ProcStat> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    parse_stat(&text)
}

fn parse_stat(text: &str) -> Option<ProcStat> {
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = fields.next()?;
    // The state is field 3, the number of threads field 20, the start time field 22.
    let threads: u64 = fields.nth(16)?.parse().ok()?;
    let started = fields.nth(1)?.parse().ok()?;
    Some(ProcStat {
        // The state is the main thread's. The process holds its ports and locks until its last thread has exited.
        zombie: matches!(state, "Z" | "X") && threads <= 1,
        started,
    })
}

/// Processes of this user that were called `PROGRAM ROLE --config FILE` with a file in this directory, with their roles.
/// Empty on a system without `/proc`.
#[must_use]
pub fn configured_in(dir: &Path) -> Vec<(String, ProcessIdentity)> {
    // In another container the same path is another directory.
    let mounts = |process: &Path| std::fs::read_link(process.join("ns/mnt")).ok();
    let own = mounts(Path::new("/proc/self"));
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            if mounts(&entry.path()) != own {
                return None;
            }
            let line = std::fs::read(entry.path().join("cmdline")).ok()?;
            Some((role_of(&line, dir)?, identify(pid)))
        })
        .collect()
}

/// The role in a command line from `/proc`, if its configuration file is in `dir`.
fn role_of(line: &[u8], dir: &Path) -> Option<String> {
    let (role, file) = role_and_config(line)?;
    (file.parent() == Some(dir)).then(|| role.to_owned())
}

fn role_and_config(line: &[u8]) -> Option<(&str, &Path)> {
    let mut words = line.split(|byte| *byte == 0).skip(1);
    let role = std::str::from_utf8(words.next()?).ok()?;
    let (flag, file) = (words.next()?, words.next()?);
    let is_server = flag == b"--config" && matches!(role, "coordinator" | "worker");
    is_server.then(|| (role, Path::new(OsStr::from_bytes(file))))
}

/// The configuration file of the coordinator or worker that has connected from `client` to `server`. `None` for another
/// program, and on a system without `/proc`.
#[must_use]
pub fn config_of_client(client: SocketAddr, server: SocketAddr) -> Option<PathBuf> {
    let socket = socket_table::find(client, server)?;
    socket_holders::holders(socket.inode).into_iter().find_map(|pid| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        Some(role_and_config(&line)?.1.to_owned())
    })
}

/// Whether this very process still runs.
#[must_use]
pub fn alive(identity: ProcessIdentity) -> bool {
    let Some(pid) = as_pid(identity.pid) else {
        return false;
    };
    if kill(pid, None) == Err(nix::errno::Errno::ESRCH) {
        return false;
    }
    match stat(identity.pid) {
        Some(stat) => !stat.zombie && identity.started.is_none_or(|started| started == stat.started),
        // No /proc on this system, or the process has just gone: the signal above has the last word.
        None => kill(pid, None).is_ok() && !cfg!(target_os = "linux"),
    }
}

fn as_pid(pid: u32) -> Option<Pid> {
    i32::try_from(pid).ok().filter(|p| *p > 0).map(Pid::from_raw)
}

/// Sends a signal if this very process still runs.
pub fn send(identity: ProcessIdentity, signal: Signal) {
    if let Some(pid) = as_pid(identity.pid).filter(|_| alive(identity))
        && let Err(error) = kill(pid, signal)
    {
        tracing::debug!(pid = identity.pid, %signal, %error, "signal not delivered");
    }
}

/// Waits until all are gone; returns those that are not.
pub async fn wait_gone(identities: &[ProcessIdentity], timeout: Duration) -> Vec<ProcessIdentity> {
    let deadline = Instant::now() + timeout;
    loop {
        let left: Vec<ProcessIdentity> = identities.iter().copied().filter(|s| alive(*s)).collect();
        if left.is_empty() || Instant::now() >= deadline {
            return left;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends SIGTERM, and SIGKILL after `timeout`.
pub async fn stop(identities: &[ProcessIdentity], timeout: Duration) {
    for identity in identities {
        send(*identity, Signal::SIGTERM);
        // A paused process handles SIGTERM only after SIGCONT.
        send(*identity, Signal::SIGCONT);
    }
    let left = wait_gone(identities, timeout).await;
    for identity in &left {
        tracing::warn!(
            pid = identity.pid,
            "timed out waiting for a process to stop; sending SIGKILL"
        );
        send(*identity, Signal::SIGKILL);
    }
    wait_gone(&left, timeout).await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_strange_command_name_does_not_shift_the_fields() {
        let fields: Vec<String> = (4..=52).map(|n| n.to_string()).collect();
        let stat = parse_stat(&format!("12 (a b) c) S {}", fields.join(" "))).unwrap();
        assert_eq!(stat.started, 22);
        assert!(!stat.zombie);
        assert!(parse_stat("nonsense").is_none());
    }

    #[test]
    fn a_process_is_gone_only_with_its_last_thread() {
        let stat = |threads| parse_stat(&format!("12 (a) Z {}{threads} 0 22", "0 ".repeat(16))).unwrap();
        assert!(!stat(2).zombie);
        assert!(stat(1).zombie);
    }

    #[test]
    fn a_process_is_known_by_its_configuration() {
        let dir = Path::new("/d/conf");
        let role = |words: &[&str]| role_of(words.join("\0").as_bytes(), dir);
        let ours = ["/bin/holdfast", "worker", "--config", "/d/conf/worker-1.yaml", ""];
        assert_eq!(role(&ours).as_deref(), Some("worker"));
        assert_eq!(
            role(&["holdfast", "worker", "--config", "/d/conf2/worker-1.yaml"]),
            None
        );
        assert_eq!(role(&["vi", "/d/conf/worker-1.yaml"]), None);
        assert_eq!(role(&["holdfast", "run", "--config", "/d/conf/x.yaml"]), None);
    }

    #[test]
    fn a_process_is_itself_and_a_reused_pid_is_not() {
        let own = identify(std::process::id());
        assert!(alive(own));
        if let Some(started) = own.started {
            assert!(!alive(ProcessIdentity {
                pid: own.pid,
                started: Some(started + 1)
            }));
        }
        assert!(!alive(ProcessIdentity {
            pid: 0,
            started: None
        }));
    }

    #[tokio::test]
    async fn a_stopped_child_is_gone() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let identity = identify(child.id());
        assert!(alive(identity));
        stop(&[identity], Duration::from_secs(5)).await;
        assert!(!alive(identity));
        child.wait().unwrap();
    }
}
