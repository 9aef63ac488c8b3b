//! When the leader expires each session. The deadlines are not in the log: a new leader gives every session its full timeout.

use std::collections::{BTreeMap, BTreeSet};

/// Of a longer gap between two calls only this much counts. A leader that was paused could not hear heartbeats either.
const STEP_MS_MAX: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct SessionDeadlines {
    /// The caller's clock at the last call.
    seen_ms: u64,
    /// The time in which this leader has run. It is never faster than the caller's clock.
    running_ms: u64,
    by_session: BTreeMap<i64, u64>,
    by_deadline: BTreeSet<(u64, i64)>,
    /// Their expiry is proposed. It may still be applied, so they are never renewed again.
    expiring: BTreeSet<i64>,
}

impl SessionDeadlines {
    pub(super) fn set_time(&mut self, now_ms: u64) {
        self.running_ms += now_ms.saturating_sub(self.seen_ms).min(STEP_MS_MAX);
        self.seen_ms = self.seen_ms.max(now_ms);
    }

    /// Returns false if it is too late.
    pub(super) fn renew(&mut self, session: i64, timeout_ms: i32) -> bool {
        if self.expiring.contains(&session) {
            return false;
        }
        // One more, because the clock is truncated to milliseconds.
        let wanted_ms = self.running_ms + u64::from(timeout_ms.unsigned_abs()) + 1;
        let deadline_ms = self.by_session.entry(session).or_insert(wanted_ms);
        self.by_deadline.remove(&(*deadline_ms, session));
        *deadline_ms = wanted_ms.max(*deadline_ms);
        self.by_deadline.insert((*deadline_ms, session));
        true
    }

    /// The session has ended.
    pub(super) fn remove(&mut self, session: i64) {
        self.expiring.remove(&session);
        if let Some(deadline_ms) = self.by_session.remove(&session) {
            self.by_deadline.remove(&(deadline_ms, session));
        }
    }

    /// The sessions to expire. They are returned again until they are removed.
    pub(super) fn expired(&mut self) -> impl Iterator<Item = i64> {
        while let Some((_, session)) = self
            .by_deadline
            .first()
            .copied()
            .filter(|(at_ms, _)| *at_ms <= self.running_ms)
        {
            self.remove(session);
            self.expiring.insert(session);
        }
        self.expiring.iter().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired_at(deadlines: &mut SessionDeadlines, now_ms: u64) -> Vec<i64> {
        for step_ms in (deadlines.seen_ms..now_ms).step_by(100).chain([now_ms]) {
            deadlines.set_time(step_ms);
        }
        deadlines.expired().collect()
    }

    #[test]
    fn a_session_expires_one_timeout_after_its_last_renewal_and_stays_expired() {
        let mut deadlines = SessionDeadlines::default();
        assert!(deadlines.renew(1, 4_000) && deadlines.renew(2, 4_000));
        assert!(expired_at(&mut deadlines, 3_000).is_empty());
        assert!(deadlines.renew(2, 4_000));
        assert!(expired_at(&mut deadlines, 4_000).is_empty());
        assert_eq!(expired_at(&mut deadlines, 4_001), [1]);
        assert!(!deadlines.renew(1, 4_000));
        assert_eq!(expired_at(&mut deadlines, 7_001), [1, 2]);
        deadlines.remove(1);
        assert_eq!(expired_at(&mut deadlines, 8_000), [2]);
    }

    #[test]
    fn a_pause_of_the_leader_expires_no_session() {
        let mut deadlines = SessionDeadlines::default();
        deadlines.renew(1, 4_000);
        deadlines.set_time(60_000);
        assert!(expired_at(&mut deadlines, 63_000).is_empty());
        assert_eq!(expired_at(&mut deadlines, 64_000), [1]);
    }
}
