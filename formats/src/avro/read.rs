//! Avro records into a table's columns. A writer's schema is resolved once, by names, into steps that each message follows.
//! Pure.
//!
//! arrow-avro's decoder does not serve for messages: it keeps half of a record that fails, it tells of a value that does not
//! fit only for a whole batch, and it ends a batch whenever the schema changes.

use super::connect::ConnectStep;
use super::input::Input;
use super::json::{Unions, to_binary};
use super::schema::{Logical, RecordField, Type, TypeId, Types};
use crate::builder::batch::Columns;
use crate::builder::column::{Column, Values, sql_name};
use crate::builder::nested::inner_fields;
use crate::cdc::connect::put_tiny_boolean;
use crate::json::object::like;
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use holdfast_dataflow::text::time::{self, Separator};
use std::sync::Arc;

/// Steps for one schema. Unions of records that contain themselves multiply with each level of the table.
const STEPS_MAX: usize = 1_000_000;

/// The years 0001 to 9999, with a day to spare for time zones. A plain `long` beyond them counts another unit.
pub(crate) const SQL_MILLIS: std::ops::Range<i64> = -62_135_856_000_000..253_402_387_200_000;

/// How one value gets into its column.
enum Step {
    /// The type and its name. Avro fails on a type that does not fit only when a value has it.
    Simple(Type, String),
    Connect(ConnectStep),
    Union(Vec<Step>),
    Record(Vec<FieldStep>),
    /// An array's element, or a map's key and value.
    Members(Vec<Step>),
}

/// Columns go by their places.
enum FieldStep {
    Read(usize, Step),
    Skip(Arc<Types>, TypeId),
    Missing(usize),
    /// The value is read from these bytes.
    Default(usize, Step, Vec<u8>),
}

/// Reads the records of one writer's schema.
pub(super) struct RecordReader {
    root: Step,
    /// A column that is NULL for what looks like a mistake in its name.
    misnamed: Option<String>,
    /// Some value is read by an assumption, which the caller reports.
    pub may_assume: bool,
}

impl RecordReader {
    /// `declared` is the table's own Avro schema, if it has one. It gives aliases and defaults.
    pub(super) fn new(
        writer: &Arc<Types>,
        declared: Option<&Arc<Types>>,
        table: &Schema,
        unread: &[usize],
    ) -> Result<Self, String> {
        let mut resolver = Resolver {
            declared,
            steps: 0,
            misnamed: None,
            may_assume: false,
        };
        let row = DataType::Struct(table.fields().clone());
        let root = resolver.step(
            writer,
            writer.root,
            declared.map(|types| types.root),
            &row,
            unread,
        )?;
        Ok(Self {
            root,
            misnamed: resolver.misnamed,
            may_assume: resolver.may_assume,
        })
    }

    /// Appends the record that `input` starts with, in a file. The caller rolls back what an error leaves.
    #[inline]
    pub(super) fn read_next(&self, input: &mut Input<'_>, columns: &mut Columns) -> Result<(), String> {
        let root = match &self.root {
            Step::Union(branches) => input.choice(branches)?,
            root => root,
        };
        let Step::Record(fields) = root else {
            return Err("the value is no record".to_owned());
        };
        record(fields, input, &mut columns.columns)?;
        columns.end_row();
        Ok(())
    }

    /// Appends a record. The caller takes back what an error leaves.
    pub(super) fn read(&self, message: &[u8], columns: &mut Columns) -> Result<(), String> {
        let mut input = Input::new(message);
        let root = match &self.root {
            Step::Union(branches) => input.choice(branches)?,
            root => root,
        };
        match root {
            Step::Record(fields) => record(fields, &mut input, &mut columns.columns)?,
            Step::Simple(Type::Null, _) => return Ok(()),
            _ => {
                return Err(
                    "the message holds no record, and only a record has fields for columns".to_owned(),
                );
            }
        }
        columns.end_row();
        if !input.rest.is_empty() {
            let example = || {
                format!(
                    "{} bytes; the writer may have had another schema",
                    input.rest.len()
                )
            };
            columns.warning("messages with bytes behind their Avro record", example);
        }
        if let Some(misnamed) = &self.misnamed {
            columns.warning("rows whose Avro fields have other names than the columns", || {
                misnamed.clone()
            });
        }
        Ok(())
    }
}

