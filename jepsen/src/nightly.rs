//! Hours of runs, and a section of a page of results that is up to date after each.

use crate::check::undisturbed::HARMLESS;
use crate::cli::{Total, print_outcome, word};
use crate::history::Verdict;
use crate::plan::Plan;
use crate::plan::generate::{self, PlanOptions, every_fault};
use crate::report;
use crate::runner::{Outcome, Runner};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Length of a run's fault phase in milliseconds.
const PHASE_MS: u64 = 60_000;
/// Every so manyeth run is a control without faults.
const CONTROL: u64 = 20;
/// Every so manyeth run has only faults that meet coordinators: beside others, it cannot be shown that theirs restart no job.
const CALM: u64 = 5;
/// Free space below which no further run is begun: each leaves some megabytes.
const SPACE: u64 = 2 << 30;

/// What a night has come to so far.
struct Night {
    /// Its first seed, by which its section of the page is known.
    first: u64,
    began: Instant,
    total: Total,
    /// Installed faults by name.
    kinds: BTreeMap<String, u64>,
    /// A line for each run that is not valid.
    bad: Vec<String>,
}

/// Runs until the time is over, and keeps its section of the page up to date after every run: a night that is cut short has
/// left its counts.
///
/// # Errors
/// If a run or the page cannot be written.
pub fn nightly(runner: &Runner, time: Duration, page: &Path) -> Result<Verdict> {
    let mut night = Night {
        // In milliseconds, so that the runs of another process, begun a moment later, are other runs.
        first: u64::try_from(crate::context::unix_time().as_millis()).unwrap_or(u64::MAX),
        began: Instant::now(),
        total: Total::default(),
        kinds: BTreeMap::new(),
        bad: Vec::new(),
    };
    let end = night.began + time;
    let mut n = 0;
    while Instant::now() < end && !runner.interrupted.load(Ordering::SeqCst) && has_space(&runner.runs) {
        let outcome = runner.run(&plan(runner, night.first, n))?;
        print_outcome(&outcome);
        let broken = outcome.info.verdict == Verdict::Invalid;
        if runner.interrupted.load(Ordering::SeqCst) && outcome.info.harness_error.is_some() && !broken {
            println!("the run that was interrupted is left out");
            break;
        }
        night.add(&outcome);
        write(page, &night.heading(), &night.section())?;
        report::write_index(&runner.runs)?;
        n += 1;
    }
    println!("{}", night.total.line());
    if !has_space(&runner.runs) {
        println!("less than {} GiB are free: the night ended early", SPACE >> 30);
        return Ok(night.total.verdict().max(Verdict::Unknown));
    }
    Ok(night.total.verdict())
}

/// The plan of the run of a number.
fn plan(runner: &Runner, first: u64, n: u64) -> Plan {
    let control = n.is_multiple_of(CONTROL);
    let calm = n % CALM == CALM - 1;
    let workloads: &[&str] = match n % 4 {
        _ if calm => &["register", "jobs", "eos", "catalogue"],
        _ if control => &["register", "jobs", "eos", "catalogue", "attempts", "control"],
        0 => &["register", "jobs", "eos", "catalogue"],
        1 => &["register", "bank", "catalogue", "attempts"],
        2 => &["register", "jobs", "files", "attempts", "zookeeper"],
        _ => &["register", "jobs", "eos", "bank", "attempts"],
    };
    let plan_options = PlanOptions {
        faults: match (control, calm) {
            (true, _) => Vec::new(),
            (_, true) => HARMLESS.to_vec(),
            _ => every_fault(),
        },
        swarm: true,
        workloads: workloads.iter().map(|name| (*name).to_owned()).collect(),
        fault_phase_ms: PHASE_MS,
        mode: runner.preflight.mode(),
        object_storage: true,
    };
    generate::draw(first + n, &plan_options)
}

