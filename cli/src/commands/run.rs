//! `run`: submit, once however often it has to be sent, and follow.

use super::lifecycle::absolute;
use crate::args::RunArgs;
use crate::exit::{Exit, Failure};
use crate::random::SystemRandom;
use crate::sql::{Afterwards, Runner, Script};
use holdfast_common::clock::Random;
use holdfast_common::config::load::from_flag;
use holdfast_common::config::{Resolution, canonical_name, options, resolve_for_job};
use holdfast_dataflow::compatibility::StateReport;
use holdfast_rest::client::{Idempotency, RestClient, RestError, RestRequest, encode};
use holdfast_rest::model::job_idempotency_key;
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
    /// What becomes of the state of the savepoint that it starts from.
    #[serde(default)]
    pub state: Option<StateReport>,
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
    client: &RestClient,
    sql: &str,
    query: &str,
    key: &str,
    number: usize,
) -> Result<Submitted, Failure> {
    let advice = format!("To be sure of one job, repeat `holdfast run` with --idempotency-key {key}");
    send_submission(
        client,
        &submission(sql, query, &job_idempotency_key(key, number)),
        &advice,
    )
    .await
}

/// The request that submits one job.
pub(super) fn submission(sql: &str, query: &str, key: &str) -> RestRequest {
    RestRequest::new(Method::POST, format!("/v1/jobs{query}"), Idempotency::Idempotent)
        .header("content-type", "application/sql")
        .header("idempotency-key", key)
        .body(sql.to_owned())
        .deadline(SUBMIT_DEADLINE)
}

/// Sends it. `advice` says what to do if the outcome is unknown.
pub(super) async fn send_submission(
    client: &RestClient,
    call: &RestRequest,
    advice: &str,
) -> Result<Submitted, Failure> {
    client.read(call).await.map_err(|error| match error {
        RestError::OutcomeUnknown(reason) => {
            Failure::from(RestError::OutcomeUnknown(format!("{reason}. {advice}")))
        }
        other => Failure::from(other),
    })
}

/// The value that `-D` flags give a key, under any of its names.
#[must_use]
pub fn setting_of(flags: &[String], key: &str) -> Option<String> {
    let mut entries = flags.iter().filter_map(|flag| from_flag(flag).ok());
    entries
        .rfind(|entry| canonical_name(&entry.key) == key)
        .map(|entry| entry.value)
}

/// The settings of `-D` flags as the query of a URL.
pub fn settings_query(flags: &[String]) -> Result<String, Failure> {
    let mut pairs = Vec::new();
    for flag in flags {
        let mut entry = from_flag(flag).map_err(|e| Failure::usage(e.to_string()))?;
        if [options::RECOVERY_PATH.info.key, options::SAVEPOINT_DIR.info.key]
            .contains(&canonical_name(&entry.key))
        {
            entry.value = absolute(&entry.value);
        }
        if resolve_for_job(&entry.key, &entry.value) == Ok(Resolution::NoEffect) {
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

/// Refuses a flag's savepoint if the job might start from other state than that.
pub(super) fn check_restore(script: &Script, path: &str) -> Result<(), Failure> {
    let key = options::RECOVERY_PATH.info.key;
    let refusal = if path.trim().is_empty() {
        // As from a shell variable that is not set. The empty setting would mean a start without state.
        "the savepoint's path is empty".to_owned()
    } else if script.agenda.scripts().count() > 1 {
        format!(
            "the script has several jobs, and a savepoint is one job's: SET '{key}' before each job instead"
        )
    } else if script.agenda.jobs().any(|job| job.settings.contains_key(key)) {
        format!("the script sets '{key}', which overrides the command's savepoint: remove one of them")
    } else {
        return Ok(());
    };
    Err(script.locate(Failure::usage(refusal)))
}

/// `run`.
pub async fn run(args: &RunArgs) -> Result<Exit, Failure> {
    let script = Script::with_jobs(&args.file)?;
    if let Some(path) = &args.restore.from_savepoint {
        check_restore(&script, path)?;
    }
    let afterwards = if args.detach {
        Afterwards::Detach
    } else {
        Afterwards::Follow
    };
    let settings = [args.settings.settings(), args.restore.settings()].concat();
    let mut runner = Runner::new(args.target.clone(), afterwards).with_settings(&settings)?;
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
