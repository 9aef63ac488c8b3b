//! The `nexmark` connector: tables of one kind of event, and arrays for the declared columns. `events` defines the events, and
//! `stream` is the benchmark's own table of all kinds.

mod events;
pub(crate) mod stream;

use crate::generator::GeneratedSource;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, OptionRole};
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::{OptionTable, keys_of};

use crate::generator::reader::Generator;
use arrow::array::{Array, ArrayRef, Int64Array, StringArray, make_array};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, Field, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use events::{Auction, Bid, Entity, EventModel, Person, Strings};
use holdfast_common::config::ConfigValue as _;
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::{Options, nearest};
use holdfast_dataflow::text::time::{self, Separator};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const OPTIONS: OptionTable = option_table! { "nexmark":
    Used ["nexmark.table"] = "`bid`", "`bid`, `auction` or `person`";
    Used ["events.num"] = "Unbounded", "The number of events of all three kinds together. Of every 50 events, 46 are bids.";
    Used ["first-event.rate"] = "Unlimited", "Rows per second";
    Used ["base-time"] = "`2015-07-15 00:00:00`", "The event time of the first event";
    Used ["inter-event-delay"] = "`100`", "The event time between two events, in microseconds or as a duration";
    Used ["scan.splits"] = "`16`", "The number of splits, which are distributed over the subtasks";
};

/// `'connector' = 'nexmark'`.
pub(crate) struct NexmarkFactory;

impl ConnectorFactory for NexmarkFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                split_options: &["nexmark.table", "scan.splits"],
                option_roles: &[
                    ("events.num", OptionRole::End),
                    ("stop-at", OptionRole::End),
                    ("keep-alive", OptionRole::End),
                ],
                ..ConnectorDescriptor::new("nexmark")
            }
        }
    }

    fn option_tables(&self) -> Vec<OptionTable> {
        vec![OPTIONS, stream::OPTIONS]
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(nexmark(table)?))
    }
}

pub(crate) fn nexmark(table: &TableSpec) -> Result<GeneratedSource, ConnectorError> {
    Ok(GeneratedSource::new(match stream::is_declared_by(table) {
        true => Arc::new(stream::NexmarkStream::new(table)?),
        false => Arc::new(Nexmark::new(table)?),
    }))
}

/// Number column: the value of the i-th event of its kind.
type NumberFn = fn(&EventModel, u64) -> i64;
/// String column: appends the value.
type TextFn = fn(&EventModel, u64, &mut Strings);

#[derive(Clone, Copy)]
enum ColumnGenerator {
    Number(NumberFn),
    Text(TextFn),
    /// Microseconds since the epoch.
    Timestamp(NumberFn),
}

const BID: [(&str, ColumnGenerator); 7] = [
    ("auction", ColumnGenerator::Number(Bid::auction)),
    ("bidder", ColumnGenerator::Number(Bid::bidder)),
    ("price", ColumnGenerator::Number(Bid::price)),
    ("channel", ColumnGenerator::Text(Bid::channel)),
    ("url", ColumnGenerator::Text(Bid::url)),
    ("dateTime", ColumnGenerator::Timestamp(Bid::time_us)),
    ("extra", ColumnGenerator::Text(Bid::extra)),
];
const AUCTION: [(&str, ColumnGenerator); 10] = [
    ("id", ColumnGenerator::Number(Auction::id)),
    ("itemName", ColumnGenerator::Text(Auction::item_name)),
    ("description", ColumnGenerator::Text(Auction::description)),
    ("initialBid", ColumnGenerator::Number(Auction::initial_bid)),
    ("reserve", ColumnGenerator::Number(Auction::reserve)),
    ("dateTime", ColumnGenerator::Timestamp(Auction::time_us)),
    ("expires", ColumnGenerator::Timestamp(Auction::expires_us)),
    ("seller", ColumnGenerator::Number(Auction::seller)),
    ("category", ColumnGenerator::Number(Auction::category)),
    ("extra", ColumnGenerator::Text(Auction::extra)),
];
const PERSON: [(&str, ColumnGenerator); 8] = [
    ("id", ColumnGenerator::Number(Person::id)),
    ("name", ColumnGenerator::Text(Person::name)),
    ("emailAddress", ColumnGenerator::Text(Person::email)),
    ("creditCard", ColumnGenerator::Text(Person::credit_card)),
    ("city", ColumnGenerator::Text(Person::city)),
    ("state", ColumnGenerator::Text(Person::state)),
    ("dateTime", ColumnGenerator::Timestamp(Person::time_us)),
    ("extra", ColumnGenerator::Text(Person::extra)),
];

