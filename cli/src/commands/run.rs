//! `run`: submit, once however often it has to be sent, and follow.

use crate::args::RunArgs;
use crate::client::{Call, Client, ClientError, Safety, encode};
use crate::exit::{Exit, Failure};
use crate::random::SystemRandom;
use crate::sql::{Afterwards, Runner, Script};
use holdfast_common::clock::Random;
use holdfast_common::config::load::from_flag;
use holdfast_common::config::{Ruling, rule_for_job};
use holdfast_coordinator::api::key_of_job;
use hyper::Method;
use serde::Deserialize;
use std::time::Duration;

/// A new leader may have to be elected, and the script planned.
const SUBMIT_DEADLINE: Duration = Duration::from_secs(30);

/// A job that was submitted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Submitted {
    /// Its id.
    #[serde(rename = "jobid")]
    pub id: String,
    /// It had been submitted before under the same key.
    #[serde(default)]
    pub existing: bool,
}

/// An idempotency key that nobody has used.
pub fn fresh_key() -> String {
    format!("cli-{:032x}", SystemRandom.next_u128())
}

/// Submits the script of one job, which is job `number` of the submission with this key. `query` holds its settings.
///
/// # Errors
/// If it is refused, with line and column.
pub async fn submit(
    client: &Client,
    sql: &str,
    query: &str,
    key: &str,
    number: usize,
) -> Result<Submitted, Failure> {
    let call = Call::new(Method::POST, format!("/v1/jobs{query}"), Safety::Repeatable)
        .header("content-type", "application/sql")
        .header("idempotency-key", &key_of_job(key, number))
        .body(sql.to_owned())
        .deadline(SUBMIT_DEADLINE);
    let submitted = client.read(&call).await;
    submitted.map_err(|error| match error {
        ClientError::Unknown(reason) => {
            let again = format!(
                "{reason}. To be sure of one job, repeat `holdfast run` with --idempotency-key {key}"
            );
            Failure::from(ClientError::Unknown(again))
        }
        other => Failure::from(other),
    })
}

/// The settings of `-D` flags as the query of a URL.
pub fn settings_query(flags: &[String]) -> Result<String, Failure> {
    let mut pairs = Vec::new();
    for flag in flags {
        let entry = from_flag(flag).map_err(|e| Failure::usage(e.to_string()))?;
        if rule_for_job(&entry.key, &entry.value) == Ok(Ruling::NoEffect) {
            say!("-D {flag} has no effect in Holdfast");
        }
        pairs.push(format!("{}={}", encode(&entry.key), encode(&entry.value)));
    }
    Ok(if pairs.is_empty() {
        String::new()
    } else {
        format!("?{}", pairs.join("&"))
    })
}

/// `run`.
pub async fn run(args: &RunArgs) -> Result<Exit, Failure> {
    let script = Script::with_jobs(&args.file)?;
    let afterwards = if args.detach {
        Afterwards::Detach
    } else {
        Afterwards::Follow
    };
    let mut runner = Runner::new(args.target.clone(), afterwards).with_settings(&args.define)?;
    runner.key.clone_from(&args.idempotency_key);
    runner.run_until_interrupted(&script).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn settings_travel_in_the_query() {
        assert_eq!(settings_query(&[]).unwrap(), "");
        let flags = ["parallelism.default=4".to_owned(), "pipeline.name=a b".to_owned()];
        assert_eq!(
            settings_query(&flags).unwrap(),
            "?parallelism.default=4&pipeline.name=a%20b"
        );
        assert!(settings_query(&["x".to_owned()]).is_err());
    }
}
