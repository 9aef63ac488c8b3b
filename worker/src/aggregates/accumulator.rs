//! Aggregates in columns: one vector per aggregate, indexed by the dense number of a key. Must not know windows.

use super::distinct::DistinctValues;
use super::exact::{add_exact, divide, fits, wrap};
use super::moments::Moments;
use crate::keys::canonical::{KeyDecoder, KeyField, put_value, take_value};
use crate::keys::column::{PhysicalColumn, PhysicalSlice, PhysicalType, PhysicalValues};
use crate::state::StateError;
use arrow::array::{Array, ArrayRef, AsArray, ListArray};
use arrow::buffer::{BooleanBuffer, OffsetBuffer};
use arrow::datatypes::{DataType, FieldRef, Schema};
use arrow::record_batch::RecordBatch;
use holdfast_common::features;
use holdfast_dataflow::operator::{AggregateFunction, AggregateSpec};
use std::sync::Arc;

/// What an aggregate is, checked once.
#[derive(Debug, Clone)]
pub struct AggregateCall {
    /// The plan's form.
    pub spec: AggregateSpec,
    /// Kind of the argument; COUNT(*) has none.
    pub(super) kind: Option<PhysicalType>,
    /// Digits after the point of a decimal argument.
    scale: i8,
    /// Distinct values matter.
    pub(super) distinct: bool,
    /// Whether NaN and the infinities are counted beside a sum, so that they can be retracted.
    pub(super) counts_non_finite: bool,
    /// For errors.
    text: String,
}

/// An aggregate's argument over one batch.
pub struct AggregateArgument {
    pub(super) column: Option<PhysicalColumn>,
    /// Rows that count; `None` is all.
    pub(super) counts: Option<BooleanBuffer>,
}

/// Values of one aggregate by key number.
#[derive(Debug, Clone)]
pub enum Accumulator {
    /// COUNT.
    Count(Vec<i64>),
    /// SUM and AVG of integers and decimals. Wide, so that the order of rows decides nothing. A count of
    /// [`OVERFLOWN`](super::exact::OVERFLOWN) says that the sum was too large even so: it is NULL, since a job must not fail
    /// for ever at one large window.
    SumExact(Vec<i128>, Vec<i64>),
    /// SUM and AVG of floats.
    SumFloat(Vec<f64>, Vec<i64>),
    /// MIN, MAX, FIRST_VALUE and LAST_VALUE of what fits an i64 (booleans too).
    I64(Vec<i64>, Vec<bool>),
    /// The same of floats; NaN if there is nothing else.
    F64(Vec<f64>, Vec<bool>),
    /// The same of decimals.
    I128(Vec<i128>, Vec<bool>),
    /// The same of strings; shared, so that copying a column copies no strings.
    Bytes(Vec<Option<Arc<[u8]>>>),
    /// Distinct values by key number.
    Distinct(DistinctValues),
    /// All values by key number.
    List(DistinctValues),
    /// What variances are made of.
    Moments(Vec<Moments>),
}

impl AggregateCall {
    /// Checks an aggregate against its input.
    ///
    /// # Errors
    /// If the argument's type cannot be aggregated so.
    pub fn new(spec: &AggregateSpec, input: &Schema) -> Result<Self, StateError> {
        let field = spec.argument.map(|a| input.field(a));
        let text = format!(
            "{}({}{})",
            spec.function.name(),
            if spec.distinct { "DISTINCT " } else { "" },
            field.map_or("*", |f| f.name().as_str())
        );
        // COUNT needs no value unless it must tell values apart.
        let needs_value = spec.function != AggregateFunction::Count || spec.distinct;
        let kind = match field {
            Some(f) if needs_value => Some(PhysicalType::of(f.data_type()).map_err(|e| e.context(&text))?),
            _ => None,
        };
        let sums = matches!(spec.function, AggregateFunction::Sum | AggregateFunction::Avg);
        if sums
            && !matches!(
                kind,
                Some(PhysicalType::I64 | PhysicalType::F64 | PhysicalType::I128)
            )
            || needs_value && kind.is_none()
        {
            return Err(StateError::UnsupportedType(format!(
                "{text}: the argument's type cannot be aggregated so"
            )));
        }
        let scale = match field.map(|f| f.data_type()) {
            Some(DataType::Decimal128(_, s) | DataType::Decimal64(_, s) | DataType::Decimal32(_, s)) => *s,
            _ => 0,
        };
        use AggregateFunction::{First, Last, Max, Min};
        let keeps_one = matches!(spec.function, Min | Max | First | Last);
        Ok(Self {
            spec: spec.clone(),
            kind,
            scale,
            distinct: spec.distinct && !keeps_one,
            counts_non_finite: false,
            text,
        })
    }

