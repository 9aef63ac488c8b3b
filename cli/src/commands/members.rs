//! `members`: the set of coordinators, and who leads.

use super::print;
use crate::args::{MembersCommand, Output, Target};
use crate::connect;
use crate::exit::{Exit, Failure};
use holdfast_rest::client::{Idempotency, RestRequest, encode};
use hyper::Method;
use serde_json::Value;
use std::time::Duration;

/// A new member first receives the whole state.
const DEADLINE: Duration = Duration::from_secs(90);
/// How long a coordinator that does not answer, or has not caught up, is given before that is told.
const RETRY_FOR: Duration = Duration::from_secs(10);

/// `members add`, `replace`, `remove`, `transfer`.
pub async fn members(command: &MembersCommand) -> Result<Exit, Failure> {
    match command {
        MembersCommand::Add {
            id,
            addr,
            rest_addr,
            target,
        } => {
            let path = format!("/v1/members/{id}{}", query(addr, rest_addr.as_deref()));
            let done = |_: &Value| format!("coordinator {id} is a voter now\n");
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
            let done = |answer: &Value| match answer["replaced"] == true {
                true => format!("coordinator {id} is replaced and is a voter now\n"),
                false => format!(
                    "coordinator {id} is a voter with the data directory that it has: nothing is left to replace\n"
                ),
            };
            // The next leader goes on where a lost one has stopped.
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
            let done = |_: &Value| format!("coordinator {id} leads now\n");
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
    args: &Target,
    call: RestRequest,
    done: impl FnOnce(&Value) -> String,
) -> Result<Exit, Failure> {
    let client = connect::connect(args)?;
    let value = client.call(&call.deadline(DEADLINE).retry_for(RETRY_FOR)).await?;
    match args.output {
        Output::Json => print(&format!("{value}\n")),
        Output::Table => print(&done(&value)),
    }
    Ok(Exit::Ok)
}
