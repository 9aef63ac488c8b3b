//! Frames on the wire. Little endian: u32 length of what follows the header, u8 type, u32 channel, u64 sequence, u32 CRC-32C
//! over type, channel, sequence and payload; then the payload.

use crate::flow::channel::Grant;
use crate::flow::event::{Barrier, Signal};
use crate::flow::rounds::Rounds;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_common::limits::{EXCHANGE_FRAME_BYTES_MAX, EXCHANGE_HELLO_BYTES_MAX};
use holdfast_common::{AttemptId, CheckpointId, Incarnation, JobId};
use holdfast_dataflow::cascade::{CascadeAction, RowCascade};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Version of the protocol; the first thing that is compared.
pub const PROTOCOL_VERSION: u32 = 2;
const HEADER: usize = 21;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSED: u8 = 3;
const DATA: u8 = 4;
const WATERMARK: u8 = 5;
const IDLE: u8 = 6;
const BARRIER: u8 = 7;
const END: u8 = 8;
const CREDIT: u8 = 9;
const ALIVE: u8 = 10;
const ROUNDS: u8 = 11;
const GRANT: u8 = 12;
const MARKER: u8 = 13;
const SHARED: u8 = 14;
const PACKETS: u8 = 15;
const CAUGHT_UP: u8 = 16;
const EXHAUSTED: u8 = 17;

/// The first byte of a marker's payload.
const SNAPSHOT_BEGIN: u8 = 0;
const SNAPSHOT_END: u8 = 1;
const TRUNCATE: u8 = 2;
const DOUBTFUL_SNAPSHOT_END: u8 = 3;
const CASCADE_DELETE: u8 = 4;
const CASCADE_SET_NULL: u8 = 5;
const CASCADE_SET: u8 = 6;

/// The first frame of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handshake {
    pub job: JobId,
    /// The attempt; others are refused.
    pub attempt: AttemptId,
    pub from: Incarnation,
    /// Who is meant.
    pub to: Incarnation,
    /// The connecting worker's data address, for messages.
    pub from_addr: String,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Frame {
    Hello(Handshake),
    Welcome,
    Refused {
        /// The attempt may yet be deployed here.
        later: bool,
        reason: String,
    },
    Data {
        channel: u32,
        /// Its sequence number in the channel.
        seq: u64,
        /// Credit that it took.
        charge: u32,
        /// See [`super::encode_rows`].
        body: Bytes,
    },
    /// Anything else that flows through a channel.
    Event {
        channel: u32,
        /// Its sequence number in the channel.
        seq: u64,
        event: Signal,
    },
    /// One signal for several channels.
    SharedEvent {
        channel: u32,
        /// The number of channels. They follow each other among the ids of the connection.
        count: u32,
        /// The wrapping sum of its sequence numbers in them.
        seq: u64,
        event: Signal,
    },
    /// Credit that is returned to the sender.
    Credit {
        channel: u32,
        bytes: u64,
    },
    /// What the receiver lets a channel hold.
    Grant {
        channel: u32,
        grant: Grant,
    },
    Alive,
    /// The first frame in each direction after the handshake. All later ones are in packets.
    Packets,
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The peer closed the connection between two frames.
    #[error("the connection was closed")]
    Closed,
    #[error("the connection failed: {0}")]
    Io(#[from] std::io::Error),
    /// The bytes are not what was sent, or not of this protocol.
    #[error("a frame is corrupt: {0}")]
    Damaged(String),
}

fn finish(kind: u8, channel: u32, seq: u64, payload: &[u8]) -> Bytes {
    finish_two(kind, channel, seq, payload, &[])
}

/// A frame whose payload is in two buffers.
fn finish_two(kind: u8, channel: u32, seq: u64, first: &[u8], second: &[u8]) -> Bytes {
    let length = first.len() + second.len();
    let mut out = BytesMut::with_capacity(HEADER + length);
    out.put_u32_le(length as u32);
    out.put_u8(kind);
    out.put_u32_le(channel);
    out.put_u64_le(seq);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&out[4..]), first);
    out.put_u32_le(crc32c::crc32c_append(crc, second));
    out.put_slice(first);
    out.put_slice(second);
    out.freeze()
}

