//! Whole scripts: golden plans and errors, evaluated expressions, depth and size, determinism, the examples.
#![allow(clippy::unwrap_used)]

mod arguments;
mod catalogs;
mod common_subexpressions;
mod deep;
mod evaluate;
mod examples;
mod function_calls;
mod function_pins;
mod fuzz;
mod golden;
mod invariants;
mod joins;
mod kernels;
mod lines;
mod non_deterministic;
mod partition_pruning;
mod persistent;
mod plan_rules;
mod reference;
mod released_conditions;
mod repeated_rows;
mod scan_filters;
mod sessions;
mod slots;
mod source_order;
mod stable;
mod state_queries;
mod syntax_errors;
mod uids;
mod upsert_keys;
mod warnings;

use crate::{PlanError, ScriptAnalyzer, stack};
use holdfast_common::CheckpointId;
use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::{
    COLLECT, Changelog, Committable, ConnectorError, ConnectorRegistry, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter, Source, SourceContext, SourceProperties, SourceReader, SplitState,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, SinkKind, TableCondition};
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::resnapshot::SnapshotSupport;
use std::sync::Arc;

/// Takes every table, except for a connector 'unknown' and an option 'bad'. Which rows it gives and takes goes by its connector.
struct FakeRegistry;

/// Its rows, and whether it can be looked up.
struct FakeTable(Changelog, bool);

fn check(table: &TableSpec) -> Result<(), ConnectorError> {
    let refuse = |what: &str| {
        Err(ConnectorError::definition(format!(
            "table '{}': {what}",
            table.name
        )))
    };
    if table.connector == "unknown" {
        return refuse("there is no connector 'unknown'");
    }
    if table.options.contains_key("bad") {
        return refuse("there is no option 'bad'");
    }
    Ok(())
}

impl ConnectorRegistry for FakeRegistry {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        const CONNECTORS: &[ConnectorDescriptor] = &[
            ConnectorDescriptor {
                append_only_advice: Some(
                    "use the format 'debezium-json', or write to 'jdbc' or 'upsert-kafka' with a PRIMARY KEY",
                ),
                ..ConnectorDescriptor::new("filesystem")
            },
            ConnectorDescriptor {
                is_lookup: true,
                sink: Some(SinkKind::Upsert),
                append_only_advice: Some("give the table a PRIMARY KEY (...) NOT ENFORCED"),
                ..ConnectorDescriptor::new("jdbc")
            },
            ConnectorDescriptor {
                sink: Some(SinkKind::Upsert),
                ..ConnectorDescriptor::new("upsert-kafka")
            },
            ConnectorDescriptor {
                skipped_retractions: Some((TableCondition::WithoutKey, "give the table a PRIMARY KEY")),
                ..ConnectorDescriptor::new("documents")
            },
            ConnectorDescriptor {
                shares_connection: true,
                ..ConnectorDescriptor::new("shared-log")
            },
        ];
        CONNECTORS.iter().collect()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        check(table)?;
        let gives = match table.connector.as_str() {
            "jdbc" => Changelog::Append,
            other => changelog(other),
        };
        Ok(Arc::new(FakeTable(gives, table.connector == "jdbc")))
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        check(table)?;
        Ok(Arc::new(FakeTable(changelog(&table.connector), false)))
    }
}

fn changelog(connector: &str) -> Changelog {
    match connector {
        "jdbc" | "upserts" => Changelog::Upsert,
        "changes" | "documents" | COLLECT => Changelog::Retract,
        _ => Changelog::Append,
    }
}

fn never<T>() -> Result<T, ConnectorError> {
    Err(ConnectorError::io("planning never runs a table".into()))
}

impl Source for FakeTable {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: true,
            changelog: self.0,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(self.1),
        }
    }

    fn reader(&self, _: SourceContext, _: Vec<SplitState>) -> Result<Box<dyn SourceReader>, ConnectorError> {
        never()
    }
}

impl Sink for FakeTable {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: self.0,
            own_key: None,
            commits: true,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: SinkPace::Writes,
            shared_directory: None,
            location: None,
        }
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        never()
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        never()
    }
}

/// Plans a script after a prelude of tables, so that positions are the script's own.
pub(crate) fn plan_after(prelude: &str, sql: &str) -> Result<JobGraph, PlanError> {
    stack::deep(|| {
        let mut job = ScriptAnalyzer::default();
        for text in [prelude, sql] {
            job.read(text)?;
        }
        let graph = job.finish(&Configuration::new(), &FakeRegistry)?;
        invariants::check(&graph);
        Ok(graph)
    })?
}
