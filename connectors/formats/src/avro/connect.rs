//! Reads Avro values whose logical type is in `connect.name`, where Kafka Connect's converters put Debezium's types. Pure.

use super::input::AvroInput;
use super::schema::{AvroSchema, Logical, Type, TypeId};
use crate::builder::column::ColumnBuilder;
use crate::cdc::connect::{ValueEncoding, put_bits, put_count, put_decimal, put_iso};
use crate::error::{AvroInputError, DecodeError};
use arrow::datatypes::DataType;
use holdfast_dataflow::text::Leniency;

/// How one such value gets into its column.
pub(super) enum ConnectStep {
    Count(ValueEncoding),
    Decimal {
        scale: i32,
    },
    VariableScaleDecimal,
    Bits,
    /// A time in ISO 8601, or a decimal's digits.
    Text,
}

impl ConnectStep {
    /// `None` if Avro's own rules apply to this type and column.
    pub(super) fn new(types: &AvroSchema, id: TypeId, column: &DataType) -> Option<Self> {
        let is_decimal = matches!(column, DataType::Decimal128(..));
        Some(match (types.encoding(id), &types[id]) {
            (
                Some(encoding @ (ValueEncoding::Date | ValueEncoding::Time(_) | ValueEncoding::Timestamp(_))),
                Type::Int(Logical::Plain) | Type::Long(Logical::Plain),
            ) if column.is_temporal() => Self::Count(encoding),
            (Some(ValueEncoding::Decimal { scale }), Type::Bytes(None, logical))
                if column.is_numeric() && (!is_decimal || *logical == Logical::Plain) =>
            {
                Self::Decimal { scale }
            }
            (Some(ValueEncoding::VariableScaleDecimal), Type::Record(fields)) if column.is_numeric() => {
                let [scale, value] = &fields[..] else {
                    return None;
                };
                match (&types[scale.ty], &types[value.ty]) {
                    (Type::Int(_), Type::Bytes(None, _)) => Self::VariableScaleDecimal,
                    _ => return None,
                }
            }
            (Some(ValueEncoding::Bits), Type::Bytes(None, _)) if column.is_numeric() => Self::Bits,
            (Some(ValueEncoding::Text), Type::String) if column.is_temporal() => Self::Text,
            // With `decimal.handling.mode=string` the type has no name.
            (None, Type::String) if is_decimal => Self::Text,
            _ => return None,
        })
    }

    /// Whether reading into such a column leaves an assumption to report.
    pub(super) fn may_assume(&self, column: &DataType) -> bool {
        matches!((self, column), (Self::Text, DataType::Timestamp(_, None)))
    }

    #[inline(never)]
    pub(super) fn read(
        &self,
        input: &mut AvroInput<'_>,
        column: &mut ColumnBuilder,
    ) -> Result<(), DecodeError> {
        match self.try_read(input, column) {
            Ok(appended) => appended,
            Err(error) => Err(error.in_column(&column.name)),
        }
    }

    /// The outer error is a broken message, and the inner one a value that does not fit.
    fn try_read(
        &self,
        input: &mut AvroInput<'_>,
        column: &mut ColumnBuilder,
    ) -> Result<Result<(), DecodeError>, AvroInputError> {
        Ok(match self {
            Self::Count(encoding) => put_count(column, input.long()?, *encoding),
            Self::Decimal { scale } => put_decimal(column, input.bytes(None)?, *scale),
            Self::VariableScaleDecimal => {
                let scale = i32::try_from(input.long()?).unwrap_or(i32::MAX);
                put_decimal(column, input.bytes(None)?, scale)
            }
            Self::Bits => put_bits(column, input.bytes(None)?),
            Self::Text => {
                let text = input.bytes(None)?;
                put_iso(column, text).map_or_else(|| column.text(text, Leniency::Iso8601), Ok)
            }
        })
    }
}