impl Frame {
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut p = BytesMut::new();
        match self {
            Self::Hello(hello) => {
                p.put_u32_le(PROTOCOL_VERSION);
                p.put_slice(&hello.job.to_bytes());
                p.put_u64_le(hello.attempt.0);
                p.put_slice(&hello.from.to_bytes());
                p.put_slice(&hello.to.to_bytes());
                p.put_slice(hello.from_addr.as_bytes());
                finish(HELLO, 0, 0, &p)
            }
            Self::Welcome => finish(WELCOME, 0, 0, &PROTOCOL_VERSION.to_le_bytes()),
            Self::Refused { later, reason } => {
                p.put_u8(u8::from(*later));
                p.put_slice(reason.as_bytes());
                finish(REFUSED, 0, 0, &p)
            }
            Self::Data {
                channel,
                seq,
                charge,
                body,
            } => finish_two(DATA, *channel, *seq, &charge.to_le_bytes(), body),
            Self::Event { channel, seq, event } => {
                let kind = put_signal(&mut p, *event);
                finish(kind, *channel, *seq, &p)
            }
            Self::SharedEvent {
                channel,
                count,
                seq,
                event,
            } => {
                let mut signal = BytesMut::new();
                p.put_u32_le(*count);
                p.put_u8(put_signal(&mut signal, *event));
                finish_two(SHARED, *channel, *seq, &p, &signal)
            }
            Self::Credit { channel, bytes } => finish(CREDIT, *channel, 0, &bytes.to_le_bytes()),
            Self::Grant { channel, grant } => {
                p.put_u32_le(grant.rows);
                p.put_u8(grant.backpressure.map_or(0, u8::from));
                finish(GRANT, *channel, 0, &p)
            }
            Self::Alive => finish(ALIVE, 0, 0, &[]),
            Self::Packets => finish(PACKETS, 0, 0, &[]),
        }
    }

    /// Reads the next frame. Not cancel safe: a reader that stops half way must drop the connection.
    ///
    /// # Errors
    /// See [`FrameError`].
    pub async fn read<R: AsyncRead + Unpin>(from: &mut R) -> Result<Self, FrameError> {
        let mut header = [0; HEADER];
        match from.read(&mut header[..1]).await? {
            0 => return Err(FrameError::Closed),
            _ => from.read_exact(&mut header[1..]).await?,
        };
        let mut fields = &header[..];
        let length = take_u32(&mut fields)? as usize;
        let kind = take::<1>(&mut fields)?[0];
        let channel = take_u32(&mut fields)?;
        let seq = take_u64(&mut fields)?;
        let crc = take_u32(&mut fields)?;
        let limit = if kind == DATA {
            EXCHANGE_FRAME_BYTES_MAX
        } else {
            EXCHANGE_HELLO_BYTES_MAX
        };
        if length > limit {
            return Err(FrameError::Damaged(format!(
                "its length of {length} bytes exceeds the limit of {limit}"
            )));
        }
        // The charge of data goes to a buffer of its own: what follows it must be aligned.
        let mut charge = [0; 4];
        let mut computed = crc32c::crc32c(&header[4..HEADER - 4]);
        let mut rest = length;
        if kind == DATA {
            rest = rest
                .checked_sub(4)
                .ok_or_else(|| FrameError::Damaged("a data frame has no credit charge".to_owned()))?;
            from.read_exact(&mut charge).await?;
            computed = crc32c::crc32c_append(computed, &charge);
        }
        let mut payload = vec![0; rest];
        from.read_exact(&mut payload).await?;
        computed = crc32c::crc32c_append(computed, &payload);
        if computed != crc {
            return Err(FrameError::Damaged(format!(
                "checksum {computed:#010x} instead of {crc:#010x}"
            )));
        }
        decode(kind, channel, seq, u32::from_le_bytes(charge), payload.into())
    }
}

/// The channel of an encoded frame, which a keepalive does not have, and its content: its type and its payload.
pub fn content_of(frame: &[u8]) -> (Option<u32>, Vec<u8>) {
    let kind = frame[4];
    let channel = u32::from_le_bytes([frame[5], frame[6], frame[7], frame[8]]);
    let content = [&frame[4..5], &frame[HEADER..]].concat();
    ((kind != ALIVE).then_some(channel), content)
}

/// The frame with this content. Its sequence number is 0.
pub fn from_content(channel: u32, mut content: &[u8]) -> Result<Frame, FrameError> {
    let [kind] = take::<1>(&mut content)?;
    let charge = if kind == DATA { take_u32(&mut content)? } else { 0 };
    decode(kind, channel, 0, charge, Bytes::copy_from_slice(content))
}

