//! A lookup join: enriches each row with the current content of a table. It stores no rows: a barrier waits until the lookups
//! of the rows before it have completed. A checkpoint has only the [`Lookup::state`] of its table.
//!
//! Lookups are made for one batch at a time, and rows keep their order and their kinds. While a lookup is pending, the task
//! waits without blocking its slot thread.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut asked = Example::of("SELECT x.k, b.v FROM (SELECT k, PROCTIME() AS now FROM a) x
//!     LEFT JOIN b FOR SYSTEM_TIME AS OF x.now ON x.k = b.k");
//! assert_eq!(asked.rows("+I 1 0"), "+I 1 null");
//! assert_eq!(asked.right("+I 1 7"), "");
//! assert_eq!(asked.rows("+I 1 0"), "+I 1 7");
//! ```

use super::failed_rows::join_condition;
use super::registry::{BuildError, OperatorContext, OperatorFactory};
use super::{
    Collector, FailedRows, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of, fan_out,
};
use crate::flow::debloat::WaitReason;
use crate::state::{KeyedState, StateError};
use arrow::array::{ArrayRef, ListArray, StructArray, UInt32Array, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{take, take_arrays};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::features::LOOKUP_STATES;
use holdfast_dataflow::connector::{ConnectorError, Lookup, LookupResult};
use holdfast_dataflow::connector::{LookupContext, SinkContext};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::operator::LookupJoinSpec;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::warnings::Warnings;
use std::collections::VecDeque;
use std::sync::Arc;

const LOOKED_UP_AGAIN: &str =
    "retractions that repeated their lookup, and miss their rows if the table has changed";

/// The operator of a [`LookupJoinSpec`].
pub struct LookupJoin {
    spec: LookupJoinSpec,
    schema: SchemaRef,
    /// The input's columns, then the table's.
    pair: SchemaRef,
    lookup: Box<dyn Lookup>,
    /// The table was asked for the first of them.
    waiting: VecDeque<RowBatch>,
    /// Its answer. Ranges shrink as their pairs are emitted.
    found: Option<LookupResult>,
    /// Its next row, and whether that has had a pair.
    row: usize,
    has_pair: bool,
    /// See [`RetractionRule::LookupByKey`].
    retracts_by_key: bool,
    /// Where retractions are counted, if their lookup must find the same values as before.
    warnings: Option<Arc<Warnings>>,
    failed_rows: Option<FailedRows>,
    /// What precedes the [`Lookup::state`] in a checkpoint, and identifies its table. `None` below [`LOOKUP_STATES`].
    state_prefix: Option<String>,
}

/// A row of the input, and a row that was found or none.
type Pair = (u32, Option<u32>);

fn failed(error: ConnectorError) -> OperatorError {
    OperatorError::connector("the lookup failed", error)
}

impl LookupJoin {
    pub(super) fn new(spec: &LookupJoinSpec, schema: SchemaRef, lookup: Box<dyn Lookup>) -> Self {
        Self {
            spec: spec.clone(),
            pair: match (spec.collects, schema.fields().split_last()) {
                (true, Some((_, input))) => {
                    let found = spec.table.schema.fields().iter();
                    let found = found.map(|field| Arc::new(Field::clone(field).with_nullable(true)));
                    Arc::new(Schema::new(
                        input.iter().cloned().chain(found).collect::<Vec<_>>(),
                    ))
                }
                _ => schema.clone(),
            },
            schema,
            lookup,
            waiting: VecDeque::new(),
            found: None,
            row: 0,
            has_pair: false,
            retracts_by_key: false,
            warnings: None,
            failed_rows: None,
            state_prefix: None,
        }
    }

    /// Treats retractions as the planner has decided.
    pub(super) fn with_rule(mut self, rule: &RetractionRule, warnings: Arc<Warnings>) -> Self {
        self.retracts_by_key = matches!(rule, RetractionRule::LookupByKey);
        self.warnings = matches!(rule, RetractionRule::ByValue).then_some(warnings);
        self
    }

    /// Hands the time and random bits to a condition that asks for them.
    pub(super) fn with_runtime_context(mut self, runtime: &RuntimeContext) -> Self {
        self.spec.condition = self
            .spec
            .condition
            .map(|expr| expr.with_runtime_context(runtime).unwrap_or(expr));
        self
    }

    fn ask(&mut self) -> Result<(), OperatorError> {
        let Some(rows) = self.waiting.front() else {
            return Ok(());
        };
        let keys: Vec<ArrayRef> = self
            .spec
            .keys
            .iter()
            .map(|key| rows.batch.column(*key).clone())
            .collect();
        self.lookup.request(&keys).map_err(failed)
    }

    fn joined(
        &self,
        input: &RecordBatch,
        found: &RecordBatch,
        pairs: &[Pair],
    ) -> Result<RecordBatch, OperatorError> {
        let left = UInt32Array::from_iter_values(pairs.iter().map(|pair| pair.0));
        let right: UInt32Array = pairs.iter().map(|pair| pair.1).collect();
        let mut columns = take_arrays(input.columns(), &left, None)?;
        for column in found.columns() {
            columns.push(match found.num_rows() {
                0 => new_null_array(column.data_type(), pairs.len()),
                _ => take(column, &right, None)?,
            });
        }
        batch_of(&self.pair, columns, pairs.len())
    }

    /// The rows from `first` on that are done, each with an array of its partners.
    fn collected(
        &self,
        input: &RowBatch,
        first: usize,
        found: &RecordBatch,
        pairs: &[Pair],
    ) -> Result<RowBatch, OperatorError> {
        let mut rows = input.slice(first, self.row - first);
        let mut counts = vec![0; rows.len()];
        pairs.iter().for_each(|pair| counts[pair.0 as usize - first] += 1);
        let invalid =
            || OperatorError::invalid_plan("a lookup that collects its rows must emit an ARRAY of ROW");
        let Some(DataType::List(element)) = self.schema.fields().last().map(|field| field.data_type()) else {
            return Err(invalid());
        };
        let DataType::Struct(fields) = element.data_type() else {
            return Err(invalid());
        };
        let partners: UInt32Array = pairs.iter().map(|pair| pair.1).collect();
        let partners = StructArray::try_new(
            fields.clone(),
            take_arrays(found.columns(), &partners, None)?,
            None,
        )?;
        let lists = ListArray::try_new(
            element.clone(),
            OffsetBuffer::from_lengths(counts),
            Arc::new(partners),
            None,
        )?;
        let mut columns = rows.batch.columns().to_vec();
        columns.push(Arc::new(lists));
        rows.batch = batch_of(&self.schema, columns, self.row - first)?;
        Ok(rows)
    }

    /// The next batch that comes of `input`.
    fn step(&mut self, input: &RowBatch, found: &mut LookupResult) -> Result<RowBatch, OperatorError> {
        let (first, mut pairs) = (self.row, Vec::<Pair>::new());
        let mut room = fan_out::rows_max(input.batch.columns().iter().chain(found.rows.columns()));
        while self.row < input.len() && room > 0 {
            let (range, before) = (&mut found.ranges[self.row], pairs.len());
            let partners = range.take(if self.spec.collects { usize::MAX } else { room });
            pairs.extend(partners.map(|partner| (self.row as u32, Some(partner as u32))));
            room = room.saturating_sub((pairs.len() - before).max(1));
            self.row += usize::from(range.start >= range.end);
        }
        if let Some(expr) = self.spec.condition.as_ref().filter(|_| !pairs.is_empty()) {
            let joined = self.joined(&input.batch, &found.rows, &pairs)?;
            let meets = join_condition(expr, &joined, self.failed_rows.as_ref())?;
            let mut meets = meets.iter();
            pairs.retain(|_| meets.next() == Some(Some(true)));
        }
        if self.spec.collects {
            return self.collected(input, first, &found.rows, &pairs);
        }
        if self.spec.outer || self.retracts_by_key {
            pairs = self.with_lone_rows(input, first, pairs);
        }
        let kinds = pairs.iter().map(|pair| input.kind(pair.0 as usize)).collect();
        Ok(RowBatch::new(
            self.joined(&input.batch, &found.rows, &pairs)?,
            kinds,
        ))
    }

    /// Puts in the rows from `first` on that are done, have had no pair, and go on all the same.
    fn with_lone_rows(&mut self, input: &RowBatch, first: usize, pairs: Vec<Pair>) -> Vec<Pair> {
        let (mut all, mut pairs) = (Vec::new(), pairs.into_iter().peekable());
        for row in first as u32..self.row as u32 {
            let before = all.len();
            all.extend(std::iter::from_fn(|| pairs.next_if(|pair| pair.0 == row)));
            let goes_on = self.spec.outer || !input.kind(row as usize).is_accumulate();
            if !std::mem::take(&mut self.has_pair) && all.len() == before && goes_on {
                all.push((row, None));
            }
        }
        self.has_pair |= pairs.peek().is_some();
        all.extend(pairs);
        all
    }
}

impl Operator for LookupJoin {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        None
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if let (Some(warnings), Some(kinds)) = (&self.warnings, &rows.kinds) {
            let retractions = kinds.iter().filter(|kind| !kind.is_accumulate()).count();
            warnings.report(LOOKED_UP_AGAIN, retractions as u64, || {
                format!(
                    "table '{}'; a job that starts without this state remembers what it has found",
                    self.spec.table.name
                )
            });
        }
        self.waiting.push_back(rows);
        match self.waiting.len() {
            1 => self.ask(),
            _ => Ok(()),
        }
    }

    fn poll(&mut self, _now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        if self.found.is_none() {
            self.found = self.lookup.poll_result().map_err(failed)?;
        }
        let asked = self.waiting.front().filter(|_| self.found.is_none());
        Ok(OperatorPoll::waiting(
            asked.map(|asked| WaitReason::Call { rows: asked.len() }),
        ))
    }

    fn has_more(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        let stored = self.state_prefix.as_ref().zip(self.lookup.state());
        Ok(stored.map_or_else(Vec::new, |(prefix, state)| {
            [prefix.as_bytes(), &state[..]].concat()
        }))
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some((mut found, input)) = self
            .found
            .take()
            .and_then(|found| Some((found, self.waiting.pop_front()?)))
        else {
            return Ok(());
        };
        let rows = self.step(&input, &mut found)?;
        if self.row < input.len() {
            self.waiting.push_front(input);
            self.found = Some(found);
        } else {
            self.row = 0;
            self.ask()?;
        }
        out.emit(rows)
    }
}

