//! Draws one measure as SVG, with a colour for each system and a dot for each sample. Pure.

use super::view::{View, number};
use crate::run::median;
use anyhow::{Result, bail};
use holdfast_drill::svg::{self, COLOURS, ChartAxis};

const WIDTH: f64 = 760.0;
const LEFT: f64 = 120.0;
const RIGHT: f64 = WIDTH - 36.0;
const TOP: f64 = 44.0;
const ROW: f64 = 20.0;
const PLOT_HEIGHT: f64 = 260.0;

fn dot(out: &mut String, at: (f64, f64), colour: &str) {
    svg::dot(out, at, 4.0, &format!("fill='{colour}' fill-opacity='0.55'"), "");
}

/// The only measure, and the beginning of an image with its title and legend.
fn open<'a>(view: &View<'a>, bottom: f64) -> Result<(&'a str, String)> {
    let [measure] = view.measures[..] else {
        bail!("a chart needs one measure");
    };
    let mut out = svg::open(WIDTH, bottom + 22.0, measure);
    svg::text(&mut out, (LEFT, 16.0), "font-weight='bold'", measure);
    for (place, (system, colour)) in view.systems.iter().zip(COLOURS).enumerate() {
        let x = LEFT + 160.0 * place as f64;
        svg::text(&mut out, (x, 34.0), &format!("fill='{colour}'"), system);
    }
    Ok((measure, out))
}

/// A row for each case.
pub fn draw(view: &View<'_>) -> Result<String> {
    let bottom = TOP + ROW * view.cases.len() as f64;
    let (measure, mut out) = open(view, bottom)?;
    let systems = view.systems.iter().zip(COLOURS);
    let mut dots = Vec::new();
    for (row, case) in view.cases.iter().enumerate() {
        let y = TOP + ROW * (row as f64 + 0.5);
        svg::label(&mut out, (LEFT, y), case);
        svg::horizontal(&mut out, (LEFT, RIGHT), y, "stroke='#eee'");
        for (system, colour) in systems.clone() {
            let samples = view.run.samples(case, system, measure);
            dots.extend(samples.iter().map(|sample| (*sample, y, colour)));
        }
    }
    let axis = ChartAxis::fitting(dots.iter().map(|dot| dot.0), LEFT, RIGHT - LEFT);
    svg::labelled_grid(&mut out, &axis, (TOP, bottom), number);
    for (sample, y, colour) in dots {
        dot(&mut out, (axis.x(sample), y), colour);
    }
    Ok(out + "</svg>\n")
}

/// The cases from left to right, with a line through each system's medians. A sample at the run's limit is a cross.
pub fn plot(view: &View<'_>) -> Result<String> {
    let bottom = TOP + PLOT_HEIGHT;
    let (measure, mut out) = open(view, bottom + 14.0)?;
    let of = |case: &str, system: &str| view.run.samples(case, system, measure);
    let all = view
        .cases
        .iter()
        .flat_map(|case| view.systems.iter().flat_map(move |system| of(case, system)));
    let axis = ChartAxis::fitting(all.clone().copied(), bottom, -PLOT_HEIGHT);
    let y = |sample: f64| axis.x(sample).round();
    let column = (RIGHT - LEFT) / view.cases.len() as f64;
    let centre = |place: usize| LEFT + column * (place as f64 + 0.5);
    let mut ticks = axis.ticks();
    if let Some(limit) = all.copied().find(|sample| view.is_at_limit(measure, *sample)) {
        ticks.retain(|tick| *tick < limit);
        ticks.push(limit);
    }
    for tick in ticks {
        svg::horizontal(&mut out, (LEFT, RIGHT), y(tick), "stroke='#ddd'");
        svg::label(&mut out, (LEFT, y(tick)), &view.shown(measure, tick));
    }
    for (place, case) in view.cases.iter().enumerate() {
        // "Round trips of 20 ms" is wider than a column, and takes two lines.
        let lines = case
            .split_once(" of ")
            .map_or([*case, ""], |(what, value)| [what, value]);
        for (line, below) in lines
            .into_iter()
            .zip([14.0, 28.0])
            .filter(|(line, _)| !line.is_empty())
        {
            svg::text(
                &mut out,
                (centre(place), bottom + below),
                "text-anchor='middle'",
                line,
            );
        }
    }
    for (index, (system, colour)) in view.systems.iter().zip(COLOURS).enumerate() {
        // The systems stand a little apart, so that equal samples hide nothing.
        let shift = 10.0 * index as f64 - 5.0 * (view.systems.len() - 1) as f64;
        let stroke = format!("stroke='{colour}'");
        let mut medians = Vec::new();
        for (place, case) in view.cases.iter().enumerate() {
            let x = centre(place) + shift;
            let samples = of(case, system);
            medians.extend(median(samples).map(|median| (x, y(median))));
            for &sample in samples {
                match view.is_at_limit(measure, sample) {
                    true => svg::cross(
                        &mut out,
                        (x, y(sample)),
                        4.0,
                        &format!("{stroke} stroke-width='2'"),
                    ),
                    false => dot(&mut out, (x, y(sample)), colour),
                }
            }
        }
        svg::polyline(&mut out, &medians, &stroke);
    }
    Ok(out + "</svg>\n")
}
