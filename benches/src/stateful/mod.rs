//! Queries with state over CSV files, as Holdfast and Flink both run them: the scripts, their input, and their results.

pub mod input;
pub mod notes;

use input::Input;
use std::collections::BTreeMap;
use std::path::Path;

/// A measured query.
pub struct Case {
    /// Its name.
    pub name: &'static str,
    /// What it reads.
    pub input: Input,
    /// Rows of all its tables together.
    pub rows: u64,
    /// Settings of both systems.
    settings: &'static [(&'static str, &'static str)],
    results: &'static str,
    select: &'static str,
}

const INTERVAL: &str = "execution.checkpointing.interval";

const GROUP_BY: Case = Case {
    name: "group-by",
    input: Input::Bids,
    rows: 5_000_000,
    settings: &[(INTERVAL, "1 s")],
    results: "bidder BIGINT, bids BIGINT, total BIGINT, highest BIGINT",
    select: "SELECT bidder, COUNT(*), SUM(price), MAX(price) FROM bid GROUP BY bidder",
};

/// All of them. Checkpoints are rarer where state is large: else the slower system would write its state without a pause.
pub const CASES: [Case; 4] = [
    GROUP_BY,
    Case {
        name: "group-by-mini-batch",
        settings: &[
            (INTERVAL, "1 s"),
            ("table.exec.mini-batch.enabled", "true"),
            ("table.exec.mini-batch.allow-latency", "2 s"),
            ("table.exec.mini-batch.size", "50000"),
        ],
        ..GROUP_BY
    },
    Case {
        name: "q3",
        input: Input::PeopleAndAuctions,
        rows: 3_000_000,
        settings: &[(INTERVAL, "1 s")],
        results: "name STRING, city STRING, state STRING, id BIGINT",
        select: "SELECT P.name, P.city, P.state, A.id FROM auction AS A INNER JOIN person AS P ON A.seller = P.id \
                 WHERE A.category = 10 AND (P.state = 'OR' OR P.state = 'ID' OR P.state = 'CA')",
    },
    Case {
        name: "q20",
        input: Input::AuctionsAndBids,
        rows: 1_960_000,
        settings: &[(INTERVAL, "5 s")],
        results: "auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, bid_time TIMESTAMP(3), \
                  bid_extra STRING, item STRING, description STRING, initial_bid BIGINT, reserve BIGINT, \
                  auction_time TIMESTAMP(3), expires TIMESTAMP(3), seller BIGINT, category BIGINT, auction_extra STRING",
        select: "SELECT auction, bidder, price, channel, url, B.date_time, B.extra, item, description, initial_bid, reserve, \
                 A.date_time, expires, seller, category, A.extra \
                 FROM bid AS B INNER JOIN auction AS A ON B.auction = A.id WHERE A.category = 10",
    },
];

impl Case {
    /// Its script, in one line, over what [`Input::write`] has put below `files`. Results are dropped unless it `prints`.
    #[must_use]
    pub fn script(&self, files: &Path, prints: bool) -> String {
        let mut statements: Vec<String> = self
            .settings
            .iter()
            .map(|(key, value)| format!("SET '{key}' = '{value}'"))
            .collect();
        statements.extend(self.input.tables(files));
        let sink = match prints {
            true => format!("'print', 'print-identifier' = '{}'", self.name),
            false => "'blackhole'".to_owned(),
        };
        statements.push(format!(
            "CREATE TABLE results ({}) WITH ('connector' = {sink})",
            self.results
        ));
        statements.push(format!("INSERT INTO results {}", self.select));
        statements.join("; ")
    }

    /// The rows that its printed changes leave, sorted. The systems may differ in the updates on the way.
    #[must_use]
    pub fn rows_of(&self, log: &str) -> Vec<String> {
        let lines = log
            .lines()
            .filter_map(|line| line.strip_prefix(self.name)?.strip_prefix(':'));
        let added = lines.filter_map(|line| line.split_once("> +")?.1.get(1..));
        let mut rows: Vec<&str> = added.collect();
        if self.select.contains("GROUP BY") {
            let by_key: BTreeMap<_, _> = rows.iter().map(|row| (row.split(',').next(), *row)).collect();
            rows = by_key.into_values().collect();
        }
        rows.sort_unstable();
        rows.into_iter().map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_update_of_each_key_is_its_row() {
        let log = "group-by:1> +I[7, 1]\nWARN something\ngroup-by:2> +I[5, 1]\ngroup-by:1> -U[7, 1]\ngroup-by:1> +U[7, 2]\n\
                   group-by-mini-batch:1> +I[9, 1]\nq3:1> +I[a, 1]\nq3:1> +I[a, 2]\n";
        assert_eq!(GROUP_BY.rows_of(log), ["[5, 1]", "[7, 2]"]);
        assert_eq!(CASES[2].rows_of(log), ["[a, 1]", "[a, 2]"]);
    }
}
