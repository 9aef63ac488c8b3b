//! Following jobs until they end: live lines on a terminal, plain log lines elsewhere.

mod causes;
pub mod notes;
mod progress;

use crate::commands::print;
use crate::exit::{Exit, Failure};
use crate::news::{self, News};
use crate::output::{colours, count, for_terminal, several, span};
use causes::Causes;
use holdfast_rest::client::{RestClient, RestError, RestRequest};
use holdfast_rest::model::{
    CheckpointStatistics, ClusterInfo, JobDetails, JobExceptions, JobsOverview, RowWarning,
};
use progress::{Progress, live, plain};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// Between two looks.
const LOOK: Duration = Duration::from_millis(400);
/// Between two plain lines of one job without anything new.
const PLAIN_LINE: Duration = Duration::from_secs(5);
/// The same for a job that has been restarted: one that fails again and again has many states in a second.
const PLAIN_LINE_RESTARTED: Duration = Duration::from_secs(2);
/// Silence of the whole cluster after which following is given up.
pub const SILENCE_MAX: Duration = Duration::from_secs(120);
/// One question about a job, over all coordinators: the next look asks again.
const QUICK: Duration = Duration::from_secs(3);
/// The same for whoever is about to leave.
const LEAVING: Duration = Duration::from_secs(1);

/// How a job ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct End {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// FINISHED, CANCELED or FAILED.
    pub state: String,
    /// Rows in.
    pub records_in: u64,
    /// Rows out.
    pub records_out: u64,
    /// Milliseconds.
    pub duration: u64,
    /// Attempts after the first.
    pub restarts: u32,
    /// What happened to its rows besides.
    pub notes: Vec<RowWarning>,
}

impl End {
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
            "notes": self.notes,
        })
    }
}

/// The previous look at a job, for its rate and for what is new.
#[derive(Debug, Clone)]
struct Before {
    at: Instant,
    attempt: u32,
    records_in: u64,
    rate: Option<u64>,
    printed: Option<Instant>,
    printed_as: (String, u32, Option<u64>),
}

/// Rows per second, smoothed: half of it is the last look's.
fn rate(before: Option<&Before>, attempt: u32, records_in: u64, now: Instant) -> Option<u64> {
    let before = before.filter(|b| b.attempt == attempt)?;
    let millis = u64::try_from(now.duration_since(before.at).as_millis())
        .unwrap_or(u64::MAX)
        .max(1);
    let fresh = records_in.saturating_sub(before.records_in).saturating_mul(1000) / millis;
    Some(before.rate.map_or(fresh, |old| (old + fresh) / 2))
}

/// Where progress is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Show {
    /// On standard output, for people.
    Here,
    /// On standard error, line by line: standard output is for a program.
    Aside,
}

impl Show {
    fn say(self, text: &str) {
        match self {
            Self::Here => print(text),
            Self::Aside => say!("{}", text.trim_end_matches('\n')),
        }
    }
}

/// Follows jobs until all have ended, and says why they are restarted. Lines of `news` stand between those of progress,
/// on standard error.
///
/// # Errors
/// If a job is not known (any more), or the whole cluster is silent for two minutes.
pub async fn follow(
    client: &RestClient,
    jobs: &[String],
    show: Show,
    mut news: Option<News>,
) -> Result<Vec<End>, Failure> {
    let terminal = show == Show::Here && std::io::stdout().is_terminal();
    let mut before: BTreeMap<String, Before> = BTreeMap::new();
    let mut ends: BTreeMap<String, End> = BTreeMap::new();
    let mut causes: BTreeMap<String, Causes> = BTreeMap::new();
    let mut drawn = 0;
    let mut heard = Instant::now();
    while ends.len() < jobs.len() {
        let looked = look(client, jobs, &ends, &mut before).await?;
        if looked.is_empty() {
            if heard.elapsed() > SILENCE_MAX {
                return Err(Failure::error(format!(
                    "no coordinator has answered for {} s; the jobs are not lost: start the cluster again",
                    SILENCE_MAX.as_secs()
                )));
            }
        } else {
            heard = Instant::now();
        }
        for text in news::waiting(&mut news) {
            // What was drawn stays above it.
            drawn = 0;
            say!("{text}");
        }
        for text in restarted(client, &looked, &mut causes).await {
            drawn = 0;
            show.say(&text);
        }
        if terminal {
            redraw(&looked, &mut drawn);
        } else {
            print_news(&looked, &mut before, show);
        }
        for (id, progress) in looked {
            if is_over(&progress.state) {
                if terminal {
                    // The final lines stay where they are.
                    drawn = 0;
                }
                ends.insert(id.clone(), end(id, progress));
            }
        }
        if ends.len() < jobs.len() {
            tokio::time::sleep(LOOK).await;
        }
    }
    Ok(jobs.iter().filter_map(|id| ends.remove(id)).collect())
}

/// Whether a job in this state has ended.
#[must_use]
pub fn is_over(state: &str) -> bool {
    matches!(state, "FINISHED" | "CANCELED" | "FAILED")
}

fn end(id: String, progress: Progress) -> End {
    End {
        id,
        name: progress.name,
        state: progress.state,
        records_in: progress.records_in,
        records_out: progress.records_out,
        duration: progress.duration,
        restarts: progress.restarts,
        notes: progress.notes,
    }
}

