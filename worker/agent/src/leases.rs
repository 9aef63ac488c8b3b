//! Suspends the writes of a worker's sinks after a pause of its process, in which the leader may have replaced its attempts.
//!
//! A leader cancels a worker's stale attempts before it answers a later heartbeat, so that answer ends the suspension. A worker
//! that is only without a leader keeps writing: it cannot tell a partition from a lost quorum, through which tasks run on.

use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::write_lease::WriteLease;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long writes wait for a leader after the first pause since its last answer. An election takes less, and
/// without a leader no attempt is replaced.
const LEADER_WAIT: Duration = Duration::from_secs(10);
/// The limits of the longest harmless pause. Timers are not exact below the first, and the second holds until a leader is known.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const TICKS_PER_PAUSE: u32 = 4;

/// Decides about the leases. Pure.
pub struct LeaseState {
    /// The attempts that have a lease.
    pub running: BTreeSet<(JobId, AttemptId)>,
    /// A pause up to this long cannot have reached the leader's timeout.
    harmless_pause: Duration,
    /// When the process was last seen running.
    ticked: Instant,
    /// The end of the last longer pause, until the leader has answered.
    resumed: Option<Instant>,
    /// For how long the process has run since the first of those pauses. No answer can arrive during a pause.
    waited: Duration,
}

impl LeaseState {
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self {
            running: BTreeSet::new(),
            harmless_pause: PAUSE_MAX,
            ticked: now,
            resumed: None,
            waited: Duration::ZERO,
        }
    }

    /// A writer's thread may continue before the thread that ticks does, so it looks at the time itself.
    fn has_paused(&self, now: Instant) -> bool {
        now.duration_since(self.ticked) > self.harmless_pause
    }

    /// The process is seen running.
    pub fn tick(&mut self, now: Instant) {
        if self.resumed.is_some() {
            self.waited += now.duration_since(self.ticked).min(self.harmless_pause);
        }
        if self.has_paused(now) {
            self.resumed = Some(now);
        }
        self.ticked = now;
    }

    /// Takes the leader's settings. Half of the timeout is left for the delays of the heartbeats before and after a pause.
    pub fn set_heartbeats(&mut self, interval: Duration, timeout: Duration, now: Instant) {
        self.tick(now);
        self.harmless_pause = (timeout.saturating_sub(interval) / 2).clamp(PAUSE_MIN, PAUSE_MAX);
    }

    /// The leader has answered the heartbeat that was `sent` then.
    pub fn answered(&mut self, sent: Instant, now: Instant) {
        self.tick(now);
        self.resumed.take_if(|resumed| sent >= *resumed);
        self.waited = Duration::ZERO;
    }

    #[must_use]
    pub fn allows(&self, attempt: (JobId, AttemptId), now: Instant) -> bool {
        let is_in_doubt = self.resumed.is_some() || self.has_paused(now);
        (!is_in_doubt || self.waited >= LEADER_WAIT) && self.running.contains(&attempt)
    }
}

/// The leases of a worker's attempts.
pub(super) struct WriteLeases(Arc<Mutex<LeaseState>>);

impl WriteLeases {
    /// Watches for pauses until the result and its leases are dropped. No simulated sink has a server.
    pub(super) fn start() -> Self {
        let state = Arc::new(Mutex::new(LeaseState::new(Instant::now())));
        let weak = Arc::downgrade(&state);
        if !holdfast_runtime::is_simulated() {
            tokio::spawn(async move {
                let tick = |state: Arc<Mutex<LeaseState>>| {
                    let mut state = state.lock();
                    state.tick(Instant::now());
                    state.harmless_pause / TICKS_PER_PAUSE
                };
                while let Some(pause) = weak.upgrade().map(tick) {
                    tokio::time::sleep(pause).await;
                }
            });
        }
        Self(state)
    }

    pub(super) fn of(&self, job: JobId, attempt: AttemptId) -> WriteLease {
        let state = Arc::clone(&self.0);
        WriteLease::new(move || state.lock().allows((job, attempt), Instant::now()))
    }

    /// The leases of all other attempts end at once, although their tasks take a moment to stop.
    pub(super) fn set_running(&self, attempts: Vec<(JobId, AttemptId)>) {
        self.0.lock().running = attempts.into_iter().collect();
    }

    pub(super) fn set_heartbeats(&self, interval: Duration, timeout: Duration) {
        self.0.lock().set_heartbeats(interval, timeout, Instant::now());
    }

    pub(super) fn answered(&self, sent: Instant) {
        self.0.lock().answered(sent, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: (JobId, AttemptId) = (JobId(1), AttemptId(7));

    /// A state whose process has run for 20 s without a leader, and the time so many milliseconds later.
    fn running() -> (LeaseState, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let mut state = LeaseState::new(start);
        state.running.insert(OWN);
        for ms in (0..=20_000).step_by(250) {
            state.tick(start + Duration::from_millis(ms));
            assert!(state.allows(OWN, state.ticked));
        }
        (state, move |ms| start + Duration::from_millis(20_000 + ms))
    }

    #[test]
    fn after_a_pause_only_the_answer_to_a_later_heartbeat_allows_writes() {
        let (mut state, at) = running();
        assert!(state.allows(OWN, at(1_000)));
        assert!(!state.allows(OWN, at(3_000)));
        state.answered(at(0), at(3_000));
        assert!(!state.allows(OWN, at(3_000)));
        // A second pause comes between a heartbeat and its answer.
        state.answered(at(3_100), at(6_000));
        assert!(!state.allows(OWN, at(6_000)));
        state.answered(at(6_100), at(6_200));
        assert!(state.allows(OWN, at(6_200)));
        assert!(!state.allows((JobId(1), AttemptId(6)), at(6_200)));
    }

    #[test]
    fn writes_continue_after_a_pause_if_no_leader_answers() {
        let (mut state, at) = running();
        for ms in (3_000..=14_000).step_by(250) {
            state.tick(at(ms));
            assert_eq!(state.allows(OWN, at(ms)), ms >= 13_000, "{ms}");
        }
    }

    #[test]
    fn further_pauses_suspend_writes_again_only_after_a_leader_has_answered() {
        let (mut state, at) = running();
        // Each of these pauses counts as one second of the wait.
        for ms in (2_000..=60_000).step_by(2_000) {
            state.tick(at(ms));
            assert_eq!(state.allows(OWN, at(ms)), ms >= 22_000, "{ms}");
        }
        state.answered(at(60_100), at(60_200));
        assert!(state.allows(OWN, at(60_200)));
        assert!(!state.allows(OWN, at(62_000)));
    }

    #[test]
    fn a_long_second_pause_does_not_use_up_the_wait() {
        let (mut state, at) = running();
        state.tick(at(2_000));
        state.tick(at(60_000));
        assert!(!state.allows(OWN, at(60_000)));
    }
}
