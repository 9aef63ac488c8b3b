//! Following jobs until they end: live lines on a terminal, plain log lines elsewhere.

mod causes;
mod progress;

use crate::client::UNREACHABLE_TIMEOUT;
use crate::error::CliError;
use crate::output::console::print;
use crate::output::{colours, counted, for_terminal, plural, row_warnings, span};
use causes::ReportedCauses;
use holdfast_common::clock::millis;
use holdfast_local::exit::Exit;
use holdfast_local::supervisor::events::{self, SupervisorEvents};
use holdfast_rest::client::{RestClient, RestError, RestRequest};
use holdfast_rest::model::{
    CheckpointStatistics, ClusterInfo, JobDetails, JobExceptions, JobStatusInfo, JobsOverview, RowWarning,
    is_terminal_state,
};
use progress::{JobProgress, live, plain};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The shortest pause between two questions whether a job has ended.
const END_POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// Between two plain lines of one job without anything new.
const PLAIN_LINE: Duration = Duration::from_secs(5);
/// The same for a job that has been restarted: one that fails again and again has many states in a second.
const PLAIN_LINE_RESTARTED: Duration = Duration::from_secs(2);
/// Deadline of one request, over all coordinators. The next poll retries.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for a command that is about to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobOutcomeSummary {
    pub id: String,
    pub name: String,
    /// FINISHED, CANCELED or FAILED.
    pub state: String,
    pub records_in: u64,
    pub records_out: u64,
    /// Milliseconds.
    pub duration: u64,
    pub restarts: u32,
    /// What happened to its rows besides.
    pub warnings: Vec<RowWarning>,
}

impl JobOutcomeSummary {
    /// One object for programs, with the field names of `/v1/jobs/:id`.
    #[must_use]
    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "jid": self.id,
            "name": self.name,
            "state": self.state,
            "records-in": self.records_in,
            "records-out": self.records_out,
            "duration": self.duration,
            "restarts": self.restarts,
            "notes": self.warnings,
        })
    }
}

/// The previous poll of a job, for its rate and to detect changes.
#[derive(Debug, Clone)]
struct PreviousPoll {
    at: Instant,
    attempt: u32,
    records_in: u64,
    rate: Option<u64>,
    printed: Option<Instant>,
    printed_as: (String, u32, Option<u64>),
}

