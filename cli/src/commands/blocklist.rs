//! `blocklist`: lists blocked workers, and blocks or unblocks one.

use crate::args::{BlocklistCommand, ClusterTarget, OutputFormat};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, colours, printable, span, timestamp};
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestRequest, encode};
use holdfast_rest::model::{BlockInfo, BlocklistInfo};
use serde_json::{Value, json};

/// `blocklist list`, `blocklist add` and `blocklist remove`.
pub async fn blocklist(command: &BlocklistCommand) -> Result<Exit, CliError> {
    let request = |method: Method, worker: &str| {
        RestRequest::new(
            method,
            format!("/v1/blocklist/{}", encode(worker)),
            Idempotency::Idempotent,
        )
    };
    match command {
        BlocklistCommand::List(target) => {
            super::show(&connect::connect(target)?, target, "/v1/blocklist", table).await
        }
        BlocklistCommand::Add {
            worker,
            timeout,
            cause,
            target,
        } => {
            let request = request(Method::PUT, worker)
                .header("content-type", "application/json")
                .body(json!({ "cause": cause, "timeout": timeout }).to_string());
            let response = connect::connect(target)?.call(&request).await?;
            let block: BlockInfo = serde_json::from_value(response.clone())
                .map_err(|e| CliError::failed(e).context("unexpected response to /v1/blocklist"))?;
            let done = format!(
                "worker '{worker}' is blocked for {}, until {}: its jobs move if other workers have free slots\n",
                span(block.end_timestamp.saturating_sub(block.start_timestamp)),
                time(block.end_timestamp)
            );
            report(target, &response, &done)
        }
        BlocklistCommand::Remove { worker, target } => {
            let response = connect::connect(target)?
                .call(&request(Method::DELETE, worker))
                .await?;
            report(target, &response, &format!("worker '{worker}' is not blocked\n"))
        }
    }
}

fn report(target: &ClusterTarget, response: &Value, done: &str) -> Result<Exit, CliError> {
    match target.output {
        OutputFormat::Json => print_json(response)?,
        OutputFormat::Table => print(done),
    }
    Ok(Exit::Ok)
}

fn time(millis: u64) -> String {
    timestamp(i64::try_from(millis).unwrap_or(i64::MAX))
}

fn table(list: &BlocklistInfo) -> String {
    if list.blocked.is_empty() {
        return "no worker is blocked\n".to_owned();
    }
    let mut table = TerminalTable::new(&["WORKER", "KIND", "SINCE", "UNTIL", "CAUSE"]);
    for block in &list.blocked {
        table.row([
            printable(&block.id),
            block.kind.clone(),
            time(block.start_timestamp),
            time(block.end_timestamp),
            printable(&block.cause),
        ]);
    }
    table.render(colours())
}
