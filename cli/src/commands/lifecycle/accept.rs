//! `accept`.

use crate::args::{AcceptArgs, OutputFormat};
use crate::client::connect;
use crate::client::resolve::resolve;
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::for_terminal;
use holdfast_common::loss::LossId;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestRequest};
use holdfast_rest::model::JobDetails;
use serde_json::json;

pub async fn accept(args: &AcceptArgs) -> Result<Exit, CliError> {
    let client = connect::connect(&args.job.target)?;
    let job = resolve(&client, &args.job.id).await?;
    let details: JobDetails = client.read(&RestRequest::get(format!("/v1/jobs/{job}"))).await?;
    let blocking = details
        .blocked
        .and_then(|blocked| Some((blocked.loss?, blocked.error)));
    let Some(loss) =
        (args.loss.as_ref().map(LossId::to_string)).or_else(|| Some(blocking.as_ref()?.0.clone()))
    else {
        return Err(CliError::error(format!(
            "job {job} is not blocked by a loss; `holdfast job {job}` shows its status"
        )));
    };
    let path = format!("/v1/jobs/{job}/accepted-losses/{loss}");
    let request = RestRequest::new(Method::PUT, path, Idempotency::Idempotent);
    client.call(&request).await?;
    match (args.job.target.output, blocking) {
        (OutputFormat::Json, _) => print_json(&json!({ "jobid": job, "loss": loss }))?,
        (_, Some((id, error))) if id == loss => {
            print(&format!(
                "accepted: {}\njob {job} resumes\n",
                for_terminal(&error)
            ));
        }
        _ => print(&format!("job {job} will go past the loss {loss}\n")),
    }
    Ok(Exit::Ok)
}
