//! The faults of a drill in their order, drawn from a seed. A plan is also the file that `--replay` reads. Pure.

use crate::cases::{self, CaseTarget, DrillCase};
use crate::seed::Stream;
use holdfast_common::config::file::{EncodingError, decode};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The longest pause before a fault: the default checkpoint interval, so that a fault meets any phase of a checkpoint.
const PAUSE_MS_MAX: u64 = 1000;
/// Victims are drawn below a multiple of all small numbers of candidates, so that each candidate is equally likely.
const VICTIMS: u64 = 720_720;
/// The longest pause or fault that a file may ask for: an hour.
const TIME_MS_MAX: u64 = 3_600_000;

/// The faults of one drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrillPlan {
    /// The seed that the faults were drawn from.
    pub seed: u64,
    pub faults: Vec<PlannedFault>,
}

/// One fault. It begins only after the job has recovered from the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedFault {
    pub case: DrillCase,
    /// How long the job runs undisturbed first. See [`Self::pause_ms`].
    pub pause_before_ms: u64,
    /// How long the fault lasts; 0 for a process that ends. On a temporary cluster, a lost worker or machine also stays away
    /// until the job has recovered without it.
    pub duration_ms: u64,
    /// Picks among the candidates, modulo their number.
    pub victim: u64,
}

impl PlannedFault {
    /// The pause for a job with this checkpoint interval. A recovery ends with a checkpoint, so under a long interval a pause
    /// that is not stretched would leave almost nothing to replay.
    #[must_use]
    pub fn pause_ms(&self, checkpoint_interval: Duration) -> u64 {
        let interval_ms = checkpoint_interval.as_millis() as u64;
        self.pause_before_ms.saturating_mul(interval_ms.max(PAUSE_MS_MAX)) / PAUSE_MS_MAX
    }
}

/// Why a file is not a valid plan.
#[derive(Debug, thiserror::Error)]
pub enum InvalidPlan {
    #[error(transparent)]
    Encoding(#[from] EncodingError),
    /// The text is not the JSON of a plan.
    #[error("not a drill's plan: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("the plan has no faults")]
    Empty,
    /// A pause or a duration is longer than an hour.
    #[error("fault {number} of the plan has a pause or a duration above {TIME_MS_MAX} ms; shorten it")]
    TooLong {
        /// The fault's position, from 1.
        number: usize,
    },
}

impl DrillPlan {
    /// Draws `runs` faults of each case, and mixes them. Groups are expanded as for the user's job.
    ///
    /// Slowdowns come last: a cluster that has seen one keeps its longer timeouts, which would distort the other faults' times.
    #[must_use]
    pub fn generate(cases: &[DrillCase], runs: u32, seed: u64) -> Self {
        let mut faults = Vec::new();
        for case in cases::expand(cases, CaseTarget::OwnJob) {
            // A stream for each case: a seed gives a case the same faults, whichever other cases are drilled with it.
            let mut stream = Stream::new(seed, cases::name(case));
            let first_victim = stream.below(VICTIMS);
            let (shortest_ms, longest_ms) = duration_range_ms(case);
            faults.extend((0..runs).map(|run| PlannedFault {
                case,
                pause_before_ms: stream.below(PAUSE_MS_MAX),
                duration_ms: stream.between(shortest_ms, longest_ms),
                // The runs of a case go through its candidates in turn.
                victim: first_victim + u64::from(run),
            }));
        }
        Stream::new(seed, "order").shuffle(&mut faults);
        faults.sort_by_key(|fault| cases::is_slowdown(fault.case));
        Self { seed, faults }
    }

