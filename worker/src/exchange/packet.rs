//! Packets: the small frames of one write, delta encoded under one checksum. They follow [`Frame::Packets`].
//!
//! A packet has its length in one byte, or in the two after [`LONG`]. Its frames and a CRC-32C follow. A frame is the position of
//! its channel among those of the connection, and then its type and payload through a [`DeltaCodec`]. It has no sequence number,
//! because the checksum depends on the number of packets before it. A large frame is sent as it is, after [`WHOLE_FRAME`].

use super::frame::{Frame, FrameError, content_of, from_content};
use bytes::{Buf, Bytes};
use holdfast_common::delta::{DELTA_MESSAGE_BYTES_MAX, DeltaCodec};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(super) const WHOLE_FRAME: u8 = 0;
const LONG: u8 = u8::MAX;
/// A packet ends with the frame that reaches this size, so its length fits 16 bits.
const PACKET_BYTES: usize = 16 << 10;

#[derive(Debug, PartialEq)]
pub enum ReceivedFrames {
    /// A frame with its sequence number.
    Whole(Frame),
    /// Frames without theirs.
    Packed(Vec<Frame>),
}

/// One end of one direction of a connection.
pub struct PacketCodec {
    /// The ids of the connection's channels, in order.
    channels: Vec<u32>,
    /// The start value of the next checksum. It counts packets and whole frames.
    seed: u32,
    deltas: DeltaCodec,
}

impl PacketCodec {
    /// For a connection with these channels, in the order of their ids. If the ends disagree about them, no checksum matches.
    pub fn new(channels: Vec<u32>) -> Self {
        let ids = channels.iter();
        Self {
            seed: ids.fold(0, |crc, id| crc32c::crc32c_append(crc, &id.to_le_bytes())),
            channels,
            deltas: DeltaCodec::default(),
        }
    }

    fn position_bytes(&self) -> usize {
        match self.channels.len() {
            0..=0x100 => 1,
            0x101..=0x1_0000 => 2,
            _ => 4,
        }
    }

    fn next_seed(&mut self) -> u32 {
        self.seed = self.seed.wrapping_add(1);
        self.seed
    }

    /// Writes encoded frames, and holds none back.
    pub async fn write<W: AsyncWrite + Unpin>(&mut self, to: &mut W, frames: Vec<Bytes>) -> io::Result<()> {
        let mut packet = Vec::new();
        for frame in frames {
            let is_packed = self.pack(&frame, &mut packet);
            if !is_packed || packet.len() >= PACKET_BYTES {
                self.write_packet(to, &mut packet).await?;
            }
            if !is_packed {
                self.next_seed();
                // A vectored write saves a system call for the first byte.
                let mut whole = Buf::chain(Bytes::from_static(&[WHOLE_FRAME]), frame);
                to.write_all_buf(&mut whole).await?;
            }
        }
        self.write_packet(to, &mut packet).await
    }

    /// Appends a frame to a packet. False if it must be sent whole.
    fn pack(&mut self, frame: &[u8], packet: &mut Vec<u8>) -> bool {
        if frame.len() > DELTA_MESSAGE_BYTES_MAX {
            return false;
        }
        let (channel, content) = content_of(frame);
        let Ok(position) = channel.map_or(Ok(0), |channel| self.channels.binary_search(&channel)) else {
            return false;
        };
        packet.extend_from_slice(&(position as u32).to_le_bytes()[..self.position_bytes()]);
        self.deltas.encode(&content, packet);
        true
    }

    /// Writes and clears a packet, unless it is empty.
    async fn write_packet<W: AsyncWrite + Unpin>(
        &mut self,
        to: &mut W,
        packet: &mut Vec<u8>,
    ) -> io::Result<()> {
        if packet.is_empty() {
            return Ok(());
        }
        if packet.len() < usize::from(LONG) {
            to.write_u8(packet.len() as u8).await?;
        } else {
            to.write_u8(LONG).await?;
            to.write_u16_le(packet.len() as u16).await?;
        }
        let crc = crc32c::crc32c_append(self.next_seed(), packet);
        packet.extend_from_slice(&crc.to_le_bytes());
        to.write_all(packet).await?;
        packet.clear();
        Ok(())
    }

    /// Reads the next packet or whole frame. As [`Frame::read`], it is not cancel safe.
    pub async fn read<R: AsyncRead + Unpin>(&mut self, from: &mut R) -> Result<ReceivedFrames, FrameError> {
        let mut first = [0_u8];
        if from.read(&mut first).await? == 0 {
            return Err(FrameError::Closed);
        }
        let seed = self.next_seed();
        let length = match first[0] {
            WHOLE_FRAME => return Frame::read(from).await.map(ReceivedFrames::Whole),
            LONG => usize::from(from.read_u16_le().await?),
            length => usize::from(length),
        };
        let mut packet = vec![0_u8; length];
        from.read_exact(&mut packet).await?;
        let crc = from.read_u32_le().await?;
        let computed = crc32c::crc32c_append(seed, &packet);
        if computed != crc {
            return Err(FrameError::Damaged(format!(
                "its packet has checksum {computed:#010x} instead of {crc:#010x}"
            )));
        }
        let mut rest = &packet[..];
        let mut frames = Vec::new();
        while !rest.is_empty() {
            let malformed = || FrameError::Damaged("its packet is malformed".to_owned());
            let (channel, content) = self.unpack(&mut rest).ok_or_else(malformed)?;
            frames.push(from_content(channel, content)?);
        }
        Ok(ReceivedFrames::Packed(frames))
    }

