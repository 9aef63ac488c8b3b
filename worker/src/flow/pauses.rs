//! The pauses between a task's rows, and the longest one while its worker had no leader. A worker notices late that its
//! leader is gone, so earlier pauses are kept. Pure; times are the task's age in milliseconds.

/// The output pauses of one task.
#[derive(Debug, Default)]
pub(super) struct OutputPauses {
    first_ms: Option<u64>,
    last_ms: u64,
    /// Each pause that is longer than all after it, as its end and its length. Lengths fall, so there are few.
    peaks: Vec<(u64, u64)>,
    leaderless: Leaderless,
}

#[derive(Debug, Default, Clone, Copy)]
enum Leaderless {
    #[default]
    Never,
    Since(u64),
    /// There is a leader again, and the next row ends the last pause that counts.
    WasSince(u64),
    Measured(u64),
}

impl OutputPauses {
    /// Rows have gone out.
    pub(super) fn output(&mut self, now_ms: u64) {
        let pause_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_ms, now_ms));
        if self.first_ms.is_none() {
            self.first_ms = Some(now_ms);
            self.leaderless = Leaderless::Never;
            return;
        }
        while self.peaks.pop_if(|(_, length)| *length <= pause_ms).is_some() {}
        self.peaks.push((now_ms, pause_ms));
        if let Leaderless::WasSince(since_ms) = self.leaderless {
            let peak = self.peaks.iter().find(|(ended_ms, _)| *ended_ms >= since_ms);
            self.leaderless = Leaderless::Measured(peak.map_or(pause_ms, |(_, length)| *length));
        }
    }

    /// The leader is lost; its last message arrived at this time.
    pub(super) fn leader_lost(&mut self, heard_ms: u64) {
        self.leaderless = Leaderless::Since(heard_ms);
    }

    /// The worker has a leader.
    pub(super) fn leader_found(&mut self) {
        if let Leaderless::Since(since_ms) = self.leaderless {
            self.leaderless = Leaderless::WasSince(since_ms);
        }
    }

    /// When the first and the last rows went out.
    pub(super) fn first_and_last(&self) -> Option<(u64, u64)> {
        Some((self.first_ms?, self.last_ms))
    }

    /// Of the last time without a leader, if rows have gone out both before and after it.
    pub(super) fn longest_leaderless(&self) -> Option<u64> {
        match self.leaderless {
            Leaderless::Measured(length) => Some(length),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_the_longest_pause_that_touches_the_time_without_a_leader(
            lengths in prop::collection::vec(1..50_u64, 4..40),
            places in any::<[prop::sample::Index; 3]>(),
        ) {
            // After these rows the leader sends its last message, is lost, and is replaced.
            let mut places = places.map(|place| place.index(lengths.len() - 1));
            places.sort_unstable();
            let [last_message, missed, found] = places;
            let (mut pauses, mut now_ms) = (OutputPauses::default(), 0);
            for (row, length) in lengths.iter().enumerate() {
                prop_assert_eq!(pauses.longest_leaderless().is_some(), row > found + 1);
                now_ms += length;
                pauses.output(now_ms);
                if row == missed {
                    pauses.leader_lost(lengths[..=last_message].iter().sum::<u64>() + 1);
                }
                if row == found {
                    pauses.leader_found();
                }
            }
            prop_assert_eq!(pauses.longest_leaderless(), lengths[last_message + 1..=found + 1].iter().copied().max());
            pauses.leader_lost(now_ms);
            prop_assert_eq!(pauses.longest_leaderless(), None);
        }
    }

    #[test]
    fn a_task_whose_first_rows_come_later_has_no_figure() {
        let mut pauses = OutputPauses::default();
        pauses.leader_lost(10);
        pauses.leader_found();
        pauses.output(500);
        pauses.output(600);
        assert_eq!(pauses.longest_leaderless(), None);
    }
}
