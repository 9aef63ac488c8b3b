//! The results of both systems, and their comparison round by round.

use super::leader_kill::WriterOutage;
use super::load::{Access, LoadResult, LoadTarget, OUTSTANDING};
use holdfast_drill::stats::Samples;
use serde::Serialize;
use std::fmt::Write;

/// One system's measurements.
#[derive(Debug, Default, Serialize)]
pub struct EnsembleResults {
    /// Every load of every round, in order.
    pub loads: Vec<LoadResult>,
    /// The resident memory of the largest server after each round.
    pub resident_mb: Vec<f64>,
    /// The writers of each kill.
    pub kills: Vec<Vec<WriterOutage>>,
}

impl EnsembleResults {
    fn of_load(&self, access: Access, target: LoadTarget, value: fn(&LoadResult) -> f64) -> Vec<f64> {
        let matching = |load: &&LoadResult| load.access == access && load.target == target;
        self.loads.iter().filter(matching).map(value).collect()
    }

    /// Of each kill, the gap of the writer that waited longest.
    fn gaps_ms(&self) -> Vec<f64> {
        let longest =
            |writers: &Vec<WriterOutage>| writers.iter().map(|writer| writer.gap_ms).fold(0.0, f64::max);
        self.kills.iter().map(longest).collect()
    }

    /// What the writers of all kills have lost, as a sentence.
    #[must_use]
    pub fn losses(&self) -> String {
        let writers = || self.kills.iter().flatten();
        format!(
            "{} lost connections and {} failed writes of {} writers in {} kills",
            writers().map(|writer| writer.lost_connections).sum::<u64>(),
            writers().map(|writer| writer.failed_writes).sum::<u64>(),
            writers().count(),
            self.kills.len()
        )
    }
}

/// One measure of both systems. A ratio is Holdfast's value over ZooKeeper's in the same round.
#[derive(Debug, PartialEq, Serialize)]
pub struct ComparedMeasure {
    /// What was measured, with its unit.
    pub measure: String,
    /// The median over the rounds.
    pub holdfast: f64,
    /// The median over the rounds.
    pub zookeeper: f64,
    /// The median ratio.
    pub ratio_p50: f64,
    /// The least ratio.
    pub ratio_min: f64,
    /// The greatest ratio.
    pub ratio_max: f64,
}

/// Compares every measure that has a round.
#[must_use]
pub fn compare(holdfast: &EnsembleResults, zookeeper: &EnsembleResults) -> Vec<ComparedMeasure> {
    let mut rows = Vec::new();
    let mut add = |measure: String, values: &dyn Fn(&EnsembleResults) -> Vec<f64>| {
        let (ours, theirs) = (values(holdfast), values(zookeeper));
        let ratios: Samples = ours.iter().zip(&theirs).map(|(a, b)| a / b).collect();
        if !ratios.is_empty() {
            rows.push(ComparedMeasure {
                measure,
                holdfast: Samples::from_iter(ours).p50(),
                zookeeper: Samples::from_iter(theirs).p50(),
                ratio_p50: ratios.p50(),
                ratio_min: ratios.quantile(0.0),
                ratio_max: ratios.max(),
            });
        }
    };
    for (access, name) in [(Access::Write, "write"), (Access::Read, "read")] {
        let mut add_load = |measure, target, value: fn(&LoadResult) -> f64| {
            add(measure, &|results| results.of_load(access, target, value));
        };
        let many = format!("{name}s, {OUTSTANDING} outstanding");
        add_load(format!("{many}, per CPU-second"), LoadTarget::All, |load| {
            load.requests as f64 / load.cpu_seconds
        });
        add_load(format!("{many}, per second"), LoadTarget::All, |load| {
            load.per_second
        });
        add_load(format!("{many}, p99 ms"), LoadTarget::All, |load| load.p99_ms);
        for (target, server) in [
            (LoadTarget::Leader, "the leader"),
            (LoadTarget::Follower, "a follower"),
        ] {
            add_load(format!("one {name} at {server}, p50 ms"), target, |load| {
                load.p50_ms
            });
            add_load(format!("one {name} at {server}, p99 ms"), target, |load| {
                load.p99_ms
            });
        }
    }
    add("largest server, resident MB".to_owned(), &|results| {
        results.resident_mb.clone()
    });
    add("leader killed, gap ms".to_owned(), &EnsembleResults::gaps_ms);
    rows
}

/// The comparison as a Markdown table.
#[must_use]
pub fn table(rows: &[ComparedMeasure]) -> String {
    let number = |value: f64| format!("{value:.*}", if value < 100.0 { 3 } else { 0 });
    let mut text = "| Measurement | Holdfast | ZooKeeper | Ratio (range) |\n|---|---|---|---|\n".to_owned();
    for row in rows {
        let _ = writeln!(
            text,
            "| {} | {} | {} | {:.2} ({:.2} to {:.2}) |",
            row.measure,
            number(row.holdfast),
            number(row.zookeeper),
            row.ratio_p50,
            row.ratio_min,
            row.ratio_max
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(gaps_ms: [[f64; 2]; 3], lost_connections: u64) -> EnsembleResults {
        let writer = |gap_ms| WriterOutage {
            gap_ms,
            lost_connections,
            failed_writes: 0,
        };
        EnsembleResults {
            kills: gaps_ms.iter().map(|kill| kill.map(writer).to_vec()).collect(),
            ..EnsembleResults::default()
        }
    }

    #[test]
    fn ratios_are_taken_within_a_round_and_unmeasured_rows_are_left_out() {
        let holdfast = results([[10.0, 5.0], [1.0, 30.0], [20.0, 20.0]], 0);
        let zookeeper = results([[40.0, 1.0], [30.0, 30.0], [1.0, 160.0]], 1);
        let expected = ComparedMeasure {
            measure: "leader killed, gap ms".to_owned(),
            holdfast: 20.0,
            zookeeper: 40.0,
            ratio_p50: 0.25,
            ratio_min: 0.125,
            ratio_max: 1.0,
        };
        assert_eq!(compare(&holdfast, &zookeeper), [expected]);
        assert!(
            zookeeper
                .losses()
                .starts_with("6 lost connections and 0 failed writes")
        );
    }
}
