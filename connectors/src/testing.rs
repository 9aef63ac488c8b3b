//! Support for the tests of all connectors.

use arrow::datatypes::{DataType, Field, Schema};
use holdfast_dataflow::graph::TableSpec;
use std::sync::Arc;

/// A table for tests.
pub(crate) fn test_table(
    connector: &str,
    options: &[(&str, &str)],
    columns: &[(&str, DataType)],
) -> TableSpec {
    let fields: Vec<Field> = columns
        .iter()
        .map(|(name, ty)| Field::new(*name, ty.clone(), true))
        .collect();
    TableSpec {
        name: "t".into(),
        connector: connector.into(),
        options: options
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect(),
        schema: Arc::new(Schema::new(fields)),
        ..TableSpec::default()
    }
}
