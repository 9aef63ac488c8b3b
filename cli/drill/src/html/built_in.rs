//! The cases of the built-in job in the report: distributions first, then a timeline of every failure. Pure.

use crate::cases::{self, FailoverTiming, LowerBounds, bound_of};
use crate::format::ms;
use crate::result::{BUCKET_MS, CaseResult, FaultMeasurement, METRICS};
use crate::stats;
use crate::svg::{self, ChartAxis, ChartSeries, escape};
use std::fmt::Write;

const WIDTH: f64 = 940.0;
const LEFT: f64 = 84.0;
const LANE: f64 = 46.0;
/// Latencies above this are drawn at the lane's top: the probes' deadline.
const LATENCY_MS_MAX: f64 = 250.0;

pub fn write_cases(html: &mut String, results: &[CaseResult], timing: FailoverTiming) {
    html.push_str(
        "<p>Writes and linearizable reads were sent every 10 ms, whether or not those before had been answered; a \
         gap is the longest time between two answers. An output gap lasts while one of the job's subtasks emits \
         nothing. Every failure is shown. A lower bound is the shortest time that the configured timeouts allow, so \
         a measurement can be far above it.</p>",
    );
    for result in results {
        let case = cases::ALL
            .into_iter()
            .find(|case| cases::name(*case) == result.case);
        let lower_bounds = case.map(|case| cases::lower_bounds(case, timing, result.usual_write_ms()));
        one_case(html, result, &lower_bounds.unwrap_or_default());
    }
}

fn one_case(html: &mut String, case: &CaseResult, lower_bounds: &LowerBounds) {
    let _ = write!(
        html,
        "<h3>{0}</h3><p>{1}. {2} failures, {3} rows/s, election timing {4}.</p>",
        escape(&case.case),
        escape(&case.about),
        case.failures.len(),
        case.load,
        escape(&case.profile)
    );
    table(html, case, lower_bounds);
    let _ = write!(
        html,
        "<p{}>Tasks restarted {}, records replayed {}, rows lost {}, rows duplicated {}.</p>",
        if case.is_exactly_once() {
            ""
        } else {
            " class=\"bad\""
        },
        case.sum(|f| f.tasks_restarted),
        case.sum(|f| f.records_replayed),
        case.sum(|f| f.rows_lost),
        case.sum(|f| f.rows_doubled)
    );
    if let Some(elections) = case.elections() {
        let _ = write!(html, "<p>Elections {elections}.</p>");
    }
    let series: Vec<ChartSeries> = METRICS
        .iter()
        .map(|measure| ChartSeries {
            label: measure.label.to_owned(),
            samples: case.samples(measure),
        })
        .collect();
    let limits: Vec<(String, f64)> = lower_bounds
        .service
        .map(|f| ("lower bound".to_owned(), f.max))
        .into_iter()
        .collect();
    let title = format!("{}: share of failures within a time (ms)", case.case);
    let _ = write!(
        html,
        "<figure>{}</figure>",
        svg::distribution(&title, &series, &limits)
    );
    for failure in &case.failures {
        let _ = write!(
            html,
            "<details{}><summary>failure {}: {}; writes {} ms, reads {} ms, output {} ms (from {} ms \
             on)</summary><figure>{}</figure></details>",
            if failure.number == 1 { " open" } else { "" },
            failure.number,
            escape(&failure.victim),
            ms(Some(failure.write_gap_ms)),
            ms(Some(failure.read_gap_ms)),
            ms(Some(failure.output_gap_ms)),
            ms(Some(failure.output_gap_from_ms)),
            timeline(failure)
        );
    }
}

fn table(html: &mut String, case: &CaseResult, lower_bounds: &LowerBounds) {
    let p99_name = case.p99_name();
    let mut headers = vec!["ms", "p50", "max"];
    headers.extend(p99_name.as_deref());
    headers.extend(["lower bound of p50", "lower bound of max"]);
    let rows = case.metrics().map(|measure| {
        let samples = case.samples(measure);
        let bound = bound_of(lower_bounds, measure.key);
        let mut cells = vec![
            measure.label.to_owned(),
            ms(stats::p50(&samples)),
            ms(stats::max(&samples)),
        ];
        if p99_name.is_some() {
            cells.push(ms(stats::p99(&samples).map(|(value, _)| value)));
        }
        cells.extend([ms(bound.map(|f| f.p50)), ms(bound.map(|f| f.max))]);
        cells
    });
    super::table(html, "figures", &headers, rows);
}

/// The moments that get a line of their own, with their short names.
fn marks(failure: &FaultMeasurement) -> Vec<(&'static str, f64)> {
    let m = &failure.moments;
    [
        ("detected", m.detected),
        ("elected", m.elected),
        ("claimed", m.claimed),
        ("write", m.first_write),
        ("read", m.first_read),
        ("workers", m.reattached),
        ("deployed", m.deployed),
        ("record", m.first_record),
        ("caught up", m.caught_up),
        ("moved", failure.slowdown.as_ref().and_then(|slow| slow.moved)),
        ("healed", m.healed),
        ("checkpoint", m.next_checkpoint),
        ("commit", m.next_commit),
    ]
    .into_iter()
    .filter_map(|(name, at)| Some((name, at?)))
    .collect()
}

/// From when to when a failure is drawn: until the last thing of interest.
fn span(failure: &FaultMeasurement) -> (f64, f64) {
    let m = &failure.moments;
    let interesting = [
        m.elected,
        m.first_write,
        m.first_read,
        m.reattached,
        m.first_record,
        m.caught_up,
        m.healed,
    ];
    let last = interesting.into_iter().flatten().fold(0.0, f64::max);
    (-200.0, (last * 1.25 + 100.0).max(600.0))
}

