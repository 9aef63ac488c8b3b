//! Holdfast's operators beside those of `dbsp`, the engine of Feldera. The program in `benches/peers/dbsp` has its circuits.

use super::input::{SUBTASKS, SlicedInput};
use super::job::UNCOUNTED_SLICES;
use crate::nexmark::input::NexmarkTable::{Auction, Bid, Person};
use crate::nexmark::input::{NexmarkInput, NexmarkTable};
use crate::nexmark::queries::NexmarkQuery;
use crate::nexmark::results;
use crate::rounds::{Bench, output_of};
use crate::system::System;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const DBSP: &str = "dbsp";
/// The steps into which a slice is divided at most.
pub const STEPS_MAX: u64 = 10;

/// What the benchmark knows of a query that the peer has.
struct DbspCircuit {
    query: &'static str,
    /// The columns that the query reads of each table, or `*`.
    reads: &'static [(NexmarkTable, &'static str)],
    /// The column of the results whose sum the peer prints.
    summed_column: usize,
}

const fn circuit(
    query: &'static str,
    reads: &'static [(NexmarkTable, &'static str)],
    summed_column: usize,
) -> DbspCircuit {
    DbspCircuit {
        query,
        reads,
        summed_column,
    }
}

#[rustfmt::skip]
static CIRCUITS: [DbspCircuit; 12] = [
    circuit("q3", &[(Auction, "id seller category ts"), (Person, "id name city state ts")], 3),
    circuit("q4", &[(Auction, "id category ts expires"), (Bid, "auction price ts")], 1),
    circuit("q5", &[(Bid, "auction ts")], 1),
    circuit("q7", &[(Bid, "auction price bidder ts extra")], 1),
    circuit("q8", &[(Person, "id name ts"), (Auction, "seller ts")], 0),
    circuit("q9", &[(Auction, "*"), (Bid, "auction bidder price ts extra")], 12),
    circuit("q15", &[(Bid, "auction bidder price ts")], 12),
    circuit("q16", &[(Bid, "auction bidder price channel ts")], 14),
    circuit("q17", &[(Bid, "auction price ts")], 8),
    circuit("q18", &[(Bid, "*")], 2),
    circuit("q19", &[(Bid, "*")], 2),
    circuit("q20", &[(Auction, "*"), (Bid, "*")], 2),
];

pub fn has_circuit(query: &NexmarkQuery) -> bool {
    CIRCUITS.iter().any(|circuit| circuit.query == query.name)
}

fn circuit_of(query: &NexmarkQuery) -> Result<&'static DbspCircuit> {
    let circuit = CIRCUITS.iter().find(|circuit| circuit.query == query.name);
    circuit.with_context(|| format!("dbsp has no circuit for {}", query.name))
}

/// The script of a job that only reads the columns which a query reads. It is empty for a query without a circuit.
pub fn reading_script(query: &NexmarkQuery, input: &NexmarkInput) -> String {
    let mut tables = String::new();
    let mut inserts = String::new();
    for (table, wanted) in circuit_of(query).into_iter().flat_map(|circuit| circuit.reads) {
        let is_read = |name: &str| *wanted == "*" || wanted.split(' ').any(|wanted| wanted == name);
        let (names, declared): (Vec<&str>, Vec<String>) = (table.typed_columns())
            .filter(|(name, _)| is_read(name))
            .map(|(name, ty)| (name, format!("{name} {ty}")))
            .unzip();
        let name = table.name();
        tables += &format!(
            "{}; CREATE TABLE read_{name} ({}) WITH ('connector' = 'blackhole'); ",
            input.create_table(*table),
            declared.join(", ")
        );
        inserts += &format!(
            "INSERT INTO read_{name} SELECT {} FROM {name}; ",
            names.join(", ")
        );
    }
    format!("{tables}EXECUTE STATEMENT SET BEGIN {inserts}END;")
}

/// How the peer runs a circuit.
#[derive(Debug, Clone, Copy)]
pub struct DbspSetting {
    pub workers: usize,
    /// A step emits only its net change.
    pub steps_per_slice: u64,
}

