//! Generated sources: rows are a pure function of their number, so every split can be entered anywhere.

mod datagen;
mod datagen_column;
mod datagen_nested;
mod hash;
mod nexmark;
mod nexmark_events;
mod reader;

use crate::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::graph::TableSpec;
use reader::GeneratedSource;
use std::sync::Arc;

/// `'connector' = 'datagen'`.
pub(crate) struct DatagenFactory;

impl ConnectorFactory for DatagenFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                split_options: &["scan.splits"],
                ..ConnectorDescriptor::new("datagen")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(datagen(table)?))
    }
}

/// `'connector' = 'nexmark'`.
pub(crate) struct NexmarkFactory;

impl ConnectorFactory for NexmarkFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                split_options: &["nexmark.table", "scan.splits"],
                ..ConnectorDescriptor::new("nexmark")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(nexmark(table)?))
    }
}

/// A checked `datagen` table.
pub(crate) fn datagen(table: &TableSpec) -> Result<GeneratedSource, ConnectorError> {
    datagen::Datagen::new(table).map(|g| GeneratedSource::new(Arc::new(g)))
}

/// A checked `nexmark` table.
pub(crate) fn nexmark(table: &TableSpec) -> Result<GeneratedSource, ConnectorError> {
    nexmark::Nexmark::new(table).map(|g| GeneratedSource::new(Arc::new(g)))
}

#[cfg(test)]
mod tests;
