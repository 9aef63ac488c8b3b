//! The `faker` connector: flink-faker's options and Datafaker's expressions. A row is a function of its number, and of the clock
//! where an expression asks for a time.

mod column;
mod expression;
mod functions;
mod lookup;
mod regexify;
#[cfg(test)]
mod tests;
mod words;

use crate::generator::GeneratedSource;
use crate::generator::reader::Generator;
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use column::{FakeColumn, FakeColumnPlanner};
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, Lookup, LookupContext, Replay, Source, SourceContext,
    SourceProperties, SourceReader, SplitState,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, OptionRole};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::resnapshot::SnapshotSupport;
use std::sync::Arc;

pub(crate) const OPTIONS: OptionTable = option_table! { "faker":
    Used ["fields.COLUMN.expression"] = "Required",
        "Text with any number of `#{…}` expressions. The result is parsed as the column's type, and a result that does not \
        fit fails the job.";
    Used ["fields.COLUMN.null-rate"] = "`0`", "The fraction of values that are NULL";
    Used ["fields.COLUMN.length"] = "`1`", "The number of values that are drawn for an `ARRAY`, a `MAP` or a `MULTISET`";
    Used ["rows-per-second"] = "`10000`", "The rate of the whole source";
    Used ["number-of-rows"] = "Unbounded", "The source finishes after this many rows.";
    Used ["seed"] = "`0`", "Another seed gives other rows.";
    Used ["scan.splits"] = "`1`", "The number of splits, and so of the subtasks that can generate rows";
};

/// `'connector' = 'faker'`.
pub(crate) struct FakerFactory;

impl ConnectorFactory for FakerFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                is_lookup: true,
                split_options: &["scan.splits"],
                option_roles: &[("number-of-rows", OptionRole::End)],
                ..ConnectorDescriptor::new("faker")
            }
        }
    }

    /// Its options hold no secrets, and an expression is text of any kind.
    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(FakerSource(Arc::new(Faker::new(table)?))))
    }
}

struct Faker {
    name: String,
    schema: SchemaRef,
    columns: Vec<FakeColumn>,
    rows: Option<u64>,
    rate: u64,
    splits: u32,
    row_bytes: u64,
    reads_clock: bool,
    /// Names an option that has no effect. flink-faker takes any option, so this is only a warning.
    unknown_option: Option<ConnectorError>,
}

impl Faker {
    fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::with_prefix(table, "");
        if let Some(index) = table.metadata.keys().next() {
            let name = table.schema.field(*index).name();
            return Err(options.invalid_column(name, "is METADATA, and connector 'faker' has none"));
        }
        let rate: u64 = options.value("rows-per-second")?.unwrap_or(10_000);
        if rate == 0 {
            return Err(options.invalid("rows-per-second", "must be at least 1"));
        }
        let rows = match options.value::<i64>("number-of-rows")? {
            None | Some(-1) => None,
            Some(rows @ 0..) => Some(rows.cast_unsigned()),
            Some(_) => return Err(options.invalid("number-of-rows", "must not be negative")),
        };
        let mut planner = FakeColumnPlanner {
            options: &options,
            seed: options.value("seed")?.unwrap_or(0),
            known_keys: OPTIONS
                .keys()
                .filter(|key| !key.contains("COLUMN"))
                .map(str::to_owned)
                .collect(),
            reads_clock: false,
        };
        let fields = table.schema.fields().iter();
        let columns: Vec<FakeColumn> = fields
            .map(|field| planner.column(field.name(), field.data_type()))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            name: table.name.clone(),
            schema: table.schema.clone(),
            row_bytes: columns.iter().map(FakeColumn::bytes_max).sum(),
            columns,
            rows,
            rate,
            // Event time waits for every split, and at a few rows a second each of many splits would have a row only seldom.
            splits: crate::generator::splits(&options, 1)?,
            reads_clock: planner.reads_clock,
            unknown_option: Options::new(table, &planner.known_keys).err(),
        })
    }

    /// One row for each position. `given` has the columns that are not made up.
    fn rows_at(
        &self,
        positions: &[Option<u64>],
        now_ms: u64,
        given: impl Fn(usize) -> Option<ArrayRef>,
    ) -> Result<RecordBatch, ConnectorError> {
        let failed =
            |reason: &dyn std::fmt::Display| ConnectorError::data(format!("table '{}': {reason}", self.name));
        let columns = self.columns.iter().enumerate();
        let arrays = columns
            .map(|(index, column)| {
                given(index).map_or_else(|| column.array(positions, now_ms.cast_signed()), Ok)
            })
            .collect::<Result<_, _>>()
            .map_err(|error| failed(&error))?;
        let options = RecordBatchOptions::new().with_row_count(Some(positions.len()));
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)
            .map_err(|error| failed(&error))
    }
}

impl Generator for Faker {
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

    fn generate(
        &self,
        first: u64,
        stride: u64,
        count: usize,
        now_ms: u64,
    ) -> Result<RecordBatch, ConnectorError> {
        let positions: Vec<_> = (0..count as u64).map(|row| Some(first + row * stride)).collect();
        self.rows_at(&positions, now_ms, |_| None)
    }
}

struct FakerSource(Arc<Faker>);

impl Source for FakerSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: self.0.rows.is_some(),
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(true),
        }
    }

    fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        if let Some(unknown) = self.0.unknown_option.as_ref().filter(|_| context.subtask == 0) {
            let what = "tables with an option that has no effect";
            context.warnings.report(what, 1, || unknown.to_string());
        }
        GeneratedSource::new(self.0.clone()).reader(context, restored)
    }

    fn check_replay(&self, _: &Replay) -> Result<(), ConnectorError> {
        match self.0.reads_clock {
            true => Err(ConnectorError::conflict(
                "its expressions read the clock, so its rows would have other times".to_owned(),
            )),
            false => Ok(()),
        }
    }

    fn lookup(&self, keys: &[usize], context: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        Ok(Box::new(lookup::FakerLookup::new(self.0.clone(), keys, context)))
    }
}
