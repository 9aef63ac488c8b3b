//! Restores the catalogs, the key-value store and ZooKeeper's tree of a lost cluster (docs/internals/adr/0044).
//!
//! The data arrives in chunks and is staged, where no client sees it. One entry then commits all of it. Servers and gateways
//! follow the tree batch by batch, so the staged tree takes the live one's place at the start of the next batch.
//!
//! No step may read the live tree: a coordinator's second copy of the state has a later tree when it repeats them. So the
//! proposer checks that the tree has no data, and the batch checks it again.

use crate::apply::ApplyResult;
use crate::command::{Rejection, Response};
use crate::levels::BACKUPS;
use crate::state::{KvEntry, State};
use holdfast_common::ClusterId;
use holdfast_common::catalog::{DefinitionKey, DefinitionWrites};
use holdfast_common::clock::UnixMillis;
use holdfast_common::limits::{KV_BYTES_MAX, KV_ENTRIES_MAX, KV_VALUE_BYTES_MAX, ZOOKEEPER_ENTRY_BYTES_MAX};
use holdfast_proto::zookeeper::NodeRecord;
use holdfast_tree::RestoredNodes;
use imbl::OrdMap;
use prost::bytes::Bytes;
use std::sync::Arc;

/// Zxids and revisions continue at least this far above the source's: more than an hour of [`WRITES_PER_MS_MAX`].
const NUMBER_GAP: u64 = 1 << 32;
/// More than any cluster writes. The lost one may have run on since its backup, and so may an earlier restore of that backup.
const WRITES_PER_MS_MAX: u64 = 1_000;
/// Some seventy years. With this bound and the next, zxids stay far from overflowing.
const AGE_MS_MAX: u64 = 1 << 41;
/// The greatest zxid or revision of a source.
const SOURCE_NUMBER_MAX: u64 = 1 << 62;
/// A record has at most one node, which was made by a few requests.
const RECORD_BYTES_MAX: usize = 4 * ZOOKEEPER_ENTRY_BYTES_MAX;

/// The copy of a lost cluster's state that is restored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoreSource {
    pub cluster: ClusterId,
    /// See [`State::position`].
    pub position: u64,
    /// The time of its last entry.
    pub time_ms: UnixMillis,
    /// Its tree's zxid; 0 if the tree was never used.
    pub zxid: i64,
    /// No revision of its key-value store is greater.
    pub revision: u64,
    /// The nodes that clients have made, without ephemeral ones.
    pub znodes: u64,
    pub keys: u64,
}

/// One step of a restore. Each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreStep {
    /// Starts over, without what was staged before.
    Begin(RestoreSource),
    /// The next bytes of [`crate::backup::RestorableData::chunks`].
    Chunk {
        /// The bytes before them.
        offset: u64,
        /// They may end within a record.
        data: Bytes,
    },
    /// Makes the staged data current.
    Commit {
        /// That of the source.
        position: u64,
        /// Of all chunks.
        crc32c: u32,
    },
    /// Frees the staged data. After a commit, a batch must come first.
    Release,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    /// The revision of a key is this plus the index of its entry.
    pub revision_base: u64,
    /// The source of the last restore that was committed, with the zxid at which its tree continues.
    pub restored: Option<RestoreSource>,
    pub(crate) staged: Option<StagedData>,
}

/// The data of a restore in progress. A clone is cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StagedData {
    pub(crate) source: RestoreSource,
    pub(crate) received_bytes: u64,
    pub(crate) crc32c: u32,
    /// The start of a record that continues in the next chunk.
    pub(crate) partial_record: Bytes,
    /// Set by the commit: the zxid at which the tree continues. Only `nodes` are left then.
    pub(crate) committed_zxid: Option<i64>,
    pub(crate) nodes: RestoredNodes,
    pub(crate) kv: OrdMap<String, KvEntry>,
    pub(crate) kv_bytes: usize,
    pub(crate) definitions: OrdMap<DefinitionKey, Arc<str>>,
}

pub(crate) enum RestoredItem {
    Node(NodeRecord),
    Kv(String, KvEntry),
    Definition(DefinitionKey, Arc<str>),
}

impl StagedData {
    pub(crate) fn push(&mut self, item: RestoredItem) -> Result<(), Rejection> {
        match item {
            RestoredItem::Node(record) => self.nodes.push(record).map_err(invalid)?,
            RestoredItem::Kv(key, entry) => {
                self.kv_bytes += key.len() + entry.value.len();
                let is_too_large = entry.value.len() > KV_VALUE_BYTES_MAX || self.kv_bytes > KV_BYTES_MAX;
                if is_too_large || self.kv.len() >= KV_ENTRIES_MAX || self.kv.insert(key, entry).is_some() {
                    return Err(invalid(
                        "a key is repeated, or the key-value store exceeds its limits",
                    ));
                }
            }
            RestoredItem::Definition(key, sql) => drop(self.definitions.insert(key, sql)),
        }
        Ok(())
    }

