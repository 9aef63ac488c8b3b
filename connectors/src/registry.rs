//! Which connectors exist. Knows none of their options.

use crate::{file, generate, kafka, plain};
use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::{COLLECT, Cells, ConnectorError, ConnectorRegistry, Sink, Source};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options;
use holdfast_storage::S3Settings;
use std::sync::Arc;

const SOURCES: [&str; 6] = [
    "datagen",
    "filesystem",
    "jdbc",
    "kafka",
    "nexmark",
    "upsert-kafka",
];
const SINKS: [&str; 6] = [
    "blackhole",
    "filesystem",
    "jdbc",
    "kafka",
    "print",
    "upsert-kafka",
];

/// All connectors, with S3 credentials from the environment.
#[must_use]
pub fn registry() -> Arc<dyn ConnectorRegistry> {
    registry_with(&Configuration::new())
}

/// All connectors, with the `s3.*` keys of a process's configuration.
#[must_use]
pub fn registry_with(config: &Configuration) -> Arc<dyn ConnectorRegistry> {
    Arc::new(crate::references::Resolving(Arc::new(Registry {
        s3: S3Settings::from_config(config).unwrap_or_default(),
    })))
}

struct Registry {
    s3: S3Settings,
}

impl ConnectorRegistry for Registry {
    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        match table.connector.as_str() {
            "filesystem" => Ok(Arc::new(file::FileSource::new(table)?)),
            "kafka" | "upsert-kafka" => Ok(Arc::new(kafka::KafkaSource::new(table)?)),
            "datagen" => Ok(Arc::new(generate::datagen(table)?)),
            "nexmark" => Ok(Arc::new(generate::nexmark(table)?)),
            #[cfg(feature = "jdbc")]
            "jdbc" => Ok(Arc::new(crate::jdbc::JdbcSource::new(table)?)),
            #[cfg(not(feature = "jdbc"))]
            "jdbc" => Err(without_jdbc(table)),
            other if SINKS.contains(&other) => Err(ConnectorError::Definition(format!(
                "table '{}': connector '{other}' can only be written to; sources are {}",
                table.name,
                SOURCES.join(", ")
            ))),
            _ => Err(unknown(table)),
        }
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        match table.connector.as_str() {
            "filesystem" => file::sink(table, &self.s3),
            "kafka" | "upsert-kafka" => Ok(Arc::new(kafka::KafkaSink::new(table)?)),
            "print" => Ok(Arc::new(plain::PrintSink::new(table)?)),
            "blackhole" => Ok(Arc::new(plain::BlackholeSink::new(table)?)),
            COLLECT => Ok(Arc::new(crate::collect::CollectSink::new(table)?)),
            #[cfg(feature = "jdbc")]
            "jdbc" => Ok(Arc::new(crate::jdbc::JdbcSink::new(table)?)),
            #[cfg(not(feature = "jdbc"))]
            "jdbc" => Err(without_jdbc(table)),
            other if SOURCES.contains(&other) => Err(ConnectorError::Definition(format!(
                "table '{}': connector '{other}' can only be read from; sinks are {}",
                table.name,
                SINKS.join(", ")
            ))),
            _ => Err(unknown(table)),
        }
    }

    fn cells(&self, rows: &arrow::record_batch::RecordBatch) -> Result<Vec<Cells>, ConnectorError> {
        crate::collect::cells(rows)
    }
}

#[cfg(not(feature = "jdbc"))]
fn without_jdbc(table: &TableSpec) -> ConnectorError {
    ConnectorError::Definition(format!(
        "table '{}': this binary has no connector 'jdbc'; build it with `--features jdbc`",
        table.name
    ))
}

fn unknown(table: &TableSpec) -> ConnectorError {
    let mut names: Vec<&str> = SOURCES.iter().chain(&SINKS).copied().collect();
    names.sort_unstable();
    names.dedup();
    let hint = options::nearest(&table.connector, names.iter().copied())
        .map(|name| format!("; did you mean '{name}'?"))
        .unwrap_or_default();
    ConnectorError::Definition(format!(
        "table '{}': unknown connector '{}'{hint} (there are {})",
        table.name,
        table.connector,
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::test_table;

    #[test]
    fn unknown_connectors_and_wrong_directions_are_named() {
        let registry = registry();
        let error = |connector: &str, source: bool| {
            let table = test_table(connector, &[], &[]);
            if source {
                registry.source(&table).err().unwrap().to_string()
            } else {
                registry.sink(&table).err().unwrap().to_string()
            }
        };
        assert!(error("filesytem", true).contains("did you mean 'filesystem'?"));
        assert!(error("print", true).contains("only be written to"));
        assert!(error("nexmark", false).contains("only be read from"));
    }

    #[test]
    fn the_reference_names_every_option() {
        let page = concat!(
            include_str!("../../docs/reference/connectors/README.md"),
            include_str!("../../docs/reference/formats/README.md")
        );
        let registry = registry();
        let columns = [("COLUMN", arrow::datatypes::DataType::Int64)];
        for (connector, format) in [
            ("filesystem", "csv"),
            ("filesystem", "json"),
            ("filesystem", "avro"),
            #[cfg(feature = "parquet")]
            ("filesystem", "parquet"),
            ("datagen", ""),
            ("nexmark", ""),
            ("print", ""),
        ] {
            // Like no option, so that the refusal names them all.
            let mut options = vec![("~", "")];
            options.extend((!format.is_empty()).then_some(("format", format)));
            let table = test_table(connector, &options, &columns);
            let refusal = match SOURCES.contains(&connector) {
                true => registry.source(&table).err().unwrap().to_string(),
                false => registry.sink(&table).err().unwrap().to_string(),
            };
            let (_, known) = refusal.split_once("; it has ").unwrap();
            for option in known.split(", ") {
                assert!(page.contains(&format!("`{option}`")), "the manual lacks {option}");
            }
        }
    }
}