/// Rows per second, averaged with the previous rate.
fn rate(before: Option<&PreviousPoll>, attempt: u32, records_in: u64, now: Instant) -> Option<u64> {
    // The first report of a later attempt adds the rows of the earlier ones.
    let before = before.filter(|b| b.attempt == attempt && (attempt <= 1 || b.records_in > 0))?;
    let millis = millis(now.duration_since(before.at)).max(1);
    let fresh = records_in.saturating_sub(before.records_in).saturating_mul(1000) / millis;
    Some(before.rate.map_or(fresh, |old| (old + fresh) / 2))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressOutput {
    Stdout,
    /// On standard error, line by line: standard output is for a program.
    Stderr,
}

impl ProgressOutput {
    fn write(self, text: &str) {
        match self {
            Self::Stdout => print(text),
            Self::Stderr => notify!("{}", text.trim_end_matches('\n')),
        }
    }
}

/// Follows jobs until all have ended, and reports why they restart. The supervisor's events go to standard error between the
/// progress lines.
///
/// # Errors
/// If a job is unknown, or no coordinator responds for two minutes.
pub async fn follow(
    client: &RestClient,
    jobs: &[String],
    show: ProgressOutput,
    mut supervisor_events: Option<SupervisorEvents>,
) -> Result<Vec<JobOutcomeSummary>, CliError> {
    let terminal = show == ProgressOutput::Stdout && std::io::stdout().is_terminal();
    let mut before: BTreeMap<String, PreviousPoll> = BTreeMap::new();
    let mut ends: BTreeMap<String, JobOutcomeSummary> = BTreeMap::new();
    let mut causes: BTreeMap<String, ReportedCauses> = BTreeMap::new();
    let mut drawn = 0;
    let began = Instant::now();
    let mut last_response = began;
    while ends.len() < jobs.len() {
        let polled = poll_jobs(client, jobs, &ends, &mut before).await?;
        if polled.is_empty() {
            if last_response.elapsed() > UNREACHABLE_TIMEOUT {
                return Err(CliError::error(format!(
                    "no coordinator has responded for {} s; the jobs are not lost: start the cluster again",
                    UNREACHABLE_TIMEOUT.as_secs()
                )));
            }
        } else {
            last_response = Instant::now();
        }
        for text in events::drain(&mut supervisor_events) {
            // The last progress lines stay above it.
            drawn = 0;
            notify!("{text}");
        }
        for text in restarted(client, &polled, &mut causes).await {
            drawn = 0;
            show.write(&text);
        }
        if terminal {
            redraw(&polled, &mut drawn);
        } else {
            print_changes(&polled, &mut before, show);
        }
        for (id, progress) in polled {
            if is_terminal_state(&progress.state) {
                if terminal {
                    // The final lines stay where they are.
                    drawn = 0;
                }
                ends.insert(id.clone(), end(id, progress));
            }
        }
        let running = jobs.iter().filter(|id| !ends.contains_key(*id));
        let _ = tokio::time::timeout(POLL_INTERVAL, await_ends(client, running, began)).await;
    }
    Ok(jobs.iter().filter_map(|id| ends.remove(id)).collect())
}

/// Returns when these jobs have ended. The pauses grow with the time since `began`, so a short job's end is noticed soon, and a
/// long job's requests never fall between two polls.
async fn await_ends(client: &RestClient, jobs: impl Iterator<Item = &String>, began: Instant) {
    for id in jobs {
        let request = RestRequest::get(format!("/v1/jobs/{id}/status")).deadline(POLL_TIMEOUT);
        loop {
            tokio::time::sleep((began.elapsed() / 8).max(END_POLL_INTERVAL_MIN)).await;
            let answer = client.read::<JobStatusInfo>(&request).await;
            if answer.is_ok_and(|job| is_terminal_state(&job.status)) {
                break;
            }
        }
    }
}

fn end(id: String, progress: JobProgress) -> JobOutcomeSummary {
    JobOutcomeSummary {
        id,
        name: progress.name,
        state: progress.state,
        records_in: progress.records_in,
        records_out: progress.records_out,
        duration: progress.duration,
        restarts: progress.restarts,
        warnings: progress.warnings,
    }
}

/// Polls every job that has not ended. Empty if the cluster does not respond.
async fn poll_jobs(
    client: &RestClient,
    jobs: &[String],
    ends: &BTreeMap<String, JobOutcomeSummary>,
    before: &mut BTreeMap<String, PreviousPoll>,
) -> Result<Vec<(String, JobProgress)>, CliError> {
    let cluster = client
        .read::<ClusterInfo>(&RestRequest::get("/v1/cluster").deadline(POLL_TIMEOUT))
        .await
        .ok();
    let mut polled = Vec::new();
    for id in jobs.iter().filter(|id| !ends.contains_key(*id)) {
        let details: JobDetails = match client
            .read(&RestRequest::get(format!("/v1/jobs/{id}")).deadline(POLL_TIMEOUT))
            .await
        {
            Ok(details) => details,
            Err(error @ (RestError::Rejected { .. } | RestError::UnexpectedResponse(_))) => {
                return Err(error.into());
            }
            Err(_) => continue,
        };
        let path = format!("/v1/jobs/{id}/checkpoints");
        let checkpoints = client
            .read::<CheckpointStatistics>(&RestRequest::get(path).deadline(POLL_TIMEOUT))
            .await
            .ok();
        let now = Instant::now();
        let old = before.get(id);
        let rate = rate(old, details.attempt, details.records_in, now);
        let progress = JobProgress::of(&details, checkpoints.as_ref(), cluster.as_ref(), rate);
        let next = PreviousPoll {
            at: now,
            attempt: details.attempt,
            records_in: details.records_in,
            rate,
            printed: old.and_then(|b| b.printed),
            printed_as: old.map(|b| b.printed_as.clone()).unwrap_or_default(),
        };
        before.insert(id.clone(), next);
        polled.push((id.clone(), progress));
    }
    Ok(polled)
}

/// A line for every new cause of a restart, or of not starting.
async fn restarted(
    client: &RestClient,
    polled: &[(String, JobProgress)],
    causes: &mut BTreeMap<String, ReportedCauses>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, progress) in polled {
        let causes = causes.entry(id.clone()).or_default();
        lines.extend(causes.slots(progress).map(|line| line + "\n"));
        lines.extend(causes.blocked(progress).map(|line| line + "\n"));
        lines.extend(causes.damage(progress).map(|line| line + "\n"));
        if !causes.is_due(progress) {
            continue;
        }
        let path = format!("/v1/jobs/{id}/exceptions?maxExceptions=1");
        // After an error the next poll retries.
        if let Ok(answer) = client
            .read::<JobExceptions>(&RestRequest::get(path).deadline(POLL_TIMEOUT))
            .await
        {
            let line = causes.take(progress, answer.root_exception.as_deref());
            lines.extend(line.map(|line| line + "\n"));
        }
    }
    lines
}

fn redraw(polled: &[(String, JobProgress)], drawn: &mut usize) {
    if polled.is_empty() {
        return;
    }
    let mut text = String::new();
    if *drawn > 0 {
        // Up to the first line, then clear to the end of the screen.
        let _ = write!(text, "\x1b[{drawn}A\x1b[J");
    }
    *drawn = 0;
    // No wrapping meanwhile: on a narrow terminal a line would be several.
    text.push_str("\x1b[?7l");
    for (_, progress) in polled {
        for line in live(progress, colours()) {
            text.push_str(&line);
            text.push('\n');
            *drawn += 1;
        }
    }
    text.push_str("\x1b[?7h");
    print(&text);
}

