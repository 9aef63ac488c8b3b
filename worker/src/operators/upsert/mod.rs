//! Conversions between upserts and retract changelogs. ChangelogNormalize, Recall and the SinkMaterializer keep whole rows by
//! a key, and differ only in their [`UpsertRule`]. [`UpsertBuffer`] is the part of an upsert sink that distinguishes updates
//! from deletions.

mod buffer;
mod cascade;
mod factory;
mod materialize;
mod normalize;
mod recall;
mod sweep;
mod versions;

pub(super) use buffer::UpsertBuffer;
use cascade::StateCascades;
use materialize::Materialize;
use normalize::Normalize;
use recall::Recall;

use super::backfill::{Backfill, BackfillPass};
use super::conversions::RowConversion;
use super::registry::OperatorContext;
use super::{Collector, Operator, OperatorError, RuntimeProperties, TaskNotice, batch_of};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::RowDecoder;
use crate::state::table::{EntryIndex, StateTable};
use crate::state::{KeyedState, StateError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use arrow::util::display::array_value_to_string;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;
use std::collections::BTreeMap;
use std::sync::Arc;
use sweep::MarkerPass;
use versions::Versions;

/// What an operator does with a batch, given the slot of each row's key.
pub(super) trait UpsertRule: Send {
    /// Whether it emits only the newest row of a key, and no `-U`. Otherwise it has emitted every row that it keeps.
    const EMITS_UPSERTS: bool;

    fn apply(
        &self,
        state: &mut KeyedRows,
        rows: &RowBatch,
        slots: &[EntryIndex],
    ) -> Result<(), OperatorError>;
}

/// The rows that an operator keeps, and those that it is about to emit.
pub(super) struct KeyedRows {
    key: Vec<usize>,
    table: StateTable<Versions>,
    decoder: RowDecoder,
    kinds: Vec<RowKind>,
}

impl KeyedRows {
    fn emit(&mut self, row: &[u8], kind: RowKind) -> Result<(), StateError> {
        self.kinds.push(kind);
        self.decoder.push(row)
    }
}

/// An operator that emits the columns that it takes, and keeps rows by a key.
pub(super) struct ByKey<R> {
    rule: R,
    state: KeyedRows,
    schema: SchemaRef,
    keys: KeyBatch,
    backfill: Backfill<Versions>,
    /// [`holdfast_dataflow::compatibility::LaterMapping::is_filtered`].
    is_rewind_filtered: bool,
    pass: Option<MarkerPass>,
    cascades: StateCascades,
    warnings: Arc<Warnings>,
}

impl<R> ByKey<R> {
    pub(super) fn new(
        rule: R,
        key: &[usize],
        ttl_ms: Option<i64>,
        context: OperatorContext<'_>,
    ) -> Result<Self, OperatorError> {
        let OperatorContext { backend, later, .. } = context;
        let conversions = RowConversion::all(&backend.history, 0)?;
        let convert = move |versions: &mut Versions, version: usize| versions.convert(&conversions[version]);
        let state = KeyedRows {
            key: key.to_vec(),
            table: StateTable::new("versions", backend, ttl_ms)?.converting(convert)?,
            decoder: RowDecoder::new(context.output.fields())?,
            kinds: Vec::new(),
        };
        let mut backfill = Backfill::new(&backend.edit);
        let is_rewind_filtered = later.as_ref().is_some_and(|later| later.mapping.is_filtered);
        if let Some(later) = later {
            let conversions = RowConversion::all(&later.history, 0)?;
            let convert =
                move |versions: &mut Versions, version: usize| versions.convert(&conversions[version]);
            backfill.rewind(later, convert);
        }
        Ok(Self {
            rule,
            state,
            schema: context.output.clone(),
            keys: KeyBatch::default(),
            backfill,
            is_rewind_filtered,
            pass: None,
            cascades: StateCascades::default(),
            warnings: context.warnings,
        })
    }

    fn take_collected(&mut self) -> Result<RowBatch, OperatorError> {
        let kinds = std::mem::take(&mut self.state.kinds);
        let batch = batch_of(&self.schema, self.state.decoder.finish()?, kinds.len())?;
        Ok(RowBatch::new(batch, kinds))
    }
}

impl<R: UpsertRule> Operator for ByKey<R> {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.state.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.state.key)?;
        self.cascades.index(&rows, &self.keys)?;
        let slots = self.state.table.load(&self.keys)?;
        self.rule.apply(&mut self.state, &rows, &slots)?;
        self.state.table.end_batch()?;
        out.emit(self.take_collected()?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.backfill.on_watermark(watermark_ms);
        Ok(())
    }

    fn has_more(&self) -> bool {
        self.pass.is_some() || self.cascades.is_due() || self.backfill.is_due()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if let Some(mut pass) = self.pass.take() {
            pass.step(&mut self.state)?;
            let deletions = self.take_collected()?;
            if !deletions.is_empty() {
                pass.confirm(&deletions, &self.state.key, &self.warnings)?;
            }
            self.pass = (!pass.is_done()).then_some(pass);
            if deletions.is_empty() {
                return Ok(());
            }
            return self.on_rows(0, deletions, out);
        }
        if self.cascades.is_due() {
            self.cascades.collect(&mut self.state)?;
            let collected = self.take_collected()?;
            return match self.cascades.changes(&collected.batch)? {
                Some(changes) => self.on_rows(0, changes, out),
                None => Ok(()),
            };
        }
        let KeyedRows {
            table,
            decoder,
            kinds,
            ..
        } = &mut self.state;
        let mut emit = |row: &[u8], kind: RowKind| {
            kinds.push(kind);
            decoder.push(row)
        };
        let is_filtered = self.is_rewind_filtered;
        self.backfill.step(table, out, |key| {
            use BackfillPass::{Clear, Correct, Fill, Rewind, Sweep};
            let kind = match key.pass {
                Fill => RowKind::Insert,
                Rewind if is_filtered => RowKind::UpdateBefore,
                _ => RowKind::Delete,
            };
            match (key.pass, key.stored.newest_real(), key.current.newest_real()) {
                (Sweep | Rewind, Some(old), Some(new)) if old != new && !R::EMITS_UPSERTS => {
                    emit(old, RowKind::UpdateBefore)?;
                    emit(new, RowKind::UpdateAfter)
                }
                (Sweep | Rewind, _, Some(_)) | (Correct | Clear, ..) => Ok(()),
                (_, Some(newest), _) if R::EMITS_UPSERTS => emit(newest, kind),
                _ => key.stored.real_rows().try_for_each(|row| emit(row, kind)),
            }
        })?;
        out.emit(self.take_collected()?)
    }

    fn on_notice(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        match notice {
            TaskNotice::Marker(SnapshotMarker::Cascade { cascade, is_last }) => {
                self.cascades.add(cascade, is_last, &mut self.state)?;
            }
            TaskNotice::Marker(marker) => self.pass = Some(MarkerPass::new(marker, &mut self.state)?),
            _ => {}
        }
        Ok(())
    }

    fn flush(&mut self) {
        self.backfill.flush();
    }

    fn after_restore(&mut self, watermark_ms: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        self.backfill.begin(&mut self.state.table)?;
        self.on_watermark(watermark_ms)
    }
}

/// The key of a row for a warning, like `id = 7, region = eu`.
fn describe_key(batch: &RecordBatch, key: &[usize], row: usize) -> String {
    let part = |column: &usize| {
        let value = array_value_to_string(batch.column(*column), row).unwrap_or_default();
        format!("{} = {value}", batch.schema_ref().field(*column).name())
    };
    key.iter().map(part).collect::<Vec<_>>().join(", ")
}
