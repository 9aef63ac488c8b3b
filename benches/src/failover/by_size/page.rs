//! The section of docs/internals/failover.md on recovery over the size of state, and its plot. Pure.

use super::{Curve, Point, SizeResults};
use crate::failover::page::time;
use holdfast_drill::stats;
use holdfast_drill::svg::{self, COLOURS, ChartAxis};
use std::fmt::Write;

/// The plot's file.
pub const PLOT: &str = "failover-by-size.svg";
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 320.0;
const LEFT: f64 = 64.0;
const TOP: f64 = 28.0;
const BOTTOM: f64 = HEIGHT - 24.0;
/// The legend is drawn to the right of it.
const RIGHT: f64 = WIDTH - 150.0;

const METHOD: &str = "\
- **Job**: a `GROUP BY` with a kilobyte for each key, parallelism 2, 1,000 updates a second, and a checkpoint every second into \
a local directory. One job of each system grows through the sizes. [large-state.md](large-state.md) measures many \
small keys.
- **Failure**: `kill -9` of one of the job's two workers. A third worker takes over. It has no local copy of the state.
- **Output gap**: the longest time in which a subtask prints no result of a restored key, until the state is loaded.
- **Holdfast** has its default settings and the build profile `release`.
- **Flink** has RocksDB with 512 MB, incremental checkpoints and local recovery, which the surviving TaskManager uses. It \
notices the kill at the first failed heartbeat, sends one every 100 ms and restarts without a delay. With its defaults it \
notices after two heartbeats, 10 s apart. Two things count against Flink. The JVM that takes over has never run the job. The \
generator emits the rows of a second at once, so its output has gaps of up to a second without a failure.
";

/// Like `10 MB` or `1 GB`.
#[must_use]
pub fn size(megabytes: u64) -> String {
    match megabytes {
        ..1000 => format!("{megabytes} MB"),
        _ => format!("{} GB", megabytes as f64 / 1000.0),
    }
}

fn sizes_mb(results: &SizeResults) -> Vec<u64> {
    let points = results.curves.iter().flat_map(|curve| &curve.points);
    let mut sizes: Vec<u64> = points.map(|point| point.state_mb).collect();
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

/// The section. Without results it says how to get them.
#[must_use]
pub fn section(results: Option<&SizeResults>) -> String {
    let mut text = String::from(
        "\n## Recovery over the size of state\n\n`holdfast drill worker --state 1gb` measures a killed worker with that much state on your machine. `cargo run --release -p benches --bin recovery-by-size` measures it from 1 MB to 4 GB beside \
         Flink, and writes this section.\n",
    );
    let Some(results) = results else {
        return text;
    };
    let machine = &results.machine;
    let _ = write!(
        text,
        "\n![Output gap after kill -9 of a worker, over the size of state](../data/{PLOT})\n\nTimes are milliseconds: \
         median/longest. One run on {} processors ({}), one system at a time; {}.\n\n\
         | state | system | checkpoint, MB | failures | output gap | without a failure |\n|---|---|---|---|---|---|\n",
        machine.cpus, machine.model, results.measured
    );
    for state_mb in sizes_mb(results) {
        let mut label = size(state_mb);
        for Curve { system, points } in &results.curves {
            for point in points.iter().filter(|point| point.state_mb == state_mb) {
                row(&mut text, &std::mem::take(&mut label), system, point);
            }
        }
    }
    text + "\n" + METHOD
}

fn row(text: &mut String, label: &str, system: &str, point: &Point) {
    let [median, longest] =
        [stats::p50, stats::max].map(|of| of(&point.silent_ms).map_or("-".to_owned(), time));
    let _ = writeln!(
        text,
        "| {label} | {system} | {} | {} | {median}/{longest} | {} |",
        svg::number(point.checkpoint_bytes as f64 / 1e6),
        point.silent_ms.len(),
        time(point.undisturbed_ms)
    );
}

/// Every failure as a dot, and a line through each system's medians.
#[must_use]
pub fn plot(results: &SizeResults) -> String {
    let title = "Output gap after kill -9 of a worker (ms), over the size of state";
    let sizes = sizes_mb(results);
    let across = ChartAxis::fitting(sizes.iter().map(|size| *size as f64), LEFT, RIGHT - LEFT);
    let points = results.curves.iter().flat_map(|curve| &curve.points);
    // An axis of negative width runs upwards.
    let up = ChartAxis::fitting(
        points.flat_map(|point| point.silent_ms.iter().copied()),
        BOTTOM,
        TOP - BOTTOM,
    );
    let mut svg = svg::open(WIDTH, HEIGHT, title);
    let _ = write!(svg, "<text x=\"8\" y=\"15\" font-weight=\"bold\">{title}</text>");
    for state_mb in sizes {
        let x = across.x(state_mb as f64);
        let _ = write!(
            svg,
            "<path d=\"M{x:.1} {TOP}V{BOTTOM}\" stroke=\"#ddd\"/><text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\">{}</text>",
            BOTTOM + 14.0,
            size(state_mb)
        );
    }
    for tick in up.ticks() {
        let y = up.x(tick);
        let _ = write!(
            svg,
            "<path d=\"M{LEFT} {y:.1}H{RIGHT}\" stroke=\"#eee\"/><text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{}</text>",
            LEFT - 6.0,
            y + 4.0,
            time(tick)
        );
    }
    for (line, (curve, colour)) in (1..).zip(results.curves.iter().zip(COLOURS)) {
        let mut medians = Vec::new();
        for point in &curve.points {
            let x = across.x(point.state_mb as f64);
            medians.extend(stats::p50(&point.silent_ms).map(|median| format!("{x:.1},{:.1}", up.x(median))));
            for y in point.silent_ms.iter().map(|silent_ms| up.x(*silent_ms)) {
                let _ = write!(
                    svg,
                    "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{colour}\" fill-opacity=\"0.45\"/>"
                );
            }
        }
        let _ = write!(
            svg,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.8\"/>\
             <text x=\"{}\" y=\"{}\" fill=\"{colour}\">{}</text>",
            medians.join(" "),
            RIGHT + 12.0,
            TOP + 16.0 * f64::from(line),
            svg::escape(&curve.system)
        );
    }
    svg + "</svg>\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Machine;

    #[test]
    fn the_section_has_figures_only_with_results() {
        assert!(!section(None).contains(PLOT) && !section(None).contains('|'));
        let curve = |system: &str, silent_ms: [f64; 2]| {
            let point = |(state_mb, silent_ms): (u64, f64)| Point {
                state_mb,
                checkpoint_bytes: state_mb * 1_100_000,
                undisturbed_ms: 5.0,
                silent_ms: vec![silent_ms, silent_ms * 2.0],
            };
            Curve {
                system: system.to_owned(),
                points: [1, 4000].into_iter().zip(silent_ms).map(point).collect(),
            }
        };
        let results = SizeResults {
            machine: Machine::this(),
            measured: "2026-01-02".to_owned(),
            curves: vec![curve("A", [70.0, 80.0]), curve("B", [3000.0, 9000.0])],
        };
        let rows = "| 1 MB | A | 1.1 | 2 | 70/140 | 5 |\n|  | B | 1.1 | 2 | 3,000/6,000 | 5 |\n| 4 GB | A | 4400 | 2 | 80/160 | 5 |";
        assert!(
            section(Some(&results)).contains(rows),
            "{}",
            section(Some(&results))
        );
        let plot = plot(&results);
        assert_eq!(
            (plot.matches("<circle").count(), plot.matches("<polyline").count()),
            (8, 2)
        );
    }
}