fn columns_of(entity: Entity) -> &'static [(&'static str, ColumnGenerator)] {
    match entity {
        Entity::Person => &PERSON,
        Entity::Auction => &AUCTION,
        Entity::Bid => &BID,
    }
}

struct Nexmark {
    schema: SchemaRef,
    model: EventModel,
    columns: Vec<ColumnGenerator>,
    rows: Option<u64>,
    rate: Option<u64>,
    splits: u32,
}

impl Nexmark {
    fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(table, &keys_of(&[OPTIONS]))?;
        let entity = match options.choice("nexmark.table", &["bid", "auction", "person"])? {
            "bid" => Entity::Bid,
            "auction" => Entity::Auction,
            _ => Entity::Person,
        };
        let columns = table
            .schema
            .fields()
            .iter()
            .map(|field| column(&options, field, columns_of(entity)))
            .collect::<Result<_, _>>()?;
        let model = EventModel {
            base_us: base_time_us(&options)?,
            period_us: delay_us(&options)?,
            ..EventModel::STANDARD
        };
        let events: Option<u64> = options.value("events.num")?.filter(|n| *n > 0);
        let rate: u64 = options.value("first-event.rate")?.unwrap_or(0);
        Ok(Self {
            schema: table.schema.clone(),
            model,
            columns,
            rows: events.map(|n| model.count(entity, n)),
            rate: (rate > 0).then_some(rate),
            splits: crate::generator::splits(&options, 16)?,
        })
    }
}

fn column(
    options: &Options<'_>,
    field: &Field,
    known: &[(&str, ColumnGenerator)],
) -> Result<ColumnGenerator, ConnectorError> {
    let name = field.name();
    let Some((_, make)) = known.iter().find(|(n, _)| n == name) else {
        let names: Vec<&str> = known.iter().map(|(n, _)| *n).collect();
        return Err(unknown_column(options, name, &names));
    };
    check_type(options, field, *make)
}

fn unknown_column(options: &Options<'_>, name: &str, names: &[&str]) -> ConnectorError {
    let hint = nearest(name, names.iter().copied())
        .map(|n| format!("; did you mean '{n}'?"))
        .unwrap_or_default();
    options.invalid_column(
        name,
        &format!("does not exist{hint} (there are {})", names.join(", ")),
    )
}

fn check_type(
    options: &Options<'_>,
    field: &Field,
    make: ColumnGenerator,
) -> Result<ColumnGenerator, ConnectorError> {
    let (fits, wanted) = match make {
        ColumnGenerator::Number(_) => (*field.data_type() == DataType::Int64, "BIGINT"),
        ColumnGenerator::Text(_) => (*field.data_type() == DataType::Utf8, "STRING"),
        ColumnGenerator::Timestamp(_) => (
            matches!(field.data_type(), DataType::Timestamp(..)),
            "TIMESTAMP(3)",
        ),
    };
    if fits {
        return Ok(make);
    }
    Err(options.invalid_column(
        field.name(),
        &format!("must have type {wanted}, not {}", field.data_type()),
    ))
}

