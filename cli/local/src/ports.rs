//! Free ports, and keeping other local clusters away from them.
//!
//! A port is ours while we hold the lock of its file in the system's temporary directory: between choosing it and the
//! child's bind, and between a child's death and its restart, the port itself is not bound.

use crate::{IoContext, LocalError, Result};
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

/// First REST port: Flink's.
pub const REST_FIRST: u16 = 8081;
/// First RPC port.
pub const RPC_FIRST: u16 = 7101;
/// Ports that are tried from the first on.
const RANGE_SIZE: u16 = 900;

/// The first `count` ports from `first` on that `try_reserve` takes, in order.
pub fn pick(first: u16, count: usize, mut try_reserve: impl FnMut(u16) -> bool) -> Option<Vec<u16>> {
    let candidates = first..first.saturating_add(RANGE_SIZE);
    let ports: Vec<u16> = candidates.filter(|port| try_reserve(*port)).take(count).collect();
    (ports.len() == count).then_some(ports)
}

/// Locks on ports; dropped, they are free for others.
#[derive(Debug, Default)]
pub struct PortLocks {
    reserved: Vec<File>,
}

impl PortLocks {
    /// Picks free ports and holds them.
    ///
    /// # Errors
    /// If there are not enough.
    pub fn pick(&mut self, first: u16, count: usize) -> Result<Vec<u16>> {
        check_lock_dir()?;
        pick(first, count, |port| self.try_reserve(port)).ok_or(LocalError::NoFreePorts {
            count,
            first,
            last: first.saturating_add(RANGE_SIZE),
        })
    }

    /// Reserves a port, unless it is bound or another cluster has reserved it.
    pub fn try_reserve(&mut self, port: u16) -> bool {
        let Some(lock) = lock(port) else { return false };
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err() {
            return false;
        }
        self.reserved.push(lock);
        true
    }
}

/// Whether ports can be locked at all: otherwise each would seem to be taken.
///
/// # Errors
/// If the directory for temporary files cannot be written to.
pub fn check_lock_dir() -> Result<()> {
    open("test").map(drop).io_context(|| {
        let dir = std::env::temp_dir();
        format!(
            "failed to write to {}, where ports are locked (set TMPDIR to use another directory)",
            dir.display()
        )
    })
}

fn open(name: &str) -> std::io::Result<File> {
    // Per user: another user's files cannot be opened.
    let user = nix::unistd::getuid();
    let dir: PathBuf = std::env::temp_dir().join(format!("holdfast-ports-{user}"));
    std::fs::create_dir_all(&dir)?;
    File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join(format!("{name}.lock")))
}

fn lock(port: u16) -> Option<File> {
    let file = open(&port.to_string()).ok()?;
    file.try_lock().ok()?;
    Some(file)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_first_free_ports_are_picked_in_order() {
        assert_eq!(pick(8081, 3, |p| p != 8082), Some(vec![8081, 8083, 8084]));
        assert_eq!(pick(8081, 1, |_| false), None);
        assert_eq!(pick(65_500, 100, |_| true), None);
    }

    #[test]
    fn a_bound_or_reserved_port_is_skipped() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut locks = PortLocks::default();
        assert!(!locks.try_reserve(port));
        drop(listener);
        assert!(locks.try_reserve(port));
        assert!(!PortLocks::default().try_reserve(port), "held by another cluster");
        drop(locks);
        assert!(PortLocks::default().try_reserve(port));
    }
}
