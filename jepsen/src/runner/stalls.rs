//! Whether the machine itself stands still for a while, its disk or its processors: a cluster is not to blame for what fails
//! then.

use crate::check::events::{LAG, STALL, note};
use crate::context::RunContext;
use anyhow::{Context, Result};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Between two looks.
const EVERY: Duration = Duration::from_millis(50);
/// A look that takes longer than this is on record. Of the second in which clients want their answer, each request needs two
/// syncs.
const LONG: Duration = Duration::from_millis(250);
/// What a look may take on a machine that keeps up. The rest is lag.
const USUAL: Duration = Duration::from_millis(10);

/// Syncs a byte again and again where the nodes' disks are, until it is dropped.
pub(super) struct Probe {
    running: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Probe {
    /// Begins.
    ///
    /// # Errors
    /// If there can be no file or thread.
    pub(super) fn start(context: RunContext) -> Result<Self> {
        let file = tempfile::tempfile().context("a file to sync")?;
        let running = Arc::new(AtomicBool::new(true));
        let goes_on = Arc::clone(&running);
        let look = move || {
            while goes_on.load(Ordering::Relaxed) {
                let begun = context.now();
                let done = file.write_all_at(b"x", 0).and_then(|()| file.sync_data());
                std::thread::sleep(EVERY);
                let until = context.now();
                let took = Duration::from_nanos(until - begun).saturating_sub(EVERY);
                if took > USUAL {
                    let due = begun + (EVERY + USUAL).as_nanos() as u64;
                    context.record(note(due, "machine", "harness", LAG).with("until", until));
                }
                if took > LONG || done.is_err() {
                    context.record(note(begun, "machine", "harness", STALL).with("until", until));
                }
            }
        };
        let thread = std::thread::Builder::new().name("stalls".into()).spawn(look)?;
        Ok(Self {
            running,
            thread: Some(thread),
        })
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.running.store(false, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
