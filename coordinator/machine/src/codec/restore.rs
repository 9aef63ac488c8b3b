//! Protobuf encoding of a restore: its steps in the log, its stream of records, and its staged data in a snapshot.

use super::{CodecError, Result, catalog, malformed, unknown, wide, wide_bytes};
use crate::restore::{RestoreProgress, RestoreSource, RestoreStep, RestoredItem, StagedData};
use crate::state::KvEntry;
use holdfast_common::ClusterId;
use holdfast_proto::command as pb;
use holdfast_proto::zookeeper::NodeRecord;
use pb::restore_record::Body;
use pb::restore_step::Step;
use prost::Message;
use std::sync::Arc;

pub(super) fn step_to(step: &RestoreStep) -> pb::RestoreStep {
    let step = match step.clone() {
        RestoreStep::Begin(source) => Step::Begin(source_to(source)),
        RestoreStep::Chunk { offset, data } => Step::Chunk(pb::RestoreChunk { offset, data }),
        RestoreStep::Commit { position, crc32c } => Step::Commit(pb::RestoreCommit { position, crc32c }),
        RestoreStep::Release => Step::Release(true),
    };
    pb::RestoreStep { step: Some(step) }
}

pub(super) fn step_from(wire: pb::RestoreStep) -> Result<RestoreStep> {
    Ok(match wire.step.ok_or(unknown("step of a restore"))? {
        Step::Begin(source) => RestoreStep::Begin(source_from(source)?),
        Step::Chunk(pb::RestoreChunk { offset, data }) => RestoreStep::Chunk { offset, data },
        Step::Commit(pb::RestoreCommit { position, crc32c }) => RestoreStep::Commit { position, crc32c },
        Step::Release(_) => RestoreStep::Release,
    })
}

fn source_to(source: RestoreSource) -> pb::RestoreSource {
    pb::RestoreSource {
        cluster_id: wide_bytes(source.cluster.0),
        position: source.position,
        time_ms: source.time_ms,
        zxid: source.zxid,
        revision: source.revision,
        znodes: source.znodes,
        keys: source.keys,
    }
}

fn source_from(wire: pb::RestoreSource) -> Result<RestoreSource> {
    Ok(RestoreSource {
        cluster: ClusterId(wide("cluster id", &wire.cluster_id)?),
        position: wire.position,
        time_ms: wire.time_ms,
        zxid: wire.zxid,
        revision: wire.revision,
        znodes: wire.znodes,
        keys: wire.keys,
    })
}

fn record_of(body: Body) -> pb::RestoreRecord {
    pb::RestoreRecord { body: Some(body) }
}

impl RestoredItem {
    /// Appends its length and its record.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let record = self.into_record().encode_to_vec();
        out.extend_from_slice(&u32::try_from(record.len()).unwrap_or(u32::MAX).to_le_bytes());
        out.extend_from_slice(&record);
    }

    /// From a record without its length. The item keeps no reference to the bytes.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        Self::from_record(pb::RestoreRecord::decode(bytes).map_err(malformed("record of a restore"))?)
    }

    fn into_record(self) -> pb::RestoreRecord {
        record_of(match self {
            Self::Node(node) => Body::Node(node.encode_to_vec().into()),
            Self::Kv(key, KvEntry { value, revision }) => Body::Kv(pb::KvRecord { key, value, revision }),
            Self::Definition(key, sql) => Body::Definition(catalog::definition_to(&key, Some(&sql))),
        })
    }

    fn from_record(record: pb::RestoreRecord) -> Result<Self> {
        match record.body {
            Some(Body::Node(bytes)) => Ok(Self::Node(NodeRecord::decode(bytes).map_err(malformed("znode"))?)),
            Some(Body::Kv(pb::KvRecord { key, value, revision })) => {
                Ok(Self::Kv(key, KvEntry { value, revision }))
            }
            Some(Body::Definition(definition)) => match catalog::writes_from(vec![definition])?.pop_first() {
                Some((key, Some(sql))) => Ok(Self::Definition(key, sql)),
                _ => Err(unknown("form of definition")),
            },
            Some(Body::Progress(_)) | None => Err(unknown("record of a restore")),
        }
    }
}

impl RestoreProgress {
    /// Its records in a snapshot; none before the first restore. For a digest, the nodes are represented by theirs.
    pub(super) fn records(&self, is_for_digest: bool) -> impl Iterator<Item = pb::RestoreRecord> {
        let staged = self.staged.as_ref();
        let progress = pb::RestoreProgress {
            revision_base: self.revision_base,
            restored: self.restored.map(source_to),
            staged: staged.map(|staged| source_to(staged.source)),
            received_bytes: staged.map_or(0, |staged| staged.received_bytes),
            crc32c: staged.map_or(0, |staged| staged.crc32c),
            partial_record: staged
                .map(|staged| staged.partial_record.clone())
                .unwrap_or_default(),
            committed_zxid: staged.and_then(|staged| staged.committed_zxid),
        };
        let items = staged.into_iter().flat_map(move |staged| {
            let definitions = staged
                .definitions
                .iter()
                .map(|(key, sql)| RestoredItem::Definition(key.clone(), Arc::clone(sql)));
            let kv = staged
                .kv
                .iter()
                .map(|(key, entry)| RestoredItem::Kv(key.clone(), entry.clone()));
            let nodes = staged
                .nodes
                .records()
                .take_while(move |_| !is_for_digest)
                .map(RestoredItem::Node);
            definitions.chain(kv).chain(nodes).map(RestoredItem::into_record)
        });
        let digest = staged
            .filter(|_| is_for_digest)
            .map(|staged| staged.nodes.digest().to_le_bytes());
        let progress = (*self != Self::default()).then(|| record_of(Body::Progress(progress)));
        progress
            .into_iter()
            .chain(items)
            .chain(digest.map(|digest| record_of(Body::Node(digest.to_vec().into()))))
    }

    /// Adds the next of [`Self::records`].
    pub(super) fn load(&mut self, record: pb::RestoreRecord) -> Result<()> {
        let Some(Body::Progress(progress)) = record.body else {
            let staged = self.staged.as_mut().ok_or(unknown("progress of a restore"))?;
            return staged
                .push(RestoredItem::from_record(record)?)
                .map_err(|rejection| CodecError::Invalid {
                    what: "record of a restore",
                    reason: rejection.to_string(),
                });
        };
        self.revision_base = progress.revision_base;
        self.restored = progress.restored.map(source_from).transpose()?;
        self.staged = progress
            .staged
            .map(source_from)
            .transpose()?
            .map(|source| StagedData {
                source,
                received_bytes: progress.received_bytes,
                crc32c: progress.crc32c,
                partial_record: progress.partial_record,
                committed_zxid: progress.committed_zxid,
                ..StagedData::default()
            });
        Ok(())
    }
}
