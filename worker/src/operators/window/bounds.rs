//! Window arithmetic on milliseconds: panes (slices as long as the slide), windows made of panes, and what a watermark
//! closes. Independent of rows or state.
//!
//! Panes and windows are aligned to the local time of a zone, so that a day begins at its midnight. Watermarks are instants.

use crate::operators::OperatorError;
use holdfast_dataflow::operator::WindowKind;
use holdfast_dataflow::zone::Zone;

/// Clocks are not turned back by more than this.
const TURN_BACK_MS_MAX: i64 = 3 * 3_600_000;

/// Windows that end at regular distance. A tumbling window slides by its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WindowBounds {
    /// Length; of the longest, where they cumulate.
    pub size_ms: i64,
    /// Distance; the length is a multiple of it.
    pub slide_ms: i64,
    offset_ms: i64,
    /// Whether a window begins where the one before it does, until that has the full length.
    pub cumulates: bool,
    /// The clocks that the bounds are read on.
    pub zone: Zone,
}

impl WindowBounds {
    /// From the plan's form.
    ///
    /// # Errors
    /// If the slide is not positive or does not divide the size.
    pub fn new(kind: WindowKind) -> Result<Self, OperatorError> {
        let (slide_ms, size_ms, offset_ms) = match kind {
            WindowKind::Tumble { size_ms, offset_ms } => (size_ms, size_ms, offset_ms),
            WindowKind::Hop {
                slide_ms,
                size_ms,
                offset_ms,
            } => (slide_ms, size_ms, offset_ms),
            WindowKind::Cumulate {
                step_ms,
                size_ms,
                offset_ms,
            } => (step_ms, size_ms, offset_ms),
            WindowKind::Session { .. } => {
                return Err(OperatorError::invalid_plan(
                    "session windows have no fixed bounds",
                ));
            }
        };
        if slide_ms <= 0 || size_ms < slide_ms || size_ms % slide_ms != 0 {
            return Err(OperatorError::invalid_plan(format!(
                "invalid window of {size_ms} ms every {slide_ms} ms: the size must be a positive multiple of the \
                 slide"
            )));
        }
        Ok(Self {
            size_ms,
            slide_ms,
            offset_ms: offset_ms.rem_euclid(size_ms),
            cumulates: matches!(kind, WindowKind::Cumulate { .. }),
            zone: Zone::UTC,
        })
    }

    /// The same windows on the clocks of a zone.
    #[must_use]
    pub fn in_zone(self, zone: Zone) -> Self {
        Self { zone, ..self }
    }

    /// The same windows, later by `by_ms`.
    #[must_use]
    pub fn shifted(self, by_ms: i64) -> Self {
        let offset_ms = (self.offset_ms + by_ms.rem_euclid(self.size_ms)).rem_euclid(self.size_ms);
        Self { offset_ms, ..self }
    }

    /// The last time on the clocks that a watermark has passed for good. Where clocks are about to be turned back, the
    /// hour that comes twice stays open until its second round.
    #[must_use]
    pub fn passed(&self, watermark_ms: i64) -> i64 {
        if self.zone.is_utc() || watermark_ms == i64::MIN || watermark_ms >= i64::MAX - TURN_BACK_MS_MAX {
            return watermark_ms;
        }
        let offset = |instant_ms: i64| self.zone.offset_at_instant_s(instant_ms.div_euclid(1000));
        let next_ms = watermark_ms + 1;
        let (mut before_ms, mut after_ms) = (next_ms, next_ms + TURN_BACK_MS_MAX);
        while offset(after_ms) < offset(next_ms) && after_ms - before_ms > 1 {
            let middle_ms = before_ms.midpoint(after_ms);
            if offset(middle_ms) == offset(next_ms) {
                before_ms = middle_ms
            } else {
                after_ms = middle_ms
            }
        }
        let least_to_come = self
            .zone
            .to_local_ms(next_ms)
            .min(self.zone.to_local_ms(after_ms));
        least_to_come.saturating_sub(1)
    }

    /// The event time of a window's result: the instant of its last millisecond, the later one of two.
    #[must_use]
    pub fn rowtime(&self, end_ms: i64) -> i64 {
        last_instant_ms(self.zone, end_ms)
    }

    /// Whether both have windows that end at the same moments, whatever their length.
    #[must_use]
    pub fn same_ends(&self, other: &Self) -> bool {
        let ends = |windows: &Self| {
            (
                windows.slide_ms,
                windows.offset_ms % windows.slide_ms,
                windows.zone,
            )
        };
        ends(self) == ends(other)
    }

