//! The JSON bodies of the REST API. Field names are Flink's where Flink has the route, and never change once released.

mod catalog;
mod checkpoints;
mod cluster;
mod damage;
mod drill;
mod functions;
mod jobs;
mod leftovers;
mod machines;
mod operations;
mod plan;
mod recovery;
mod results;
mod tasks;
mod timeline;
mod warnings;
mod workers;
mod zookeeper;

pub use catalog::*;
pub use checkpoints::*;
pub use cluster::*;
pub use damage::*;
pub use drill::*;
pub use functions::*;
pub use jobs::*;
pub use leftovers::*;
pub use machines::*;
pub use operations::*;
pub use plan::*;
pub use recovery::*;
pub use results::*;
pub use tasks::*;
pub use timeline::*;
pub use warnings::*;
pub use workers::*;
pub use zookeeper::*;
