//! `down`: stops the cluster of a directory, with or without its supervisor.

use super::{LOCK_HANDOVER_TIMEOUT, STOP_TIMEOUT, no_cluster};
use crate::args::DirArgs;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_local::exit::Exit;
use holdfast_local::files::{self, layout_path};
use holdfast_local::lock::{self, DirectoryLock};
use holdfast_local::{LocalError, machine, pids};
use nix::sys::signal::Signal;

/// `down`.
///
/// # Errors
/// If something does not stop.
pub async fn down(args: &DirArgs) -> Result<Exit, CliError> {
    let dir = std::fs::canonicalize(&args.dir)
        .map_err(|e| CliError::invalid(e).context(format!("failed to access {}", args.dir.display())))?;
    let is_machine = machine::is_machine(&dir);
    let subject = if is_machine { "machine" } else { "cluster" };
    if !layout_path(&dir).exists() && !is_machine {
        return Err(no_cluster(&dir));
    }
    let dir_lock = match DirectoryLock::acquire(&dir) {
        Ok(dir_lock) => dir_lock,
        Err(LocalError::Locked {
            supervisor: Some(supervisor),
            ..
        }) => {
            print(&format!("stopping the {subject} in {}\n", dir.display()));
            pids::send(supervisor, Signal::SIGTERM);
            pids::send(supervisor, Signal::SIGCONT);
            let left = pids::wait_gone(&[supervisor], STOP_TIMEOUT).await;
            if !left.is_empty() {
                return Err(CliError::error(format!(
                    "supervisor {} did not stop within {} s",
                    supervisor.pid,
                    STOP_TIMEOUT.as_secs()
                )));
            }
            DirectoryLock::acquire_within(&dir, LOCK_HANDOVER_TIMEOUT).await?
        }
        Err(LocalError::Locked { supervisor: None, .. }) => {
            return Err(CliError::error(format!(
                "{} is locked by another `up` or `down`; try again in a moment",
                dir.display()
            )));
        }
        Err(error) => return Err(error.into()),
    };
    let left = lock::stop_orphans(&dir).await;
    if left > 0 {
        print(&format!("stopped {left} processes that had no supervisor\n"));
    }
    // Said first: a full disk must not hide it.
    print(&format!("the {subject} is stopped\n"));
    if files::cluster_path(&dir).exists() {
        files::clear_processes(&dir)?;
    }
    drop(dir_lock);
    Ok(Exit::Ok)
}