impl Night {
    fn add(&mut self, outcome: &Outcome) {
        self.total.add(outcome);
        let faults = outcome
            .history
            .iter()
            .filter(|e| e.workload == "nemesis" && e.text("phase").is_none());
        for fault in faults.filter(|e| e.text("outcome") == Some("installed")) {
            *self.kinds.entry(fault.f.clone()).or_default() += 1;
        }
        if outcome.info.verdict == Verdict::Valid {
            // What is valid is counted; its logs would fill the disk.
            let _ = std::fs::remove_dir_all(outcome.dir.join("logs"));
            return;
        }
        let bad = outcome.findings.iter().filter(|f| f.verdict != Verdict::Valid);
        // The page keeps enough to explain a run whose directory is gone.
        let mut reasons: Vec<String> = bad
            .map(|f| {
                format!(
                    "{}: {} {:?}",
                    f.checker,
                    f.summary,
                    &f.evidence[..f.evidence.len().min(3)]
                )
            })
            .collect();
        reasons.extend(outcome.info.harness_error.clone());
        let (seed, verdict) = (outcome.info.seed, word(outcome.info.verdict));
        let plan = outcome.dir.join("plan.json");
        self.bad.push(format!(
            "- seed {seed}: {verdict}: {} (`replay {}`)",
            reasons.join("; "),
            plan.display()
        ));
    }

    fn heading(&self) -> String {
        format!("## Seeds from {},", self.first)
    }

    fn section(&self) -> String {
        let mut text = format!(
            "{} {:.1} hours\n\n{}\n\n",
            self.heading(),
            self.began.elapsed().as_secs_f64() / 3600.0,
            self.total.line()
        );
        text.push_str("| fault | installed |\n|---|---|\n");
        for (name, count) in &self.kinds {
            let _ = writeln!(text, "| {name} | {count} |");
        }
        if !self.bad.is_empty() {
            let _ = writeln!(text, "\nNot valid:\n\n{}", self.bad.join("\n"));
        }
        text
    }
}

fn has_space(dir: &Path) -> bool {
    nix::sys::statvfs::statvfs(dir).is_ok_and(|s| s.blocks_available() * s.fragment_size() > SPACE)
}

/// Puts a section in the place of the one that begins with the same heading, or at the end.
fn replace(page: &str, heading: &str, section: &str) -> String {
    let begins = |at: &usize| page[*at..].starts_with(heading) && (*at == 0 || page[..*at].ends_with('\n'));
    let Some(from) = page.match_indices(heading).map(|(at, _)| at).find(begins) else {
        let gap = if page.is_empty() { "" } else { "\n" };
        return format!("{page}{gap}{section}");
    };
    let rest = &page[from + heading.len()..];
    let next = rest.find("\n## ").map_or("", |at| &rest[at..]);
    format!("{}{section}{next}", &page[..from])
}

/// Writes a section of the page. Another process may write its own at the same time, and this one may be killed on the way:
/// neither costs a line.
fn write(page: &Path, heading: &str, section: &str) -> Result<()> {
    let description = || page.display().to_string();
    let work_dir = page.parent().filter(|dir| !dir.as_os_str().is_empty());
    let lock = File::open(work_dir.unwrap_or(Path::new("."))).with_context(description)?;
    lock.lock().with_context(description)?;
    let before = match std::fs::read_to_string(page) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.with_context(description)?,
    };
    let new = page.with_extension("new");
    std::fs::write(&new, replace(&before, heading, section)).with_context(description)?;
    std::fs::rename(&new, page).with_context(description)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_night_keeps_its_own_section_of_the_page() {
        let dir = tempfile::tempdir().unwrap();
        let page = dir.path().join("results.md");
        let read = || std::fs::read_to_string(&page).unwrap();
        write(&page, "## Seeds from 1,", "## Seeds from 1, 0 hours\n\none run\n").unwrap();
        write(&page, "## Seeds from 2,", "## Seeds from 2, 0 hours\n\none run\n").unwrap();
        write(
            &page,
            "## Seeds from 1,",
            "## Seeds from 1, 1 hours\n\ntwo runs\n",
        )
        .unwrap();
        let both = "## Seeds from 1, 1 hours\n\ntwo runs\n\n## Seeds from 2, 0 hours\n\none run\n";
        assert_eq!(read(), both);
        write(
            &page,
            "## Seeds from 2,",
            "## Seeds from 2, 1 hours\n\ntwo runs\n",
        )
        .unwrap();
        assert_eq!(
            read(),
            both.replace("from 2, 0", "from 2, 1")
                .replace("one run", "two runs")
        );
    }
}
