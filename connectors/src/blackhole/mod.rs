//! The `blackhole` connector: a sink that discards its rows.

use arrow::record_batch::RecordBatch;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, Committable, ConnectorError, PrepareJob, RowKind, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, SinkKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::resnapshot::{TruncateContext, WrittenRows};
use std::sync::Arc;

/// `'connector' = 'blackhole'`.
pub(crate) struct BlackholeFactory;

impl ConnectorFactory for BlackholeFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                sink: Some(SinkKind::Discard),
                ..ConnectorDescriptor::new("blackhole")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn sink(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        Ok(Arc::new(BlackholeSink::new(table)?))
    }
}

/// A `blackhole` table.
pub(crate) struct BlackholeSink;

impl BlackholeSink {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        Options::new::<&str>(table, &[])?;
        Ok(Self)
    }
}

impl Sink for BlackholeSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: Changelog::Retract,
            own_key: None,
            commits: false,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: true,
            rejects_rows: false,
            pace: SinkPace::Unlimited,
            shared_directory: None,
            location: None,
        }
    }

    fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(Self))
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }

    /// It also stands in for the muted sinks of a takeover.
    fn truncate(&self, _: &WrittenRows, _: &TruncateContext) -> Result<(), ConnectorError> {
        Ok(())
    }
}

impl SinkWriter for BlackholeSink {
    fn write(&mut self, _: &RecordBatch) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn write_changelog(&mut self, _: &RecordBatch, _: &[RowKind]) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        Ok(Box::new(|| Ok(Vec::new())))
    }
}
