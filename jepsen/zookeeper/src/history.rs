//! What the clients did and saw. The records of one client are in the order in which they happened, and all clients share a
//! clock.
//!
//! A *register* is a persistent node, named by its key. Its value is 0 at first, and no other value is written twice. A *lock*
//! is an ephemeral node.

use serde::{Deserialize, Serialize};

/// Nanoseconds of a monotonic clock.
pub type Nanos = u64;

/// One step of one client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The client's number.
    pub client: u32,
    /// Taken before a request is sent, and after a frame is received.
    pub at: Nanos,
    /// What happened.
    pub step: Step,
}

/// What happens to a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// A server has opened or resumed a session.
    Connected {
        /// The session's id.
        session: i64,
        /// The timeout that the server has granted.
        timeout_ms: u32,
        /// When the client asked for it.
        sent: Nanos,
    },
    /// The connection is lost. Unanswered writes may have been applied.
    Disconnected,
    /// A server has said that the session has expired.
    Expired,
    /// The client sends a request.
    Sent {
        /// Unique among the client's requests.
        id: u64,
        /// What it asks.
        request: Request,
    },
    /// The client has received a reply.
    Answered {
        /// Of the request.
        id: u64,
        /// In the reply's header.
        zxid: i64,
        /// What it says.
        answer: Answer,
    },
    /// A watch event says that a register has changed.
    Notified {
        /// The register.
        key: u32,
    },
    /// The client starts to believe that it holds a lock.
    Acquired {
        /// The lock.
        lock: u32,
    },
    /// The client gives up its lock. It tells the server afterwards, or never.
    Released,
    /// A server has sent what the protocol does not allow, such as replies out of order.
    Malformed {
        /// What was wrong.
        reason: String,
    },
}

/// What a client asks. The numbers name a register or a lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// `create` of a register.
    Create(u32),
    /// `setData`.
    Write {
        /// The register.
        key: u32,
        /// Unique in the history.
        value: u64,
        /// The version that the register must have.
        expected: Option<i32>,
    },
    /// `getData`.
    Read {
        /// The register.
        key: u32,
        /// Whether it sets a one-shot watch.
        watch: bool,
    },
    /// `sync`.
    Sync,
    /// `addWatch`: a persistent watch on a register, on which this client sets no one-shot watch.
    AddWatch(u32),
    /// `setWatches`: the one-shot watches of the session's earlier connection.
    SetWatches(Vec<u32>),
    /// `create` of a lock.
    Lock(u32),
    /// `exists` of a lock.
    Owner(u32),
    /// `delete` of a lock.
    Unlock(u32),
    /// `ping`.
    Ping,
    /// `closeSession`.
    Close,
}

/// What a reply says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The register that was read, or that a write has left.
    Register(RegisterState),
    /// A write was not applied because the register had another version.
    BadVersion,
    /// The session that owns a lock.
    Owner(i64),
    /// `NodeExists`.
    Exists,
    /// `NoNode`.
    NoNode,
    /// Any other success.
    Done,
    /// The session has expired or moved, so the request had no effect.
    Refused,
}

/// A register after one of its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterState {
    /// Its data.
    pub value: u64,
    /// The number of writes that were applied to it.
    pub version: i32,
    /// The zxid of the last one.
    pub mzxid: i64,
}

impl Request {
    /// The name under which reports list it.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Create(_) => "create",
            Self::Write { expected: None, .. } => "write",
            Self::Write { .. } => "cas",
            Self::Read { .. } => "read",
            Self::Sync => "sync",
            Self::AddWatch(_) => "add-watch",
            Self::SetWatches(_) => "set-watches",
            Self::Lock(_) => "lock",
            Self::Owner(_) => "owner",
            Self::Unlock(_) => "unlock",
            Self::Ping => "ping",
            Self::Close => "close",
        }
    }
}
