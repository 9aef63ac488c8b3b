//! Protobuf encoding of workers' blocks, for the log and for snapshots.

use super::{Result, unknown, wide, wide_bytes};
use crate::blocklist::{BlockKind, WorkerBlock};
use holdfast_common::Incarnation;
use holdfast_proto::command as pb;

pub(super) fn block_to(block: &WorkerBlock) -> pb::WorkerBlock {
    let kind = match block.kind {
        BlockKind::Manual => pb::BlockKind::Manual,
        BlockKind::Network => pb::BlockKind::Network,
        BlockKind::Storage => pb::BlockKind::Storage,
        BlockKind::Cpu => pb::BlockKind::Cpu,
    };
    pb::WorkerBlock {
        resource_id: block.resource_id.clone(),
        incarnation: block.incarnation.map(|id| wide_bytes(id.0)).unwrap_or_default(),
        kind: kind.into(),
        cause: block.cause.clone(),
        since_ms: block.since_ms,
        until_ms: block.until_ms,
    }
}

pub(super) fn block_from(block: pb::WorkerBlock) -> Result<WorkerBlock> {
    let kind = match block.kind() {
        pb::BlockKind::Manual => BlockKind::Manual,
        pb::BlockKind::Network => BlockKind::Network,
        pb::BlockKind::Storage => BlockKind::Storage,
        pb::BlockKind::Cpu => BlockKind::Cpu,
        pb::BlockKind::Unspecified => return Err(unknown("block kind")),
    };
    let incarnation = (!block.incarnation.is_empty()).then(|| wide("incarnation", &block.incarnation));
    Ok(WorkerBlock {
        resource_id: block.resource_id,
        incarnation: incarnation.transpose()?.map(Incarnation),
        kind,
        cause: block.cause,
        since_ms: block.since_ms,
        until_ms: block.until_ms,
    })
}
