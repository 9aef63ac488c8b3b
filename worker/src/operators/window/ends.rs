//! Finds where a watermark must be emitted inside a batch, so that only the preceding rows decide whether a row is late. As
//! in Flink, lateness depends on neither batch boundaries nor clocks. Pure.
//!
//! A source computes the watermark of a whole batch at once and announces it periodically. That makes no difference unless a
//! row comes after its window has ended: it would slip into a window that is still to fire. Right before such a row the
//! watermark is announced, which happens at most once for each end of a window. A session may end at any moment, so in a job
//! with sessions it happens before each row that is out of order and behind the watermark. For the first row of a key by
//! event time every row behind the watermark is late, so there it happens before each of those. The same holds in a
//! job that calls `CURRENT_WATERMARK`, where the watermark also follows every row of a small batch.
//!
//! It is also announced before a row that may be later than all that the job has dropped, so that its lateness is exact.

use super::bounds::WindowBounds;
use crate::operators::late_rows::lateness_ms;
use crate::operators::{END_WATERMARK, NO_WATERMARK};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::{EventTimeRole, WindowKind};
use holdfast_dataflow::zone::Zone;
use std::time::Duration;

/// Rows of a batch up to which `CURRENT_WATERMARK` follows every row. A source that falls behind reads larger batches, and then
/// announces the watermark only before late rows.
const ROW_BY_ROW_MAX: usize = 256;

/// The moments at which windows of a job end.
#[derive(Debug, Clone, Default)]
pub struct WindowEnds {
    regular: Vec<WindowBounds>,
    /// Sessions end at any moment.
    has_sessions: bool,
    /// A deduplication by event time drops every row behind the watermark.
    has_deduplication: bool,
    /// See [`EventTimeRole::OrdersRows`].
    has_time_order: bool,
    /// See [`EventTimeRole::CleansUp`].
    has_cleanup: bool,
    /// An expression calls `CURRENT_WATERMARK`.
    reads_watermark: bool,
    /// The watermark interval is 0, so `CURRENT_WATERMARK` follows every row of large batches too.
    is_row_by_row: bool,
    /// The windows that drop late rows, each with its allowed lateness.
    dropping: Vec<(WindowBounds, i64)>,
    /// See [`Self::set_known_lateness`].
    known_lateness_ms: Option<u64>,
}

/// A row before which the watermark must be announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatermarkCut {
    /// The row's index in its batch.
    pub row: usize,
    /// The watermark that the rows before it have made.
    pub watermark_ms: i64,
}

impl WindowEnds {
    /// Of all windows of a job that drop late rows, whichever source they read: an announcement too many costs little.
    #[must_use]
    pub fn of(graph: &JobGraph) -> Self {
        let nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
        let all: Vec<_> = nodes.map(|node| node.spec.semantics()).collect();
        let roles = || all.iter().map(|semantics| semantics.event_time);
        let closes_assigned = roles().any(|role| matches!(role, EventTimeRole::ClosesAssignedWindows));
        let mut expressions = all.iter().flat_map(|semantics| &semantics.expressions);
        let mut ends = Self {
            reads_watermark: expressions.any(|expr| expr.reads_watermark()),
            ..Self::default()
        };
        let mut drops_reached = false;
        for role in roles() {
            match role {
                EventTimeRole::ClosesWindows {
                    kind,
                    zone,
                    allowed_lateness_ms,
                } => {
                    let windows = ends.add(kind, zone, allowed_lateness_ms);
                    ends.dropping
                        .extend(windows.map(|windows| (windows, allowed_lateness_ms)));
                }
                EventTimeRole::AssignsWindows(kind, zone) if closes_assigned => {
                    // A row has a copy for each of its windows, so it is late once the first has ended.
                    let windows = ends.add(kind, zone, 0);
                    ends.dropping.extend(windows.map(|windows| (windows.panes(), 0)));
                }
                EventTimeRole::DropsBehind => ends.has_deduplication = true,
                EventTimeRole::DropsReached => drops_reached = true,
                EventTimeRole::OrdersRows => ends.has_time_order = true,
                EventTimeRole::CleansUp { .. } => ends.has_cleanup = true,
                EventTimeRole::Ignores
                | EventTimeRole::AssignsWindows(..)
                | EventTimeRole::ClosesAssignedWindows => {}
            }
        }
        if ends.has_sessions {
            // Windows of a millisecond group what sessions have emitted, which is never late.
            ends.regular.retain(|windows| windows.size_ms > 1);
            ends.dropping.retain(|(windows, _)| windows.size_ms > 1);
        }
        // Such an operator needs the same announcements as sessions.
        ends.has_sessions |= drops_reached;
        ends
    }

