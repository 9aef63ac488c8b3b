//! Decides whether a measure stays level in the second half of a soak. Pure.

use holdfast_drill::stats;

/// The growth from the third quarter to the fourth that still counts as noise. Both parts add up.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    /// A share of the third quarter's value.
    pub share: f64,
    /// In the measure's unit.
    pub amount: f64,
}

/// The medians of a soak's quarters. A median ignores single slow restarts, and the sawtooth of a compacted log.
#[derive(Debug, PartialEq)]
pub struct Quarters(pub [f64; 4]);

impl Quarters {
    /// The samples are evenly spread over the soak. `None` if there are fewer than four.
    pub fn of(samples: &[f64]) -> Option<Self> {
        let start = |quarter: usize| quarter * samples.len() / 4;
        let median = |quarter: usize| stats::p50(&samples[start(quarter)..start(quarter + 1)]);
        Some(Self([median(0)?, median(1)?, median(2)?, median(3)?]))
    }

    /// The first half does not count, because bounded caches and histories fill in it.
    pub fn is_level(&self, tolerance: Tolerance) -> bool {
        let [_, _, third, fourth] = self.0;
        fourth <= third * (1.0 + tolerance.share) + tolerance.amount
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_level(value_at: fn(f64) -> f64) -> Option<bool> {
        let samples = Vec::from_iter((0..100).map(f64::from).map(value_at));
        let tolerance = Tolerance {
            share: 0.05,
            amount: 1.0,
        };
        Some(Quarters::of(&samples)?.is_level(tolerance))
    }

    #[test]
    fn a_full_cache_a_sawtooth_and_an_outlier_are_level() {
        assert_eq!(is_level(|_| 0.0), Some(true));
        assert_eq!(is_level(|at| at.min(60.0)), Some(true));
        assert_eq!(is_level(|at| 100.0 + 10.0 * (at % 5.0)), Some(true));
        assert_eq!(is_level(|at| if at > 98.0 { 900.0 } else { 9.0 }), Some(true));
        assert_eq!(is_level(|at| 200.0 - at), Some(true));
    }

    #[test]
    fn a_leak_is_not_level_even_if_it_begins_late_or_hides_in_a_sawtooth() {
        assert_eq!(is_level(|at| at / 10.0), Some(false));
        assert_eq!(is_level(|at| 100.0 + at / 2.0), Some(false));
        assert_eq!(is_level(|at| at.max(75.0)), Some(false));
        assert_eq!(is_level(|at| at + 10.0 * (at % 5.0)), Some(false));
    }

    #[test]
    fn each_quarter_needs_a_sample() {
        assert_eq!(Quarters::of(&[1.0, 2.0, 3.0]), None);
        assert_eq!(
            Quarters::of(&[1.0, 2.0, 3.0, 4.0]),
            Some(Quarters([1.0, 2.0, 3.0, 4.0]))
        );
    }
}
