//! docs/internals/failover.md and its plots, from the results alone.

use super::by_size::{self, SizeResults};
use super::{Entry, Results, read_json};
use anyhow::{Context, Result};
use holdfast_drill::stats;
use holdfast_drill::svg::{self, ChartSeries};
use std::fmt::Write;
use std::path::Path;

/// A case in the page's order, with what happens in it.
const CASES: [(&str, &str); 9] = [
    ("leader", "the leader dies (`kill -9`)"),
    ("leader-graceful", "the leader is asked to stop (SIGTERM)"),
    ("pause-leader", "the leader is paused for 3 s (SIGSTOP)"),
    ("partition-leader", "the leader is cut off for 3 s"),
    ("follower", "a follower dies (`kill -9`)"),
    ("worker", "a worker dies (`kill -9`)"),
    ("worker-silent", "a worker hangs (SIGSTOP)"),
    (
        "blip",
        "one of the leader's links is cut for 1 s (Flink: the leading ZooKeeper dies and starts again)",
    ),
    ("storage-outage", "snapshot storage fails for 5 s"),
];

/// How a system is called.
fn title(system: &str) -> &str {
    match system {
        "holdfast" => "Holdfast",
        "holdfast-fast" => "Holdfast, profile `fast`",
        "etcd" => "etcd (election only)",
        "flink" => "Flink, default timeouts",
        "flink-tuned" => "Flink, timeouts of 3 s",
        other => other,
    }
}

/// Writes the page and its plots into `docs`, including the results by state size that are stored there.
///
/// # Errors
/// If a file cannot be read or written.
pub fn write(results: &Results, docs: &Path) -> Result<()> {
    std::fs::create_dir_all(docs.join("data"))?;
    std::fs::create_dir_all(docs.join("internals"))?;
    let by_size = read_json(&docs.join(by_size::RESULTS))?;
    for (name, content) in files(results, by_size.as_ref()) {
        let path = docs.join(name);
        std::fs::write(&path, content).with_context(|| path.display().to_string())?;
        println!("wrote {}", path.display());
    }
    Ok(())
}

/// The page and its plots: their paths below docs/, and their contents.
#[must_use]
pub fn files(results: &Results, by_size: Option<&SizeResults>) -> Vec<(String, String)> {
    let mut page = head(results);
    page.push_str(
        "\nTimes are milliseconds: median/longest.\n\n| failure | system | failures | unavailable | output gap | caught up | \
         restarts tasks |\n|---|---|---|---|---|---|---|\n",
    );
    for (case, about) in CASES {
        let tried = results.entries.iter().filter(|e| e.case == case);
        for (i, entry) in tried.enumerate() {
            row(&mut page, if i == 0 { about } else { "" }, entry);
        }
    }
    let all = |of: fn(&Entry) -> Option<u64>| results.entries.iter().filter_map(of).sum::<u64>();
    let _ = match (all(|e| e.rows_lost), all(|e| e.rows_doubled)) {
        (0, 0) => writeln!(page, "\nNo system lost or duplicated a row."),
        (lost, doubled) => writeln!(page, "\n**{lost} rows were lost and {doubled} duplicated.**"),
    };
    page.push_str(
        "\nThe longest times depend on the machine. A new leader writes to its disk before it serves, so a disk \
         that stalls for a second makes a failover a second longer.\n",
    );
    page.push_str(&by_size::page::section(by_size));
    page.push_str(
        "\n## Every sample\n\nThe share of failures within a time: unavailability, output gap.\n\n",
    );
    let mut files = Vec::new();
    for (case, _) in CASES {
        let drawn = plots().map(|(measure, name, of)| {
            let series: Vec<ChartSeries> = results
                .entries
                .iter()
                .filter(|e| e.case == case && !of(e).is_empty())
                .map(|e| ChartSeries {
                    label: e.system.clone(),
                    samples: of(e).clone(),
                })
                .collect();
            if series.is_empty() {
                return String::new();
            }
            let file = format!("failover-{case}-{measure}.svg");
            let plot = format!("{name}: share of failures within a time (ms)");
            files.push((format!("data/{file}"), svg::distribution(&plot, &series, &[])));
            format!("![{case}-{measure}](../data/{file})")
        });
        if drawn.iter().any(|plot| !plot.is_empty()) {
            let _ = writeln!(page, "- `{case}`: {}", drawn.join(" "));
        }
    }
    files.extend(by_size.map(|results| {
        (
            format!("data/{}", by_size::page::PLOT),
            by_size::page::plot(results),
        )
    }));
    files.insert(0, ("internals/failover.md".to_owned(), page));
    files
}

type Plot = (&'static str, &'static str, fn(&Entry) -> &Vec<f64>);

fn plots() -> [Plot; 2] {
    [
        ("control", "Control plane unavailable", |e| &e.write_gap_ms),
        ("output", "Output gap", |e| &e.output_gap_ms),
    ]
}

