//! Ports that stay with one test until its program ends, also while their server is dead.
//!
//! A program takes blocks of ports. It locks the first port of each against other programs, and hands out the rest.

use anyhow::{Context, Result, ensure};
use holdfast_local::ports::PortLocks;
use parking_lot::Mutex;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::LazyLock;
use tokio::net::TcpSocket;

/// Above the ports that `holdfast up` picks by default, and below those of outgoing connections.
const PORTS: Range<u16> = 10_000..22_000;
const BLOCK_SIZE: u16 = 100;

#[derive(Default)]
struct PortBlocks {
    locks: PortLocks,
    unused: Range<u16>,
}

impl PortBlocks {
    fn take(&mut self, count: u16) -> Result<u16> {
        ensure!(count < BLOCK_SIZE, "{count} ports do not fit into a block");
        loop {
            if self.unused.len() < count.into() {
                let block = PORTS
                    .step_by(BLOCK_SIZE.into())
                    .find(|port| self.locks.try_reserve(*port));
                let block = block.with_context(|| format!("all ports in {PORTS:?} are taken"))?;
                self.unused = block + 1..block + BLOCK_SIZE;
            }
            let first = self.unused.start;
            self.unused.start += count;
            if (first..first + count).all(|port| try_bind(port).is_ok()) {
                return Ok(first);
            }
        }
    }
}

/// It does not listen: a child that another thread forks just now would keep the port from its server.
fn try_bind(port: u16) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())
}

/// The first of `count` consecutive free ports.
///
/// # Errors
/// If there are none.
pub fn free_ports(count: u16) -> Result<u16> {
    static BLOCKS: LazyLock<Mutex<PortBlocks>> = LazyLock::new(Mutex::default);
    BLOCKS.lock().take(count)
}

/// One free port.
///
/// # Errors
/// If there is none.
pub fn free_port() -> Result<u16> {
    free_ports(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_given_twice_or_while_it_is_bound() -> Result<()> {
        let mut programs = [PortBlocks::default(), PortBlocks::default()];
        let bound = programs[0].take(1)?;
        programs[0].unused.start = bound;
        let _listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, bound))?;
        let mut given = std::collections::BTreeSet::from([bound]);
        for turn in 0..60 {
            let first = programs[turn % 2].take(7)?;
            assert!((first..first + 7).all(|port| given.insert(port)), "{first}");
        }
        Ok(())
    }
}
