//! Decides whether the jobs of a deployment have started.
//!
//! A checkpoint alone does not show that. A source that waits for its topic or its server takes part in checkpoints, and a sink
//! may connect only for its first row. So a worker also opens the jobs' tables.

use super::table_checks;
use super::update::{JobUpdate, UpdateAction};
use crate::args::ChangeFlags;
use crate::client::job_start::{self, JobAge};
use crate::error::CliError;
use crate::output::printable;
use holdfast_rest::client::RestClient;
use holdfast_rest::model::{JobDetails, is_terminal_state};
use std::time::{Duration, Instant};

/// A job that runs, and whose tables are not checked yet.
struct CheckpointedJob<'a> {
    sql: &'a str,
    change: &'a mut JobUpdate,
    details: JobDetails,
}

/// Waits until the jobs have started, unless the command is detached. An unchanged job may never have. Each job comes with its
/// script, and `query` holds their settings.
///
/// # Errors
/// With the error of each job that has not started, which its change then has too.
pub(super) async fn await_all(
    client: &RestClient,
    jobs: Vec<(&str, &mut JobUpdate)>,
    query: &str,
    flags: &ChangeFlags,
) -> Result<(), CliError> {
    if flags.detach || flags.dry_run {
        return Ok(());
    }
    // All jobs are submitted, so they start side by side, and share the timeout.
    let began = Instant::now();
    let timeout = Duration::from_secs(flags.start_timeout.into());
    let mut failures = Vec::new();
    let mut fail = |change: &mut JobUpdate, failure: CliError| {
        failures.push(failure.message.clone());
        change.record(&Err(failure));
    };
    let mut running = Vec::new();
    for (sql, change) in jobs {
        let age = match change.action {
            UpdateAction::Created => JobAge::New,
            UpdateAction::Unchanged | UpdateAction::Updated if change.would_run() => JobAge::Existing,
            _ => continue,
        };
        let id = change.jobid.clone().unwrap_or_default();
        match job_start::await_start(client, &id, age, began, timeout).await {
            Ok(details) if is_terminal_state(&details.state) => {}
            Ok(details) => running.push(CheckpointedJob { sql, change, details }),
            Err(failure) => fail(change, failure),
        }
    }
    // Only now, because one job may create what another one reads.
    let scripts: Vec<&str> = running.iter().map(|job| job.sql).collect();
    let reports = table_checks::check_all(client, &scripts, query).await;
    let reports = reports.unwrap_or_else(|failure| {
        notify!("warning: the jobs run, but their tables are not checked: {failure}");
        Vec::new()
    });
    for (job, report) in running.into_iter().zip(reports) {
        let errors = table_checks::errors(&report).join("; ");
        if errors.is_empty() {
            continue;
        }
        if job.may_have_worked() {
            notify!("warning: job '{}': {errors}", printable(&job.details.name));
        } else {
            fail(
                job.change,
                job_start::not_started(&job.details, "failed to start", &errors),
            );
        }
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(CliError::error(failures.join("\n"))),
    }
}

impl CheckpointedJob<'_> {
    /// Whether the job is older than this command, and has state or has read rows. A table's error is then an outage, or a
    /// source that the job has read to its end, and must not stop the deployment of other jobs.
    fn may_have_worked(&self) -> bool {
        let has_read = self.change.action != UpdateAction::Created && self.details.records_in > 0;
        has_read || self.details.restored_checkpoint.is_some()
    }
}