    /// Returns the bounds of regular windows.
    fn add(&mut self, kind: WindowKind, zone: Zone, allowed_lateness_ms: i64) -> Option<WindowBounds> {
        self.has_sessions |= matches!(kind, WindowKind::Session { .. });
        // Windows that cannot be made are refused where their operator is built.
        let windows = WindowBounds::new(kind).ok()?.in_zone(zone);
        if allowed_lateness_ms != 0 {
            self.regular.push(windows.shifted(allowed_lateness_ms));
        }
        if !self.regular.iter().any(|known| known.same_ends(&windows)) {
            self.regular.push(windows);
        }
        Some(windows)
    }

    /// Sets the greatest lateness among the source's rows that the job has dropped. `None` if no operator drops its rows.
    pub fn set_known_lateness(&mut self, lateness_ms: Option<u64>) {
        self.known_lateness_ms = lateness_ms;
    }

    /// Whether a row may be later than all that the job has dropped. The other operators that drop rows get the exact watermark
    /// for every late row.
    fn exceeds_known_lateness(
        &self,
        time_ms: i64,
        local_ms: impl Fn(&WindowBounds) -> i64,
        watermark_ms: i64,
    ) -> bool {
        let Some(known_ms) = self.known_lateness_ms.filter(|_| time_ms <= watermark_ms) else {
            return false;
        };
        let of_windows = self.dropping.iter().map(|(windows, allowed_ms)| {
            windows
                .late_from_ms(local_ms(windows))
                .saturating_add(*allowed_ms)
        });
        let mut late_from = of_windows.chain(self.has_deduplication.then(|| time_ms.saturating_add(1)));
        late_from.any(|late_from_ms| lateness_ms(late_from_ms, watermark_ms) > known_ms)
    }

    /// The same for a source with this `pipeline.auto-watermark-interval`.
    #[must_use]
    pub fn at_interval(self, interval: Duration) -> Self {
        Self {
            is_row_by_row: interval.is_zero(),
            ..self
        }
    }

    /// Whether nothing in the job happens at a watermark that reaches no end of a regular window.
    #[must_use]
    pub fn only_ends_matter(&self) -> bool {
        let drops_rows = self.has_sessions || self.has_deduplication || self.has_time_order;
        !(drops_rows || self.has_cleanup || self.reads_watermark)
    }

    /// A watermark after this one, such that none between them closes a regular window. It is the one that closes the next
    /// window, unless clocks are about to change.
    #[must_use]
    pub fn next_closing_ms(&self, watermark_ms: i64) -> i64 {
        let next_ms = watermark_ms.saturating_add(1);
        let closing_ms = |windows: &WindowBounds| {
            let closed_end = windows.closed_end(watermark_ms)?;
            let next_end = closed_end.checked_add(windows.slide_ms)?;
            let open_ms = next_end.checked_sub(windows.passed(watermark_ms))? - 1;
            let at_ms = watermark_ms
                .checked_add(open_ms)
                .filter(|at_ms| *at_ms > watermark_ms)?;
            (windows.closed_end(at_ms - 1) == Some(closed_end)).then_some(at_ms)
        };
        let closings = self
            .regular
            .iter()
            .map(|windows| closing_ms(windows).unwrap_or(next_ms));
        closings.min().unwrap_or(END_WATERMARK)
    }

    /// The last end that a watermark reaches, of each kind of window.
    fn reached(&self, watermark_ms: i64) -> impl Iterator<Item = i64> {
        let ends = self.regular.iter();
        ends.map(move |windows| windows.closed_end(watermark_ms).unwrap_or(i64::MIN))
    }

