//! An operator's stored state as rows, for people. It needs no plan: the checkpoint's description says what the state is.

use super::conversions::{AggregateConversions, RowConversion, stored_plan};
use super::group_aggregate::GroupState;
use super::join::KeyRows;
use super::rank::RankState;
use super::upsert::Versions;
use super::window::{KeyWindows, read_panes};
use crate::aggregates::{AggregateCall, ResultBuilder, RetractableAccumulator};
use crate::keys::canonical::KeyDecoder;
use crate::keys::row::RowDecoder;
use crate::state::bytes::StateReader;
use crate::state::table::{SmallBytes, StateTable, StateValue};
use crate::state::{RestoredState, StateBackend, StateError};
use arrow::array::{ArrayRef, StringArray, TimestampMillisecondArray};
use arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use holdfast_dataflow::compatibility::{StateDescription, StatePart};
use std::collections::BTreeSet;
use std::sync::Arc;

const SIDES: [&str; 2] = ["left", "right"];

/// Some key groups of an operator.
#[derive(Default)]
pub struct StoredRows {
    /// How many keys they have.
    pub keys: u64,
    /// Batches with the columns of [`stored_fields`].
    pub batches: Vec<Vec<ArrayRef>>,
}

/// What one row of an operator's state is.
#[derive(Clone, Copy)]
enum StateForm {
    Groups,
    Panes(i64),
    Windows,
    Join,
    Ranks,
    Versions,
    Sessions,
}

impl StateForm {
    fn of(kind: &str, state: &StateDescription) -> Result<Self, StateError> {
        let form = match kind {
            "group-aggregate" => Self::Groups,
            "window-aggregate" => state.pane_ms.map_or(Self::Windows, Self::Panes),
            "join" | "interval-join" | "window-join" => Self::Join,
            "rank" => Self::Ranks,
            "normalize" | "materialize" | "recall" => Self::Versions,
            "session-assign" => Self::Sessions,
            other => {
                return Err(StateError::Incompatible(format!(
                    "this build cannot read the state of a '{other}' operator"
                )));
            }
        };
        match state.inputs.len() == 1 + usize::from(matches!(form, Self::Join)) {
            true => Ok(form),
            false => Err(StateError::Corrupt(
                "the operator's description is damaged".to_owned(),
            )),
        }
    }
}

