//! ZooKeeper's client protocol, served from the data tree in the Raft log (`holdfast-tree`).
//!
//! A *server* is a coordinator with an open ZooKeeper port, or a gateway. It answers reads from its own copy of the tree, and
//! sends writes to the leader, which puts all that waits into one log entry. The server answers a write when it has applied
//! that entry. After a leader change it sends its unapplied writes again, so its clients see only a delay.
//!
//! | Module | Job |
//! |---|---|
//! | `server` | Decides what each connection is sent, and when. It has no IO and no clock. |
//! | `port` | The sockets. |
//! | `uplink` | A server's stream to the leader. |
//! | `leader` | The other end of that stream: proposes entries, expires sessions, and feeds gateways. |
//! | `embedded`, `gateway` | Put these together in a coordinator, and in a process of its own. |

mod embedded;
mod error;
mod gateway;
mod gateway_health;
mod jaas;
mod leader;
mod port;
mod principals;
pub mod sasl;
mod server;
mod settings;
mod shared;
mod uplink;

pub use embedded::{EmbeddedDeps, EmbeddedZooKeeper, RunningZooKeeper, ZooKeeperHandle};
pub use error::ZooKeeperError;
pub use gateway::run_gateway;
pub use server::ServerStats;
pub use settings::check_settings;
