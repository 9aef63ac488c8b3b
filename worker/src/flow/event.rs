//! The events that flow through channels.

use super::rounds::Rounds;
use holdfast_common::CheckpointId;
use holdfast_dataflow::resnapshot::SnapshotMarker;
pub use holdfast_dataflow::rows::batch_bytes;

/// Marks the cut of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Barrier {
    pub checkpoint: CheckpointId,
    /// Newest checkpoint that the injecting worker knew to be complete: a sink learns by it what it need not carry
    /// into this checkpoint, even if the leader's own word reaches its worker later.
    pub last_completed: CheckpointId,
}

/// An event without rows. It needs no credit, and keeps its place among the rows of its channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// Event time in milliseconds. It also marks an idle sender active.
    Watermark(i64),
    /// The sender is silent: it no longer holds event time back.
    Idle,
    Barrier(Barrier),
    Rounds(Rounds),
    Marker(SnapshotMarker),
    /// The sender has passed on all that its sources had when the attempt began. It is sent once, before [`Self::End`], in jobs
    /// with [`holdfast_dataflow::graph::JobGraph::has_constrained_sink`].
    CaughtUp,
    /// All sources before the sender have reached their own ends, and were not drained. It comes right before [`Self::End`], in
    /// jobs with [`holdfast_dataflow::graph::JobGraph::tracks_exhaustion`].
    Exhausted,
    End,
}
