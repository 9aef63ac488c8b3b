//! Decides whether a drill has passed. Pure.

use super::figures::KeyFigure;
use super::{DrillReport, DrillRound, DrillVerdict, RoundEnd};
use crate::verdict::RowVerdict;

/// What the user asks of a drill, besides right rows and a fault that hits the job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PassCriteria {
    pub commit_gap_ms_max: Option<u64>,
    pub recovery_ms_max: Option<u64>,
    /// Of all faults of a round together.
    pub restarts_max: Option<u64>,
    /// Whether the verdict *unknown* passes.
    pub allows_unknown: bool,
}

/// Why a drill has not passed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrillFailure {
    #[error("rows were lost, duplicated or changed")]
    WrongRows,
    #[error("the rows differ, as they can without faults; --allow-unknown accepts that")]
    UnknownRows,
    /// With the error's message.
    #[error("{0}")]
    Aborted(String),
    #[error("the drill was interrupted")]
    Interrupted,
    #[error("the jobs did not finish, so their rows were not compared")]
    Unfinished,
    #[error(
        "no fault hit the job: a fault counts if it touches the job's leader, workers, storage or tables while the job has \
         unread input; choose other cases, or a lower --load"
    )]
    NoHit,
    #[error(
        "no sink has a row, so no fault could lose or repeat one; choose an --input for which the script writes rows"
    )]
    NoRows,
    #[error("no fault was injected, because the drill refused each")]
    AllRefused,
    #[error("{}: {}, above {} {}", figure.label(), figure.display(Some(*value)), figure.flag(), figure.display(Some(*limit)))]
    Exceeded {
        figure: KeyFigure,
        value: u64,
        limit: u64,
    },
    /// A fault that hit the job has no value, so the threshold proves nothing.
    #[error("{} was not checked, because the job did not commit again after a fault of {case}", figure.flag())]
    Unmeasured { figure: KeyFigure, case: String },
}

impl PassCriteria {
    #[must_use]
    pub fn limit(&self, figure: KeyFigure) -> Option<u64> {
        match figure {
            KeyFigure::CommitGap => self.commit_gap_ms_max,
            KeyFigure::Recovery => self.recovery_ms_max,
            KeyFigure::Restarts => self.restarts_max,
        }
    }

    /// The failures of a round that do not concern a threshold's value.
    fn check(&self, round: &DrillRound) -> Vec<DrillFailure> {
        let mut failures = Vec::new();
        let sinks = round.sinks();
        match round.verdict() {
            DrillVerdict::Rows(RowVerdict::Wrong) => failures.push(DrillFailure::WrongRows),
            DrillVerdict::Rows(RowVerdict::Unknown) if !self.allows_unknown => {
                failures.push(DrillFailure::UnknownRows)
            }
            DrillVerdict::Rows(_) if !sinks.is_empty() && sinks.iter().all(|sink| sink.rows == 0) => {
                failures.push(DrillFailure::NoRows)
            }
            DrillVerdict::Incomplete if round.end == RoundEnd::Complete => {
                failures.push(DrillFailure::Unfinished)
            }
            DrillVerdict::Rows(_) | DrillVerdict::Incomplete | DrillVerdict::NotCompared => {}
        }
        let costs = round.costs();
        let hits = || costs.iter().filter(|cost| cost.has_hit_job);
        let are_refused = !costs.is_empty() && costs.iter().all(|cost| cost.refusal.is_some());
        match &round.end {
            RoundEnd::Failed(message) => failures.push(DrillFailure::Aborted(message.clone())),
            RoundEnd::Interrupted => failures.push(DrillFailure::Interrupted),
            RoundEnd::Complete if are_refused => failures.push(DrillFailure::AllRefused),
            RoundEnd::Complete if hits().next().is_none() => failures.push(DrillFailure::NoHit),
            RoundEnd::Complete => {
                for figure in KeyFigure::ALL
                    .into_iter()
                    .filter(|figure| self.limit(*figure).is_some())
                {
                    let unmeasured = hits().find(|cost| figure.of_fault(cost).is_none());
                    failures.extend(unmeasured.map(|cost| DrillFailure::Unmeasured {
                        figure,
                        case: cost.case.clone(),
                    }));
                }
            }
        }
        failures
    }
}

/// Why the drill has not passed, each reason once. Every round must pass.
#[must_use]
pub fn failures(report: &DrillReport) -> Vec<DrillFailure> {
    let mut failures = Vec::new();
    for failure in report
        .rounds
        .iter()
        .flat_map(|round| report.criteria.check(round))
    {
        if !failures.contains(&failure) {
            failures.push(failure);
        }
    }
    if report.rounds.is_empty() {
        failures.push(DrillFailure::NoHit);
    }
    for figure in KeyFigure::ALL {
        if let Some((value, limit)) = figure.of_report(report).zip(report.criteria.limit(figure))
            && value > limit
        {
            failures.push(DrillFailure::Exceeded { figure, value, limit });
        }
    }
    failures
}