    /// Windows that hold one instant, at most.
    #[must_use]
    pub fn per_row(&self) -> i64 {
        self.size_ms / self.slide_ms
    }

    /// Start of the pane that holds an instant.
    #[inline]
    #[must_use]
    pub fn pane_of(&self, at_ms: i64) -> i64 {
        let shifted = at_ms.saturating_sub(self.offset_ms);
        at_ms.saturating_sub(shifted.rem_euclid(self.slide_ms))
    }

    /// Start of the window with this end.
    #[must_use]
    pub fn start_of(&self, end_ms: i64) -> i64 {
        if !self.cumulates {
            return end_ms.saturating_sub(self.size_ms);
        }
        let last_ms = end_ms.saturating_sub(1);
        last_ms.saturating_sub(last_ms.saturating_sub(self.offset_ms).rem_euclid(self.size_ms))
    }

    /// End of the last window that holds a pane.
    #[must_use]
    pub fn last_end(&self, pane_ms: i64) -> i64 {
        let start_ms = if self.cumulates {
            self.start_of(pane_ms.saturating_add(1))
        } else {
            pane_ms
        };
        start_ms.saturating_add(self.size_ms)
    }

    /// Whether every window that holds a pane has been closed by the watermark.
    #[must_use]
    pub fn pane_closed(&self, pane_ms: i64, watermark_ms: i64) -> bool {
        self.last_end(pane_ms).saturating_sub(1) <= self.passed(watermark_ms)
    }

    /// The least watermark that closes all windows of a row with this local time.
    #[must_use]
    pub fn late_from_ms(&self, local_ms: i64) -> i64 {
        self.rowtime(self.last_end(self.pane_of(local_ms)))
    }

    /// Its panes as tumbling windows.
    #[must_use]
    pub fn panes(self) -> Self {
        Self {
            size_ms: self.slide_ms,
            cumulates: false,
            ..self
        }
    }

    /// The greatest window end that a watermark closes: a window `[s, e)` closes when the watermark reaches `e - 1`.
    /// None if the watermark closes nothing.
    #[must_use]
    pub fn closed_end(&self, watermark_ms: i64) -> Option<i64> {
        (watermark_ms != i64::MIN).then(|| self.pane_of(self.passed(watermark_ms).saturating_add(1)))
    }

    /// The first window end after `closed` (all ends up to it are done) whose window holds the pane, if there is one.
    #[must_use]
    pub fn next_end(&self, pane_ms: i64, closed: Option<i64>) -> Option<i64> {
        let first = pane_ms.saturating_add(self.slide_ms);
        let last = self.last_end(pane_ms);
        let next = closed.map_or(first, |c| first.max(c.saturating_add(self.slide_ms)));
        // At the end of time the next one may be the same.
        (next <= last && closed.is_none_or(|c| next > c)).then_some(next)
    }
}