    /// The same for an input that may retract rows, in a cluster of this feature level.
    #[must_use]
    pub fn retracting(self, retracts: bool, feature_level: u32) -> Self {
        Self {
            counts_non_finite: retracts && feature_level >= features::NON_FINITE_SUMS,
            ..self
        }
    }

    /// No values.
    #[must_use]
    pub fn accumulator(&self) -> Accumulator {
        if self.distinct {
            return Accumulator::Distinct(DistinctValues::default());
        }
        self.plain()
    }

    pub(super) fn plain(&self) -> Accumulator {
        match (self.spec.function, self.kind) {
            (AggregateFunction::Count, _) | (_, None) => Accumulator::Count(Vec::new()),
            (AggregateFunction::Sum | AggregateFunction::Avg, Some(PhysicalType::F64)) => {
                Accumulator::SumFloat(Vec::new(), Vec::new())
            }
            (AggregateFunction::Sum | AggregateFunction::Avg, Some(_)) => {
                Accumulator::SumExact(Vec::new(), Vec::new())
            }
            (AggregateFunction::List, _) => Accumulator::List(DistinctValues::default()),
            (AggregateFunction::SquaredDeviations, _) => Accumulator::Moments(Vec::new()),
            (_, Some(PhysicalType::I64 | PhysicalType::Bool)) => Accumulator::I64(Vec::new(), Vec::new()),
            (_, Some(PhysicalType::F64)) => Accumulator::F64(Vec::new(), Vec::new()),
            (_, Some(PhysicalType::I128)) => Accumulator::I128(Vec::new(), Vec::new()),
            (_, Some(PhysicalType::Bytes)) => Accumulator::Bytes(Vec::new()),
        }
    }

    /// Reads the argument and the filter of a batch.
    ///
    /// # Errors
    /// If the filter is not boolean.
    pub fn argument(&self, batch: &RecordBatch) -> Result<AggregateArgument, StateError> {
        let mut counts: Option<BooleanBuffer> = None;
        let mut require = |buffer: &BooleanBuffer| {
            counts = Some(match counts.take() {
                None => buffer.clone(),
                Some(other) => &other & buffer,
            });
        };
        if let Some(filter) = self.spec.filter {
            let filter = batch.column(filter);
            if filter.data_type() != &DataType::Boolean {
                return Err(StateError::UnsupportedType(format!(
                    "{}: the FILTER column is not boolean",
                    self.text
                )));
            }
            let filter = filter.as_boolean();
            require(filter.values());
            if let Some(nulls) = filter.nulls() {
                require(nulls.inner());
            }
        }
        let array = self.spec.argument.map(|a| batch.column(a));
        // Of a column without a type, only the logical ones are there.
        let nulls = array.and_then(|a| a.logical_nulls());
        let keeps_nulls = self.spec.function == AggregateFunction::List;
        if let Some(nulls) = nulls.filter(|n| n.null_count() > 0 && !keeps_nulls) {
            require(nulls.inner());
        }
        let column = match (array, self.kind) {
            (Some(array), Some(_)) => Some(PhysicalColumn::new(array)?),
            _ => None,
        };
        Ok(AggregateArgument { column, counts })
    }

