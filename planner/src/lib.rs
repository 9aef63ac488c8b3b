//! The planner of a process: REST, the leader and a worker's agent all ask it, and each script is planned once. Planning runs
//! on threads for blocking work, a few at a time and under a deadline.

use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_common::features;
use holdfast_common::limits::{PLAN_DEADLINE, PLANS_AT_ONCE, PLANS_KEPT_MAX};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_sql::PlanError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// A script, planned.
#[derive(Debug, Clone)]
pub struct Planned {
    /// Its graph.
    pub graph: Arc<JobGraph>,
    /// See [`JobGraph::fingerprint`].
    pub fingerprint: String,
}

/// Why there is no plan.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NoPlan {
    /// The script is wrong, or asks for what this build does not have.
    #[error("{0}")]
    Refused(PlanError),
    /// The planner has failed.
    #[error("{0}")]
    Failed(String),
}

/// A job as the log has it, and its plan once that is made. Whoever asks meanwhile waits for the same one.
struct Kept {
    sql: String,
    settings: BTreeMap<String, String>,
    plan: OnceLock<Result<Planned, NoPlan>>,
}

/// See the module. Clones share the plans.
#[derive(Clone)]
pub struct Planner {
    registry: Arc<dyn ConnectorRegistry>,
    /// Those that were wanted last stand first.
    kept: Arc<Mutex<VecDeque<Arc<Kept>>>>,
    /// Jobs have turns of their own, so that no script that is being submitted holds up a failover.
    job_turns: Arc<Semaphore>,
    draft_turns: Arc<Semaphore>,
}

fn plan(sql: &str, base: &Configuration, registry: &dyn ConnectorRegistry) -> Result<Planned, NoPlan> {
    let graph = holdfast_sql::plan(sql, base, registry).map_err(NoPlan::Refused)?;
    Ok(Planned {
        fingerprint: graph.fingerprint(),
        graph: Arc::new(graph),
    })
}

/// The settings of a job in the log. One that names no plan level was submitted before jobs had one.
fn job_configuration(settings: &BTreeMap<String, String>) -> Result<Configuration, ConfigError> {
    let mut base = Configuration::from_pairs(settings)?;
    let key = options::PLAN_LEVEL.info.key;
    if !base.is_set(key) {
        base.set(key, &(features::PLAN_LEVELS - 1).to_string())?;
    }
    Ok(base)
}

impl Planner {
    /// Plans with these connectors.
    #[must_use]
    pub fn new(registry: Arc<dyn ConnectorRegistry>) -> Self {
        Self {
            registry,
            kept: Arc::default(),
            job_turns: Arc::new(Semaphore::new(PLANS_AT_ONCE)),
            draft_turns: Arc::new(Semaphore::new(PLANS_AT_ONCE)),
        }
    }

    /// Plans a script that is no job yet, over the settings `base`. Nothing is kept: see [`Self::keep`].
    ///
    /// # Errors
    /// See [`NoPlan`].
    pub async fn draft(&self, sql: String, base: Configuration) -> Result<Planned, NoPlan> {
        self.in_turn(move |registry| plan(&sql, &base, registry)).await?
    }

    /// A draft is about to become a job, whose settings are those of its graph.
    pub fn keep(&self, sql: &str, planned: &Planned) {
        let _ = self
            .entry(sql, &planned.graph.settings)
            .plan
            .set(Ok(planned.clone()));
    }

    /// The plan of a job. A refusal is not kept, since what a script refers to may come back.
    ///
    /// # Errors
    /// See [`NoPlan`].
    pub async fn of_job(&self, sql: &str, settings: &BTreeMap<String, String>) -> Result<Planned, NoPlan> {
        let kept = self.entry(sql, settings);
        if let Some(Ok(planned)) = kept.plan.get() {
            return Ok(planned.clone());
        }
        let base = job_configuration(settings).map_err(|error| NoPlan::Failed(error.to_string()))?;
        let all = Arc::clone(&self.kept);
        // The plan is kept on that thread: a leader that steps down does not wait for it, and may lead again.
        let work = move |registry: &dyn ConnectorRegistry| {
            let planned = kept.plan.get_or_init(|| plan(&kept.sql, &base, registry)).clone();
            if planned.is_err() {
                all.lock().retain(|other| !Arc::ptr_eq(other, &kept));
            }
            planned
        };
        self.run(&self.job_turns, work).await?
    }

    /// The connectors that it plans with.
    #[must_use]
    pub fn registry(&self) -> Arc<dyn ConnectorRegistry> {
        Arc::clone(&self.registry)
    }

    fn entry(&self, sql: &str, settings: &BTreeMap<String, String>) -> Arc<Kept> {
        let mut all = self.kept.lock();
        let known = all
            .iter()
            .position(|kept| kept.sql == sql && kept.settings == *settings);
        let kept = known.and_then(|at| all.remove(at)).unwrap_or_else(|| {
            Arc::new(Kept {
                sql: sql.to_owned(),
                settings: settings.clone(),
                plan: OnceLock::new(),
            })
        });
        all.truncate(PLANS_KEPT_MAX - 1);
        all.push_front(Arc::clone(&kept));
        kept
    }

    /// Does work that is as heavy as a draft.
    ///
    /// # Errors
    /// If it panics or takes too long.
    pub async fn in_turn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn ConnectorRegistry) -> T + Send + 'static,
    ) -> Result<T, NoPlan> {
        self.run(&self.draft_turns, work).await
    }

    /// The deadline begins with the turn.
    async fn run<T: Send + 'static>(
        &self,
        turns: &Arc<Semaphore>,
        work: impl FnOnce(&dyn ConnectorRegistry) -> T + Send + 'static,
    ) -> Result<T, NoPlan> {
        let turn = Arc::clone(turns).acquire_owned().await;
        let registry = Arc::clone(&self.registry);
        let working = holdfast_runtime::blocking(move || {
            // The caller may be gone: the turn is over when the work is.
            let _turn = turn;
            work(registry.as_ref())
        });
        match tokio::time::timeout(PLAN_DEADLINE, working).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(panic)) => Err(NoPlan::Failed(format!("planning has panicked: {panic}"))),
            Err(_) => Err(NoPlan::Failed(format!(
                "planning took over {} s",
                PLAN_DEADLINE.as_secs()
            ))),
        }
    }
}

#[cfg(test)]
mod tests;
