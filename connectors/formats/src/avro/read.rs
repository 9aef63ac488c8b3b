//! Avro records into a table's columns. A writer's schema is resolved once, by names, into steps that each message follows.
//! Pure.
//!
//! arrow-avro's decoder is not suitable for messages: it keeps part of a failed record, it reports an invalid value only for
//! a whole batch, and it ends a batch whenever the schema changes.

use super::connect::ConnectStep;
use super::input::AvroInput;
use super::json::{Unions, to_binary};
use super::schema::{AvroSchema, Logical, RecordField, Type, TypeId};
use crate::builder::batch::RowBatchBuilder;
use crate::builder::column::{ColumnBuilder, ColumnValues, sql_name};
use crate::builder::nested::inner_fields;
use crate::cdc::connect::{Assumption, put_tiny_boolean};
use crate::error::{AvroInputError, DecodeError, SchemaError};
use crate::json::names::are_similar;
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use holdfast_dataflow::text::{Leniency, time};
use std::sync::Arc;

/// Steps for one schema. Unions of records that contain themselves multiply with each level of the table.
const STEPS_MAX: usize = 1_000_000;

/// The years 0001 to 9999, with a day to spare for time zones. A plain `long` beyond them counts another unit.
pub(crate) const SQL_MILLIS: std::ops::Range<i64> = -62_135_856_000_000..253_402_387_200_000;

/// How one value gets into its column.
enum ReadStep {
    /// The type and its name. Avro fails on a type that does not fit only when a value has it.
    Simple(Type, String),
    Connect(ConnectStep),
    /// An integer into a floating-point column, by Avro's rules of promotion.
    Promoted {
        /// Its union has a floating-point branch, so no column type holds all values, and the table has not asked for rounding.
        must_be_exact: bool,
    },
    Union(Vec<ReadStep>),
    Record(Vec<FieldStep>),
    /// An array's element, or a map's key and value.
    Members(Vec<ReadStep>),
}

/// Columns are identified by their indexes.
enum FieldStep {
    Read(usize, ReadStep),
    Skip(Arc<AvroSchema>, TypeId),
    Missing(usize),
    /// The value is read from these bytes.
    Default(usize, ReadStep, Vec<u8>),
}

/// Reads the records of one writer's schema.
pub(super) struct RecordReader {
    root: ReadStep,
    /// A column that is NULL for what looks like a mistake in its name.
    misnamed: Option<String>,
    /// Some value is read by an assumption, which the caller reports.
    pub may_assume: bool,
}

