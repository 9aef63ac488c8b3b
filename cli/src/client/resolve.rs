//! Which job a command means: by its name, its id, or the beginning of its id.

use crate::error::CliError;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::job_lookup::choose;
use holdfast_rest::model::JobsOverview;

/// The job's full id.
///
/// # Errors
/// With exit code 2 if the text means no job, or several.
pub async fn resolve(client: &RestClient, text: &str) -> Result<String, CliError> {
    resolve_in(client, &RestRequest::get("/v1/jobs/overview"), text).await
}

/// [`resolve`] among the jobs that the request `overview` lists.
pub async fn resolve_in(client: &RestClient, overview: &RestRequest, text: &str) -> Result<String, CliError> {
    let text = text.trim();
    if text.is_empty() {
        return Err(CliError::usage(
            "the job id is empty; `holdfast jobs` lists the jobs",
        ));
    }
    if text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(text.to_lowercase());
    }
    let known: JobsOverview = client.read(overview).await?;
    choose(text, &known.jobs).map_err(CliError::invalid)
}
