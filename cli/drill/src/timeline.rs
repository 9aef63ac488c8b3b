//! What happened when in a drill of the user's job, and the gaps in it. All times are milliseconds since the drill's start. Pure.

use crate::cases::DrillCase;
use holdfast_local::time::longest_gap;
use serde::{Deserialize, Serialize};

/// The faults of a drill, and the job's progress meanwhile.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillTimeline {
    pub faults: Vec<FaultRecord>,
    /// For each job, when its checkpoints completed, ascending.
    pub commits_ms: Vec<Vec<u64>>,
    /// When rows became visible in any sink, ascending.
    pub outputs_ms: Vec<u64>,
    pub end_ms: u64,
}

/// One fault of a plan, as it went.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRecord {
    pub case: DrillCase,
    /// The processes, links or storage that it hit, for display.
    pub victims: Vec<String>,
    pub start_ms: u64,
    /// When it was healed; its start for a process that was ended.
    pub end_ms: u64,
    /// Whether the job ran with unread input, and the fault touched its leader, a worker with its tasks, its storage or its
    /// tables.
    pub has_hit_job: bool,
    /// Why it was not injected.
    pub refusal: Option<String>,
    /// The longest time between two completed checkpoints around the fault.
    pub commit_gap_ms: Option<u64>,
    /// From the fault's start until the job had caught up with its input and committed again.
    pub recovery_ms: Option<u64>,
    /// The attempts that the jobs began because of the fault.
    pub restarts: u32,
}

impl FaultRecord {
    /// A fault that begins now, before anything is known about its effects.
    #[must_use]
    pub fn unmeasured(case: DrillCase, now_ms: u64) -> Self {
        Self {
            case,
            victims: Vec::new(),
            start_ms: now_ms,
            end_ms: now_ms,
            has_hit_job: false,
            refusal: None,
            commit_gap_ms: None,
            recovery_ms: None,
            restarts: 0,
        }
    }
}

/// The longest time between two completed checkpoints of any one job that overlaps `from_ms..to_ms`.
#[must_use]
pub fn commit_gap_ms(commits_ms: &[Vec<u64>], from_ms: u64, to_ms: u64) -> Option<u64> {
    let jobs = commits_ms.iter();
    jobs.filter_map(|commits| longest_gap_ms(commits, from_ms, to_ms))
        .max()
}

/// The longest time between two neighbours of the ascending `times_ms` that overlaps `from_ms..to_ms`. If the times end before
/// `to_ms`, the time since the last one counts as well. `None` without a time up to `to_ms`.
fn longest_gap_ms(times_ms: &[u64], from_ms: u64, to_ms: u64) -> Option<u64> {
    times_ms.first().filter(|first| **first <= to_ms)?;
    let times = times_ms.iter().map(|time| time.cast_signed());
    let (begin, end) = longest_gap(times, from_ms.cast_signed(), to_ms.cast_signed());
    Some(end.abs_diff(begin))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::Stream;

    #[test]
    fn a_gap_counts_whole_if_it_overlaps_the_fault() {
        let times = [100, 5000, 6000, 9000, 9500, 20_000];
        for (from, to, gap) in [
            (5000, 5100, Some(1000)),
            (5500, 9400, Some(3000)),
            (4999, 5100, Some(4900)),
            (21_000, 50_000, Some(30_000)),
            (0, 50, None),
        ] {
            assert_eq!(longest_gap_ms(&times, from, to), gap, "{from}..{to}");
        }
        assert_eq!(longest_gap_ms(&[], 0, 10), None);
    }

    #[test]
    fn the_commit_gap_is_the_longest_wait_of_any_job_at_any_moment() {
        for seed in 0..300 {
            let mut stream = Stream::new(seed, "timeline");
            let mut commits = || {
                let mut times: Vec<u64> = (0..stream.below(12)).map(|_| stream.below(100)).collect();
                times.extend([0, 100]);
                times.sort_unstable();
                times
            };
            let commits_ms = [commits(), commits()];
            let from = stream.below(100);
            let to = stream.between(from + 1, 100);
            let gap_at = |times: &[u64], moment: u64| {
                let next = times.partition_point(|time| *time <= moment);
                times[next] - times[next - 1]
            };
            let jobs = commits_ms.iter();
            let longest = jobs
                .flat_map(|times| (from..to).map(|moment| gap_at(times, moment)))
                .max();
            assert_eq!(commit_gap_ms(&commits_ms, from, to), longest, "seed {seed}");
        }
    }
}