impl RecordReader {
    /// `declared` is the table's own Avro schema, if it has one. It gives aliases and defaults.
    pub(super) fn new(
        writer: &Arc<AvroSchema>,
        declared: Option<&Arc<AvroSchema>>,
        table: &Schema,
        unread: &[usize],
    ) -> Result<Self, SchemaError> {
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
    pub(super) fn read_next(
        &self,
        input: &mut AvroInput<'_>,
        columns: &mut RowBatchBuilder,
    ) -> Result<(), DecodeError> {
        let root = match &self.root {
            ReadStep::Union(branches) => input.choice(branches)?,
            root => root,
        };
        let ReadStep::Record(fields) = root else {
            return Err(DecodeError::InvalidValue("the value is not a record".to_owned()));
        };
        record(fields, input, &mut columns.columns)?;
        if self.may_assume {
            columns.report_assumptions();
        }
        columns.end_row();
        Ok(())
    }

    /// Appends a record. The caller rolls back what an error leaves.
    pub(super) fn read(&self, message: &[u8], columns: &mut RowBatchBuilder) -> Result<(), DecodeError> {
        let mut input = AvroInput::new(message);
        let root = match &self.root {
            ReadStep::Union(branches) => input.choice(branches)?,
            root => root,
        };
        match root {
            ReadStep::Record(fields) => record(fields, &mut input, &mut columns.columns)?,
            ReadStep::Simple(Type::Null, _) => return Ok(()),
            _ => {
                return Err(DecodeError::InvalidValue(
                    "the message is not an Avro record, so it has no fields to map to columns".to_owned(),
                ));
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
            columns.warning("messages with trailing bytes after the Avro record", example);
        }
        if let Some(misnamed) = &self.misnamed {
            columns.warning("rows whose Avro field names do not match the columns", || {
                misnamed.clone()
            });
        }
        Ok(())
    }
}

struct Resolver<'d> {
    declared: Option<&'d Arc<AvroSchema>>,
    steps: usize,
    misnamed: Option<String>,
    may_assume: bool,
}

impl Resolver<'_> {
    fn step(
        &mut self,
        writer: &Arc<AvroSchema>,
        id: TypeId,
        declared: Option<TypeId>,
        column: &DataType,
        unread: &[usize],
    ) -> Result<ReadStep, SchemaError> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(SchemaError::Unsupported(
                "the schema is too complex: its unions match the columns in too many ways".to_owned(),
            ));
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
            return Ok(ReadStep::Connect(step));
        }
        Ok(match (&writer[id], column, inner_fields(column)) {
            (Type::Union(branches), ..) => {
                let steps = branches
                    .iter()
                    .map(|branch| self.step(writer, *branch, declared, column, unread));
                let mut steps: Vec<ReadStep> = steps.collect::<Result<_, _>>()?;
                let has_floats = branches
                    .iter()
                    .any(|branch| matches!(writer[*branch], Type::Float | Type::Double));
                for step in &mut steps {
                    if let ReadStep::Promoted { must_be_exact } = step {
                        *must_be_exact = has_floats;
                    }
                }
                ReadStep::Union(steps)
            }
            (Type::Record(fields), DataType::Struct(_), columns) => {
                ReadStep::Record(self.fields(writer, fields, declared_fields, columns, unread)?)
            }
            (Type::Array(member), DataType::List(_), [element]) => ReadStep::Members(vec![self.step(
                writer,
                *member,
                declared_member,
                element.data_type(),
                &[],
            )?]),
            (Type::Map(member), DataType::Map(..), [_, value]) => ReadStep::Members(vec![
                ReadStep::Simple(Type::String, "string".to_owned()),
                self.step(writer, *member, declared_member, value.data_type(), &[])?,
            ]),
            (Type::Int(_) | Type::Long(_), DataType::Float32 | DataType::Float64, _) => {
                self.may_assume = true;
                ReadStep::Promoted { must_be_exact: false }
            }
            (other, ..) => ReadStep::Simple(other.clone(), writer.name(id).to_owned()),
        })
    }

    fn fields(
        &mut self,
        writer: &Arc<AvroSchema>,
        written: &[RecordField],
        declared: &[RecordField],
        columns: &[FieldRef],
        unread: &[usize],
    ) -> Result<Vec<FieldStep>, SchemaError> {
        let mut steps: Vec<_> = written
            .iter()
            .map(|field| FieldStep::Skip(writer.clone(), field.ty))
            .collect();
        self.steps += steps.len();
        let position_of = |name: &String| written.iter().position(|field| field.name == *name);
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
            let mut positions = [name].into_iter().chain(aliases).filter_map(position_of);
            if let Some(position) = positions.find(|position| matches!(steps[*position], FieldStep::Skip(..)))
            {
                let step = self.step(writer, written[position].ty, own.map(|own| own.ty), ty, &[])?;
                steps[position] = FieldStep::Read(index, step);
            } else if let (Some(types), Some(own)) = (self.declared, own)
                && let Some(default) = own.default.as_ref().filter(|default| !default.is_null())
            {
                let bytes = to_binary(types, own.ty, default.to_string().as_bytes(), Unions::FirstBranch);
                let bytes = bytes.map_err(|source| SchemaError::InvalidDefault {
                    field: name.clone(),
                    source,
                })?;
                steps.push(FieldStep::Default(
                    index,
                    self.step(types, own.ty, None, ty, &[])?,
                    bytes,
                ));
            } else {
                let similar = written.iter().find(|field| are_similar(&field.name, name));
                if let Some(other) = similar.or(written.first().filter(|_| none_fits)) {
                    self.misnamed.get_or_insert(format!(
                        "'{name}' is NULL; the record has '{}'. Names must match exactly",
                        other.name
                    ));
                }
                steps.push(FieldStep::Missing(index));
            }
        }
        Ok(steps)
    }
}

