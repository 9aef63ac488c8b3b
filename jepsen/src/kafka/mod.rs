//! A real Kafka beside the cluster: its brokers, its own command-line tools, and the campaign of runs on it.

mod brokers;
pub(crate) mod campaign;
mod java;
mod toolbox;

pub use brokers::Brokers;
pub(crate) use brokers::TOOLS;
pub use toolbox::{Lines, Toolbox};