struct Resolver<'d> {
    declared: Option<&'d Arc<Types>>,
    steps: usize,
    misnamed: Option<String>,
    may_assume: bool,
}

impl Resolver<'_> {
    fn step(
        &mut self,
        writer: &Arc<Types>,
        id: TypeId,
        declared: Option<TypeId>,
        column: &DataType,
        unread: &[usize],
    ) -> Result<Step, String> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err("its unions fit the columns in too many ways".to_owned());
        }
        let (declared_fields, declared_member) = match self
            .declared
            .zip(declared)
            .map(|(types, id)| &types[types.without_null(id)])
        {
            Some(Type::Record(fields)) => (&fields[..], None),
            Some(Type::Array(member) | Type::Map(member)) => (&[][..], Some(*member)),
            _ => (&[][..], None),
        };
        if let Some(step) = ConnectStep::new(writer, id, column) {
            self.may_assume |= step.may_assume(column);
            return Ok(Step::Connect(step));
        }
        Ok(match (&writer[id], column, inner_fields(column)) {
            (Type::Union(branches), ..) => {
                let steps = branches
                    .iter()
                    .map(|branch| self.step(writer, *branch, declared, column, unread));
                Step::Union(steps.collect::<Result<_, _>>()?)
            }
            (Type::Record(fields), DataType::Struct(_), columns) => {
                Step::Record(self.fields(writer, fields, declared_fields, columns, unread)?)
            }
            (Type::Array(member), DataType::List(_), [element]) => Step::Members(vec![self.step(
                writer,
                *member,
                declared_member,
                element.data_type(),
                &[],
            )?]),
            (Type::Map(member), DataType::Map(..), [_, value]) => Step::Members(vec![
                Step::Simple(Type::String, "string".to_owned()),
                self.step(writer, *member, declared_member, value.data_type(), &[])?,
            ]),
            (other, ..) => Step::Simple(other.clone(), writer.name(id).to_owned()),
        })
    }

    fn fields(
        &mut self,
        writer: &Arc<Types>,
        written: &[RecordField],
        declared: &[RecordField],
        columns: &[FieldRef],
        unread: &[usize],
    ) -> Result<Vec<FieldStep>, String> {
        let mut steps: Vec<_> = written
            .iter()
            .map(|field| FieldStep::Skip(writer.clone(), field.ty))
            .collect();
        self.steps += steps.len();
        let place_of = |name: &String| written.iter().position(|field| field.name == *name);
        let is_column = |name: &String| columns.iter().any(|column| column.name() == name);
        let none_fits = !written.iter().any(|field| is_column(&field.name));
        for (index, column) in columns
            .iter()
            .enumerate()
            .filter(|(index, _)| !unread.contains(index))
        {
            let (name, ty) = (column.name(), column.data_type());
            let own = declared.iter().find(|field| field.name == *name);
            let aliases = own
                .iter()
                .flat_map(|own| &own.aliases)
                .filter(|alias| !is_column(alias));
            let mut places = [name].into_iter().chain(aliases).filter_map(place_of);
            if let Some(place) = places.find(|place| matches!(steps[*place], FieldStep::Skip(..))) {
                let step = self.step(writer, written[place].ty, own.map(|own| own.ty), ty, &[])?;
                steps[place] = FieldStep::Read(index, step);
            } else if let (Some(types), Some(own)) = (self.declared, own)
                && let Some(default) = own.default.as_ref().filter(|default| !default.is_null())
            {
                let bytes = to_binary(types, own.ty, default.to_string().as_bytes(), Unions::FirstBranch);
                let bytes = bytes.map_err(|reason| format!("the default of '{name}': {reason}"))?;
                steps.push(FieldStep::Default(
                    index,
                    self.step(types, own.ty, None, ty, &[])?,
                    bytes,
                ));
            } else {
                let similar = written.iter().find(|field| like(&field.name, name));
                if let Some(other) = similar.or(written.first().filter(|_| none_fits)) {
                    self.misnamed.get_or_insert(format!(
                        "'{name}' is NULL; the record has '{}'. Names count to the letter",
                        other.name
                    ));
                }
                steps.push(FieldStep::Missing(index));
            }
        }
        Ok(steps)
    }
}

