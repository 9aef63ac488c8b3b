//! Prints the numbers and times of the binlog as a query does. Pure.

use crate::bytes::LogBytes;

/// The bytes that hold up to nine digits of a DECIMAL.
const DECIMAL_BYTES: [usize; 10] = [0, 1, 1, 2, 2, 3, 3, 4, 4, 4];

/// With zeros in front up to `width` digits.
pub(super) fn write_number(out: &mut Vec<u8>, mut number: u64, width: usize) {
    let mut digits = [b'0'; 20];
    let mut start = digits.len();
    while number > 0 {
        start -= 1;
        digits[start] += (number % 10) as u8;
        number /= 10;
    }
    out.extend_from_slice(&digits[start.min(digits.len() - width)..]);
}

fn write_parts(out: &mut Vec<u8>, [first, second, third]: [u64; 3], width: usize, separator: u8) {
    write_number(out, first, width);
    for part in [second, third] {
        out.extend_from_slice(&[separator, b'0' + (part / 10 % 10) as u8, b'0' + (part % 10) as u8]);
    }
}

pub(super) fn write_date(out: &mut Vec<u8>, parts: [u64; 3]) {
    write_parts(out, parts, 4, b'-');
}

pub(super) fn write_time(out: &mut Vec<u8>, parts: [u64; 3]) {
    write_parts(out, parts, 2, b':');
}

/// Hours, then six bits each of minutes and seconds.
pub(super) fn write_packed_time(out: &mut Vec<u8>, time: u64) {
    write_time(out, [time >> 12, (time >> 6) & 63, time & 63]);
}

/// The year times 13 plus the month, five bits of the day, and 17 of the time.
pub(super) fn write_packed_date_time(out: &mut Vec<u8>, packed: u64) {
    write_date(
        out,
        [(packed >> 22) / 13, (packed >> 22) % 13, (packed >> 17) & 31],
    );
    out.push(b' ');
    write_packed_time(out, packed & 0x1_ffff);
}

/// A fraction is stored with an even number of digits.
pub(super) fn write_fraction(out: &mut Vec<u8>, fraction: u64, digits: usize) {
    if digits > 0 {
        out.push(b'.');
        write_number(
            out,
            if digits % 2 == 1 { fraction / 10 } else { fraction },
            digits,
        );
    }
}

/// Groups of nine digits count from the point. The first bit is inverted, and a negative number has all bits inverted.
pub(super) fn write_decimal(
    row: &mut LogBytes<'_>,
    precision: usize,
    scale: usize,
    out: &mut Vec<u8>,
) -> Option<()> {
    let is_negative = row.0.first()? & 0x80 == 0;
    let mut sign_bit = 0x80;
    let mut group = |digits: usize| {
        let mask = if is_negative { 0xff } else { 0 };
        let bytes = row.take(DECIMAL_BYTES[digits])?.iter();
        Some(bytes.fold(0, |number, byte| {
            (number << 8) | u64::from(byte ^ mask ^ std::mem::take(&mut sign_bit))
        }))
    };
    out.extend(is_negative.then_some(b'-'));
    let start = out.len();
    let whole = precision.checked_sub(scale)?;
    for digits in std::iter::once(whole % 9).chain(std::iter::repeat_n(9, whole / 9)) {
        let width = if out.len() == start { 0 } else { digits };
        write_number(out, group(digits)?, width);
    }
    out.extend((out.len() == start).then_some(b'0'));
    out.extend((scale > 0).then_some(b'.'));
    for digits in std::iter::repeat_n(9, scale / 9).chain(std::iter::once(scale % 9)) {
        write_number(out, group(digits)?, digits);
    }
    Some(())
}
