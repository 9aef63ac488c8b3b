//! Ends the harness if a run outlasts its stated duration by too much, whatever it waits for.

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// The time after a run's fault phase: for its overtime, the healing, the return of service, and the end of the workloads.
const GRACE: Duration = Duration::from_secs(360);
/// For the removal of the run, which may meet what has held the run up.
const REMOVAL: Duration = Duration::from_secs(30);
/// The exit code of a failure of the harness.
const FAILURE: i32 = 2;

/// Watches until it is dropped.
pub(super) struct RunWatchdog {
    _alive: Sender<()>,
}

impl RunWatchdog {
    /// Watches the run with this tag, whose fault phase ends after `faults`.
    pub(super) fn start(tag: &str, faults: Duration) -> Result<Self> {
        let (alive, dropped) = channel();
        let tag = tag.to_owned();
        std::thread::Builder::new().name("watchdog".into()).spawn(move || {
            if dropped.recv_timeout(faults + GRACE) == Err(RecvTimeoutError::Timeout) {
                println!("harness failure: the run has not ended {GRACE:?} after its fault phase; its processes are killed");
                abandon(tag);
            }
        })?;
        Ok(Self { _alive: alive })
    }
}

fn abandon(tag: String) -> ! {
    let (removing, removed) = channel::<()>();
    std::thread::spawn(move || {
        let _until_done = removing;
        kill_children();
        crate::env::clean::remove(&tag);
    });
    let _ = removed.recv_timeout(REMOVAL);
    // The run's own thread may have started a process again meanwhile.
    kill_children();
    std::process::exit(FAILURE)
}

/// Nodes have process groups of their own, and would outlive the harness.
fn kill_children() {
    let parent = format!("\nPPid:\t{}\n", std::process::id());
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let status = std::fs::read_to_string(process.path().join("status")).unwrap_or_default();
        if let (true, Ok(pid)) = (
            status.contains(&parent),
            process.file_name().to_string_lossy().parse(),
        ) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
