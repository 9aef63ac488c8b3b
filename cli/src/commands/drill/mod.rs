//! `drill`: checks the flags, runs the rounds of [`holdfast_drill`], and writes the report to the terminal and to files.

mod command_line;
mod flags;
mod rounds;
mod terminal;

use crate::args::{DrillArgs, OutputFormat};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{colours, printable};
use crate::setup::logging::init_quiet_log;
use holdfast_drill::html;
use holdfast_drill::plan::DrillPlan;
use holdfast_drill::report::criteria::{self, DrillFailure};
use holdfast_drill::report::{DrillReport, json};
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use std::path::{Path, PathBuf};

/// `drill`.
///
/// # Errors
/// If a flag is invalid, a cluster does not start, or the drill does not pass. What was measured is still reported.
pub fn drill(args: &DrillArgs) -> Result<Exit, CliError> {
    init_quiet_log()?;
    // Several threads: probes must not wait while logs are read.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .io_context(|| "failed to start the runtime")?;
    runtime.block_on(run(args))
}

async fn run(args: &DrillArgs) -> Result<Exit, CliError> {
    flags::check(args)?;
    let plan = flags::plan(args)?;
    for path in args.report.iter().chain(&args.details) {
        check_writable(path)?;
    }
    let (report, outcome) = rounds::run(args, plan).await?;
    // Before the first fault, there is nothing to report or to replay.
    if report.costs().is_empty() && !matches!(outcome, Ok(Exit::Ok)) {
        return outcome;
    }
    // The terminal comes first, so that the results survive a file that cannot be written.
    match args.output {
        OutputFormat::Json => print_json(&json::summary(&report))?,
        OutputFormat::Table => print(&terminal::report(&report, colours())),
    }
    let failures = criteria::failures(&report);
    let has_failed = failures
        .iter()
        .any(|failure| *failure != DrillFailure::Interrupted);
    if let Some(plan) = report.plan.as_ref().filter(|_| has_failed) {
        match plan_file(args, plan) {
            Ok(file) => notify!(
                "replay the same faults with:\n  {}",
                printable(&command_line::replay(args, &file))
            ),
            Err(error) => notify!("warning: {error}"),
        }
    }
    write_files(args, &report)?;
    match outcome? {
        Exit::Ok if has_failed => {
            let reasons: Vec<String> = failures.iter().map(ToString::to_string).collect();
            Err(CliError::error(format!(
                "the drill failed: {}",
                reasons.join("; ")
            )))
        }
        exit => Ok(exit),
    }
}

/// The files are written at the end, possibly hours from now. A drill that does not start leaves no empty file.
fn check_writable(path: &Path) -> Result<(), CliError> {
    let is_new = path.symlink_metadata().is_err();
    let opened = std::fs::File::options().create(true).append(true).open(path);
    opened
        .and_then(|_| {
            if is_new {
                std::fs::remove_file(path)
            } else {
                Ok(())
            }
        })
        .map_err(|e| CliError::invalid(e).context(format!("failed to write {}", path.display())))
}

fn write(path: &Path, content: &str) -> Result<(), CliError> {
    Ok(std::fs::write(path, content).io_context(|| format!("failed to write {}", path.display()))?)
}

fn write_files(args: &DrillArgs, report: &DrillReport) -> Result<(), CliError> {
    if let Some(path) = &args.details {
        write(path, &format!("{:#}\n", json::details(report)))?;
    }
    if let Some(path) = &args.report {
        write(path, &html::page(report))?;
    }
    Ok(())
}

/// The file that has the plan: the replayed one, or a new one beside the report or in the working directory.
fn plan_file(args: &DrillArgs, plan: &DrillPlan) -> Result<PathBuf, CliError> {
    if let Some(replayed) = &args.replay {
        return Ok(replayed.clone());
    }
    // A report may go to a device, such as /dev/stdout.
    let path = match &args.report {
        Some(report) if report.parent() != Some(Path::new("/dev")) => report.with_extension("plan.json"),
        _ => PathBuf::from(format!("drill-{}.plan.json", plan.seed)),
    };
    write(&path, &plan.to_json())?;
    Ok(path)
}
