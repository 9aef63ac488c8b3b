//! `jobs`, `job`, `cancel`, `checkpoints`, `exceptions`.

use super::show;
use crate::args::{CheckpointsArgs, CheckpointsCommand, JobArgs, ListJobsArgs, OutputFormat, ShowJobArgs};
use crate::client::resolve::resolve;
use crate::client::{connect, operation};
use crate::error::CliError;
use crate::output::{
    TerminalTable, bytes, coloured, colours, count, counted, for_terminal, or_dash, plural, row_warnings,
    shortened, span, time_share, timestamp, timestamp_or_dash, watermark,
};
use holdfast_local::exit::Exit;
use holdfast_rest::model::{
    CheckpointInfo, CheckpointStatistics, JobDetails, JobExceptions, JobSummary, JobsOverview, StandbyInfo,
    TaskRates, is_terminal_state,
};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The workers that the summary of a job names.
const WORKERS_SHOWN: usize = 6;

pub async fn jobs(ListJobsArgs { all, target }: &ListJobsArgs) -> Result<Exit, CliError> {
    let client = connect::connect(target)?;
    let text = |answer: &JobsOverview| job_table(&answer.jobs, *all);
    show(&client, target, "/v1/jobs/overview", text).await
}

fn job_table(jobs: &[JobSummary], has_ended_queries: bool) -> String {
    let is_shown = |job: &&JobSummary| has_ended_queries || !job.query || !is_terminal_state(&job.state);
    let mut shown: Vec<&JobSummary> = jobs.iter().filter(is_shown).collect();
    shown.sort_by_key(|job| std::cmp::Reverse(job.start_time));
    let mut table = TerminalTable::new(&["JOB", "NAME", "STATE", "STARTED", "DURATION", "TASKS", "RESTARTS"]);
    for job in &shown {
        table.row([
            job.jid.clone(),
            shortened(&job.name, 32),
            job.state.clone(),
            timestamp_or_dash(job.start_time),
            span(u64::try_from(job.duration).unwrap_or(0)),
            job.tasks.get("total").copied().unwrap_or(0).to_string(),
            job.restarts.to_string(),
        ]);
    }
    let text = match shown.is_empty() {
        true => "no jobs\n".to_owned(),
        false => table.render(colours()),
    };
    match jobs.len() - shown.len() {
        0 => text,
        hidden => format!("{text}--all also lists {}\n", plural(hidden, "ended SELECT")),
    }
}

pub async fn job(
    ShowJobArgs {
        job: args,
        timeline,
        subtasks,
    }: &ShowJobArgs,
) -> Result<Exit, CliError> {
    let client = connect::connect(&args.target)?;
    let id = resolve(&client, &args.id).await?;
    if *timeline {
        return show(
            &client,
            &args.target,
            &format!("/v1/jobs/{id}/timeline"),
            crate::commands::timeline::text,
        )
        .await;
    }
    let operations = match args.target.output {
        OutputFormat::Table => operation::list(&client, &id).await?,
        OutputFormat::Json => Vec::new(),
    };
    let tasks = if *subtasks { subtask_table } else { vertex_table };
    let text = |job: &JobDetails| {
        let (note, sizes) = (partial_aggregates_note(job), state_sizes(job));
        format!(
            "{}\n{}{note}{sizes}{}",
            summary(job),
            tasks(job),
            operation::table(&operations)
        )
    };
    show(&client, &args.target, &format!("/v1/jobs/{id}"), text).await
}

