//! `members`: the set of coordinators, and who leads.

use crate::args::{ClusterTarget, MembersCommand, OutputFormat};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestRequest, encode};
use serde_json::Value;
use std::time::{Duration, Instant};

/// A new member first receives the whole state.
const DEADLINE: Duration = Duration::from_secs(90);
/// How long a request is retried while a coordinator does not respond or has not caught up.
const RETRY_FOR: Duration = Duration::from_secs(10);

/// `members list`, `add`, `replace`, `remove`, `transfer`.
pub async fn members(command: &MembersCommand) -> Result<Exit, CliError> {
    match command {
        MembersCommand::List(target) => super::status::coordinators(target).await,
        MembersCommand::Add {
            id,
            addr,
            rest_addr,
            target,
        } => {
            let path = format!("/v1/members/{id}{}", query(addr, rest_addr.as_deref()));
            let done = |_: &Value| format!("coordinator {id} is now a voter\n");
            change(
                target,
                RestRequest::new(Method::POST, path, Idempotency::NotIdempotent),
                done,
            )
            .await
        }
        MembersCommand::Replace {
            id,
            addr,
            rest_addr,
            target,
        } => {
            let query = addr.as_ref().map(|addr| query(addr, rest_addr.as_deref()));
            let path = format!("/v1/members/{id}/replace{}", query.unwrap_or_default());
            let began = Instant::now();
            let done = |answer: &Value| match answer["replaced"] == true {
                true => format!("coordinator {id} is replaced and is now a voter\n"),
                // An attempt that timed out while the member caught up may have replaced it.
                false if began.elapsed() > RETRY_FOR => format!("coordinator {id} is now a voter\n"),
                false => format!(
                    "coordinator {id} is already a voter with its current data directory: there is nothing to \
                     replace\n"
                ),
            };
            // A new leader resumes where the old one stopped.
            change(
                target,
                RestRequest::new(Method::POST, path, Idempotency::Idempotent),
                done,
            )
            .await
        }
        MembersCommand::Remove { id, target } => {
            let done = |_: &Value| {
                format!("coordinator {id} is no longer a member; its data directory cannot join again\n")
            };
            let path = format!("/v1/members/{id}");
            change(
                target,
                RestRequest::new(Method::DELETE, path, Idempotency::NotIdempotent),
                done,
            )
            .await
        }
        MembersCommand::Transfer { id, target } => {
            let done = |_: &Value| format!("coordinator {id} is now the leader\n");
            let path = format!("/v1/leader/transfer?to={id}");
            change(
                target,
                RestRequest::new(Method::POST, path, Idempotency::NotIdempotent),
                done,
            )
            .await
        }
    }
}

fn query(rpc: &str, rest: Option<&str>) -> String {
    let rest = rest.map(|rest| format!("&rest={}", encode(rest)));
    format!("?rpc={}{}", encode(rpc), rest.unwrap_or_default())
}

async fn change(
    args: &ClusterTarget,
    call: RestRequest,
    done: impl FnOnce(&Value) -> String,
) -> Result<Exit, CliError> {
    let client = connect::connect(args)?;
    let value = client.call(&call.deadline(DEADLINE).retry_for(RETRY_FOR)).await?;
    match args.output {
        OutputFormat::Json => print(&format!("{value}\n")),
        OutputFormat::Table => print(&done(&value)),
    }
    Ok(Exit::Ok)
}