fn base_time_us(options: &Options<'_>) -> Result<i64, ConnectorError> {
    let text = options.text("base-time").unwrap_or("2015-07-15 00:00:00").trim();
    let value = time::parse_timestamp(text.as_bytes(), Separator::Any, true)
        .and_then(|(seconds, nanos)| time::to_unit(seconds, nanos, TimeUnit::Microsecond));
    value.ok_or_else(|| {
        options.invalid(
            "base-time",
            "is invalid; expected a timestamp like 2015-07-15 00:00:00",
        )
    })
}

/// A bare number is in microseconds.
fn delay_us(options: &Options<'_>) -> Result<u64, ConnectorError> {
    let key = "inter-event-delay";
    let Some(text) = options.text(key).map(str::trim) else {
        return Ok(100);
    };
    let micros = match text.parse() {
        Ok(number) => Some(number),
        Err(_) => Duration::parse(text)
            .ok()
            .and_then(|d| u64::try_from(d.as_micros()).ok()),
    };
    // With at most an hour between events, no event number leaves the range of times.
    micros
        .filter(|us| (1..=3_600_000_000).contains(us))
        .ok_or_else(|| {
            options.invalid(
                key,
                "is invalid; expected a duration between 1 us and 1 h (a bare number is in microseconds)",
            )
        })
}

impl Generator for Nexmark {
    fn splits(&self) -> u32 {
        self.splits
    }

    fn rows(&self) -> Option<u64> {
        self.rows
    }

    fn rate(&self) -> Option<u64> {
        self.rate
    }

    fn generate(&self, first: u64, stride: u64, count: usize, _: u64) -> Result<RecordBatch, ConnectorError> {
        let ordinals = || (0..count).map(move |row| Some(first + row as u64 * stride));
        let columns = self.columns.iter().zip(self.schema.fields());
        let arrays: Result<_, _> = columns
            .map(|(make, field)| make.array(&self.model, field.data_type(), ordinals(), None))
            .collect();
        arrays
            .and_then(|arrays| RecordBatch::try_new(self.schema.clone(), arrays))
            .map_err(|error| {
                ConnectorError::data(format!("cannot build generated rows: {error}")).caused_by(error)
            })
    }
}

impl ColumnGenerator {
    /// The values of the events with these ordinals within their kind. `nulls` marks the rows that have none.
    fn array(
        self,
        model: &EventModel,
        data_type: &DataType,
        ordinals: impl ExactSizeIterator<Item = Option<u64>>,
        nulls: Option<NullBuffer>,
    ) -> Result<ArrayRef, ArrowError> {
        match self {
            Self::Number(number) => {
                let values = ordinals.map(|ordinal| ordinal.map_or(0, |n| number(model, n)));
                Ok(Arc::new(Int64Array::try_new(values.collect(), nulls)?))
            }
            Self::Text(text) => {
                let mut strings = Strings::with_capacity(ordinals.len());
                for ordinal in ordinals {
                    if let Some(n) = ordinal {
                        text(model, n, &mut strings);
                    }
                    strings.end();
                }
                let (offsets, bytes) = strings.into_parts();
                let offsets = OffsetBuffer::new(ScalarBuffer::from(offsets));
                Ok(Arc::new(StringArray::try_new(
                    offsets,
                    Buffer::from_vec(bytes),
                    nulls,
                )?))
            }
            Self::Timestamp(time_us) => {
                // Nexmark's times have milliseconds, whatever the column could hold.
                let in_unit = |millis: i64| match data_type {
                    DataType::Timestamp(TimeUnit::Second, _) => millis.div_euclid(1000),
                    DataType::Timestamp(TimeUnit::Microsecond, _) => millis * 1000,
                    DataType::Timestamp(TimeUnit::Nanosecond, _) => millis.saturating_mul(1_000_000),
                    _ => millis,
                };
                let values = ordinals
                    .map(|ordinal| ordinal.map_or(0, |n| in_unit(time_us(model, n).div_euclid(1000))));
                let numbers = Int64Array::try_new(values.collect(), nulls)?.into_data();
                numbers
                    .into_builder()
                    .data_type(data_type.clone())
                    .build()
                    .map(make_array)
            }
        }
    }
}
