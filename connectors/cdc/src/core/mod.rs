//! Decides what a CDC source emits, so that each row and each change comes exactly once. It names no database.
//!
//! For each table it keeps this invariant: *the emitted rows are those that the table had at the log position, up to the
//! snapshot's last key.* A position is therefore a log position and one key (`position.rs`).
//!
//! `merger.rs` and the files that it imports are plain state. `follower.rs`, `snapshot.rs` and `session.rs` order the steps.
//! They are `async`, but await only the traits of `database.rs`. So the core has no IO, clock or thread of its own, and
//! `tests/` runs all of it against a model, by seed.

pub(crate) mod audit;
mod bugs;
pub(crate) mod cascade;
mod checksum;
mod chunk;
mod comparison;
pub(crate) mod database;
pub(crate) mod error;
pub(crate) mod feed;
mod follower;
pub(crate) mod gap;
pub(crate) mod log;
mod lookup;
mod merger;
pub(crate) mod position;
mod recent;
mod route;
pub(crate) mod rows;
pub(crate) mod session;
pub(crate) mod shape;
mod snapshot;
pub(crate) mod subscription;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod zone;
