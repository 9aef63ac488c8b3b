//! Order statistics over measured times. Pure; nothing is trimmed, nothing is interpolated.

use std::fmt;
use std::time::Duration;

/// Runs from which the largest sample bounds the 99th percentile with 95 % confidence: 1 - 0.99^299 >= 0.95.
pub const RUNS_FOR_P99: usize = 299;
/// Runs from which a 99th percentile is a sample other than the largest; said with its number, not as a bound.
pub const RUNS_FOR_NAMED_P99: usize = 100;

/// The smallest sample that at least `share` (0 to 1) of all samples do not exceed; `None` without samples.
#[must_use]
pub fn quantile(samples: &[f64], share: f64) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (share.clamp(0.0, 1.0) * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.max(1) - 1).copied()
}

#[must_use]
pub fn p50(samples: &[f64]) -> Option<f64> {
    quantile(samples, 0.5)
}

#[must_use]
pub fn max(samples: &[f64]) -> Option<f64> {
    quantile(samples, 1.0)
}

/// The label of the 99th percentile of so many samples; `None` if they are too few.
#[must_use]
pub fn p99_name(samples: usize) -> Option<String> {
    match samples {
        RUNS_FOR_P99.. => Some("p99".to_owned()),
        RUNS_FOR_NAMED_P99.. => Some(format!("p99 of {samples}")),
        _ => None,
    }
}

/// The 99th percentile with its label, if there are enough samples.
#[must_use]
pub fn p99(samples: &[f64]) -> Option<(f64, String)> {
    quantile(samples, 0.99).zip(p99_name(samples.len()))
}

/// The median of some samples, and their range.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// `None` without samples.
    #[must_use]
    pub fn of(samples: &[f64]) -> Option<Self> {
        Some(Self {
            min: quantile(samples, 0.0)?,
            median: p50(samples)?,
            max: max(samples)?,
        })
    }
}

/// Measured times, kept as they came.
#[derive(Debug, Clone, Default)]
pub struct Samples {
    millis: Vec<f64>,
}

impl Samples {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub fn push(&mut self, time: Duration) {
        self.millis.push(time.as_secs_f64() * 1e3);
    }

    /// All of them in milliseconds, in the order in which they were measured.
    #[must_use]
    pub fn millis(&self) -> &[f64] {
        &self.millis
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.millis.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.millis.is_empty()
    }

    /// The smallest sample that at least `share` of all samples do not exceed; 0 without samples. `share` in 0..=1.
    #[must_use]
    pub fn quantile(&self, share: f64) -> f64 {
        quantile(&self.millis, share).unwrap_or(0.0)
    }

    #[must_use]
    pub fn p50(&self) -> f64 {
        self.quantile(0.5)
    }

    #[must_use]
    pub fn p99(&self) -> f64 {
        self.quantile(0.99)
    }

    /// The largest sample; 0 without samples.
    #[must_use]
    pub fn max(&self) -> f64 {
        self.quantile(1.0)
    }

    /// The arithmetic mean; 0 without samples.
    #[must_use]
    pub fn mean(&self) -> f64 {
        if self.millis.is_empty() {
            0.0
        } else {
            self.millis.iter().sum::<f64>() / self.millis.len() as f64
        }
    }
}

impl Extend<Duration> for Samples {
    fn extend<I: IntoIterator<Item = Duration>>(&mut self, times: I) {
        for time in times {
            self.push(time);
        }
    }
}

impl FromIterator<f64> for Samples {
    fn from_iter<I: IntoIterator<Item = f64>>(millis: I) -> Self {
        Self {
            millis: millis.into_iter().collect(),
        }
    }
}

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "p50 {:.1} ms, max {:.1} ms of {} [",
            self.p50(),
            self.max(),
            self.len()
        )?;
        for (i, sample) in self.millis.iter().enumerate() {
            write!(f, "{}{sample:.1}", if i == 0 { "" } else { " " })?;
        }
        write!(f, "]")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_samples() {
        let samples = [5.0, 1.0, 3.0, 4.0, 2.0];
        assert_eq!(p50(&samples), Some(3.0));
        assert_eq!(max(&samples), Some(5.0));
        assert_eq!(quantile(&samples, 0.0), Some(1.0));
        assert_eq!(p50(&[]), None);
    }

    #[test]
    fn a_99th_percentile_needs_runs() {
        let samples: Vec<f64> = (1..=299).map(f64::from).collect();
        assert_eq!(p99(&samples), Some((297.0, "p99".to_owned())));
        assert_eq!(p99(&samples[..100]), Some((99.0, "p99 of 100".to_owned())));
        assert_eq!(p99(&samples[..99]), None);
        assert!(1.0 - 0.99_f64.powi(299) >= 0.95);
    }

    #[test]
    fn a_series_has_quantiles_and_a_mean() {
        let samples: Samples = [5.0, 1.0, 3.0, 4.0, 2.0].into_iter().collect();
        assert!((samples.p50() - 3.0).abs() < f64::EPSILON);
        assert!((samples.quantile(0.0) - 1.0).abs() < f64::EPSILON);
        assert!((samples.p99() - 5.0).abs() < f64::EPSILON);
        assert!((samples.mean() - 3.0).abs() < f64::EPSILON);
        assert!(Samples::new().max().abs() < f64::EPSILON);
    }
}
