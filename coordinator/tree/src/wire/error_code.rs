//! The error codes of replies.

macro_rules! error_codes {
    ($($name:ident = $code:literal, $meaning:literal;)*) => {
        /// An error as ZooKeeper's clients know it (`KeeperException.Code`).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
        pub enum ErrorCode {
            $(#[doc = $meaning] #[error($meaning)] $name = $code,)*
        }

        impl ErrorCode {
            /// The error with this number on the wire.
            pub fn from_code(code: i32) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

error_codes! {
    System = -1, "system error";
    RuntimeInconsistency = -2, "not tried, because an earlier operation of the multi failed";
    DataInconsistency = -3, "data inconsistency";
    ConnectionLoss = -4, "connection lost";
    Marshalling = -5, "the request cannot be decoded";
    Unimplemented = -6, "the operation is not implemented";
    OperationTimeout = -7, "the operation timed out";
    BadArguments = -8, "invalid arguments";
    UnknownSession = -12, "unknown session";
    NewConfigNoQuorum = -13, "the new configuration has no quorum";
    ReconfigInProgress = -14, "another reconfiguration is in progress";
    Api = -100, "API error";
    NoNode = -101, "the node does not exist";
    NoAuth = -102, "the node's ACL does not permit the operation";
    BadVersion = -103, "the node has another version";
    NoChildrenForEphemerals = -108, "an ephemeral node cannot have children";
    NodeExists = -110, "the node already exists";
    NotEmpty = -111, "the node has children";
    SessionExpired = -112, "the session has expired";
    InvalidCallback = -113, "invalid callback";
    InvalidAcl = -114, "invalid ACL";
    AuthFailed = -115, "authentication failed";
    SessionMoved = -118, "the session has moved to another connection";
    NotReadOnly = -119, "the server is read-only";
    EphemeralOnLocalSession = -120, "a local session cannot create ephemeral nodes";
    NoWatcher = -121, "no such watch";
    RequestTimeout = -122, "the request timed out";
    ReconfigDisabled = -123, "reconfiguration is disabled";
    SessionClosedRequireSasl = -124, "the server requires SASL authentication";
    QuotaExceeded = -125, "a limit of the tree is exceeded";
    Throttled = -127, "the request was throttled";
}

impl ErrorCode {
    /// Its number on the wire.
    pub fn code(self) -> i32 {
        self as i32
    }
}
