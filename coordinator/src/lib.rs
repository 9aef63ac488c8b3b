//! The coordinator: a member of the Raft group, the leader's services, and the interface for workers.

mod addresses;
mod api_deps;
mod caller_watch;
mod clock_watch;
pub mod control;
mod describer;
pub mod features;
pub mod isolation;
mod known_hosts;
pub mod leader;
pub mod live;
pub mod recovery;
pub mod rest_tunnel;
pub mod results;
mod run;
mod storage;
mod storage_watch;
mod table_checks;
pub mod timeline;
mod warnings;
mod worker_faults;
mod worker_requests;

pub use addresses::bind_addresses;
pub use api_deps::{ApiDeps, ServeApi};
pub use describer::describe_function;
pub use run::{CoordinatorError, run};
pub use storage::NO_STORAGE;
pub use table_checks::check_tables;
pub use worker_faults::{FaultOrderError, inject_into_worker};
pub use worker_requests::WorkerRequests;

use holdfast_common::histogram;
