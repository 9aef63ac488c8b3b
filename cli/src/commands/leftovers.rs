//! `checkpoints leftovers`.

use crate::args::{ClusterTarget, OutputFormat};
use crate::client::connect;
use crate::client::resolve::resolve;
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, bytes, colours, count, or_dash, shortened};
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest};
use holdfast_rest::model::{Leftover, Leftovers, SLOTS_SUFFIX, UNUSED_ARTIFACTS};
use serde_json::json;

/// Lists the leftovers of one job or of all, and deletes them if the user asks for that.
pub(super) async fn leftovers(
    job: Option<&str>,
    deletes: bool,
    gives_up_commit: bool,
    target: &ClusterTarget,
) -> Result<Exit, CliError> {
    let client = connect::connect(target)?;
    let job = match job {
        Some(job) => Some(resolve(&client, job).await?),
        None => None,
    };
    let found = match (&job, deletes) {
        (Some(job), true) => {
            let query = if gives_up_commit {
                "?give-up-commit=true"
            } else {
                ""
            };
            let objects = delete(&client, &format!("{job}{query}")).await?;
            let slots = delete(&client, &format!("{job}{SLOTS_SUFFIX}")).await?;
            std::iter::once(objects)
                .chain((slots.objects > 0).then_some(slots))
                .collect()
        }
        (None, true) => delete_all(&client).await?,
        (_, false) => {
            let mut all = list(&client).await?;
            all.retain(|leftover| {
                job.as_ref()
                    .is_none_or(|job| leftover.id.starts_with(job.as_str()))
            });
            all
        }
    };
    match target.output {
        OutputFormat::Json => print_json(&json!({ "deleted": deletes, "leftovers": found }))?,
        OutputFormat::Table => print(&report(&found, deletes)),
    }
    match (
        job,
        found.iter().find_map(|leftover| leftover.kept_because.as_ref()),
    ) {
        (Some(job), Some(reason)) if deletes => Err(CliError::error(format!(
            "leftovers of job {job} are kept: {reason}"
        ))),
        _ => Ok(Exit::Ok),
    }
}

async fn list(client: &RestClient) -> Result<Vec<Leftover>, CliError> {
    let listed: Leftovers = client
        .read(&RestRequest::get("/v1/checkpoints/leftovers").slow())
        .await?;
    Ok(listed.leftovers)
}

async fn delete(client: &RestClient, id: &str) -> Result<Leftover, CliError> {
    let path = format!("/v1/checkpoints/leftovers/{id}");
    Ok(client
        .read(&RestRequest::new(Method::DELETE, path, Idempotency::Idempotent).slow())
        .await?)
}

async fn delete_all(client: &RestClient) -> Result<Vec<Leftover>, CliError> {
    let mut outcomes = Vec::new();
    let mut all = list(client).await?;
    // A slot is kept as long as a checkpoint needs it.
    all.sort_by_key(|listed| listed.id.ends_with(SLOTS_SUFFIX));
    for listed in all {
        if listed.id != UNUSED_ARTIFACTS {
            outcomes.push(delete(client, &listed.id).await?);
        }
    }
    // Last, because the jobs' artifacts are unused only now.
    outcomes.push(delete(client, UNUSED_ARTIFACTS).await?);
    outcomes.retain(|outcome| outcome.objects > 0);
    Ok(outcomes)
}

fn report(found: &[Leftover], is_deleted: bool) -> String {
    if found.is_empty() {
        return "snapshot storage has no leftovers\n".to_owned();
    }
    let mut table = TerminalTable::new(&["JOB", "NAME", "STATE", "OBJECTS", "SIZE", "KEPT BECAUSE"]);
    for leftover in found {
        table.row([
            leftover.id.clone(),
            or_dash(leftover.name.as_deref().map(|name| shortened(name, 32))),
            leftover.state.clone(),
            count(leftover.objects),
            bytes(leftover.bytes),
            or_dash(leftover.kept_because.as_deref()),
        ]);
    }
    let size = |is_kept: bool| {
        let chosen = found
            .iter()
            .filter(|leftover| leftover.kept_because.is_some() == is_kept);
        bytes(chosen.map(|leftover| leftover.bytes).sum())
    };
    let verb = if is_deleted {
        "deleted"
    } else {
        "--delete would delete"
    };
    let described =
        |leftover: &Leftover| Some(format!("{} is {}\n", leftover.id, leftover.description.as_ref()?));
    let slots: String = found.iter().filter_map(described).collect();
    format!(
        "{}\n{slots}{verb} {}; {} are kept\n",
        table.render(colours()),
        size(false),
        size(true)
    )
}