fn decode(kind: u8, channel: u32, seq: u64, charge: u32, payload: Bytes) -> Result<Frame, FrameError> {
    let mut rest = &payload[..];
    let frame = match kind {
        HELLO => return decode_hello(rest),
        WELCOME => match take_u32(&mut rest)? {
            PROTOCOL_VERSION => Frame::Welcome,
            other => return Err(FrameError::Damaged(format!("protocol version {other}"))),
        },
        REFUSED => {
            let later = take::<1>(&mut rest)?[0] != 0;
            return Ok(Frame::Refused {
                later,
                reason: String::from_utf8_lossy(rest).into_owned(),
            });
        }
        DATA => {
            return Ok(Frame::Data {
                channel,
                seq,
                charge,
                body: payload,
            });
        }
        SHARED => {
            let count = take_u32(&mut rest)?;
            let [signal_kind] = take::<1>(&mut rest)?;
            Frame::SharedEvent {
                channel,
                count,
                seq,
                event: take_signal(signal_kind, &mut rest)?,
            }
        }
        CREDIT => Frame::Credit {
            channel,
            bytes: take_u64(&mut rest)?,
        },
        GRANT => Frame::Grant {
            channel,
            grant: Grant {
                rows: take_u32(&mut rest)?,
                backpressure: std::num::NonZeroU8::new(take::<1>(&mut rest)?[0]),
            },
        },
        ALIVE => Frame::Alive,
        PACKETS => Frame::Packets,
        _ => Frame::Event {
            channel,
            seq,
            event: take_signal(kind, &mut rest)?,
        },
    };
    if rest.is_empty() {
        Ok(frame)
    } else {
        Err(FrameError::Damaged(format!("{} trailing bytes", rest.len())))
    }
}

/// Writes a signal's payload, and returns its type.
fn put_signal(payload: &mut BytesMut, signal: Signal) -> u8 {
    match signal {
        Signal::Watermark(at_ms) => {
            payload.put_i64_le(at_ms);
            WATERMARK
        }
        Signal::Idle => IDLE,
        Signal::CaughtUp => CAUGHT_UP,
        Signal::Exhausted => EXHAUSTED,
        Signal::Barrier(barrier) => {
            payload.put_u64_le(barrier.checkpoint.0);
            payload.put_u64_le(barrier.last_completed.0);
            BARRIER
        }
        Signal::Rounds(rounds) => {
            payload.put_u64_le(rounds.oldest);
            payload.put_u64_le(rounds.newest);
            ROUNDS
        }
        Signal::Marker(marker) => {
            match marker {
                SnapshotMarker::Begin => payload.put_u8(SNAPSHOT_BEGIN),
                SnapshotMarker::End => payload.put_u8(SNAPSHOT_END),
                SnapshotMarker::Truncate => payload.put_u8(TRUNCATE),
                SnapshotMarker::DoubtfulEnd(occurrence) => {
                    payload.put_u8(DOUBTFUL_SNAPSHOT_END);
                    payload.put_u64_le(occurrence);
                }
                SnapshotMarker::Cascade { cascade, is_last } => put_cascade(payload, cascade, is_last),
            }
            MARKER
        }
        Signal::End => END,
    }
}

fn put_cascade(payload: &mut BytesMut, cascade: RowCascade, is_last: bool) {
    let (action, new_key) = match cascade.action {
        CascadeAction::Delete => (CASCADE_DELETE, [0; 2]),
        CascadeAction::SetNull => (CASCADE_SET_NULL, [0; 2]),
        CascadeAction::Set(key) => (CASCADE_SET, key),
    };
    payload.put_u8(action);
    payload.put_u8(is_last.into());
    for column in cascade.columns {
        payload.put_u32_le(column as u32);
    }
    for value in cascade.referenced.into_iter().chain(new_key) {
        payload.put_i64_le(value);
    }
}

fn take_cascade(action: u8, rest: &mut &[u8]) -> Result<SnapshotMarker, FrameError> {
    let is_last = take::<1>(rest)? != [0];
    let columns = [take_u32(rest)? as usize, take_u32(rest)? as usize];
    let referenced = [take_u64(rest)? as i64, take_u64(rest)? as i64];
    let new_key = [take_u64(rest)? as i64, take_u64(rest)? as i64];
    let action = match action {
        CASCADE_DELETE => CascadeAction::Delete,
        CASCADE_SET_NULL => CascadeAction::SetNull,
        _ => CascadeAction::Set(new_key),
    };
    let cascade = RowCascade {
        columns,
        referenced,
        action,
    };
    Ok(SnapshotMarker::Cascade { cascade, is_last })
}