/// What the job does, and everything that needs attention.
fn summary(job: &JobDetails) -> String {
    let state = if colours() {
        coloured(&job.state)
    } else {
        job.state.clone()
    };
    let activity = match job.state.as_str() {
        "CREATED" => "waiting for",
        state if is_terminal_state(state) => "ended after",
        _ => "running for",
    };
    let mut text = format!("{}  {}  {state}\n", job.jid, job.name);
    let _ = writeln!(
        text,
        "started {}, {activity} {}, attempt {}, {}{}",
        timestamp_or_dash(job.start_time),
        span(u64::try_from(job.duration).unwrap_or(0)),
        job.attempt,
        plural(job.restarts as usize, "restart"),
        job.restored_checkpoint
            .map(|c| format!(", restored from checkpoint {c}"))
            .unwrap_or_default(),
    );
    let _ = writeln!(
        text,
        "{} in, {} out, watermark {}",
        counted(job.records_in, "row"),
        counted(job.records_out, "row"),
        watermark(job.current_watermark),
    );
    text.push_str(&placement(job));
    if let Some(blocked) = &job.blocked {
        let since = timestamp_or_dash(i64::try_from(blocked.since).unwrap_or(-1));
        let error = for_terminal(&blocked.error);
        let _ = writeln!(
            text,
            "blocked {} since {since}: {error}\n  {}",
            blocked.cause(),
            blocked.advice
        );
    }
    if let Some(damage) = &job.damage {
        let summary = for_terminal(&damage.summary(usize::MAX));
        let _ = writeln!(text, "{}\n  {}", summary.trim_end(), damage.advice);
    }
    for stall in &job.event_time_stalls {
        text.push_str(&for_terminal(&format!(
            "warning: {}; {}",
            stall.message, stall.advice
        )));
    }
    for warning in &job.warnings {
        text.push_str(&for_terminal(&format!(
            "warning: {}; {}",
            warning.message, warning.advice
        )));
    }
    text.push_str(match job.covered {
        Some(true) => "covered: every slot has a current standby\n",
        Some(false) => "not covered: a slot has no current standby\n",
        None => "",
    });
    text.extend(job.standbys.iter().map(standby_line));
    text + &row_warnings::lines(&job.row_warnings, usize::MAX)
}

fn placement(job: &JobDetails) -> String {
    let subtasks = job.vertices.iter().flat_map(|vertex| &vertex.subtasks);
    let names = subtasks.map(|subtask| subtask.taskmanager_id.as_str());
    let workers: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    let shown = Vec::from_iter(workers.iter().copied().take(WORKERS_SHOWN)).join(", ");
    let place = match workers.len() {
        0 => String::new(),
        1..=WORKERS_SHOWN => format!(" on {shown}"),
        all => format!(" on {shown} and {} more", all - WORKERS_SHOWN),
    };
    for_terminal(&format!("parallelism {}{place}", job.parallelism))
}

/// The times are those of the subtask that has the most, so that a mean hides no skew.
fn vertex_table(job: &JobDetails) -> String {
    let mut table = TerminalTable::new(&[
        "VERTEX",
        "SUBTASKS",
        "STATE",
        "ROWS IN",
        "ROWS OUT",
        "WATERMARK",
        "BUSY",
        "BACKPR.",
    ]);
    for vertex in &job.vertices {
        let most = |time: fn(TaskRates) -> f64| {
            let rates = vertex.subtasks.iter().filter_map(|subtask| subtask.rates);
            time_share(rates.map(time).reduce(f64::max))
        };
        table.row([
            shortened(&vertex.name, 48),
            vertex.parallelism.to_string(),
            vertex.status.clone(),
            count(vertex.metrics.read_records),
            count(vertex.metrics.write_records),
            watermark(vertex.current_watermark),
            most(|rates| rates.busy_time),
            most(|rates| rates.backpressured_time),
        ]);
    }
    table.render(colours())
}

fn subtask_table(job: &JobDetails) -> String {
    let mut table = TerminalTable::new(&[
        "VERTEX",
        "SUBTASK",
        "STATE",
        "WORKER",
        "UP",
        "ROWS IN",
        "ROWS OUT",
        "WATERMARK",
        "BUSY",
        "BACKPR.",
    ]);
    for vertex in &job.vertices {
        for subtask in &vertex.subtasks {
            table.row([
                shortened(&vertex.name, 48),
                format!("{}/{}", subtask.subtask + 1, vertex.parallelism),
                subtask.status.clone(),
                subtask.taskmanager_id.clone(),
                u64::try_from(subtask.duration).map_or_else(|_| "-".to_owned(), span),
                count(subtask.read_records),
                count(subtask.write_records),
                watermark(subtask.current_watermark),
                time_share(subtask.rates.map(|rates| rates.busy_time)),
                time_share(subtask.rates.map(|rates| rates.backpressured_time)),
            ]);
        }
    }
    table.render(colours())
}

