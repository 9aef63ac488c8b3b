//! `rescale`.

use super::args::RescaleArgs;
use super::operation::{Request, took};
use crate::commands::resolve::resolve;
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::output::or_dash;
use serde_json::json;

/// `rescale`.
pub async fn rescale(args: &RescaleArgs) -> Result<Exit, Failure> {
    let client = connect::connect(&args.job.target)?;
    let job = resolve(&client, &args.job.id).await?;
    let request = Request::new(&job, "rescale");
    let to = args.parallelism;
    request
        .send(&client, "rescales", json!({ "parallelism": to }))
        .await?;
    let outcome = request.finish(&client, args.detach, args.job.target.output, |done| {
        match done.from_parallelism {
            Some(from) if from == to && done.running_ms.is_none() => {
                format!("job {job} has parallelism {to} already")
            }
            from => format!(
                "job {job} rescaled from {} to {to} in {}",
                or_dash(from),
                took(done)
            ),
        }
    });
    outcome.await
}
