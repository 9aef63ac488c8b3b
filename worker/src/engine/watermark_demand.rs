//! Decides which watermarks are worth an exchange. Each goes from every sender to every receiver, and most close no window.
//! Pure: the time is an argument.

use crate::operators::{NO_WATERMARK, WindowEnds};
use holdfast_common::clock::millis;
use holdfast_dataflow::graph::JobGraph;
use std::time::Duration;

/// The time between two watermarks that only metrics read.
const REPORT_INTERVAL_MS: u64 = 1000;
/// How often watermarks wake a task in one watermark interval. Its combined watermark may advance once for each channel.
const WAKES_PER_INTERVAL: usize = 4;

/// The watermarks that a job's operators need without delay.
#[derive(Debug, Clone)]
pub enum WatermarkDemand {
    /// Those that close a window. No other changes a result.
    AtWindowEnds(WindowEnds),
    /// All of them. Sources emit them at this interval.
    Continuous(Duration),
}

impl WatermarkDemand {
    /// Of a job with this `pipeline.auto-watermark-interval`.
    pub fn of(graph: &JobGraph, interval: Duration) -> Self {
        match WindowEnds::of(graph) {
            ends if ends.only_ends_matter() => Self::AtWindowEnds(ends),
            _ => Self::Continuous(interval),
        }
    }

    /// The least watermark after this one that may change a result.
    pub fn next_due_ms(&self, watermark_ms: i64) -> i64 {
        match self {
            Self::AtWindowEnds(ends) => ends.next_closing_ms(watermark_ms),
            Self::Continuous(_) => watermark_ms.saturating_add(1),
        }
    }

    /// For how long after one watermark no other wakes a task with so many channels.
    pub fn pause_ms(&self, channels: usize) -> u64 {
        match self {
            Self::Continuous(interval) if channels > WAKES_PER_INTERVAL => {
                millis(*interval) / WAKES_PER_INTERVAL as u64
            }
            _ => 0,
        }
    }
}

/// Holds a task's output watermarks back while they change no result. Rows may therefore overtake them.
#[derive(Debug)]
pub struct WatermarkThrottle {
    /// `None` if all watermarks pass.
    demand: Option<WatermarkDemand>,
    due_ms: i64,
    held_ms: Option<i64>,
    sent_at_ms: u64,
}

impl WatermarkThrottle {
    /// The first watermark passes.
    pub fn new(demand: WatermarkDemand) -> Self {
        Self {
            demand: Some(demand),
            due_ms: NO_WATERMARK,
            held_ms: None,
            sent_at_ms: 0,
        }
    }

    /// Returns whether a watermark is to be sent now. If not, it is held.
    pub fn offer(&mut self, watermark_ms: i64, now_ms: u64) -> bool {
        let Some(demand) = &self.demand else {
            return true;
        };
        if watermark_ms < self.due_ms {
            self.held_ms = self.held_ms.max(Some(watermark_ms));
            return false;
        }
        self.due_ms = demand.next_due_ms(watermark_ms);
        self.held_ms = None;
        self.sent_at_ms = now_ms;
        true
    }

    /// Lets the next watermark pass.
    pub fn expedite(&mut self) {
        self.due_ms = NO_WATERMARK;
    }

    /// Whether a watermark is held, and the receivers' metrics have had none for long.
    pub fn is_overdue(&self, now_ms: u64) -> bool {
        self.held_ms.is_some() && now_ms.abs_diff(self.sent_at_ms) >= REPORT_INTERVAL_MS
    }

    /// The watermark that is held. The caller sends it.
    pub fn take_held(&mut self, now_ms: u64) -> Option<i64> {
        let held_ms = self.held_ms.take()?;
        self.sent_at_ms = now_ms;
        Some(held_ms)
    }

    /// Lets all later watermarks pass. Receivers ignore a channel that returns from idleness until it has caught up, so each of
    /// its watermarks may decide which rows are late.
    pub fn on_idle(&mut self) {
        self.demand = None;
    }
}
