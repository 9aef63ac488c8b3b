//! A slow disk or network for all processes that one thread starts.
//!
//! The kernel diverts their syncs or packets, so a JVM, a static Go program and Holdfast are delayed alike. `LD_PRELOAD` does
//! not reach Go, and a TCP relay accepts connections that a dead server would refuse. Many kernels have no `netem`.

use super::sys;
use crate::rounds::output_of;
use anyhow::{Context, Result};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, unshare};
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

const INTERFACE: &str = "delay";
const PACKET_BYTES_MAX: usize = 65_535;
/// The threads of a dropped [`Injector`] end after this time.
const POLL_MS: u8 = 100;

/// What is slow on all members.
#[derive(Clone, Copy, PartialEq)]
pub enum Delay {
    None,
    SyncMs(u64),
    RoundTripMs(u64),
}

impl Delay {
    pub fn case(self) -> String {
        let shown = |ms| crate::report::view::number(ms as f64);
        match self {
            Self::None => "No delay".to_owned(),
            Self::SyncMs(ms) => format!("Syncs of {} ms", shown(ms)),
            Self::RoundTripMs(ms) => format!("Round trips of {} ms", shown(ms)),
        }
    }

    /// No replicated write can be faster than this.
    pub fn duration(self) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::SyncMs(ms) | Self::RoundTripMs(ms) => Duration::from_millis(ms),
        }
    }
}

/// Injects a delay. It changes the calling thread for good, so that thread must end with it.
pub struct Injector {
    delay: Delay,
    queue: Arc<DelayQueue>,
}

#[derive(Default)]
struct DelayQueue {
    /// Until it is set, everything passes at once.
    wait: OnceLock<Duration>,
    delayed: AtomicU64,
}

impl Injector {
    /// Prepares this thread. The processes that it starts are fast until [`Self::begin`].
    pub fn prepare(delay: Delay) -> Result<Self> {
        let queue = Arc::new(DelayQueue::default());
        match delay {
            Delay::None => {}
            Delay::SyncMs(_) => forward(
                &queue,
                sys::intercept_syncs()?,
                sys::next_sync,
                sys::continue_sync,
            ),
            Delay::RoundTripMs(_) => {
                unshare(CloneFlags::CLONE_NEWNET).context("a slow network needs root")?;
                ip("link set lo up")?;
                forward(&queue, sys::open_tun(INTERFACE)?, read_packet, write_packet);
            }
        }
        Ok(Self { delay, queue })
    }

    /// Begins the delay. The connections to the clients' addresses stay fast.
    pub fn begin(&self, client_addresses: &[String]) -> Result<()> {
        let mut wait = self.delay.duration();
        if let Delay::RoundTripMs(_) = self.delay {
            wait /= 2;
            divert_packets(client_addresses)?;
        }
        self.queue.wait.get_or_init(|| wait);
        Ok(())
    }

    /// The number of syncs or packets that it has delayed.
    pub fn delayed(&self) -> u64 {
        self.queue.delayed.load(Ordering::Relaxed)
    }
}

/// Takes items from a file, and returns each to it after the queue's wait. Their waits overlap.
fn forward<T: Send + 'static>(
    queue: &Arc<DelayQueue>,
    file: File,
    take: fn(&File) -> Option<T>,
    give_back: fn(&File, T),
) {
    let queue = Arc::downgrade(queue);
    let input = Arc::new(file);
    let output = input.clone();
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        loop {
            let ready = poll(&mut [PollFd::new(input.as_fd(), PollFlags::POLLIN)], POLL_MS);
            let Some(queue) = queue.upgrade() else { return };
            if ready == Ok(1)
                && let Some(item) = take(&input)
            {
                let wait = queue.wait.get().copied();
                queue.delayed.fetch_add(wait.is_some().into(), Ordering::Relaxed);
                sender
                    .send((Instant::now() + wait.unwrap_or_default(), item))
                    .ok();
            }
        }
    });
    std::thread::spawn(move || {
        for (due, item) in receiver {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            give_back(&output, item);
        }
    });
}

fn read_packet(mut tun: &File) -> Option<Vec<u8>> {
    let mut buffer = [0; PACKET_BYTES_MAX];
    let length = tun.read(&mut buffer).ok()?;
    Some(buffer[..length].to_vec())
}

fn write_packet(mut tun: &File, packet: Vec<u8>) {
    tun.write_all(&packet).ok();
}

/// Routes the loopback's packets through the interface, also those of open connections. They are delivered when they return.
fn divert_packets(client_addresses: &[String]) -> Result<()> {
    for setting in ["route_localnet", "accept_local"] {
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{INTERFACE}/{setting}"), "1")?;
    }
    ip(&format!("link set {INTERFACE} mtu {PACKET_BYTES_MAX} up"))?;
    ip(&format!(
        "route add 127.0.0.1 dev {INTERFACE} src 127.0.0.1 table 1"
    ))?;
    ip(&format!("rule add pref 1 iif {INTERFACE} lookup local"))?;
    for address in client_addresses {
        let (_, port) = address.rsplit_once(':').context("an address has no port")?;
        ip(&format!("rule add pref 2 sport {port} lookup local"))?;
        ip(&format!("rule add pref 2 dport {port} lookup local"))?;
    }
    ip("rule add pref 3 lookup 1")?;
    ip("rule add pref 4 lookup local")?;
    ip("rule del pref 0")
}

fn ip(arguments: &str) -> Result<()> {
    output_of(Command::new("ip").args(arguments.split(' '))).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_s_sync_is_delayed_only_after_the_beginning() -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let sync = || output_of(Command::new("sync").arg(file.path()));
        let test = || {
            let delay = Delay::SyncMs(50);
            let injector = Injector::prepare(delay)?;
            sync()?;
            assert_eq!(injector.delayed(), 0);
            injector.begin(&[])?;
            let start = Instant::now();
            sync()?;
            assert!(start.elapsed() >= delay.duration());
            assert_eq!(injector.delayed(), 1);
            Ok(())
        };
        std::thread::scope(|scope| crate::rounds::join(vec![scope.spawn(test)])).map(drop)
    }
}
