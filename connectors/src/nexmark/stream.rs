//! The benchmark's own table: all events in one stream, with `event_type` and a `ROW` column for each kind. It has the options
//! of the benchmark's generator.

use super::events::{Entity, EventModel};
use super::{ColumnGenerator, base_time_us, check_type, columns_of, unknown_column};
use crate::generator::reader::Generator;
use arrow::array::{ArrayRef, Int32Array, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, Fields, SchemaRef};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_common::config::MemorySize;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::{OptionTable, keys_of};
use holdfast_dataflow::options::Options;
use std::sync::Arc;
use std::time::Duration;

const EVENT_TYPE: &str = "event_type";
/// In the order of their `event_type`.
const KINDS: [(&str, Entity); 3] = [
    ("person", Entity::Person),
    ("auction", Entity::Auction),
    ("bid", Entity::Bid),
];
const EVENT_BYTES_MAX: u64 = 1 << 20;

pub(crate) const OPTIONS: OptionTable = option_table! { "nexmark-benchmark":
    Used ["events.num"] = "`0`, unbounded", "The number of events";
    Used ["stop-at"] = "`-1`, never",
        "The source stops after this many events. A job that is restored without the option continues from there.";
    Used ["keep-alive"] = "`false`", "Whether the source keeps running after its last event";
    Used ["first-event.rate"] = "`10000`", "Events per second of event time";
    Used ["max-emit-speed", "rate.limited"] = "`true`, `false`",
        "With the other value for either, events are emitted at `first-event.rate` and not as fast as possible.";
    Used ["person.proportion", "auction.proportion", "bid.proportion"] = "`1`, `3`, `46`", "The shares of the three kinds";
    Used ["person.avg-size", "auction.avg-size", "bid.avg-size"] = "`200b`, `500b`, `100b`",
        "The mean size of an event, which the field `extra` fills up";
    Used ["bid.hot-ratio.auctions", "bid.hot-ratio.bidders", "auction.hot-ratio.sellers"] = "`2`, `4`, `4`",
        "All but one in this many events refer to the hot auction, bidder or seller.";
    Ignored ["next-event.rate", "rate.shape", "rate.period"], "Accepted and ignored, as in the benchmark's generator";
    Used ["base-time", "scan.splits"], "As above";
};

/// Whether a table has this form, and not the columns of one kind of event.
pub(super) fn is_declared_by(table: &TableSpec) -> bool {
    let mut fields = table.schema.fields().iter();
    fields.any(|field| field.name() == EVENT_TYPE || matches!(field.data_type(), DataType::Struct(_)))
}

enum EventStreamColumn {
    EventType,
    Row(Entity, Fields, Vec<ColumnGenerator>),
}

pub(super) struct NexmarkStream {
    schema: SchemaRef,
    model: EventModel,
    columns: Vec<EventStreamColumn>,
    events: Option<u64>,
    rate: Option<u64>,
    keeps_alive: bool,
    splits: u32,
}

impl NexmarkStream {
    pub(super) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(table, &keys_of(&[OPTIONS]))?;
        // The benchmark's generator also checks these and then keeps to its first rate.
        positive(&options, "next-event.rate", 1)?;
        options.choice("rate.shape", &["SQUARE", "SINE"])?;
        options.value::<Duration>("rate.period")?;

        let model = model(&options)?;
        let is_paced = options.flag("rate.limited")? || options.value("max-emit-speed")? == Some(false);
        let events = options.value::<u64>("events.num")?.filter(|events| *events > 0);
        let stop_at = options
            .value::<i64>("stop-at")?
            .and_then(|stop| u64::try_from(stop).ok());
        let columns = table.schema.fields().iter().map(|field| column(&options, field));
        Ok(Self {
            schema: table.schema.clone(),
            columns: columns.collect::<Result<_, _>>()?,
            events: events.into_iter().chain(stop_at).min(),
            rate: is_paced.then_some(model.events_per_period),
            keeps_alive: options.flag("keep-alive")?,
            splits: crate::generator::splits(&options, 16)?,
            model,
        })
    }

    fn array(&self, column: &EventStreamColumn, events: &[(Entity, u64)]) -> Result<ArrayRef, ArrowError> {
        let EventStreamColumn::Row(entity, fields, generators) = column else {
            let types = events.iter().map(|(entity, _)| *entity as i32);
            return Ok(Arc::new(Int32Array::from_iter_values(types)));
        };
        let ordinals = || {
            events
                .iter()
                .map(|(kind, ordinal)| (kind == entity).then_some(*ordinal))
        };
        let nulls: NullBuffer = ordinals().map(|ordinal| ordinal.is_some()).collect();
        let arrays = generators.iter().zip(fields);
        let arrays = arrays
            .map(|(generator, field)| {
                generator.array(&self.model, field.data_type(), ordinals(), Some(nulls.clone()))
            })
            .collect::<Result<_, _>>()?;
        Ok(Arc::new(StructArray::try_new(
            fields.clone(),
            arrays,
            Some(nulls),
        )?))
    }
}

