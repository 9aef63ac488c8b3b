//! The trace of a run: always a cheap hash, and text on request. A failing seed is run again with text.

use std::collections::VecDeque;

/// Events kept for a report.
const TAIL: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Trace {
    pub(super) hash: u64,
    pub(super) tail: VecDeque<String>,
    keep: bool,
    print: bool,
}

impl Trace {
    pub(super) fn new(keep: bool, print: bool) -> Self {
        Self {
            keep: keep || print,
            print,
            ..Self::default()
        }
    }

    /// Records an event. `text` is called only in a traced run.
    pub(super) fn trace_event(&mut self, now_us: u64, numbers: [u64; 3], text: impl FnOnce() -> String) {
        for number in [now_us, numbers[0], numbers[1], numbers[2]] {
            self.hash = (self.hash ^ number)
                .wrapping_mul(0x9fb2_1c65_1e98_df25)
                .rotate_left(23);
        }
        if !self.keep {
            return;
        }
        let line = format!("{:>11.3} ms  {}", now_us as f64 / 1000.0, text());
        if self.print {
            println!("{line}");
        }
        if self.tail.len() >= TAIL {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }
}
