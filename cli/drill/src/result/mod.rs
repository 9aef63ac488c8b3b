//! What a drill measured, and its JSON. All times are milliseconds; moments count from the fault. Pure.

mod metrics;

pub use metrics::{DrillMetric, EXTRA_METRICS, METRICS, SLOWDOWN_METRICS};

use crate::rows::EmittedRow;
use crate::slowdown::SlowdownMeasurement;
use crate::stats;
use holdfast_local::probe::ProbeSample;
use holdfast_local::time::millis;
use serde::Serialize;
use serde_json::{Value, json};

/// When each step happened after a fault; `None` if it did not happen or is not logged.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct FailoverTimes {
    /// What failed was first suspected.
    pub detected: Option<f64>,
    /// A new leader was elected.
    pub elected: Option<f64>,
    /// Its claim was in the log.
    pub claimed: Option<f64>,
    /// The first write sent after the fault was served.
    pub first_write: Option<f64>,
    /// The first linearizable read sent after the fault was served.
    pub first_read: Option<f64>,
    /// The last worker was attached to the leader.
    pub reattached: Option<f64>,
    /// The last worker started the tasks of a new attempt.
    pub deployed: Option<f64>,
    /// The slowest subtask emitted a row after the fault; of the new attempt, if there is one.
    pub first_record: Option<f64>,
    /// Every split was beyond what it had emitted before.
    pub caught_up: Option<f64>,
    /// A checkpoint that began after the fault (after healing, if storage failed or something was slow) was complete.
    pub next_checkpoint: Option<f64>,
    /// Rows of that checkpoint, or of a later one, were visible in the committed files.
    pub next_commit: Option<f64>,
    /// The fault was healed, or the rescale or update was complete.
    pub healed: Option<f64>,
}

impl FailoverTimes {
    /// When the job had both caught up and committed again.
    #[must_use]
    pub fn recovered(&self) -> Option<f64> {
        self.next_commit
            .map(|commit| commit.max(self.caught_up.unwrap_or(commit)))
    }
}

#[derive(Debug, Clone, Serialize)]
pub struct FaultMeasurement {
    /// Its number within the case, from 1.
    pub number: u32,
    pub victim: String,
    pub moments: FailoverTimes,
    /// Longest time without a served write.
    pub write_gap_ms: f64,
    /// Longest time without a served read.
    pub read_gap_ms: f64,
    /// The longest output gap of a subtask.
    pub output_gap_ms: f64,
    /// When that gap began, counted from the fault. It shows whether the fault or the recovery caused it.
    pub output_gap_from_ms: f64,
    /// The longest output gap of a subtask in the second before the fault: the baseline.
    pub usual_output_gap_ms: f64,
    /// Longest time without growth of the committed files.
    pub commit_gap_ms: f64,
    /// Median latency of writes in the second before the fault.
    pub usual_write_ms: f64,
    /// The attempts that the job began.
    pub restarts: u32,
    pub tasks_restarted: u64,
    /// Rows that were emitted a second time.
    pub records_replayed: u64,
    /// Rows missing in the committed files.
    pub rows_lost: u64,
    /// Rows twice in the committed files.
    pub rows_doubled: u64,
    /// With `--state`: the size of the last checkpoint before the fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_bytes: Option<u64>,
    /// Of a slow case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slowdown: Option<SlowdownMeasurement>,
    /// For the picture: every probe and every moment of output around the fault.
    pub strip: FailoverTrace,
}

/// What is drawn of a failure. Times are milliseconds from the fault.
#[derive(Debug, Clone, Default, Serialize)]
pub struct FailoverTrace {
    /// Writes: sent, latency, served.
    pub writes: Vec<(f64, f64, bool)>,
    pub reads: Vec<(f64, f64, bool)>,
    /// Rows emitted per bucket of [`BUCKET_MS`]: its beginning, new rows, rows emitted before.
    pub rows: Vec<(f64, u32, u32)>,
    /// When committed files grew.
    pub commits: Vec<f64>,
}

/// Width of a bucket of emitted rows.
pub const BUCKET_MS: f64 = 20.0;

impl FailoverTrace {
    /// From what was seen between `from` and `to`; everything in microseconds of the drill.
    #[must_use]
    pub fn of(
        writes: &[ProbeSample],
        reads: &[ProbeSample],
        rows: &[EmittedRow],
        commits: &[i64],
        (from, fault, to): (i64, i64, i64),
    ) -> Self {
        let dots = |samples: &[ProbeSample]| {
            let mut dots: Vec<_> = samples
                .iter()
                .filter(|s| (from..=to).contains(&s.sent))
                .map(|s| (millis(s.sent - fault), millis(s.done - s.sent), s.ok))
                .collect();
            dots.sort_by(|a, b| a.0.total_cmp(&b.0));
            dots
        };
        let mut buckets: std::collections::BTreeMap<i64, (u32, u32)> = std::collections::BTreeMap::new();
        for row in rows.iter().filter(|r| (from..=to).contains(&r.at)) {
            let bucket = buckets
                .entry((millis(row.at - fault) / BUCKET_MS).floor() as i64)
                .or_default();
            if row.again {
                bucket.1 += 1;
            } else {
                bucket.0 += 1;
            }
        }
        Self {
            writes: dots(writes),
            reads: dots(reads),
            rows: buckets
                .into_iter()
                .map(|(n, (new, again))| (n as f64 * BUCKET_MS, new, again))
                .collect(),
            commits: commits
                .iter()
                .filter(|at| (from..=to).contains(*at))
                .map(|at| millis(at - fault))
                .collect(),
        }
    }
}

