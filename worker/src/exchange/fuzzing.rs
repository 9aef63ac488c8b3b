//! A fuzz target for what a worker reads from a peer: frames, and the rows in them.

use super::codec::{decode_rows, encode_rows};
use super::frame::Frame;
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use bytes::Bytes;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

const HEADER: usize = 21;

/// The first byte chooses between a frame and rows, and the column types.
pub fn exchange(input: &[u8]) {
    let Some((choice, rest)) = input.split_first() else {
        return;
    };
    match choice & 1 {
        0 => frames(rest),
        _ => rows(choice >> 1, rest),
    }
}

/// A frame that was read survives a round trip.
fn frames(input: &[u8]) {
    let mut bytes = input.to_vec();
    if bytes.len() >= HEADER {
        // The input's own length and checksum would almost never fit.
        let payload = bytes.len() - HEADER;
        bytes[..4].copy_from_slice(&(payload as u32).to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[4..17]), &bytes[HEADER..]);
        bytes[17..HEADER].copy_from_slice(&crc.to_le_bytes());
    }
    let Some(frame) = read(&bytes) else { return };
    // Invalid UTF-8 is replaced when it is read, which may make a string exceed its limit.
    if format!("{frame:?}").contains(char::REPLACEMENT_CHARACTER) {
        return;
    }
    assert_eq!(read(&frame.encode()), Some(frame));
}

fn read(mut bytes: &[u8]) -> Option<Frame> {
    let Poll::Ready(frame) = pin!(Frame::read(&mut bytes)).poll(&mut Context::from_waker(Waker::noop()))
    else {
        panic!("reading from memory never waits");
    };
    frame.ok()
}

fn rows(choice: u8, input: &[u8]) {
    use DataType as D;
    let types = [
        D::Int64,
        D::Utf8,
        D::Decimal128(10, 2),
        D::Boolean,
        D::Binary,
        D::Timestamp(TimeUnit::Millisecond, None),
        D::Int32,
    ];
    let mut types = types
        .into_iter()
        .cycle()
        .skip(usize::from(choice % 7))
        .take(1 + usize::from(choice / 7 % 3));
    let schema = Arc::new(Schema::new(
        types
            .by_ref()
            .map(|t| Field::new("x", t, true))
            .collect::<Vec<_>>(),
    ));
    let Ok(rows) = decode_rows(&Bytes::copy_from_slice(input), &schema) else {
        return;
    };
    for column in rows.columns() {
        column
            .to_data()
            .validate_full()
            .expect("decoded arrays are valid");
    }
    let again = encode_rows(&rows).expect("rows are written");
    assert_eq!(decode_rows(&again.into(), &schema).expect("and read"), rows);
}
