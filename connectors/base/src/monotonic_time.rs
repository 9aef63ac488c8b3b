//! A monotonic time for readers, derived from the wall clock: it never goes back, and a jump forward counts only up to a
//! limit.

/// The wall clock's steps forward, added up. Wall clocks are set: a virtual machine continues after an hour's sleep, or a
/// hardware clock that was two hours ahead is corrected after the start.
#[derive(Debug, Default)]
pub struct MonotonicTime {
    read_ms: Option<u64>,
    passed_ms: u64,
}

impl MonotonicTime {
    /// Milliseconds since the first call. Of the time since the last one at most `longest_ms` count.
    pub fn at(&mut self, wall_ms: u64, longest_ms: u64) -> u64 {
        let last_ms = self.read_ms.replace(wall_ms).unwrap_or(wall_ms);
        self.passed_ms += wall_ms.saturating_sub(last_ms).min(longest_ms);
        self.passed_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_never_goes_back_and_takes_no_long_steps() {
        let mut time = MonotonicTime::default();
        let read = [5_000, 5_010, 2_000, 2_015, 90_000].map(|wall_ms| time.at(wall_ms, 100));
        assert_eq!(read, [0, 10, 10, 25, 125]);
    }
}
