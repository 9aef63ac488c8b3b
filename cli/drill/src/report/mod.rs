//! What a drill of any kind has found. The terminal, the JSON and the HTML page all show this one model. Pure.
//!
//! A drill has one round, and a comparison has several for each of its two settings. [`criteria`] decides whether it has passed.

pub mod compare;
pub mod criteria;
pub mod figures;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
pub mod json;

use crate::cases::{self, FailoverTiming};
use crate::plan::DrillPlan;
use crate::result::CaseResult;
use crate::timeline::DrillTimeline;
use crate::verdict::{RowVerdict, SinkVerdict};
use criteria::PassCriteria;
use figures::FaultCost;
use holdfast_common::config::Configuration;

/// Everything that a drill reports.
#[derive(Debug, Clone)]
pub struct DrillReport {
    /// What was drilled, such as a script's name.
    pub subject: String,
    /// The version of the cluster.
    pub version: String,
    /// The command that repeats the drill, without secrets.
    pub command: String,
    /// `None` for the built-in job, whose faults have a fixed order.
    pub plan: Option<DrillPlan>,
    pub criteria: PassCriteria,
    /// One, or the two of a comparison.
    pub settings: Vec<NamedSettings>,
    /// In the order in which they ran.
    pub rounds: Vec<DrillRound>,
}

/// The settings of a cluster.
#[derive(Debug, Clone)]
pub struct NamedSettings {
    /// Their file in a comparison; otherwise empty.
    pub name: String,
    pub values: Configuration,
}

/// One pass through the faults, on one cluster.
#[derive(Debug, Clone)]
pub struct DrillRound {
    /// The index into [`DrillReport::settings`].
    pub side: usize,
    pub measured: RoundMeasurement,
    pub end: RoundEnd,
}

/// What each kind of drill measures.
#[derive(Debug, Clone)]
pub enum RoundMeasurement {
    BuiltInJob {
        cases: Vec<CaseResult>,
        timing: FailoverTiming,
    },
    OwnJob {
        timeline: DrillTimeline,
        /// `None` unless the jobs have finished.
        sinks: Option<Vec<SinkVerdict>>,
    },
    RealCluster {
        timeline: DrillTimeline,
    },
}

/// How a round has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoundEnd {
    Complete,
    Interrupted,
    /// With the error's message.
    Failed(String),
}

/// The verdict on a drill's rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrillVerdict {
    /// That of the worst sink.
    Rows(RowVerdict),
    /// The drill has ended before all rows were written.
    Incomplete,
    /// The job writes to its real sinks.
    NotCompared,
}

impl DrillVerdict {
    /// Its name in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Rows(verdict) => verdict.name(),
            Self::Incomplete => "incomplete",
            Self::NotCompared => "not-compared",
        }
    }

    /// Its words in a headline.
    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::Rows(RowVerdict::AtLeastOnce) => "at-least-once, as guaranteed",
            Self::NotCompared => "rows were not compared",
            other => other.name(),
        }
    }

    /// The verdict on several rounds. Wrong rows outweigh an early end.
    fn of_all(rounds: &[DrillRound]) -> Self {
        let badness = |verdict: &Self| match verdict {
            Self::NotCompared => (0, None),
            Self::Rows(RowVerdict::Wrong) => (3, None),
            Self::Rows(verdict) => (1, Some(*verdict)),
            Self::Incomplete => (2, None),
        };
        rounds
            .iter()
            .map(DrillRound::verdict)
            .max_by_key(badness)
            .unwrap_or(Self::Incomplete)
    }
}

impl DrillRound {
    #[must_use]
    pub fn verdict(&self) -> DrillVerdict {
        match &self.measured {
            RoundMeasurement::BuiltInJob { cases, .. } if !cases.iter().all(CaseResult::is_exactly_once) => {
                DrillVerdict::Rows(RowVerdict::Wrong)
            }
            RoundMeasurement::BuiltInJob { .. } if self.end == RoundEnd::Complete => {
                DrillVerdict::Rows(RowVerdict::Exact)
            }
            RoundMeasurement::BuiltInJob { .. } => DrillVerdict::Incomplete,
            RoundMeasurement::OwnJob { .. } => {
                let worst = self.sinks().iter().map(|sink| sink.verdict).max();
                worst.map_or(DrillVerdict::Incomplete, DrillVerdict::Rows)
            }
            RoundMeasurement::RealCluster { .. } => DrillVerdict::NotCompared,
        }
    }

