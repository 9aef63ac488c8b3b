//! What was measured, round by round, and its table.

use crate::output::{Machine, spread};
use holdfast_drill::stats::Samples;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The results of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Where it ran.
    pub machine: Machine,
    /// Holdfast, then Flink if it took part.
    pub systems: Vec<String>,
    /// The interval of both systems' checkpoints.
    pub checkpoint_ms: u64,
    /// Rows of a turn.
    pub rows: u64,
    /// For each measure and each system, the value of each round.
    pub measures: BTreeMap<String, Vec<Vec<f64>>>,
}

impl Report {
    /// Adds a system's value of the next round.
    pub fn add(&mut self, measure: String, system: usize, value: f64) {
        let empty = || vec![Vec::new(); self.systems.len()];
        self.measures.entry(measure).or_insert_with(empty)[system].push(value);
    }

    /// The least of the systems' medians.
    #[must_use]
    pub fn least(&self, measure: &str) -> Option<f64> {
        let median = |rounds: &Vec<f64>| rounds.iter().copied().collect::<Samples>().p50();
        self.measures.get(measure)?.iter().map(median).reduce(f64::min)
    }

    /// A table of medians with their spread.
    #[must_use]
    pub fn table(&self) -> String {
        let mut text = format!(
            "{} processors ({}), checkpoints every {} ms, {} rows a turn; median (least to greatest)\n\n",
            self.machine.cpus, self.machine.model, self.checkpoint_ms, self.rows
        );
        let _ = writeln!(text, "| | rounds | {} | ratio |", self.systems.join(" | "));
        let _ = write!(text, "|{}", "---|".repeat(self.systems.len() + 3));
        for (measure, systems) in &self.measures {
            let cells: Vec<String> = systems
                .iter()
                .map(|rounds| spread(rounds.iter().copied(), 0))
                .collect();
            let ratio = match systems.as_slice() {
                [ours, theirs] => spread(ours.iter().zip(theirs).map(|(a, b)| a / b), 2),
                _ => String::new(),
            };
            let rounds = systems.first().map_or(0, Vec::len);
            let _ = write!(
                text,
                "\n| {measure} | {rounds} | {} | {ratio} |",
                cells.join(" | ")
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_rounds() {
        let mut report = Report {
            machine: Machine::this(),
            systems: vec!["a".into(), "b".into()],
            checkpoint_ms: 1,
            rows: 1,
            measures: BTreeMap::new(),
        };
        for (ours, theirs) in [(10.0, 5.0), (30.0, 10.0), (20.0, 2.0)] {
            report.add("x".into(), 0, ours);
            report.add("x".into(), 1, theirs);
        }
        assert_eq!(report.least("x"), Some(5.0));
        assert!(
            report
                .table()
                .ends_with("| x | 3 | 20 (10 to 30) | 5 (2 to 10) | 3.00 (2.00 to 10.00) |")
        );
    }
}
