//! The faults that a process injects into itself for the drill of a real cluster: it exits, or holds its connections' bytes.
//!
//! Held bytes wait, as TCP's do during a partition, and flow when the fault ends. A fault is only an interval of this process's
//! clock, so nothing has to end it. SIGSTOP is no alternative: it cannot stop the first process of a container, and its end
//! would depend on a second process.
//!
//! Until [`enable`] is called, every fault is refused and no connection is wrapped.

mod gate;

pub use gate::GatedStream;

use crate::NetStream;
use holdfast_common::config::options::DRILL_ENABLED;
use holdfast_common::markers::AUDIT_TARGET;
use parking_lot::RwLock;
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A fault begins this long after it is accepted, so that the reply and the log line still leave the process.
pub const START_DELAY: Duration = Duration::from_millis(250);
/// The longest fault: longer than Flink's heartbeat timeout of 50 s, which a cluster may have kept.
pub const DURATION_MAX: Duration = Duration::from_mins(2);

static INJECTOR: OnceLock<Arc<FaultInjector>> = OnceLock::new();

/// What a process does to itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SelfFault {
    /// Ends without any cleanup.
    Exit,
    /// Holds all connections with the cluster's processes and with its own clients.
    Silence,
    /// Holds all connections with the cluster's processes.
    Isolation,
    /// Holds what it sends to the cluster's processes.
    HoldSent,
    /// Holds what the cluster's processes send to it.
    HoldReceived,
    /// Holds the connections that it opens to these `host:port`s. The other end cuts the connections that it opens itself.
    Cut(Vec<String>),
}

/// The other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionPeer {
    /// A process of the cluster that this one has dialled at this `host:port`.
    Dialled(String),
    /// A process of the cluster that has dialled this one.
    Accepted,
    /// A client of the REST API or of ZooKeeper's protocol.
    Client,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ByteDirection {
    Sent,
    Received,
}

impl SelfFault {
    fn holds(&self, peer: &ConnectionPeer, direction: ByteDirection) -> bool {
        let is_internal = *peer != ConnectionPeer::Client;
        match self {
            Self::Exit => false,
            Self::Silence => true,
            Self::Isolation => is_internal,
            Self::HoldSent => is_internal && direction == ByteDirection::Sent,
            Self::HoldReceived => is_internal && direction == ByteDirection::Received,
            Self::Cut(addresses) => matches!(peer, ConnectionPeer::Dialled(to) if addresses.contains(to)),
        }
    }
}

/// Why a process does not inject a fault. The message is a clause about the process.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelfFaultRefusal {
    #[error("it does not allow drills; set '{}: true' in its configuration, and restart it", DRILL_ENABLED.info.key)]
    Disabled,
    #[error("a fault may last at most {} s", DURATION_MAX.as_secs())]
    TooLong,
    #[error("another fault is in progress there")]
    InProgress,
    #[error("nothing would restart it: {0}")]
    NoRestart(String),
}

/// Finds out whether something would restart this process, and otherwise says why not. It may block.
pub type RestartCheck = Box<dyn Fn() -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

struct FaultInjector {
    /// The last fault, which may have ended.
    last: RwLock<Option<(SelfFault, Range<Instant>)>>,
    check_restart: RestartCheck,
    exit: fn(),
}

impl FaultInjector {
    fn new(check_restart: RestartCheck, exit: fn()) -> Arc<Self> {
        Arc::new(Self {
            last: RwLock::default(),
            check_restart,
            exit,
        })
    }

    /// When the fault ends that holds these bytes now, if one does.
    fn held_until(&self, peer: &ConnectionPeer, direction: ByteDirection) -> Option<Instant> {
        let last = self.last.read();
        let (fault, during) = last.as_ref()?;
        (during.contains(&Instant::now()) && fault.holds(peer, direction)).then_some(during.end)
    }

    fn admit(&self, fault: &SelfFault, duration: Duration, is_dry_run: bool) -> Result<(), SelfFaultRefusal> {
        if duration > DURATION_MAX {
            return Err(SelfFaultRefusal::TooLong);
        }
        let mut last = self.last.write();
        let now = Instant::now();
        if last.as_ref().is_some_and(|(_, during)| now < during.end) {
            return Err(SelfFaultRefusal::InProgress);
        }
        if !is_dry_run {
            *last = Some((fault.clone(), now + START_DELAY..now + START_DELAY + duration));
        }
        Ok(())
    }
}

