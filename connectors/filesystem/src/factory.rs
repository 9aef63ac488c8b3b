//! The factory of `filesystem`.

use super::source::FileSource;
use crate::rolling_policy;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Sink, Source};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, LocationOption, OptionRole, SinkKind, SplitKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::ineffective_options::IneffectiveOption;
use holdfast_dataflow::option_table::OptionTable;
use std::sync::Arc;

/// `'connector' = 'filesystem'`.
pub struct FileSystemFactory;

impl ConnectorFactory for FileSystemFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                sink: Some(SinkKind::Append),
                append_only_advice: Some(
                    "use the format 'debezium-json', or write to 'jdbc' or 'upsert-kafka' with a PRIMARY KEY",
                ),
                delaying_options: Some((&rolling_policy::INTERVALS, rolling_policy::NOTICE)),
                location_options: &[LocationOption::Path("path")],
                splits: SplitKind::File,
                needs_newest_positions: true,
                option_roles: &[("source.path.regex-pattern", OptionRole::Selection)],
                ..ConnectorDescriptor::new("filesystem")
            }
        }
    }

    fn option_tables(&self) -> Vec<OptionTable> {
        crate::OPTION_TABLES.to_vec()
    }

    fn ineffective_options(&self, table: &TableSpec) -> Vec<IneffectiveOption> {
        let mut found = IneffectiveOption::of_table(table, crate::OPTION_TABLES);
        found.extend(rolling_policy::ineffective_options(table));
        found
    }

    fn format_option_keys(&self, table: &TableSpec) -> Option<Vec<String>> {
        Some(holdfast_formats::FileCodec::option_keys(table))
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, context: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(FileSource::new(table, &context.stores)?))
    }

    fn sink(&self, table: &TableSpec, context: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        super::sink::create(table, &context.stores)
    }
}