/// One failure: lanes for writes, reads, output, committed files, and the moments under them.
fn timeline(failure: &FaultMeasurement) -> String {
    let (low, high) = span(failure);
    let axis = ChartAxis::linear(low, high, LEFT, WIDTH - LEFT - 12.0);
    let marks: Vec<(&str, f64)> = marks(failure).into_iter().filter(|(_, at)| *at <= high).collect();
    let lanes = 4.0 * LANE + 18.0;
    let rows = 3.0;
    let height = lanes + 20.0 + rows * 14.0;
    let mut svg = svg::open(WIDTH, height, &format!("failure {}", failure.number));
    if let Some(healed) = failure.moments.healed {
        svg::bar(
            &mut svg,
            (axis.x(0.0), axis.x(healed)),
            (8.0, lanes),
            "fill='#f6d5cf'",
            "",
        );
    }
    svg::grid(&mut svg, &axis, 8.0, lanes);
    dots(
        &mut svg,
        &axis,
        0,
        "writes",
        &failure.strip.writes,
        svg::COLOURS[0],
    );
    dots(&mut svg, &axis, 1, "reads", &failure.strip.reads, svg::COLOURS[2]);
    bars(&mut svg, &axis, failure);
    label(&mut svg, 3, "committed");
    for at in failure
        .strip
        .commits
        .iter()
        .filter(|at| (low..=high).contains(*at))
    {
        let stroke = format!("stroke='{}' stroke-width='2'", svg::COLOURS[4]);
        svg::vertical(
            &mut svg,
            axis.x(*at),
            (3.0 * LANE + 16.0, 4.0 * LANE),
            &stroke,
            "",
        );
    }
    svg::vertical(
        &mut svg,
        axis.x(0.0),
        (2.0, lanes),
        "stroke='#b00020' stroke-width='2'",
        "",
    );
    for (index, (name, at)) in marks.iter().enumerate() {
        let x = axis.x(*at);
        let y = lanes + 26.0 + 14.0 * (index % 3) as f64;
        svg::vertical(
            &mut svg,
            x,
            (8.0, y - 9.0),
            "stroke='#555' stroke-dasharray='2 3'",
            "",
        );
        svg::text(
            &mut svg,
            (x.min(WIDTH - 90.0), y),
            "",
            &format!("{name} {}", svg::number(*at)),
        );
    }
    svg + "</svg>"
}

fn label(svg: &mut String, lane: usize, name: &str) {
    svg::label(svg, (LEFT, 8.0 + LANE * (lane as f64 + 0.5)), name);
}

/// Probes: served ones as dots that rise with their latency, others as crosses at the top.
fn dots(
    svg: &mut String,
    axis: &ChartAxis,
    lane: usize,
    name: &str,
    probes: &[(f64, f64, bool)],
    colour: &str,
) {
    label(svg, lane, name);
    let bottom = 8.0 + LANE * (lane as f64 + 1.0) - 4.0;
    for (sent, latency, ok) in probes
        .iter()
        .filter(|p| (axis.low()..=axis.high()).contains(&p.0))
    {
        let x = axis.x(*sent);
        if *ok {
            let y = bottom - (latency / LATENCY_MS_MAX).min(1.0) * (LANE - 10.0);
            svg::dot(svg, (x, y), 1.8, &format!("fill='{colour}'"), "");
        } else {
            svg::cross(svg, (x, bottom - (LANE - 10.0)), 2.0, "stroke='#b00020'");
        }
    }
}

/// Emitted rows per bucket; those that had been emitted before in another colour.
fn bars(svg: &mut String, axis: &ChartAxis, failure: &FaultMeasurement) {
    label(svg, 2, "output");
    let bottom = 8.0 + LANE * 3.0 - 4.0;
    let most = failure
        .strip
        .rows
        .iter()
        .map(|r| r.1 + r.2)
        .max()
        .unwrap_or(1)
        .max(1);
    for (at, new, again) in failure
        .strip
        .rows
        .iter()
        .filter(|r| (axis.low()..=axis.high()).contains(&r.0))
    {
        let mut y = bottom;
        for (count, colour) in [(new, svg::COLOURS[5]), (again, svg::COLOURS[1])] {
            let height = f64::from(*count) / f64::from(most) * (LANE - 10.0);
            y -= height;
            if *count > 0 {
                let bucket = (axis.x(*at), axis.x(at + BUCKET_MS));
                svg::bar(svg, bucket, (y, y + height), &format!("fill='{colour}'"), "");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cases::LowerBound;
    use crate::result::fixture;

    #[test]
    fn a_case_shows_every_failure() {
        let case = fixture::leader();
        let lower_bounds = LowerBounds {
            service: Some(LowerBound {
                p50: 190.0,
                max: 202.0,
            }),
            ..LowerBounds::default()
        };
        let mut html = String::new();
        one_case(&mut html, &case, &lower_bounds);
        assert_eq!(html.matches("<details").count(), 2);
        assert_eq!(html.matches("<svg").count(), 3);
        assert!(html.contains("<td>write gap</td><td>210</td><td>222</td><td>190</td><td>202</td>"));
    }

    #[test]
    fn a_timeline_shows_probes_output_and_moments() {
        let svg = timeline(&fixture::leader().failures[0]);
        assert_eq!(svg.matches("<circle").count(), 4);
        assert_eq!(svg.matches("l4 4m0 -4l-4 4").count(), 1);
        assert!(svg.contains("elected 200") && svg.contains("write 210"), "{svg}");
        assert!(!svg.contains("checkpoint 900"), "it lies behind what is drawn");
    }
}
