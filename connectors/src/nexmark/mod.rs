//! The `nexmark` connector: its options, and arrays for the declared columns. `events` defines the events.

mod events;

use crate::factory::{ConnectorFactory, FactoryContext};
use crate::generator::GeneratedSource;
use holdfast_dataflow::descriptor::ConnectorDescriptor;

use crate::generator::reader::Generator;
use arrow::array::{
    ArrayRef, Int64Array, StringArray, TimestampMicrosecondArray, TimestampMillisecondArray,
    TimestampNanosecondArray, TimestampSecondArray,
};
use arrow::buffer::{Buffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, Field, SchemaRef, TimeUnit};
use arrow::record_batch::RecordBatch;
use events::{Auction, Bid, Entity, EventClock, Person, Strings};
use holdfast_common::config::ConfigValue as _;
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::{Options, nearest};
use holdfast_dataflow::text::time::{self, Separator};
use std::sync::Arc;
use std::time::Duration;

/// `'connector' = 'nexmark'`.
pub(crate) struct NexmarkFactory;

impl ConnectorFactory for NexmarkFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                split_options: &["nexmark.table", "scan.splits"],
                ..ConnectorDescriptor::new("nexmark")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(nexmark(table)?))
    }
}

pub(crate) fn nexmark(table: &TableSpec) -> Result<GeneratedSource, ConnectorError> {
    Ok(GeneratedSource::new(Arc::new(Nexmark::new(table)?)))
}

/// Number column: the value of the i-th event of its kind.
type NumberFn = fn(&EventClock, u64) -> i64;
/// String column: appends the value.
type TextFn = fn(&EventClock, u64, &mut Strings);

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

struct Nexmark {
    schema: SchemaRef,
    model: EventClock,
    columns: Vec<ColumnGenerator>,
    rows: Option<u64>,
    rate: Option<u64>,
    splits: u32,
}

impl Nexmark {
    fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(
            table,
            &[
                "nexmark.table",
                "events.num",
                "first-event.rate",
                "base-time",
                "inter-event-delay",
                "scan.splits",
            ],
        )?;
        let (entity, known): (Entity, &[(&str, ColumnGenerator)]) =
            match options.choice("nexmark.table", &["bid", "auction", "person"])? {
                "bid" => (Entity::Bid, &BID),
                "auction" => (Entity::Auction, &AUCTION),
                _ => (Entity::Person, &PERSON),
            };
        let columns = table
            .schema
            .fields()
            .iter()
            .map(|field| column(&options, field, known))
            .collect::<Result<_, _>>()?;
        let model = EventClock {
            base_us: base_time_us(&options)?,
            delay_us: delay_us(&options)?,
        };
        let events: Option<u64> = options.value("events.num")?.filter(|n| *n > 0);
        let rate: u64 = options.value("first-event.rate")?.unwrap_or(0);
        Ok(Self {
            schema: table.schema.clone(),
            model,
            columns,
            rows: events.map(|n| entity.count(n)),
            rate: (rate > 0).then_some(rate),
            splits: crate::generator::splits(&options)?,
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
        let hint = nearest(name, names.iter().copied())
            .map(|n| format!("; did you mean '{n}'?"))
            .unwrap_or_default();
        return Err(options.invalid_column(
            name,
            &format!("does not exist{hint} (there are {})", names.join(", ")),
        ));
    };
    let (fits, wanted) = match make {
        ColumnGenerator::Number(_) => (*field.data_type() == DataType::Int64, "BIGINT"),
        ColumnGenerator::Text(_) => (*field.data_type() == DataType::Utf8, "STRING"),
        ColumnGenerator::Timestamp(_) => (
            matches!(field.data_type(), DataType::Timestamp(..)),
            "TIMESTAMP(3)",
        ),
    };
    if fits {
        return Ok(*make);
    }
    Err(options.invalid_column(
        name,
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

    fn generate(&self, first: u64, stride: u64, count: usize) -> Result<RecordBatch, ConnectorError> {
        let wrong =
            |e: arrow::error::ArrowError| ConnectorError::Data(format!("cannot build generated rows: {e}"));
        let numbers = || (0..count as u64).map(move |k| first + k * stride);
        let mut arrays: Vec<ArrayRef> = Vec::with_capacity(self.columns.len());
        for (make, field) in self.columns.iter().zip(self.schema.fields()) {
            arrays.push(match make {
                ColumnGenerator::Number(f) => {
                    Arc::new(Int64Array::from_iter_values(numbers().map(|n| f(&self.model, n))))
                }
                ColumnGenerator::Text(f) => {
                    let mut strings = Strings::with_capacity(count);
                    for number in numbers() {
                        f(&self.model, number, &mut strings);
                        strings.end();
                    }
                    let (offsets, bytes) = strings.into_parts();
                    let offsets = OffsetBuffer::new(ScalarBuffer::from(offsets));
                    Arc::new(StringArray::try_new(offsets, Buffer::from_vec(bytes), None).map_err(wrong)?)
                }
                ColumnGenerator::Timestamp(f) => {
                    timestamp_array(field.data_type(), numbers().map(|n| f(&self.model, n)))
                }
            });
        }
        RecordBatch::try_new(self.schema.clone(), arrays).map_err(wrong)
    }
}

/// Nexmark's times have milliseconds, whatever the column could hold.
fn timestamp_array(data_type: &DataType, micros: impl Iterator<Item = i64>) -> ArrayRef {
    let millis = micros.map(|us| us.div_euclid(1000));
    let (unit, zone) = match data_type {
        DataType::Timestamp(unit, zone) => (*unit, zone.clone()),
        _ => (TimeUnit::Millisecond, None),
    };
    match unit {
        TimeUnit::Second => {
            let seconds = millis.map(|ms| ms.div_euclid(1000));
            Arc::new(TimestampSecondArray::from_iter_values(seconds).with_timezone_opt(zone))
        }
        TimeUnit::Millisecond => {
            Arc::new(TimestampMillisecondArray::from_iter_values(millis).with_timezone_opt(zone))
        }
        TimeUnit::Microsecond => {
            let micros = millis.map(|ms| ms * 1000);
            Arc::new(TimestampMicrosecondArray::from_iter_values(micros).with_timezone_opt(zone))
        }
        TimeUnit::Nanosecond => {
            let nanos = millis.map(|ms| ms.saturating_mul(1_000_000));
            Arc::new(TimestampNanosecondArray::from_iter_values(nanos).with_timezone_opt(zone))
        }
    }
}
