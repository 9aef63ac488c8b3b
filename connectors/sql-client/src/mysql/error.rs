//! Classifies the errors of MySQL and MariaDB by number and SQLSTATE. Pure.

use crate::{Cause, Error};
use mysql_async::{DriverError, IoError};

fn cause(number: u16, state: &str) -> Cause {
    match (number, state.get(..2).unwrap_or_default()) {
        (1213, _) | (_, "40") => Cause::Deadlock,
        // Too little disk, memory or connections, and failures of the storage engine.
        (1021 | 1030 | 1037 | 1038 | 1040 | 1041 | 1114 | 1135 | 1180 | 1203 | 1226 | 1461 | 1637, _)
        // A shutdown, a timeout, a statement or a connection that was ended.
        | (1053 | 1205 | 1317 | 1927 | 1969 | 3024 | 4031, _)
        // A primary that has become a replica, a table that was altered meanwhile, a conflict of replicated writes.
        | (1290 | 1792 | 1836 | 1412 | 1615 | 1020 | 3100 | 3101, _)
        // ProxySQL has no backend.
        | (9001, _)
        | (_, "08" | "70") => Cause::Passing,
        // The check of a key in an upsert.
        (1242, _) => Cause::SameKey,
        // A row that is too long, a value that is not in an enum, a character that the column's character set lacks.
        (1118 | 1265 | 1267 | 1270 | 1271 | 1300 | 1366 | 1525 | 3854 | 3988, _) | (_, "22") => Cause::Value,
        (1062 | 1216 | 1217 | 1451 | 1452 | 1586 | 1761 | 1762, _) => Cause::Conflict,
        // A view's check option, a row without a partition, a trigger's signal, a check constraint.
        (1369 | 1526 | 1643 | 1644 | 3819, _) | (_, "23" | "44" | "45") => Cause::Constraint,
        // A column without a default that the job does not write.
        (1364, _) | (_, "42") => Cause::Schema,
        _ => Cause::Refused,
    }
}

fn advice(number: u16) -> &'static str {
    match number {
        1045 => "; check 'username' and 'password'",
        1049 => "; create the database first, or correct 'url'",
        1054 => "; add the column, or correct its name in the script",
        1044 | 1142 | 1143 => "; grant the privilege to the user",
        1146 => "; create the table first, or correct 'table-name'",
        1364 => "; declare the column in the script, or give it a default",
        _ => "",
    }
}

impl From<mysql_async::Error> for Error {
    fn from(error: mysql_async::Error) -> Self {
        use mysql_async::Error::{Driver, Io, Server};
        match error {
            Server(refusal) => Self::new(
                cause(refusal.code, &refusal.state),
                format!(
                    "{} (error {}){}",
                    refusal.message,
                    refusal.code,
                    advice(refusal.code)
                ),
            ),
            Io(IoError::Io(io)) => Self::of_io(&io),
            Driver(DriverError::ConnectionClosed | DriverError::PacketOutOfOrder) => {
                Self::new(Cause::Passing, "connection closed")
            }
            Driver(DriverError::NoClientSslFlagFromServer) => {
                Self::new(Cause::Tls, "server does not support TLS")
            }
            other => Self::new(Cause::Refused, other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_classified_by_number_and_sqlstate() {
        for (number, state, expected) in [
            (1213, "40001", Cause::Deadlock),
            (1205, "HY000", Cause::Passing),
            (1226, "42000", Cause::Passing),
            (1047, "08S01", Cause::Passing),
            (1406, "22001", Cause::Value),
            (1265, "01000", Cause::Value),
            (1366, "HY000", Cause::Value),
            (1062, "23000", Cause::Conflict),
            (1048, "23000", Cause::Constraint),
            (1644, "HY000", Cause::Constraint),
            (1146, "42S02", Cause::Schema),
            (1364, "HY000", Cause::Schema),
            (1045, "28000", Cause::Refused),
        ] {
            assert_eq!(cause(number, state), expected, "{number}");
        }
    }
}
