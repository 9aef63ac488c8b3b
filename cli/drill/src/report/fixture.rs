//! Reports for tests.

use super::criteria::PassCriteria;
use super::{DrillReport, DrillRound, NamedSettings, RoundEnd, RoundMeasurement, compare};
use crate::cases::{DrillCase, FailoverTiming};
use crate::plan::DrillPlan;
use crate::result;
use crate::timeline::{DrillTimeline, FaultRecord};
use crate::verdict::{RowVerdict, SinkVerdict};
use holdfast_common::config::Configuration;
use holdfast_fixtures::RowDifference;

/// The value of a secret setting.
pub const SECRET: &str = "correct-horse-battery";

/// A killed leader, and two killed workers that restart the job three times.
#[must_use]
pub fn timeline() -> DrillTimeline {
    let fault = |case, start_ms, commit_gap_ms, restarts| FaultRecord {
        case,
        victims: vec!["<victim>".to_owned()],
        start_ms,
        end_ms: start_ms,
        has_hit_job: true,
        refusal: None,
        commit_gap_ms: Some(commit_gap_ms),
        recovery_ms: Some(commit_gap_ms + 700),
        restarts,
    };
    DrillTimeline {
        faults: vec![
            fault(DrillCase::Leader, 1500, 1200, 0),
            fault(DrillCase::Worker, 4000, 2400, 1),
            fault(DrillCase::Worker, 8000, 1800, 2),
        ],
        commits_ms: vec![vec![1000, 2200, 3200, 5600, 7100, 8900]],
        outputs_ms: vec![1010, 1011, 5610, 8910],
        end_ms: 11_000,
    }
}

fn settings(name: &str) -> NamedSettings {
    let values = Configuration::from_pairs([("heartbeat.timeout", "5 s"), ("s3.secret-key", SECRET)]);
    NamedSettings {
        name: name.to_owned(),
        values: values.expect("valid settings"),
    }
}

/// One complete round without thresholds.
#[must_use]
pub fn report(measured: RoundMeasurement) -> DrillReport {
    let is_planned = !matches!(measured, RoundMeasurement::BuiltInJob { .. });
    DrillReport {
        subject: "ops.sql".to_owned(),
        version: "9.9.9".to_owned(),
        command: "holdfast drill leader,worker".to_owned(),
        plan: is_planned.then(|| DrillPlan::generate(&[DrillCase::Leader, DrillCase::Worker], 1, 7)),
        criteria: PassCriteria::default(),
        settings: vec![settings("")],
        rounds: vec![DrillRound {
            side: 0,
            measured,
            end: RoundEnd::Complete,
        }],
    }
}

/// [`result::fixture::leader`], with a restart in each failure.
#[must_use]
pub fn built_in() -> DrillReport {
    let mut case = result::fixture::leader();
    for failure in &mut case.failures {
        failure.restarts = 1;
    }
    let timing = FailoverTiming::of(&Configuration::new()).expect("valid defaults");
    report(RoundMeasurement::BuiltInJob {
        cases: vec![case],
        timing,
    })
}

fn with_sink(timeline: DrillTimeline, verdict: RowVerdict) -> RoundMeasurement {
    let differs = verdict != RowVerdict::Exact;
    let row = |text: &str| Vec::from_iter(differs.then(|| vec![Some(text.to_owned()), None]));
    let sink = SinkVerdict {
        table: "totals".to_owned(),
        verdict,
        guarantee: "exactly-once",
        rows: 40,
        reason: differs.then(|| "1 row missing, 1 unexpected".to_owned()),
        columns: vec!["key".to_owned(), "total".to_owned()],
        difference: RowDifference {
            missing: row("<b>"),
            unexpected: row("\u{1b}[2J"),
        },
    };
    RoundMeasurement::OwnJob {
        timeline,
        sinks: Some(vec![sink]),
    }
}

/// [`timeline`] with one sink.
#[must_use]
pub fn own_job(verdict: RowVerdict) -> DrillReport {
    report(with_sink(timeline(), verdict))
}

/// Three exact rounds, in which B's commit gaps are 2, 3 and 4 times those of A.
#[must_use]
pub fn comparison() -> DrillReport {
    let round = |(index, side): (usize, usize)| {
        let mut timeline = timeline();
        let factor = if side == 0 { 1 } else { index as u64 / 2 + 2 };
        for fault in &mut timeline.faults {
            fault.commit_gap_ms = fault.commit_gap_ms.map(|gap| gap * factor);
        }
        DrillRound {
            side,
            measured: with_sink(timeline, RowVerdict::Exact),
            end: RoundEnd::Complete,
        }
    };
    DrillReport {
        settings: vec![settings("a.yaml"), settings("b.yaml")],
        rounds: compare::order(3).enumerate().map(round).collect(),
        ..own_job(RowVerdict::Exact)
    }
}
