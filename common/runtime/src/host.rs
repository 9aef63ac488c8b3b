//! Host metrics for the REST interface. A value that cannot be read is 0. In a simulator all are 0, since the real ones would
//! differ from run to run.

use crate::is_simulated;
use rustix::time::{ClockId, clock_gettime};
use std::fs::read_to_string;
use std::time::Duration;

/// Processors that this process may use.
#[must_use]
pub fn cpu_cores() -> u32 {
    if is_simulated() {
        return 0;
    }
    std::thread::available_parallelism().map_or(0, |cores| u32::try_from(cores.get()).unwrap_or(u32::MAX))
}

/// Memory that this process may use: the machine's, or less if its control group has less.
#[must_use]
pub fn memory_bytes() -> u64 {
    if is_simulated() {
        return 0;
    }
    let pools = crate::memory::MemoryPools::of_process().read();
    pools.iter().map(|pool| pool.limit_bytes).min().unwrap_or(0)
}

/// Memory that this process takes.
#[must_use]
pub fn memory_used_bytes() -> u64 {
    if is_simulated() {
        return 0;
    }
    kilobytes(&read_to_string("/proc/self/status").unwrap_or_default(), "VmRSS:")
}

/// The part of it that is mapped from files: mostly the program's code.
#[must_use]
pub fn memory_mapped_bytes() -> u64 {
    if is_simulated() {
        return 0;
    }
    kilobytes(
        &read_to_string("/proc/self/status").unwrap_or_default(),
        "RssFile:",
    )
}

/// CPU time of this process since its start.
#[must_use]
pub fn process_cpu_time() -> Duration {
    cpu_time(ClockId::ProcessCPUTime)
}

/// CPU time of the calling thread since its start. It costs a system call.
#[must_use]
pub fn thread_cpu_time() -> Duration {
    cpu_time(ClockId::ThreadCPUTime)
}

fn cpu_time(clock: ClockId) -> Duration {
    if is_simulated() {
        return Duration::ZERO;
    }
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// The value of a line such as `VmRSS:  1234 kB`, in bytes.
#[must_use]
pub fn kilobytes(text: &str, key: &str) -> u64 {
    let value = text.lines().find_map(|line| line.strip_prefix(key));
    let number = value.and_then(|value| value.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    number.map_or(0, |number| number.saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linux_reports_memory_in_kilobytes() {
        let text = "MemTotal:       24689764 kB\nMemFree:  12 kB\n";
        assert_eq!(kilobytes(text, "MemTotal:"), 24_689_764 * 1024);
        assert_eq!(kilobytes(text, "VmRSS:"), 0);
        assert!(memory_used_bytes() > 0 && memory_bytes() >= memory_used_bytes());
        assert!(cpu_cores() > 0);
    }
}
