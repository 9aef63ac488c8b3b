//! One module for each command, or group of commands.

pub mod backup;
pub mod blocklist;
pub mod certificates;
pub mod config;
mod damage;
pub mod drill;
pub mod example;
pub mod explain;
pub mod features;
pub mod jobs;
pub mod key;
mod leftovers;
pub mod lifecycle;
pub mod logs;
pub mod members;
mod problems;
pub mod recover;
pub mod restore;
pub mod run;
pub mod shell_help;
pub mod sql;
pub mod state;
pub mod status;
pub mod takeover;
pub mod test;
mod timeline;
pub mod top;
pub mod up;
pub mod version;

use crate::args::{ClusterTarget, OutputFormat};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use holdfast_local::exit::Exit;
use holdfast_rest::client::{RestClient, RestRequest};
use serde::de::DeserializeOwned;

/// Asks; prints the JSON as it came, or what `table` makes of it.
async fn show<T: DeserializeOwned>(
    client: &RestClient,
    target: &ClusterTarget,
    path: &str,
    table: impl FnOnce(&T) -> String,
) -> Result<Exit, CliError> {
    let value = client.call(&RestRequest::get(path)).await?;
    match target.output {
        OutputFormat::Json => print_json(&value)?,
        OutputFormat::Table => {
            let answer: T = serde_json::from_value(value)
                .map_err(|e| CliError::failed(e).context(format!("unexpected response to {path}")))?;
            print(&table(&answer));
        }
    }
    Ok(Exit::Ok)
}
