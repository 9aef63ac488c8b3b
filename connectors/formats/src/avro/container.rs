//! Decodes the records of Avro container files, in the types that the file has. Pure.
//!
//! The table's columns only select what is decoded; [`conform`] converts it, by the same rules as for Parquet. Fields that
//! the table does not name are skipped, whatever their type.

use super::connect::ConnectStep;
use super::input::AvroInput;
use super::read::RecordReader;
use super::schema::{AvroSchema, Logical, RecordField, Type, TypeId};
use super::writer_schema::arrow_type;
use crate::builder::batch::RowBatchBuilder;
use crate::builder::nested::inner_fields;
use crate::conform::{conform, find_name};
use crate::error::{DecodeError, FileError};
use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, Fields, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::nested;
use std::collections::BTreeSet;
use std::mem::discriminant;
use std::sync::Arc;

/// Nesting and size of a type that no column bounds. Only a record that contains itself gets there.
const DEPTH_MAX: usize = 64;
const TYPES_MAX: usize = 1_000_000;

/// Why the record at the start of some bytes was not decoded.
pub(crate) enum RecordError {
    /// It has `length` bytes, and a value that its column cannot hold.
    Unreadable { length: usize, reason: DecodeError },
    /// The record is truncated or malformed.
    Incomplete,
}

/// Decodes the records of one file.
pub(crate) struct ContainerDecoder {
    types: Arc<AvroSchema>,
    reader: RecordReader,
    columns: RowBatchBuilder,
    /// The file's fields. Those that are not decoded have the type `Null`.
    fields: Fields,
    /// The schema of the batches, if [`RowBatchBuilder`] holds some of its types as bytes.
    retyped: Option<SchemaRef>,
}

impl ContainerDecoder {
    /// For the `columns` of a table; without them for all fields.
    pub(crate) fn new(schema: &str, columns: Option<&Schema>) -> Result<Self, FileError> {
        let types = AvroSchema::parse(&[schema]).map_err(FileError::InvalidSchema)?;
        let mut mapper = TypeMapper {
            types: &types,
            mapped: 0,
        };
        let roots = mapper.branches(&[types.root]);
        let records = records_among(&types, &roots).filter(|_| roots.len() == branch_count(&types));
        let records = records.ok_or_else(||
            FileError::Unsupported("its values are not Avro records, so they have no fields to map to columns: write each value as a \
                 field of a record".to_owned()),
        )?;
        let fields = mapper.fields(&records, columns.map(Schema::fields), "", 0)?;
        let decoded = Arc::new(Schema::new(selected(&fields, &as_decoded)));
        let typed = Arc::new(Schema::new(selected(&fields, &DataType::clone)));
        Ok(Self {
            reader: RecordReader::new(&types, None, &decoded, &[]).map_err(FileError::InvalidSchema)?,
            columns: RowBatchBuilder::new(&decoded, &[], false),
            retyped: (typed != decoded).then_some(typed),
            fields,
            types,
        })
    }

    /// The file's fields, with the types of those that are decoded.
    pub(crate) fn fields(&self) -> &Fields {
        &self.fields
    }

    /// Appends the record that `bytes` start with, and returns its length.
    #[inline]
    pub(crate) fn decode(&mut self, bytes: &[u8]) -> Result<usize, RecordError> {
        let mut input = AvroInput::new(bytes);
        let rows = self.columns.rows();
        match self.reader.read_next(&mut input, &mut self.columns) {
            Ok(()) => Ok(bytes.len() - input.rest.len()),
            Err(reason) => {
                self.columns.truncate(rows);
                let length = self.skip(bytes)?;
                Err(RecordError::Unreadable { length, reason })
            }
        }
    }

    /// The length of the record that `bytes` start with.
    pub(crate) fn skip(&self, bytes: &[u8]) -> Result<usize, RecordError> {
        let mut input = AvroInput::new(bytes);
        let skipped = input.skip(&self.types, self.types.root, 0);
        skipped.map_err(|_| RecordError::Incomplete)?;
        Ok(bytes.len() - input.rest.len())
    }

    /// Records since the last [`Self::flush`].
    pub(crate) fn rows(&self) -> usize {
        self.columns.rows()
    }

    /// The warnings since the last call.
    pub(crate) fn take_warnings(&mut self) -> Vec<crate::DecodeWarning> {
        self.columns.take_warnings()
    }

