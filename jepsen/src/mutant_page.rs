//! The page about seeded bugs: what caught each, on real processes and in simulation.

use crate::cli::word;
use crate::mutants::Row;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Stdio};

/// What a simulator says of one seeded bug, as `sim --mutants --output json` prints it.
#[derive(Debug, Deserialize)]
pub(crate) struct Simulated {
    bug: String,
    caught: bool,
    /// Invariants that broke in the first seed in which any did.
    broken: BTreeSet<String>,
    seed: Option<u64>,
}

/// What the simulators say, by bug: the fast one first.
pub(crate) type BySimulator = BTreeMap<String, Vec<(&'static str, Simulated)>>;

/// Asks all simulators, which takes minutes.
pub(crate) fn simulated(binary: &Path) -> Result<BySimulator> {
    let mut found = BySimulator::new();
    for (name, args) in [
        ("core", &["--core", "--mutants"][..]),
        ("full", &["--mutants"][..]),
        ("zookeeper", &["--zookeeper", "--mutants"][..]),
    ] {
        println!("seeded bugs in simulation ({name})");
        let run = Command::new(binary)
            .args(args)
            .args(["--output", "json"])
            .stderr(Stdio::inherit())
            .output()
            .with_context(|| binary.display().to_string())?;
        let rows: Vec<Simulated> = serde_json::from_slice(&run.stdout).with_context(|| {
            let binary = binary.display();
            format!("{binary} {}: {} and no table", args.join(" "), run.status)
        })?;
        for row in rows {
            ensure!(row.caught, "{} escapes the simulator ({name})", row.bug);
            found.entry(row.bug.clone()).or_default().push((name, row));
        }
    }
    Ok(found)
}

/// The page.
pub(crate) fn markdown(rows: &[Row], simulated: Option<&BySimulator>) -> String {
    let mut text = String::from(
        "# Seeded bugs\n\n\
         Bugs that people make, built in behind the feature `inject` and switched on one at a time. One counts as\n\
         caught only if the named checker says *invalid*. *Run* is how many runs it took, each of some fifteen seconds\n\
         under another seed; *without* is the verdict on the same plan without the bug. This page is written by\n\
         `jepsen mutants`.\n\n\
         | seeded bug | what is wrong | caught by | run | also by | without | in simulation: invariant, first seed |\n\
         |---|---|---|---|---|---|---|\n",
    );
    for row in rows {
        let caught = row
            .caught_after
            .map_or_else(|| format!("**no** ({} runs)", row.runs), |n| n.to_string());
        let others = match row.others.is_empty() {
            true => "-".to_owned(),
            false => format!("`{}`", row.others.join("`, `")),
        };
        let control = row.control.map_or("-", word);
        let simulators = simulated.and_then(|all| all.get(row.bug.name));
        let simulators: Vec<String> = simulators.into_iter().flatten().map(in_words).collect();
        let simulators = match simulators.is_empty() {
            true => "-".to_owned(),
            false => simulators.join("; "),
        };
        let _ = writeln!(
            text,
            "| `{}` | {} | `{}` | {caught} | {others} | {control} | {simulators} |",
            row.bug.name, row.bug.what, row.checker
        );
    }
    text
}

fn in_words((simulator, row): &(&'static str, Simulated)) -> String {
    let first = row.broken.first().map_or("-", String::as_str);
    let seed = row.seed.map_or_else(String::new, |seed| format!(", {seed}"));
    format!("{simulator}: `{first}`{seed}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn simulators_are_read_as_they_print() {
        let printed = r#"{"bug":"no-dedup","reached":true,"caught":true,"broken":["b","a"],"seed":7,"seeds":8,"trouble":null}"#;
        let row: Simulated = serde_json::from_str(printed).unwrap();
        assert_eq!(in_words(&("core", row)), "core: `a`, 7");
    }
}
