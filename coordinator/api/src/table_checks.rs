//! `POST /v1/sql/check`: has a worker open the tables of a job, without writing anything.

use super::job_request::{JobRequest, QueryPairs};
use super::persistent_catalog::require_secrets;
use super::submit::{FixedPlanSettings, analyze_submission, planned_with, sql_text};
use super::{ApiError, ApiState};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use bytes::Bytes;
use holdfast_coordinator::check_tables;
use holdfast_dataflow::table_check::TableCheckReport;

pub(crate) const CHECK_PATH: &str = "/sql/check";

pub(crate) async fn check(
    State(api): ApiState,
    Query(parameters): QueryPairs,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<TableCheckReport>, ApiError> {
    let request = JobRequest::parse(parameters)?;
    let analyzed = analyze_submission(&api, &sql_text(&headers, &body)?, None).await?;
    let jobs: Vec<_> = analyzed.jobs().collect();
    let [job] = jobs[..] else {
        return Err(ApiError::bad_request(format!(
            "the script has {} jobs, and a check takes one; send each job's script in a request of its own",
            jobs.len()
        )));
    };
    require_secrets(job)?;
    let fixed = FixedPlanSettings::default();
    let planned = planned_with(&api, job.sql.clone(), &request.settings, fixed).await?;
    let report = check_tables(&api.deps.worker_requests, &job.sql, &planned.graph.settings).await;
    if report.unchecked.is_some() && !api.deps.handle.metrics().leadership.is_leader {
        return Err(ApiError::not_leader(
            "this coordinator has just lost its leadership",
        ));
    }
    Ok(Json(report))
}
