//! Selects a job by its name, its id, or the beginning of its id. Pure.

use crate::model::{JobSummary, is_terminal_state};

/// Why a name or an id prefix does not select exactly one job.
#[derive(Debug, thiserror::Error)]
pub enum JobLookupError {
    #[error("no job is named '{0}', and no job id starts with it; `holdfast jobs` lists the jobs")]
    NotFound(String),
    #[error("{} active jobs are named '{name}': {}; use an id, or cancel all but one", ids.len(), ids.join(", "))]
    AmbiguousName { name: String, ids: Vec<String> },
    #[error("{} job ids start with '{prefix}': {}", ids.len(), ids.join(", "))]
    AmbiguousPrefix { prefix: String, ids: Vec<String> },
    #[error("'{name}' is the name of job {job} and a prefix of the id {}; use a full id", ids.join(", "))]
    NameAndPrefix {
        name: String,
        job: String,
        ids: Vec<String>,
    },
}

/// Whether a job is in a terminal state.
#[must_use]
pub fn has_ended(job: &JobSummary) -> bool {
    is_terminal_state(&job.state)
}

/// The job with this name that has not ended, or else the newest.
///
/// # Errors
/// If several have not ended.
pub fn named<'a>(name: &str, jobs: &'a [JobSummary]) -> Result<Option<&'a JobSummary>, JobLookupError> {
    let same_name = jobs.iter().filter(|job| job.name == name);
    let running: Vec<&JobSummary> = same_name.clone().filter(|job| !has_ended(job)).collect();
    match running[..] {
        [] => Ok(same_name.max_by_key(|job| job.start_time)),
        [one] => Ok(Some(one)),
        _ => Err(JobLookupError::AmbiguousName {
            name: name.to_owned(),
            ids: ids(&running),
        }),
    }
}

fn ids(jobs: &[&JobSummary]) -> Vec<String> {
    jobs.iter().map(|job| job.jid.clone()).collect()
}

/// The full id of the job that a text means.
///
/// # Errors
/// If it means no job, or several.
pub fn choose(text: &str, jobs: &[JobSummary]) -> Result<String, JobLookupError> {
    let prefix = text.to_lowercase();
    let by_id: Vec<&JobSummary> = jobs.iter().filter(|job| job.jid.starts_with(&prefix)).collect();
    match (named(text, jobs)?, &by_id[..]) {
        (Some(job), others) if others.iter().all(|other| other.jid == job.jid) => Ok(job.jid.clone()),
        (Some(job), others) => Err(JobLookupError::NameAndPrefix {
            name: text.to_owned(),
            job: job.jid.clone(),
            ids: ids(others),
        }),
        (None, [one]) => Ok(one.jid.clone()),
        (None, []) => Err(JobLookupError::NotFound(text.to_owned())),
        (None, many) => Err(JobLookupError::AmbiguousPrefix {
            prefix,
            ids: ids(many),
        }),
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
            query: false,
        });
        for (text, id) in [("B", "b1"), ("sales", "aa1"), ("old", "b1"), ("d2", "d2")] {
            assert_eq!(choose(text, &jobs).unwrap(), id);
        }
        for (text, reason) in [
            ("aa", "2 job ids"),
            ("twin", "d1, d2"),
            ("c", "name of job e1 and a prefix of the id c1"),
            ("Sales", "holdfast jobs"),
        ] {
            let error = choose(text, &jobs).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
