//! Unpacks the events of a compressed transaction one by one, while its packets arrive. Pure.

use crate::bytes::LogBytes;
use crate::core::error::{CdcError, CdcResult};
use zstd::stream::raw::{Decoder, InBuffer, Operation, OutBuffer};

/// The fields of the payload's header.
const SIZE: usize = 1;
const COMPRESSION: usize = 2;
const NO_COMPRESSION: usize = 255;
/// The least room for one step of decompression.
const STEP_BYTES: usize = 128 << 10;
/// The room that stays allocated between transactions.
const SPARE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct TransactionPayload {
    /// False if [`Self::next_event`] has nothing before the next packet.
    pub has_input: bool,
    /// Made for the first transaction, and kept.
    zstd: Option<Decoder<'static>>,
    is_compressed: bool,
    /// Of the payload, in packets that have yet to come.
    awaited_bytes: usize,
    input: Vec<u8>,
    input_start: usize,
    output: Vec<u8>,
    output_start: usize,
}

fn malformed() -> CdcError {
    CdcError::malformed("compressed transaction")
}

impl TransactionPayload {
    /// `body` is the event's first packet after the common header. It begins with fields of a type, a length and a value.
    pub(super) fn begin(&mut self, mut body: LogBytes<'_>) -> Option<()> {
        let mut size = None;
        self.is_compressed = true;
        while let Some(field) = body.packed().filter(|field| *field != 0) {
            let value = LogBytes(body.packed_bytes()?).packed();
            match field {
                SIZE => size = value,
                COMPRESSION => self.is_compressed = value != Some(NO_COMPRESSION),
                _ => {}
            }
        }
        self.awaited_bytes = size?;
        match &mut self.zstd {
            Some(zstd) => zstd.reinit().ok()?,
            None => self.zstd = Some(Decoder::new().ok()?),
        }
        self.push(body.0);
        Some(())
    }

    /// Takes the event's next packet. A checksum may follow the payload.
    pub(super) fn push(&mut self, packet: &[u8]) {
        let part = &packet[..packet.len().min(self.awaited_bytes)];
        self.awaited_bytes -= part.len();
        self.input.extend_from_slice(part);
        self.has_input = true;
    }

    /// Returns false if it needs more input.
    fn unpack(&mut self) -> CdcResult<bool> {
        let mut input = InBuffer::around(&self.input[self.input_start..]);
        let filled = self.output.len();
        match &mut self.zstd {
            Some(zstd) if self.is_compressed => {
                self.output.reserve(STEP_BYTES);
                let mut output = OutBuffer::around_pos(&mut self.output, filled);
                zstd.run(&mut input, &mut output).map_err(|_| malformed())?;
            }
            _ => {
                self.output.extend_from_slice(input.src);
                input.pos = input.src.len();
            }
        }
        self.input_start += input.pos;
        Ok(input.pos > 0 || self.output.len() > filled)
    }

    /// The next event, if the packets so far have all of it.
    pub(super) fn next_event(&mut self) -> CdcResult<Option<&[u8]>> {
        loop {
            let start = self.output_start;
            let length = self
                .output
                .get(start + 9..)
                .and_then(|rest| LogBytes(rest).little(4));
            let end = length.map(|length| start + length as usize);
            if let Some(end) = end.filter(|end| *end <= self.output.len()) {
                self.output_start = end;
                return Ok(Some(&self.output[start..end]));
            }
            self.output.drain(..std::mem::take(&mut self.output_start));
            if !self.unpack()? {
                break;
            }
        }
        self.has_input = false;
        self.input.drain(..std::mem::take(&mut self.input_start));
        if self.awaited_bytes == 0 {
            if !self.output.is_empty() {
                return Err(malformed());
            }
            self.input.shrink_to(SPARE_BYTES);
            self.output.shrink_to(SPARE_BYTES);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn events_come_whole_in_bounded_memory_wherever_the_packets_end() {
        let event = |number: u8| {
            let length = 19 + 997 * u32::from(number);
            let mut event = vec![number; length as usize];
            event[9..13].copy_from_slice(&length.to_le_bytes());
            event
        };
        let events: Vec<_> = (0..100).map(event).collect();
        let packed = zstd::encode_all(&events.concat()[..], 1).unwrap();
        let size = u16::try_from(packed.len()).unwrap().to_le_bytes();
        let header = [2, 1, 0, 1, 3, 0xfc, size[0], size[1], 0];
        let body = [&packed[..], b"csum"].concat();
        let mut payload = TransactionPayload::default();
        for packet_bytes in [1, 7, 500, body.len()] {
            payload.begin(LogBytes(&header)).unwrap();
            let mut expected = events.iter();
            for packet in body.chunks(packet_bytes) {
                payload.push(packet);
                while let Some(event) = payload.next_event().unwrap() {
                    assert!(event == &expected.next().unwrap()[..]);
                    assert!(payload.output.capacity() <= SPARE_BYTES);
                }
            }
            assert_eq!(expected.len(), 0, "packets of {packet_bytes} bytes");
        }
    }
}
