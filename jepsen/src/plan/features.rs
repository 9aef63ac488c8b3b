//! The product's optional mechanisms that a seed switches on in a plan of `jepsen run`.

use super::{FLIP_CHECKPOINT, Fault, Plan, Step};
use crate::model::queries::Query;
use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};

/// CI's slice names seeds below this one, so they switch nothing on.
const FIRST_VARIED_SEED: u64 = 1000;

/// How a run's jobs are placed, read and scaled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFeatures {
    /// A job takes few workers, as by the product's default.
    pub packed: bool,
    /// The `datagen` sources of the stream workloads have watermark alignment.
    pub aligned: bool,
    /// The autoscaler rescales jobs.
    pub autoscaled: bool,
    /// Jobs have hot standbys, where slots are free.
    #[serde(default)]
    pub hot_standby: bool,
}

/// Draws from a stream of its own, so the plan's steps stay the same.
pub fn vary(plan: &mut Plan) {
    let is_varied = plan.seed >= FIRST_VARIED_SEED;
    let is_flip = |step: &Step| step.name == FLIP_CHECKPOINT;
    if plan.steps.iter().any(is_flip) && (is_varied || plan.steps.iter().all(is_flip)) {
        // Little state would be inline, and leave only manifests to corrupt.
        plan.swarm.inline_threshold_kb = Some(0);
    }
    if !is_varied {
        return;
    }
    // The other workloads' checkers take a rescale for a restart without a cause, and an operation checks the parallelism.
    let is_operation = |step: &Step| matches!(step.fault, Fault::Operate { .. });
    let may_rescale = plan.workloads.iter().all(|name| Query::by_name(name).is_some())
        && !plan.steps.iter().any(is_operation);
    let mut random = Stream::new(plan.seed, "features");
    plan.swarm.features = JobFeatures {
        packed: random.per_mille(330),
        aligned: random.per_mille(330),
        autoscaled: random.per_mille(660) && may_rescale,
        hot_standby: random.per_mille(330),
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Mode;
    use crate::plan::generate::{PlanOptions, draw};

    /// The plans of a hundred seeds.
    fn varied(first_seed: u64, workload: &str, fault: &'static str) -> Vec<Plan> {
        let options = PlanOptions {
            faults: vec![fault],
            swarm: false,
            workloads: vec![workload.to_owned()],
            fault_phase_ms: 10_000,
            mode: Mode::Isolated,
            object_storage: true,
        };
        let mut plans: Vec<Plan> = (0..100).map(|n| draw(first_seed + n, &options)).collect();
        plans.iter_mut().for_each(vary);
        plans
    }

    #[test]
    fn later_seeds_switch_on_what_their_checkers_allow() {
        let drawn = |first_seed, workload, fault| {
            let plans = varied(first_seed, workload, fault);
            let any = |has: fn(JobFeatures) -> bool| plans.iter().any(|plan| has(plan.swarm.features));
            [
                any(|f| f.packed),
                any(|f| f.aligned),
                any(|f| f.autoscaled),
                any(|f| f.hot_standby),
            ]
        };
        assert_eq!(drawn(900, "aggregates", "kill-worker"), [false; 4]);
        assert_eq!(drawn(1000, "aggregates", "kill-worker"), [true; 4]);
        assert_eq!(drawn(1000, "aggregates", "rescale"), [true, true, false, true]);
        assert_eq!(drawn(1000, "eos", "kill-worker"), [true, true, false, true]);
    }

    #[test]
    fn a_run_that_corrupts_checkpoints_has_parts_to_corrupt() {
        for plan in varied(300, "eos", FLIP_CHECKPOINT) {
            assert_eq!(plan.swarm.inline_threshold_kb, Some(0));
        }
    }
}
