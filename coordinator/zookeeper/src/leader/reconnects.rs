//! Counts the sessions that continue on a new connection. A client such as Flink treats a lost connection as a failure, whether
//! its server was restarted or had fallen behind the log.

/// Reconnects count together until there has been none for this long.
const QUIET_MS: u64 = 5 * 60_000;

/// The recent reconnects, by the log's time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SessionReconnects {
    count: usize,
    last_ms: u64,
}

impl SessionReconnects {
    pub(crate) fn add(&mut self, now_ms: u64, count: usize) {
        if count > 0 {
            self.count = self.recent(now_ms) + count;
            self.last_ms = now_ms;
        }
    }

    pub(crate) fn recent(&self, now_ms: u64) -> usize {
        if now_ms.abs_diff(self.last_ms) < QUIET_MS {
            self.count
        } else {
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reconnects_add_up_until_a_quiet_time() {
        let mut reconnects = SessionReconnects::default();
        reconnects.add(1_000, 2);
        reconnects.add(2_000, 1);
        reconnects.add(3_000, 0);
        assert_eq!(
            [1_999 + QUIET_MS, 2_000 + QUIET_MS].map(|now_ms| reconnects.recent(now_ms)),
            [3, 0]
        );
        reconnects.add(2_000 + QUIET_MS, 1);
        assert_eq!(reconnects.recent(2_000 + QUIET_MS), 1);
    }
}
