//! The takeover of a Flink job (docs/internals/adr/0092).
//!
//! A job whose settings have a [`TakeoverCut`] is *muted*: its sinks discard their rows, and its sources read up to Flink's
//! offsets and hold Flink's watermark. It so builds the state that Flink had. One update moves the cut, and another removes it.

mod history;

pub use history::RequiredHistory;

use crate::descriptor::SplitKind;
use crate::graph::{JobGraph, OperatorNode, TableSpec};
use crate::guarantee::SinkGuarantee;
use crate::operator::{OperatorSpec, SourceSpec};
use crate::resnapshot::SnapshotSupport;
use holdfast_common::config::options::TAKEOVER_CUT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The warning by which a muted source subtask reports that it is before its cut.
pub const CATCHING_UP: &str = "source subtasks that read history for a takeover, with muted sinks";
/// The warning by which it reports that it has emitted all rows before the cut, and Flink's watermark.
pub const AT_CUT: &str = "source subtasks that have caught up with Flink, and wait with muted sinks";

/// Where Flink's job was at one of its checkpoints. The job's settings hold it as JSON, whose fields are only ever added to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TakeoverCut {
    /// By uid, the sources with [`TakeoverRole::ReadsToCut`].
    pub sources: BTreeMap<String, SourceCut>,
}

/// What one source reads while its job is muted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceCut {
    /// The source's watermark never passes this one, and is this one at the cut. With `None` the source emits none.
    pub watermark_ms: Option<i64>,
    /// By split: the offset at which a job without state starts, and the first offset that Flink has not read. Flink has read
    /// nothing of a split that is not listed.
    pub offsets: BTreeMap<String, (i64, i64)>,
}

/// What a source does while its job is muted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TakeoverRole {
    /// It reads a log up to Flink's offsets.
    ReadsToCut,
    /// It is bounded, and reads all its input, as Flink has.
    ReadsAll,
    /// It reads nothing, and starts with a snapshot of its table when the takeover ends.
    SnapshotsLater,
}

impl TakeoverRole {
    /// `None` if the source cannot be taken over.
    #[must_use]
    pub fn of(source: &SourceSpec) -> Option<Self> {
        match (source.table.descriptor.splits, source.table.snapshots) {
            _ if source.bounded => Some(Self::ReadsAll),
            (SplitKind::TopicPartition, _) => Some(Self::ReadsToCut),
            (_, SnapshotSupport::Initial) => Some(Self::SnapshotsLater),
            _ => None,
        }
    }
}

/// What a log's server knows of one split ([`crate::connector::Source::log_extents`]). All numbers are offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogExtent {
    /// The oldest record that the server has.
    pub oldest: i64,
    /// Behind the newest record.
    pub end: i64,
    /// Where the table's options make a job start, unless that depends on when it starts.
    pub start: Option<i64>,
    /// What the table's consumer group has committed.
    pub committed: Option<i64>,
    /// Whether the server removes a record once a later one has its key; `None` if it does not say.
    pub is_compacted: Option<bool>,
}

/// A reader without a checkpoint that does not begin with the first record of its input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MidInputStart {
    /// It continues behind the records that an earlier job has read.
    pub continues_job: bool,
    /// Where it starts, and the option that reads the earlier records.
    pub description: String,
}

/// Why a job cannot be muted.
#[derive(Debug, thiserror::Error)]
pub enum CutError {
    /// The setting is not the JSON of a cut.
    #[error("invalid value for 'execution.takeover.cut', which only `holdfast takeover` sets: {0}")]
    Invalid(#[source] serde_json::Error),
    /// With the table's name.
    #[error(
        "the takeover has no position for table '{0}'; run `holdfast takeover` of the same release as the cluster"
    )]
    NoPosition(String),
}

impl TakeoverCut {
    /// The value of the setting.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The cut in a job's settings, if the job is muted.
    ///
    /// # Errors
    /// [`CutError::Invalid`].
    pub fn of(settings: &BTreeMap<String, String>) -> Result<Option<Self>, CutError> {
        let text = settings.get(TAKEOVER_CUT.info.key);
        let cut = text.map(|text| serde_json::from_str(text)).transpose();
        cut.map_err(CutError::Invalid)
    }
}

fn mute(table: &mut TableSpec) {
    table.is_muted = true;
    table.guarantee = SinkGuarantee::None;
    table.precedes_held_sink = false;
    // A replication slot of this name is still Flink's.
    table.leftover = None;
    table.side_tables_mut().for_each(mute);
}

impl JobGraph {
    /// Whether the job is in a takeover.
    #[must_use]
    pub fn is_muted(&self) -> bool {
        self.settings.contains_key(TAKEOVER_CUT.info.key)
    }

    /// Its sources, in the order of their vertices.
    pub fn sources(&self) -> impl Iterator<Item = (&OperatorNode, &SourceSpec)> {
        let nodes = self.vertices.iter().flat_map(|vertex| &vertex.chain);
        nodes.filter_map(|node| match &node.spec {
            OperatorSpec::Source(source) => Some((node, source)),
            _ => None,
        })
    }

    /// Sets [`TableSpec::is_muted`] and [`TableSpec::cut`], if the settings have a cut. It is the last step of planning.
    ///
    /// # Errors
    /// If the cut does not fit the plan.
    pub fn attach_cut(&mut self) -> Result<(), CutError> {
        let Some(cut) = TakeoverCut::of(&self.settings)? else {
            return Ok(());
        };
        for node in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            if let Some(rule) = &mut node.failed_rows {
                mute(Arc::make_mut(&mut rule.dead_letter_table));
            }
            match &mut node.spec {
                OperatorSpec::Sink(table) => mute(table),
                OperatorSpec::Source(source) => {
                    source.table.cut = match (TakeoverRole::of(source), cut.sources.get(&node.uid)) {
                        (Some(TakeoverRole::ReadsToCut), Some(own)) => Some(Arc::new(own.clone())),
                        (Some(TakeoverRole::ReadsAll | TakeoverRole::SnapshotsLater), _) => None,
                        _ => return Err(CutError::NoPosition(source.table.name.clone())),
                    };
                    source.commits_offsets = false;
                    mute(&mut source.table);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