/// A line for a job when its state, attempt or leader is new, or when the last one is old.
fn print_changes(
    polled: &[(String, JobProgress)],
    before: &mut BTreeMap<String, PreviousPoll>,
    show: ProgressOutput,
) {
    for (id, progress) in polled {
        let Some(memory) = before.get_mut(id) else {
            continue;
        };
        if is_terminal_state(&progress.state) {
            // Its end has a line of its own.
            continue;
        }
        let shown_as = (progress.state.clone(), progress.attempt, progress.leader);
        let pause = match (memory.printed_as == shown_as, progress.restarts) {
            (true, _) => PLAIN_LINE,
            (false, 0) => Duration::ZERO,
            (false, _) => PLAIN_LINE_RESTARTED,
        };
        if memory.printed.is_none_or(|at| at.elapsed() >= pause) {
            memory.printed = Some(Instant::now());
            memory.printed_as = shown_as;
            show.write(&plain(progress));
        }
    }
}

/// Prints how every job ended, and why if it failed.
pub async fn report(client: &RestClient, ends: &[JobOutcomeSummary]) {
    for end in ends {
        print(&format!(
            "{} {}: {} in, {} out, {}, {} (job {})\n",
            end.name,
            end.state,
            counted(end.records_in, "row"),
            counted(end.records_out, "row"),
            span(end.duration),
            plural(end.restarts as usize, "restart"),
            end.id
        ));
        print(&row_warnings::lines(&end.warnings, row_warnings::KINDS_SHOWN));
        report_failure(client, end).await;
    }
}

/// As [`report`] for programs: one object a line; why a job failed goes to standard error.
pub async fn report_json(client: &RestClient, ends: &[JobOutcomeSummary]) {
    for end in ends {
        print(&format!("{}\n", end.json()));
        report_failure(client, end).await;
    }
}

/// Says why jobs that are left behind do not run: what was said of it may be long ago. Of all jobs, if none is named.
pub async fn report_unfinished(client: &RestClient, job: Option<&str>) {
    let overview = RestRequest::get("/v1/jobs/overview").deadline(EXIT_TIMEOUT);
    let Ok(known) = client.read::<JobsOverview>(&overview).await else {
        return;
    };
    let is_meant = |id: &str| job.is_none_or(|job| job == id);
    let restarting = known.jobs.iter().filter(|job| job.state == "RESTARTING");
    for job in restarting.filter(|job| is_meant(&job.jid)) {
        let path = format!("/v1/jobs/{}/exceptions?maxExceptions=1", job.jid);
        let answer = client
            .read::<JobExceptions>(&RestRequest::get(path).deadline(EXIT_TIMEOUT))
            .await;
        if let Some(reason) = answer.ok().and_then(|answer| answer.root_exception) {
            let restarts = plural(job.restarts as usize, "restart");
            let text = for_terminal(&format!("{} is not running after {restarts}: {reason}", job.name));
            notify!("{}", text.trim_end());
        }
    }
}

async fn report_failure(client: &RestClient, end: &JobOutcomeSummary) {
    if end.state != "FAILED" {
        return;
    }
    let call = RestRequest::get(format!("/v1/jobs/{}/exceptions", end.id));
    match client.read::<JobExceptions>(&call).await {
        Ok(answer) => {
            let reason = answer
                .root_exception
                .unwrap_or_else(|| "no reason is recorded".to_owned());
            let text = for_terminal(&format!("job {} failed: {reason}", end.id));
            notify!("{}", text.trim_end());
        }
        Err(error) => notify!("job {} failed; failed to fetch its exception: {error}", end.id),
    }
}

/// The exit code for jobs that have ended: the worst of them.
#[must_use]
pub fn exit_of(ends: &[JobOutcomeSummary]) -> Exit {
    let any = |state: &str| ends.iter().any(|e| e.state == state);
    if any("FAILED") {
        Exit::Error
    } else if any("CANCELED") {
        Exit::Canceled
    } else {
        Exit::Ok
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_resets_with_every_attempt() {
        let at = Instant::now();
        let before = PreviousPoll {
            at,
            attempt: 1,
            records_in: 1_000,
            rate: None,
            printed: None,
            printed_as: Default::default(),
        };
        let later = at + Duration::from_millis(500);
        assert_eq!(rate(None, 1, 5, later), None);
        assert_eq!(rate(Some(&before), 1, 2_000, later), Some(2_000));
        assert_eq!(rate(Some(&before), 2, 2_000, later), None);
        let smoothed = PreviousPoll {
            rate: Some(1_000),
            ..before
        };
        assert_eq!(rate(Some(&smoothed), 1, 2_000, later), Some(1_500));
    }

    #[test]
    fn the_worst_end_gives_the_exit_code() {
        let end = |state: &str| JobOutcomeSummary {
            id: String::new(),
            name: String::new(),
            state: state.into(),
            records_in: 0,
            records_out: 0,
            duration: 0,
            restarts: 0,
            warnings: Vec::new(),
        };
        assert_eq!(exit_of(&[end("FINISHED")]), Exit::Ok);
        assert_eq!(exit_of(&[end("FINISHED"), end("CANCELED")]), Exit::Canceled);
        assert_eq!(exit_of(&[end("CANCELED"), end("FAILED")]), Exit::Error);
    }
}
