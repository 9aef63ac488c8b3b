//! Drives the readers of one job by hand, and applies their changes strictly: a retraction must find its row.

use anyhow::{Context, Result, bail, ensure};
use arrow::datatypes::{DataType, Field, Schema};
use holdfast_common::clock::{SharedClock, SystemClock};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::loss::LossId;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    ConnectorError, RowKind, SourceContext, SourceLag, SourcePoll, SourceReader, SplitState, Wake,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker};
use holdfast_dataflow::warnings::Warnings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use test_kit::database::Server;
use test_kit::wait::{self, SOON};

/// The rows with their numbers, each as its values with tabs between them.
type CopiedRows = BTreeMap<String, usize>;

pub fn table(server: &Server, name: &str, columns: &[(&str, DataType)], more: &[(&str, &str)]) -> TableSpec {
    let fields = columns
        .iter()
        .map(|(name, kind)| Field::new(*name, kind.clone(), true));
    let more = more
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    TableSpec {
        name: name.to_owned(),
        connector: server.either("postgres-cdc", "mysql-cdc").to_owned(),
        options: super::options(server, name).into_iter().chain(more).collect(),
        schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
        ..TableSpec::default()
    }
}

#[derive(Default)]
pub struct Capture {
    pub tables: Vec<TableSpec>,
    readers: Vec<Box<dyn SourceReader>>,
    copies: Vec<CopiedRows>,
    pub saved: Vec<(Vec<SplitState>, CopiedRows)>,
    pub warnings: Arc<Warnings>,
    /// Replaces the machine's clock from the next restore on.
    pub clock: Option<SharedClock>,
    /// What the next restore applies to the positions.
    pub edits: SourceEdits,
    /// Those of all tables so far.
    pub markers: Vec<SnapshotMarker>,
    pub accepted_losses: BTreeSet<LossId>,
}

impl Capture {
    /// Returns when the tables have their start positions, and a checkpoint has them.
    pub fn start(tables: Vec<TableSpec>) -> Result<Self> {
        let mut capture = Self {
            tables,
            ..Self::default()
        };
        capture.restore()?;
        capture.await_checkpoint()?;
        Ok(capture)
    }

    pub fn stop(&mut self) {
        self.readers.clear();
    }

    /// Goes back to the last checkpoint.
    pub fn restore(&mut self) -> Result<()> {
        self.stop();
        self.saved.resize(self.tables.len(), Default::default());
        self.copies = self.saved.iter().map(|(_, rows)| rows.clone()).collect();
        let edits = std::mem::take(&mut self.edits);
        for (table, (splits, _)) in self.tables.iter().zip(&self.saved) {
            let context = SourceContext {
                job: JobId(table.options["port"].parse()?),
                subtask: 0,
                parallelism: 1,
                clock: self.clock.clone().unwrap_or_else(|| Arc::new(SystemClock)),
                bad_records: Arc::default(),
                warnings: self.warnings.clone(),
                wake: Wake::default(),
                feature_level: FEATURE_LEVEL,
                rejections: Arc::default(),
            };
            let source = holdfast_connectors::registry().source(table)?;
            let splits = source.adapt_splits(&context, splits.clone(), &edits)?;
            self.readers.push(source.reader(context, splits)?);
        }
        Ok(())
    }

    /// Edits the JSON of the first table's position in the last checkpoint.
    pub fn edit_position(&mut self, edit: impl FnOnce(&mut serde_json::Value)) -> Result<()> {
        let stored = &mut self.saved[0].0[0].position;
        let mut position: serde_json::Value = serde_json::from_slice(&stored[1..])?;
        edit(&mut position);
        stored.truncate(1);
        Ok(serde_json::to_writer(stored, &position)?)
    }

