//! Turns the values of the binlog's rows into the text that a query returns for them. Pure.

use super::json;
use super::layout::{BinlogColumn, UNKNOWN_CHARSET};
use super::print::{
    write_date, write_decimal, write_fraction, write_number, write_packed_date_time, write_packed_time,
    write_time,
};
use crate::bytes::LogBytes;
use crate::core::rows::{ImageCell, RowImage};
use crate::core::shape::SourceValueKind;
use holdfast_dataflow::text::time::civil_from_days;
use std::io::Write;
use std::net::{Ipv4Addr, Ipv6Addr};

/// By the number of fractional digits: the units of a second, and the bytes of MariaDB 5.3's TIME and DATETIME.
const UNITS_PER_SECOND: [u64; 7] = [1, 10, 100, 1000, 10_000, 100_000, 1_000_000];
const HIRES_TIME_BYTES: [usize; 7] = [3, 4, 4, 5, 5, 5, 6];
const HIRES_DATE_TIME_BYTES: [usize; 7] = [5, 6, 6, 7, 7, 7, 8];
/// That TIME counts from -839 hours.
const HIRES_TIME_ZERO_S: u64 = 839 * 3600;
/// MySQL's latin1 is Windows-1252: these are its characters from 0x80 to 0x9f.
const LATIN1_HIGH: [u16; 32] = [
    0x20ac, 0x81, 0x201a, 0x192, 0x201e, 0x2026, 0x2020, 0x2021, 0x2c6, 0x2030, 0x160, 0x2039, 0x152, 0x8d,
    0x17d, 0x8f, 0x90, 0x2018, 0x2019, 0x201c, 0x201d, 0x2022, 0x2013, 0x2014, 0x2dc, 0x2122, 0x161, 0x203a,
    0x153, 0x9d, 0x17e, 0x178,
];

/// What the bytes of a string mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BinlogEncoding {
    /// UTF-8 or plain bytes.
    Unchanged,
    /// A text in an unknown character set. Only one that is valid as UTF-8 is read.
    Checked,
    Latin1,
    Utf16,
    Utf32,
    /// `BINARY(n)`, whose zeros at the end are not logged.
    Padded(usize),
    Uuid,
    Inet4,
    Inet6,
    Json,
    /// The value is absent: it is not needed, or cannot be read.
    Skipped,
}

impl BinlogEncoding {
    pub(super) fn of(column: &BinlogColumn) -> Self {
        match column.base_type() {
            "uuid" => Self::Uuid,
            "inet4" => Self::Inet4,
            "inet6" => Self::Inet6,
            "enum" | "set" => Self::Unchanged,
            _ => Self::of_charset(&column.charset),
        }
    }

    pub(super) fn of_charset(charset: &str) -> Self {
        match charset {
            "" | "binary" | "ascii" | "utf8" | "utf8mb3" | "utf8mb4" => Self::Unchanged,
            UNKNOWN_CHARSET => Self::Checked,
            "latin1" => Self::Latin1,
            "ucs2" | "utf16" => Self::Utf16,
            "utf32" => Self::Utf32,
            _ => Self::Skipped,
        }
    }

    pub(super) fn write(self, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let mut put = |character: char| out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        let padded = || {
            u128::from_be_bytes(std::array::from_fn(|index| {
                bytes.get(index).copied().unwrap_or(0)
            }))
        };
        match self {
            Self::Unchanged => out.extend_from_slice(bytes),
            Self::Checked => out.extend_from_slice(str::from_utf8(bytes).ok()?.as_bytes()),
            Self::Latin1 if bytes.is_ascii() => out.extend_from_slice(bytes),
            Self::Latin1 => {
                for byte in bytes {
                    let high = LATIN1_HIGH.get(usize::from(byte.wrapping_sub(0x80)));
                    put(char::from_u32(
                        high.map_or(u32::from(*byte), |code| u32::from(*code)),
                    )?);
                }
            }
            Self::Utf16 => {
                for character in
                    char::decode_utf16(bytes.as_chunks().0.iter().map(|unit| u16::from_be_bytes(*unit)))
                {
                    put(character.ok()?);
                }
            }
            Self::Utf32 => {
                for unit in bytes.as_chunks().0 {
                    put(char::from_u32(u32::from_be_bytes(*unit))?);
                }
            }
            Self::Padded(length) => out.extend(bytes.iter().chain(std::iter::repeat(&0)).take(length)),
            Self::Uuid => {
                let hex = format!("{:032x}", padded());
                out.extend(
                    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]]
                        .join("-")
                        .bytes(),
                );
            }
            Self::Inet4 => write!(out, "{}", Ipv4Addr::from_bits((padded() >> 96).try_into().ok()?)).ok()?,
            Self::Inet6 => write_inet6(out, Ipv6Addr::from_bits(padded()))?,
            Self::Json => json::write_document(bytes, out)?,
            Self::Skipped => return None,
        }
        Some(())
    }
}

