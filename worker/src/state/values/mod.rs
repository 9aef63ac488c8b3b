//! Containers from which operators build the value of one key. Independent of tables and stores.

pub mod inline_bytes;
pub mod queues;
pub mod sequenced;
pub mod sorted;
