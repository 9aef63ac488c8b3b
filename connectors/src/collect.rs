//! The sink of a bare `SELECT` as the planner sees it. The worker provides the writer, because that needs the connection to the
//! leader.

use holdfast_base::display::texts;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{Changelog, Committable, ConnectorError, Sink, SinkContext, SinkWriter};
use holdfast_dataflow::graph::TableSpec;

pub(crate) struct CollectSink;

impl CollectSink {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        for field in table.schema.fields() {
            if texts(&arrow::array::new_empty_array(field.data_type())).is_err() {
                return Err(ConnectorError::definition(format!(
                    "column '{}' has a type that cannot be displayed; CAST it to another type",
                    field.name()
                )));
            }
        }
        Ok(Self)
    }
}

impl Sink for CollectSink {
    fn changelog(&self) -> Changelog {
        Changelog::Retract
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Err(ConnectorError::definition(
            "the results of a SELECT can be sent to a client only by a cluster's worker".to_owned(),
        ))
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
