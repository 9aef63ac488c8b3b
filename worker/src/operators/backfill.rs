//! What an update or a restore makes an operator emit from its stored state: all its results, or retractions of those that are
//! no longer valid. No input and no barrier comes during a pass, and all passes end before the first checkpoint. So a checkpoint
//! has either none of these rows or all.

use super::{Collector, END_WATERMARK, LaterState, OperatorError, Recipients};
use crate::keys::canonical::KeyBatch;
use crate::state::StateError;
use crate::state::layouts::Convert;
use crate::state::table::scan::TableScan;
use crate::state::table::{StateTable, StateValue};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::compatibility::{OperatorMapping, Recomputation};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of stored values after which a step ends.
const STEP_BYTES_MAX: usize = 2 << 20;

/// One pass over the restored state. For each key, the operator does this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackfillPass {
    /// It replaces the results that the stored plan has emitted by those that this plan emits from the same value.
    Correct,
    /// It inserts its results.
    Fill,
    /// It deletes the results that the stored plan has emitted.
    Retract,
    /// Nothing: the key is removed.
    Clear,
    /// It has been backfilled, and replaces the results that the stored plan has emitted by the current ones.
    Sweep,
    /// It replaces the results of a later state by the current ones. This pass visits the keys of that state.
    Rewind,
}

/// A key in a pass. Its values have all their rows inline.
pub struct ScannedKey<'a, V> {
    pub pass: BackfillPass,
    pub key: &'a [u8],
    pub key_group: u32,
    /// As it was restored, or as the later state has it.
    pub stored: &'a V,
    /// As it is now.
    pub current: &'a V,
}

/// The passes that an operator has yet to make.
pub struct Backfill<V> {
    planned: Vec<BackfillPass>,
    scans: VecDeque<(BackfillPass, TableScan)>,
    /// What [`BackfillPass::Rewind`] reads, and how that converts its values.
    later: Option<(LaterState, Convert<V>)>,
    /// The operators upstream have emitted their stored results.
    has_all_input: bool,
}

/// Some keys of a pass with their values.
struct PassStep<V> {
    keys: KeyBatch,
    values: Vec<V>,
    bytes: usize,
}

impl<V: StateValue> PassStep<V> {
    /// Calls `read` until the step is full, or `read` has added no key.
    fn collect(mut read: impl FnMut(&mut Self) -> Result<bool, StateError>) -> Result<Self, StateError> {
        let mut step = Self {
            keys: KeyBatch::default(),
            values: Vec::new(),
            bytes: 0,
        };
        // An update is two rows.
        while step.values.len() < BATCH_ROWS / 2 && step.bytes < STEP_BYTES_MAX && read(&mut step)? {}
        Ok(step)
    }

    /// Adds a key, if there is one. Returns whether there is.
    fn push(&mut self, entry: Option<(&[u8], V)>) -> bool {
        let Some((key, value)) = entry else {
            return false;
        };
        self.bytes += key.len() + value.heap_bytes();
        self.keys.push(key);
        self.values.push(value);
        true
    }

    fn visit(
        &self,
        pass: BackfillPass,
        table: &mut StateTable<V>,
        mut visit: impl FnMut(ScannedKey<'_, V>) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        let slots = match pass {
            BackfillPass::Clear | BackfillPass::Sweep | BackfillPass::Rewind => table.load(&self.keys)?,
            BackfillPass::Correct | BackfillPass::Fill | BackfillPass::Retract => Vec::new(),
        };
        for (row, stored) in self.values.iter().enumerate() {
            if pass == BackfillPass::Clear {
                table.take(slots[row]);
                continue;
            }
            let key_group = table.group_of(self.keys.hashes[row]);
            let current = slots.get(row).map(|slot| table.get_inlined(*slot)).transpose()?;
            visit(ScannedKey {
                pass,
                key: self.keys.key(row),
                key_group,
                stored,
                current: current.as_deref().unwrap_or(stored),
            })?;
        }
        table.end_batch()
    }
}