fn record(
    steps: &[FieldStep],
    input: &mut AvroInput<'_>,
    columns: &mut [ColumnBuilder],
) -> Result<(), DecodeError> {
    for step in steps {
        match step {
            FieldStep::Read(index, step) => value(step, input, &mut columns[*index])?,
            FieldStep::Skip(types, id) => input.skip(types, *id, 0)?,
            FieldStep::Default(index, step, bytes) => {
                value(step, &mut AvroInput::new(bytes), &mut columns[*index])?
            }
            FieldStep::Missing(index) => {
                let column = &mut columns[*index];
                column.null().map_err(|_| {
                    DecodeError::MissingValue(format!(
                        "column '{}' is NOT NULL, but the record has no such field",
                        column.name
                    ))
                })?;
            }
        }
    }
    Ok(())
}

fn value(step: &ReadStep, input: &mut AvroInput<'_>, column: &mut ColumnBuilder) -> Result<(), DecodeError> {
    let broken = |error: AvroInputError| error.in_column(&column.name);
    let step = match step {
        ReadStep::Union(branches) => input.choice(branches).map_err(broken)?,
        step => step,
    };
    match (step, &mut column.values) {
        (ReadStep::Record(fields), ColumnValues::Nested(nested)) => {
            record(fields, input, &mut nested.columns)?;
            nested.end_value();
        }
        (ReadStep::Members(steps), ColumnValues::Nested(nested)) => {
            while let count @ 1.. = input.block().map_err(broken)? {
                for _ in 0..count {
                    for (step, inner) in steps.iter().zip(&mut nested.columns) {
                        value(step, input, inner)?;
                    }
                }
            }
            nested.end_value();
        }
        (ReadStep::Promoted { must_be_exact }, ColumnValues::F32(values)) => {
            let number = input.long().map_err(broken)?;
            values.push(number as f32);
            check_promotion(number, f64::from(number as f32), *must_be_exact, column)?;
        }
        (ReadStep::Promoted { must_be_exact }, ColumnValues::F64(values)) => {
            let number = input.long().map_err(broken)?;
            values.push(number as f64);
            check_promotion(number, number as f64, *must_be_exact, column)?;
        }
        (ReadStep::Simple(Type::Null, _), _) => column.null()?,
        (ReadStep::Connect(step), _) => step.read(input, column)?,
        (ReadStep::Simple(Type::String | Type::Bytes(None, Logical::Plain), _), ColumnValues::Text(_)) => {
            let text = input.bytes(None).map_err(broken)?;
            column.text(text, Leniency::Csv)?;
        }
        (ReadStep::Simple(ty, name), values) => {
            if simple(ty, input, values).map_err(broken)?.is_none() {
                return Err(incompatible(column, ty, name));
            }
        }
        _ => {
            return Err(DecodeError::InvalidValue(format!(
                "column '{}': the schema was resolved for another table",
                column.name
            )));
        }
    }
    Ok(())
}

fn check_promotion(
    number: i64,
    promoted: f64,
    must_be_exact: bool,
    column: &mut ColumnBuilder,
) -> Result<(), DecodeError> {
    if promoted as i128 == i128::from(number) {
        return Ok(());
    }
    if must_be_exact {
        return Err(DecodeError::InvalidValue(format!(
            "column '{}': the integer {number} of a union with floating-point numbers would be rounded; write the field with one \
             numeric type",
            column.name
        )));
    }
    column.encoding.assumption = Some(Assumption::RoundedInteger);
    Ok(())
}