    /// Whether a window that a row of this or a later time belongs to may end by `watermark_ms`, but not yet by `announced_ms`,
    /// or such a row may be the latest so far.
    #[must_use]
    pub fn any_between(&self, time_ms: i64, announced_ms: i64, watermark_ms: i64) -> bool {
        // Where clocks are turned back, a later row has an earlier time on them.
        let least_local_ms =
            |windows: &WindowBounds| windows.passed(time_ms.saturating_sub(1)).saturating_add(1);
        self.exceeds_known_lateness(time_ms, least_local_ms, watermark_ms)
            || watermark_ms > announced_ms
                && (self.reads_watermark
                    || (self.has_deduplication || self.has_time_order) && time_ms < watermark_ms
                    || self.may_touch_session(time_ms, watermark_ms)
                    || self.regular_between(least_local_ms, announced_ms, watermark_ms))
    }

    /// Whether a row is behind the watermark, and not behind the one that was announced.
    fn is_late_for_deduplication(&self, time_ms: i64, announced_ms: i64, watermark_ms: i64) -> bool {
        self.has_deduplication && (announced_ms..watermark_ms).contains(&time_ms)
    }

    /// A row joins a session that ends at its own time, and the watermark closes that one a millisecond before.
    fn may_touch_session(&self, time_ms: i64, watermark_ms: i64) -> bool {
        self.has_sessions && time_ms <= watermark_ms.saturating_add(1)
    }

    fn regular_between(
        &self,
        local_ms: impl Fn(&WindowBounds) -> i64,
        announced_ms: i64,
        watermark_ms: i64,
    ) -> bool {
        let announced = self.reached(announced_ms);
        let mut ends = self.reached(watermark_ms).zip(announced).zip(&self.regular);
        ends.any(|((end, announced), windows)| end > local_ms(windows).max(announced))
    }

