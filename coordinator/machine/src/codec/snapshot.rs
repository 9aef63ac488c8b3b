//! A snapshot of the state as one checksummed stream of bytes, and the digest by which coordinators compare theirs.
//!
//! Layout, little-endian: magic (8 bytes), format version (u32), records (u32 length + protobuf each, the last one
//! being `End` with the number of records before it), the digest of the records (16 bytes), crc32c of everything before it
//! (u32). Knows no files.
//!
//! ZooKeeper's data tree and the SQL catalogs have no records until they are used, so a state without them keeps the bytes and
//! the digest that earlier releases compute.

use super::state::{
    cluster_from, cluster_to, job_from, job_to, leader_from, leader_to, lost_cluster_from, lost_cluster_to,
    session_from, session_to, worker_from, worker_to,
};
use super::{CodecError, Result, blocklist, catalog, malformed, timeline, unknown, wide, wide_bytes};
use crate::recovery_wait::RecoveryWait;
use crate::state::{KvEntry, State};
use holdfast_common::JobId;
use holdfast_common::inject::{self, bugs};
use holdfast_proto::command as pb;
use holdfast_proto::zookeeper::TreeRecord;
use holdfast_tree::{TreeLoadError, TreeLoader};
use pb::snapshot_record::Body;
use prost::Message;
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

const MAGIC: &[u8; 8] = b"HFSTATE\0";
/// Of what this build writes and reads.
const VERSION: u32 = 2;
const PREFIX_BYTES: usize = MAGIC.len() + 4;
const DIGEST_BYTES: usize = 16;
const CRC_BYTES: usize = 4;

/// Equal states have equal digests; a difference between coordinators at the same log index is a defect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateDigest(pub [u8; 16]);

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({self})")
    }
}