impl OperatorFactory for LookupJoinSpec {
    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let SinkContext {
            clock,
            wake,
            feature_level,
            ..
        } = context.subtask;
        let state_prefix = format!("{} ", self.table_id());
        let restored = (context.lookup_states.iter())
            .find_map(|stored| stored.strip_prefix(state_prefix.as_bytes()))
            .map(<[u8]>::to_vec);
        let table = context.registry.source(&self.table)?;
        let lookup = table.lookup(
            &self.table_keys,
            LookupContext {
                clock,
                wake,
                restored,
            },
        )?;
        let mut join = LookupJoin::new(self, context.output.clone(), lookup)
            .with_rule(context.retractions, context.warnings);
        join.failed_rows = context.failed_rows;
        join.state_prefix = (feature_level >= LOOKUP_STATES).then_some(state_prefix);
        Ok(Box::new(join.with_runtime_context(&context.runtime)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{AsArray, BooleanArray, Int32Array};
    use arrow::datatypes::Int32Type;
    use holdfast_common::limits::BATCH_ROWS;
    use holdfast_dataflow::expr::{ExprError, RowExpr};
    use holdfast_dataflow::rows::RowKind;

    fn numbers(columns: &[&[i32]]) -> RecordBatch {
        let column = |values: &&[i32]| ("n", Arc::new(Int32Array::from(values.to_vec())) as ArrayRef, true);
        RecordBatch::try_from_iter_with_nullable(columns.iter().map(column)).unwrap()
    }

    /// The key `n` has the rows 0 to `n - 1`. An answer comes at the second call.
    #[derive(Default)]
    struct Counting(VecDeque<Option<LookupResult>>);

    impl Lookup for Counting {
        fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError> {
            let keys = keys[0].as_primitive::<Int32Type>().values();
            let rows = numbers(&[&(0..*keys.iter().max().unwrap()).collect::<Vec<_>>()]);
            let ranges = keys.iter().map(|key| 0..*key as usize).collect();
            self.0.extend([None, Some(LookupResult { rows, ranges })]);
            Ok(())
        }

        fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError> {
            Ok(self.0.pop_front().flatten())
        }
    }

    struct Emitted(Vec<(RowKind, i32, Option<i32>)>);

    impl Collector for Emitted {
        fn emit(&mut self, rows: RowBatch) -> Result<(), OperatorError> {
            assert!(rows.len() <= BATCH_ROWS);
            let column = |place: usize| rows.batch.column(place).as_primitive::<Int32Type>().iter();
            let pairs = column(0).flatten().zip(column(1)).enumerate();
            self.0
                .extend(pairs.map(|(row, (key, found))| (rows.kind(row), key, found)));
            Ok(())
        }

        fn watermark(&mut self, _: i64) -> Result<(), OperatorError> {
            Ok(())
        }
    }

    /// The row that was found is this one.
    #[derive(Debug)]
    struct Is(i32);

    impl RowExpr for Is {
        fn evaluate(&self, batch: &RecordBatch) -> Result<ArrayRef, ExprError> {
            let found = batch.column(1).as_primitive::<Int32Type>();
            Ok(Arc::new(BooleanArray::from_unary(found, |number| {
                number == self.0
            })))
        }

        fn describe(&self) -> String {
            format!("{self:?}")
        }
    }

    #[test]
    fn rows_keep_their_order_and_kinds_however_many_pairs_they_have() {
        let many = 2 * BATCH_ROWS as i32 + 1;
        let batches = [vec![2, 0, many, 1, many], vec![0]];
        let kind = |key: i32| {
            if key == 1 {
                RowKind::Insert
            } else {
                RowKind::Delete
            }
        };
        for (outer, wanted) in [false, true]
            .into_iter()
            .flat_map(|outer| [None, Some(1), Some(many - 1), Some(many)].map(|is| (outer, is)))
        {
            let spec = LookupJoinSpec {
                table: holdfast_dataflow::graph::TableSpec::default(),
                keys: vec![0],
                table_keys: vec![0],
                condition: wanted.map(|number| Arc::new(Is(number)) as _),
                outer,
                collects: false,
            };
            let mut join = LookupJoin::new(&spec, numbers(&[&[], &[]]).schema(), Box::<Counting>::default());
            let (mut got, mut expected) = (Emitted(Vec::new()), Vec::new());
            for keys in &batches {
                let rows = RowBatch::new(numbers(&[keys]), keys.iter().copied().map(kind).collect());
                join.on_rows(0, rows, &mut got).unwrap();
            }
            assert_eq!(join.poll(0).unwrap().wait, Some(WaitReason::Call { rows: 5 }));
            while join.has_more() {
                if join.poll(0).unwrap().wait.is_none() {
                    join.drain(&mut got).unwrap();
                }
            }
            for key in batches.concat() {
                let mut found: Vec<_> = (0..key)
                    .map(Some)
                    .filter(|row| wanted.is_none() || *row == wanted)
                    .collect();
                found.extend((outer && found.is_empty()).then_some(None));
                expected.extend(found.into_iter().map(|row| (kind(key), key, row)));
            }
            assert!(got.0 == expected, "outer: {outer}, condition: {wanted:?}");
        }
    }
}
