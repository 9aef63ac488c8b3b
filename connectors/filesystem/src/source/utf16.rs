//! UTF-16 read as UTF-8.

use std::io::{ErrorKind, Read, Result};

/// Bytes that are asked for at once.
const CHUNK_BYTES: usize = 64 << 10;

/// Turns text in UTF-16 into UTF-8. What is not a character becomes `\u{fffd}`; a byte order mark stays one.
pub(super) struct Utf16Reader<R> {
    inner: R,
    big_endian: bool,
    /// What was read and not turned yet: half a character at most, between two calls.
    raw: Vec<u8>,
    text: String,
    /// Bytes of `text` that were handed out.
    taken: usize,
}

impl<R: Read> Utf16Reader<R> {
    pub(super) fn new(inner: R, big_endian: bool) -> Self {
        Self {
            inner,
            big_endian,
            raw: Vec::new(),
            text: String::new(),
            taken: 0,
        }
    }

    /// Turns the next bytes. `false` at the end.
    fn fill(&mut self) -> Result<bool> {
        let kept = self.raw.len();
        self.raw.resize(kept + CHUNK_BYTES, 0);
        let read = loop {
            match self.inner.read(&mut self.raw[kept..]) {
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.raw.truncate(kept + read.as_ref().map_or(0, |read| *read));
        let at_end = read? == 0;
        let from_bytes = if self.big_endian {
            u16::from_be_bytes
        } else {
            u16::from_le_bytes
        };
        let (pairs, odd) = self.raw.as_chunks::<2>();
        let mut units = pairs.iter().map(|pair| from_bytes(*pair)).collect::<Vec<u16>>();
        // The first half of a pair waits for the second.
        if !at_end && units.last().is_some_and(|unit| (0xd800..0xdc00).contains(unit)) {
            units.pop();
        }
        let done = if at_end { self.raw.len() } else { units.len() * 2 };
        self.text.clear();
        self.taken = 0;
        let characters = char::decode_utf16(units).map(|unit| unit.unwrap_or(char::REPLACEMENT_CHARACTER));
        self.text.extend(characters);
        if at_end && !odd.is_empty() {
            self.text.push(char::REPLACEMENT_CHARACTER);
        }
        self.raw.drain(..done);
        Ok(!at_end || !self.text.is_empty())
    }
}

impl<R: Read> Read for Utf16Reader<R> {
    fn read(&mut self, target: &mut [u8]) -> Result<usize> {
        while self.taken == self.text.len() {
            if !self.fill()? {
                return Ok(0);
            }
        }
        let rest = &self.text.as_bytes()[self.taken..];
        let length = rest.len().min(target.len());
        target[..length].copy_from_slice(&rest[..length]);
        self.taken += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Hands out few bytes at a time.
    struct Slow<'a>(&'a [u8], usize);

    impl Read for Slow<'_> {
        fn read(&mut self, target: &mut [u8]) -> Result<usize> {
            let length = self.0.len().min(self.1).min(target.len());
            target[..length].copy_from_slice(&self.0[..length]);
            self.0 = &self.0[length..];
            Ok(length)
        }
    }

    #[test]
    fn characters_are_whole_however_the_bytes_come() {
        let text = "\u{feff}id,K\u{f6}ln\n\u{4e2d}\u{6587},\u{1f600}\n";
        for big_endian in [false, true] {
            let to_bytes = if big_endian {
                u16::to_be_bytes
            } else {
                u16::to_le_bytes
            };
            let bytes: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
            for step in 1..6 {
                let mut read = String::new();
                Utf16Reader::new(Slow(&bytes, step), big_endian)
                    .read_to_string(&mut read)
                    .unwrap();
                assert_eq!(read, text);
            }
        }
    }

    #[test]
    fn halves_of_characters_are_shown_as_such() {
        let mut read = String::new();
        // A second half alone, a first half at the end, half a unit.
        let bytes = [0x00, 0xdc, b'a', 0, 0x00, 0xd8, b'b'];
        Utf16Reader::new(&bytes[..], false)
            .read_to_string(&mut read)
            .unwrap();
        assert_eq!(read, "\u{fffd}a\u{fffd}\u{fffd}");
    }
}