fn fields_of(parts: &[StatePart], prefix: &str) -> Result<Vec<FieldRef>, StateError> {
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
    let form = StateForm::of(kind, state)?;
    let time = |name| {
        Arc::new(Field::new(
            name,
            DataType::Timestamp(TimeUnit::Millisecond, None),
            true,
        ))
    };
    let bounds = vec![time("window_start"), time("window_end")];
    let (keys, parts) = (
        fields_of(&state.keys, "")?,
        fields_of(&state.inputs[0].parts, "")?,
    );
    let fields = match form {
        StateForm::Groups => [keys, parts].concat(),
        StateForm::Panes(_) | StateForm::Windows => [keys, bounds, parts].concat(),
        StateForm::Join => {
            let side = vec![Arc::new(Field::new("side", DataType::Utf8, true))];
            [
                side,
                fields_of(&state.inputs[0].parts, "left_")?,
                fields_of(&state.inputs[1].parts, "right_")?,
            ]
            .concat()
        }
        StateForm::Ranks | StateForm::Versions => parts,
        StateForm::Sessions => [parts, bounds].concat(),
    };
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

/// Reads the key groups of `backend`.
///
/// # Errors
/// If the state is damaged, or the storage fails.
pub fn stored_rows(
    kind: &str,
    state: &StateDescription,
    backend: &StateBackend,
    restored: RestoredState<'_>,
) -> Result<StoredRows, StateError> {
    let key_decoder = || {
        KeyDecoder::new(
            fields_of(&state.keys, "")?
                .iter()
                .map(|field| field.data_type().clone()),
        )
    };
    let plans = || {
        state.inputs[0]
            .parts
            .iter()
            .map(stored_plan)
            .collect::<Result<Vec<AggregateCall>, _>>()
    };
    let retracts = state
        .inputs
        .iter()
        .flat_map(|input| &input.paths)
        .any(|path| path.changes);
    let decoder = |input: usize| RowDecoder::new(&fields_of(&state.inputs[input].parts, "")?);
    let conversions = |input| RowConversion::all(&backend.history, input);
    let source = CheckpointTable {
        state,
        backend,
        restored,
    };
    let (keys, columns) = match StateForm::of(kind, state)? {
        StateForm::Groups => {
            let plans = plans()?;
            let conversions = AggregateConversions::new(&backend.history, &plans, retracts);
            let mut rows = AggregateRows::new(&plans);
            let convert =
                move |group: &mut GroupState, version| conversions.convert(&mut group.running, version);
            let keys = source.read("groups", convert, |key, group| {
                rows.push(key, None, &group.running)
            })?;
            (keys, rows.finish(&key_decoder()?, false)?)
        }
        StateForm::Windows => {
            let plans = plans()?;
            let conversions = AggregateConversions::new(&backend.history, &plans, retracts);
            let mut rows = AggregateRows::new(&plans);
            let convert =
                move |windows: &mut KeyWindows, version| windows.convert_aggregates(&conversions, version);
            let keys = source.read("key windows", convert, |key, windows| {
                let mut filled = windows.open.iter().filter(|open| open.count > 0);
                filled.try_for_each(|open| rows.push(key, Some((open.start_ms, open.end_ms)), &open.running))
            })?;
            (keys, rows.finish(&key_decoder()?, true)?)
        }
        StateForm::Panes(pane_ms) => return pane_rows(pane_ms, plans()?.into(), &key_decoder()?, source),
        StateForm::Join => {
            let (conversions, mut decoders) =
                ([conversions(0)?, conversions(1)?], [decoder(0)?, decoder(1)?]);
            let mut sides = Vec::new();
            let convert = move |rows: &mut KeyRows, version| rows.convert(&conversions, version);
            let clock_ms = source.clock_ms();
            let keys = source.read("rows", convert, |_, rows| {
                for (side, name) in SIDES.into_iter().enumerate() {
                    let ttl_ms = state.ttl_ms.get(side).copied().flatten();
                    let by_ttl = ttl_ms.map_or(i64::MIN, |ttl_ms| clock_ms.saturating_sub(ttl_ms));
                    let expired_ms = by_ttl.max(backend.history.input_expired_ms(side));
                    for kept in rows.sides[side].iter().filter(|kept| kept.time_ms > expired_ms) {
                        decoders[side].push(kept.row)?;
                        decoders[1 - side].push_nulls();
                        sides.push(name);
                    }
                }
                Ok(())
            })?;
            let sides: ArrayRef = Arc::new(StringArray::from(sides));
            (
                keys,
                [vec![sides], decoders[0].finish()?, decoders[1].finish()?].concat(),
            )
        }
        StateForm::Ranks => {
            let (conversions, mut decoder) = (conversions(0)?, decoder(0)?);
            let convert =
                move |ranking: &mut RankState, version: usize| ranking.convert(&conversions[version]);
            let keys = source.read("ranks", convert, |_, ranking| {
                ranking.rows().try_for_each(|row| decoder.push(row))
            })?;
            (keys, decoder.finish()?)
        }
        StateForm::Versions => {
            let (conversions, mut decoder) = (conversions(0)?, decoder(0)?);
            let convert =
                move |versions: &mut Versions, version: usize| versions.convert(&conversions[version]);
            let keys = source.read("versions", convert, |_, versions| {
                versions.rows().try_for_each(|row| decoder.push(row))
            })?;
            (keys, decoder.finish()?)
        }
        StateForm::Sessions => {
            let (conversions, mut decoder, mut bounds) = (conversions(0)?, decoder(0)?, Vec::new());
            let convert =
                move |windows: &mut KeyWindows, version: usize| windows.convert_rows(&conversions[version]);
            let keys = source.read("key windows", convert, |_, windows| {
                for open in windows.open.iter() {
                    let mut from = StateReader::new(&open.rows);
                    while from.remaining() > 0 {
                        decoder.push(from.bytes()?)?;
                        bounds.push((open.start_ms, open.end_ms));
                    }
                }
                Ok(())
            })?;
            (keys, [decoder.finish()?, bound_columns(&bounds)].concat())
        }
    };
    Ok(StoredRows {
        keys,
        batches: vec![columns],
    })
}

/// A table in a checkpoint.
struct CheckpointTable<'a, 'r> {
    state: &'a StateDescription,
    backend: &'a StateBackend,
    restored: RestoredState<'r>,
}

impl CheckpointTable<'_, '_> {
    /// The clock of its runs. Pieces hold nothing that had expired, apart from single rows of a join.
    fn clock_ms(&self) -> i64 {
        let tables = self.restored.stored.iter().flat_map(|stored| &stored.tables);
        tables.map(|table| table.clock_ms).max().unwrap_or(0)
    }

    /// Visits its values. The answer is their number.
    fn read<V: StateValue>(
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
        let (mut scan, mut keys) = (table.scan()?, 0);
        while let Some((key, value)) = table.next_scanned(&mut scan)? {
            visit(key, &value)?;
            keys += 1;
        }
        Ok(keys)
    }
}

/// Keys with their aggregates, and perhaps their windows.
struct AggregateRows<'a> {
    keys: Vec<SmallBytes>,
    bounds: Vec<(i64, i64)>,
    results: Vec<ResultBuilder<'a>>,
}

impl<'a> AggregateRows<'a> {
    fn new(plans: &'a [AggregateCall]) -> Self {
        Self {
            keys: Vec::new(),
            bounds: Vec::new(),
            results: plans.iter().map(ResultBuilder::new).collect(),
        }
    }

    fn push(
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

    fn finish(self, keys: &KeyDecoder, has_windows: bool) -> Result<Vec<ArrayRef>, StateError> {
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

fn bound_columns(bounds: &[(i64, i64)]) -> Vec<ArrayRef> {
    let column = |of: fn(&(i64, i64)) -> i64| {
        Arc::new(TimestampMillisecondArray::from_iter_values(bounds.iter().map(of))) as _
    };
    vec![column(|bounds| bounds.0), column(|bounds| bounds.1)]
}

fn pane_rows(
    pane_ms: i64,
    plans: Arc<[AggregateCall]>,
    decoder: &KeyDecoder,
    source: CheckpointTable<'_, '_>,
) -> Result<StoredRows, StateError> {
    let (mut batches, mut keys) = (Vec::new(), BTreeSet::new());
    for (start_ms, pane) in read_panes(pane_ms, &plans, source.backend, source.restored)? {
        let numbers: Vec<u32> = (0..pane.keys().len() as u32).collect();
        keys.extend(
            numbers
                .iter()
                .map(|number| SmallBytes::from_slice(pane.keys().get(*number))),
        );
        let mut columns = decoder.decode(numbers.iter().map(|number| pane.keys().get(*number)))?;
        columns.extend(bound_columns(&vec![
            (start_ms, start_ms.saturating_add(pane_ms));
            numbers.len()
        ]));
        for (plan, accumulator) in plans.iter().zip(pane.accumulators()) {
            columns.push(plan.finish(accumulator, &numbers)?);
        }
        batches.push(columns);
    }
    Ok(StoredRows {
        keys: keys.len() as u64,
        batches,
    })
}
