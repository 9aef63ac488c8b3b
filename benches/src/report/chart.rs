//! Draws one measure as SVG: a row for each case, a colour for each system, and a dot for each sample. Pure.

use super::view::{View, number};
use anyhow::{Result, bail};
use holdfast_drill::svg::{self, COLOURS, ChartAxis, escape};

const WIDTH: f64 = 760.0;
const LEFT: f64 = 120.0;
const RIGHT: f64 = WIDTH - 36.0;
const TOP: f64 = 44.0;
const ROW: f64 = 20.0;

fn text(x: f64, y: f64, attributes: &str, label: &str) -> String {
    format!("<text x='{x:.1}' y='{y}' {attributes}>{}</text>", escape(label))
}

pub fn draw(view: &View<'_>) -> Result<String> {
    let [measure] = view.measures[..] else {
        bail!("a chart needs one measure");
    };
    let bottom = TOP + ROW * view.cases.len() as f64;
    let mut out = svg::open(WIDTH, bottom + 22.0, measure) + &text(LEFT, 16.0, "font-weight='bold'", measure);
    let systems = view.systems.iter().zip(COLOURS);
    for (place, (system, colour)) in systems.clone().enumerate() {
        out += &text(
            LEFT + 160.0 * place as f64,
            34.0,
            &format!("fill='{colour}'"),
            system,
        );
    }
    let mut dots = Vec::new();
    for (row, case) in view.cases.iter().enumerate() {
        let y = TOP + ROW * (row as f64 + 0.5);
        out += &text(LEFT - 8.0, y + 4.0, "text-anchor='end'", case);
        out += &format!("<path d='M{LEFT} {y}H{RIGHT}' stroke='#eee'/>");
        for (system, colour) in systems.clone() {
            let samples = view.run.samples(case, system, measure);
            dots.extend(samples.iter().map(|sample| (*sample, y, colour)));
        }
    }
    let axis = ChartAxis::fitting(dots.iter().map(|dot| dot.0), LEFT, RIGHT - LEFT);
    for tick in axis.ticks() {
        out += &format!("<path d='M{:.1} {TOP}V{bottom}' stroke='#ddd'/>", axis.x(tick));
        out += &text(axis.x(tick), bottom + 14.0, "text-anchor='middle'", &number(tick));
    }
    for (sample, y, colour) in dots {
        let x = axis.x(sample);
        out += &format!("<circle cx='{x:.1}' cy='{y}' r='4' fill='{colour}' fill-opacity='0.55'/>");
    }
    Ok(out + "</svg>\n")
}
