//! A server's error reply as a kind. Pure.

/// Why a server refuses a command or a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RedisRefusal {
    Moved,
    Unauthorized,
    TooManyClients,
    UnknownCommand,
    WrongArity,
    BadValue,
}

impl RedisRefusal {
    /// Redis has the one code `ERR` for a bad number and for much that is no row's fault, so its details are parsed too.
    pub(super) fn parse(code: &str, details: &str) -> Option<Self> {
        const OF_VALUES: [&str; 6] = [
            "not an integer",
            "float",
            "overflow",
            "NaN",
            "out of range",
            "invalid bulk length",
        ];
        const OF_SCRIPTS: [&str; 2] = ["ACL failure in script", "user executing the script"];
        Some(match code {
            "MOVED" => Self::Moved,
            "NOAUTH" | "NOPERM" | "DENIED" => Self::Unauthorized,
            "WRONGTYPE" => Self::BadValue,
            "ERR" if details.starts_with("max number of clients") => Self::TooManyClients,
            "ERR" if OF_SCRIPTS.iter().any(|words| details.contains(words)) => Self::Unauthorized,
            "ERR" if details.starts_with("unknown command") => Self::UnknownCommand,
            "ERR" if details.starts_with("wrong number of arguments") => Self::WrongArity,
            "ERR" if OF_VALUES.iter().any(|words| details.contains(words)) => Self::BadValue,
            _ => return None,
        })
    }
}
