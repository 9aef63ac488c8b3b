//! Judges histories that are stored, with the checkers as they are now: a change to a checker shows what becomes of
//! the runs that there are. What is written of a run, and the index over all, then say the same.

use crate::check::faults::{only_members_are_unmanaged, unmanaged_since};
use crate::cli::word;
use crate::history::{Checker, Event, Finding, Verdict};
use crate::plan::Plan;
use crate::runner::RunInfo;
use crate::{check, report, workload};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

/// Judges the runs in these directories, writes their reports and the index again, and prints what has changed. Files are
/// passed over: the index is beside the runs.
///
/// # Errors
/// If one of them is not a run's, or a report cannot be written.
pub fn judge(paths: &[PathBuf]) -> Result<Verdict> {
    let dirs: Vec<&PathBuf> = paths.iter().filter(|path| !path.is_file()).collect();
    ensure!(!dirs.is_empty(), "no directory of a run was given");
    let (mut verdicts, mut changed) = (Vec::new(), 0);
    let mut homes = BTreeSet::new();
    for dir in dirs {
        let (was, now) = judge_one(dir)?;
        changed += usize::from(was != now);
        verdicts.push(now);
        let dir = dir.canonicalize().with_context(|| dir.display().to_string())?;
        homes.extend(dir.parent().map(Path::to_owned));
    }
    for runs in &homes {
        report::write_index(runs)?;
    }
    let count = |verdict| verdicts.iter().filter(|v| **v == verdict).count();
    let [valid, invalid, unknown] = [Verdict::Valid, Verdict::Invalid, Verdict::Unknown].map(count);
    let overall = match (invalid, unknown) {
        (1.., _) => Verdict::Invalid,
        (0, 1..) => Verdict::Unknown,
        (0, 0) => Verdict::Valid,
    };
    println!(
        "{}: {valid} runs valid, {invalid} invalid, {unknown} unknown; {changed} judged otherwise than before",
        word(overall)
    );
    Ok(overall)
}

/// The verdict that is stored and the one of now.
fn judge_one(dir: &Path) -> Result<(Verdict, Verdict)> {
    let plan = Plan::read(&dir.join("plan.json"))?;
    let path = dir.join("run.json");
    let text = std::fs::read(&path).with_context(|| path.display().to_string())?;
    let mut info: RunInfo = serde_json::from_slice(&text).with_context(|| path.display().to_string())?;
    let was = info.verdict;
    let history = read(&dir.join("history.jsonl"))?;
    let findings = findings(&history, checkers_of(&plan)?);
    let now = verdict(&plan, &history, &findings, info.harness_error.is_some())?;
    info.verdict = now;
    store(dir, &info, &findings)?;
    report::write_report(dir, &info, &history, &findings)?;
    println!(
        "run {}: {}, was {}, {}",
        plan.seed,
        word(now),
        word(was),
        dir.display()
    );
    for finding in findings.iter().filter(|f| f.verdict == Verdict::Invalid) {
        println!("  invalid {}: {}", finding.checker, finding.summary);
        for line in finding.evidence.iter().take(5) {
            println!("    {line}");
        }
    }
    Ok((was, now))
}

/// Writes what is known of a run and what was found.
///
/// # Errors
/// If a file cannot be written.
pub(crate) fn store(dir: &Path, info: &RunInfo, findings: &[Finding]) -> Result<()> {
    let write = |name: &str, bytes: Vec<u8>| {
        let path = dir.join(name);
        std::fs::write(&path, bytes).with_context(|| path.display().to_string())
    };
    write("findings.json", serde_json::to_vec_pretty(findings)?)?;
    write("run.json", serde_json::to_vec_pretty(info)?)
}

/// The checkers that a plan's workloads ask for.
fn checkers_of(plan: &Plan) -> Result<Vec<Box<dyn Checker>>> {
    let mut checkers = Vec::new();
    for name in &plan.workloads {
        let workload = workload::by_name(name, plan.seed).with_context(|| format!("no workload '{name}'"))?;
        checkers.extend(workload.checkers());
    }
    Ok(checkers)
}

/// The verdict over a run. A failure of the harness is none on the product, but a broken promise stays broken whatever else
/// failed. Only what was seen while a fault was out of the harness's hands (a disk that it could not mount again) accuses
/// no process: then the history before that has to show the same.
///
/// # Errors
/// If the plan names a workload that there is not.
pub(crate) fn verdict(
    plan: &Plan,
    history: &[Event],
    found: &[Finding],
    harness_failed: bool,
) -> Result<Verdict> {
    let overall = check::overall(found);
    if !harness_failed {
        return Ok(overall);
    }
    let loses_writes = |f: &Finding| f.verdict == Verdict::Invalid && f.checker.starts_with("register-");
    let stands = match (overall, unmanaged_since(history)) {
        (Verdict::Invalid, Some(_))
            if only_members_are_unmanaged(history) && found.iter().any(loses_writes) =>
        {
            true
        }
        (Verdict::Invalid, Some(since)) => {
            let before: Vec<Event> = history.iter().filter(|e| e.t < since).cloned().collect();
            check::overall(&findings(&before, checkers_of(plan)?)) == Verdict::Invalid
        }
        (overall, _) => overall == Verdict::Invalid,
    };
    Ok(if stands {
        Verdict::Invalid
    } else {
        Verdict::Unknown
    })
}

