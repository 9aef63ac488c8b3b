//! Encoding of a job record as an object in snapshot storage.
//!
//! ```text
//! "HFJ1" | protobuf body | crc32c of all before: u32 LE
//! ```

use super::state::{job_from, job_to};
use super::{CodecError, Result, malformed, unknown};
use crate::recovery::{JobRecord, MaskedScripts};
use holdfast_proto::command as pb;
use prost::Message;

const MAGIC: &[u8; 4] = b"HFJ1";

impl JobRecord {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let wire = pb::JobRecord {
            cluster_name: self.cluster_name.clone(),
            position: self.position,
            job: Some(job_to(&self.job)),
            masks_script: self.masked.current,
            masks_replaced_script: self.masked.replaced,
        };
        let mut bytes = [MAGIC, &wire.encode_to_vec()[..]].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// From the bytes of [`Self::encode`].
    ///
    /// # Errors
    /// If they are damaged, or of a later format.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let checked = bytes
            .split_last_chunk()
            .filter(|(covered, crc)| crc32c::crc32c(covered) == u32::from_le_bytes(**crc));
        let (covered, _) = checked.ok_or_else(|| CodecError::Invalid {
            what: "job record",
            reason: "checksum mismatch".to_owned(),
        })?;
        let body = covered
            .strip_prefix(MAGIC)
            .ok_or(unknown("the format of a job record"))?;
        let wire = pb::JobRecord::decode(body).map_err(malformed("job record"))?;
        Ok(Self {
            cluster_name: wire.cluster_name,
            position: wire.position,
            job: job_from(wire.job.ok_or(unknown("the job of a record"))?)?,
            masked: MaskedScripts {
                current: wire.masks_script,
                replaced: wire.masks_replaced_script,
            },
        })
    }
}
