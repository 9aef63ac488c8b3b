//! Which job a command means: by its name, its id, or the beginning of its id.

use crate::exit::Failure;
use crate::follow::is_over;
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::{JobSummary, JobsOverview};

/// The job's whole id.
///
/// # Errors
/// With exit code 2 if the text means no job, or several.
pub async fn resolve(client: &RestClient, text: &str) -> Result<String, Failure> {
    let text = text.trim();
    if text.is_empty() {
        return Err(Failure::usage(
            "the job's id is empty; `holdfast jobs` lists the jobs",
        ));
    }
    if text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(text.to_lowercase());
    }
    let known: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    choose(text, &known.jobs).map_err(Failure::usage)
}

pub(super) fn has_ended(job: &JobSummary) -> bool {
    is_over(&job.state)
}

/// The job with this name that has not ended, or else the newest.
///
/// # Errors
/// If several have not ended.
pub(super) fn named<'a>(name: &str, jobs: &'a [JobSummary]) -> Result<Option<&'a JobSummary>, String> {
    let namesakes = jobs.iter().filter(|job| job.name == name);
    let running: Vec<&JobSummary> = namesakes.clone().filter(|job| !has_ended(job)).collect();
    match running[..] {
        [] => Ok(namesakes.max_by_key(|job| job.start_time)),
        [one] => Ok(Some(one)),
        _ => Err(format!(
            "{} jobs that have not ended are named '{name}': {}; use an id, or cancel all but one",
            running.len(),
            ids(&running)
        )),
    }
}

fn ids(jobs: &[&JobSummary]) -> String {
    let ids: Vec<&str> = jobs.iter().map(|job| job.jid.as_str()).collect();
    ids.join(", ")
}

fn choose(text: &str, jobs: &[JobSummary]) -> Result<String, String> {
    let beginning = text.to_lowercase();
    let by_id: Vec<&JobSummary> = jobs
        .iter()
        .filter(|job| job.jid.starts_with(&beginning))
        .collect();
    match (named(text, jobs)?, &by_id[..]) {
        (Some(job), others) if others.iter().all(|other| other.jid == job.jid) => Ok(job.jid.clone()),
        (Some(job), others) => Err(format!(
            "'{text}' is the name of job {} and the beginning of the id {}; use a whole id",
            job.jid,
            ids(others)
        )),
        (None, [one]) => Ok(one.jid.clone()),
        (None, []) => Err(format!(
            "no job is named '{text}', and no job's id starts with it; `holdfast jobs` lists them"
        )),
        (None, many) => Err(format!(
            "{} jobs' ids start with '{beginning}': {}",
            many.len(),
            ids(many)
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_job_is_chosen_only_if_it_is_clear() {
        let jobs = [
            ("aa1", "sales", "RUNNING", 1),
            ("aa2", "sales", "FAILED", 2),
            ("b1", "old", "FINISHED", 4),
            ("c1", "old", "CANCELED", 3),
            ("d1", "twin", "RUNNING", 5),
            ("d2", "twin", "RESTARTING", 6),
            ("e1", "c", "RUNNING", 7),
        ];
        let jobs = jobs.map(|(id, name, state, start_time)| JobSummary {
            jid: id.to_owned(),
            name: name.to_owned(),
            job_type: String::new(),
            state: state.to_owned(),
            start_time,
            end_time: -1,
            duration: 0,
            last_modification: 0,
            tasks: Default::default(),
            pending_operators: 0,
            attempt: 1,
            restarts: 0,
        });
        for (text, id) in [("B", "b1"), ("sales", "aa1"), ("old", "b1"), ("d2", "d2")] {
            assert_eq!(choose(text, &jobs).unwrap(), id);
        }
        for (text, reason) in [
            ("aa", "2 jobs' ids"),
            ("twin", "d1, d2"),
            ("c", "name of job e1 and the beginning of the id c1"),
            ("Sales", "holdfast jobs"),
        ] {
            let error = choose(text, &jobs).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