/// How a column's values are stored in a rows event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BinlogType {
    Integer {
        bytes: usize,
        /// `None` if it is not known.
        is_unsigned: Option<bool>,
    },
    Float,
    Double,
    Decimal {
        precision: usize,
        scale: usize,
    },
    Year,
    Date,
    /// With this many fractional digits.
    Time(usize),
    DateTime(usize),
    Timestamp(usize),
    /// The formats before MySQL 5.6.4.
    OldTime,
    OldDateTime,
    OldTimestamp,
    /// MariaDB 5.3's formats with fractional digits. A table map does not tell them from the three above.
    HiresTime(usize),
    HiresDateTime(usize),
    HiresTimestamp(usize),
    Bits {
        bytes: usize,
    },
    Enum {
        bytes: usize,
        labels: Vec<Option<String>>,
    },
    Set {
        bytes: usize,
        labels: Vec<Option<String>>,
    },
    /// Bytes after their length, which has `width` bytes.
    Text {
        width: usize,
        encoding: BinlogEncoding,
    },
}

impl BinlogType {
    /// From a table map's type code and its part of the metadata. Long values are skipped unless the column `is_read`.
    pub(super) fn parse(
        code: u8,
        metadata: &mut LogBytes<'_>,
        column: &BinlogColumn,
        is_read: bool,
    ) -> Option<Self> {
        let integer = |bytes| Self::Integer {
            bytes,
            is_unsigned: column.declared.as_ref().map(|declared| declared.is_unsigned),
        };
        let encoding = BinlogEncoding::of(column);
        let long = |encoding| {
            if is_read {
                encoding
            } else {
                BinlogEncoding::Skipped
            }
        };
        let text = |length: usize, encoding| Self::Text {
            width: if length > 255 { 2 } else { 1 },
            encoding,
        };
        let is_binary = column.base_type() == "binary"
            || column.charset == "binary" && encoding == BinlogEncoding::Unchanged;
        let mut next = || metadata.byte().map(usize::from);
        Some(match code {
            1 => integer(1),
            2 => integer(2),
            9 => integer(3),
            3 => integer(4),
            8 => integer(8),
            4 => next().map(|_| Self::Float)?,
            5 => next().map(|_| Self::Double)?,
            246 => Self::Decimal {
                precision: next()?,
                scale: next()?,
            },
            13 => Self::Year,
            10 | 14 => Self::Date,
            19 => Self::Time(next()?.min(6)),
            18 => Self::DateTime(next()?.min(6)),
            17 => Self::Timestamp(next()?.min(6)),
            11 if column.fraction_digits() > 0 => Self::HiresTime(column.fraction_digits()),
            12 if column.fraction_digits() > 0 => Self::HiresDateTime(column.fraction_digits()),
            7 if column.fraction_digits() > 0 => Self::HiresTimestamp(column.fraction_digits()),
            11 => Self::OldTime,
            12 => Self::OldDateTime,
            7 => Self::OldTimestamp,
            16 => Self::Bits {
                bytes: next()?.div_ceil(8) + next()?,
            },
            15 | 253 => text(next()? | (next()? << 8), encoding),
            // BLOB and TEXT, geometries, vectors.
            252 | 255 | 242 => Self::Text {
                width: next()?,
                encoding: long(encoding),
            },
            245 => Self::Text {
                width: next()?,
                encoding: long(BinlogEncoding::Json),
            },
            // MariaDB's compressed columns.
            140 => Self::Text {
                width: next()?,
                encoding: BinlogEncoding::Skipped,
            },
            141 => text(next()? | (next()? << 8), BinlogEncoding::Skipped),
            // The real type, in which two bits extend the length.
            254 => match (next()?, next()?) {
                (247, bytes) => Self::Enum {
                    bytes,
                    labels: column.labels(),
                },
                (248, bytes) => Self::Set {
                    bytes,
                    labels: column.labels(),
                },
                (_, length) if is_binary => text(length, BinlogEncoding::Padded(length)),
                (real, length) => text(length | (((real & 0x30) ^ 0x30) << 4), encoding),
            },
            _ => return None,
        })
    }

