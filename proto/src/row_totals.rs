//! Adds the rows of a job's tasks and attempts.

use crate::snapshot::RowTotals;

impl std::iter::Sum for RowTotals {
    fn sum<I: Iterator<Item = Self>>(shares: I) -> Self {
        shares.fold(Self::default(), |sum, share| Self {
            records_in: sum.records_in.saturating_add(share.records_in),
            records_out: sum.records_out.saturating_add(share.records_out),
        })
    }
}
