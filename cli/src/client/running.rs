//! Finds the running jobs that a script is about to repeat.

use crate::error::CliError;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest};
use holdfast_rest::model::{JobSummary, JobsOverview, is_terminal_state};
use serde_json::Value;

async fn running_inserts(client: &RestClient) -> Result<Vec<JobSummary>, CliError> {
    let JobsOverview { mut jobs, .. } = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    jobs.retain(|job| !is_terminal_state(&job.state) && job.state != "CANCELLING" && !job.query);
    Ok(jobs)
}

/// Refuses the name of a running job that is not one of the command's `own`, since commands find a job by its name.
pub async fn require_free_name(client: &RestClient, name: &str, own: &[&str]) -> Result<(), CliError> {
    let is_namesake = |job: &JobSummary| job.name == name && !own.contains(&job.jid.as_str());
    match running_inserts(client).await?.into_iter().find(is_namesake) {
        Some(job) => Err(CliError::error(format!(
            "job {} is already running with the name '{name}'; change that job with `holdfast update`, set another \
             'pipeline.name', or accept it with `holdfast run --allow-non-restored-state`",
            job.jid
        ))),
        None => Ok(()),
    }
}

/// The ids of the running jobs that have this script, and the settings in `query`.
pub async fn jobs_with_script(client: &RestClient, sql: &str, query: &str) -> Result<Vec<String>, CliError> {
    let mut found = Vec::new();
    for job in running_inserts(client).await? {
        let path = format!("/v1/jobs/{}/updates/explain{query}", job.jid);
        let request = RestRequest::new(Method::POST, path, Idempotency::Idempotent)
            .header("content-type", "application/sql")
            .body(sql.to_owned())
            .slow();
        // A script that cannot be an update of the job is not its script.
        let preview = client.read::<Value>(&request).await;
        if preview.is_ok_and(|preview| preview["unchanged"] == true) {
            found.push(job.jid);
        }
    }
    Ok(found)
}
