//! Runs the commands of the tutorial and checks that they print what the page shows.
//!
//! Each `sh` block of the page is a step. A `text` block after it lists lines that the step must print, in that order.
//! Runs of spaces count as one, and `…` matches any text.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use std::path::Path;
use std::process::{Command, Stdio};
use test_kit::cluster::Turn;
use test_kit::{binary, process, wait};

const PAGE: &str = include_str!("../../../docs/guides/tutorial.md");

/// How the steps begin that change nothing. The test repeats these until their output matches, as a reader would.
const READ_ONLY: [&str; 3] = ["holdfast status", "holdfast job ", "sort "];

struct Step {
    script: &'static str,
    expected: &'static str,
}

fn steps() -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for block in PAGE.split("```").skip(1).step_by(2) {
        let (language, content) = block.split_once('\n').context("an empty code block")?;
        if language == "sh" {
            steps.push(Step {
                script: content,
                expected: "",
            });
            continue;
        }
        ensure!(language == "text", "a code block in '{language}' is not checked");
        let step = steps.last_mut().filter(|step| step.expected.is_empty());
        step.context("a `text` block follows no `sh` block")?.expected = content;
    }
    Ok(steps)
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern_rest)) = pattern.split_once('…') else {
        return pattern == line;
    };
    let Some(rest) = line.strip_prefix(prefix) else {
        return false;
    };
    let mut tails = (0..=rest.len()).filter_map(|start| rest.get(start..));
    tails.any(|tail| line_matches(pattern_rest, tail))
}

/// The first expected line that `output` lacks.
fn missing_line(expected: &str, output: &str) -> Option<String> {
    let normalize = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut lines = output.lines().map(normalize);
    let mut patterns = expected.lines().map(normalize).filter(|line| !line.is_empty());
    patterns.find(|pattern| !lines.any(|line| line_matches(pattern, &line)))
}

/// Runs a step once in `dir`, whose folder `bin` has the binary.
fn run_step(step: &Step, dir: &Path) -> Result<()> {
    let path = format!("{}:{}", dir.join("bin").display(), std::env::var("PATH")?);
    let mut shell = Command::new("bash");
    shell
        .args(["-euc", step.script])
        .current_dir(dir)
        .env("PATH", path)
        .env_remove("HOLDFAST_REST")
        .stdin(Stdio::null());
    let output = binary::run_command(shell, step.script.to_owned(), wait::LATER)?.expect_code(0)?;
    let printed = format!("{}\n{}", output.stdout, output.stderr);
    match missing_line(step.expected, &printed) {
        Some(line) => anyhow::bail!("the output lacks the line '{line}': {output}"),
        None => Ok(()),
    }
}

fn run_steps(steps: &[Step], dir: &Path) -> Result<()> {
    for step in steps {
        if READ_ONLY.iter().any(|start| step.script.starts_with(start)) {
            wait::until(step.script, wait::SOON, || run_step(step, dir).map(Some))?;
        } else {
            run_step(step, dir)?;
        }
    }
    Ok(())
}

#[test]
fn the_commands_print_what_the_page_shows() -> Result<()> {
    let steps = steps()?;
    for command in ["kill -9", "holdfast update", "holdfast rescale", "holdfast down"] {
        let found = steps.iter().any(|step| step.script.contains(command));
        ensure!(found, "no step of the tutorial runs `{command}`");
    }
    let _turn = Turn::alone();
    let dir = tempfile::Builder::new().prefix("holdfast-tutorial-").tempdir()?;
    std::fs::create_dir(dir.path().join("bin"))?;
    std::os::unix::fs::symlink(binary::holdfast()?, dir.path().join("bin/holdfast"))?;

    let outcome = run_steps(&steps, dir.path());
    if outcome.is_err() {
        // The supervisor would restart killed processes. The step's error matters more than one from here.
        binary::run(dir.path(), &["down"], wait::LATER).ok();
    }
    let left = process::all_of(dir.path());
    for pid in &left {
        process::send(*pid, Signal::SIGKILL)?;
    }
    outcome?;
    ensure!(left.is_empty(), "processes were left behind: {left:?}");
    Ok(())
}

#[test]
fn expected_lines_match_whole_lines_in_order() {
    let output = "job 1f  RUNNING\n  12 windows, 10 wrong\n";
    assert_eq!(missing_line("job … RUNNING\n\n… windows, 10 wrong", output), None);
    for expected in ["… windows, 0 wrong", "job …f", "… wrong\njob …"] {
        let missing = missing_line(expected, output);
        assert_eq!(missing.as_deref(), expected.lines().last());
    }
}
