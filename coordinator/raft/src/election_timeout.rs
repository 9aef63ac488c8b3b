//! The election timeout: when a follower may consider a silent leader dead.
//!
//! openraft counts from the last message that it has processed, and its timeout is tied to the leader's lease. That is
//! shorter than the time for which a busy disk or CPU may stall a healthy leader. So openraft's timer is suppressed until
//! - no leader's message has arrived from the network for
//!   [`TimingProfile::leader_timeout`](crate::TimingProfile::leader_timeout) plus a random time, and
//! - this process was running during that time, since a descheduled process receives nothing; or
//! - the leader's process is known to be gone, and the fast election has not succeeded ([`crate::leader_probe`]).
//!
//! Safety does not depend on these times. It does depend on [`RaftCore::may_campaign`].

use crate::core::RaftCore;
use holdfast_common::clock::SharedRandom;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// Watches for as long as consensus runs.
pub(crate) async fn run(core: Weak<RaftCore>) {
    let Some((mut watch, period)) = core.upgrade().map(|core| {
        let profile = core.config.profile;
        let watch = ElectionTimer::new(
            Instant::now(),
            profile.heartbeat(),
            profile.leader_timeout(),
            profile.election_min(),
        );
        (watch, profile.heartbeat())
    }) else {
        return;
    };
    let mut allowed = None;
    loop {
        {
            let Some(core) = core.upgrade() else { return };
            let now = Instant::now();
            if let Some(late) = watch.woke(now) {
                tracing::warn!(
                    late_ms = late.as_millis(),
                    "this process was paused or starved of CPU time"
                );
            }
            // Copied out of their locks one after the other: no lock is taken under another one here.
            let last_contact = *core.leader_contact.lock();
            let gone = known_gone(&core, last_contact);
            let allow = (gone || watch.is_silent(last_contact, now, &core.random)) && core.may_campaign();
            if allow && !gone {
                core.record_leader_loss(crate::LeaderLoss::Silent);
            }
            if allowed != Some(allow) {
                core.raft.allow_elections(allow);
                allowed = Some(allow);
            }
        }
        tokio::time::sleep(period).await;
    }
}

/// Whether the leader that is followed is the one whose process is gone.
fn known_gone(core: &RaftCore, last_contact: Option<Instant>) -> bool {
    let gone = *core.gone.lock();
    let Some((leader, term, since)) = gone else {
        return false;
    };
    if since > Instant::now() {
        return false;
    }
    let metrics = core.raft_metrics();
    let followed = metrics.current_term == term && metrics.current_leader == Some(leader);
    // A running election has a newer term, and must continue if the first candidate fails.
    let unsettled = followed || metrics.current_leader.is_none();
    // Its port refused and it lives all the same: a firewall may do that.
    let lives = last_contact.is_some_and(|at| at > since + core.config.profile.heartbeat());
    if unsettled && !lives {
        return true;
    }
    *core.gone.lock() = None;
    false
}

/// What the decision is made from.
struct ElectionTimer {
    period: Duration,
    leader_timeout: Duration,
    spread: Duration,
    /// The random part of the timeout. Candidates that start together split the vote.
    extra: Option<Duration>,
    /// The time of the last check.
    woke: Instant,
    /// Silence before this time is ignored, because this process was not running.
    ignore_until: Option<Instant>,
    /// When the stalls began, however many have followed.
    stalled_since: Instant,
}

impl ElectionTimer {
    fn new(now: Instant, period: Duration, leader_timeout: Duration, spread: Duration) -> Self {
        Self {
            period,
            leader_timeout,
            spread,
            extra: None,
            woke: now,
            ignore_until: None,
            stalled_since: now,
        }
    }

    /// Records that this process is running. Returns the length of the stall, if there was a long one.
    fn woke(&mut self, now: Instant) -> Option<Duration> {
        let late = (now - self.woke).saturating_sub(self.period);
        self.woke = now;
        if late <= self.period {
            return None;
        }
        let goes_on = self
            .ignore_until
            .is_some_and(|until| now - late < until + self.period * 4);
        if !goes_on {
            self.stalled_since = now;
        }
        self.ignore_until = Some(now);
        (late > self.leader_timeout / 8).then_some(late)
    }

    /// Whether the leader, whose last message arrived at `last_contact`, has timed out. There is no last message at the start and
    /// after a lost election, and then there is nothing to wait for.
    fn is_silent(&mut self, last_contact: Option<Instant>, now: Instant, random: &SharedRandom) -> bool {
        let Some(last_contact) = last_contact else {
            return true;
        };
        let spread = u64::try_from(self.spread.as_micros()).unwrap_or(u64::MAX).max(1);
        let extra = *self
            .extra
            .get_or_insert_with(|| Duration::from_micros(random.next_u64() % spread));
        // After a stall, queued messages are processed within a few heartbeats. A process that stalls repeatedly, for example
        // under a CPU quota, must still time out eventually.
        let deaf = self.ignore_until.is_some_and(|at| now < at + self.period * 3)
            && now - self.stalled_since < self.leader_timeout * 2;
        let silent = now - last_contact > self.leader_timeout + extra && !deaf;
        if now - last_contact < self.leader_timeout {
            self.extra = None;
        }
        silent
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tests::harness::random;

    const PERIOD: Duration = Duration::from_millis(25);
    const WAIT_TIMEOUT: Duration = Duration::from_millis(800);
    const SPREAD: Duration = Duration::from_millis(100);

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn there_is_no_timeout_without_a_former_leader() {
        let now = Instant::now();
        let mut watch = ElectionTimer::new(now, PERIOD, WAIT_TIMEOUT, SPREAD);
        assert!(watch.is_silent(None, now, &random()));
    }

    #[test]
    fn the_timeout_fires_within_its_random_spread() {
        let start = Instant::now();
        let mut watch = ElectionTimer::new(start, PERIOD, WAIT_TIMEOUT, SPREAD);
        let random = random();
        let mut ended = None;
        for tick in 1..=40 {
            let now = start + PERIOD * tick;
            assert_eq!(watch.woke(now), None);
            if watch.is_silent(Some(start), now, &random) && ended.is_none() {
                ended = Some(now - start);
            }
        }
        let ended = ended.unwrap();
        assert!(
            ended > WAIT_TIMEOUT && ended <= WAIT_TIMEOUT + SPREAD + PERIOD,
            "{ended:?}"
        );
    }

    #[test]
    fn a_stalled_follower_waits_for_queued_heartbeats() {
        let start = Instant::now();
        let mut watch = ElectionTimer::new(start, PERIOD, WAIT_TIMEOUT, SPREAD);
        let random = random();
        let now = start + ms(1000);
        assert_eq!(watch.woke(now), Some(ms(975)));
        assert!(!watch.is_silent(Some(start), now, &random));
        // Nothing came since: the leader is silent indeed.
        let mut later = now;
        for _ in 0..3 {
            later += PERIOD;
            watch.woke(later);
        }
        assert!(watch.is_silent(Some(start), later, &random));
    }

    #[test]
    fn a_repeatedly_stalled_follower_still_times_out() {
        let start = Instant::now();
        let mut watch = ElectionTimer::new(start, PERIOD, WAIT_TIMEOUT, SPREAD);
        let random = random();
        let mut looks = (1..200).map(|n| start + ms(60 * n));
        let silent = looks.find(|now| {
            watch.woke(*now);
            watch.is_silent(Some(start), *now, &random)
        });
        let after = silent.unwrap() - start;
        assert!(after > WAIT_TIMEOUT * 2 && after < WAIT_TIMEOUT * 3, "{after:?}");
    }
}
