//! Converts rows that another program has typed to a table's schema: fields by name, values without loss. Pure.
//!
//! Times are the exception. Digits that are finer than the column's are truncated, as in the text formats.

mod types;
mod values;

use crate::builder::column::sql_name;
use crate::builder::nested::{assemble, inner_fields, inner_paths};
use crate::error::ConversionError;
use arrow::array::{Array, ArrayRef, AsArray, StructArray, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, Field, Fields, SchemaRef};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use types::{declaration, stored_name};

/// `rows` in the schema `table`. A column that they lack is NULL. The error names the column and a declaration that reads
/// it. It depends on the values only if an empty slice of `rows` has none.
pub(crate) fn conform(rows: &RecordBatch, table: &SchemaRef) -> Result<RecordBatch, ConversionError> {
    let given = StructArray::from(rows.clone());
    let columns = table
        .fields()
        .iter()
        .map(|field| member(&given, field.name(), field));
    let columns = columns.collect::<Result<_, _>>();
    let columns = columns.map_err(|incompatible: Incompatibility| ConversionError::Incompatible {
        problem: incompatible.problem,
        remedy: incompatible.remedy,
    })?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(table.clone(), columns, &options).map_err(ConversionError::Arrow)
}

/// A table's column in the type `wanted` of a schema that is written.
pub(crate) fn values(array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, ConversionError> {
    convert(array, wanted).map_err(|incompatible| ConversionError::Incompatible {
        problem: incompatible.problem,
        remedy: "declare the column with the schema's type, and CAST in the query".to_owned(),
    })
}

/// The index of `name` among `names`, in other letter case if there is no exact match.
pub(crate) fn find_name<'n>(names: impl Iterator<Item = &'n str> + Clone, name: &str) -> Option<usize> {
    let folded = |text: &'_ str| text.to_uppercase().to_lowercase();
    let is_alike = |other: &str| match other.is_ascii() && name.is_ascii() {
        true => other.eq_ignore_ascii_case(name),
        false => folded(other) == folded(name),
    };
    let exact = names.clone().position(|other| other == name);
    exact.or_else(|| names.into_iter().position(is_alike))
}

/// [`find_name`] among fields.
pub(crate) fn find_field(fields: &Fields, name: &str) -> Option<usize> {
    find_name(fields.iter().map(|field| field.name().as_str()), name)
}

/// A column, or a field of a `ROW`, that the data lacks.
pub struct MissingField {
    /// Such as `buyer.name`.
    pub path: String,
    /// The names that the data has at that level.
    pub present: Vec<String>,
}

/// The `wanted` columns and their nested fields that `found` lacks, and that are therefore NULL.
pub fn missing_fields(found: &Fields, wanted: &Fields) -> Vec<MissingField> {
    let mut missing = Vec::new();
    for column in wanted {
        collect_missing(found, column.name(), column, &mut missing);
    }
    missing
}

/// `wanted` is named by its path.
fn collect_missing(found: &Fields, name: &str, wanted: &Field, missing: &mut Vec<MissingField>) {
    match find_field(found, name) {
        Some(index) => collect_nested(found[index].data_type(), wanted, missing),
        None => missing.push(MissingField {
            path: wanted.name().clone(),
            present: found.iter().map(|field| field.name().clone()).collect(),
        }),
    }
}

fn collect_nested(found: &DataType, wanted: &Field, missing: &mut Vec<MissingField>) {
    match (found, wanted.data_type()) {
        (DataType::Struct(found), DataType::Struct(fields)) => {
            for (field, path) in fields.iter().zip(inner_paths(wanted)) {
                collect_missing(found, field.name(), &path, missing);
            }
        }
        (DataType::List(_), DataType::List(_)) | (DataType::Map(..), DataType::Map(..)) => {
            for (inner, path) in inner_fields(found).iter().zip(inner_paths(wanted)) {
                collect_nested(inner.data_type(), &path, missing);
            }
        }
        _ => {}
    }
}

/// Why data does not fit a column.
struct Incompatibility {
    problem: String,
    /// For the reader of the data.
    remedy: String,
}

