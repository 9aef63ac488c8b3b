//! Compares rows whose floating-point values may differ by rounding: a sum depends on the order and the batches of its rows.

use holdfast_dataflow::graph::TableSpec;
use holdfast_fixtures::{Cells, FinalTable, RowDifference};
use std::collections::BTreeMap;

/// The relative errors that millions of additions stay below, for `DOUBLE` and for `FLOAT`.
const DOUBLE_TOLERANCE: f64 = 1e-10;
const FLOAT_TOLERANCE: f64 = 1e-4;

/// The difference of two tables of `sink`, without the pairs of rows that differ only by rounding.
pub fn difference(sink: &TableSpec, expected: &FinalTable, actual: &FinalTable) -> RowDifference {
    let strict = expected.difference(actual);
    let tolerances: Vec<Option<f64>> = expected
        .columns
        .iter()
        .map(|column| tolerance(sink, column))
        .collect();
    if tolerances.iter().all(Option::is_none) {
        return strict;
    }
    let mut groups: BTreeMap<Cells, [Vec<InexactRow>; 2]> = BTreeMap::new();
    for (side, rows) in [strict.missing, strict.unexpected].into_iter().enumerate() {
        for cells in rows {
            let (exact, row) = InexactRow::split(cells, &tolerances);
            groups.entry(exact).or_default()[side].push(row);
        }
    }
    let mut missing = Vec::new();
    let mut unexpected = Vec::new();
    for [mut wanted, mut found] in groups.into_values() {
        wanted.sort_by(InexactRow::order);
        found.sort_by(InexactRow::order);
        let mut found = found.into_iter().peekable();
        for row in wanted {
            while let Some(lower) = found.next_if(|other| !row.is_near(other) && other.order(&row).is_lt()) {
                unexpected.push(lower.cells);
            }
            if found.next_if(|other| row.is_near(other)).is_none() {
                missing.push(row.cells);
            }
        }
        unexpected.extend(found.map(|row| row.cells));
    }
    missing.sort();
    unexpected.sort();
    RowDifference { missing, unexpected }
}

fn tolerance(sink: &TableSpec, column: &str) -> Option<f64> {
    let data_type = sink.schema.field_with_name(column).ok()?.data_type();
    data_type
        .is_floating()
        .then(|| match data_type.primitive_width() {
            Some(8) => DOUBLE_TOLERANCE,
            _ => FLOAT_TOLERANCE,
        })
}

/// A row with its finite floating-point values.
struct InexactRow {
    cells: Cells,
    /// Each value with its tolerance.
    numbers: Vec<(f64, f64)>,
}

impl InexactRow {
    /// Also returns the cells that must be equal, in which each number is an empty text.
    fn split(cells: Cells, tolerances: &[Option<f64>]) -> (Cells, Self) {
        let mut exact = cells.clone();
        let mut numbers = Vec::new();
        for (cell, tolerance) in exact.iter_mut().zip(tolerances) {
            let number = cell.as_deref().and_then(|text| text.parse::<f64>().ok());
            if let Some(pair) = number.filter(|number| number.is_finite()).zip(*tolerance) {
                numbers.push(pair);
                *cell = Some(String::new());
            }
        }
        (exact, Self { cells, numbers })
    }

    fn is_near(&self, other: &Self) -> bool {
        // The error of a sum near 0 is that of its terms, so the scale has a floor.
        let near =
            |(a, tolerance): (f64, f64), b: f64| (a - b).abs() <= tolerance * a.abs().max(b.abs()).max(1.0);
        self.numbers
            .iter()
            .zip(&other.numbers)
            .all(|(a, b)| near(*a, b.0))
    }

    fn order(&self, other: &Self) -> std::cmp::Ordering {
        let mut orders = self
            .numbers
            .iter()
            .zip(&other.numbers)
            .map(|(a, b)| a.0.total_cmp(&b.0));
        orders
            .find(|order| order.is_ne())
            .unwrap_or(std::cmp::Ordering::Equal)
    }
}
