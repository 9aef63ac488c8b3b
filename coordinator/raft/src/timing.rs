//! The timeouts of consensus. The profile gives their lower bounds, and they grow with the measured delays of disks, links and
//! heartbeats. Only the wait for a silent leader also shrinks (docs/internals/adr/0042). Raft's safety depends on none of them.

use crate::api::TimingProfile;
use crate::store::SyncTimer;
use holdfast_common::delay::PeakDelay;
use holdfast_common::features;
use holdfast_common::inject::{self, bugs};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The deadline of a call that waits for no disk, such as a heartbeat. It detects no failure, so it can be generous.
pub(crate) const RESPONSE_DEADLINE: Duration = Duration::from_secs(3);
/// The longest wait between two elections, unless one election takes longer.
const ELECTION_BACKOFF_MAX: Duration = Duration::from_secs(10);
/// A longer sync raises the timeouts no further: a disk that hangs must not suspend failure detection.
const SYNC_MAX: Duration = Duration::from_secs(5);
/// How fast the timeouts return to the profile's after a late heartbeat.
const GAP_HALF_LIFE: Duration = Duration::from_secs(5);
/// A timeout allows for a gap of this many times the longest recent one.
const GAP_FACTOR: u32 = 3;
/// How fast a shrinking timeout forgets a late heartbeat. A build or a backup delays heartbeats only now and then, for minutes.
const REMEMBERED_GAP_HALF_LIFE: Duration = Duration::from_secs(300);
/// A timeout shrinks to no less than so many times the remembered gap.
const REMEMBERED_GAP_FACTOR: u32 = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timeouts {
    pub(crate) profile: TimingProfile,
    /// Whether [`Self::campaign_timeout`] may be shorter than the profile's leader timeout.
    pub(crate) shrinks: bool,
    /// The longest gap of the last minutes that was not an outage.
    pub(crate) remembered_gap: Duration,
    /// The longest recent gap between two messages of one leader.
    pub(crate) heartbeat_gap: Duration,
    /// The greatest recent age that the quorum's acknowledgement of this leader has reached.
    pub(crate) acknowledgement_gap: Duration,
    /// To the farthest member that responds.
    pub(crate) round_trip: Duration,
    /// The sync time of this coordinator's disk.
    pub(crate) own_sync: Duration,
    /// The sync time that a majority of the disks achieves.
    pub(crate) quorum_sync: Duration,
}

impl Timeouts {
    /// The time without a leader's message after which the silence is an outage, and no delay.
    pub(crate) fn leader_timeout(&self) -> Duration {
        self.timeout_after(self.profile.leader_timeout(), self.heartbeat_gap)
    }

    /// The time without a leader's message after which a follower campaigns. It is at most [`Self::leader_timeout`].
    pub(crate) fn campaign_timeout(&self) -> Duration {
        if !self.shrinks {
            return self.leader_timeout();
        }
        let usual = (self.remembered_gap * REMEMBERED_GAP_FACTOR)
            .clamp(self.profile.campaign_timeout_min(), self.profile.leader_timeout());
        self.timeout_after(usual, self.heartbeat_gap)
    }

    /// The silence of its leader after which a follower grants pre-votes, unless that leader is known to be gone. The
    /// candidate's last message may be one heartbeat older than this follower's.
    pub(crate) fn pre_vote_silence(&self) -> Duration {
        match self.shrinks {
            true => self.lease().max(self.shortest_silence()),
            false => self.lease(),
        }
    }

    fn shortest_silence(&self) -> Duration {
        self.profile.campaign_timeout_min() - self.profile.heartbeat()
    }

    /// What a leader reports to workers as its quorum's age, if the last acknowledgement is so old. One heartbeat is in flight at
    /// a time, so an acknowledgement always gets two round trips old. Zero unless a successor may come early.
    pub(crate) fn quorum_age(&self, acknowledged_ago: Duration) -> Duration {
        match self.shrinks {
            true => acknowledged_ago.saturating_sub(self.round_trip * 2),
            false => Duration::ZERO,
        }
    }

    /// The least [`Self::quorum_age`] of a silent leader at the election of its successor: each of its quorums has a member that
    /// has granted the successor's pre-vote. `None` if that shows nothing, or if leaders report no age.
    pub(crate) fn former_quorum_age(&self) -> Option<Duration> {
        Some(self.quorum_age(self.shortest_silence())).filter(|age| !age.is_zero())
    }

    /// The time without a quorum's acknowledgement after which a leader stops serving.
    pub(crate) fn quorum_timeout(&self) -> Duration {
        // A new leader has measured no gap yet. One heartbeat is in flight at a time, so an acknowledgement gets two round
        // trips old.
        let gap = self.acknowledgement_gap.max(self.round_trip * 2);
        self.timeout_after(self.profile.leader_timeout(), gap)
    }

