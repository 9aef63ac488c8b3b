//! What an operator does to a running job, as steps among the faults.

use super::rounds::ROUND_MS;
use super::{Fault, Plan, Step};
use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};

/// A round's first fault comes up to so long after its first operations, which last some hundred milliseconds.
const OPENING_DELAY_MS: u64 = 300;

/// An operation on the job of `kafka` or of a stateful workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// A savepoint, after which the job goes on.
    Savepoint,
    /// A stop with a savepoint, and a new job from it.
    Restore,
    /// An edit that keeps all state and the result.
    Update,
    /// An edit that fails, so that the job returns to its script.
    UpdateFailing,
    /// Another parallelism.
    Rescale,
}

impl Operation {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Savepoint,
        Self::Restore,
        Self::Update,
        Self::UpdateFailing,
        Self::Rescale,
    ];

    /// The name of its steps.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Savepoint => "savepoint",
            Self::Restore => "restore",
            Self::Update => "update",
            Self::UpdateFailing => "update-failing",
            Self::Rescale => "rescale",
        }
    }

    /// The operation of a step's name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|operation| operation.name() == name)
    }

    /// A step on the job of this number. It lasts for as long as the operation does.
    #[must_use]
    pub fn step(self, id: u32, at_ms: u64, job: u64, choice: u64) -> Step {
        Step {
            id,
            name: self.name().to_owned(),
            at_ms,
            for_ms: 0,
            fault: Fault::Operate {
                operation: self,
                job,
                choice,
            },
        }
    }
}

/// The argument of the campaigns in rounds.
#[derive(Debug, clap::Args)]
pub struct OperationArgs {
    /// Each round has two operations on each job: these, or without a list all. Only faults during an operation count then.
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    operations: Option<Vec<Operation>>,
}

impl OperationArgs {
    /// Adds the operations to a plan in rounds: for each job one that opens the round, and one at any time in it.
    pub fn add_to(&self, plan: &mut Plan) {
        let wanted = match self.operations.as_deref() {
            None => return,
            Some([]) => &Operation::ALL,
            Some(wanted) => wanted,
        };
        let mut random = Stream::new(plan.seed, "operations");
        for step in plan
            .steps
            .iter_mut()
            .filter(|step| step.at_ms.is_multiple_of(ROUND_MS))
        {
            step.at_ms += random.below(OPENING_DELAY_MS);
        }
        let mut bag = Vec::new();
        for round in 0..plan.fault_phase_ms.div_ceil(ROUND_MS) {
            for job in 0..plan.workloads.len() as u64 {
                for after_ms in [0, random.below(ROUND_MS)] {
                    if bag.is_empty() {
                        bag = wanted.to_vec();
                        random.shuffle(&mut bag);
                    }
                    let (id, at_ms) = (plan.steps.len() as u32 + 1, round * ROUND_MS + after_ms);
                    plan.steps.extend(
                        bag.pop()
                            .map(|operation| operation.step(id, at_ms, job, random.below(60))),
                    );
                }
            }
        }
        // Stable, so that a round's opening fault stays its first step.
        plan.steps.sort_by_key(|step| step.at_ms / ROUND_MS);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::plan::rounds::{Density, draw_kafka};

    #[test]
    fn each_round_keeps_its_faults_and_gets_two_operations_for_each_job() {
        let density = Density {
            fault_phase_ms: 10 * ROUND_MS,
            burst: 3,
            only: &[],
        };
        let faults = draw_kafka(7, 1, &density).unwrap();
        let mut plan = faults.clone();
        OperationArgs { operations: None }.add_to(&mut plan);
        assert_eq!(plan, faults);
        OperationArgs {
            operations: Some(Vec::new()),
        }
        .add_to(&mut plan);
        let rounds = |plan: &Plan| -> Vec<Vec<String>> {
            let rounds = plan
                .steps
                .chunk_by(|a, b| a.at_ms / ROUND_MS == b.at_ms / ROUND_MS);
            rounds
                .map(|round| round.iter().map(|step| step.name.clone()).collect())
                .collect()
        };
        assert_eq!(rounds(&plan).len(), 10);
        for (with, without) in rounds(&plan).iter().zip(rounds(&faults)) {
            assert!(
                with.starts_with(&without) && with.len() == without.len() + 2,
                "{with:?}"
            );
        }
        for operation in Operation::ALL {
            assert_eq!(
                plan.steps
                    .iter()
                    .filter(|step| step.name == operation.name())
                    .count(),
                4
            );
        }
    }
}
