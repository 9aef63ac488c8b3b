//! The sinks for Elasticsearch and OpenSearch. All versions take the same bulk requests, so one sink serves Flink's six names.
//!
//! `document` turns rows into actions, `sink` buffers them on the slot thread, and `flusher` sends them through `client`.
//! `rollover` finds their documents behind an alias.

mod check;
mod client;
mod document;
mod flusher;
mod index;
mod login;
mod option_tables;
mod options;
mod rollover;
mod sink;
#[cfg(test)]
mod tests;

use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::descriptor::{
    ConnectorDescriptor, LocationOption, OptionRole, SinkKind, TableCondition,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::ineffective_options::{IneffectiveOption, NoEffectCause};
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
pub use option_tables::OPTION_TABLES;
use std::sync::Arc;

/// `'connector' = 'elasticsearch-7'`, or another of its names.
pub struct ElasticsearchFactory(&'static ConnectorDescriptor);

pub const ELASTICSEARCH_6: ElasticsearchFactory = ElasticsearchFactory(&descriptor("elasticsearch-6"));
pub const ELASTICSEARCH_7: ElasticsearchFactory = ElasticsearchFactory(&descriptor("elasticsearch-7"));
pub const ELASTICSEARCH_8: ElasticsearchFactory = ElasticsearchFactory(&descriptor("elasticsearch-8"));
pub const OPENSEARCH: ElasticsearchFactory = ElasticsearchFactory(&descriptor("opensearch"));
pub const OPENSEARCH_2: ElasticsearchFactory = ElasticsearchFactory(&descriptor("opensearch-2"));
pub const OPENSEARCH_3: ElasticsearchFactory = ElasticsearchFactory(&descriptor("opensearch-3"));

const fn descriptor(identifier: &'static str) -> ConnectorDescriptor {
    ConnectorDescriptor {
        sink: Some(SinkKind::Upsert),
        append_only_advice: Some(
            "name the 'index' after a column and not after now(), so that a change finds its document",
        ),
        skipped_retractions: Some((TableCondition::WithoutKey, sink::NEEDS_KEY)),
        location_options: &[LocationOption::Name("index")],
        option_roles: &[("hosts", OptionRole::Server)],
        ..ConnectorDescriptor::new(identifier)
    }
}

impl ConnectorFactory for ElasticsearchFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        self.0
    }

    fn option_tables(&self) -> Vec<OptionTable> {
        OPTION_TABLES.to_vec()
    }

    fn ineffective_options(&self, table: &TableSpec) -> Vec<IneffectiveOption> {
        let mut found = IneffectiveOption::of_table(table, OPTION_TABLES);
        if Options::with_prefix(table, "")
            .flag("allow-insecure")
            .unwrap_or(false)
        {
            found.retain(|option| !option.key.starts_with("ssl."));
            for (key, value) in table.options.iter().filter(|(key, _)| key.starts_with("ssl.")) {
                let cause = NoEffectCause::Needs {
                    key: "allow-insecure".to_owned(),
                    values: &["false"],
                };
                found.push(IneffectiveOption::new(key, value, cause));
            }
        }
        if !table.options.contains_key("format") {
            found.extend(holdfast_formats::ineffective_options(&options::with_format(
                table,
            )));
        }
        found
    }

    fn sink(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        options::ElasticsearchTable::new(table).map(holdfast_base::async_sink::sink)
    }
}
