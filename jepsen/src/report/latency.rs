//! Latency of every operation over time with quantiles, and availability: whether anything succeeded in each tenth of a
//! second.

use super::axis::{Axis, LEFT, RIGHT, class, label};
use crate::check::faults::Band;
use crate::check::ops::{Op, ms, ops};
use crate::history::{Event, Nanos};
use holdfast_drill::stats::quantile;
use holdfast_drill::svg::{self, ChartAxis};
use std::collections::BTreeMap;

const DOTS_MAX: usize = 8_000;
const HEIGHT: f64 = 210.0;
/// The latencies that the logarithmic axis names. It ends at the first and the last.
const TICKS_MS: [f64; 6] = [0.1, 1.0, 10.0, 100.0, 1000.0, 10_000.0];
/// Width of a bucket of availability.
pub(super) const BUCKET: Nanos = 100_000_000;

fn latency(op: &Op<'_>) -> Option<f64> {
    op.done.map(|d| ms(d.t.saturating_sub(op.start)))
}

/// A dot per operation of the register workload.
pub(super) fn scatter(axis: &Axis, history: &[Event], bands: &[Band]) -> String {
    let all = ops(history, "register");
    let keep = all.len().div_ceil(DOTS_MAX).max(1);
    let mut out = axis.open("latency", HEIGHT, bands);
    let height = ChartAxis::logarithmic(TICKS_MS[0], TICKS_MS[5], HEIGHT - 4.0, 12.0 - HEIGHT);
    for ms in TICKS_MS {
        svg::horizontal(&mut out, (LEFT, RIGHT), height.x(ms), "stroke='#eee'");
        label(&mut out, height.x(ms), &format!("{ms} ms"));
    }
    for (_, op) in all
        .iter()
        .enumerate()
        .filter(|(n, op)| !op.is_ok() || n % keep == 0)
    {
        if let Some(latency) = latency(op) {
            let style = format!("class='{}' opacity='.7'", class(op.kind));
            svg::dot(&mut out, (axis.x(op.start), height.x(latency)), 1.5, &style, "");
        }
    }
    out + "</svg>"
}

/// Quantiles by operation and outcome. Nearest rank; p99.9 only where there are enough operations for it.
pub(super) fn quantiles(history: &[Event]) -> String {
    let mut groups: BTreeMap<(String, String), Vec<f64>> = BTreeMap::new();
    for workload in ["register", "jobs", "catalogue", "zookeeper"] {
        for op in ops(history, workload) {
            if let Some(latency) = latency(&op) {
                let key = (format!("{workload} {}", op.f), class(op.kind).to_owned());
                groups.entry(key).or_default().push(latency);
            }
        }
    }
    let head = [
        "operation",
        "outcome",
        "count",
        "p50 ms",
        "p90 ms",
        "p99 ms",
        "p99.9 ms",
        "max ms",
    ];
    let rows = groups.into_iter().map(|((f, outcome), values)| {
        let quantiles = [(0.5, 1), (0.9, 10), (0.99, 100), (0.999, 1000), (1.0, 1)].map(|(share, least)| {
            let value = quantile(&values, share).filter(|_| values.len() >= least);
            value.map_or_else(|| "–".to_owned(), |v| format!("{v:.1}"))
        });
        [&[f, outcome, values.len().to_string()][..], &quantiles[..]].concat()
    });
    let mut out = String::new();
    svg::table(&mut out, "figures", &head, rows);
    out
}

/// Successes per bucket of what began in it, and whether anything was tried.
pub(super) fn availability(all: &[Op<'_>], end: Nanos) -> Vec<(u64, u64)> {
    let buckets = usize::try_from(end / BUCKET).unwrap_or(0) + 1;
    let mut counts = vec![(0, 0); buckets];
    for op in all {
        let at = usize::try_from(op.start / BUCKET).unwrap_or(usize::MAX);
        if let Some((tried, served)) = counts.get_mut(at) {
            *tried += 1;
            *served += u64::from(op.is_ok());
        }
    }
    counts
}

/// A strip each for writes and reads: green where something succeeded, red where everything that was tried failed.
pub(super) fn strips(axis: &Axis, history: &[Event], bands: &[Band]) -> String {
    let all = ops(history, "register");
    let kinds: [(&str, &[&str]); 2] = [("writes", &["write", "cas"]), ("reads", &["read"])];
    let mut out = axis.open("availability", 40.0, bands);
    let mut rows = Vec::new();
    for (number, (name, fs)) in kinds.iter().enumerate() {
        let y = 12.0 + 16.0 * number as f64;
        label(&mut out, y, name);
        let mine: Vec<Op<'_>> = all.iter().filter(|op| fs.contains(&op.f)).cloned().collect();
        let counts = availability(&mine, axis.end);
        let (mut longest, mut present) = (0, 0);
        for (at, (_, served)) in counts.iter().enumerate().filter(|(_, (tried, _))| *tried > 0) {
            let from = at as u64 * BUCKET;
            let style = if *served > 0 { "class='up'" } else { "class='down'" };
            svg::bar(
                &mut out,
                axis.span(from, from + BUCKET),
                (y - 6.0, y + 6.0),
                style,
                "",
            );
            present = if *served > 0 { 0 } else { present + 1 };
            longest = longest.max(present);
        }
        let tried = counts.iter().filter(|c| c.0 > 0).count();
        let down = counts.iter().filter(|c| c.0 > 0 && c.1 == 0).count();
        rows.push(vec![
            (*name).to_owned(),
            tried.to_string(),
            down.to_string(),
            (longest * 100).to_string(),
        ]);
    }
    out.push_str("</svg>");
    let head = [
        "service",
        "tenths of a second tried",
        "without success",
        "longest outage ms",
    ];
    svg::table(&mut out, "figures", &head, rows);
    out
}