    /// Takes the decoded records.
    pub(crate) fn flush(&mut self) -> Result<RecordBatch, FileError> {
        let (rows, _) = self.columns.try_finish()?;
        match &self.retyped {
            Some(schema) => Ok(conform(&rows, schema)?),
            None => Ok(rows),
        }
    }
}

fn branch_count(types: &AvroSchema) -> usize {
    match &types[types.root] {
        Type::Union(branches) => branches.len(),
        _ => 1,
    }
}

/// The fields of each type, if all are records.
fn records_among<'t>(types: &'t AvroSchema, ids: &[TypeId]) -> Option<Vec<&'t [RecordField]>> {
    let fields = |id: &TypeId| match &types[*id] {
        Type::Record(fields) => Some(&fields[..]),
        _ => None,
    };
    ids.iter().map(fields).collect()
}

/// Maps Avro types to Arrow types. The branches of a union become one type that holds them all.
struct TypeMapper<'t> {
    types: &'t AvroSchema,
    mapped: usize,
}

impl TypeMapper<'_> {
    /// The types that a value other than NULL can have.
    fn branches(&self, ids: &[TypeId]) -> Vec<TypeId> {
        let all = ids.iter().flat_map(|id| match &self.types[*id] {
            Type::Union(branches) => &branches[..],
            _ => std::slice::from_ref(id),
        });
        let values = all.copied().filter(|id| !matches!(self.types[*id], Type::Null));
        values.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn fields(
        &mut self,
        records: &[&[RecordField]],
        declared: Option<&Fields>,
        prefix: &str,
        depth: usize,
    ) -> Result<Fields, FileError> {
        let all = || records.iter().copied().flatten();
        let mut seen = BTreeSet::new();
        let names = all().map(|field| field.name.as_str());
        let names: Vec<&str> = names.filter(|name| seen.insert(*name)).collect();
        let mut columns = vec![None; names.len()];
        for column in declared.into_iter().flatten() {
            if let Some(index) = find_name(names.iter().copied(), column.name()) {
                columns[index].get_or_insert(column.data_type());
            }
        }
        let mut fields = Vec::with_capacity(names.len());
        for (name, column) in names.into_iter().zip(columns) {
            let data_type = if declared.is_some() && column.is_none() {
                DataType::Null
            } else {
                let ids = all().filter(|field| field.name == name).map(|field| field.ty);
                let ids: Vec<TypeId> = ids.collect();
                self.data_type(&ids, column, &format!("{prefix}{name}"), depth + 1)?
            };
            fields.push(Field::new(name, data_type, true));
        }
        Ok(fields.into())
    }

    fn data_type(
        &mut self,
        ids: &[TypeId],
        declared: Option<&DataType>,
        path: &str,
        depth: usize,
    ) -> Result<DataType, FileError> {
        self.mapped += 1;
        if declared.is_none() && (depth > DEPTH_MAX || self.mapped > TYPES_MAX) {
            let column = path.split(['.', '[']).next().unwrap_or(path);
            return Err(FileError::Unsupported(format!(
                "column '{column}' has a recursive record type: declare it as a ROW with as many levels as you \
                 need, or leave the column out of the table"
            )));
        }
        let (types, branches) = (self.types, self.branches(ids));
        if branches.is_empty() {
            return Ok(declared.cloned().unwrap_or(DataType::Utf8));
        }
        // Kafka Connect writes the unit of Debezium's times into `connect.name`, which the record reader knows.
        if let (Some(declared), [id]) = (declared, &branches[..])
            && matches!(
                ConnectStep::new(types, *id, declared),
                Some(ConnectStep::Count(_))
            )
        {
            return Ok(declared.clone());
        }
        if let Some(records) = records_among(types, &branches) {
            let declared = match declared {
                Some(DataType::Struct(fields)) => Some(fields),
                _ => None,
            };
            let fields = self.fields(&records, declared, &format!("{path}."), depth)?;
            return Ok(DataType::Struct(fields));
        }
        let first = &types[branches[0]];
        let members = branches.iter().map(|id| match &types[*id] {
            other if discriminant(other) != discriminant(first) => None,
            Type::Array(member) | Type::Map(member) => Some(*member),
            _ => None,
        });
        if let Some(members) = members.collect::<Option<Vec<_>>>() {
            let declared = declared.filter(|declared| {
                matches!(
                    (first, declared),
                    (Type::Array(_), DataType::List(_)) | (Type::Map(_), DataType::Map(..))
                )
            });
            let declared = declared.and_then(|declared| inner_fields(declared).last());
            let declared = declared.map(|member| member.data_type());
            let member = self.data_type(&members, declared, &format!("{path}[]"), depth + 1)?;
            return Ok(match first {
                Type::Array(_) => nested::array(member),
                _ => nested::map(DataType::Utf8, member),
            });
        }
        let simple = branches.iter().map(|id| simple_type(&types[*id], declared));
        let simple: Option<Vec<DataType>> = simple.collect();
        simple
            .and_then(|simple| common_type(&simple, declared))
            .ok_or_else(|| {
                let names: Vec<&str> = branches.iter().map(|id| types.name(*id)).collect();
                FileError::Unsupported(format!(
                    "column '{path}' is a union of {}, and no SQL type holds all of them: leave the column out of the table",
                    names.join(" and ")
                ))
            })
    }
}