    /// Consensus stands for one sync when the log begins a new file. Only this coordinator's disk counts, so that a follower with
    /// a fast disk replaces a leader with a slow one.
    fn timeout_after(&self, least: Duration, gap: Duration) -> Duration {
        let sync = self.own_sync.saturating_sub(self.profile.election_min());
        least.max(gap * GAP_FACTOR) + sync
    }

    /// For so long after a leader's message, a follower rejects pre-votes. Only a measured round trip lengthens it: a leader
    /// without a quorum pauses its heartbeats so that it ends.
    pub(crate) fn lease(&self) -> Duration {
        let gap = self.heartbeat_gap * GAP_FACTOR / 2;
        gap.clamp(self.profile.election_max(), self.member_timeout())
    }

    /// The age up to which a member's last acknowledgement shows that it responds. One heartbeat is in flight at a time.
    pub(crate) fn member_timeout(&self) -> Duration {
        self.profile.election_max() + self.round_trip * 2
    }

    /// The round-trip time beyond what the profile's constants allow for.
    pub(crate) fn link_delay(&self) -> Duration {
        self.round_trip.saturating_sub(self.profile.heartbeat())
    }

    /// A message to a majority, its sync there, and the response.
    pub(crate) fn round(&self) -> Duration {
        self.own_sync.max(self.quorum_sync) + self.round_trip
    }

    /// The time that an election gets to finish.
    pub(crate) fn election_time(&self) -> Duration {
        if inject::bug(bugs::FIXED_ELECTION_TIMEOUT) {
            return self.profile.election_min();
        }
        self.profile.election_min() + self.round() * 2
    }

    /// The wait after the last of so many elections in a row that have produced no leader.
    pub(crate) fn election_backoff(&self, elections: u32) -> Duration {
        if inject::bug(bugs::FIXED_ELECTION_TIMEOUT) {
            return self.profile.election_min();
        }
        let factor = 2_u32.saturating_pow(elections.saturating_sub(1));
        let time = self.election_time();
        time.saturating_mul(factor).min(ELECTION_BACKOFF_MAX.max(time))
    }

    /// The deadline of something that needs an entry to commit. The entry may wait for an earlier sync, and for a new leader's
    /// first.
    pub(crate) fn commit_deadline(&self, on_fast_machines: Duration) -> Duration {
        on_fast_machines + self.round() * 4
    }
}

/// The last change of this coordinator's vote.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VoteChange {
    /// When it became durable, or began to be written if it is not yet.
    pub(crate) at: Instant,
    /// The terms since the last one in which a leader was known; 0 if this one has a leader.
    pub(crate) elections: u32,
}

/// The measurements from which [`Timeouts`] follow.
pub(crate) struct Timing {
    profile: TimingProfile,
    syncs: Arc<SyncTimer>,
    origin: Instant,
    measured: Mutex<Measured>,
}

struct Measured {
    feature_level: u32,
    remembered_gap: PeakDelay,
    heartbeat_gap: PeakDelay,
    acknowledgement_gap: PeakDelay,
    round_trip: Duration,
    quorum_sync: Duration,
}

impl Timing {
    pub(crate) fn new(profile: TimingProfile, syncs: Arc<SyncTimer>) -> Self {
        Self {
            profile,
            syncs,
            origin: Instant::now(),
            measured: Mutex::new(Measured {
                feature_level: 0,
                remembered_gap: PeakDelay::new(REMEMBERED_GAP_HALF_LIFE),
                heartbeat_gap: PeakDelay::new(GAP_HALF_LIFE),
                acknowledgement_gap: PeakDelay::new(GAP_HALF_LIFE),
                round_trip: Duration::ZERO,
                quorum_sync: Duration::ZERO,
            }),
        }
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        let own_sync = self.syncs.current().min(SYNC_MAX);
        let now = self.origin.elapsed();
        let measured = self.measured.lock();
        Timeouts {
            profile: self.profile,
            shrinks: self.profile == TimingProfile::Adaptive
                && measured.feature_level >= features::QUORUM_AGES,
            remembered_gap: measured.remembered_gap.get(now),
            heartbeat_gap: measured.heartbeat_gap.get(now),
            acknowledgement_gap: measured.acknowledgement_gap.get(now),
            round_trip: measured.round_trip,
            own_sync,
            quorum_sync: measured.quorum_sync,
        }
    }

    /// Sets the cluster's feature level.
    pub(crate) fn set_feature_level(&self, level: u32) {
        self.measured.lock().feature_level = level;
    }

    /// A gap beyond the timeout was an outage, and says little about the next one. So it counts only up to the timeout, and is
    /// not remembered.
    pub(crate) fn observe_heartbeat_gap(&self, gap: Duration) {
        let timeout = self.timeouts().leader_timeout();
        let now = self.origin.elapsed();
        let mut measured = self.measured.lock();
        if gap > self.profile.election_min() {
            measured.heartbeat_gap.observe(now, gap.min(timeout));
        }
        if gap < timeout {
            let longest = self.profile.leader_timeout() / REMEMBERED_GAP_FACTOR;
            measured.remembered_gap.observe(now, gap.min(longest));
        }
    }

