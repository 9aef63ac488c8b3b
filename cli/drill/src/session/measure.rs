//! Turns what a session has observed around one fault into its measurement.

use super::{BEFORE_US, Baseline, DrillSession, Injection};
use crate::cases::{self, DrillCase};
use crate::events::{self, LogTimestamps};
use crate::result::{FailoverTimes, FailoverTrace, FaultMeasurement};
use crate::rows::{self, EmittedRow};
use crate::{job, stats};
use holdfast_local::probe::ProbeSample;
use holdfast_local::time::{longest_gap, millis};
use holdfast_rest::model::{JobDetails, VertexInfo};

impl DrillSession {
    pub(super) fn measure(
        &self,
        case: DrillCase,
        number: u32,
        Injection {
            victim,
            at,
            healed,
            switch,
            slowdown,
        }: Injection,
        before: &Baseline,
        (job, checkpoint_ms): (&JobDetails, i64),
    ) -> FaultMeasurement {
        let end = self.time.now();
        let from = at - BEFORE_US;
        let (writes, reads) = (
            self.writes.probe.since(from - BEFORE_US),
            self.reads.probe.since(from - BEFORE_US),
        );
        let (emitted, commits, events, lost, doubled) = self.watch.with(|seen| {
            (
                seen.emissions.rows().to_vec(),
                seen.commits.clone(),
                seen.events.clone(),
                seen.committed.lost(),
                seen.committed.doubled(),
            )
        });
        let mut timestamps = events::timestamps(&events, self.time.to_unix(at), cases::hits_leader(case));
        // Whether a partition hits the leader depends on its victim.
        if cases::is_partition(case) && timestamps.elected.is_some() {
            timestamps = events::timestamps(&events, self.time.to_unix(at), true);
        }
        // What counts after the loss of a machine is when the other workers have found the new leader.
        if let (DrillCase::Machine, Some(healed)) = (case, healed) {
            let mut during = events.clone();
            during.retain(|event| event.unix_us < self.time.to_unix(healed));
            timestamps.reattached = events::timestamps(&during, self.time.to_unix(at), true).reattached;
        }
        let (subtasks_before, subtasks) = switch
            .map_or((self.parallelism, self.parallelism), |(_, parallelism)| {
                parallelism
            });
        let (subtasks_before, subtasks) = (u64::from(subtasks_before), u64::from(subtasks));
        // After a restart, rows that the old tasks still emitted do not count.
        let began = timestamps
            .restarted
            .map_or(at, |unix_us| self.time.of_unix(unix_us));
        let output = match switch {
            Some((switch, _)) => {
                rows::output_gap_across(&emitted, (subtasks_before, subtasks), at, switch, end)
            }
            None => rows::output_gap(&emitted, subtasks, at, end),
        };
        let since = |moment: i64| millis(moment - at);
        // A paused worker can only reattach once it is resumed.
        let free = healed.filter(|_| case == DrillCase::WorkerSilent).unwrap_or(at);
        let gap = |(begin, end): (i64, i64)| millis(end - begin);
        let checkpoint = self.time.of_unix(checkpoint_ms.saturating_mul(1000));
        let moments = FailoverTimes {
            first_write: self.writes.probe.first_success(at).map(since),
            first_read: self.reads.probe.first_success(at).map(since),
            first_record: rows::first_output(&emitted, subtasks, began).map(since),
            caught_up: rows::caught_up(&emitted, switch.map_or(at, |(switch, _)| switch), began).map(since),
            next_checkpoint: Some(since(checkpoint)),
            next_commit: rows::next_commit(&commits, checkpoint).map(since),
            healed: healed.map(since),
            ..self.stamped(timestamps, at, free)
        };
        FaultMeasurement {
            number,
            victim,
            moments,
            write_gap_ms: millis(self.writes.probe.longest_gap_us(at, end)),
            read_gap_ms: millis(self.reads.probe.longest_gap_us(at, end)),
            output_gap_ms: gap(output),
            output_gap_from_ms: since(output.0),
            usual_output_gap_ms: gap(rows::usual_output_gap(&emitted, subtasks_before, from, at)),
            commit_gap_ms: gap(longest_gap(commits.iter().copied(), at, end)),
            usual_write_ms: usual_latency(&writes, from, at),
            restarts: job.attempt.saturating_sub(before.attempt),
            tasks_restarted: restarted(before, job),
            records_replayed: replayed(&emitted, at, end, self.load),
            rows_lost: lost.saturating_sub(before.lost),
            rows_doubled: doubled - before.doubled,
            state_bytes: before.state_bytes,
            slowdown,
            strip: FailoverTrace::of(&writes, &reads, &emitted, &commits, (from, at, end)),
        }
    }

    fn stamped(&self, timestamps: LogTimestamps, at: i64, free: i64) -> FailoverTimes {
        let since = |unix_us: i64| millis(self.time.of_unix(unix_us) - at);
        FailoverTimes {
            detected: timestamps.detected.map(since),
            elected: timestamps.elected.map(since),
            claimed: timestamps.claimed.map(since),
            deployed: timestamps.restarted.map(since),
            reattached: timestamps
                .reattached
                .map(|unix_us| millis((self.time.of_unix(unix_us) - free).max(0))),
            ..FailoverTimes::default()
        }
    }
}

/// When each task started.
pub(super) fn starts(job: &JobDetails) -> Vec<(String, u32, i64)> {
    let of = |v: &VertexInfo| {
        let tasks = v.subtasks.iter().map(|s| (v.id.clone(), s.subtask, s.start_time));
        tasks.collect::<Vec<_>>()
    };
    job.vertices.iter().flat_map(of).collect()
}

/// Tasks that were started again: by new attempts, or, within one, by their start time.
fn restarted(before: &Baseline, job: &JobDetails) -> u64 {
    let now = starts(job);
    let attempts = u64::from(job.attempt.saturating_sub(before.attempt));
    if attempts > 0 {
        return attempts * now.len() as u64;
    }
    now.iter().filter(|task| !before.starts.contains(task)).count() as u64
}

/// Rows that were emitted again; where not every row is printed, as many times the number seen.
fn replayed(rows: &[EmittedRow], from: i64, to: i64, load: u64) -> u64 {
    rows::replayed(rows, from, to) * job::printed_one_in(load)
}

pub(super) fn usual_latency(samples: &[ProbeSample], from: i64, to: i64) -> f64 {
    let steady = samples
        .iter()
        .filter(|s| s.ok && (from..to).contains(&s.sent) && s.done < to);
    let latencies: Vec<f64> = steady.map(|s| millis(s.done - s.sent)).collect();
    stats::p50(&latencies).unwrap_or(0.0)
}
