//! The gRPC client and server for openraft's messages. Every request names its sender and its receiver, and the receiver
//! rejects requests that are meant for another coordinator.

pub(crate) mod client;
pub(crate) mod peers;
mod piggyback;
mod requests;
pub(crate) mod server;
mod snapshot;

pub(crate) use client::NetworkFactory;
pub(crate) use peers::{ConnectionKind, Peers};
