//! Reads an operator's stored state as rows, for `holdfast state inspect` and the `savepoint` connector. It needs no plan,
//! only the checkpoint's description of the state.

use super::conversions::{RowConversion, stored_plan};
use super::registry::state_inspector;
use crate::aggregates::{AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::RowDecoder;
use crate::state::table::{SmallBytes, StateTable, StateValue};
use crate::state::{KeyedState, RestoredState, StateBackend, StateError};
use arrow::array::{ArrayRef, TimestampMillisecondArray};
use arrow::datatypes::{Field, FieldRef};
use holdfast_dataflow::compatibility::{StateDescription, StatePart};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Some key groups of an operator.
#[derive(Default)]
pub struct StoredRows {
    /// How many keys they have.
    pub keys: u64,
    /// Batches with the columns of [`stored_fields`].
    pub batches: Vec<Vec<ArrayRef>>,
}

impl StoredRows {
    pub(super) fn new(keys: u64, columns: Vec<ArrayRef>) -> Self {
        Self {
            keys,
            batches: vec![columns],
        }
    }
}

/// How one kind of operator presents its state as rows.
#[derive(Clone, Copy)]
pub(super) struct StateInspector {
    /// The prefixes of the uids that it reads.
    pub kinds: &'static [&'static str],
    pub input_count: usize,
    /// The columns of the rows.
    pub fields: fn(&StateDescription) -> Result<Vec<FieldRef>, StateError>,
    pub rows: fn(CheckpointTable<'_, '_>) -> Result<StoredRows, StateError>,
}

impl StateInspector {
    fn of(kind: &str, state: &StateDescription) -> Result<Self, StateError> {
        let unknown =
            || StateError::Incompatible(format!("this build cannot read the state of a '{kind}' operator"));
        let inspector = state_inspector(kind).ok_or_else(unknown)?;
        if state.inputs.len() != inspector.input_count {
            return Err(StateError::Corrupt(
                "the operator's description is corrupt".to_owned(),
            ));
        }
        Ok(inspector)
    }
}

pub(super) fn key_fields(state: &StateDescription) -> Result<Vec<FieldRef>, StateError> {
    fields_of(&state.keys, "")
}

/// The columns or aggregates that are stored of the first input.
pub(super) fn input_fields(state: &StateDescription) -> Result<Vec<FieldRef>, StateError> {
    fields_of(&state.inputs[0].parts, "")
}

pub(super) fn fields_of(parts: &[StatePart], prefix: &str) -> Result<Vec<FieldRef>, StateError> {
    let field = |part: &StatePart| {
        let words = part
            .label
            .split(|c: char| !c.is_alphanumeric() && c != '_')
            .filter(|word| !word.is_empty());
        let name = match part.aggregate {
            Some(_) => words.collect::<Vec<_>>().join("_").to_lowercase(),
            None => format!("{prefix}{}", part.label),
        };
        Ok(Arc::new(Field::new(name, part.ty.data_type()?, true)))
    };
    parts.iter().map(field).collect()
}

/// The columns of an operator's rows, with distinct names. `kind` begins its uid.
///
/// # Errors
/// If this build does not know the operator or one of its types.
pub fn stored_fields(kind: &str, state: &StateDescription) -> Result<Vec<Field>, StateError> {
    let fields = (StateInspector::of(kind, state)?.fields)(state)?;
    let mut taken = BTreeSet::new();
    let distinct = |field: FieldRef| {
        let mut name = field.name().clone();
        while !taken.insert(name.clone()) {
            name.push('_');
        }
        field.as_ref().clone().with_name(name)
    };
    Ok(fields.into_iter().map(distinct).collect())
}

/// Reads the key groups of `backend`. With `keys`, which are distinct and in those key groups, the other keys may be left out.
///
/// # Errors
/// If the state is corrupt, or the storage fails.
pub fn stored_rows(
    kind: &str,
    state: &StateDescription,
    backend: &StateBackend,
    restored: RestoredState<'_>,
    keys: Option<&KeyBatch>,
) -> Result<StoredRows, StateError> {
    let inspector = StateInspector::of(kind, state)?;
    (inspector.rows)(CheckpointTable {
        state,
        backend,
        restored,
        keys,
    })
}

/// An operator's state table in a checkpoint.
pub(super) struct CheckpointTable<'a, 'r> {
    pub state: &'a StateDescription,
    pub backend: &'a StateBackend,
    pub restored: RestoredState<'r>,
    /// The only keys that [`Self::read`] visits.
    keys: Option<&'a KeyBatch>,
}