    fn append(&mut self, data: &[u8], revision: u64) -> Result<(), Rejection> {
        self.received_bytes += data.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, data);
        let joined = [&self.partial_record[..], data].concat();
        let mut rest = &joined[..];
        while let Some((length, after)) = rest.split_first_chunk() {
            let length = u32::from_le_bytes(*length) as usize;
            if length > RECORD_BYTES_MAX {
                return Err(invalid(format_args!("a record has {length} bytes")));
            }
            let Some((record, after)) = after.split_at_checked(length) else {
                break;
            };
            let mut item = RestoredItem::decode(record).map_err(invalid)?;
            if let RestoredItem::Kv(_, entry) = &mut item {
                entry.revision = revision;
            }
            self.push(item)?;
            rest = after;
        }
        self.partial_record = Bytes::copy_from_slice(rest);
        Ok(())
    }
}

fn invalid(reason: impl std::fmt::Display) -> Rejection {
    Rejection::Conflict(format!("the data to restore is invalid: {reason}"))
}

fn in_use(what: impl std::fmt::Display) -> Rejection {
    Rejection::Conflict(format!(
        "this cluster is in use: {what}. A restore never replaces data. Stop the clients and delete it, or restore into a \
         new, empty cluster"
    ))
}

fn superseded() -> Rejection {
    Rejection::Conflict(
        "another restore has started meanwhile; wait for it, or repeat the command".to_owned(),
    )
}

impl State {
    /// The revision of a key that the entry at `index` writes.
    #[must_use]
    pub fn revision_at(&self, index: u64) -> u64 {
        self.restore.revision_base.saturating_add(index)
    }

    /// Whether this copy or a later one of its cluster is restored, and its tree has not been emptied since.
    #[must_use]
    pub fn has_restored(&self, source: &RestoreSource) -> bool {
        let covers = |restored: RestoreSource| {
            restored.cluster == source.cluster && restored.position >= source.position
        };
        let is_emptied = source.znodes > 0 && self.zookeeper.client_nodes() == 0 && !self.has_due_tree();
        self.restore.restored.is_some_and(covers) && !self.has_missed_tree() && !is_emptied
    }

    /// Whether the last restore came without its tree, because a client made a node just before the commit.
    #[must_use]
    pub fn has_missed_tree(&self) -> bool {
        let is_missing =
            |restored: RestoreSource| restored.znodes > 0 && restored.zxid > self.zookeeper.zxid();
        self.restore.restored.is_some_and(is_missing) && !self.has_due_tree()
    }

    /// Whether data of a restore takes memory.
    #[must_use]
    pub fn has_staged_data(&self) -> bool {
        self.restore.staged.is_some()
    }

    /// Whether a committed tree waits for the next batch.
    #[must_use]
    pub fn has_due_tree(&self) -> bool {
        self.due_tree().is_some()
    }

    /// Checks that a restore would replace no data. Catalogs are not an obstacle, because they only get the missing definitions.
    ///
    /// # Errors
    /// If the tree or the key-value store has data both here and in the source, and below the feature level.
    pub fn may_restore(&self, source: &RestoreSource) -> Result<(), Rejection> {
        self.may_restore_keys(source)?;
        let znodes = self.zookeeper.client_nodes();
        if self.has_due_tree() {
            return Err(in_use("another restore has just been committed"));
        }
        if source.znodes > 0 && znodes > 0 {
            return Err(in_use(format_args!(
                "its ZooKeeper tree has data (znodes: {znodes})"
            )));
        }
        Ok(())
    }

    /// Checks the same for the restore in progress, if there is one.
    ///
    /// # Errors
    /// As [`Self::may_restore`].
    pub fn may_commit_restore(&self) -> Result<(), Rejection> {
        uncommitted(self).map_or(Ok(()), |staged| self.may_restore(&staged.source))
    }

    fn may_restore_keys(&self, source: &RestoreSource) -> Result<(), Rejection> {
        self.require_level(
            BACKUPS,
            "a restore of the catalogs, the key-value store and ZooKeeper's tree",
        )?;
        if source.keys > 0 && !self.kv.is_empty() {
            return Err(in_use(format_args!(
                "its key-value store has data (keys: {})",
                self.kv.len()
            )));
        }
        Ok(())
    }

