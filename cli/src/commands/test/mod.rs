//! `test`: runs a script on the input files of each test, and compares its sinks with the expected rows.

mod folders;
mod junit;
mod result;

use crate::args::TestArgs;
use crate::client::script::script_name;
use crate::error::CliError;
use crate::output::console::print;
use crate::output::{count, counted};
use crate::script_test::{PreparedScript, RunConditions, ScriptRun, ScriptRunError, prepare};
use holdfast_fixtures::{FinalTable, file_stem, read_expected, write_expected};
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use result::{TestResult, TestStatus, difference_text, summary};
use std::path::Path;
use std::time::{Duration, Instant};

/// `test`.
///
/// # Errors
/// With exit code 2 if the script, a setting or a folder's name is wrong.
pub async fn test(args: &TestArgs) -> Result<Exit, CliError> {
    let name = script_name(&args.file);
    let mut results = Vec::new();
    let outcome = run_all(args, &mut results).await;
    if let Err(error) = &outcome {
        // CI would otherwise show no report, or that of an earlier run.
        results.push(TestResult {
            name: name.clone(),
            status: TestStatus::Invalid,
            details: error.message.clone(),
            notes: Vec::new(),
            took: Duration::ZERO,
        });
    }
    let written = args.junit.as_deref().map_or(Ok(()), |path| {
        std::fs::create_dir_all(path.parent().unwrap_or(Path::new("")))
            .and_then(|()| std::fs::write(path, junit::document(&name, &results)))
            .io_context(|| format!("failed to write {}", path.display()))
    });
    outcome?;
    print(&summary(&results));
    written?;
    Ok(match results.iter().map(|result| result.status).max() {
        Some(TestStatus::Invalid) => Exit::Usage,
        Some(TestStatus::Failed) => Exit::Error,
        Some(TestStatus::Passed | TestStatus::Recorded) | None => Exit::Ok,
    })
}

async fn run_all(args: &TestArgs, results: &mut Vec<TestResult>) -> Result<(), CliError> {
    let tests = folders::find_tests(&args.dirs)?;
    let settings = crate::setup::config::load(args.config.as_deref(), &args.define)?.config;
    let script = prepare(&args.file, &args.inputs, &settings).await?;
    for dir in tests {
        let began = Instant::now();
        let mut result = TestResult {
            name: dir.display().to_string(),
            status: TestStatus::Passed,
            details: String::new(),
            notes: Vec::new(),
            took: Duration::ZERO,
        };
        let conditions = RunConditions::at(args.now_ms);
        let outcome = match args.record {
            true => record(&script, &dir, &conditions, &mut result),
            false => compare(&script, &dir, &conditions, &mut result),
        };
        if let Err(error) = outcome {
            result.status = match error.exit() {
                Exit::Usage => TestStatus::Invalid,
                _ => TestStatus::Failed,
            };
            result.details = error.to_string();
        }
        result.took = began.elapsed();
        print(&result.text());
        results.push(result);
    }
    Ok(())
}

/// How a sink's rows differ from the expected ones, in the columns that the file names; `None` if they do not.
fn mismatch(sink: &str, expected: &FinalTable, actual: &FinalTable) -> Option<String> {
    let difference = expected.difference(actual);
    (!difference.is_empty()).then(|| difference_text(sink, &expected.columns, &difference))
}

fn compare(
    script: &PreparedScript,
    dir: &Path,
    conditions: &RunConditions,
    result: &mut TestResult,
) -> Result<(), ScriptRunError> {
    let input = script.read_input(dir)?;
    let sinks = script.sinks();
    let expected = sinks.iter().map(|sink| read_expected(dir, sink));
    let expected = expected.collect::<Result<Vec<_>, _>>()?;
    if expected.iter().all(Option::is_none) {
        let files = sinks
            .iter()
            .map(|sink| format!("expected/{}.csv", file_stem(sink)));
        return Err(ScriptRunError::NothingExpected(
            Vec::from_iter(files).join(" or "),
        ));
    }
    let run = script.run(&input, conditions)?;
    result.notes = notes(&run);
    for (output, expected) in run.sinks.iter().zip(&expected) {
        let name = &output.table.name;
        match expected {
            Some(expected) => result.details.extend(mismatch(name, expected, &output.rows)),
            None => result.notes.push(format!(
                "sink '{name}' is unchecked, because there is no expected/{}.csv",
                file_stem(&output.table)
            )),
        }
    }
    if !result.details.is_empty() {
        result.status = TestStatus::Failed;
    }
    Ok(())
}

/// A file that is right stays as it is, with its order, its notation and its choice of columns.
fn record(
    script: &PreparedScript,
    dir: &Path,
    conditions: &RunConditions,
    result: &mut TestResult,
) -> Result<(), ScriptRunError> {
    let run = script.run(&script.read_input(dir)?, conditions)?;
    result.notes = notes(&run);
    for output in &run.sinks {
        // A file that no longer fits the sink's columns is replaced too.
        let expected = read_expected(dir, &output.table).ok().flatten();
        if expected.is_none_or(|expected| !expected.difference(&output.rows).is_empty()) {
            let path = write_expected(dir, &output.table, &run.fixtures)?;
            let rows = counted(output.rows.rows.len() as u64, "row");
            result.details += &format!("wrote {rows} to {}\n", path.display());
            result.status = TestStatus::Recorded;
        }
    }
    Ok(())
}

fn notes(run: &ScriptRun) -> Vec<String> {
    let late = (run.late_rows > 0).then(|| format!("late rows dropped: {}", count(run.late_rows)));
    late.into_iter()
        .chain(run.warnings.iter().map(ToString::to_string))
        .collect()
}