    /// The verdicts on the sinks of the user's job.
    #[must_use]
    pub fn sinks(&self) -> &[SinkVerdict] {
        match &self.measured {
            RoundMeasurement::OwnJob {
                sinks: Some(sinks), ..
            } => sinks,
            _ => &[],
        }
    }

    /// The measurements of the built-in job.
    #[must_use]
    pub fn built_in_cases(&self) -> &[CaseResult] {
        match &self.measured {
            RoundMeasurement::BuiltInJob { cases, .. } => cases,
            _ => &[],
        }
    }

    /// `None` for the built-in job, which has a trace of each fault instead.
    #[must_use]
    pub fn timeline(&self) -> Option<&DrillTimeline> {
        match &self.measured {
            RoundMeasurement::BuiltInJob { .. } => None,
            RoundMeasurement::OwnJob { timeline, .. } | RoundMeasurement::RealCluster { timeline } => {
                Some(timeline)
            }
        }
    }

    /// What each fault has cost, in their order.
    #[must_use]
    pub fn costs(&self) -> Vec<FaultCost> {
        let records = self.timeline().into_iter().flat_map(|timeline| &timeline.faults);
        let planned = records.map(|fault| FaultCost {
            case: cases::name(fault.case).to_owned(),
            has_hit_job: fault.has_hit_job,
            refusal: fault.refusal.clone(),
            commit_gap_ms: fault.commit_gap_ms,
            recovery_ms: fault.recovery_ms,
            restarts: fault.restarts.into(),
        });
        let built_in = self.built_in_cases().iter().flat_map(|case| {
            case.failures.iter().map(|fault| FaultCost {
                case: case.case.clone(),
                // The built-in job never ends, and its clients use every coordinator.
                has_hit_job: true,
                refusal: None,
                commit_gap_ms: Some(fault.commit_gap_ms.ceil() as u64),
                recovery_ms: fault.moments.recovered().map(|millis| millis.ceil() as u64),
                restarts: fault.restarts.into(),
            })
        });
        planned.chain(built_in).collect()
    }
}

impl DrillReport {
    #[must_use]
    pub fn verdict(&self) -> DrillVerdict {
        DrillVerdict::of_all(&self.rounds)
    }

    #[must_use]
    pub fn is_comparison(&self) -> bool {
        self.settings.len() > 1
    }

    /// The costs of all rounds.
    #[must_use]
    pub fn costs(&self) -> Vec<FaultCost> {
        self.rounds.iter().flat_map(DrillRound::costs).collect()
    }

    /// The first line of every report, after its `PASSED` or `FAILED`.
    #[must_use]
    pub fn headline(&self) -> String {
        let costs = self.costs();
        let hits = costs.iter().filter(|cost| cost.has_hit_job).count();
        let plural = if costs.len() == 1 { "" } else { "s" };
        format!(
            "{}; {hits} of {} fault{plural} hit the job",
            self.verdict().describe(),
            costs.len()
        )
    }

    /// A round of a comparison by its position, such as `round 2, B (fast.yaml)`.
    #[must_use]
    pub fn round_name(&self, index: usize) -> String {
        let side = self.rounds.get(index).map_or(0, |round| round.side);
        format!("round {}, {}", index / 2 + 1, self.side_name(side))
    }

    /// Such as `B (fast.yaml)`.
    #[must_use]
    pub fn side_name(&self, side: usize) -> String {
        let name = self.settings.get(side).map_or("", |settings| &settings.name);
        format!("{} ({name})", if side == 0 { "A" } else { "B" })
    }
}