impl Incompatibility {
    /// `verb` goes between the two types' names.
    fn new(from: &DataType, wanted: &Field, subject: &str, verb: &str) -> Self {
        let (name, to) = (wanted.name(), sql_name(wanted.data_type()));
        let remedy = match declaration(from) {
            Some(declaration) => format!("declare it {declaration}, and CAST in the query"),
            None => "no SQL type holds its values: leave the column out of the table".to_owned(),
        };
        Self {
            problem: format!("column '{name}': {subject}{} {verb} {to}", stored_name(from)),
            remedy,
        }
    }

    fn of_type(from: &DataType, wanted: &Field) -> Self {
        Self::new(from, wanted, "", "cannot be converted to")
    }

    fn of_value(from: &DataType, wanted: &Field) -> Self {
        Self::new(from, wanted, "a value of ", "does not fit")
    }

    fn of_digits(from: &DataType, wanted: &Field) -> Self {
        Self::new(from, wanted, "a value of ", "would lose digits as")
    }
}

/// The field `name` of `row`. `wanted` is named by its path.
fn member(row: &StructArray, name: &str, wanted: &Field) -> Result<ArrayRef, Incompatibility> {
    let not_null = |problem: &str| Incompatibility {
        problem: format!(
            "column '{}' is NOT NULL, but the data has {problem}",
            wanted.name()
        ),
        remedy: "declare it without NOT NULL".to_owned(),
    };
    let Some(index) = find_field(row.fields(), name) else {
        return match wanted.is_nullable() {
            true => Ok(new_null_array(wanted.data_type(), row.len())),
            false => Err(not_null("no such field")),
        };
    };
    let array = convert(row.column(index), wanted)?;
    if array.null_count() > 0 && !wanted.is_nullable() {
        return Err(not_null("NULL in it"));
    }
    Ok(array)
}

/// `array` in the type of `wanted`.
fn convert(array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, Incompatibility> {
    use DataType as D;
    let (from, to) = (array.data_type(), wanted.data_type());
    let convert_via = |step: &DataType| {
        let plain = values::cast(array, step).map_err(|_| Incompatibility::of_value(from, wanted))?;
        convert(&plain, wanted)
    };
    match (from, to) {
        (D::Decimal128(..), _) => values::convert(array, wanted),
        _ if from == to => Ok(array.clone()),
        (D::Null, _) => Ok(new_null_array(to, array.len())),
        (D::Dictionary(_, plain), _) => convert_via(plain),
        (
            D::LargeList(element)
            | D::FixedSizeList(element, _)
            | D::ListView(element)
            | D::LargeListView(element),
            D::List(_),
        ) => convert_via(&D::List(element.clone())),
        (D::List(_), D::List(_)) => {
            let list = array.as_list::<i32>();
            collection(array, list.offsets(), std::slice::from_ref(list.values()), wanted)
        }
        (D::Map(..), D::Map(..)) => {
            let map = array.as_map();
            collection(array, map.offsets(), map.entries().columns(), wanted)
        }
        (D::Struct(_), D::Struct(fields)) => {
            let fields = fields.iter().zip(inner_paths(wanted));
            let inner = fields.map(|(field, wanted)| member(array.as_struct(), field.name(), &wanted));
            assemble(to, None, inner.collect::<Result<_, _>>()?, array.nulls().cloned())
                .map_err(|_| Incompatibility::of_value(from, wanted))
        }
        _ => values::convert(array, wanted),
    }
}

/// An array or a map. A slice shares the elements of all rows, and only its own are converted.
fn collection(
    array: &ArrayRef,
    offsets: &OffsetBuffer<i32>,
    elements: &[ArrayRef],
    wanted: &Field,
) -> Result<ArrayRef, Incompatibility> {
    let (start, end) = (offsets[0] as usize, offsets[offsets.len() - 1] as usize);
    let offsets = match start {
        0 => offsets.clone(),
        _ => OffsetBuffer::from_lengths(offsets.lengths()),
    };
    let inner = elements.iter().zip(inner_paths(wanted));
    let inner = inner.map(|(elements, wanted)| convert(&elements.slice(start, end - start), &wanted));
    let inner = inner.collect::<Result<_, _>>()?;
    assemble(wanted.data_type(), Some(&offsets), inner, array.nulls().cloned()).map_err(|_| Incompatibility {
        problem: format!("column '{}': a key of the map is NULL", wanted.name()),
        remedy: "leave the column out of the table".to_owned(),
    })
}