fn record(steps: &[FieldStep], input: &mut Input<'_>, columns: &mut [Column]) -> Result<(), String> {
    for step in steps {
        match step {
            FieldStep::Read(index, step) => value(step, input, &mut columns[*index])?,
            FieldStep::Skip(types, id) => input.skip(types, *id, 0)?,
            FieldStep::Default(index, step, bytes) => {
                value(step, &mut Input::new(bytes), &mut columns[*index])?
            }
            FieldStep::Missing(index) => {
                let column = &mut columns[*index];
                column.null().map_err(|_| {
                    format!(
                        "column '{}' is NOT NULL, and the record has no such field",
                        column.name
                    )
                })?;
            }
        }
    }
    Ok(())
}

fn value(step: &Step, input: &mut Input<'_>, column: &mut Column) -> Result<(), String> {
    let broken = |why| format!("column '{}': {why}", column.name);
    let step = match step {
        Step::Union(branches) => input.choice(branches).map_err(broken)?,
        step => step,
    };
    match (step, &mut column.values) {
        (Step::Record(fields), Values::Nested(nested)) => {
            record(fields, input, &mut nested.columns)?;
            nested.end_value();
        }
        (Step::Members(steps), Values::Nested(nested)) => {
            while let count @ 1.. = input.block().map_err(broken)? {
                for _ in 0..count {
                    for (step, inner) in steps.iter().zip(&mut nested.columns) {
                        value(step, input, inner)?;
                    }
                }
            }
            nested.end_value();
        }
        (Step::Simple(Type::Null, _), _) => column.null()?,
        (Step::Connect(step), _) => step.read(input, column)?,
        (Step::Simple(Type::String | Type::Bytes(None, Logical::Plain), _), Values::Text(_)) => {
            let text = input.bytes(None).map_err(broken)?;
            column.text(text, Separator::Any)?;
        }
        (Step::Simple(ty, name), values) => {
            if simple(ty, input, values).map_err(broken)?.is_none() {
                return Err(misfit(column, ty, name));
            }
        }
        _ => return Err(broken("the schema was resolved for another table")),
    }
    Ok(())
}

