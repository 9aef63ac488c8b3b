//! What the first bytes of a backup reveal, so that finding a cluster by its name reads no whole backup.

use crate::state::State;
use holdfast_proto::command as pb;
use prost::Message;

/// The magic and the version of a snapshot.
const HEADER_OFFSET: usize = 12;

impl State {
    /// The name of the cluster whose snapshot begins with these bytes. No checksum is verified.
    #[must_use]
    pub fn cluster_name_in(start: &[u8]) -> Option<String> {
        let (length, rest) = start.get(HEADER_OFFSET..)?.split_first_chunk()?;
        let record = rest.get(..u32::from_le_bytes(*length) as usize)?;
        match pb::SnapshotRecord::decode(record).ok()?.body? {
            pb::snapshot_record::Body::Header(header) => Some(header.cluster?.name),
            _ => None,
        }
    }
}
