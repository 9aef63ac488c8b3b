//! ZooKeeper's protocol in end-to-end tests: a client, and a real ZooKeeper to compare with.

pub mod client;
pub mod peer;

pub use client::{ZooKeeperClient, four_letter_word};