    /// The rows before which the watermark must be announced. `marks_ms` is what each row makes of the watermark once it
    /// has come, `watermark` turns the greatest of them so far into the watermark, and `announced_ms` was announced last.
    pub fn cuts(
        &self,
        rows: impl Iterator<Item = (i64, i64)>,
        before_ms: i64,
        mut announced_ms: i64,
        watermark: impl Fn(i64) -> i64,
    ) -> Vec<WatermarkCut> {
        let follows_rows = self.is_row_by_row || rows.size_hint().1.is_some_and(|len| len <= ROW_BY_ROW_MAX);
        let mut cuts = Vec::new();
        let mut greatest_ms = before_ms;
        let mut watermark_ms = watermark(greatest_ms);
        // A periodic announcement may have been held back, so only a cut is sure to precede the row.
        let mut last_cut_ms = NO_WATERMARK;
        for (row, (time_ms, mark_ms)) in rows.enumerate() {
            let local_ms = |windows: &WindowBounds| windows.zone.to_local_ms(time_ms);
            // Without a delay, rows in order touch the watermark all the time: each would become a batch of its own.
            let is_for_session = mark_ms < greatest_ms && self.may_touch_session(time_ms, watermark_ms);
            let is_latest =
                watermark_ms > last_cut_ms && self.exceeds_known_lateness(time_ms, local_ms, watermark_ms);
            if is_latest
                || watermark_ms > announced_ms
                    && (is_for_session
                        || self.has_time_order && time_ms < watermark_ms
                        || self.reads_watermark
                            && (follows_rows || (announced_ms + 1..=watermark_ms).contains(&time_ms))
                        || self.is_late_for_deduplication(time_ms, announced_ms, watermark_ms)
                        || time_ms <= watermark_ms
                            && self.regular_between(local_ms, announced_ms, watermark_ms))
            {
                announced_ms = announced_ms.max(watermark_ms);
                last_cut_ms = announced_ms;
                cuts.push(WatermarkCut {
                    row,
                    watermark_ms: announced_ms,
                });
            }
            if mark_ms > greatest_ms {
                greatest_ms = mark_ms;
                watermark_ms = watermark(greatest_ms);
            }
        }
        cuts
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_dataflow::operator::WindowKind;
    use proptest::prelude::*;

    fn ends(size_ms: i64) -> WindowEnds {
        let kind = WindowKind::Tumble {
            size_ms,
            offset_ms: 0,
        };
        WindowEnds {
            regular: vec![WindowBounds::new(kind).unwrap()],
            ..WindowEnds::default()
        }
    }

    #[test]
    fn a_batch_that_begins_before_clocks_are_turned_back_may_have_late_rows() {
        let kind = WindowKind::Tumble {
            size_ms: 300_000,
            offset_ms: 0,
        };
        let mut ends = WindowEnds::default();
        ends.add(kind, Zone::parse("Europe/Oslo").unwrap(), 0);
        let change_ms = 1_729_990_800_000;
        assert!(ends.any_between(change_ms - 600_000, change_ms - 600_000, change_ms + 420_000));
        assert!(!ends.any_between(change_ms - 600_000, change_ms - 600_000, change_ms + 60_000));
    }

    #[test]
    fn the_next_closing_watermark_is_the_last_millisecond_of_a_window() {
        let next = [NO_WATERMARK, -2, -1, 8, 9, END_WATERMARK].map(|at_ms| ends(10).next_closing_ms(at_ms));
        assert_eq!(next, [NO_WATERMARK + 1, -1, 9, 9, 19, END_WATERMARK]);
        assert_eq!(WindowEnds::default().next_closing_ms(5), END_WATERMARK);
    }

    proptest! {
        /// Around the days on which Oslo's clocks changed in 2024.
        #[test]
        fn no_window_closes_before_the_next_closing_watermark(
            change_ms in prop::sample::select(vec![1_711_846_800_000_i64, 1_729_990_800_000]),
            minutes in -1500_i64..200,
            size_minutes in prop::sample::select(vec![1_i64, 45, 120, 1440]),
            lateness_minutes in 0_i64..3,
        ) {
            let kind = WindowKind::Tumble { size_ms: size_minutes * 60_000, offset_ms: 0 };
            let mut ends = WindowEnds::default();
            ends.add(kind, Zone::parse("Europe/Oslo").unwrap(), lateness_minutes * 60_000);
            let watermark_ms = change_ms + minutes * 60_000;
            let next_ms = ends.next_closing_ms(watermark_ms);
            prop_assert!(next_ms > watermark_ms);
            for between_ms in (watermark_ms..next_ms).rev().step_by(600_000) {
                prop_assert!(ends.reached(between_ms).eq(ends.reached(watermark_ms)));
            }
        }
    }

    fn cuts(times: &[i64], delay_ms: i64) -> Vec<(usize, i64)> {
        let rows = times.iter().map(|t| (*t, t - delay_ms));
        let cuts = ends(10).cuts(rows, NO_WATERMARK, NO_WATERMARK, |mark| mark);
        cuts.iter().map(|cut| (cut.row, cut.watermark_ms)).collect()
    }

    #[test]
    fn every_row_behind_the_watermark_is_late_for_a_first_row() {
        let ends = WindowEnds {
            has_deduplication: true,
            ..WindowEnds::default()
        };
        let rows = [10, 30, 25, 19, 12, 40, 31].map(|time_ms| (time_ms, time_ms - 5));
        let cuts = ends.cuts(rows.into_iter(), NO_WATERMARK, NO_WATERMARK, |mark| mark);
        let cuts: Vec<_> = cuts.iter().map(|cut| (cut.row, cut.watermark_ms)).collect();
        assert_eq!(cuts, [(3, 25), (6, 35)]);
    }

    #[test]
    fn the_current_watermark_follows_each_row_of_a_small_batch_and_the_late_rows_of_a_large_one() {
        let ends = WindowEnds {
            reads_watermark: true,
            ..WindowEnds::default()
        };
        let rows_of = |times: Vec<i64>| {
            let rows = times.into_iter().map(|time_ms| (time_ms, time_ms - 5));
            let cuts = ends.cuts(rows, NO_WATERMARK, NO_WATERMARK, |mark| mark);
            cuts.iter().map(|cut| cut.row).collect::<Vec<_>>()
        };
        assert_eq!(rows_of(vec![10, 20, 18, 30, 31]), [1, 2, 4]);
        assert_eq!(rows_of((0..1000).chain([995, 994, 990, 1000]).collect()), [1001]);
        let rows = (0..1000).map(|time_ms| (time_ms, time_ms - 5));
        let every_row = ends.at_interval(Duration::ZERO);
        assert_eq!(
            every_row
                .cuts(rows, NO_WATERMARK, NO_WATERMARK, |mark| mark)
                .len(),
            999
        );
    }

    #[test]
    fn only_rows_behind_the_end_of_their_window_need_an_announcement() {
        assert_eq!(cuts(&[1, 5, 12, 25, 31], 0), []);
        assert_eq!(cuts(&[5, 3, 4, 1], 0), [], "their window goes on");
        assert_eq!(cuts(&[5, 12, 3, 4, 13, 2], 0), [(2, 12)], "one is enough");
        assert_eq!(cuts(&[5, 12, 3, 25, 14], 0), [(2, 12), (4, 25)]);
        assert_eq!(cuts(&[5, 12, 3], 4), [], "within the delay");
        assert_eq!(
            cuts(&[5, 9, 3], 0),
            [(2, 9)],
            "a window closes with its last millisecond"
        );
    }

    #[test]
    fn only_a_row_that_exceeds_the_known_lateness_needs_the_exact_watermark() {
        let cuts_beyond = |known_ms| {
            let mut ends = ends(10);
            ends.dropping.push((ends.regular[0], 0));
            ends.set_known_lateness(known_ms);
            // The first window closes at 9, so the three rows of it are late by 4, 6 and 9.
            let rows = [12, 3, 14, 3, 17, 3].map(|time_ms| (time_ms, time_ms));
            let cuts = ends.cuts(rows.into_iter(), NO_WATERMARK, NO_WATERMARK, |mark| mark);
            cuts.iter()
                .map(|cut| (cut.row, cut.watermark_ms))
                .collect::<Vec<_>>()
        };
        assert_eq!(cuts_beyond(Some(0)), [(1, 12), (3, 14), (5, 17)]);
        assert_eq!(cuts_beyond(Some(6)), [(1, 12), (5, 17)]);
        assert_eq!(cuts_beyond(Some(9)), [(1, 12)]);
        assert_eq!(cuts_beyond(None), [(1, 12)]);
    }

    #[test]
    fn sessions_need_one_before_each_row_that_is_out_of_order_and_behind() {
        let ends = WindowEnds {
            has_sessions: true,
            has_deduplication: false,
            ..WindowEnds::default()
        };
        let rows_of = |times: &[i64], delay_ms: i64| {
            let rows = times.iter().map(|t| (*t, t - delay_ms));
            let cuts = ends.cuts(rows, NO_WATERMARK, NO_WATERMARK, |mark| mark);
            cuts.iter().map(|cut| cut.row).collect::<Vec<_>>()
        };
        assert!(rows_of(&[1, 2, 2, 3, 4, 4], 0).is_empty());
        assert_eq!(rows_of(&[20, 17, 16, 3, 21, 3], 5), [2, 5]);
    }

    proptest! {
        /// With the cuts, a row finds its window open exactly if it does when every row moves the watermark.
        #[test]
        fn lateness_does_not_depend_on_batches(
            times in prop::collection::vec(0i64..100, 1..60), delay_ms in 0i64..20, size_ms in 1i64..30,
        ) {
            let ends = ends(size_ms);
            let rows = times.iter().map(|t| (*t, t - delay_ms));
            let mut cuts = ends.cuts(rows, NO_WATERMARK, NO_WATERMARK, |mark| mark).into_iter().peekable();
            let (mut exact_ms, mut announced_ms) = (NO_WATERMARK, NO_WATERMARK);
            for (row, time_ms) in times.iter().enumerate() {
                if let Some(cut) = cuts.next_if(|cut| cut.row == row) {
                    prop_assert_eq!(cut.watermark_ms, exact_ms);
                    announced_ms = cut.watermark_ms;
                }
                let closed = |watermark_ms| ends.reached(watermark_ms).any(|end| end > *time_ms);
                prop_assert_eq!(closed(announced_ms), closed(exact_ms));
                exact_ms = exact_ms.max(time_ms - delay_ms);
            }
            prop_assert!(cuts.next().is_none());
        }
    }
}