fn take_signal(kind: u8, rest: &mut &[u8]) -> Result<Signal, FrameError> {
    Ok(match kind {
        WATERMARK => Signal::Watermark(take_u64(rest)? as i64),
        IDLE => Signal::Idle,
        CAUGHT_UP => Signal::CaughtUp,
        EXHAUSTED => Signal::Exhausted,
        BARRIER => Signal::Barrier(Barrier {
            checkpoint: CheckpointId(take_u64(rest)?),
            last_completed: CheckpointId(take_u64(rest)?),
        }),
        ROUNDS => Signal::Rounds(Rounds {
            oldest: take_u64(rest)?,
            newest: take_u64(rest)?,
        }),
        MARKER => Signal::Marker(match take::<1>(rest)? {
            [SNAPSHOT_BEGIN] => SnapshotMarker::Begin,
            [SNAPSHOT_END] => SnapshotMarker::End,
            [TRUNCATE] => SnapshotMarker::Truncate,
            [DOUBTFUL_SNAPSHOT_END] => SnapshotMarker::DoubtfulEnd(take_u64(rest)?),
            [action @ (CASCADE_DELETE | CASCADE_SET_NULL | CASCADE_SET)] => take_cascade(action, rest)?,
            [other] => return Err(FrameError::Damaged(format!("unknown snapshot marker {other}"))),
        }),
        END => Signal::End,
        other => return Err(FrameError::Damaged(format!("unknown type {other}"))),
    })
}

fn decode_hello(mut rest: &[u8]) -> Result<Frame, FrameError> {
    let version = take_u32(&mut rest)?;
    if version != PROTOCOL_VERSION {
        return Err(FrameError::Damaged(format!(
            "the peer speaks protocol version {version}, this worker {PROTOCOL_VERSION}"
        )));
    }
    let job = JobId(u128::from_be_bytes(take(&mut rest)?));
    let attempt = AttemptId(take_u64(&mut rest)?);
    let from = Incarnation(u128::from_be_bytes(take(&mut rest)?));
    let to = Incarnation(u128::from_be_bytes(take(&mut rest)?));
    let from_addr = String::from_utf8_lossy(rest).into_owned();
    Ok(Frame::Hello(Handshake {
        job,
        attempt,
        from,
        to,
        from_addr,
    }))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], FrameError> {
    let (head, tail) = rest
        .split_first_chunk::<N>()
        .ok_or_else(|| FrameError::Damaged("it is truncated".to_owned()))?;
    *rest = tail;
    Ok(*head)
}

fn take_u32(rest: &mut &[u8]) -> Result<u32, FrameError> {
    take(rest).map(u32::from_le_bytes)
}

fn take_u64(rest: &mut &[u8]) -> Result<u64, FrameError> {
    take(rest).map(u64::from_le_bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn frames() -> Vec<Frame> {
        let barrier = Barrier {
            checkpoint: CheckpointId(9),
            last_completed: CheckpointId(7),
        };
        let hello = Handshake {
            job: JobId(1),
            attempt: AttemptId(2),
            from: Incarnation(3),
            to: Incarnation(4),
            from_addr: "host:1".to_owned(),
        };
        let mut all = vec![
            Frame::Hello(hello),
            Frame::Welcome,
            Frame::Packets,
            Frame::Refused {
                later: true,
                reason: "not yet".to_owned(),
            },
            Frame::Data {
                channel: 5,
                seq: 6,
                charge: 7,
                body: Bytes::from_static(b"rows"),
            },
            Frame::Credit {
                channel: 5,
                bytes: 1 << 40,
            },
            Frame::Grant {
                channel: 5,
                grant: Grant {
                    rows: 90,
                    backpressure: std::num::NonZeroU8::new(1),
                },
            },
        ];
        for event in [
            Signal::Watermark(-5),
            Signal::Idle,
            Signal::Barrier(barrier),
            Signal::Marker(SnapshotMarker::Truncate),
            Signal::Marker(SnapshotMarker::Cascade {
                cascade: RowCascade {
                    columns: [1, 2],
                    referenced: [-3, 4],
                    action: CascadeAction::Set([5, -6]),
                },
                is_last: true,
            }),
            Signal::Marker(SnapshotMarker::DoubtfulEnd(7 << 40)),
            Signal::CaughtUp,
            Signal::Exhausted,
            Signal::End,
        ] {
            all.push(Frame::Event {
                channel: 8,
                seq: 9,
                event,
            });
            all.push(Frame::SharedEvent {
                channel: 8,
                count: 16,
                seq: 9,
                event,
            });
        }
        all
    }

    async fn read(bytes: &[u8]) -> Result<Frame, FrameError> {
        Frame::read(&mut { bytes }).await
    }

    #[tokio::test]
    async fn frames_come_back() {
        for frame in frames() {
            assert_eq!(read(&frame.encode()).await.unwrap(), frame);
        }
        assert!(matches!(read(&[]).await, Err(FrameError::Closed)));
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_noticed(which in 0..frames().len(), at: prop::sample::Index, bit in 0u8..8) {
            let mut bytes = frames()[which].encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            prop_assert!(runtime.block_on(read(&bytes)).is_err());
        }
    }
}
