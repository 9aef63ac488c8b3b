//! The timeline of a planned drill in the report: a chart of faults, commits and output, and a table of the faults. Pure.

use crate::cases;
use crate::report::figures::KeyFigure;
use crate::svg::{self, ChartAxis};
use crate::timeline::{DrillTimeline, FaultRecord};
use std::fmt::Write;

const WIDTH: f64 = 940.0;
const LEFT: f64 = 110.0;
const TOP: f64 = 8.0;
const LANE: f64 = 30.0;
const HIT_COLOUR: &str = "#b00020";
const MISS_COLOUR: &str = "#888";

pub fn write_section(html: &mut String, timeline: &DrillTimeline) {
    let _ = write!(
        html,
        "<h2>Timeline</h2><p>Seconds since the drill's start. A fault is red if it hit the job, and grey otherwise. \
         Its shadow lasts until the job had recovered. A commit is a completed checkpoint.</p><figure>{}</figure>",
        chart(timeline)
    );
    let rows = timeline.faults.iter().enumerate().map(|(index, fault)| {
        let effect = match (&fault.refusal, fault.has_hit_job) {
            (Some(reason), _) => format!("refused: {reason}"),
            (None, true) => "hit the job".to_owned(),
            (None, false) => "missed the job".to_owned(),
        };
        [
            (index + 1).to_string(),
            format!("{:.1} s", seconds(fault.start_ms)),
            cases::name(fault.case).to_owned(),
            fault.victims.join(", "),
            effect,
            KeyFigure::CommitGap.display(fault.commit_gap_ms),
            KeyFigure::Recovery.display(fault.recovery_ms),
            fault.restarts.to_string(),
        ]
    });
    let headers = [
        "FAULT",
        "AT",
        "CASE",
        "VICTIMS",
        "EFFECT",
        "COMMIT GAP",
        "RECOVERY",
        "RESTARTS",
    ];
    svg::table(html, "faults", &headers, rows);
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1e3
}

fn chart(timeline: &DrillTimeline) -> String {
    let jobs = timeline.commits_ms.iter().enumerate();
    let mut lanes: Vec<(String, &[u64], &str)> = jobs
        .map(|(job, commits)| match timeline.commits_ms.len() {
            1 => ("commits".to_owned(), &commits[..], svg::COLOURS[0]),
            _ => (
                format!("commits of job {}", job + 1),
                &commits[..],
                svg::COLOURS[0],
            ),
        })
        .collect();
    // The sinks of a real cluster are not observed.
    if !timeline.outputs_ms.is_empty() {
        lanes.push(("output".to_owned(), &timeline.outputs_ms, svg::COLOURS[2]));
    }
    let bottom = TOP + LANE * (lanes.len() + 1) as f64;
    let axis = ChartAxis::linear(0.0, seconds(timeline.end_ms), LEFT, WIDTH - LEFT - 16.0);
    let mut chart = svg::open(WIDTH, bottom + 20.0, "faults, commits and output");
    svg::grid(&mut chart, &axis, TOP, bottom);
    label(&mut chart, 0, "faults");
    for (index, fault) in timeline
        .faults
        .iter()
        .enumerate()
        .filter(|(_, fault)| fault.refusal.is_none())
    {
        draw_fault(&mut chart, &axis, index + 1, fault, bottom);
    }
    for (index, (name, times_ms, colour)) in lanes.iter().enumerate() {
        label(&mut chart, index + 1, name);
        draw_ticks(&mut chart, &axis, index + 1, times_ms, colour);
    }
    chart.push_str("</svg>");
    chart
}

fn label(chart: &mut String, lane: usize, name: &str) {
    svg::label(chart, (LEFT, TOP + LANE * (lane as f64 + 0.5)), name);
}

fn draw_fault(chart: &mut String, axis: &ChartAxis, number: usize, fault: &FaultRecord, bottom: f64) {
    let fill = format!(
        "fill='{}'",
        if fault.has_hit_job {
            HIT_COLOUR
        } else {
            MISS_COLOUR
        }
    );
    let tooltip = format!(
        "{number}: {}, {}",
        cases::name(fault.case),
        fault.victims.join(", ")
    );
    let x = axis.x(seconds(fault.start_ms));
    let until = |end_ms: u64| (x, axis.x(seconds(end_ms)).max(x + 2.0));
    let shadow = until(fault.start_ms + fault.recovery_ms.unwrap_or(0));
    svg::bar(
        chart,
        shadow,
        (TOP, bottom),
        &format!("{fill} fill-opacity='0.12'"),
        &tooltip,
    );
    svg::bar(
        chart,
        until(fault.end_ms),
        (TOP + 14.0, TOP + 26.0),
        &fill,
        &tooltip,
    );
    svg::text(chart, (x, TOP + 11.0), &fill, &number.to_string());
}

/// One tick for each pixel that has a time, so that the page's size does not grow with the rows.
fn draw_ticks(chart: &mut String, axis: &ChartAxis, lane: usize, times_ms: &[u64], colour: &str) {
    let mut pixels: Vec<u32> = times_ms
        .iter()
        .map(|time| axis.x(seconds(*time)) as u32)
        .collect();
    pixels.dedup();
    let top = TOP + LANE * lane as f64 + 6.0;
    let stroke = format!("stroke='{colour}'");
    for x in pixels {
        svg::vertical(chart, f64::from(x) + 0.5, (top, top + LANE - 12.0), &stroke, "");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture;

    #[test]
    fn the_chart_has_each_injected_fault_and_one_tick_for_close_times() {
        let mut timeline = fixture::timeline();
        timeline.faults[0].refusal = Some("no quorum would remain".to_owned());
        let mut html = String::new();
        write_section(&mut html, &timeline);
        assert_eq!(html.matches("fill-opacity").count(), 2);
        // Six commits, and four outputs of which two are 1 ms apart.
        assert_eq!(
            [0, 2].map(|lane| html.matches(svg::COLOURS[lane]).count()),
            [6, 3]
        );
        assert!(html.contains("<td>refused: no quorum would remain</td>"));
    }
}
