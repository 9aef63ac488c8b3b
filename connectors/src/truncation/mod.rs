//! Applies the truncate events of change formats as the CDC connectors apply a `TRUNCATE`, for any connector that reads such a
//! format in one order (docs/internals/adr/0079).
//!
//! `reader` sends the marker and empties the sinks. `tally` is what checkpoints keep for that, as a split that the connector
//! never sees.
// A wrapper that leaves a method to its default would change the connector in silence.
#![warn(clippy::missing_trait_methods)]

mod reader;
mod tally;
#[cfg(test)]
mod tests;

use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, Lookup, LookupContext, Replay, Rerun, ServerLeftover, Source,
    SourceContext, SourceProperties, SourceReader, SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotSupport};
use holdfast_dataflow::scan_filter::ColumnCondition;
use holdfast_dataflow::takeover::LogExtent;
use reader::TruncatingReader;
use std::collections::BTreeMap;
use std::sync::Arc;
use tally::RowTally;

/// The source that `create` makes of a table. Every source is wrapped, because an update may take the change format away from a
/// table whose checkpoint has a tally.
pub(crate) fn source(
    table: &TableSpec,
    create: impl FnOnce(&TableSpec) -> Result<Arc<dyn Source>, ConnectorError>,
) -> Result<Arc<dyn Source>, ConnectorError> {
    // A dead-letter table takes the event, like any other record that the format does not turn into rows.
    let may_apply = table.resnapshot != ResnapshotEffect::Duplicates && table.dead_letter.is_none();
    let table = TableSpec {
        truncate_events: may_apply.then(Arc::default),
        ..table.clone()
    };
    let inner = create(&table)?;
    Ok(Arc::new(TruncatingSource { inner, table }))
}

struct TruncatingSource {
    inner: Arc<dyn Source>,
    table: TableSpec,
}

/// The connector's own splits.
fn without_tallies(splits: &[SplitState]) -> Vec<SplitState> {
    let own = splits.iter().filter(|split| !RowTally::is_in(split));
    own.cloned().collect()
}

impl Source for TruncatingSource {
    fn properties(&self) -> SourceProperties {
        self.inner.properties()
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        self.inner.can_filter(condition)
    }

    fn can_read_twice(&self) -> bool {
        self.inner.can_read_twice()
    }

    fn size_bytes(&self) -> Option<u64> {
        self.inner.size_bytes()
    }

    fn check(&self) -> CheckResult {
        self.inner.check()
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let (tallies, own): (Vec<_>, Vec<_>) = restored.into_iter().partition(RowTally::is_in);
        let inner = self.inner.reader(context.clone(), own)?;
        let properties = self.properties();
        // A connector that reads snapshots applies `TRUNCATE` itself.
        let applies =
            properties.changelog == Changelog::Retract && properties.snapshots == SnapshotSupport::None;
        let Some(events) = self.table.truncate_events.clone().filter(|_| applies) else {
            return Ok(inner);
        };
        let tally = RowTally::restore(&self.table, &tallies, events)?;
        Ok(Box::new(TruncatingReader::new(
            inner,
            &self.table,
            context,
            tally,
        )))
    }

    fn adapt_splits(
        &self,
        context: &SourceContext,
        restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        let (tallies, own): (Vec<_>, Vec<_>) = restored.into_iter().partition(RowTally::is_in);
        let mut adapted = self.inner.adapt_splits(context, own, edits)?;
        adapted.extend(tallies);
        Ok(adapted)
    }

    fn commit_offsets(&self, splits: &[SplitState]) -> Result<(), ConnectorError> {
        self.inner.commit_offsets(&without_tallies(splits))
    }

    fn check_replay(&self, replay: &Replay) -> Result<(), ConnectorError> {
        self.inner.check_replay(&Replay {
            from: replay.from.as_deref().map(without_tallies),
            to: replay.to.as_deref().map(without_tallies),
        })
    }

    fn missing_input(&self, rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        self.inner.missing_input(&Rerun {
            read: without_tallies(&rerun.read),
            need: rerun.need,
        })
    }

    fn log_extents(&self) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        self.inner.log_extents()
    }

    fn find_leftover(&self) -> Result<Option<ServerLeftover>, ConnectorError> {
        self.inner.find_leftover()
    }

    fn delete_leftover(&self) -> Result<(), ConnectorError> {
        self.inner.delete_leftover()
    }

    fn lookup(&self, keys: &[usize], context: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        self.inner.lookup(keys, context)
    }
}
