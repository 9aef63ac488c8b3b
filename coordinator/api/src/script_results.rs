//! The results of a submitted script's statements that start no job: `EXPLAIN`, `SHOW` and `DESCRIBE`.

use super::job_request::JobRequest;
use super::jobs::summaries;
use super::operations::new_job::plan_new_job;
use super::{Api, ApiError};
use holdfast_rest::job_lookup;
use holdfast_rest::model::JobSummary;
use holdfast_sql::{AnalyzedScript, ScriptStep};
use serde_json::{Value, json};

/// Whether a script has a statement with a result.
pub(super) fn has_results(analyzed: &AnalyzedScript) -> bool {
    use ScriptStep::{DescribeJob, Explain, Rows, ShowJobs, Text};
    let has_result = |step: &ScriptStep| {
        matches!(
            step,
            Explain(_) | Rows { .. } | Text(_) | ShowJobs | DescribeJob(_)
        )
    };
    analyzed.steps.iter().any(has_result)
}

/// The text of each `EXPLAIN`. These are planned before the script changes anything, because they may be wrong.
pub(super) async fn plans(
    api: &Api,
    analyzed: &AnalyzedScript,
    request: &JobRequest,
) -> Result<Vec<String>, ApiError> {
    let mut plans = Vec::new();
    for step in &analyzed.steps {
        if let ScriptStep::Explain(sql) = step {
            let new = plan_new_job(api, sql, request, None).await?;
            plans.push(holdfast_sql::explain(&new.planned.graph));
        }
    }
    Ok(plans)
}

/// All results in the script's order, with the script's [`plans`].
pub(super) async fn results(
    api: &Api,
    analyzed: &AnalyzedScript,
    plans: Vec<String>,
) -> Result<Vec<Value>, ApiError> {
    let mut plans = plans.into_iter();
    let mut results = Vec::new();
    for step in &analyzed.steps {
        results.push(match step {
            ScriptStep::Rows { columns, rows } => json!({ "columns": columns, "rows": rows }),
            ScriptStep::Text(text) => json!({ "text": text }),
            ScriptStep::Explain(_) => json!({ "text": plans.next() }),
            ScriptStep::ShowJobs => job_table(api, None).await?,
            ScriptStep::DescribeJob(job) => job_table(api, Some(job)).await?,
            _ => continue,
        });
    }
    Ok(results)
}

async fn job_table(api: &Api, only: Option<&str>) -> Result<Value, ApiError> {
    let rows = job_rows(summaries(api).await, only)?;
    Ok(json!({ "columns": ["job id", "job name", "status", "start time (UTC)"], "rows": rows }))
}

/// The id of the job that a statement names.
pub(super) fn choose_job(text: &str, jobs: &[JobSummary]) -> Result<String, ApiError> {
    match text.trim() {
        "" => Err(ApiError::bad_request(
            "the job id is empty; SHOW JOBS lists the jobs",
        )),
        text => job_lookup::choose(text, jobs).map_err(|error| ApiError::bad_request(error.to_string())),
    }
}

/// The id, name, status and start time in UTC of one job, or of all.
pub(super) fn job_rows(mut jobs: Vec<JobSummary>, only: Option<&str>) -> Result<Vec<Vec<String>>, ApiError> {
    if let Some(text) = only {
        let id = choose_job(text, &jobs)?;
        jobs.retain(|job| job.jid == id);
    }
    jobs.sort_by_key(|job| job.start_time);
    let rows = jobs.into_iter().map(|job| {
        let start = chrono::DateTime::from_timestamp_millis(job.start_time).unwrap_or_default();
        vec![
            job.jid,
            job.name,
            job.state,
            start.format("%F %T%.3f").to_string(),
        ]
    });
    Ok(rows.collect())
}