    /// The channel and the content of a packet's next frame.
    fn unpack(&mut self, rest: &mut &[u8]) -> Option<(u32, &[u8])> {
        let bytes = rest.split_off(..self.position_bytes())?.iter();
        let position = bytes.rfold(0_usize, |position, byte| (position << 8) | usize::from(*byte));
        let channel = *self.channels.get(position)?;
        Some((channel, self.deltas.decode(rest)?))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::exchange::codec::encode_rows;
    use crate::flow::event::{Barrier, Signal};
    use arrow::array::{ArrayRef, Int64Array};
    use arrow::record_batch::RecordBatch;
    use holdfast_common::CheckpointId;
    use std::sync::Arc;

    /// Channel 0 does not exist.
    fn codec(channels: u32) -> PacketCodec {
        PacketCodec::new((1..=channels).map(|index| 4 * index).collect())
    }

    fn data(channel: u32, body: Vec<u8>) -> Frame {
        Frame::Data {
            channel,
            seq: 0,
            charge: 1,
            body: body.into(),
        }
    }

    async fn written(codec: &mut PacketCodec, frames: &[Frame]) -> Vec<u8> {
        let mut bytes = Vec::new();
        let frames = frames.iter().map(Frame::encode).collect();
        codec.write(&mut bytes, frames).await.unwrap();
        bytes
    }

    /// The frames up to the first error, and that error.
    async fn read_all(mut codec: PacketCodec, mut bytes: &[u8]) -> (Vec<Frame>, FrameError) {
        let mut frames = Vec::new();
        loop {
            match codec.read(&mut bytes).await {
                Ok(ReceivedFrames::Whole(frame)) => frames.push(frame),
                Ok(ReceivedFrames::Packed(packed)) => frames.extend(packed),
                Err(error) => return (frames, error),
            }
        }
    }

    #[tokio::test]
    async fn small_and_large_frames_come_back_in_order() {
        for channels in [1, 256, 257, 65_537] {
            let channel = 4 * channels;
            let mut frames = vec![Frame::Alive, data(channel, vec![1; 5000]), Frame::Alive];
            frames.extend((1..40).map(|fill| data(channel, vec![fill; 4000])));
            frames.extend([data(4, vec![2; 5000]), Frame::Credit { channel, bytes: 9 }]);
            let bytes = written(&mut codec(channels), &frames).await;
            let (read, error) = read_all(codec(channels), &bytes).await;
            assert!(matches!(error, FrameError::Closed), "{error}");
            assert!(read == frames, "{channels} channels");
        }
    }

    #[tokio::test]
    async fn a_changed_bit_a_lost_write_and_other_channels_are_noticed() {
        let mut writer = codec(2);
        let small = written(&mut writer, &[data(8, vec![1, 2])]).await;
        let large = written(&mut writer, &[data(8, vec![1; 5000])]).await;
        let last = written(&mut writer, &[data(8, vec![1, 3])]).await;
        for bit in 0..8 * small.len() {
            let mut changed = small.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(read_all(codec(2), &changed).await.0.is_empty(), "bit {bit}");
        }
        for (channels, stream, intact) in [
            (2, [&small[..], &last[..]].concat(), 1),
            (2, [&large[..], &last[..]].concat(), 1),
            (3, small.clone(), 0),
        ] {
            let (frames, error) = read_all(codec(channels), &stream).await;
            assert!(matches!(error, FrameError::Damaged(_)), "{error}");
            assert_eq!(frames.len(), intact);
        }
    }

    #[tokio::test]
    async fn a_row_and_a_barrier_take_few_bytes_after_the_first() {
        let row = |channel: u32, value: i64| {
            let column: ArrayRef = Arc::new(Int64Array::from(vec![value]));
            let rows = RecordBatch::try_from_iter([("a", column.clone()), ("b", column)]).unwrap();
            data(channel, encode_rows(&rows).unwrap())
        };
        let barrier = |channel: u32| Frame::SharedEvent {
            channel,
            count: 16,
            seq: u64::from(channel),
            event: Signal::Barrier(Barrier {
                checkpoint: CheckpointId(9),
                last_completed: CheckpointId(8),
            }),
        };
        let mut writer = codec(256);
        written(&mut writer, &[row(4, 1000), barrier(4)]).await;
        assert!(written(&mut writer, &[row(8, 2000)]).await.len() <= 24);
        let barriers: Vec<_> = (1..16).map(|sender| barrier(4 + 64 * sender)).collect();
        assert_eq!(written(&mut writer, &barriers).await.len(), 5 + 15 * 2);
    }
}