    /// Adds rows to keys: row `rows[i]` to key `keys[i]`.
    ///
    /// # Errors
    /// If the values are of another kind than the accumulator.
    pub fn update(
        &self,
        acc: &mut Accumulator,
        argument: &AggregateArgument,
        rows: &[u32],
        keys: &[u32],
    ) -> Result<(), StateError> {
        let keep = Keep::of(self.spec.function);
        let counts = argument.counts.as_ref();
        let lane = argument.column.as_ref().map(|c| &c.lane);
        match (acc, lane) {
            (Accumulator::Count(n), _) => each(counts, rows, keys, |_, k| n[k] += 1),
            (Accumulator::SumExact(sum, n), Some(PhysicalSlice::I64(v))) => {
                each(counts, rows, keys, |r, k| {
                    // 2^63 additions of 64-bit values fit 127 bits: no check is needed.
                    sum[k] += i128::from(v[r]);
                    n[k] += 1;
                })
            }
            (Accumulator::SumExact(sum, n), Some(PhysicalSlice::I128(v))) => {
                each(counts, rows, keys, |r, k| {
                    add_exact((&mut sum[k], &mut n[k]), v[r], 1)
                });
            }
            (Accumulator::SumFloat(sum, n), Some(PhysicalSlice::F64(v))) => {
                each(counts, rows, keys, |r, k| {
                    sum[k] += v[r];
                    n[k] += 1;
                })
            }
            (Accumulator::I64(best, seen), Some(PhysicalSlice::I64(v))) => {
                each(counts, rows, keys, |r, k| {
                    if !seen[k] || keep.takes(v[r] < best[k]) {
                        (best[k], seen[k]) = (v[r], true);
                    }
                })
            }
            (Accumulator::I64(best, seen), Some(PhysicalSlice::Bool(v))) => {
                each(counts, rows, keys, |r, k| {
                    let value = i64::from(v.value(r));
                    if !seen[k] || keep.takes(value < best[k]) {
                        (best[k], seen[k]) = (value, true);
                    }
                })
            }
            (Accumulator::F64(best, seen), Some(PhysicalSlice::F64(v))) => {
                each(counts, rows, keys, |r, k| {
                    if !seen[k] || keep.takes_float(v[r], best[k]) {
                        (best[k], seen[k]) = (v[r], true);
                    }
                })
            }
            (Accumulator::I128(best, seen), Some(PhysicalSlice::I128(v))) => {
                each(counts, rows, keys, |r, k| {
                    if !seen[k] || keep.takes(v[r] < best[k]) {
                        (best[k], seen[k]) = (v[r], true);
                    }
                })
            }
            (Accumulator::Bytes(best), Some(PhysicalSlice::Bytes(offsets, data))) => {
                each(counts, rows, keys, |r, k| {
                    let value = PhysicalSlice::slice(offsets, data, r);
                    if best[k].as_deref().is_none_or(|b| keep.takes(value < b)) {
                        best[k] = Some(value.into());
                    }
                })
            }
            (Accumulator::Moments(all), Some(PhysicalSlice::F64(v))) => {
                each(counts, rows, keys, |r, k| all[k].add(v[r]))
            }
            (Accumulator::Distinct(values) | Accumulator::List(values), Some(_)) => {
                let Some(column) = &argument.column else {
                    return Ok(());
                };
                let mut value = Vec::new();
                each(counts, rows, keys, |r, k| {
                    value.clear();
                    put_value(&mut value, column, r);
                    if self.distinct {
                        values.add(k, &value)
                    } else {
                        values.push(k, &value)
                    }
                });
            }
            _ => {
                return Err(StateError::UnsupportedType(format!(
                    "{}: the argument changed its type",
                    self.text
                )));
            }
        }
        Ok(())
    }