fn head(results: &Results) -> String {
    let mut page = String::from(
        "# Failover\n\nWhat a failure costs clients and output. `holdfast drill CASE --runs N` repeats Holdfast's rows on your \
         machine.\n\n<!-- Generated from failover.json: `cargo run --release -p benches --bin failover -- --again \
         --flink` measures (`--only SYSTEM/CASE` one case), `-- --from docs/data/failover.json` writes the page alone. -->\n\n",
    );
    let mut days: Vec<&str> = results.entries.iter().map(|e| e.measured.as_str()).collect();
    days.sort_unstable();
    days.dedup();
    if let Some(machine) = &results.machine {
        let _ = writeln!(
            page,
            "- **Machine**: {} processors ({}), Linux {}, one system at a time; {}.",
            machine.cpus,
            machine.model,
            machine.kernel,
            days.join(", ")
        );
    }
    // The version comes before the colon, the fault after it.
    let mut systems: Vec<&str> = results
        .entries
        .iter()
        .filter_map(|e| e.description.split(':').next())
        .collect();
    systems.sort_unstable();
    systems.dedup();
    let _ = writeln!(page, "- **Systems**: {}.", systems.join("; "));
    let _ = writeln!(
        page,
        "- **Job**: {} numbered rows a second, parallelism 2, a checkpoint every second, a committing file sink, \
         printed output and a keyed window. State is a few kilobytes; \
         [a later section](#recovery-over-the-size-of-state) has large state. \
         Dead processes are restarted at once.\n\
         - **Unavailable**: the longest time between two served requests of a client that sends one every 10 ms: a \
         committed write for Holdfast and etcd, for Flink a REST request that only a leading JobManager answers.\n\
         - **Output gap**: the longest time in which one subtask emits nothing.\n\
         - **Caught up**: the time until every part of the source has emitted rows beyond those from before the \
         failure. Flink's tasks run on at first when a JobManager dies and restart later, so they have caught up \
         before their output gap begins.\n\
         - **Holdfast** has the build profile `release`.\n\
         - **Flink**: ZooKeeper has `tickTime=500`. With default timeouts its sessions end after 10 s; \
         with timeouts of 3 s Flink tolerates \
         suspended connections. Two things count against Flink. Its generator emits the rows of a second at once, so \
         its output has gaps of up to a second without a failure. The generator also keeps megabytes of state. \
         Flink's new JVMs warm up on the \
         job's own processors.",
        results.load
    );
    page
}

fn row(page: &mut String, about: &str, e: &Entry) {
    let both = |samples: &[f64]| match (stats::p50(samples), stats::max(samples)) {
        (Some(p50), Some(max)) => format!("{}/{}", time(p50), time(max)),
        _ => "-".to_owned(),
    };
    let failures = match (e.runs, &e.stop_reason) {
        (0, Some(stop_reason)) => format!("none: {stop_reason}"),
        (runs, _) => runs.to_string(),
    };
    let restarts = match e.tasks_restarted {
        None => "-",
        Some(0) => "no",
        Some(_) => "yes",
    };
    let _ = writeln!(
        page,
        "| {about} | {} | {failures} | {} | {} | {} | {restarts} |",
        title(&e.system),
        both(&e.write_gap_ms),
        both(&e.output_gap_ms),
        both(&e.caught_up_ms),
    );
}

/// Milliseconds with commas between thousands.
pub(super) fn time(ms: f64) -> String {
    match ms.round() {
        ms if ms < 1000.0 => ms.to_string(),
        ms => format!("{},{:03}", (ms / 1000.0).floor(), ms % 1000.0),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_page_has_a_row_per_system_and_plots_per_case() {
        let mut results = Results {
            load: 1000,
            ..Results::default()
        };
        let entry = |system: &str, gap: f64| Entry {
            system: system.into(),
            case: "leader".into(),
            description: "version 1: killed".into(),
            measured: "2026-01-02".into(),
            runs: 2,
            write_gap_ms: vec![gap, gap * 2.0],
            output_gap_ms: vec![gap / 10.0; 2],
            tasks_restarted: Some(0),
            ..Entry::default()
        };
        results.put(entry("holdfast", 200.0));
        results.put(entry("flink", 11_000.0));
        let files = files(&results, None);
        let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            names,
            [
                "internals/failover.md",
                "data/failover-leader-control.svg",
                "data/failover-leader-output.svg"
            ]
        );
        let page = &files[0].1;
        let first = "| the leader dies (`kill -9`) | Holdfast | 2 | 200/400 | 20/20 | - | no |";
        assert!(page.contains(first), "{page}");
        let second = "|  | Flink, default timeouts | 2 | 11,000/22,000 |";
        assert!(page.contains(second), "{page}");
        assert!(page.contains("- **Systems**: version 1.\n"), "{page}");
        assert!(page.contains("No system lost or duplicated a row."), "{page}");
        assert!(!page.contains("a worker dies"), "it was not measured");
        results.put(Entry {
            runs: 0,
            stop_reason: Some("it never came up".into()),
            rows_lost: Some(3),
            ..entry("etcd", 0.0)
        });
        let page = &super::files(&results, None)[0].1;
        assert!(
            page.contains("| etcd (election only) | none: it never came up |"),
            "{page}"
        );
        assert!(page.contains("**3 rows were lost and 0 duplicated.**"), "{page}");
        assert_eq!(files[1].1.matches("<circle").count(), 4);
    }

    #[test]
    fn the_page_in_docs_is_the_results() {
        let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
        let read = |name: &str| std::fs::read_to_string(format!("{docs}/{name}")).unwrap();
        let results: Results = serde_json::from_str(&read("data/failover.json")).unwrap();
        let by_size = read_json(&Path::new(docs).join(by_size::RESULTS)).unwrap();
        for (name, content) in files(&results, by_size.as_ref()) {
            assert!(
                read(&name) == content,
                "docs/{name} is out of date: run `cargo run --release -p benches --bin failover -- --from docs/data/failover.json`"
            );
        }
    }
}