/// Looks at every job that has not ended. Empty if the cluster gives no answer now.
async fn look(
    client: &RestClient,
    jobs: &[String],
    ends: &BTreeMap<String, End>,
    before: &mut BTreeMap<String, Before>,
) -> Result<Vec<(String, Progress)>, Failure> {
    let cluster = client
        .read::<ClusterInfo>(&RestRequest::get("/v1/cluster").deadline(QUICK))
        .await
        .ok();
    let mut looked = Vec::new();
    for id in jobs.iter().filter(|id| !ends.contains_key(*id)) {
        let details: JobDetails = match client
            .read(&RestRequest::get(format!("/v1/jobs/{id}")).deadline(QUICK))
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
            .read::<CheckpointStatistics>(&RestRequest::get(path).deadline(QUICK))
            .await
            .ok();
        let now = Instant::now();
        let old = before.get(id);
        let rate = rate(old, details.attempt, details.records_in, now);
        let progress = Progress::of(&details, checkpoints.as_ref(), cluster.as_ref(), rate);
        let next = Before {
            at: now,
            attempt: details.attempt,
            records_in: details.records_in,
            rate,
            printed: old.and_then(|b| b.printed),
            printed_as: old.map(|b| b.printed_as.clone()).unwrap_or_default(),
        };
        before.insert(id.clone(), next);
        looked.push((id.clone(), progress));
    }
    Ok(looked)
}

/// A line for every new cause of a restart, or of not starting.
async fn restarted(
    client: &RestClient,
    looked: &[(String, Progress)],
    causes: &mut BTreeMap<String, Causes>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, progress) in looked {
        let causes = causes.entry(id.clone()).or_default();
        lines.extend(causes.slots(progress).map(|line| line + "\n"));
        lines.extend(causes.standstill(progress).map(|line| line + "\n"));
        lines.extend(causes.damage(progress).map(|line| line + "\n"));
        if !causes.is_due(progress) {
            continue;
        }
        let path = format!("/v1/jobs/{id}/exceptions?maxExceptions=1");
        // Without an answer the next look asks again.
        if let Ok(answer) = client
            .read::<JobExceptions>(&RestRequest::get(path).deadline(QUICK))
            .await
        {
            let line = causes.take(progress, answer.root_exception.as_deref());
            lines.extend(line.map(|line| line + "\n"));
        }
    }
    lines
}

fn redraw(looked: &[(String, Progress)], drawn: &mut usize) {
    if looked.is_empty() {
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
    for (_, progress) in looked {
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
fn print_news(looked: &[(String, Progress)], before: &mut BTreeMap<String, Before>, show: Show) {
    for (id, progress) in looked {
        let Some(memory) = before.get_mut(id) else {
            continue;
        };
        if is_over(&progress.state) {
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
            show.say(&plain(progress));
        }
    }
}

/// Prints how every job ended, and why if it failed.
pub async fn report(client: &RestClient, ends: &[End]) {
    for end in ends {
        print(&format!(
            "{} {}: {} rows in, {} rows out, {}, {} (job {})\n",
            end.name,
            end.state,
            count(end.records_in),
            count(end.records_out),
            span(end.duration),
            several(end.restarts as usize, "restart"),
            end.id
        ));
        print(&notes::lines(&end.notes, notes::KINDS_SHOWN));
        tell_why(client, end).await;
    }
}

/// As [`report`] for programs: one object a line; why a job failed goes to standard error.
pub async fn report_json(client: &RestClient, ends: &[End]) {
    for end in ends {
        print(&format!("{}\n", end.json()));
        tell_why(client, end).await;
    }
}

/// Says why jobs that are left behind do not run: what was said of it may be long ago. Of all jobs, if none is named.
pub async fn tell_unfinished(client: &RestClient, job: Option<&str>) {
    let overview = RestRequest::get("/v1/jobs/overview").deadline(LEAVING);
    let Ok(known) = client.read::<JobsOverview>(&overview).await else {
        return;
    };
    let is_meant = |id: &str| job.is_none_or(|job| job == id);
    let restarting = known.jobs.iter().filter(|job| job.state == "RESTARTING");
    for job in restarting.filter(|job| is_meant(&job.jid)) {
        let path = format!("/v1/jobs/{}/exceptions?maxExceptions=1", job.jid);
        let answer = client
            .read::<JobExceptions>(&RestRequest::get(path).deadline(LEAVING))
            .await;
        if let Some(reason) = answer.ok().and_then(|answer| answer.root_exception) {
            let restarts = several(job.restarts as usize, "restart");
            let text = for_terminal(&format!("{} does not run, after {restarts}: {reason}", job.name));
            say!("{}", text.trim_end());
        }
    }
}

async fn tell_why(client: &RestClient, end: &End) {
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
            say!("{}", text.trim_end());
        }
        Err(error) => say!("job {} failed; its reason cannot be read now: {error}", end.id),
    }
}

/// The exit code for jobs that have ended: the worst of them.
#[must_use]
pub fn exit_of(ends: &[End]) -> Exit {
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
    fn the_rate_starts_anew_with_every_attempt() {
        let at = Instant::now();
        let before = Before {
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
        let smoothed = Before {
            rate: Some(1_000),
            ..before
        };
        assert_eq!(rate(Some(&smoothed), 1, 2_000, later), Some(1_500));
    }

    #[test]
    fn the_worst_end_gives_the_exit_code() {
        let end = |state: &str| End {
            id: String::new(),
            name: String::new(),
            state: state.into(),
            records_in: 0,
            records_out: 0,
            duration: 0,
            restarts: 0,
            notes: Vec::new(),
        };
        assert_eq!(exit_of(&[end("FINISHED")]), Exit::Ok);
        assert_eq!(exit_of(&[end("FINISHED"), end("CANCELED")]), Exit::Canceled);
        assert_eq!(exit_of(&[end("CANCELED"), end("FAILED")]), Exit::Error);
    }
}