/// Explains why an aggregation has fewer rows in than its input has rows out, which otherwise looks like a loss.
fn partial_aggregates_note(job: &JobDetails) -> String {
    let metrics = |id: &str| {
        job.vertices
            .iter()
            .find(|vertex| vertex.id == id)
            .map(|vertex| &vertex.metrics)
    };
    let has_fewer_rows = job.plan.nodes.iter().any(|node| {
        let first = node.operators.first().map(String::as_str);
        let inputs = node.inputs.iter().filter_map(|input| metrics(&input.id));
        let sent: u64 = inputs.map(|input| input.write_records).sum();
        matches!(first, Some("WindowAggregate" | "GroupAggregate"))
            && metrics(&node.id).is_some_and(|own| own.read_records < sent)
    });
    match has_fewer_rows {
        true => "an aggregation has fewer ROWS IN than its input has ROWS OUT: rows can be in flight, or arrive as partial \
                 aggregates of many rows\n"
            .to_owned(),
        false => String::new(),
    }
}

/// A table of the operators with state; nothing if there are none.
fn state_sizes(job: &JobDetails) -> String {
    let mut table = TerminalTable::new(&["OPERATOR", "LINE", "STATE IN MEMORY", "ON DISK"]);
    let mut has_state = false;
    for vertex in &job.vertices {
        let planned = job.plan.nodes.iter().find(|node| node.id == vertex.id);
        for (index, operator) in vertex.chain.iter().enumerate() {
            let Some(memory_bytes) = operator.state_memory_bytes else {
                continue;
            };
            has_state = true;
            let line = planned.and_then(|node| node.chain.get(index)?.lines.first());
            table.row([
                shortened(&operator.name, 48),
                line.map_or_else(|| "-".to_owned(), u32::to_string),
                bytes(memory_bytes),
                bytes(operator.state_disk_bytes.unwrap_or(0)),
            ]);
        }
    }
    match has_state {
        true => format!("\n{}", table.render(colours())),
        false => String::new(),
    }
}

fn standby_line(standby: &StandbyInfo) -> String {
    let slot = standby.slot + 1;
    let Some(worker) = &standby.worker else {
        return format!("slot {slot} has no standby: no other worker has a free slot\n");
    };
    let mut text = match standby.checkpoint.zip(standby.lag_ms) {
        Some((id, 0)) => format!("standby of slot {slot}: {worker}, at checkpoint {id}, no lag"),
        Some((id, lag_ms)) => format!(
            "standby of slot {slot}: {worker}, at checkpoint {id}, lag {}",
            span(lag_ms)
        ),
        None => format!("standby of slot {slot}: {worker}, no checkpoint yet"),
    };
    if standby.hot {
        text = format!("hot {text}, {} of memory", bytes(standby.memory_bytes));
    }
    if standby.missing_bytes > 0 {
        let _ = write!(text, ", {} to copy", bytes(standby.missing_bytes));
    }
    if let Some(error) = &standby.error {
        let _ = write!(text, "; {error}");
    }
    for_terminal(&text)
}

pub async fn checkpoints(args: &CheckpointsArgs) -> Result<Exit, CliError> {
    match &args.command {
        Some(CheckpointsCommand::Fsck { id, target }) => {
            return crate::commands::damage::fsck(id.as_deref(), target).await;
        }
        Some(CheckpointsCommand::Leftovers {
            id,
            delete,
            give_up_commit,
            target,
        }) => {
            return crate::commands::leftovers::leftovers(id.as_deref(), *delete, *give_up_commit, target)
                .await;
        }
        Some(CheckpointsCommand::Restore { from, job }) => {
            return crate::commands::damage::restore(job, from).await;
        }
        None => {}
    }
    let client = connect::connect(&args.target)?;
    let id = resolve(&client, args.id.as_deref().unwrap_or_default()).await?;
    show(
        &client,
        &args.target,
        &format!("/v1/jobs/{id}/checkpoints"),
        checkpoint_table,
    )
    .await
}