/// Why a snapshot cannot be read from a stream.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotReadError {
    #[error("failed to read the snapshot: {0}")]
    Io(#[from] io::Error),
    /// Its bytes are not a snapshot that this build reads.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

type ReadResult<T> = std::result::Result<T, SnapshotReadError>;

/// How ZooKeeper's data tree is represented among the records.
#[derive(Clone, Copy)]
enum TreeForm {
    /// In full, as a snapshot stores it.
    Records,
    /// By the digest that it maintains, which costs nothing whatever its size.
    Digest,
}

impl State {
    /// The whole state: versioned, checksummed, and with its digest.
    #[must_use]
    pub fn snapshot_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(4096);
        let written = self.write_snapshot(&mut bytes);
        debug_assert!(written.is_ok(), "a Vec grows as needed");
        bytes
    }

    /// Writes the bytes of [`Self::snapshot_bytes`] record by record, so `out` should have a buffer.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn write_snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut crc = 0;
        let mut write = |bytes: &[u8]| {
            crc = crc32c::crc32c_append(crc, bytes);
            out.write_all(bytes)
        };
        write(MAGIC)?;
        write(&VERSION.to_le_bytes())?;
        let mut hash = Xxh3::new();
        self.for_each_record(TreeForm::Records, &mut |record| {
            hash.update(record);
            write(record)
        })?;
        write(&hash.digest128().to_be_bytes())?;
        out.write_all(&crc.to_le_bytes())
    }

    /// From the bytes of [`Self::snapshot_bytes`].
    ///
    /// # Errors
    /// If the bytes are damaged, truncated or of another format version, or if they decode to a different state than was
    /// written, which a checksum of the bytes would not detect.
    pub fn from_snapshot_bytes(bytes: &[u8]) -> Result<Self> {
        Self::read_snapshot(&mut { bytes }).map_err(of_slice)
    }

    /// As [`Self::from_snapshot_bytes`], from a stream that ends with the snapshot. It should have a buffer.
    ///
    /// # Errors
    /// Those of the stream too.
    pub fn read_snapshot(input: &mut dyn Read) -> ReadResult<Self> {
        let mut input = ChecksumReader { input, crc: 0 };
        let mut buffer = Vec::new();
        if !read_exactly(&mut input, PREFIX_BYTES, &mut buffer)? || !buffer.starts_with(MAGIC) {
            return Err(damaged("it is too short or is not a snapshot").into());
        }
        let found = u32_at(&buffer, MAGIC.len());
        if found != VERSION {
            let supported = VERSION;
            return Err(CodecError::Version { found, supported }.into());
        }
        let state = match Self::from_records(&mut input) {
            Err(error @ SnapshotReadError::Io(_)) => return Err(error),
            state => state,
        };
        let has_trailer = read_exactly(&mut input, DIGEST_BYTES + CRC_BYTES, &mut buffer)?;
        let excess_bytes = io::copy(&mut input, &mut io::sink())?;
        // Any bytes that are followed by their own CRC have the same CRC. A mismatch explains an invalid record, so it comes
        // first.
        if input.crc != crc32c::crc32c(&[0; CRC_BYTES]) {
            return Err(damaged("checksum mismatch: it is corrupt or truncated").into());
        }
        let state = state?;
        let Some(written) = buffer.first_chunk().filter(|_| has_trailer && excess_bytes == 0) else {
            return Err(damaged("the end record is not followed by the digest").into());
        };
        let read = state.digest_with(TreeForm::Records);
        if read != StateDigest(*written) {
            return Err(damaged(format!(
                "digest mismatch: the state was written with digest {} and reads back with {read}",
                StateDigest(*written)
            ))
            .into());
        }
        Ok(state)
    }

    /// Decodes the records of a snapshot without its checksum and digest, which random input would never match.
    ///
    /// # Errors
    /// If they are invalid.
    #[cfg(feature = "fuzzing")]
    pub fn from_snapshot_records(records: &[u8]) -> Result<Self> {
        Self::from_records(&mut { records }).map_err(of_slice)
    }

    fn from_records(input: &mut dyn Read) -> ReadResult<Self> {
        let mut buffer = Vec::new();
        let mut state = None;
        let mut tree: Option<TreeLoader> = None;
        let mut records = 0_u64;
        loop {
            let body = read_record(input, &mut buffer)?;
            match (body, &mut state) {
                (Body::Header(header), None) => state = Some(header_from(header)?),
                (Body::End(end), Some(_)) => {
                    if end.records != records {
                        return Err(damaged("the end record does not match the snapshot's content").into());
                    }
                    break;
                }
                (Body::Zookeeper(bytes), Some(_)) => {
                    // From a slice, so that a node's data does not keep its whole record in memory.
                    let record = TreeRecord::decode(&bytes[..]).map_err(malformed("data tree record"))?;
                    tree.get_or_insert_default().push(record).map_err(invalid_tree)?;
                }
                (body, Some(state)) => insert(state, body)?,
                (_, None) => return Err(damaged("it does not begin with a header").into()),
            }
            records += 1;
        }
        let mut state = state.ok_or_else(|| damaged("it is empty"))?;
        if let Some(tree) = tree {
            state.zookeeper = tree.finish().map_err(invalid_tree)?;
        }
        Ok(state)
    }

    #[must_use]
    pub fn digest(&self) -> StateDigest {
        self.digest_with(TreeForm::Digest)
    }

    fn digest_with(&self, tree: TreeForm) -> StateDigest {
        let mut hash = Xxh3::new();
        let hashed = self.for_each_record(tree, &mut |record| {
            hash.update(record);
            Ok(())
        });
        debug_assert!(hashed.is_ok());
        StateDigest(hash.digest128().to_be_bytes())
    }

    /// Every record with its length before it, in the one order that equal states have.
    fn for_each_record(
        &self,
        tree: TreeForm,
        sink: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(1024);
        let mut records = 0_u64;
        let mut put = |body: Body| {
            buffer.clear();
            buffer.extend_from_slice(&[0; 4]);
            let record = pb::SnapshotRecord { body: Some(body) };
            // A Vec grows as needed, so that encoding cannot fail; a failed one would be found by the checksum's reader.
            let encoded = record.encode(&mut buffer);
            debug_assert!(encoded.is_ok());
            let length = u32::try_from(buffer.len() - 4).unwrap_or(u32::MAX).to_le_bytes();
            buffer[..4].copy_from_slice(&length);
            records += 1;
            sink(&buffer).map(|()| records)
        };
        let mut written = put(Body::Header(pb::Header {
            applied: self.applied,
            now_ms: self.now_ms,
            cluster: self.cluster.as_ref().map(cluster_to),
            leader: self.leader.as_ref().map(leader_to),
            feature_level: self.feature_level,
            feature_level_since: self.feature_level_since,
            feature_levels_skipped: self.feature_levels_skipped,
            recovery_wait: match self.recovery_wait {
                RecoveryWait::Unchecked => None,
                RecoveryWait::For(lost) => Some(lost_cluster_to(Some(lost))),
                RecoveryWait::Over => Some(lost_cluster_to(None)),
            },
            founded_as: self.takeover.map(|takeover| pb::TakeOver {
                cluster_id: wide_bytes(takeover.founded_as.0),
                generation: takeover.generation,
            }),
        }))?;
        for worker in self.workers.values() {
            written = put(Body::Worker(worker_to(worker)))?;
        }
        for block in self.blocks.values() {
            written = put(Body::Block(blocklist::block_to(block)))?;
        }
        for job in self.jobs.values() {
            written = put(Body::Job(job_to(job)))?;
        }
        for (key, job) in &self.submissions {
            written = put(Body::Submission(pb::Submission {
                key: key.clone(),
                job: wide_bytes(job.0),
            }))?;
        }
        for (id, session) in self
            .sessions
            .iter()
            .filter(|_| !inject::bug(bugs::DEDUP_NOT_IN_SNAPSHOT))
        {
            written = put(Body::Session(session_to(*id, session)))?;
        }
        for (key, entry) in &self.kv {
            written = put(Body::Kv(pb::KvRecord {
                key: key.clone(),
                value: entry.value.clone(),
                revision: entry.revision,
            }))?;
        }
        for entry in self.timeline.values() {
            written = put(Body::Timeline(timeline::entry_to(entry)))?;
        }
        if self.catalog.revision > 0 {
            written = put(Body::Catalog(catalog::store_to(&self.catalog)))?;
        }
        for record in self.restore.records(matches!(tree, TreeForm::Digest)) {
            written = put(Body::Restore(record))?;
        }
        match tree {
            _ if self.zookeeper.position() == 0 => {}
            TreeForm::Records => {
                for record in self.zookeeper.records() {
                    written = put(Body::Zookeeper(record.encode_to_vec().into()))?;
                }
            }
            TreeForm::Digest => {
                let digest = self.zookeeper.digest().to_le_bytes();
                written = put(Body::Zookeeper(digest.to_vec().into()))?;
            }
        }
        put(Body::End(pb::End { records: written })).map(drop)
    }
}

