//! The ZooKeeper workload of the simulator and the fault harness: its clients, the history that they record, and its checkers.
//!
//! The clients see only what ZooKeeper's protocol shows. A [`ClientHost`] gives them a network and a clock, real or simulated.

pub mod check;
mod clients;
pub mod codec;
pub mod history;
mod requests;
mod session;

pub use clients::{ClientRole, ClientSpec, run_client};
pub use session::ClientHost;
