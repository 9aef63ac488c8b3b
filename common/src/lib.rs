//! The vocabulary that both sides of Holdfast share: identities, fencing numbers, key groups, configuration,
//! limits and the layout of snapshot storage.
//!
//! Nothing here does IO, reads a clock or draws a random number, and nothing here knows coordinators from
//! workers.

pub mod backoff;
pub mod catalog;
pub mod clock;
pub mod config;
pub mod delay;
pub mod delta;
pub mod error;
pub mod features;
pub mod generation;
pub mod histogram;
pub mod ids;
pub mod inject;
pub mod keygroup;
pub mod keys;
pub mod layout;
pub mod limits;
pub mod location;
pub mod loss;
pub mod markers;
pub mod memory;
pub mod plan_rules;
pub mod secrets;
pub mod short_copy;
pub mod text;
pub mod varint;

pub use ids::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId, VertexId};
