//! The results as Markdown tables. Pure.

use super::Point;
use super::savepoint::SavepointCost;
use crate::failover::by_size::page::size;
use crate::output::spread;
use std::fmt::Write;

fn cell(values: &[f64], digits: usize) -> String {
    match values {
        [] => String::new(),
        [one] => format!("{one:.digits$}"),
        _ => spread(values.iter().copied(), digits),
    }
}

/// One table of output gaps and one of savepoints: medians, with minimum and maximum.
#[must_use]
pub fn markdown(points: &[Point]) -> String {
    let mut text = String::from(
        "| output gap, ms | state | checkpoint, MB | 2 to 4 | 4 to 2 | update | savepoint | undisturbed |\n\
         |---|---|---|---|---|---|---|---|\n",
    );
    let mut savepoints = String::from(
        "| savepoint | state | MB | time, s | a plain copy's | CPU, s | a plain copy's |\n|---|---|---|---|---|---|---|\n",
    );
    for point in points {
        let of = |measure: fn(&SavepointCost) -> f64, digits| {
            cell(&point.savepoints.iter().map(measure).collect::<Vec<_>>(), digits)
        };
        let name = format!("{} | {}", point.system, size(point.state_mb));
        let [up, down, update] =
            [&point.up_ms, &point.down_ms, &point.update_ms].map(|samples| cell(samples, 0));
        let _ = writeln!(
            text,
            "| {name} | {} | {up} | {down} | {update} | {} | {:.0} |",
            point.checkpoint_bytes / 1_000_000,
            of(|cost| cost.silent_ms, 0),
            point.undisturbed_ms
        );
        if !point.savepoints.is_empty() {
            let _ = writeln!(
                savepoints,
                "| {name} | {} | {} | {} | {} | {} |",
                of(|cost| cost.bytes as f64 / 1e6, 0),
                of(|cost| cost.seconds, 2),
                of(|cost| cost.copy_seconds, 2),
                of(|cost| cost.cpu_seconds, 2),
                of(|cost| cost.copy_cpu_seconds, 2)
            );
        }
    }
    text + "\n" + &savepoints
}