/// What the peer prints.
#[derive(Deserialize)]
struct DbspReport {
    /// Of the counted steps.
    cpu_seconds: f64,
    /// The final rows and the sum of one of their columns, if it was asked to check.
    rows: i64,
    sum: i64,
}

/// The peer's program.
pub struct DbspPeer(PathBuf);

impl DbspPeer {
    pub fn new(bench: &mut Bench, program: &Path) -> Result<Self> {
        let program = program.canonicalize().context("invalid --dbsp")?;
        bench
            .run
            .add_peer(DBSP, &output_of(Command::new(&program).arg("version"))?);
        Ok(Self(program))
    }

    fn run(
        &self,
        mode: &str,
        query: &NexmarkQuery,
        input: &NexmarkInput,
        numbers: [u64; 3],
    ) -> Result<DbspReport> {
        let mut command = Command::new(&self.0);
        command.args([mode, query.name]).arg(input.directory());
        let report = output_of(command.args(numbers.map(|number| number.to_string())))?;
        serde_json::from_str(&report).with_context(|| format!("dbsp has printed '{report}'"))
    }

    /// The circuit must leave as many rows as Holdfast's query, with the same sum of one column.
    pub fn compare(&self, holdfast: &mut System, query: &NexmarkQuery, input: &NexmarkInput) -> Result<()> {
        let column = circuit_of(query)?.summed_column;
        let mut ours = [0, 0];
        for (row, times) in results(holdfast, query, input)? {
            let value = row.trim_matches(['[', ']']).split(", ").nth(column);
            let value: i64 = value
                .with_context(|| format!("{row} has no column {column}"))?
                .parse()?;
            ours = [ours[0] + times, ours[1] + times * value];
        }
        let report = self.run("check", query, input, [SUBTASKS as u64, STEPS_MAX, 0])?;
        let theirs = [report.rows, report.sum];
        ensure!(
            ours == theirs && report.rows > 0,
            "the rows and the sum of column {column} are {ours:?} on Holdfast, and {theirs:?} on dbsp"
        );
        Ok(())
    }

    /// The CPU time of the counted slices.
    pub fn cpu_seconds(
        &self,
        query: &NexmarkQuery,
        input: &SlicedInput,
        setting: DbspSetting,
    ) -> Result<f64> {
        let [steps, uncounted] =
            [input.slices, UNCOUNTED_SLICES].map(|slices| slices * setting.steps_per_slice);
        let report = self.run(
            "time",
            query,
            &input.whole,
            [setting.workers as u64, steps, uncounted],
        )?;
        Ok(report.cpu_seconds)
    }

    /// The setting that takes the least CPU time for a query.
    pub fn best_setting(&self, query: &NexmarkQuery, input: &SlicedInput) -> Result<DbspSetting> {
        let mut tried = Vec::new();
        for workers in [1, SUBTASKS] {
            for steps_per_slice in [1, STEPS_MAX] {
                let setting = DbspSetting {
                    workers,
                    steps_per_slice,
                };
                tried.push((self.cpu_seconds(query, input, setting)?, setting));
            }
        }
        let best = tried.into_iter().min_by(|a, b| a.0.total_cmp(&b.0));
        Ok(best.context("no setting was tried")?.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nexmark::queries::{LONG, QUERIES};

    #[test]
    fn each_circuit_names_columns_of_its_query() -> Result<()> {
        for circuit in &CIRCUITS {
            let query = QUERIES.into_iter().find(|query| query.name == circuit.query);
            let query = query.context(circuit.query)?;
            assert_eq!(query.results[circuit.summed_column], LONG, "{}", query.name);
            assert_eq!(query.tables.len(), circuit.reads.len(), "{}", query.name);
            for (table, columns) in circuit.reads {
                assert!(query.tables.contains(table), "{}", query.name);
                for wanted in columns.split(' ').filter(|wanted| *wanted != "*") {
                    assert!(table.typed_columns().any(|(name, _)| name == wanted), "{wanted}");
                }
            }
        }
        Ok(())
    }
}