impl CheckpointTable<'_, '_> {
    pub fn key_decoder(&self) -> Result<KeyDecoder, StateError> {
        KeyDecoder::new(
            key_fields(self.state)?
                .iter()
                .map(|field| field.data_type().clone()),
        )
    }

    pub fn row_decoder(&self, input: usize) -> Result<RowDecoder, StateError> {
        RowDecoder::new(&fields_of(&self.state.inputs[input].parts, "")?)
    }

    /// Converts rows of each earlier layout to the current one.
    pub fn row_conversions(&self, input: usize) -> Result<Vec<RowConversion>, StateError> {
        RowConversion::all(&self.backend.history, input)
    }

    pub fn aggregates(&self) -> Result<Vec<AggregateCall>, StateError> {
        self.state.inputs[0].parts.iter().map(stored_plan).collect()
    }

    pub fn has_retractions(&self) -> bool {
        let mut paths = self.state.inputs.iter().flat_map(|input| &input.paths);
        paths.any(|path| path.changes)
    }

    /// The clock of its runs. Chunks hold nothing that had expired, apart from single rows of a join.
    pub fn clock_ms(&self) -> i64 {
        let tables = self.restored.stored.iter().flat_map(|stored| &stored.tables);
        tables.map(|table| table.clock_ms).max().unwrap_or(0)
    }

    /// Visits its values. Returns their number.
    pub fn read<V: StateValue>(
        self,
        name: &'static str,
        convert: impl Fn(&mut V, usize) -> Result<(), StateError> + Send + Sync + 'static,
        mut visit: impl FnMut(&[u8], &V) -> Result<(), StateError>,
    ) -> Result<u64, StateError> {
        let ttl_ms = self
            .state
            .ttl_ms
            .iter()
            .map(|ttl_ms| ttl_ms.unwrap_or(i64::MAX))
            .max();
        let mut table = StateTable::new(name, self.backend, ttl_ms.filter(|ttl_ms| *ttl_ms < i64::MAX))?
            .converting(convert)?;
        table.restore(self.restored)?;
        if let Some(keys) = self.keys {
            // The restore is lazy, so this fetches only the blocks and the pages of these keys.
            let slots = table.load(keys)?;
            table.fetch_rows(&slots, |_| true)?;
            let mut found = 0;
            for (row, slot) in slots.into_iter().enumerate() {
                if !table.get(slot).is_empty() {
                    visit(keys.key(row), &*table.get_inlined(slot)?)?;
                    found += 1;
                }
            }
            return Ok(found);
        }
        let (mut scan, mut keys) = (table.scan()?, 0);
        while let Some((key, value)) = table.next_scanned(&mut scan)? {
            visit(key, &value)?;
            keys += 1;
        }
        Ok(keys)
    }
}

/// Keys with their aggregates, and perhaps their windows.
pub(super) struct AggregateRows<'a> {
    keys: Vec<SmallBytes>,
    bounds: Vec<(i64, i64)>,
    results: Vec<ResultBuilder<'a>>,
}

impl<'a> AggregateRows<'a> {
    pub fn new(plans: &'a [AggregateCall]) -> Self {
        Self {
            keys: Vec::new(),
            bounds: Vec::new(),
            results: plans.iter().map(ResultBuilder::new).collect(),
        }
    }

    pub fn push(
        &mut self,
        key: &[u8],
        bounds: Option<(i64, i64)>,
        running: &[RetractableAccumulator],
    ) -> Result<(), StateError> {
        self.keys.push(SmallBytes::from_slice(key));
        self.bounds.extend(bounds);
        self.results
            .iter_mut()
            .zip(running)
            .try_for_each(|(column, running)| column.push(running))
    }

    pub fn finish(self, keys: &KeyDecoder, has_windows: bool) -> Result<Vec<ArrayRef>, StateError> {
        let mut columns = keys.decode(self.keys.iter().map(|key| &key[..]))?;
        if has_windows {
            columns.extend(bound_columns(&self.bounds));
        }
        for results in self.results.into_iter().filter(|_| !self.keys.is_empty()) {
            columns.push(results.finish()?);
        }
        Ok(columns)
    }
}

/// The columns `window_start` and `window_end`.
pub(super) fn bound_columns(bounds: &[(i64, i64)]) -> Vec<ArrayRef> {
    let column = |of: fn(&(i64, i64)) -> i64| {
        Arc::new(TimestampMillisecondArray::from_iter_values(bounds.iter().map(of))) as _
    };
    vec![column(|bounds| bounds.0), column(|bounds| bounds.1)]
}