    fn overflow(&self) -> StateError {
        StateError::OutOfRange(format!("{} overflows its type {}", self.text, self.spec.result))
    }

    /// Adds a part of another accumulator: its key `first + i` to key `keys[i]`.
    ///
    /// # Errors
    /// If the values are of another kind than the accumulator.
    pub fn merge(
        &self,
        acc: &mut Accumulator,
        other: &Accumulator,
        first: usize,
        keys: &[u32],
    ) -> Result<(), StateError> {
        use Accumulator as A;
        let keep = Keep::of(self.spec.function);
        let pairs = || (first..).zip(keys.iter().map(|k| *k as usize));
        match (acc, other) {
            (A::Count(n), A::Count(m)) => pairs().for_each(|(i, k)| n[k] += m[i]),
            (A::SumExact(sum, n), A::SumExact(more, m)) => {
                pairs().for_each(|(i, k)| add_exact((&mut sum[k], &mut n[k]), more[i], m[i]));
            }
            (A::SumFloat(sum, n), A::SumFloat(more, m)) => pairs().for_each(|(i, k)| {
                sum[k] += more[i];
                n[k] += m[i];
            }),
            (A::I64(best, seen), A::I64(v, has)) => pairs().filter(|(i, _)| has[*i]).for_each(|(i, k)| {
                if !seen[k] || keep.takes(v[i] < best[k]) {
                    (best[k], seen[k]) = (v[i], true);
                }
            }),
            (A::F64(best, seen), A::F64(v, has)) => pairs().filter(|(i, _)| has[*i]).for_each(|(i, k)| {
                if !seen[k] || keep.takes_float(v[i], best[k]) {
                    (best[k], seen[k]) = (v[i], true);
                }
            }),
            (A::I128(best, seen), A::I128(v, has)) => pairs().filter(|(i, _)| has[*i]).for_each(|(i, k)| {
                if !seen[k] || keep.takes(v[i] < best[k]) {
                    (best[k], seen[k]) = (v[i], true);
                }
            }),
            (A::Bytes(best), A::Bytes(v)) => pairs().for_each(|(i, k)| {
                if let Some(value) = &v[i]
                    && best[k].as_deref().is_none_or(|b| keep.takes(**value < *b))
                {
                    best[k] = Some(value.clone());
                }
            }),
            (A::Distinct(values), A::Distinct(others)) => {
                for (i, k) in pairs() {
                    others.in_order(i).for_each(|value| values.add(k, value));
                }
            }
            (A::List(values), A::List(others)) => {
                for (i, k) in pairs() {
                    others.in_order(i).for_each(|value| values.push(k, value));
                }
            }
            (A::Moments(all), A::Moments(others)) => pairs().for_each(|(i, k)| all[k].merge(others[i])),
            _ => {
                return Err(StateError::Incompatible(format!(
                    "{}: state of another kind",
                    self.text
                )));
            }
        }
        Ok(())
    }

    /// The results of some keys.
    ///
    /// # Errors
    /// If a result does not fit its type.
    pub fn finish(&self, acc: &Accumulator, keys: &[u32]) -> Result<ArrayRef, StateError> {
        if let (Accumulator::Distinct(values) | Accumulator::List(values), DataType::List(element)) =
            (acc, &self.spec.result)
        {
            return lists(values, keys, element);
        }
        let (values, valid) = self.results(acc, keys)?;
        values
            .into_array(valid, &self.spec.result)
            .map_err(|e| match self.spec.function {
                AggregateFunction::Sum | AggregateFunction::Avg => e.context(self.overflow()),
                _ => e.context(&self.text),
            })
    }

