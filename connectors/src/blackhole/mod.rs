//! The `blackhole` connector: a sink that discards its rows.

use arrow::record_batch::RecordBatch;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Changelog, Committable, ConnectorError, PrepareJob, RowKind, Sink, SinkContext, SinkWriter,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, SinkKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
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
    fn retracts_output(&self) -> bool {
        true
    }

    fn can_backpressure(&self) -> bool {
        false
    }

    fn changelog(&self) -> Changelog {
        Changelog::Retract
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(Self))
    }

    fn commits(&self) -> bool {
        false
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn recover(&self, _: JobId, _: AttemptId, _: Option<CheckpointId>) -> Result<(), ConnectorError> {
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