/// All failures of a case.
#[derive(Debug, Clone, Serialize)]
pub struct CaseResult {
    pub case: String,
    pub about: String,
    /// Rows per second of the job.
    pub load: u64,
    pub profile: String,
    pub failures: Vec<FaultMeasurement>,
}

type CountOf = fn(&FaultMeasurement) -> u64;

/// The counts of the JSON object: for one case, and over all of them.
const COUNTS: [(&str, CountOf); 4] = [
    ("tasks_restarted", |f| f.tasks_restarted),
    ("records_replayed", |f| f.records_replayed),
    ("rows_lost", |f| f.rows_lost),
    ("rows_doubled", |f| f.rows_doubled),
];

impl CaseResult {
    /// The measures that have samples, in the order of the table.
    pub fn metrics(&self) -> impl Iterator<Item = &'static DrillMetric> {
        let all: [&'static [DrillMetric]; 3] = [&SLOWDOWN_METRICS, &METRICS, &EXTRA_METRICS];
        all.into_iter()
            .flatten()
            .filter(|measure| !self.samples(measure).is_empty())
    }

    /// The heading of the 99th percentile; `None` if there are too few failures for one.
    #[must_use]
    pub fn p99_name(&self) -> Option<String> {
        stats::p99_name(self.failures.len())
    }

    /// The elections of a slow case.
    #[must_use]
    pub fn elections(&self) -> Option<u64> {
        self.failures
            .iter()
            .map(|f| Some(f.slowdown.as_ref()?.elections))
            .sum()
    }

    /// The samples of a measure, in the order of the failures.
    #[must_use]
    pub fn samples(&self, measure: &DrillMetric) -> Vec<f64> {
        self.failures.iter().filter_map(measure.of).collect()
    }

    /// A count over all failures.
    #[must_use]
    pub fn sum(&self, of: fn(&FaultMeasurement) -> u64) -> u64 {
        self.failures.iter().map(of).sum()
    }

    /// Median of an undisturbed write over all failures.
    #[must_use]
    pub fn usual_write_ms(&self) -> f64 {
        let all: Vec<f64> = self.failures.iter().map(|f| f.usual_write_ms).collect();
        stats::p50(&all).unwrap_or(0.0)
    }

    /// The object that programs read.
    #[must_use]
    pub fn json(&self) -> Value {
        let mut object = json!({ "case": self.case, "runs": self.failures.len() });
        let is_measured = |measure: &&DrillMetric| !self.samples(measure).is_empty();
        for measure in METRICS.iter().chain(SLOWDOWN_METRICS.iter().filter(is_measured)) {
            let samples: Vec<f64> = self.samples(measure).into_iter().map(rounded).collect();
            object[measure.key] = json!({
                "p50": stats::p50(&samples),
                "max": stats::max(&samples),
                "samples": samples,
            });
        }
        for (key, count) in COUNTS {
            object[key] = self.sum(count).into();
        }
        if let Some(elections) = self.elections() {
            object["elections"] = elections.into();
        }
        if let Some(bytes) = self.state_bytes() {
            object["state_bytes"] = bytes.into();
        }
        object
    }

    /// With `--state`: the smallest checkpoint that a failure has met.
    #[must_use]
    pub fn state_bytes(&self) -> Option<u64> {
        self.failures.iter().filter_map(|f| f.state_bytes).min()
    }

    /// Whether every row is in the committed files, once.
    #[must_use]
    pub fn is_exactly_once(&self) -> bool {
        self.sum(|f| f.rows_lost) == 0 && self.sum(|f| f.rows_doubled) == 0
    }
}

/// Thousandths of a millisecond: what the clocks give.
fn rounded(millis: f64) -> f64 {
    (millis * 1e3).round() / 1e3
}

/// What `--output json` prints: the case's object, or for several one object that holds them.
#[must_use]
pub fn json_of(cases: &[CaseResult]) -> Value {
    match cases {
        [one] => one.json(),
        many => {
            let mut object = json!({
                "case": "all",
                "runs": many.iter().map(|c| c.failures.len()).max().unwrap_or(0),
                "cases": many.iter().map(CaseResult::json).collect::<Vec<_>>(),
            });
            for (key, count) in COUNTS {
                object[key] = many.iter().map(|case| case.sum(count)).sum::<u64>().into();
            }
            object
        }
    }
}

/// Results for the tests of reports.
#[cfg(any(test, feature = "testing"))]
pub mod fixture {
    use super::*;