    fn results(&self, acc: &Accumulator, keys: &[u32]) -> Result<(PhysicalValues, Vec<bool>), StateError> {
        let of = |seen: &[bool]| keys.iter().map(|k| seen[*k as usize]).collect::<Vec<_>>();
        let some = |n: &[i64]| keys.iter().map(|k| n[*k as usize] > 0).collect::<Vec<_>>();
        let index = || keys.iter().map(|k| *k as usize);
        Ok(match acc {
            Accumulator::Count(n) => (
                PhysicalValues::I64(index().map(|k| n[k]).collect()),
                vec![true; keys.len()],
            ),
            Accumulator::SumExact(sum, n) => {
                let avg = self.spec.function == AggregateFunction::Avg;
                let result = &self.spec.result;
                if let DataType::Float32 | DataType::Float64 = result {
                    let unit = 10f64.powi(i32::from(self.scale));
                    let per = |k: usize| if avg { (n[k].max(1)) as f64 } else { 1.0 };
                    let values = index().map(|k| sum[k] as f64 / unit / per(k)).collect();
                    return Ok((PhysicalValues::F64(values), some(n)));
                }
                // The usual sum: nothing to divide, and it wraps around.
                if !avg && self.scale == 0 && *result == DataType::Int64 {
                    return Ok((
                        PhysicalValues::I64(index().map(|k| sum[k] as i64).collect()),
                        some(n),
                    ));
                }
                let (wanted, round) = match result {
                    DataType::Decimal128(_, s) | DataType::Decimal64(_, s) | DataType::Decimal32(_, s) => {
                        (*s, true)
                    }
                    _ => (0, false),
                };
                let exact = |k: usize| {
                    let divisor = if avg { n[k].max(1) } else { 1 };
                    let value = divide(sum[k], i32::from(wanted) - i32::from(self.scale), divisor, round)?;
                    let value = if avg { value } else { wrap(value, result) };
                    (n[k] > 0 && fits(value, result)).then_some(value)
                };
                let values: Vec<Option<i128>> = index().map(exact).collect();
                let valid = values.iter().map(Option::is_some).collect();
                let values = values.into_iter().map(Option::unwrap_or_default).collect();
                (PhysicalValues::I128(values), valid)
            }
            Accumulator::SumFloat(sum, n) => {
                let avg = self.spec.function == AggregateFunction::Avg;
                let per = |k: usize| if avg { (n[k].max(1)) as f64 } else { 1.0 };
                (
                    PhysicalValues::F64(index().map(|k| sum[k] / per(k)).collect()),
                    some(n),
                )
            }
            Accumulator::I64(best, seen) if self.kind == Some(PhysicalType::Bool) => (
                PhysicalValues::Bool(index().map(|k| best[k] != 0).collect()),
                of(seen),
            ),
            Accumulator::I64(best, seen) => {
                (PhysicalValues::I64(index().map(|k| best[k]).collect()), of(seen))
            }
            Accumulator::F64(best, seen) => {
                (PhysicalValues::F64(index().map(|k| best[k]).collect()), of(seen))
            }
            Accumulator::I128(best, seen) => {
                (PhysicalValues::I128(index().map(|k| best[k]).collect()), of(seen))
            }
            Accumulator::Bytes(best) => {
                let mut values = PhysicalValues::empty(PhysicalType::Bytes);
                index().for_each(|k| values.push_bytes(best[k].as_deref().unwrap_or_default()));
                (values, index().map(|k| best[k].is_some()).collect())
            }
            Accumulator::Moments(all) => (
                PhysicalValues::F64(index().map(|k| all[k].squares).collect()),
                index().map(|k| all[k].count > 0).collect(),
            ),
            Accumulator::List(_) => {
                return Err(StateError::UnsupportedType(format!(
                    "{}: the result is no ARRAY",
                    self.text
                )));
            }
            Accumulator::Distinct(values) => {
                let mut plain = self.plain();
                plain.resize(keys.len());
                for (i, k) in index().enumerate() {
                    for value in values.of(k) {
                        self.add_distinct(&mut plain, i, value)?;
                    }
                }
                let all: Vec<u32> = (0..keys.len() as u32).collect();
                return self.results(&plain, &all);
            }
        })
    }

