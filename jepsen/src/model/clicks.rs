//! The input of the workloads on event time: clicks that arrive out of order, and never behind the watermark.

use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};

/// The gap that ends a session. Times are multiples of 3, so no two clicks are exactly this far apart.
pub const GAP_MS: u64 = 40_000;
/// How far the watermark stays behind the newest click.
pub const DELAY_MS: u64 = 20_000;
/// A visitor clicks every 25 s of event time on average: a fifth of the clicks begins a session.
const VISITORS: u64 = 1500;

/// A row of `clicks`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Click {
    /// The key of sessions.
    pub visitor: u64,
    /// A text.
    pub page: String,
    /// Event time in milliseconds since 1970.
    pub ms: u64,
}

/// Draws clicks by a seed.
pub struct Clicks {
    random: Stream,
    marker: String,
    now_ms: u64,
}

impl Clicks {
    /// Every page begins with `marker`.
    #[must_use]
    pub fn new(seed: u64, marker: &str) -> Self {
        Self {
            random: Stream::new(seed, marker),
            marker: marker.to_owned(),
            now_ms: 3 * DELAY_MS,
        }
    }

    /// The next click. One that arrives out of order may merge two sessions.
    pub fn draw(&mut self) -> Click {
        self.now_ms += 3 * self.random.between(1, 10);
        Click {
            visitor: self.random.below(VISITORS),
            page: format!("{}{:0>120}", self.marker, self.random.next_u64()),
            ms: self.now_ms - 3 * self.random.below(DELAY_MS / 3),
        }
    }

    /// A click whose watermark ends all earlier sessions.
    pub fn last(&mut self) -> Click {
        self.now_ms += 3 * (GAP_MS + DELAY_MS);
        self.draw()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_click_is_late_or_exactly_one_gap_from_another() {
        let (mut clicks, mut newest_ms) = (Clicks::new(1, "test~"), 0);
        for _ in 0..10_000 {
            let click = clicks.draw();
            assert!(click.ms + DELAY_MS > newest_ms && click.ms % 3 == 0);
            newest_ms = newest_ms.max(click.ms);
        }
        assert_ne!(GAP_MS % 3, 0);
        assert!(clicks.last().ms > newest_ms + GAP_MS + DELAY_MS);
    }
}