    pub(super) fn kind(&self) -> SourceValueKind {
        match self {
            Self::Float => SourceValueKind::Float,
            Self::Double => SourceValueKind::Double,
            Self::Date => SourceValueKind::Date,
            Self::DateTime(_) | Self::OldDateTime | Self::HiresDateTime(_) => SourceValueKind::DateTime,
            Self::Timestamp(_) | Self::OldTimestamp | Self::HiresTimestamp(_) => SourceValueKind::Instant,
            Self::Bits { .. } => SourceValueKind::Bits,
            Self::Set { .. } => SourceValueKind::Set,
            _ => SourceValueKind::Plain,
        }
    }

    /// Appends the next value of a row to an image. `None` if the row is malformed.
    pub(super) fn read(&self, row: &mut LogBytes<'_>, image: &mut RowImage) -> Option<()> {
        let start = image.text.len();
        let is_known = self.write(row, &mut image.text)?;
        image.cells.push(if is_known {
            ImageCell::Text(start, image.text.len())
        } else {
            ImageCell::Absent
        });
        Some(())
    }

    fn write(&self, row: &mut LogBytes<'_>, out: &mut Vec<u8>) -> Option<bool> {
        match *self {
            Self::Integer {
                bytes,
                is_unsigned: Some(true),
            } => write_number(out, row.little(bytes)?, 1),
            Self::Integer {
                bytes,
                is_unsigned: None,
            } => {
                let number = row.little(bytes)?;
                write_number(out, number, 1);
                return Some(number >> (8 * bytes - 1) == 0);
            }
            Self::Integer {
                bytes,
                is_unsigned: Some(false),
            } => {
                let unused_bits = 64 - 8 * bytes;
                let number = (row.little(bytes)? << unused_bits).cast_signed() >> unused_bits;
                out.extend((number < 0).then_some(b'-'));
                write_number(out, number.unsigned_abs(), 1);
            }
            Self::Float => {
                let number = f32::from_le_bytes(row.take(4)?.try_into().ok()?);
                out.extend_from_slice(lexical_core::write(number, &mut [0; lexical_core::BUFFER_SIZE]));
            }
            Self::Double => {
                let number = f64::from_bits(row.little(8)?);
                out.extend_from_slice(lexical_core::write(number, &mut [0; lexical_core::BUFFER_SIZE]));
            }
            Self::Decimal { precision, scale } => write_decimal(row, precision, scale, out)?,
            Self::Year => write_number(
                out,
                row.little(1)
                    .map(|year| if year == 0 { 0 } else { 1900 + year })?,
                4,
            ),
            Self::Date => {
                let date = row.little(3)?;
                write_date(out, [date >> 9, (date >> 5) & 15, date & 31]);
            }
            Self::Time(digits) => {
                let fraction_bytes = digits.div_ceil(2);
                let time = row.big(3 + fraction_bytes)?.cast_signed() - (0x80_0000 << (8 * fraction_bytes));
                out.extend((time < 0).then_some(b'-'));
                let time = time.unsigned_abs();
                write_packed_time(out, time >> (8 * fraction_bytes));
                write_fraction(out, time & ((1 << (8 * fraction_bytes)) - 1), digits);
            }
            Self::DateTime(digits) => {
                write_packed_date_time(out, row.big(5)? & 0x7f_ffff_ffff);
                write_fraction(out, row.big(digits.div_ceil(2))?, digits);
            }
            Self::Timestamp(digits) => {
                write_instant(out, row.big(4)?);
                write_fraction(out, row.big(digits.div_ceil(2))?, digits);
            }
            Self::OldTime => {
                let time = (row.little(3)? << 40).cast_signed() >> 40;
                out.extend((time < 0).then_some(b'-'));
                write_time(out, decimal_parts(time.unsigned_abs()));
            }
            Self::OldDateTime => {
                let digits = row.little(8)?;
                write_date(out, decimal_parts(digits / 1_000_000));
                out.push(b' ');
                write_time(out, decimal_parts(digits % 1_000_000));
            }
            Self::OldTimestamp => write_instant(out, row.little(4)?),
            Self::HiresTime(digits) => {
                let units = row.big(HIRES_TIME_BYTES[digits])?;
                let zero = HIRES_TIME_ZERO_S * UNITS_PER_SECOND[digits];
                out.extend((units < zero).then_some(b'-'));
                write_hires_time(out, units.abs_diff(zero), digits);
            }
            Self::HiresDateTime(digits) => {
                let units = row.big(HIRES_DATE_TIME_BYTES[digits])?;
                let units_per_day = 86_400 * UNITS_PER_SECOND[digits];
                let days = units / units_per_day;
                write_date(out, [days / 32 / 13, days / 32 % 13, days % 32]);
                out.push(b' ');
                write_hires_time(out, units % units_per_day, digits);
            }
            Self::HiresTimestamp(digits) => {
                write_instant(out, row.big(4)?);
                out.push(b'.');
                write_number(out, row.big(digits.div_ceil(2))?, digits);
            }
            Self::Bits { bytes } => out.extend_from_slice(row.take(bytes)?),
            Self::Enum { bytes, ref labels } => {
                // Number 0 is the empty text, which stands for an invalid value.
                if let Some(index) = usize::try_from(row.little(bytes)?).ok()?.checked_sub(1) {
                    return Some(
                        labels
                            .get(index)
                            .and_then(Option::as_ref)
                            .map(|label| out.extend_from_slice(label.as_bytes()))
                            .is_some(),
                    );
                }
            }
            Self::Set { bytes, ref labels } => {
                let bits = row.little(bytes)?;
                let members = labels
                    .iter()
                    .take(64)
                    .enumerate()
                    .filter(|(bit, _)| (bits >> bit) & 1 == 1);
                let members: Vec<_> = members.filter_map(|(_, label)| label.as_deref()).collect();
                out.extend(members.join(",").bytes());
                return Some(members.len() == bits.count_ones() as usize);
            }
            Self::Text { width, encoding } => {
                return Some(encoding.write(row.prefixed(width)?, out).is_some());
            }
        }
        Some(true)
    }
}

