//! The `datagen` connector: Flink's options, and rows that are a function of `seed` and the row number.

mod column;
mod nested;

use crate::generator::GeneratedSource;
use crate::generator::reader::Generator;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, OptionRole};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use nested::{ValueRule, inner_fields};
use std::sync::Arc;

/// `'connector' = 'datagen'`.
pub(crate) struct DatagenFactory;

impl ConnectorFactory for DatagenFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                split_options: &["scan.splits"],
                option_roles: &[
                    ("number-of-rows", OptionRole::End),
                    // The length of a sequence limits the rows too.
                    ("fields.*.start", OptionRole::End),
                    ("fields.*.end", OptionRole::End),
                ],
                ..ConnectorDescriptor::new("datagen")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(datagen(table)?))
    }
}

pub(crate) fn datagen(table: &TableSpec) -> Result<GeneratedSource, ConnectorError> {
    Ok(GeneratedSource::new(Arc::new(Datagen::new(table)?)))
}

pub(crate) const OPTIONS: OptionTable = option_table! { "datagen":
    Used ["rows-per-second"] = "`10000`", "The rate of the whole source";
    Used ["number-of-rows"] = "Unbounded", "The source finishes after this many rows.";
    Used ["seed"] = "`0`", "The seed for random values";
    Used ["scan.splits"] = "`16`", "The number of splits, which are distributed over the subtasks";
    Used ["fields.COLUMN.kind"] = "`random`", "`random` or `sequence`";
    Used ["fields.COLUMN.start", "fields.COLUMN.end"],
        "The range of a sequence. The source finishes at the end of the range.";
    Used ["fields.COLUMN.min", "fields.COLUMN.max"] = "The range of the type",
        "The range of random numbers. For `FLOAT`, `DOUBLE` and `DECIMAL`, the default minimum is `0`.";
    Used ["fields.COLUMN.length"] = "`100`",
        "The length of a string or of bytes. For a shorter `VARCHAR(n)`, the default is n. An `ARRAY` or a `MAP` has 3 \
        entries by default.";
    Used ["fields.COLUMN.var-len"] = "`false`", "Whether the length varies";
    Used ["fields.COLUMN.max-past"] = "`0`",
        "Each timestamp is moved into the past by a random duration of up to this length.";
    Used ["fields.COLUMN.null-rate"] = "`0`", "The fraction of values that are NULL";
};

/// The numbers of the rows of one batch.
#[derive(Debug, Clone)]
struct RowNumbers {
    next: u64,
    stride: u64,
    left: usize,
}

impl Iterator for RowNumbers {
    type Item = u64;

    #[inline]
    fn next(&mut self) -> Option<u64> {
        self.left = self.left.checked_sub(1)?;
        let row = self.next;
        self.next = row.wrapping_add(self.stride);
        Some(row)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for RowNumbers {}

struct Datagen {
    schema: SchemaRef,
    columns: Vec<ValueRule>,
    rows: Option<u64>,
    rate: u64,
    splits: u32,
    /// Of nested values, and of texts and bytes whose lengths are given.
    row_bytes: u64,
}

/// The sum of the options `fields.NAME.length`.
fn lengths(table: &TableSpec) -> u64 {
    let lengths = table.options.iter().filter(|(key, _)| key.ends_with(".length"));
    lengths
        .filter_map(|(_, text)| text.trim().parse::<u64>().ok())
        .sum()
}

impl Datagen {
    fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let keys = OPTIONS.keys().map(str::to_owned);
        let (of_columns, mut known): (Vec<_>, Vec<_>) = keys.partition(|key| key.contains("COLUMN"));
        let mut fields: Vec<_> = table
            .schema
            .fields()
            .iter()
            .rev()
            .map(|field| field.as_ref().clone())
            .collect();
        while let Some(field) = fields.pop() {
            fields.extend(inner_fields(&field));
            known.extend(of_columns.iter().map(|key| key.replace("COLUMN", field.name())));
        }
        let options = Options::new(table, &known)?;
        let seed: u64 = options.value("seed")?.unwrap_or(0);
        let rate: u64 = options.value("rows-per-second")?.unwrap_or(10_000);
        if rate == 0 {
            return Err(options.invalid("rows-per-second", "must be at least 1"));
        }
        let mut rows: Option<u64> = options.value("number-of-rows")?;
        let mut columns = Vec::with_capacity(table.schema.fields().len());
        for (index, field) in table.schema.fields().iter().enumerate() {
            let rule = ValueRule::new(&options, field, seed, index as u64 + 1, rate)?;
            // As in Flink, the source ends when a sequence does.
            if let Some(length) = rule.sequence_length() {
                rows = Some(rows.map_or(length, |r| r.min(length)));
            }
            columns.push(rule);
        }
        let nested = columns.iter().filter(|rule| matches!(rule, ValueRule::Nested(_)));
        let row_bytes = lengths(table) + nested.map(ValueRule::bytes).sum::<u64>();
        Ok(Self {
            schema: table.schema.clone(),
            columns,
            rows,
            rate,
            splits: crate::generator::splits(&options, 16)?,
            row_bytes,
        })
    }
}

impl Generator for Datagen {
    fn splits(&self) -> u32 {
        self.splits
    }

    fn rows(&self) -> Option<u64> {
        self.rows
    }

    fn rate(&self) -> Option<u64> {
        Some(self.rate)
    }

    fn row_bytes(&self) -> u64 {
        self.row_bytes
    }

    fn generate(&self, first: u64, stride: u64, count: usize, _: u64) -> Result<RecordBatch, ConnectorError> {
        let numbers = RowNumbers {
            next: first,
            stride,
            left: count,
        };
        let arrays: Result<_, _> = self.columns.iter().map(|rule| rule.array(&numbers, 0)).collect();
        arrays
            .and_then(|arrays| RecordBatch::try_new(self.schema.clone(), arrays))
            .map_err(|e| ConnectorError::data(format!("cannot build generated rows: {e}")).caused_by(e))
    }
}
