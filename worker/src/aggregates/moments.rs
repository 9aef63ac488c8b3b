//! The spread of numbers, by Welford's method as Chan, Golub and LeVeque merge it. Sums of squares would lose all digits of
//! large numbers that lie close together.

/// What is kept of some numbers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Moments {
    /// How many there are.
    pub count: i64,
    /// Their mean.
    pub mean: f64,
    /// The sum of their squared distances from the mean.
    pub squares: f64,
}

impl Moments {
    /// Adds a number.
    pub fn add(&mut self, value: f64) {
        self.merge(Self {
            count: 1,
            mean: value,
            squares: 0.0,
        });
    }

    /// Takes a number back.
    pub fn remove(&mut self, value: f64) {
        if self.count <= 1 {
            *self = Self::default();
            return;
        }
        self.merge(Self {
            count: -1,
            mean: value,
            squares: 0.0,
        });
        // Rounding must not leave a spread where there is none, nor one below zero, which has no root.
        if self.count == 1 || self.squares < 0.0 {
            self.squares = 0.0;
        }
    }

    /// Adds other numbers.
    pub fn merge(&mut self, other: Self) {
        if other.count == 0 {
            return;
        }
        let share = other.count as f64 / (self.count + other.count) as f64;
        let distance = other.mean - self.mean;
        self.squares += other.squares + self.count as f64 * share * distance * distance;
        self.mean += distance * share;
        self.count += other.count;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_numbers_keep_their_spread_however_they_are_divided() {
        let values = [4.0, 7.0, 13.0, 16.0].map(|value| value + 1e10);
        for cut in 0..=values.len() {
            let (mut left, mut right) = (Moments::default(), Moments::default());
            values[..cut].iter().for_each(|value| left.add(*value));
            values[cut..].iter().for_each(|value| right.add(*value));
            left.merge(right);
            assert!((left.squares - 90.0).abs() < 1e-4, "{left:?}");
        }
    }
}