fn damaged(reason: impl Into<String>) -> CodecError {
    CodecError::Damaged {
        reason: reason.into(),
    }
}

fn invalid_tree(error: TreeLoadError) -> CodecError {
    CodecError::Invalid {
        what: "ZooKeeper's data tree",
        reason: error.to_string(),
    }
}

/// Reading a slice never fails.
fn of_slice(error: SnapshotReadError) -> CodecError {
    match error {
        SnapshotReadError::Codec(error) => error,
        SnapshotReadError::Io(error) => damaged(error.to_string()),
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut array = [0; 4];
    array.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(array)
}

struct ChecksumReader<'a> {
    input: &'a mut dyn Read,
    crc: u32,
}

impl Read for ChecksumReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.crc = crc32c::crc32c_append(self.crc, &buffer[..length]);
        Ok(length)
    }
}

/// Replaces the buffer's content. False if the stream ends first. A corrupt length allocates no more than the stream has.
fn read_exactly(input: &mut dyn Read, bytes: usize, buffer: &mut Vec<u8>) -> io::Result<bool> {
    buffer.clear();
    Ok(input.take(bytes as u64).read_to_end(buffer)? == bytes)
}

fn read_record(input: &mut dyn Read, buffer: &mut Vec<u8>) -> ReadResult<Body> {
    if !read_exactly(input, 4, buffer)? {
        return Err(damaged("the end record is missing").into());
    }
    if !read_exactly(input, u32_at(buffer, 0) as usize, buffer)? {
        return Err(damaged("a record is longer than the file").into());
    }
    let record = pb::SnapshotRecord::decode(buffer.as_slice()).map_err(malformed("snapshot record"))?;
    Ok(record.body.ok_or(unknown("snapshot record"))?)
}

fn takeover_from(wire: pb::TakeOver) -> Result<crate::recovery::Takeover> {
    Ok(crate::recovery::Takeover {
        generation: wire.generation,
        founded_as: holdfast_common::ClusterId(wide("cluster id", &wire.cluster_id)?),
    })
}

fn header_from(header: pb::Header) -> Result<State> {
    Ok(State {
        applied: header.applied,
        now_ms: header.now_ms,
        cluster: header.cluster.map(cluster_from).transpose()?,
        leader: header.leader.map(leader_from).transpose()?,
        feature_level: header.feature_level,
        feature_level_since: header.feature_level_since,
        feature_levels_skipped: header.feature_levels_skipped,
        recovery_wait: match &header.recovery_wait {
            None => RecoveryWait::Unchecked,
            Some(wait) => lost_cluster_from(wait)?.map_or(RecoveryWait::Over, RecoveryWait::For),
        },
        takeover: header.founded_as.map(takeover_from).transpose()?,
        ..State::default()
    })
}

fn insert(state: &mut State, body: Body) -> Result<()> {
    fn once<V>(replaced: Option<V>) -> Result<()> {
        match replaced {
            None => Ok(()),
            Some(_) => Err(damaged("it contains a duplicate record")),
        }
    }
    match body {
        Body::Worker(w) => {
            let worker = worker_from(w)?;
            once(state.workers.insert(worker.resource_id.clone(), worker))
        }
        Body::Block(block) => {
            let block = blocklist::block_from(block)?;
            once(state.blocks.insert(block.resource_id.clone(), block))
        }
        Body::Job(j) => {
            let job = job_from(j)?;
            once(state.jobs.insert(job.id, Arc::new(job)))
        }
        Body::Submission(s) => once(state.submissions.insert(s.key, JobId(wide("job id", &s.job)?))),
        Body::Session(s) => {
            let (id, session) = session_from(s)?;
            once(state.sessions.insert(id, session))
        }
        Body::Kv(kv) => {
            let entry = KvEntry {
                value: kv.value,
                revision: kv.revision,
            };
            state.kv_bytes += kv.key.len() + entry.value.len();
            once(state.kv.insert(kv.key, entry))
        }
        Body::Catalog(record) => {
            let earlier = std::mem::replace(&mut state.catalog, catalog::store_from(record)?);
            once((earlier.revision > 0).then_some(earlier))
        }
        Body::Timeline(entry) => {
            let entry = timeline::entry_from(entry)?;
            once(state.timeline.insert(entry.id.clone(), entry))
        }
        Body::Restore(record) => state.restore.load(record),
        Body::Header(_) | Body::End(_) | Body::Zookeeper(_) => Err(damaged("it contains a misplaced record")),
    }
}
