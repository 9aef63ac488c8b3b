//! Protobuf encoding of failover timeline entries, for the log and for snapshots.

use super::{Result, wide, wide_bytes};
use crate::state::TimelineEntry;
use holdfast_common::JobId;
use holdfast_proto::command as pb;

pub(super) fn entry_to(entry: &TimelineEntry) -> pb::TimelineEntry {
    pb::TimelineEntry {
        id: entry.id.clone(),
        job: entry.job.map(|job| wide_bytes(job.0)).unwrap_or_default(),
        at_ms: entry.at_ms,
        record: entry.record.clone(),
    }
}

pub(super) fn entry_from(entry: pb::TimelineEntry) -> Result<TimelineEntry> {
    let job = (!entry.job.is_empty()).then(|| wide("job id", &entry.job));
    Ok(TimelineEntry {
        id: entry.id,
        job: job.transpose()?.map(JobId),
        at_ms: entry.at_ms,
        record: entry.record,
    })
}