fn checkpoint_table(answer: &CheckpointStatistics) -> String {
    let counts = answer.counts;
    let mut text = format!(
        "{} completed, {} failed, {} in progress, {} restored{}\n",
        count(counts.completed),
        count(counts.failed),
        counts.in_progress,
        counts.restored,
        answer
            .latest
            .restored
            .as_ref()
            .map(|r| format!(" (the last from checkpoint {})", r.id))
            .unwrap_or_default(),
    );
    if let Some(independent) = &answer.latest.independent {
        let triggered = timestamp(i64::try_from(independent.trigger_timestamp).unwrap_or(0));
        let id = independent.id;
        let _ = writeln!(
            text,
            "checkpoint {id} of {triggered} is retained and shares no object with the newest checkpoint"
        );
    }
    let mut table = TerminalTable::new(&["ID", "STATE", "TRIGGERED", "DURATION", "SIZE", "RETAINED", "NOTE"]);
    for checkpoint in &answer.history {
        table.row([
            checkpoint.id.to_string(),
            checkpoint.status.clone(),
            timestamp(i64::try_from(checkpoint.trigger_timestamp).unwrap_or(0)),
            span(checkpoint.end_to_end_duration),
            bytes(checkpoint.state_size),
            if checkpoint.status == "COMPLETED" && !checkpoint.discarded {
                "yes"
            } else {
                "no"
            }
            .to_owned(),
            note(checkpoint),
        ]);
    }
    if !answer.history.is_empty() {
        text.push('\n');
        text.push_str(&table.render(colours()));
    }
    text
}

fn note(checkpoint: &CheckpointInfo) -> String {
    if let Some(failure) = &checkpoint.failure_message {
        return shortened(failure, 80);
    }
    if checkpoint.damaged {
        return "damaged".to_owned();
    }
    if checkpoint.is_final {
        return "final checkpoint".to_owned();
    }
    if checkpoint.status == "IN_PROGRESS" {
        return format!(
            "{}, {} of {} subtasks",
            or_dash(checkpoint.phase.as_deref()),
            checkpoint.num_acknowledged_subtasks,
            checkpoint.num_subtasks
        );
    }
    if checkpoint.committed == Some(false) {
        return "sinks are committing".to_owned();
    }
    String::new()
}

pub async fn exceptions(args: &JobArgs) -> Result<Exit, CliError> {
    let client = connect::connect(&args.target)?;
    let id = resolve(&client, &args.id).await?;
    show(
        &client,
        &args.target,
        &format!("/v1/jobs/{id}/exceptions"),
        exception_text,
    )
    .await
}

fn exception_text(answer: &JobExceptions) -> String {
    if answer.exception_history.entries.is_empty() {
        return "no exceptions\n".to_owned();
    }
    let mut text = String::new();
    for entry in &answer.exception_history.entries {
        let _ = writeln!(
            text,
            "{}  attempt {}{}{}",
            timestamp(i64::try_from(entry.timestamp).unwrap_or(0)),
            entry.attempt,
            entry
                .task_name
                .as_ref()
                .map(|t| format!("  {t}"))
                .unwrap_or_default(),
            entry
                .endpoint
                .as_ref()
                .map(|w| format!("  on {w}"))
                .unwrap_or_default(),
        );
        for line in entry.stacktrace.lines() {
            let _ = writeln!(text, "    {line}");
        }
    }
    if answer.truncated {
        text.push_str("(older exceptions were truncated)\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(name: &str, state: &str, query: bool) -> JobSummary {
        JobSummary {
            jid: "0".repeat(32),
            name: name.to_owned(),
            job_type: "STREAMING".to_owned(),
            state: state.to_owned(),
            start_time: 0,
            end_time: -1,
            duration: 0,
            last_modification: 0,
            tasks: Default::default(),
            pending_operators: 0,
            attempt: 1,
            restarts: 0,
            query,
        }
    }

    #[test]
    fn only_ended_queries_need_the_flag() {
        let jobs = [
            listed("deployed", "CANCELED", false),
            listed("open", "RUNNING", true),
            listed("over", "FINISHED", true),
        ];
        let names = |text: &str| jobs.each_ref().map(|job| text.contains(&job.name));
        let usual = job_table(&jobs, false);
        assert_eq!(names(&usual), [true, true, false]);
        assert!(usual.ends_with("--all also lists 1 ended SELECT\n"), "{usual}");
        assert_eq!(names(&job_table(&jobs, true)), [true; 3]);
        assert_eq!(
            job_table(&jobs[2..], false),
            "no jobs\n--all also lists 1 ended SELECT\n"
        );
    }
}