/// The last instant before the clocks of a zone show `end_ms` for good.
pub fn last_instant_ms(zone: Zone, end_ms: i64) -> i64 {
    let last_ms = end_ms.saturating_sub(1);
    let first_ms = zone.to_instant_ms(last_ms);
    let later_s = first_ms.saturating_add(TURN_BACK_MS_MAX).div_euclid(1000);
    let second_ms = last_ms.saturating_sub(1000 * zone.offset_at_instant_s(later_s));
    if zone.to_local_ms(second_ms) == last_ms {
        second_ms
    } else {
        first_ms
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    /// Every window that holds an instant, by definition.
    fn naive(at: i64, slide: i64, size: i64, offset: i64) -> Vec<(i64, i64)> {
        let from = (at - size - offset).div_euclid(slide) - 1;
        (from..from + size / slide + 4)
            .map(|k| (k * slide + offset, k * slide + offset + size))
            .filter(|(s, e)| *s <= at && at < *e)
            .collect()
    }

    proptest! {
        #[test]
        fn a_row_is_in_exactly_the_windows_that_hold_it(
            at in -100_000i64..100_000, slide in 1i64..500, times in 1i64..6, offset in -1000i64..1000,
        ) {
            let size = slide * times;
            let windows = WindowBounds::new(WindowKind::Hop { slide_ms: slide, size_ms: size, offset_ms: offset }).unwrap();
            let pane = windows.pane_of(at);
            let mut closed = None;
            let mut found = Vec::new();
            while let Some(end) = windows.next_end(pane, closed) {
                found.push((end - size, end));
                closed = Some(end);
            }
            prop_assert_eq!(found, naive(at, slide, size, offset));
        }

        #[test]
        fn cumulating_windows_share_their_start(
            at in -100_000i64..100_000, step_ms in 1i64..500, times in 1i64..6, offset_ms in -3000i64..3000,
        ) {
            let size_ms = step_ms * times;
            let windows = WindowBounds::new(WindowKind::Cumulate { step_ms, size_ms, offset_ms }).unwrap();
            let next = |closed| windows.next_end(windows.pane_of(at), closed);
            let ends = std::iter::successors(next(None), |end| next(Some(*end)));
            let found: Vec<_> = ends.map(|end| (windows.start_of(end), end)).collect();
            let start = naive(at, size_ms, size_ms, offset_ms)[0].0;
            let all = (1..=times).map(|steps| (start, start + steps * step_ms));
            prop_assert_eq!(found, all.filter(|(_, end)| at < *end).collect::<Vec<_>>());
        }

        #[test]
        fn a_pane_closes_with_its_last_window(
            at in -10_000i64..10_000, slide in 1i64..100, times in 1i64..5, offset in 0i64..50, watermark in -10_000i64..10_000,
        ) {
            let size = slide * times;
            let windows = WindowBounds::new(WindowKind::Hop { slide_ms: slide, size_ms: size, offset_ms: offset }).unwrap();
            let open = naive(at, slide, size, offset).iter().any(|(_, e)| watermark < e - 1);
            prop_assert_eq!(windows.pane_closed(windows.pane_of(at), watermark), !open);
            let closed = windows.closed_end(watermark).unwrap();
            prop_assert!(closed - 1 <= watermark && watermark < closed + slide - 1);
            prop_assert_eq!((closed - offset).rem_euclid(slide), 0);
        }
    }

    /// A row at the greatest BIGINT, which some programs write for "no date", made one window fire for ever.
    #[test]
    fn a_window_at_the_end_of_time_fires_once() {
        let (size_ms, offset_ms) = (3_600_000, 0);
        let windows = WindowBounds::new(WindowKind::Tumble { size_ms, offset_ms }).unwrap();
        let pane = windows.pane_of(i64::MAX);
        let end = windows.next_end(pane, None);
        assert_eq!(end, Some(i64::MAX));
        assert_eq!(windows.next_end(pane, end), None);
    }

    #[test]
    fn an_hour_that_comes_twice_closes_after_its_second_round() {
        const HOUR: i64 = 3_600_000;
        // On 2024-10-27 at 01:00 UTC, Oslo turns its clocks from 03:00 back to 02:00.
        let midnight = 1_729_987_200_000;
        let kind = WindowKind::Tumble {
            size_ms: HOUR / 2,
            offset_ms: 0,
        };
        let windows = WindowBounds::new(kind)
            .unwrap()
            .in_zone(Zone::parse("Europe/Oslo").unwrap());
        let closed = |halves: i64| {
            (windows.closed_end(midnight + halves * HOUR / 2 - 1).unwrap() - midnight) * 2 / HOUR
        };
        assert_eq!([-1, 0, 1, 2, 3, 4].map(closed), [3, 4, 4, 4, 5, 6]);
        assert_eq!(windows.rowtime(midnight + 2 * HOUR), midnight - 1);
        assert_eq!(windows.rowtime(midnight + 3 * HOUR), midnight + 2 * HOUR - 1);
    }

    #[test]
    fn bad_windows_are_refused() {
        assert!(
            WindowBounds::new(WindowKind::Tumble {
                size_ms: 0,
                offset_ms: 0
            })
            .is_err()
        );
        assert!(
            WindowBounds::new(WindowKind::Hop {
                slide_ms: 3,
                size_ms: 10,
                offset_ms: 0
            })
            .is_err()
        );
    }

    #[test]
    fn the_ends_of_time_do_not_overflow() {
        let windows = WindowBounds::new(WindowKind::Tumble {
            size_ms: 1000,
            offset_ms: 7,
        })
        .unwrap();
        assert!(windows.closed_end(i64::MAX).is_some());
        assert_eq!(windows.closed_end(i64::MIN), None);
        assert!(windows.pane_of(i64::MIN) < 0);
        assert!(windows.pane_closed(5007, i64::MAX));
    }
}
