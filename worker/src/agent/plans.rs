//! Plans of jobs: the agent plans the script itself and must reach the leader's plan. Its operators take over the uids that
//! the leader names.

use holdfast_dataflow::graph::JobGraph;
use holdfast_planner::{PlannedJob, Planner};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Why there is no plan.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct PlanError {
    /// What happened.
    pub reason: String,
    /// This version plans the script differently than the leader's.
    pub is_other: bool,
}

impl From<String> for PlanError {
    fn from(reason: String) -> Self {
        Self {
            reason,
            is_other: false,
        }
    }
}

/// The plan of a script, checked against the leader's fingerprint, with these uids for its operators; with none they keep
/// their own.
///
/// # Errors
/// If the script cannot be planned here, or is planned differently.
pub async fn as_leader_has(
    planner: &Planner,
    sql: &str,
    settings: &BTreeMap<String, String>,
    fingerprint: &str,
    uids: &[String],
) -> Result<Arc<JobGraph>, PlanError> {
    let planned = planner.plan_job(sql, settings).await;
    let PlannedJob {
        mut graph,
        fingerprint: reached,
    } = planned.map_err(|reason| format!("the script cannot be planned here: {reason}"))?;
    if reached != fingerprint {
        return Err(PlanError {
            reason: format!(
                "this worker's version, {}, plans the script differently than the leader's (fingerprint {reached} instead \
                 of {fingerprint}); run one version of Holdfast everywhere",
                super::run::VERSION
            ),
            is_other: true,
        });
    }
    let own = graph
        .vertices
        .iter()
        .flat_map(|vertex| &vertex.chain)
        .map(|node| &node.uid);
    if !uids.is_empty() && own.ne(uids) {
        Arc::make_mut(&mut graph).adopt(uids).map_err(|e| e.to_string())?;
    }
    Ok(graph)
}
