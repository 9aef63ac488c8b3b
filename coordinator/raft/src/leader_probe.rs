//! Fast detection of a dead leader. A follower keeps one plain TCP connection to the leader's port. When it breaks and the
//! port refuses a new one, the leader's process is gone, and the follower waits neither for its timeout nor for its lease.
//!
//! Each follower drops the lease on its own evidence, and a candidate still needs a majority. A leader whose port refuses
//! connections while its messages still arrive, as behind a firewall, keeps its lease.

use crate::core::RaftCore;
use crate::types::LeaderId;
use holdfast_common::limits::CONNECT_DEADLINE;
use holdfast_common::markers::LEADER_GONE;
use std::io::ErrorKind;
use std::sync::Weak;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

/// Short connections in a row before starting over. A healthy leader ends one only every few seconds, since it is idle.
const SHORT_LIVES: u32 = 16;
/// A connection that lived for less was made to a process that is going, or one that takes none.
const SHORT_LIFE: Duration = Duration::from_millis(2);
/// A connection that lasted longer was closed for being idle, which is not evidence of a crash.
const LONG_LIFE: Duration = Duration::from_secs(1);
/// Before a new connection after one that ended for another reason.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

/// Watches the current leader for as long as this coordinator is a follower.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let mut leadership = {
        let Some(core) = core.upgrade() else { return };
        core.leadership.subscribe()
    };
    loop {
        let target = {
            let Some(core) = core.upgrade() else { return };
            let (leader, term) = {
                let now = leadership.borrow_and_update();
                (now.leader.map(|l| l.0), now.term)
            };
            let leader = leader.filter(|l| *l != core.id());
            leader.and_then(|leader| Some((leader, term, core.addr_of(leader)?.rpc)))
        };
        let Some((leader, term, addr)) = target else {
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            gone = wait_until_gone(|| dial(&addr)) => {
                let Some(core) = core.upgrade() else { return };
                if gone {
                    tracing::info!(leader, term, "{LEADER_GONE}");
                    // The published term is behind while this coordinator writes its vote.
                    let newest = core.election.lock().leader().filter(|newest| newest.node_id == leader);
                    core.record_leader_gone(newest.unwrap_or(LeaderId { term, node_id: leader }));
                }
                let replaced = core.leadership.borrow().leader.is_some_and(|now| now.0 != leader);
                drop(core);
                if !replaced {
                    tokio::time::sleep(REDIAL_PAUSE).await;
                }
            }
        }
    }
}

/// Keeps a connection open, and reconnects when it ends. Returns true once the port refuses connections.
///
/// A dying process's connections may end a moment before its port closes, and a connection made in between is reset at
/// once. So one more connection that succeeds proves nothing; it is held like the first.
async fn wait_until_gone<S, F>(mut dial: impl FnMut() -> F) -> bool
where
    S: AsyncRead + Unpin,
    F: Future<Output = Result<S, ErrorKind>>,
{
    let (mut connected, mut short) = (false, 0);
    while short < SHORT_LIVES {
        match dial().await {
            Ok(mut connection) => {
                connected = true;
                let since = Instant::now();
                // The peer's data (its HTTP/2 preface) is irrelevant; only the end of the connection matters.
                let mut bytes = [0; 64];
                while matches!(connection.read(&mut bytes).await, Ok(n) if n > 0) {}
                let life = since.elapsed();
                if life < SHORT_LIFE {
                    tokio::time::sleep(SHORT_LIFE).await;
                }
                short = if life < LONG_LIFE { short + 1 } else { 0 };
            }
            // The same, with a reset that arrives before the dial has returned.
            Err(ErrorKind::ConnectionReset) if connected => short += 1,
            // Never connected, which is not evidence of a crash.
            Err(kind) => return connected && kind == ErrorKind::ConnectionRefused,
        }
    }
    false
}

async fn dial(addr: &str) -> Result<holdfast_runtime::NetStream, ErrorKind> {
    match tokio::time::timeout(CONNECT_DEADLINE, holdfast_runtime::connect(addr)).await {
        Ok(connected) => connected.map_err(|error| error.kind()),
        Err(_) => Err(ErrorKind::TimedOut),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_gone_after(outcomes: &[Result<(), ErrorKind>]) -> bool {
        let mut outcomes = outcomes.iter().copied();
        wait_until_gone(|| {
            let outcome = outcomes.next().unwrap_or(Err(ErrorKind::ConnectionRefused));
            std::future::ready(outcome.map(|()| tokio::io::empty()))
        })
        .await
    }

    #[tokio::test]
    async fn a_dial_that_a_dying_process_resets_does_not_hide_its_death() {
        assert!(is_gone_after(&[Ok(()), Err(ErrorKind::ConnectionReset)]).await);
        assert!(!is_gone_after(&[Ok(()), Err(ErrorKind::TimedOut)]).await);
        assert!(!is_gone_after(&[Err(ErrorKind::ConnectionReset)]).await);
    }
}