/// Allows faults in this process, which `exit` ends. The caller does so before the first connection.
pub fn enable(check_restart: RestartCheck, exit: fn()) {
    INJECTOR.get_or_init(|| FaultInjector::new(check_restart, exit));
}

/// Begins a fault after [`START_DELAY`]. A dry run only checks that the fault would be accepted.
///
/// # Errors
/// Why the process refuses the fault.
pub async fn inject(fault: SelfFault, duration: Duration, is_dry_run: bool) -> Result<(), SelfFaultRefusal> {
    let injector = INJECTOR.get().ok_or(SelfFaultRefusal::Disabled)?;
    if fault == SelfFault::Exit {
        let checked = tokio::task::spawn_blocking(move || (injector.check_restart)()).await;
        let checked = checked.unwrap_or_else(|error| Err(error.into()));
        checked.map_err(|reason| SelfFaultRefusal::NoRestart(reason.to_string()))?;
    }
    injector.admit(&fault, duration, is_dry_run)?;
    if is_dry_run {
        return Ok(());
    }
    tracing::warn!(target: AUDIT_TARGET, action = "drill", ?fault, ?duration, "injecting a drill's fault into this process");
    if fault == SelfFault::Exit {
        tokio::spawn(async move {
            tokio::time::sleep(START_DELAY).await;
            (injector.exit)();
        });
    }
    Ok(())
}

/// Waits while a fault would hold a new connection to `host:port`.
pub(crate) async fn before_dialling(addr: &str) {
    let Some(injector) = INJECTOR.get() else { return };
    let peer = ConnectionPeer::Dialled(addr.to_owned());
    let directions = [ByteDirection::Sent, ByteDirection::Received].into_iter();
    if let Some(end) = directions.filter_map(|way| injector.held_until(&peer, way)).max() {
        tokio::time::sleep_until(end).await;
    }
}

impl NetStream {
    /// This connection, subject to the faults of drills if the process allows them.
    #[must_use]
    pub fn gated(self, peer: ConnectionPeer) -> Self {
        match INJECTOR.get() {
            Some(injector) => Self::Gated(Box::new(GatedStream::new(self, peer, Arc::clone(injector)))),
            None => self,
        }
    }

    /// The connection below [`Self::gated`], for questions about its TLS.
    #[must_use]
    pub fn ungated(&self) -> &Self {
        match self {
            Self::Gated(gated) => &gated.stream,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_holds_only_its_connections_and_directions() {
        let dialled = |addr: &str| ConnectionPeer::Dialled(addr.to_owned());
        let peers = [
            dialled("a:1"),
            dialled("b:1"),
            ConnectionPeer::Accepted,
            ConnectionPeer::Client,
        ];
        for (fault, expected) in [
            (SelfFault::Exit, ["", "", "", ""]),
            (SelfFault::Silence, ["sr", "sr", "sr", "sr"]),
            (SelfFault::Isolation, ["sr", "sr", "sr", ""]),
            (SelfFault::HoldSent, ["s", "s", "s", ""]),
            (SelfFault::HoldReceived, ["r", "r", "r", ""]),
            (SelfFault::Cut(vec!["b:1".to_owned()]), ["", "sr", "", ""]),
        ] {
            let held = peers.each_ref().map(|peer| {
                let directions = [(ByteDirection::Sent, 's'), (ByteDirection::Received, 'r')].into_iter();
                let held = directions.filter(|(direction, _)| fault.holds(peer, *direction));
                held.map(|(_, letter)| letter).collect::<String>()
            });
            assert_eq!(held, expected, "{fault:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn faults_are_bounded_and_do_not_overlap() {
        let injector = FaultInjector::new(Box::new(|| Ok(())), || {});
        let admit = |duration, is_dry_run| injector.admit(&SelfFault::Silence, duration, is_dry_run);
        assert_eq!(admit(DURATION_MAX * 2, false), Err(SelfFaultRefusal::TooLong));
        assert_eq!(admit(DURATION_MAX, true), Ok(()));
        assert_eq!(admit(DURATION_MAX, false), Ok(()));
        assert_eq!(admit(DURATION_MAX, true), Err(SelfFaultRefusal::InProgress));
        tokio::time::advance(START_DELAY + DURATION_MAX).await;
        assert_eq!(admit(DURATION_MAX, false), Ok(()));
    }

    #[tokio::test]
    async fn a_process_refuses_faults_by_default() {
        let refused = inject(SelfFault::Silence, Duration::from_secs(1), false).await;
        assert_eq!(refused, Err(SelfFaultRefusal::Disabled));
    }
}
