//! For how long a job of two subtasks prints nothing when a worker goes, on Holdfast or on Flink. It is judged by the accounts
//! of `holdfast drill`.

use crate::system::Job;
use crate::usage::proc_number;
use crate::watch::Watch;
use anyhow::{Context, Result};
use holdfast_drill::rows;
use holdfast_local::time::Timebase;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;
use test_kit::wait;

/// The longest that filling the state, one checkpoint or one recovery may take.
pub const STEP: Duration = Duration::from_secs(900);
const PARALLELISM: u64 = 2;
/// Between two questions to the cluster, which take processors from what is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Workers that read less from one checkpoint to the next have loaded their state.
const LOADED_BYTES: u64 = 4 << 20;
/// Workers on RocksDB never stop reading. They count as loaded after this many checkpoints.
const LOADING_CHECKPOINTS_MAX: u32 = 8;
/// For which the undisturbed output is watched.
const UNDISTURBED: Duration = Duration::from_secs(2);

impl Job {
    fn number(&self, pointer: &str) -> Result<u64> {
        let all = self.get("/checkpoints")?;
        let number = all.pointer(pointer).and_then(serde_json::Value::as_u64);
        number.with_context(|| format!("the job's checkpoints have no {pointer}"))
    }

    /// Waits until a number in the response has reached `wanted`.
    fn wait_for(&self, pointer: &str, wanted: u64) -> Result<()> {
        wait::until_true(format!("{pointer} of {wanted}"), STEP, || {
            sleep(POLL_INTERVAL);
            Ok(self.number(pointer)? >= wanted)
        })
    }

    /// The size of the newest checkpoint, with all that it shares with older ones.
    pub fn checkpoint_mb(&self) -> Result<f64> {
        Ok(self.number("/latest/completed/state_size")? as f64 / 1e6)
    }

    /// Waits until a checkpoint holds about `state_mb` megabytes.
    pub fn wait_filled(&self, state_mb: u64) -> Result<()> {
        self.wait_for("/latest/completed/state_size", state_mb * 950_000)
    }

    /// Waits for a checkpoint that begins after this call.
    pub fn wait_checkpoint(&self) -> Result<()> {
        let now_ms = chrono::Utc::now().timestamp_millis().unsigned_abs();
        self.wait_for("/latest/completed/trigger_timestamp", now_ms)
    }

    /// Changes or fails the job, and waits until it has been restored and has completed a checkpoint. Returns when it was
    /// restored, in Unix milliseconds.
    pub fn change(&self, request: impl FnOnce() -> Result<()>) -> Result<u64> {
        const RESTORED_MS: &str = "/latest/restored/restore_timestamp";
        let requested_ms = chrono::Utc::now().timestamp_millis().unsigned_abs();
        request()?;
        self.wait_for(RESTORED_MS, requested_ms)?;
        let restored_ms = self.number(RESTORED_MS)?;
        self.wait_for("/latest/completed/trigger_timestamp", restored_ms)?;
        Ok(restored_ms)
    }

    /// Waits until these processes have all but stopped reading files.
    pub fn wait_loaded(&self, pids: &[i32]) -> Result<()> {
        // One that has gone reads nothing.
        let read = || -> u64 { pids.iter().flat_map(|pid| proc_number(*pid, "io", "rchar")).sum() };
        for _ in 0..LOADING_CHECKPOINTS_MAX {
            let before = read();
            self.wait_checkpoint()?;
            if read() < before + LOADED_BYTES {
                break;
            }
        }
        Ok(())
    }
}

/// The results that a job prints.
pub struct PrintedResults {
    watch: Watch,
    since: Timebase,
}

impl PrintedResults {
    /// Follows the workers' output.
    pub fn follow(logs: Vec<PathBuf>) -> Self {
        let since = Timebase::new();
        Self {
            watch: Watch::of_results(logs, since),
            since,
        }
    }

    /// The longest time in milliseconds for which a subtask prints nothing while `disturb` runs, or from then until it prints.
    ///
    /// # Errors
    /// If `disturb` fails, or a subtask never prints again.
    pub fn gap_ms(&self, disturb: impl FnOnce() -> Result<()>) -> Result<f64> {
        let from = self.wait_printing(PARALLELISM)?;
        disturb()?;
        let to = self.wait_printing(PARALLELISM)?;
        let (begin, end) = self.watch.with(|seen| {
            let silence = rows::output_gap(seen.emissions.rows(), PARALLELISM, from, to);
            seen.emissions.forget_before(from);
            silence
        });
        Ok((end - begin) as f64 / 1e3)
    }

    /// The same while `change` gives the job new subtasks, and answers when it did so in Unix milliseconds. `parallelism` is
    /// that before and after.
    ///
    /// # Errors
    /// If `change` fails, or a new subtask never prints.
    pub fn gap_across_ms(
        &self,
        parallelism: (u64, u64),
        change: impl FnOnce() -> Result<u64>,
    ) -> Result<f64> {
        let from = self.wait_printing(parallelism.0)?;
        let start_unix_us = chrono::Utc::now().timestamp_micros() - self.since.now();
        let switch = change()?.cast_signed() * 1000 - start_unix_us;
        let to = self.wait_printing(parallelism.1)?;
        let (begin, end) = self.watch.with(|seen| {
            let silence = rows::output_gap_across(seen.emissions.rows(), parallelism, from, switch, to);
            seen.emissions.forget_before(from);
            silence
        });
        Ok((end - begin) as f64 / 1e3)
    }

    /// The same without a failure: no measured gap can be shorter.
    pub fn undisturbed_ms(&self) -> Result<f64> {
        self.gap_ms(|| {
            sleep(UNDISTURBED);
            Ok(())
        })
    }

    /// Waits until every subtask has printed, and returns when the last one did.
    fn wait_printing(&self, parallelism: u64) -> Result<i64> {
        let now = self.since.now();
        wait::until("results of every subtask", STEP, || {
            Ok(self
                .watch
                .with(|seen| rows::first_output(seen.emissions.rows(), parallelism, now)))
        })
    }
}

/// Sleeps so that successive failures meet different phases of a checkpoint interval of a second.
pub fn shift_phase(failure: usize) {
    sleep(Duration::from_millis(failure as u64 * 370 % 1000));
}