/// The first word of a report.
#[must_use]
pub fn status(failures: &[DrillFailure]) -> &'static str {
    match failures {
        [] => "PASSED",
        [DrillFailure::Interrupted] => "INTERRUPTED",
        _ => "FAILED",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{RoundMeasurement, fixture};
    use crate::timeline::FaultRecord;

    fn with_faults(change: fn(&mut FaultRecord)) -> DrillReport {
        let mut timeline = fixture::timeline();
        timeline.faults.iter_mut().for_each(change);
        fixture::report(RoundMeasurement::RealCluster { timeline })
    }

    #[test]
    fn only_exact_and_guaranteed_rows_pass_unless_unknown_is_allowed() {
        for (verdict, allows_unknown, expected) in [
            (RowVerdict::Exact, false, None),
            (RowVerdict::AtLeastOnce, false, None),
            (RowVerdict::Unknown, false, Some(DrillFailure::UnknownRows)),
            (RowVerdict::Unknown, true, None),
            (RowVerdict::Wrong, true, Some(DrillFailure::WrongRows)),
        ] {
            let mut report = fixture::own_job(verdict);
            report.criteria.allows_unknown = allows_unknown;
            assert_eq!(failures(&report), Vec::from_iter(expected), "{verdict:?}");
        }
    }

    #[test]
    fn a_threshold_holds_up_to_its_value_in_every_kind_of_drill() {
        for (report, values) in [
            (fixture::own_job(RowVerdict::Exact), [2400, 3100, 3]),
            (with_faults(|_| {}), [2400, 3100, 3]),
            (fixture::built_in(), [1100, 930, 2]),
        ] {
            for (figure, value) in KeyFigure::ALL.into_iter().zip(values) {
                let limited = |limit: u64| {
                    let of = |wanted| (figure == wanted).then_some(limit);
                    let criteria = PassCriteria {
                        commit_gap_ms_max: of(KeyFigure::CommitGap),
                        recovery_ms_max: of(KeyFigure::Recovery),
                        restarts_max: of(KeyFigure::Restarts),
                        allows_unknown: false,
                    };
                    failures(&DrillReport {
                        criteria,
                        ..report.clone()
                    })
                };
                assert_eq!(limited(value), []);
                assert_eq!(
                    limited(value - 1),
                    [DrillFailure::Exceeded {
                        figure,
                        value,
                        limit: value - 1
                    }]
                );
            }
        }
    }

    #[test]
    fn a_drill_that_proves_nothing_is_no_pass() {
        assert_eq!(
            failures(&with_faults(|fault| fault.has_hit_job = false)),
            [DrillFailure::NoHit]
        );
        let refused = with_faults(|fault| fault.refusal = Some("no quorum would remain".to_owned()));
        assert_eq!(failures(&refused), [DrillFailure::AllRefused]);

        let mut empty = fixture::own_job(RowVerdict::Exact);
        if let RoundMeasurement::OwnJob { sinks, .. } = &mut empty.rounds[0].measured {
            sinks.iter_mut().flatten().for_each(|sink| sink.rows = 0);
        }
        assert_eq!(failures(&empty), [DrillFailure::NoRows]);

        let mut unmeasured = with_faults(|fault| fault.recovery_ms = None);
        unmeasured.criteria.recovery_ms_max = Some(60_000);
        assert!(matches!(
            failures(&unmeasured)[..],
            [DrillFailure::Unmeasured { .. }]
        ));

        let mut unfinished = fixture::report(RoundMeasurement::OwnJob {
            timeline: fixture::timeline(),
            sinks: None,
        });
        assert_eq!(failures(&unfinished), [DrillFailure::Unfinished]);
        unfinished.rounds[0].end = RoundEnd::Interrupted;
        assert_eq!(status(&failures(&unfinished)), "INTERRUPTED");
        assert_eq!(unfinished.verdict(), DrillVerdict::Incomplete);
    }

    #[test]
    fn one_wrong_round_fails_a_comparison() {
        let mut report = fixture::comparison();
        assert_eq!(failures(&report), []);
        report.rounds[2].measured = fixture::own_job(RowVerdict::Wrong).rounds.remove(0).measured;
        assert_eq!(failures(&report), [DrillFailure::WrongRows]);
        assert_eq!(report.verdict(), DrillVerdict::Rows(RowVerdict::Wrong));
    }
}
