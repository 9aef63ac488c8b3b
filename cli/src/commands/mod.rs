//! The client commands: ask the cluster, show the answer.

mod damage;
pub mod explain;
mod features;
mod jobs;
pub mod lifecycle;
mod members;
mod recover;
mod resolve;
mod run;
mod state;
mod status;
mod timeline;

pub use explain::{explain, planned_here, planned_there};
pub use features::features;
pub use jobs::{cancel, checkpoints, exceptions, job, jobs};
pub use members::members;
pub use recover::{RecoverArgs, recover};
pub use run::{Submitted, fresh_key, run, setting_of, settings_query, submit};
pub use state::state;
pub use status::status;

use crate::args::{Output, Target};
use crate::exit::{Exit, Failure};
use holdfast_common::limits::SQL_TEXT_BYTES_MAX;
use holdfast_rest::client::{RestClient, RestError, RestRequest};
use holdfast_sql::PlanError;
use hyper::StatusCode;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;

/// Between two looks whether anybody still reads.
const READER_LOOK: Duration = Duration::from_millis(200);

/// Stands for standard input where a script's file is named.
pub const STANDARD_INPUT: &str = "-";

impl From<PlanError> for Failure {
    fn from(error: PlanError) -> Self {
        Failure::usage(error.to_string())
    }
}

impl From<RestError> for Failure {
    fn from(error: RestError) -> Self {
        let exit = match &error {
            RestError::Rejected { status, .. } if *status == StatusCode::BAD_REQUEST => Exit::Usage,
            _ => Exit::Error,
        };
        Failure {
            exit,
            message: error.to_string(),
        }
    }
}

/// Asks; prints the JSON as it came, or what `table` makes of it.
async fn show<T: DeserializeOwned>(
    client: &RestClient,
    target: &Target,
    path: &str,
    table: impl FnOnce(&T) -> String,
) -> Result<Exit, Failure> {
    let value = client.call(&RestRequest::get(path)).await?;
    match target.output {
        Output::Json => print_json(&value)?,
        Output::Table => {
            let answer: T = serde_json::from_value(value).map_err(|e| {
                Failure::error(format!("the cluster gave an unexpected answer to {path}: {e}"))
            })?;
            print(&table(&answer));
        }
    }
    Ok(Exit::Ok)
}

/// Prints, and does not mind a reader that has gone away (`| head`).
pub fn print(text: &str) {
    use std::io::Write;
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}

/// Completes when standard output is a pipe that nobody reads any more. It is asked rather than written to: a command that
/// follows a job may have nothing to say for a long time.
pub async fn reader_gone() {
    while !is_unread(std::io::stdout().as_fd()) {
        tokio::time::sleep(READER_LOOK).await;
    }
}

fn is_unread(output: BorrowedFd<'_>) -> bool {
    let mut asked = [PollFd::new(output, PollFlags::empty())];
    poll(&mut asked, PollTimeout::ZERO).is_ok()
        && asked[0]
            .revents()
            .is_some_and(|events| events.contains(PollFlags::POLLERR))
}

fn print_json(value: &Value) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|e| Failure::error(e.to_string()))?;
    print(&format!("{text}\n"));
    Ok(())
}

/// A script's text.
///
/// # Errors
/// With exit code 2 if it cannot be read, or is no text.
pub fn read_script(path: &Path) -> Result<String, Failure> {
    let bytes = match path == Path::new(STANDARD_INPUT) {
        true => standard_input(),
        false => std::fs::read(path),
    };
    let bytes = bytes.map_err(|e| Failure::usage(format!("cannot read {}: {e}", script_name(path))))?;
    holdfast_sql::decode(&bytes).map_err(|e| Failure::usage(e.to_string()).in_file(path))
}

fn standard_input() -> std::io::Result<Vec<u8>> {
    // The longest script in UTF-16, with its byte order mark.
    const BYTES_MAX: usize = 2 * SQL_TEXT_BYTES_MAX + 2;
    let mut bytes = Vec::new();
    if std::io::stdin()
        .take(BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?
        > BYTES_MAX
    {
        return Err(std::io::Error::other(format!(
            "a script has at most {SQL_TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// What messages call a script's file.
pub fn script_name(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => "standard input".to_owned(),
        false => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_pipe_without_a_reader_is_noticed() {
        let (reader, writer) = std::io::pipe().unwrap();
        assert!(!is_unread(writer.as_fd()));
        drop(reader);
        assert!(is_unread(writer.as_fd()));
        let file = tempfile::tempfile().unwrap();
        assert!(!is_unread(file.as_fd()));
    }
}