fn read(path: &Path) -> Result<Vec<Event>> {
    let file = File::open(path).with_context(|| path.display().to_string())?;
    let mut events = Vec::new();
    for (number, line) in BufReader::new(file).lines().enumerate() {
        let line = line.with_context(|| path.display().to_string())?;
        let event =
            serde_json::from_str(&line).with_context(|| format!("{}:{}", path.display(), number + 1))?;
        events.push(event);
    }
    events.sort_by_key(|event: &Event| event.t);
    Ok(events)
}

/// What all checkers find in a history: those of its workloads and the general ones.
pub(crate) fn findings(history: &[Event], of_workloads: Vec<Box<dyn Checker>>) -> Vec<Finding> {
    let mut checkers = check::general();
    checkers.extend(of_workloads);
    check::run(&checkers, history)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::check::events::note;
    use crate::plan::generate::{PlanOptions, draw};

    fn plan() -> Plan {
        let plan_options = PlanOptions {
            faults: vec!["kill-leader"],
            swarm: false,
            workloads: vec!["register".to_owned()],
            fault_phase_ms: 10_000,
            mode: crate::plan::Mode::Loopback,
            object_storage: false,
        };
        draw(1, &plan_options)
    }

    fn fault(t: u64) -> Event {
        note(t, "nemesis", "nemesis", "kill-leader")
            .with("outcome", "installed")
            .with("step", 1)
    }

    /// A process ends of itself in the given moment; a fault that began at 50 may not have been healed.
    fn verdict_with(crash_at: u64, harness_failed: bool, healed: bool) -> Verdict {
        let heal = fault(90).with("phase", "heal").with("effect", true);
        let history = [
            note(0, "node:c1", "cluster", "start"),
            note(crash_at, "node:c1", "cluster", "exit").with("expected", false),
            fault(50),
            if healed { heal } else { heal.because("no") },
        ];
        let plan = plan();
        let found = findings(&history, checkers_of(&plan).unwrap());
        verdict(&plan, &history, &found, harness_failed).unwrap()
    }

    #[test]
    fn a_broken_promise_outweighs_a_failure_of_the_harness() {
        assert_eq!(verdict_with(60, false, true), Verdict::Invalid);
        assert_eq!(verdict_with(60, true, true), Verdict::Invalid);
        assert_eq!(
            verdict_with(20, true, false),
            Verdict::Invalid,
            "before the harness failed"
        );
        assert_eq!(
            verdict_with(60, true, false),
            Verdict::Unknown,
            "perhaps for its failure"
        );
        assert_eq!(verdict(&plan(), &[], &[], true).unwrap(), Verdict::Unknown);
    }

    #[test]
    fn a_run_that_is_judged_again_tells_its_new_verdict_everywhere() {
        let runs = tempfile::tempdir().unwrap();
        let dir = runs.path().join("1-1");
        std::fs::create_dir(&dir).unwrap();
        let plan = plan();
        plan.write(&dir.join("plan.json")).unwrap();
        let events = [
            note(0, "node:c1", "cluster", "start"),
            note(20, "node:c1", "cluster", "exit").with("expected", false),
        ];
        let lines: Vec<String> = events.iter().map(|e| serde_json::to_string(e).unwrap()).collect();
        std::fs::write(dir.join("history.jsonl"), lines.join("\n")).unwrap();
        let info = RunInfo {
            seed: 1,
            plan,
            binary: String::new(),
            started_unix_ms: 1,
            duration_ms: 1,
            phases: Vec::new(),
            nodes: Vec::new(),
            left_out: Vec::new(),
            verdict: Verdict::Valid,
            harness_error: None,
        };
        store(&dir, &info, &[]).unwrap();
        let index = runs.path().join("index.html");
        std::fs::write(&index, "old").unwrap();
        assert_eq!(judge(&[index.clone(), dir.clone()]).unwrap(), Verdict::Invalid);
        let json = |name: &str| -> serde_json::Value {
            serde_json::from_slice(&std::fs::read(dir.join(name)).unwrap()).unwrap()
        };
        assert_eq!(json("run.json")["verdict"], "invalid");
        assert_eq!(json("summary.json")["verdict"], "invalid");
        assert!(std::fs::read_to_string(index).unwrap().contains("crash invalid"));
        assert!(judge(&[runs.path().join("index.html")]).is_err());
    }
}
