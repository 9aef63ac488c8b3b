//! The timeline: one lane per process, one stroke per operation, coloured by its outcome.

use super::axis::{Axis, class, label};
use crate::check::faults::Band;
use crate::check::ops::{Op, ms, ops};
use crate::history::{Event, Nanos};
use holdfast_drill::svg;
use std::collections::BTreeMap;

/// Strokes per page: beyond that ordinary successes are left out, evenly, and the page says so.
const STROKES_MAX: usize = 20_000;
const LANE: f64 = 12.0;

/// The lane that an operation belongs to: its process without the counter of unknown outcomes.
fn lane<'h>(op: &Op<'h>) -> &'h str {
    op.process.split('.').next().unwrap_or(op.process)
}

/// All workloads' operations in lanes; faults in lanes of their own above.
pub(super) fn timeline(axis: &Axis, history: &[Event], bands: &[Band]) -> String {
    let mut all: Vec<Op<'_>> = Vec::new();
    for workload in ["register", "jobs", "catalogue"] {
        all.extend(ops(history, workload));
    }
    let boring = all.iter().filter(|op| op.is_ok()).count();
    let keep = if all.len() > STROKES_MAX {
        boring.div_ceil(STROKES_MAX)
    } else {
        1
    };
    let mut lanes: BTreeMap<&str, Vec<&Op<'_>>> = BTreeMap::new();
    for (number, op) in all.iter().enumerate() {
        let lane = lanes.entry(lane(op)).or_default();
        if !op.is_ok() || number % keep == 0 {
            lane.push(op);
        }
    }
    let y = |lane: usize| 8.0 + LANE * lane as f64;
    let mut out = axis.open("operations and faults", y(bands.len() + lanes.len()), bands);
    for (number, band) in bands.iter().enumerate() {
        fault_lane(&mut out, axis, band, y(number));
    }
    for (number, (name, ops)) in lanes.iter().enumerate() {
        let y = y(bands.len() + number);
        label(&mut out, y, name);
        for op in ops {
            stroke(&mut out, axis, op, y);
        }
    }
    out.push_str("</svg>");
    if keep > 1 {
        out += &format!(
            "<p>One of {keep} successful operations is drawn, and all that failed or are unknown.</p>"
        );
    }
    out
}

fn fault_lane(out: &mut String, axis: &Axis, band: &Band, y: f64) {
    label(out, y, &band.name);
    let style = if band.installed() {
        "class='fault'"
    } else {
        "class='skipped'"
    };
    let (start, end, targets) = (ms(band.start), ms(band.end), band.targets.join(" "));
    let tooltip = format!(
        "{} {} on {targets} {start:.0}..{end:.0} ms",
        band.name, band.outcome
    );
    svg::bar(
        out,
        axis.span(band.start, band.end),
        (y - 4.0, y + 4.0),
        style,
        &tooltip,
    );
}

fn stroke(out: &mut String, axis: &Axis, op: &Op<'_>, y: f64) {
    let end = if op.end == Nanos::MAX {
        op.done.map_or(axis.end, |d| d.t)
    } else {
        op.end
    };
    // A tooltip for what went wrong only: it would be most of the page's size.
    let mut tooltip = String::new();
    if !op.is_ok() {
        let error = op.done.and_then(|d| d.error.as_deref()).unwrap_or_default();
        tooltip.extend(format!("{} {error}", op.describe()).chars().take(300));
    }
    let style = format!("class='{}'", class(op.kind));
    svg::bar(
        out,
        axis.span(op.start, end),
        (y - 2.5, y + 2.5),
        &style,
        &tooltip,
    );
}
