//! Sightings as protobuf, and the file that keeps them over a restart.
//!
//! The file is never synced. Any older version of it is true as well, and a torn one is ignored.

use super::witness::Sighting;
use crate::codec::{dir_from, dir_to, log_id_opt_from, log_id_to};
use crate::store::RaftLogPosition;
use crate::types::LeaderId;
use holdfast_proto::raft as pb;
use prost::Message;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The CRC-32C and the length of the body, little-endian, and then the body. Bytes of a longer version may follow.
const FILE: &str = "log-positions";

pub(super) fn position_to(position: RaftLogPosition) -> pb::LogPosition {
    pb::LogPosition {
        leader: Some(pb::LeaderId {
            term: position.leader.term,
            node: position.leader.node_id,
        }),
        entry: position.entry.as_ref().map(log_id_to),
    }
}

pub(super) fn position_from(wire: Option<&pb::LogPosition>) -> Option<RaftLogPosition> {
    let wire = wire?;
    let leader = wire.leader?;
    Some(RaftLogPosition {
        leader: LeaderId {
            term: leader.term,
            node_id: leader.node,
        },
        entry: log_id_opt_from(wire.entry).ok()?,
    })
}

pub(super) fn sighting_to(id: u64, seen: Sighting) -> pb::Sighting {
    pb::Sighting {
        node: id,
        dir: dir_to(seen.dir),
        position: Some(position_to(seen.position)),
        stored: seen.is_stored,
        replaceable: seen.is_replaceable,
    }
}

pub(super) fn sighting_from(wire: &pb::Sighting) -> Option<Sighting> {
    Some(Sighting {
        dir: dir_from(&wire.dir).ok()?,
        position: position_from(wire.position.as_ref())?,
        is_stored: wire.stored,
        is_replaceable: wire.replaceable,
    })
}

pub(super) fn write_file(data_dir: &Path, positions: &pb::LogPositions) -> io::Result<()> {
    let body = positions.encode_to_vec();
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    let bytes = [
        &crc32c::crc32c(&body).to_le_bytes()[..],
        &length.to_le_bytes(),
        &body,
    ]
    .concat();
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(data_dir.join(FILE))?;
    file.write_all_at(&bytes, 0)
}

pub(super) fn read_file(data_dir: &Path) -> Option<pb::LogPositions> {
    let bytes = std::fs::read(data_dir.join(FILE)).ok()?;
    let (crc, rest) = bytes.split_first_chunk::<4>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let is_intact = crc32c::crc32c(body) == u32::from_le_bytes(*crc);
    pb::LogPositions::decode(body).ok().filter(|_| is_intact)
}

/// The index of an entry that the coordinator with this data directory knew to be committed.
pub(crate) fn stored_commit_index(data_dir: &Path) -> Option<u64> {
    let committed = position_from(read_file(data_dir)?.committed.as_ref())?;
    Some(committed.entry?.index())
}
