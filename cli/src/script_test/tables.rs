//! The tables that a script's jobs read and write, and which of them have input files.

use super::{PreparedScript, ScriptRunError};
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::operator::{OperatorSpec, SourceSpec};
use holdfast_fixtures::{check_file_names, read_input};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A folder of input files that fit a script's tables.
pub struct InputFolder {
    pub(super) dir: PathBuf,
    /// The number of rows of each table that is scanned from a file.
    scanned_rows: BTreeMap<String, usize>,
    /// The files of all tables, also of those that are looked up.
    pub(super) files: BTreeSet<PathBuf>,
    /// The sinks that another job reads, and that have no input file.
    pub(super) chained: Vec<TableSpec>,
    /// The indexes of the jobs, in the order in which they run.
    pub(super) job_order: Vec<usize>,
}

impl InputFolder {
    /// The rows that sources read from its files.
    pub(super) fn rows(&self) -> u64 {
        self.scanned_rows.values().map(|rows| *rows as u64).sum()
    }
}

impl PreparedScript {
    /// Each table that the script writes, once, dead-letter tables included.
    pub fn sinks(&self) -> Vec<&TableSpec> {
        let mut names = BTreeSet::new();
        let all = self.plans.iter().flat_map(JobGraph::sinks);
        all.map(|(_, table)| table)
            .filter(|table| names.insert(table.name.clone()))
            .collect()
    }

    /// Reads and checks the files in `dir`. A table that needs a file and has none fails its job's start.
    ///
    /// # Errors
    /// If a file belongs to no table, or does not fit its table.
    pub fn read_input(&self, dir: &Path) -> Result<InputFolder, ScriptRunError> {
        let all_read: Vec<&TableSpec> = self.plans.iter().flat_map(read_tables).collect();
        check_file_names(dir, &all_read, &self.sinks())?;
        let mut input = InputFolder {
            dir: dir.to_owned(),
            scanned_rows: BTreeMap::new(),
            files: BTreeSet::new(),
            chained: Vec::new(),
            job_order: Vec::new(),
        };
        let mut writers = vec![BTreeSet::new(); self.plans.len()];
        for (index, plan) in self.plans.iter().enumerate() {
            for table in read_tables(plan) {
                let Some(rows) = read_input(dir, table)? else {
                    for (writer, sink) in self.writers_for(index, table) {
                        writers[index].insert(writer);
                        input.chained.push(sink.clone());
                    }
                    continue;
                };
                if sources(plan).any(|source| source.table.name == table.name) {
                    input.scanned_rows.insert(table.name.clone(), rows.kinds.len());
                }
                input.files.insert(rows.path);
            }
        }
        input.job_order = writers_first(&writers);
        Ok(input)
    }

    /// The other jobs whose rows the job `reader` finds in a table, each with its sink.
    fn writers_for(&self, reader: usize, table: &TableSpec) -> Vec<(usize, &TableSpec)> {
        let mut writers = Vec::new();
        for (index, plan) in self.plans.iter().enumerate() {
            if index < reader || (index > reader && !self.is_sequential) {
                let sink = plan.sinks().find(|(_, sink)| sink.name == table.name);
                writers.extend(sink.map(|(_, sink)| (index, sink)));
            }
        }
        writers
    }
}

/// The jobs in the script's order, except that each follows its `writers`. A cycle begins with its first job.
fn writers_first(writers: &[BTreeSet<usize>]) -> Vec<usize> {
    let mut waiting: Vec<usize> = (0..writers.len()).collect();
    let mut order = Vec::new();
    while !waiting.is_empty() {
        let is_ready = |job: &usize| !waiting.iter().any(|other| writers[*job].contains(other));
        let next = waiting.iter().position(is_ready).unwrap_or(0);
        order.push(waiting.remove(next));
    }
    order
}

fn operators(plan: &JobGraph) -> impl Iterator<Item = &OperatorSpec> {
    let nodes = plan.vertices.iter().flat_map(|vertex| &vertex.chain);
    nodes.map(|node| &node.spec)
}

fn sources(plan: &JobGraph) -> impl Iterator<Item = &SourceSpec> {
    operators(plan).filter_map(|operator| match operator {
        OperatorSpec::Source(source) => Some(source),
        _ => None,
    })
}

/// The tables that a job scans or looks up.
fn read_tables(plan: &JobGraph) -> impl Iterator<Item = &TableSpec> {
    operators(plan).filter_map(|operator| match operator {
        OperatorSpec::Source(source) => Some(&source.table),
        OperatorSpec::LookupJoin(lookup) => Some(&lookup.table),
        _ => None,
    })
}

pub(super) fn has_watermarks(plan: &JobGraph) -> bool {
    sources(plan).any(|source| source.watermark.is_some())
}
