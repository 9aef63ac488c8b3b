//! The sink of a bare `SELECT` as the planner sees it. The worker provides the writer, because that needs the connection to the
//! leader.

use holdfast_base::display::texts;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, Committable, ConnectorError, Sink, SinkContext, SinkPace, SinkProperties,
    SinkWriter,
};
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
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: Changelog::Retract,
            own_key: None,
            commits: false,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: SinkPace::Server,
            shared_directory: None,
            location: None,
        }
    }

    fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Err(ConnectorError::definition(
            "the results of a SELECT can be sent to a client only by a cluster's worker".to_owned(),
        ))
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}