    /// Polls each reader once. Returns whether any had rows.
    pub fn poll(&mut self) -> Result<bool, ConnectorError> {
        let mut has_rows = false;
        for ((reader, copy), table) in self.readers.iter_mut().zip(&mut self.copies).zip(&self.tables) {
            let (batch, kinds) = match reader.poll(1)? {
                SourcePoll::Changes(batch, kinds) => (batch.rows, kinds),
                SourcePoll::Batch(batch) => {
                    (batch.rows.clone(), vec![RowKind::Insert; batch.rows.num_rows()])
                }
                SourcePoll::Marker(marker) => {
                    self.markers.push(marker);
                    // The rows that the snapshot has again replace all others.
                    if table.resnapshot == ResnapshotEffect::Differences && marker != SnapshotMarker::End {
                        copy.clear();
                    }
                    continue;
                }
                _ => continue,
            };
            has_rows = true;
            for (cells, kind) in holdfast_connectors::registry()
                .cells(&batch)?
                .into_iter()
                .zip(kinds)
            {
                let cells: Vec<_> = cells
                    .iter()
                    .map(|cell| cell.as_deref().unwrap_or("NULL"))
                    .collect();
                let row = cells.join("\t");
                if table.retracts_by_key {
                    copy.retain(|known, _| known.split('\t').next() != Some(cells[0]));
                    copy.extend(kind.is_accumulate().then_some((row, 1)));
                } else if kind.is_accumulate() {
                    *copy.entry(row).or_default() += 1;
                } else {
                    let first = copy.keys().next().cloned();
                    let count = copy.remove(&row);
                    let count = count.unwrap_or_else(|| {
                        panic!("{}: unknown row {row:?}; the first is {first:?}", table.name)
                    });
                    copy.extend((count > 1).then_some((row, count - 1)));
                }
            }
        }
        Ok(has_rows)
    }

    /// Returns false if a reader declines it.
    pub fn checkpoint(&mut self) -> bool {
        let Ok(splits) = self
            .readers
            .iter_mut()
            .map(|reader| reader.snapshot())
            .collect::<Result<Vec<_>, _>>()
        else {
            return false;
        };
        self.saved = splits.into_iter().zip(self.copies.clone()).collect();
        self.readers
            .iter_mut()
            .for_each(|reader| reader.notify_checkpoint_complete(CheckpointId(1)));
        true
    }

    /// Polls until `holds`, which is asked after each round. A reader's error ends the wait.
    pub fn until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) -> Result<()> {
        wait::until(what, SOON, || {
            loop {
                match self.poll() {
                    Err(error) => return Ok(Some(Err(error.into()))),
                    Ok(_) if holds(self) => return Ok(Some(Ok(()))),
                    Ok(true) => {}
                    Ok(false) => return Ok(None),
                }
            }
        })?
    }

    pub fn await_checkpoint(&mut self) -> Result<()> {
        self.until("a checkpoint", Self::checkpoint)
    }

    pub fn lag_ms(&self) -> u64 {
        match self.readers[0].lag() {
            SourceLag::EmitLag(lag_ms) => lag_ms(),
            other => panic!("{other:?}"),
        }
    }

    /// Waits for the warning of a snapshot that cannot begin.
    pub fn expect_waiting_snapshot(&mut self) -> Result<()> {
        self.until("the snapshot to wait", |capture| {
            let warnings = capture.warnings.list();
            warnings
                .iter()
                .any(|warning| warning.what.contains("snapshots that wait"))
        })
    }

    pub fn rows(&self, table: usize) -> Vec<String> {
        self.copies[table]
            .iter()
            .flat_map(|(row, count)| vec![row.clone(); *count])
            .collect()
    }

    pub fn expect_rows(&mut self, table: usize, expected: &[impl AsRef<str>]) -> Result<()> {
        let expected: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
        if let Err(error) = self.until("the rows", |capture| capture.rows(table) == expected) {
            let rows = self.rows(table);
            let extra = rows.iter().find(|row| !expected.contains(&row.as_str()));
            let missing = expected.iter().find(|row| !rows.iter().any(|own| own == *row));
            bail!(
                "{error}: {} rows for {}; extra {extra:?}; missing {missing:?}",
                rows.len(),
                expected.len()
            );
        }
        Ok(())
    }

    pub fn expect_copy(&mut self, server: &Server, table: usize, query: &str) -> Result<()> {
        self.expect_rows(table, &super::sorted_rows(server, query)?)
    }

    /// Waits for a loss with this cause, and accepts it for the next restore.
    pub fn accept(&mut self, cause: &str) -> Result<()> {
        let error = self.until("a loss", |_| false).unwrap_err().to_string();
        let loss = LossId::named_in(&error).filter(|_| error.contains(cause));
        let loss = loss.with_context(|| format!("expected the loss '{cause}': {error}"))?;
        self.accepted_losses.insert(loss);
        self.warnings = Arc::new(Warnings::accepting(self.accepted_losses.clone()));
        Ok(())
    }

    pub fn expect_error(&mut self, cause: &str) -> Result<()> {
        let error = self.until("an error", |_| false).unwrap_err().to_string();
        ensure!(error.contains(cause), "expected '{cause}': {error}");
        Ok(())
    }
}