impl<V: StateValue> Backfill<V> {
    pub fn new(edit: &OperatorMapping) -> Self {
        use BackfillPass::{Clear, Correct, Fill, Retract, Sweep};
        let planned = match edit.recomputes {
            Some(Recomputation::RetractsAll) => vec![Retract, Clear],
            Some(Recomputation::DeletesStale) => vec![Clear, Sweep],
            None => {
                let corrections = (!edit.retracts.is_empty()).then_some(Correct);
                corrections
                    .into_iter()
                    .chain((!edit.fills.is_empty()).then_some(Fill))
                    .collect()
            }
        };
        Self {
            planned,
            scans: VecDeque::new(),
            later: None,
            has_all_input: false,
        }
    }

    /// Adds [`BackfillPass::Rewind`]. `convert` is as for [`StateTable::converting`], by [`LaterState::history`].
    pub fn rewind(
        &mut self,
        later: LaterState,
        convert: impl Fn(&mut V, usize) -> Result<(), StateError> + Send + Sync + 'static,
    ) {
        let convert: Convert<V> = Arc::new(convert);
        self.later = Some((later, convert));
    }

    /// The table is restored. Each pass reads it as it is now.
    pub fn begin(&mut self, table: &mut StateTable<V>) -> Result<(), StateError> {
        for pass in self.planned.drain(..) {
            self.scans.push_back((pass, table.scan()?));
        }
        Ok(())
    }

    /// A barrier has come, which follows the backfill on every input.
    pub fn flush(&mut self) {
        self.has_all_input = true;
    }

    /// The last watermark follows the backfill too. A sweep that comes too early deletes keys which are then written again.
    pub fn on_watermark(&mut self, watermark_ms: i64) {
        self.has_all_input |= watermark_ms == END_WATERMARK;
    }

    /// Whether [`Self::step`] has work.
    #[inline]
    pub fn is_due(&self) -> bool {
        let next = self.scans.front();
        next.is_some_and(|(pass, _)| *pass != BackfillPass::Sweep || self.has_all_input)
            || self.is_rewind_due()
    }

    /// Deletions come first where they can, since a deleted row may have a value that is unique in its table.
    #[inline]
    fn is_rewind_due(&self) -> bool {
        let is_filled = self.has_all_input && self.scans.is_empty();
        let later = self.later.as_ref();
        later.is_some_and(|(later, _)| !later.mapping.follows_backfill || is_filled)
    }

    /// Visits the next keys. The rows that the operator then emits reach the pass's recipients.
    pub fn step(
        &mut self,
        table: &mut StateTable<V>,
        out: &mut dyn Collector,
        visit: impl FnMut(ScannedKey<'_, V>) -> Result<(), StateError>,
    ) -> Result<(), OperatorError> {
        if self.is_rewind_due() {
            return self.step_rewind(table, out, visit);
        }
        let Some((pass, mut scan)) = self.scans.pop_front() else {
            return Ok(());
        };
        let step = PassStep::<V>::collect(|step| Ok(step.push(table.next_scanned(&mut scan)?)))?;
        if !scan.is_done() {
            self.scans.push_front((pass, scan));
        }
        out.address(match pass {
            BackfillPass::Fill => Recipients::Filled,
            _ => Recipients::Retracted,
        });
        Ok(step.visit(pass, table, visit)?)
    }

    fn step_rewind(
        &mut self,
        table: &mut StateTable<V>,
        out: &mut dyn Collector,
        visit: impl FnMut(ScannedKey<'_, V>) -> Result<(), StateError>,
    ) -> Result<(), OperatorError> {
        let Some((mut later, convert)) = self.later.take() else {
            return Ok(());
        };
        let read = PassStep::<V>::collect(|step| Ok(step.push(later.next_entry(&convert)?)));
        let Some(step) = later.loss.tolerate(read)? else {
            return Ok(());
        };
        out.address(Recipients::Rewound);
        match &later.mapping.key_columns {
            Some(key_columns) => {
                let slots = table.load(&step.keys)?;
                let is_gone = |row: &usize| table.get(slots[*row]).is_empty();
                let gone: Vec<usize> = (0..slots.len()).filter(is_gone).collect();
                table.end_batch()?;
                out.emit(later.deletions(key_columns, &step.keys, &gone)?)?;
            }
            None => step.visit(BackfillPass::Rewind, table, visit)?,
        }
        self.later = (!later.table.is_done()).then_some((later, convert));
        Ok(())
    }
}