fn positive(options: &Options<'_>, key: &str, default: u64) -> Result<u64, ConnectorError> {
    match options.value::<u32>(key)? {
        Some(0) => Err(options.invalid(key, "must be at least 1")),
        value => Ok(value.map_or(default, u64::from)),
    }
}

fn model(options: &Options<'_>) -> Result<EventModel, ConnectorError> {
    let standard = EventModel::STANDARD;
    // The other fields of an event have their sizes, and `extra` makes up the rest.
    let extra_bytes = |key: &str, standard_event: u64, standard_extra: u64| {
        let event = options
            .value::<MemorySize>(key)?
            .map_or(standard_event, |size| size.0);
        match event <= EVENT_BYTES_MAX {
            true => Ok((event + standard_extra).saturating_sub(standard_event)),
            false => Err(options.invalid(key, "must be at most 1mb")),
        }
    };
    Ok(EventModel {
        base_us: base_time_us(options)?,
        period_us: 1_000_000,
        events_per_period: positive(options, "first-event.rate", 10_000)?,
        persons: positive(options, "person.proportion", standard.persons)?,
        auctions: positive(options, "auction.proportion", standard.auctions)?,
        bids: options
            .value::<u32>("bid.proportion")?
            .map_or(standard.bids, u64::from),
        hot_auction_ratio: positive(options, "bid.hot-ratio.auctions", standard.hot_auction_ratio)?,
        hot_bidder_ratio: positive(options, "bid.hot-ratio.bidders", standard.hot_bidder_ratio)?,
        hot_seller_ratio: positive(options, "auction.hot-ratio.sellers", standard.hot_seller_ratio)?,
        person_extra_bytes: extra_bytes("person.avg-size", 200, standard.person_extra_bytes)?,
        auction_extra_bytes: extra_bytes("auction.avg-size", 500, standard.auction_extra_bytes)?,
        bid_extra_bytes: extra_bytes("bid.avg-size", 100, standard.bid_extra_bytes)?,
    })
}

fn column(options: &Options<'_>, field: &Field) -> Result<EventStreamColumn, ConnectorError> {
    let name = field.name();
    let kind = KINDS.iter().find(|(known, _)| known == name);
    match (kind, field.data_type()) {
        (None, DataType::Int32) if name == EVENT_TYPE => Ok(EventStreamColumn::EventType),
        (None, _) if name == EVENT_TYPE => Err(options.invalid_column(name, "must have type INT")),
        (None, _) => Err(unknown_column(
            options,
            name,
            &[EVENT_TYPE, "person", "auction", "bid"],
        )),
        (Some((_, entity)), DataType::Struct(fields)) => {
            let known = columns_of(*entity);
            let generator = |(index, inner): (usize, &Arc<Field>)| {
                let by_name = known.iter().find(|(known, _)| known == inner.name());
                // The benchmark's generator fills a row by position, whatever its fields are called.
                let by_position = known.get(index).filter(|_| fields.len() == known.len());
                let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
                let unknown = || unknown_column(options, inner.name(), &names);
                let (_, generator) = by_name.or(by_position).ok_or_else(unknown)?;
                check_type(options, inner, *generator)
            };
            let generators = fields
                .iter()
                .enumerate()
                .map(generator)
                .collect::<Result<_, _>>()?;
            Ok(EventStreamColumn::Row(*entity, fields.clone(), generators))
        }
        (Some(_), _) => Err(options.invalid_column(
            name,
            "must be a ROW in a table that has 'event_type' or another ROW",
        )),
    }
}

impl Generator for NexmarkStream {
    fn splits(&self) -> u32 {
        self.splits
    }

    fn rows(&self) -> Option<u64> {
        self.events
    }

    fn rate(&self) -> Option<u64> {
        self.rate
    }

    fn keeps_alive(&self) -> bool {
        self.keeps_alive
    }

    fn row_bytes(&self) -> u64 {
        let model = &self.model;
        model
            .person_extra_bytes
            .max(model.auction_extra_bytes)
            .max(model.bid_extra_bytes)
    }

    fn generate(&self, first: u64, stride: u64, count: usize, _: u64) -> Result<RecordBatch, ConnectorError> {
        let events: Vec<_> = (0..count as u64)
            .map(|row| self.model.kind_of(first + row * stride))
            .collect();
        let arrays: Result<_, _> = self
            .columns
            .iter()
            .map(|column| self.array(column, &events))
            .collect();
        arrays
            .and_then(|arrays| RecordBatch::try_new(self.schema.clone(), arrays))
            .map_err(|error| {
                ConnectorError::data(format!("cannot build generated rows: {error}")).caused_by(error)
            })
    }
}
