//! Decides which users of this machine a port on loopback serves, if neither certificates nor tokens protect it. A job acts with
//! the rights of the cluster's user, so by default only that user and root may connect.

use super::SecurityError;
use crate::socket_table;
use holdfast_common::config::{Configuration, options};
use nix::unistd::{Group, User};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::OnceLock;
use tokio::net::TcpStream;

const ROOT: u32 = 0;

static ALLOWED: OnceLock<AllowedUsers> = OnceLock::new();

/// The users besides this process's own and root.
#[derive(Debug, PartialEq, Eq)]
enum AllowedUsers {
    All,
    Listed(BTreeSet<u32>),
}

impl AllowedUsers {
    /// Names are looked up once, because a directory service could stall the threads that accept connections.
    fn parse(list: &str) -> Result<Self, SecurityError> {
        let mut uids = BTreeSet::new();
        for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let unknown = || SecurityError::UnknownUser(item.to_owned());
            match item.strip_prefix('@') {
                _ if item == "*" => return Ok(Self::All),
                Some(name) => {
                    let group = Group::from_name(name).ok().flatten().ok_or_else(unknown)?;
                    uids.extend(group.mem.iter().filter_map(|member| uid_of(member)));
                }
                None => uids.extend([item.parse().ok().or_else(|| uid_of(item)).ok_or_else(unknown)?]),
            }
        }
        Ok(Self::Listed(uids))
    }
}

fn uid_of(name: &str) -> Option<u32> {
    Some(User::from_name(name).ok()??.uid.as_raw())
}

pub(super) fn install(config: &Configuration) -> Result<(), SecurityError> {
    let list = config.get_optional(&options::LOOPBACK_ALLOWED_USERS)?;
    let allowed = AllowedUsers::parse(&list.unwrap_or_default())?;
    ALLOWED.get_or_init(|| allowed);
    Ok(())
}

/// Why a connection over loopback is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LocalUserError {
    /// The client belongs to the user with this id.
    #[error(
        "this port serves only the cluster's own user and root, and the client's user id is {0}; connect as one of them, or \
         add {0} to 'security.loopback.allowed-users'"
    )]
    OtherUser(u32),
    /// The client has closed its socket, or is behind an address translation.
    #[error(
        "this port serves only the cluster's own user and root, and the client's user is unknown; keep the connection open, \
         use tokens, or set 'security.loopback.allowed-users' to '*'"
    )]
    Unknown,
}

/// Checks the user at the other end of an accepted connection. Only Linux reports that user, so other systems serve everyone.
///
/// # Errors
/// If that user is not allowed.
pub fn check(stream: &TcpStream) -> Result<(), LocalUserError> {
    let listed = match ALLOWED.get() {
        _ if !cfg!(target_os = "linux") => return Ok(()),
        Some(AllowedUsers::All) => return Ok(()),
        Some(AllowedUsers::Listed(uids)) => uids,
        None => &BTreeSet::new(),
    };
    let ends = stream.peer_addr().ok().zip(stream.local_addr().ok());
    let socket = ends.and_then(|(client, server)| socket_table::find(client, server));
    let uid = socket.ok_or(LocalUserError::Unknown)?.uid;
    match uid == ROOT || uid == rustix::process::geteuid().as_raw() || listed.contains(&uid) {
        true => Ok(()),
        false => Err(LocalUserError::OtherUser(uid)),
    }
}

/// As [`check`], for protocols that cannot tell the client the reason. It is logged once for each user.
#[must_use]
pub fn admits(stream: &TcpStream) -> bool {
    static LOGGED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());
    let checked = check(stream);
    if let Err(error @ LocalUserError::OtherUser(uid)) = checked
        && LOGGED.lock().insert(uid)
    {
        tracing::warn!(
            port = stream.local_addr().map_or(0, |at| at.port()),
            "refused a connection: {error}"
        );
    }
    checked.is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_list_has_names_ids_and_groups_that_exist() {
        let parse = AllowedUsers::parse;
        assert_eq!(parse("").unwrap(), AllowedUsers::Listed(BTreeSet::new()));
        assert_eq!(
            parse("root, 4711,4712").unwrap(),
            AllowedUsers::Listed([0, 4711, 4712].into())
        );
        assert_eq!(parse("4711, *").unwrap(), AllowedUsers::All);
        for unknown in ["no-such-user", "@no-such-group"] {
            assert!(parse(unknown).unwrap_err().to_string().contains(unknown));
        }
    }
}