/// Appends a value; `None` if it does not fit the column.
#[inline]
fn simple(ty: &Type, input: &mut Input<'_>, values: &mut Values) -> Result<Option<()>, &'static str> {
    match (ty, values) {
        (Type::Int(logical) | Type::Long(logical), values) => {
            return Ok(whole(input.long()?, *logical, values));
        }
        (Type::Boolean, Values::Bool(values)) => values.push(input.boolean()?),
        (Type::Float, Values::F32(values)) => values.push(f32::from_le_bytes(input.fixed()?)),
        (Type::Float, Values::F64(values)) => values.push(f32::from_le_bytes(input.fixed()?).into()),
        (Type::Double, Values::F64(values)) => values.push(f64::from_le_bytes(input.fixed()?)),
        (Type::Enum(symbols), Values::Text(texts)) => texts.push(input.choice(symbols)?.as_bytes()),
        (Type::String, Values::Bytes(values)) => values.push(input.bytes(None)?),
        (Type::Bytes(size, _), Values::Bytes(values)) => values.push(input.bytes(*size)?),
        (Type::Bytes(size, logical), Values::Decimal(values, precision, scale)) => {
            let number = decimal(input.bytes(*size)?, *logical, *precision, *scale);
            return Ok(number.map(|number| values.push(number)));
        }
        _ => return Ok(None),
    }
    Ok(Some(()))
}

/// As in Flink, a plain number counts days or milliseconds where the column is a date or a time.
#[inline]
fn whole(number: i64, logical: Logical, values: &mut Values) -> Option<()> {
    let from = match logical {
        Logical::Time(unit) | Logical::Timestamp(unit) => unit,
        _ => TimeUnit::Millisecond,
    };
    let of_day = |unit| {
        time::convert(number, from, unit).filter(|_| (0..86_400).contains(&time::from_unit(number, from).0))
    };
    match (values, logical) {
        (Values::I64(values), _) => values.push(number),
        (Values::I32(values), _) | (Values::Date(values), Logical::Plain | Logical::Date) => {
            values.push(number.try_into().ok()?)
        }
        (Values::I16(values), _) => values.push(number.try_into().ok()?),
        (Values::I8(values), _) => values.push(number.try_into().ok()?),
        (Values::F32(values), _) => values.push(number as f32),
        (Values::F64(values), _) => values.push(number as f64),
        (Values::Time32(values, unit), Logical::Plain | Logical::Time(_)) => {
            values.push(of_day(*unit)?.try_into().ok()?)
        }
        (Values::Time64(values, unit), Logical::Plain | Logical::Time(_)) => values.push(of_day(*unit)?),
        (Values::Timestamp(values, unit, _), Logical::Timestamp(_)) => {
            values.push(time::convert(number, from, *unit)?)
        }
        (Values::Timestamp(values, unit, _), Logical::Plain) if SQL_MILLIS.contains(&number) => {
            values.push(time::convert(number, from, *unit)?)
        }
        (values, Logical::Plain) => return put_tiny_boolean(values, number),
        _ => return None,
    }
    Some(())
}

/// A big-endian two's complement in a column's scale, if no digit is lost. Plain bytes are taken to have that scale.
fn decimal(bytes: &[u8], logical: Logical, precision: u8, scale: u32) -> Option<i128> {
    let sign = -i128::from(*bytes.first()? >> 7);
    let number = bytes.iter().try_fold(sign, |number, byte| {
        Some(number.checked_mul(256)? | i128::from(*byte))
    })?;
    let written = match logical {
        Logical::Decimal { scale, .. } => u32::try_from(scale).ok()?,
        _ => scale,
    };
    let factor = 10i128.checked_pow(scale.abs_diff(written))?;
    let number = match scale >= written {
        true => number.checked_mul(factor)?,
        false => (number % factor == 0).then_some(number / factor)?,
    };
    (number.unsigned_abs() < 10u128.checked_pow(precision.into())?).then_some(number)
}

#[cold]
fn misfit(column: &Column, ty: &Type, name: &str) -> String {
    let fitting = match ty {
        Type::Record(_) => "ROW".to_owned(),
        Type::Array(_) => "ARRAY".to_owned(),
        Type::Map(_) => "MAP".to_owned(),
        Type::Bytes(_, Logical::Plain) => "BYTES".to_owned(),
        Type::Bytes(_, Logical::Decimal { precision, scale }) => {
            format!("DECIMAL({}, {})", precision.min(&38), scale.min(&38))
        }
        simple => sql_name(&super::shape::arrow_type(simple).unwrap_or(DataType::Utf8)),
    };
    let (column, declared) = (&column.name, sql_name(column.data_type()));
    match declared == fitting {
        true => format!("column '{column}': the value is beyond the range of {declared}"),
        false => format!(
            "column '{column}': a value of Avro's type {name} does not fit {declared}; declare the column {fitting}"
        ),
    }
}