    /// The committed nodes and their zxid, if they have yet to replace the live ones, and may.
    fn due_tree(&self) -> Option<(&RestoredNodes, i64)> {
        let staged = self.restore.staged.as_ref()?;
        let zxid = staged.committed_zxid?;
        (zxid > self.zookeeper.zxid() && self.zookeeper.client_nodes() == 0).then_some((&staged.nodes, zxid))
    }

    /// Puts a committed tree in its place, and returns the sessions that this ends. It changes nothing but the tree.
    pub(crate) fn install_due_tree(&mut self) -> Vec<i64> {
        let due = self.due_tree().map(|(nodes, zxid)| (nodes.clone(), zxid));
        due.map_or_else(Vec::new, |(nodes, zxid)| self.zookeeper.restore(&nodes, zxid))
    }
}

pub(crate) fn apply(state: &mut State, index: u64, step: &RestoreStep) -> ApplyResult {
    match step {
        RestoreStep::Begin(source) => begin(state, source)?,
        RestoreStep::Chunk { offset, data } => stage(state, index, *offset, data)?,
        RestoreStep::Commit { position, crc32c } => commit(state, index, *position, *crc32c)?,
        RestoreStep::Release => state.restore.staged = None,
    }
    Ok(Response::Done)
}

/// How far the numbers that clients have seen may be above the source's.
fn gap(state: &State, source: &RestoreSource) -> u64 {
    NUMBER_GAP + state.now_ms.saturating_sub(source.time_ms).min(AGE_MS_MAX) * WRITES_PER_MS_MAX
}

fn begin(state: &mut State, source: &RestoreSource) -> Result<(), Rejection> {
    state.may_restore_keys(source)?;
    if source.zxid.cast_unsigned().max(source.revision) > SOURCE_NUMBER_MAX {
        return Err(invalid("its zxid or its revision is out of range"));
    }
    state.restore.revision_base = state
        .restore
        .revision_base
        .max(source.revision + gap(state, source));
    state.restore.staged = Some(StagedData {
        source: *source,
        ..StagedData::default()
    });
    Ok(())
}

/// A copy, so that a rejected step changes nothing.
fn uncommitted(state: &State) -> Option<StagedData> {
    state
        .restore
        .staged
        .clone()
        .filter(|staged| staged.committed_zxid.is_none())
}

fn stage(state: &mut State, index: u64, offset: u64, data: &[u8]) -> Result<(), Rejection> {
    let mut staged = uncommitted(state).ok_or_else(superseded)?;
    if offset.saturating_add(data.len() as u64) <= staged.received_bytes {
        return Ok(());
    }
    if offset != staged.received_bytes {
        return Err(superseded());
    }
    staged.append(data, state.revision_at(index))?;
    state.restore.staged = Some(staged);
    Ok(())
}

fn commit(state: &mut State, index: u64, position: u64, crc32c: u32) -> Result<(), Rejection> {
    let Some(staged) = uncommitted(state) else {
        let repeated = state
            .restore
            .restored
            .filter(|restored| restored.position == position);
        return repeated.map(drop).ok_or_else(superseded);
    };
    if (staged.source.position, staged.crc32c) != (position, crc32c) || !staged.partial_record.is_empty() {
        return Err(superseded());
    }
    let source = RestoreSource {
        keys: staged.kv.len() as u64,
        ..staged.source
    };
    state.may_restore_keys(&source)?;
    // A tree without data is restored too: its clients connect only to a server with a zxid as high as theirs.
    let has_tree = source.zxid > 0;
    if has_tree {
        staged.nodes.check().map_err(invalid)?;
    }
    let missing = staged
        .definitions
        .iter()
        .filter(|(key, _)| !state.catalog.definitions.contains_key(*key));
    let writes: DefinitionWrites = missing
        .map(|(key, sql)| (key.clone(), Some(Arc::clone(sql))))
        .collect();
    // The last step that can fail.
    if !writes.is_empty() {
        crate::catalog::change(state, index, state.catalog.revision, &writes, None)?;
    }
    if source.keys > 0 {
        state.kv = staged.kv;
        state.kv_bytes = staged.kv_bytes;
    }
    let zxid = source.zxid + gap(state, &source).cast_signed();
    state.restore.restored = Some(RestoreSource { zxid, ..source });
    state.restore.staged = has_tree.then(|| StagedData {
        source,
        committed_zxid: Some(zxid),
        nodes: staged.nodes,
        ..StagedData::default()
    });
    Ok(())
}