    fn add_distinct(&self, plain: &mut Accumulator, key: usize, mut value: &[u8]) -> Result<(), StateError> {
        if let Accumulator::Count(n) = plain {
            n[key] += 1;
            return Ok(());
        }
        let kind = self.kind.unwrap_or(PhysicalType::I64);
        match (plain, take_value(&mut value, kind)?) {
            (Accumulator::SumExact(sum, n), Some(KeyField::I64(v))) => {
                sum[key] += i128::from(v);
                n[key] += 1;
            }
            (Accumulator::SumExact(sum, n), Some(KeyField::I128(v))) => {
                add_exact((&mut sum[key], &mut n[key]), v, 1);
            }
            (Accumulator::Moments(all), Some(KeyField::F64(v))) => all[key].add(v),
            (Accumulator::SumFloat(sum, n), Some(KeyField::F64(v))) => {
                sum[key] += v;
                n[key] += 1;
            }
            _ => {
                return Err(StateError::Incompatible(format!(
                    "{}: a distinct value of another kind",
                    self.text
                )));
            }
        }
        Ok(())
    }

    /// A number that stands for the form of [`Self::encode`].
    #[must_use]
    pub fn code(&self) -> u8 {
        match self.accumulator() {
            Accumulator::Count(_) => 1,
            Accumulator::SumExact(..) => 2,
            Accumulator::SumFloat(..) => 3,
            Accumulator::I64(..) => 4,
            Accumulator::F64(..) => 5,
            Accumulator::I128(..) => 6,
            Accumulator::Bytes(_) => 7,
            Accumulator::Distinct(..) => 8,
            Accumulator::List(_) => 9,
            Accumulator::Moments(_) => 10,
        }
    }
}

/// Which of two values an aggregate keeps that keeps one.
#[derive(Clone, Copy)]
struct Keep {
    /// Whether the later value is taken if it is the lesser one, and if it is not.
    if_less: bool,
    otherwise: bool,
}

impl Keep {
    fn of(function: AggregateFunction) -> Self {
        Self {
            if_less: matches!(function, AggregateFunction::Min | AggregateFunction::Last),
            otherwise: matches!(function, AggregateFunction::Max | AggregateFunction::Last),
        }
    }

    #[inline]
    fn takes(self, is_less: bool) -> bool {
        if is_less { self.if_less } else { self.otherwise }
    }

    /// For MIN and MAX, NaN counts only where there is nothing else: in Flink it does if it comes first, here the order
    /// decides nothing.
    fn takes_float(self, value: f64, kept: f64) -> bool {
        if self.if_less == self.otherwise {
            return self.otherwise;
        }
        kept.is_nan() || (!value.is_nan() && self.takes(value < kept))
    }
}

/// The values of some keys as arrays; NULL for a key without any.
fn lists(values: &DistinctValues, keys: &[u32], element: &FieldRef) -> Result<ArrayRef, StateError> {
    let all = keys.iter().flat_map(|key| values.in_order(*key as usize));
    let elements = KeyDecoder::new([element.data_type().clone()])?
        .decode(all)?
        .remove(0);
    let lengths = || keys.iter().map(|key| values.count(*key as usize) as usize);
    let valid = lengths().map(|length| length > 0).collect();
    let offsets = OffsetBuffer::from_lengths(lengths());
    Ok(Arc::new(ListArray::try_new(
        element.clone(),
        offsets,
        elements,
        Some(valid),
    )?))
}

#[inline]
fn each(counts: Option<&BooleanBuffer>, rows: &[u32], keys: &[u32], mut f: impl FnMut(usize, usize)) {
    match counts {
        None => rows
            .iter()
            .zip(keys)
            .for_each(|(r, k)| f(*r as usize, *k as usize)),
        Some(counts) => rows
            .iter()
            .zip(keys)
            .filter(|(r, _)| counts.value(**r as usize))
            .for_each(|(r, k)| f(*r as usize, *k as usize)),
    }
}