    /// Every measure of the slow cases.
    #[must_use]
    pub fn slowdown() -> SlowdownMeasurement {
        SlowdownMeasurement {
            elections: 0,
            moved: Some(3000.0),
            writes_fast: Some(3020.0),
            write_ms: Some(210.0),
            sync_ms: Some(502.0),
            throughput: Some(crate::slowdown::DrillThroughput {
                before: 1000.0,
                during: 130.0,
                after: 950.0,
            }),
        }
    }

    /// Two leader failures.
    #[must_use]
    pub fn leader() -> CaseResult {
        let failure = |number: u32, gap: f64| FaultMeasurement {
            number,
            victim: "coordinator 1".into(),
            moments: FailoverTimes {
                detected: Some(2.0),
                elected: Some(gap - 10.0),
                claimed: Some(gap - 5.0),
                first_write: Some(gap),
                first_read: Some(gap),
                reattached: Some(gap + 20.0),
                deployed: None,
                first_record: Some(8.0),
                caught_up: Some(9.0),
                next_checkpoint: Some(900.0),
                next_commit: Some(930.0),
                healed: None,
            },
            write_gap_ms: gap,
            read_gap_ms: gap + 1.0,
            output_gap_ms: 18.0,
            output_gap_from_ms: 40.0,
            usual_output_gap_ms: 16.0,
            commit_gap_ms: 1100.0,
            usual_write_ms: 1.5,
            restarts: 0,
            tasks_restarted: 0,
            records_replayed: 0,
            rows_lost: 0,
            rows_doubled: 0,
            state_bytes: None,
            slowdown: None,
            strip: FailoverTrace {
                writes: vec![(-10.0, 1.5, true), (10.0, 250.0, false), (gap, 2.0, true)],
                reads: vec![(-10.0, 1.0, true), (gap, 2.0, true)],
                rows: vec![(-20.0, 20, 0), (0.0, 20, 0), (20.0, 10, 3)],
                commits: vec![-500.0, 600.0],
            },
        };
        CaseResult {
            case: "leader".into(),
            about: "kill -9 of the leading coordinator".into(),
            load: 1000,
            profile: "standard".into(),
            failures: vec![failure(1, 210.0), failure(2, 222.0)],
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_json_has_the_contracts_shape() {
        let json = json_of(&[fixture::leader()]);
        assert_eq!(
            json,
            json!({
                "case": "leader",
                "runs": 2,
                "write_gap_ms": {"p50": 210.0, "max": 222.0, "samples": [210.0, 222.0]},
                "read_gap_ms": {"p50": 211.0, "max": 223.0, "samples": [211.0, 223.0]},
                "output_gap_ms": {"p50": 18.0, "max": 18.0, "samples": [18.0, 18.0]},
                "detect_ms": {"p50": 2.0, "max": 2.0, "samples": [2.0, 2.0]},
                "elect_ms": {"p50": 198.0, "max": 210.0, "samples": [198.0, 210.0]},
                "reattach_ms": {"p50": 230.0, "max": 242.0, "samples": [230.0, 242.0]},
                "caught_up_ms": {"p50": 9.0, "max": 9.0, "samples": [9.0, 9.0]},
                "deploy_ms": {"p50": null, "max": null, "samples": []},
                "next_commit_ms": {"p50": 930.0, "max": 930.0, "samples": [930.0, 930.0]},
                "commit_gap_ms": {"p50": 1100.0, "max": 1100.0, "samples": [1100.0, 1100.0]},
                "tasks_restarted": 0,
                "records_replayed": 0,
                "rows_lost": 0,
                "rows_doubled": 0
            })
        );
        let all = json_of(&[fixture::leader(), fixture::leader()]);
        assert_eq!(all["cases"][1]["case"], "leader");
        assert_eq!(all["rows_lost"], 0);
    }

    #[test]
    fn a_slow_case_adds_what_it_has_measured() {
        let mut case = fixture::leader();
        for failure in &mut case.failures {
            failure.slowdown = Some(SlowdownMeasurement {
                elections: 1,
                sync_ms: None,
                ..fixture::slowdown()
            });
        }
        let json = case.json();
        assert_eq!(json["elections"], 2);
        assert_eq!(json["moved_ms"]["max"], 3000.0);
        assert_eq!(json["throughput_after_percent"]["p50"], 95.0);
        assert_eq!(json.get("slow_sync_ms"), None);
        assert_eq!(case.metrics().next().unwrap().key, "moved_ms");
    }

    #[test]
    fn a_strip_counts_rows_per_bucket() {
        let row = |at, again| EmittedRow {
            at,
            number: 1,
            again,
            subtask: None,
        };
        let rows = [
            row(900_000, false),
            row(1_001_000, false),
            row(1_002_000, true),
            row(1_021_000, false),
        ];
        let strip = FailoverTrace::of(
            &[],
            &[],
            &rows,
            &[1_500_000, 9_000_000],
            (950_000, 1_000_000, 2_000_000),
        );
        assert_eq!(strip.rows, [(0.0, 1, 1), (20.0, 1, 0)]);
        assert_eq!(strip.commits, [500.0]);
    }
}