    /// As [`Self::observe_heartbeat_gap`], on the leader.
    pub(crate) fn observe_acknowledgement_gap(&self, gap: Duration) {
        let gap = gap.min(self.timeouts().quorum_timeout());
        self.measured
            .lock()
            .acknowledgement_gap
            .observe(self.origin.elapsed(), gap);
    }

    /// Sets what the probes of the other members show.
    pub(crate) fn observe_members(&self, round_trip: Duration, quorum_sync: Duration) {
        let mut measured = self.measured.lock();
        measured.round_trip = round_trip;
        measured.quorum_sync = quorum_sync.min(SYNC_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn fast_machines_have_the_profiles_timeouts() {
        let fast = Timeouts {
            heartbeat_gap: ms(60),
            acknowledgement_gap: ms(130),
            round_trip: ms(2),
            own_sync: ms(10),
            ..Timeouts::default()
        };
        let found = [
            fast.leader_timeout(),
            fast.quorum_timeout(),
            fast.lease(),
            fast.link_delay(),
        ];
        assert_eq!(found, [800, 800, 200, 0].map(ms));
    }

    fn adaptive() -> Timing {
        let timing = Timing::new(TimingProfile::Adaptive, Arc::default());
        timing.set_feature_level(features::QUORUM_AGES);
        timing
    }

    #[test]
    fn only_the_adaptive_profile_shrinks_and_only_at_its_feature_level() {
        for (profile, level, timeout_ms) in [
            (TimingProfile::Adaptive, features::QUORUM_AGES, 300),
            (TimingProfile::Adaptive, features::QUORUM_AGES - 1, 800),
            (TimingProfile::Standard, features::QUORUM_AGES, 800),
            (TimingProfile::Fast, features::QUORUM_AGES, 400),
            (TimingProfile::Relaxed, features::QUORUM_AGES, 3200),
        ] {
            let timing = Timing::new(profile, Arc::default());
            timing.set_feature_level(level);
            let timeouts = timing.timeouts();
            assert_eq!(
                timeouts.campaign_timeout(),
                ms(timeout_ms),
                "{profile:?}, {level}"
            );
            assert_eq!(timeouts.quorum_timeout(), profile.leader_timeout());
            assert_eq!(timeouts.former_quorum_age().is_some(), timeout_ms == 300);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_heartbeat_is_remembered_for_minutes_and_an_outage_is_not() {
        for (gap_ms, expected_ms) in [(75, 300), (150, 540), (500, 720), (3000, 300)] {
            let timing = adaptive();
            timing.observe_heartbeat_gap(ms(gap_ms));
            tokio::time::sleep(Duration::from_secs(60)).await;
            assert_eq!(timing.timeouts().campaign_timeout(), ms(expected_ms), "{gap_ms}");
            tokio::time::sleep(REMEMBERED_GAP_HALF_LIFE * 2).await;
            assert_eq!(timing.timeouts().campaign_timeout(), ms(300), "{gap_ms}");
        }
    }

    #[test]
    fn a_former_leader_is_as_old_as_its_successor_assumes() {
        for round_trip_ms in 0..300 {
            let timing = adaptive();
            timing.observe_members(ms(round_trip_ms), Duration::ZERO);
            let timeouts = timing.timeouts();
            let reported = timeouts.quorum_age(timeouts.pre_vote_silence());
            assert!(timeouts.former_quorum_age() <= Some(reported), "{round_trip_ms}");
            assert!(timeouts.pre_vote_silence() < timeouts.campaign_timeout());
        }
    }

    #[test]
    fn a_new_leader_allows_for_the_round_trip() {
        let far = Timeouts {
            round_trip: ms(500),
            ..Timeouts::default()
        };
        assert_eq!(far.quorum_timeout(), ms(3000));
    }

    #[test]
    fn elections_back_off_up_to_ten_seconds_but_always_have_time_to_finish() {
        let waits =
            |timeouts: Timeouts| [1, 2, 3, 8, u32::MAX].map(|elections| timeouts.election_backoff(elections));
        assert_eq!(
            waits(Timeouts::default()),
            [100, 200, 400, 10_000, 10_000].map(ms)
        );
        let slow = Timeouts {
            quorum_sync: ms(5000),
            round_trip: ms(500),
            ..Timeouts::default()
        };
        assert_eq!(waits(slow), [ms(11_100); 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_raises_the_timeout_only_for_a_while() {
        let timing = Timing::new(TimingProfile::Standard, Arc::default());
        timing.observe_heartbeat_gap(ms(60_000));
        assert_eq!(timing.timeouts().leader_timeout(), ms(2400));
        tokio::time::sleep(GAP_HALF_LIFE * 2).await;
        assert_eq!(timing.timeouts().leader_timeout(), ms(800));
    }
}