fn decimal_parts(digits: u64) -> [u64; 3] {
    [digits / 10_000, digits / 100 % 100, digits % 100]
}

fn write_hires_time(out: &mut Vec<u8>, units: u64, digits: usize) {
    let seconds = units / UNITS_PER_SECOND[digits];
    write_time(out, [seconds / 3600, seconds / 60 % 60, seconds % 60]);
    out.push(b'.');
    write_number(out, units % UNITS_PER_SECOND[digits], digits);
}

/// Unlike RFC 5952, MariaDB shortens a single zero too, and prints an IPv4-compatible address with dots.
fn write_inet6(out: &mut Vec<u8>, address: Ipv6Addr) -> Option<()> {
    if matches!(address.segments(), [0, 0, 0, 0, 0, 0, 1..=u16::MAX, _]) {
        return write!(out, "::{}", address.to_ipv4()?).ok();
    }
    let text = address.to_string();
    let groups: Vec<_> = text.split(':').collect();
    match groups
        .iter()
        .position(|group| *group == "0")
        .filter(|_| !text.contains("::"))
    {
        Some(zero) => write!(
            out,
            "{}::{}",
            groups[..zero].join(":"),
            groups[zero + 1..].join(":")
        )
        .ok(),
        None => out.write_all(text.as_bytes()).ok(),
    }
}

fn write_instant(out: &mut Vec<u8>, epoch_s: u64) {
    let (year, month, day) = civil_from_days((epoch_s / 86_400).cast_signed());
    write_date(
        out,
        if epoch_s == 0 {
            [0; 3]
        } else {
            [year.unsigned_abs(), month.into(), day.into()]
        },
    );
    out.push(b' ');
    write_time(out, [epoch_s / 3600 % 24, epoch_s / 60 % 60, epoch_s % 60]);
}
