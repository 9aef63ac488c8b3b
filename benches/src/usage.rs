//! What processes use of the machine.

use anyhow::{Context, Result};
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;
use std::time::Duration;

/// The CPU time of some processes so far. `/proc` counts in steps of 10 ms, which are several per cent of a short job.
pub fn cpu_seconds(pids: &[i32]) -> Result<f64> {
    let mut time = Duration::ZERO;
    for pid in pids {
        let clock = clock_getcpuclockid(Pid::from_raw(*pid));
        time += Duration::from(
            clock
                .and_then(clock_gettime)
                .with_context(|| format!("process {pid}"))?,
        );
    }
    Ok(time.as_secs_f64())
}

/// The time of all processors so far, in the kernel's ticks.
pub struct MachineTime {
    idle: u64,
    total: u64,
}

impl MachineTime {
    pub fn now() -> Result<Self> {
        // `cpu`, then user, nice, system, idle, iowait, irq, softirq and steal.
        let text = std::fs::read_to_string("/proc/stat")?;
        let ticks = text.split_whitespace().skip(1).take(8).map(str::parse);
        let ticks: Vec<u64> = ticks.collect::<Result<_, _>>()?;
        Ok(Self {
            idle: ticks.iter().skip(3).take(2).sum(),
            total: ticks.iter().sum(),
        })
    }

    pub fn busy_percent_since(&self) -> Result<f64> {
        let now = Self::now()?;
        let idle = now.idle.saturating_sub(self.idle) as f64;
        Ok(100.0 - 100.0 * idle / (now.total - self.total) as f64)
    }
}

/// A number in `/proc/PID/FILE`.
pub fn proc_number(pid: i32, file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("no {name} in {file}"))
}

/// The sum of `VmRSS` or `VmHWM` over some processes.
pub fn memory_mb(pids: &[i32], name: &str) -> Result<f64> {
    let kib: Result<u64> = pids.iter().map(|pid| proc_number(*pid, "status", name)).sum();
    Ok(kib? as f64 * 1024.0 / 1e6)
}
