//! Compares two settings under the same faults: the order of the rounds, and the ratios with their spread. Pure.

use super::figures::{CaseCost, FaultCost, KeyFigure};
use super::{DrillReport, DrillRound, RoundEnd};
use crate::stats::Spread;
use holdfast_common::config::Configuration;
use serde::Serialize;
use std::collections::BTreeSet;

/// A median needs three samples.
pub const ROUNDS_MIN: u32 = 3;

/// The side of each drill: A B, B A, A B and so on, so that a machine that gets slower favours neither.
pub fn order(rounds: u32) -> impl Iterator<Item = usize> {
    (0..rounds).flat_map(|round| if round.is_multiple_of(2) { [0, 1] } else { [1, 0] })
}

/// The keys whose values differ.
#[must_use]
pub fn differing_keys(a: &Configuration, b: &Configuration) -> BTreeSet<String> {
    let a: BTreeSet<_> = a.iter().collect();
    let b: BTreeSet<_> = b.iter().collect();
    a.symmetric_difference(&b)
        .map(|(key, _)| (*key).to_owned())
        .collect()
}

/// One figure under both settings, over the rounds.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct FigureRatio {
    /// `None` for all cases together.
    pub case: Option<String>,
    /// The figure's name in JSON.
    #[serde(rename = "figure")]
    pub key: &'static str,
    #[serde(skip)]
    pub figure: KeyFigure,
    pub a: Spread,
    pub b: Spread,
    /// B over A, taken within each round. `None` if A was 0 in a round.
    pub ratio: Option<Spread>,
}

impl FigureRatio {
    pub const HEADERS: [&str; 6] = ["CASE", "FIGURE", "A", "B", "B/A", "SPREAD"];

    /// The cells of its line in a table, under [`Self::HEADERS`]: the medians, and the lowest and the highest ratio.
    #[must_use]
    pub fn cells(&self) -> [String; 6] {
        let median = |side: Spread| self.figure.display(Some(side.median as u64));
        let dash = || "-".to_owned();
        [
            self.case.clone().unwrap_or_else(|| "all".to_owned()),
            self.figure.label().to_owned(),
            median(self.a),
            median(self.b),
            self.ratio
                .map_or_else(dash, |ratio| format!("{:.2}", ratio.median)),
            self.ratio
                .map_or_else(dash, |ratio| format!("{:.2} to {:.2}", ratio.min, ratio.max)),
        ]
    }
}

/// The ratios of all cases together, and then of each case if there are several. Empty without [`ROUNDS_MIN`] complete rounds.
#[must_use]
pub fn ratios(report: &DrillReport) -> Vec<FigureRatio> {
    let is_complete = |pair: &&[DrillRound; 2]| pair.iter().all(|round| round.end == RoundEnd::Complete);
    let pairs = report.rounds.as_chunks::<2>().0.iter().filter(is_complete);
    let pairs: Vec<[Vec<FaultCost>; 2]> = pairs
        .map(|[first, second]| {
            if first.side == 0 {
                [first, second]
            } else {
                [second, first]
            }
        })
        .map(|pair| pair.map(DrillRound::costs))
        .collect();
    let mut cases: Vec<_> = CaseCost::group(report.costs())
        .into_iter()
        .map(|cost| Some(cost.case))
        .collect();
    if cases.len() == 1 {
        cases.clear();
    }
    cases.insert(0, None);
    let mut ratios = Vec::new();
    for case in cases {
        ratios.extend(
            KeyFigure::ALL
                .into_iter()
                .filter_map(|figure| ratio(&pairs, case.as_deref(), figure)),
        );
    }
    ratios
}

fn ratio(pairs: &[[Vec<FaultCost>; 2]], case: Option<&str>, figure: KeyFigure) -> Option<FigureRatio> {
    let value = |costs: &[FaultCost]| {
        let of_case = costs
            .iter()
            .filter(|cost| case.is_none_or(|case| cost.case == case));
        figure
            .of_faults(&of_case.cloned().collect::<Vec<_>>())
            .map(|value| value as f64)
    };
    let (a, b): (Vec<f64>, Vec<f64>) = pairs.iter().filter_map(|[a, b]| value(a).zip(value(b))).unzip();
    if a.len() < ROUNDS_MIN as usize {
        return None;
    }
    let ratios: Option<Vec<f64>> = a.iter().zip(&b).map(|(a, b)| (*a > 0.0).then(|| b / a)).collect();
    Some(FigureRatio {
        case: case.map(str::to_owned),
        key: figure.key(),
        figure,
        a: Spread::of(&a)?,
        b: Spread::of(&b)?,
        ratio: ratios.as_deref().and_then(Spread::of),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture;

    #[test]
    fn the_sides_take_turns() {
        assert_eq!(order(4).collect::<Vec<_>>(), [0, 1, 1, 0, 0, 1, 1, 0]);
    }

    #[test]
    fn a_ratio_is_b_over_a_within_each_round() {
        let lines: Vec<String> = ratios(&fixture::comparison())
            .iter()
            .map(|ratio| ratio.cells().join("|"))
            .collect();
        assert_eq!(
            lines[0],
            "all|longest commit gap|2400 ms|7200 ms|3.00|2.00 to 4.00"
        );
        assert_eq!(lines[1], "all|longest recovery|3100 ms|3100 ms|1.00|1.00 to 1.00");
        assert_eq!(lines[5], "leader|restarts|0|0|-|-");
        assert_eq!(lines.len(), 9);
    }

    #[test]
    fn two_complete_rounds_give_no_ratio() {
        let mut report = fixture::comparison();
        report.rounds[5].end = RoundEnd::Interrupted;
        assert_eq!(ratios(&report), []);
    }
}