fn simple_type(ty: &Type, declared: Option<&DataType>) -> Option<DataType> {
    match *ty {
        Type::String if declared == Some(&DataType::Binary) => Some(DataType::Binary),
        Type::Enum(_) => Some(DataType::Utf8),
        Type::Bytes(_, Logical::Decimal { precision, scale }) if precision > DECIMAL128_MAX_PRECISION => {
            Some(DataType::Decimal256(precision, scale))
        }
        // The specification has an invalid logical type ignored.
        Type::Bytes(_, Logical::Decimal { precision, scale })
            if precision == 0 || scale.unsigned_abs() > precision =>
        {
            Some(DataType::Binary)
        }
        Type::Bytes(_, Logical::Decimal { .. }) | Type::Bytes(Some(16), _) => arrow_type(ty),
        Type::Bytes(..) => Some(DataType::Binary),
        _ => arrow_type(ty),
    }
}

/// The type that holds the values of all `branches`, by Avro's rules of promotion.
fn common_type(branches: &[DataType], declared: Option<&DataType>) -> Option<DataType> {
    use DataType as D;
    let all = |test: fn(&DataType) -> bool| branches.iter().all(test);
    let first = branches.first()?;
    if branches.iter().all(|branch| branch == first) {
        Some(first.clone())
    } else if all(D::is_integer) {
        Some(D::Int64)
    } else if all(|branch| branch.is_integer() || branch.is_floating()) {
        Some(D::Float64)
    } else if all(|branch| matches!(branch, D::Utf8 | D::Binary | D::FixedSizeBinary(_))) {
        Some(D::Binary)
    } else {
        // Times in several units, or decimals of several scales.
        let is_alike = |declared: &&DataType| {
            let fits = |branch: &DataType| match (branch, declared) {
                (D::Time32(_) | D::Time64(_), D::Time32(_) | D::Time64(_)) => true,
                _ => discriminant(branch) == discriminant(*declared),
            };
            branches.iter().all(fits)
        };
        declared.filter(is_alike).cloned()
    }
}

/// The type in which [`RowBatchBuilder`] holds the values of a type that is not nested.
fn as_decoded(data_type: &DataType) -> DataType {
    match data_type {
        DataType::FixedSizeBinary(_) | DataType::Decimal256(..) => DataType::Binary,
        other => other.clone(),
    }
}

/// The fields that are decoded, with `leaf` applied to the types that are not nested.
fn selected(fields: &Fields, leaf: &dyn Fn(&DataType) -> DataType) -> Fields {
    let decoded = fields.iter().filter(|field| !field.data_type().is_null());
    decoded
        .map(|field| Field::new(field.name(), selected_type(field.data_type(), leaf), true))
        .collect()
}

fn selected_type(data_type: &DataType, leaf: &dyn Fn(&DataType) -> DataType) -> DataType {
    let member = |index: usize| selected_type(inner_fields(data_type)[index].data_type(), leaf);
    match data_type {
        DataType::Struct(fields) => match selected(fields, leaf) {
            // A row's length is that of its first field. No Avro field has this name, so it is NULL.
            fields if fields.is_empty() => nested::row([("", DataType::Boolean)]),
            fields => DataType::Struct(fields),
        },
        DataType::List(_) => nested::array(member(0)),
        DataType::Map(..) => nested::map(DataType::Utf8, member(1)),
        other => leaf(other),
    }
}