/// Appends a value; `None` if it does not fit the column.
#[inline]
fn simple(
    ty: &Type,
    input: &mut AvroInput<'_>,
    values: &mut ColumnValues,
) -> Result<Option<()>, AvroInputError> {
    match (ty, values) {
        (Type::Int(logical) | Type::Long(logical), values) => {
            return Ok(whole(input.long()?, *logical, values));
        }
        (Type::Boolean, ColumnValues::Bool(values)) => values.push(input.boolean()?),
        (Type::Float, ColumnValues::F32(values)) => values.push(f32::from_le_bytes(input.fixed()?)),
        (Type::Float, ColumnValues::F64(values)) => values.push(f32::from_le_bytes(input.fixed()?).into()),
        (Type::Double, ColumnValues::F64(values)) => values.push(f64::from_le_bytes(input.fixed()?)),
        (Type::Enum(symbols), ColumnValues::Text(texts)) => texts.push(input.choice(symbols)?.as_bytes()),
        (Type::String, ColumnValues::Bytes(values)) => values.push(input.bytes(None)?),
        (Type::Bytes(size, _), ColumnValues::Bytes(values)) => values.push(input.bytes(*size)?),
        (Type::Bytes(size, logical), ColumnValues::Decimal(values, precision, scale)) => {
            let number = decimal(input.bytes(*size)?, *logical, *precision, *scale);
            return Ok(number.map(|number| values.push(number)));
        }
        _ => return Ok(None),
    }
    Ok(Some(()))
}

/// As in Flink, a plain number counts days or milliseconds where the column is a date or a time.
#[inline]
fn whole(number: i64, logical: Logical, values: &mut ColumnValues) -> Option<()> {
    let from = match logical {
        Logical::Time(unit) | Logical::Timestamp(unit) => unit,
        _ => TimeUnit::Millisecond,
    };
    let of_day = |unit| {
        time::convert(number, from, unit).filter(|_| (0..86_400).contains(&time::from_unit(number, from).0))
    };
    match (values, logical) {
        (ColumnValues::I64(values), _) => values.push(number),
        (ColumnValues::I32(values), _) | (ColumnValues::Date(values), Logical::Plain | Logical::Date) => {
            values.push(number.try_into().ok()?)
        }
        (ColumnValues::I16(values), _) => values.push(number.try_into().ok()?),
        (ColumnValues::I8(values), _) => values.push(number.try_into().ok()?),
        (ColumnValues::Time32(values, unit), Logical::Plain | Logical::Time(_)) => {
            values.push(of_day(*unit)?.try_into().ok()?)
        }
        (ColumnValues::Time64(values, unit), Logical::Plain | Logical::Time(_)) => {
            values.push(of_day(*unit)?)
        }
        (ColumnValues::Timestamp(values, unit, _), Logical::Timestamp(_)) => {
            values.push(time::convert(number, from, *unit)?)
        }
        (ColumnValues::Timestamp(values, unit, _), Logical::Plain) if SQL_MILLIS.contains(&number) => {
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
fn incompatible(column: &ColumnBuilder, ty: &Type, name: &str) -> DecodeError {
    let fitting = match ty {
        Type::Record(_) => "ROW".to_owned(),
        Type::Array(_) => "ARRAY".to_owned(),
        Type::Map(_) => "MAP".to_owned(),
        Type::Bytes(_, Logical::Plain) => "BYTES".to_owned(),
        Type::Bytes(_, Logical::Decimal { precision, scale }) => {
            format!("DECIMAL({}, {})", precision.min(&38), scale.min(&38))
        }
        simple => sql_name(&super::writer_schema::arrow_type(simple).unwrap_or(DataType::Utf8)),
    };
    let (column, declared) = (&column.name, sql_name(column.data_type()));
    DecodeError::InvalidValue(match declared == fitting {
        true => format!("column '{column}': the value is out of range for {declared}"),
        false => format!(
            "column '{column}': a value of Avro's type {name} does not fit {declared}; declare the column {fitting}"
        ),
    })
}
