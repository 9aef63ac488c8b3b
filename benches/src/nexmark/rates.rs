//! From the CPU time of further rows to rates and their geometric means, round by round. Pure.

use super::queries::NexmarkQuery;

const FURTHER: &str = "Further rows per CPU-second";
const WITHOUT_READING: &str = "Further rows per CPU-second without reading";
const MEAN: &str = "Geometric mean";
pub const STATEFUL_MEAN: &str = "Geometric mean of the stateful queries";
/// The queries whose state grows with the bids.
pub const STATEFUL: [&str; 10] = ["q4", "q5", "q7", "q9", "q15", "q16", "q17", "q18", "q19", "q20"];
/// The query that does little but read the bids.
const READING: &str = "q2";

/// What the larger job of a round has more than the smaller one.
#[derive(Clone, Copy)]
pub struct FurtherRows {
    pub rows: u64,
    pub cpu_seconds: f64,
}

impl FurtherRows {
    /// `None` if the jobs were too short to tell their times apart.
    fn rate(self, without_seconds: f64) -> Option<f64> {
        let seconds = self.cpu_seconds - without_seconds;
        (seconds > 0.0).then(|| self.rows as f64 / seconds)
    }
}

/// The rounds of one query.
struct QueryRounds {
    name: &'static str,
    is_nexmark: bool,
    rounds: Vec<FurtherRows>,
}

/// The rounds of all queries on one system.
#[derive(Default)]
pub struct FurtherCosts(Vec<QueryRounds>);

/// A case, a measure and a sample.
type CaseSample = (&'static str, &'static str, f64);

impl FurtherCosts {
    /// Adds a query's next round.
    pub fn add(&mut self, query: &NexmarkQuery, further: FurtherRows) {
        match self.0.iter_mut().find(|known| known.name == query.name) {
            Some(known) => known.rounds.push(further),
            None => self.0.push(QueryRounds {
                name: query.name,
                is_nexmark: query.is_nexmark(),
                rounds: vec![further],
            }),
        }
    }

    /// The rates and means of all rounds. A mean is left out if one of its rates is.
    pub fn samples(&self) -> Vec<CaseSample> {
        let reading = self.0.iter().find(|query| query.name == READING);
        let stateful = || self.0.iter().filter(|query| STATEFUL.contains(&query.name));
        let mut samples = Vec::new();
        for round in 0..self.0.first().map_or(0, |query| query.rounds.len()) {
            let whole = |query: &QueryRounds| query.rounds[round].rate(0.0);
            let unread = |query: &QueryRounds| query.rounds[round].rate(reading?.rounds[round].cpu_seconds);
            let nexmark = self.0.iter().filter(|query| query.is_nexmark);
            let all = (self.0.iter().map(|query| (query.name, FURTHER, whole(query))))
                .chain(stateful().map(|query| (query.name, WITHOUT_READING, unread(query))))
                .chain([
                    (MEAN, FURTHER, geometric_mean(nexmark.map(whole))),
                    (STATEFUL_MEAN, FURTHER, geometric_mean(stateful().map(whole))),
                    (
                        STATEFUL_MEAN,
                        WITHOUT_READING,
                        geometric_mean(stateful().map(unread)),
                    ),
                ]);
            samples.extend(all.filter_map(|(case, measure, rate)| Some((case, measure, rate?))));
        }
        samples
    }
}

/// The ratio of two such means is the mean of the queries' ratios.
pub fn geometric_mean(rates: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    let logarithms: Vec<f64> = rates.map(|rate| rate.map(f64::ln)).collect::<Option<_>>()?;
    (!logarithms.is_empty()).then(|| (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nexmark::queries::QUERIES;

    fn samples(seconds: &[(&str, f64)]) -> Vec<String> {
        let mut costs = FurtherCosts::default();
        for &(name, cpu_seconds) in seconds {
            for query in QUERIES.iter().filter(|query| query.name == name) {
                costs.add(
                    query,
                    FurtherRows {
                        rows: 40,
                        cpu_seconds,
                    },
                );
            }
        }
        let shown = |(case, measure, rate): CaseSample| {
            let unread = if measure == WITHOUT_READING { " unread" } else { "" };
            format!("{case}{unread} {rate:.0}")
        };
        costs.samples().into_iter().map(shown).collect()
    }

    #[test]
    fn means_are_geometric_and_reading_is_taken_off_the_stateful_queries() {
        assert_eq!(
            samples(&[("q2", 1.0), ("q4", 4.0), ("over-rows", 8.0)]),
            [
                "q2 40",
                "q4 10",
                "over-rows 5",
                "q4 unread 13",
                "Geometric mean 20",
                "Geometric mean of the stateful queries 10",
                "Geometric mean of the stateful queries unread 13"
            ]
        );
    }

    #[test]
    fn a_time_that_is_lost_in_the_noise_gives_no_rate_and_no_mean() {
        assert_eq!(samples(&[("q0", -0.1), ("q1", 2.0)]), ["q1 20"]);
    }
}