    /// Reads the content of a plan file.
    ///
    /// # Errors
    /// If it is not a plan, has no fault, or has an absurd time.
    pub fn from_json(bytes: &[u8]) -> Result<Self, InvalidPlan> {
        let plan: Self = serde_json::from_str(&decode(bytes)?)?;
        if plan.faults.is_empty() {
            return Err(InvalidPlan::Empty);
        }
        let is_too_long = |fault: &PlannedFault| fault.pause_before_ms.max(fault.duration_ms) > TIME_MS_MAX;
        match plan.faults.iter().position(is_too_long) {
            Some(index) => Err(InvalidPlan::TooLong { number: index + 1 }),
            None => Ok(plan),
        }
    }

    /// The content of a plan file.
    #[must_use]
    pub fn to_json(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }
}

/// The shortest and the longest duration. A lasting fault outlasts the default checkpoint interval and the default timeouts of
/// a leader and of a suspected worker.
fn duration_range_ms(case: DrillCase) -> (u64, u64) {
    match case {
        DrillCase::Leader
        | DrillCase::LeaderGraceful
        | DrillCase::Follower
        | DrillCase::Worker
        | DrillCase::WorkerGraceful
        | DrillCase::Rescale
        | DrillCase::Update => (0, 0),
        DrillCase::Blip => (1000, 1000),
        _ => (1200, 2200),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn all(runs: u32, seed: u64) -> DrillPlan {
        DrillPlan::generate(&[DrillCase::All], runs, seed)
    }

    fn of_case(plan: &DrillPlan, case: DrillCase) -> Vec<PlannedFault> {
        let mut faults: Vec<_> = plan.faults.iter().filter(|f| f.case == case).copied().collect();
        faults.sort_by_key(|fault| fault.victim);
        faults
    }

    #[test]
    fn a_seed_decides_the_plan() {
        for seed in 0..200 {
            let plan = all(3, seed);
            assert_eq!(plan, all(3, seed));
            assert_ne!(plan.faults, all(3, seed + 1).faults, "seed {seed}");
            assert!(
                plan.faults
                    .is_sorted_by_key(|fault| cases::is_slowdown(fault.case))
            );
            for case in cases::expand(&[DrillCase::All], CaseTarget::OwnJob) {
                let faults = of_case(&plan, case);
                assert_eq!(faults.len(), 3, "seed {seed}, {case:?}");
                assert_eq!(faults, of_case(&DrillPlan::generate(&[case], 3, seed), case));
            }
        }
    }

    #[test]
    fn a_pause_meets_the_same_phase_of_a_longer_checkpoint_interval() {
        let fault = PlannedFault {
            pause_before_ms: 750,
            ..all(1, 0).faults[0]
        };
        let pauses = [0, 300, 1000, 60_000].map(|ms| fault.pause_ms(Duration::from_millis(ms)));
        assert_eq!(pauses, [750, 750, 750, 45_000]);
    }

    #[test]
    fn a_plan_file_reads_back_however_it_was_saved() {
        for seed in (0..50).chain([u64::MAX]) {
            let plan = all(2, seed);
            let text = format!("\u{feff}{}\n\n", plan.to_json()).replace('\n', "\r\n");
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [plan.to_json().into_bytes(), text.into_bytes(), wide] {
                assert_eq!(DrillPlan::from_json(&bytes).unwrap(), plan);
            }
        }
    }

    #[test]
    fn an_invalid_plan_file_is_rejected() {
        let plan = |fault: &str| format!(r#"{{"seed": 1, "faults": [{fault}]}}"#);
        let fault = |case: &str, duration_ms: u64| {
            format!(
                r#"{{"case": "{case}", "pause_before_ms": 0, "duration_ms": {duration_ms}, "victim": 0}}"#
            )
        };
        for (text, reason) in [
            (String::new(), "not a drill's plan"),
            (plan(""), "no faults"),
            (plan(&fault("all", 0)), "unknown fault \"all\""),
            (plan(&fault("blip", u64::MAX)), "fault 1 of the plan"),
            (plan(&fault("blip", 1).replace("victim", "victm")), "victm"),
        ] {
            let error = DrillPlan::from_json(text.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
