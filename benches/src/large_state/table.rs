//! The measurements of one invocation side by side, as a Markdown table. Pure.

use super::checkpoints::CheckpointCosts;
use super::recovery::{Recoveries, Recovery};
use holdfast_drill::stats::Samples;
use serde::Serialize;

/// What was measured of one binary at one size.
#[derive(Debug, Clone, Serialize)]
pub struct Column {
    /// Its heading.
    pub name: String,
    /// Keys of the state.
    pub keys: u64,
    /// `None` if they were left out.
    pub checkpoints: Option<CheckpointCosts>,
    /// `None` if they were left out.
    pub recoveries: Option<Recoveries>,
}

/// A row: its name with the unit, and its samples in a column.
type Row = (&'static str, fn(&Column) -> Vec<f64>);

const ROWS: [Row; 13] = [
    ("size of a checkpoint, MB", |c| cost(c, |c| mb(c.state_bytes))),
    ("after the changes, MB", |c| cost(c, |c| mb(c.final_state_bytes))),
    ("resident memory at rest, MB", |c| {
        cost(c, |c| mb(c.resident_bytes))
    }),
    ("at the peak, MB", |c| cost(c, |c| mb(c.peak_bytes))),
    ("CPU of a checkpoint without changes, s", |c| {
        cost(c, |c| c.idle_cpu_seconds)
    }),
    (
        "CPU of changing 1 % of the keys, with their checkpoints, s",
        |c| cost(c, |c| c.changed_cpu_seconds),
    ),
    ("bytes written for them, over the size of the change", |c| {
        cost(c, |c| c.written_per_changed_byte)
    }),
    ("first checkpoint after a restart, without changes, MB", |c| {
        cost(c, |c| mb(c.after_restart_bytes))
    }),
    ("size of a checkpoint at the failures, MB", |c| {
        failures(c, "SIG", |f| mb(f.state_bytes))
    }),
    ("output gap after `kill -9` of a worker, ms", |c| {
        failures(c, "SIGKILL", |f| f.silent_ms)
    }),
    ("after SIGTERM, ms", |c| failures(c, "SIGTERM", |f| f.silent_ms)),
    ("without a failure, ms", |c| {
        c.recoveries.iter().map(|all| all.undisturbed_ms).collect()
    }),
    ("read by the surviving worker, MB", |c| {
        failures(c, "SIG", |f| mb(f.survivor_read_bytes))
    }),
];

fn mb(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

fn cost(column: &Column, of: fn(&CheckpointCosts) -> f64) -> Vec<f64> {
    column.checkpoints.iter().map(of).collect()
}

/// Of the failures whose signal's name begins so.
fn failures(column: &Column, signal: &str, of: fn(&Recovery) -> f64) -> Vec<f64> {
    let all = column.recoveries.iter().flat_map(|all| &all.failures);
    all.filter(|failure| failure.signal.starts_with(signal))
        .map(of)
        .collect()
}

/// With two digits that count, or as a whole number.
fn number(value: f64) -> String {
    let decimals = match value > 0.0 {
        true => (1.0 - value.log10().floor()).clamp(0.0, 6.0) as usize,
        false => 0,
    };
    format!("{value:.decimals$}")
}

fn median(samples: &[f64]) -> Option<f64> {
    (!samples.is_empty()).then(|| samples.iter().copied().collect::<Samples>().p50())
}

/// The median, with the least and the greatest of several.
fn cell(samples: &[f64]) -> String {
    let least = samples.iter().copied().fold(f64::INFINITY, f64::min);
    let greatest = samples.iter().copied().fold(0.0, f64::max);
    match median(samples) {
        None => String::new(),
        Some(median) if number(least) == number(greatest) => number(median),
        Some(median) => format!("{} ({} to {})", number(median), number(least), number(greatest)),
    }
}

/// The table. Each column after the first is followed by the ratio of the first to it.
#[must_use]
pub fn markdown(columns: &[Column]) -> String {
    let Some((first, others)) = columns.split_first() else {
        return String::new();
    };
    let mut head = vec![String::new(), first.name.clone()];
    head.extend(
        others
            .iter()
            .flat_map(|other| [other.name.clone(), "ratio".to_owned()]),
    );
    let mut lines = vec![
        format!("| {} |", head.join(" | ")),
        format!("|{}", "---|".repeat(head.len())),
    ];
    for (name, samples) in ROWS.iter().filter(|(_, samples)| !samples(first).is_empty()) {
        let mut cells = vec![(*name).to_owned(), cell(&samples(first))];
        for other in others {
            let medians = median(&samples(first)).zip(median(&samples(other)).filter(|median| *median > 0.0));
            cells.push(cell(&samples(other)));
            cells.push(
                medians
                    .map(|(first, other)| number(first / other))
                    .unwrap_or_default(),
            );
        }
        lines.push(format!("| {} |", cells.join(" | ")));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_what_was_measured_and_its_ratios() {
        let column = |name: &str, silences: &[f64]| {
            let failure = |silent_ms: &f64| Recovery {
                signal: "SIGKILL",
                state_bytes: 1_500_000,
                silent_ms: *silent_ms,
                survivor_read_bytes: 0,
            };
            Column {
                name: name.to_owned(),
                keys: 1,
                checkpoints: None,
                recoveries: Some(Recoveries {
                    undisturbed_ms: 4.0,
                    failures: silences.iter().map(failure).collect(),
                }),
            }
        };
        let table = markdown(&[column("new", &[90.0, 80.0, 120.0]), column("old", &[4500.0])]);
        let expected = [
            "|  | new | old | ratio |",
            "|---|---|---|---|",
            "| size of a checkpoint at the failures, MB | 1.5 | 1.5 | 1.0 |",
            "| output gap after `kill -9` of a worker, ms | 90 (80 to 120) | 4500 | 0.020 |",
            "| without a failure, ms | 4.0 | 4.0 | 1.0 |",
            "| read by the surviving worker, MB | 0 | 0 |  |",
        ];
        assert_eq!(table, expected.join("\n"));
    }
}
