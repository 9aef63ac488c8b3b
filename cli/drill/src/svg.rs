//! Writes the charts and pages of drills, the fault harness and the benchmarks. Pure; they refer to no external resource.
//!
//! Every function appends to a text. Labels, tooltips and cells are escaped here, and an empty tooltip is left out. `style` is a
//! list of SVG attributes, such as `fill='#888'`, and must not contain a user's text.

use std::fmt::{Arguments, Write};

/// Colours that differ for most eyes (Okabe and Ito), in the order in which series take them.
pub const COLOURS: [&str; 8] = [
    "#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#8c6d31", "#555555",
];
const WIDTH: f64 = 760.0;
const LEFT: f64 = 154.0;
const RIGHT: f64 = 16.0;
const PLOT_HEIGHT: f64 = 180.0;
const STRIP_HEIGHT: f64 = 16.0;
const PAGE_STYLE: &str = "body{font:14px/1.5 sans-serif;max-width:68em;margin:2em auto;padding:0 1em;color:#222}\
table{border-collapse:collapse;margin:1em 0;display:block;overflow-x:auto}\
td,th{padding:.15em .8em;text-align:left;vertical-align:top;border-bottom:1px solid #ddd;white-space:pre-wrap}\
.figures td+td,.figures th+th{text-align:right}figure{margin:1em 0;overflow-x:auto}details{margin:.5em 0}\
summary{cursor:pointer}pre{background:#f4f4f4;padding:.6em;white-space:pre-wrap}";

/// Samples of one thing.
#[derive(Debug, Clone)]
pub struct ChartSeries {
    pub label: String,
    pub samples: Vec<f64>,
}

/// Escapes text for HTML and SVG. Control characters, which XML forbids, are spelled out.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' | '\t' => escaped.push(character),
            _ if character.is_control() => escaped.extend(character.escape_default()),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// An HTML page around `body`, with `css` after the rules that all pages share.
#[must_use]
pub fn page(title: &str, css: &str, body: &str) -> String {
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{}</title>\
         <style>{PAGE_STYLE}{css}</style></head><body>{body}</body></html>\n",
        escape(title)
    )
}

/// An HTML table. The class `figures` aligns all columns but the first to the right.
pub fn table<R: AsRef<[String]>>(
    html: &mut String,
    class: &str,
    headers: &[&str],
    rows: impl IntoIterator<Item = R>,
) {
    let _ = write!(html, "<table class=\"{class}\"><tr>");
    for header in headers {
        let _ = write!(html, "<th>{}</th>", escape(header));
    }
    for row in rows {
        html.push_str("</tr><tr>");
        for cell in row.as_ref() {
            let _ = write!(html, "<td>{}</td>", escape(cell));
        }
    }
    html.push_str("</tr></table>");
}

/// An axis from `low` to `high` over a width in pixels.
#[derive(Debug, Clone, Copy)]
pub struct ChartAxis {
    low: f64,
    high: f64,
    log: bool,
    left: f64,
    width: f64,
}

impl ChartAxis {
    /// A linear axis between two values, from `left` pixels on.
    #[must_use]
    pub fn linear(low: f64, high: f64, left: f64, width: f64) -> Self {
        let high = if high > low { high } else { low + 1.0 };
        Self {
            low,
            high,
            log: false,
            left,
            width,
        }
    }

    /// A logarithmic axis between two positive values, from `left` pixels on.
    #[must_use]
    pub fn logarithmic(low: f64, high: f64, left: f64, width: f64) -> Self {
        Self {
            log: true,
            ..Self::linear(low, high, left, width)
        }
    }

    /// One that holds all samples: from 0, or logarithmic where they span more than a factor of 30.
    #[must_use]
    pub fn fitting(samples: impl Iterator<Item = f64> + Clone, left: f64, width: f64) -> Self {
        let high = samples.clone().fold(0.0, f64::max);
        let low = samples.filter(|s| *s > 0.0).fold(f64::INFINITY, f64::min);
        if high > low * 30.0 && low.is_finite() {
            return Self::logarithmic(low.max(0.1) / 1.2, high * 1.2, left, width);
        }
        Self::linear(0.0, if high > 0.0 { high * 1.08 } else { 1.0 }, left, width)
    }

    #[must_use]
    pub fn low(&self) -> f64 {
        self.low
    }

    #[must_use]
    pub fn high(&self) -> f64 {
        self.high
    }

    /// The position of a value in pixels, clamped to the axis.
    #[must_use]
    pub fn x(&self, value: f64) -> f64 {
        let value = value.clamp(self.low, self.high);
        let share = if self.log {
            (value / self.low).ln() / (self.high / self.low).ln()
        } else {
            (value - self.low) / (self.high - self.low)
        };
        self.left + share * self.width
    }

    /// Round values to write at the axis.
    #[must_use]
    pub fn ticks(&self) -> Vec<f64> {
        if self.log {
            let mut ticks = Vec::new();
            let mut decade = 10.0_f64.powf(self.low.log10().floor());
            while decade <= self.high {
                ticks.extend([1.0, 2.0, 5.0].map(|step| step * decade));
                decade *= 10.0;
            }
            ticks.retain(|t| (self.low..=self.high).contains(t));
            return ticks;
        }
        let rough = (self.high - self.low) / 8.0;
        let power = 10.0_f64.powf(rough.log10().floor());
        let step = [1.0, 2.0, 5.0, 10.0]
            .map(|s| s * power)
            .into_iter()
            .find(|s| *s >= rough)
            .unwrap_or(power * 10.0);
        let first = (self.low / step).ceil();
        let count = ((self.high / step).floor() - first) as usize + 1;
        (0..count.min(20)).map(|i| (first + i as f64) * step).collect()
    }
}

/// A number for an axis or a label.
#[must_use]
pub fn number(value: f64) -> String {
    let text = if value.abs() >= 10.0 || value == 0.0 {
        format!("{value:.0}")
    } else {
        format!("{value:.1}")
    };
    text.strip_suffix(".0").map_or(text.clone(), str::to_owned)
}

fn element(svg: &mut String, tag: &str, geometry: Arguments<'_>, style: &str, tooltip: &str) {
    let _ = match tooltip {
        "" => write!(svg, "<{tag} {geometry} {style}/>"),
        _ => write!(
            svg,
            "<{tag} {geometry} {style}><title>{}</title></{tag}>",
            escape(tooltip)
        ),
    };
}

/// A text whose baseline is at `y`.
pub fn text(svg: &mut String, (x, y): (f64, f64), style: &str, text: &str) {
    let _ = write!(svg, "<text x='{x:.1}' y='{y:.0}' {style}>{}</text>", escape(text));
}

/// The name of a lane or a value, centred on `y`, that ends just before the plot's `left` edge.
pub fn label(svg: &mut String, (left, y): (f64, f64), name: &str) {
    text(svg, (left - 8.0, y + 4.0), "text-anchor='end'", name);
}

/// A circle around a point.
pub fn dot(svg: &mut String, (x, y): (f64, f64), radius: f64, style: &str, tooltip: &str) {
    element(
        svg,
        "circle",
        format_args!("cx='{x:.1}' cy='{y:.0}' r='{radius}'"),
        style,
        tooltip,
    );
}

/// A cross around a point.
pub fn cross(svg: &mut String, (x, y): (f64, f64), radius: f64, style: &str) {
    let side = 2.0 * radius;
    let strokes =
        format_args!("d='M{x:.1} {y:.0}m-{radius} -{radius}l{side} {side}m0 -{side}l-{side} {side}'");
    element(svg, "path", strokes, style, "");
}

/// A rectangle. It is at least one pixel wide, so that a short interval stays visible.
pub fn bar(
    svg: &mut String,
    (left, right): (f64, f64),
    (top, bottom): (f64, f64),
    style: &str,
    tooltip: &str,
) {
    let (width, height) = ((right - left).max(1.0), bottom - top);
    let geometry = format_args!("x='{left:.1}' y='{top:.1}' width='{width:.1}' height='{height:.1}'");
    element(svg, "rect", geometry, style, tooltip);
}

/// A horizontal line.
pub fn horizontal(svg: &mut String, (left, right): (f64, f64), y: f64, style: &str) {
    element(
        svg,
        "path",
        format_args!("d='M{left:.0} {y:.0}H{right:.0}'"),
        style,
        "",
    );
}

/// A vertical line.
pub fn vertical(svg: &mut String, x: f64, (top, bottom): (f64, f64), style: &str, tooltip: &str) {
    element(
        svg,
        "path",
        format_args!("d='M{x:.1} {top:.0}V{bottom:.0}'"),
        style,
        tooltip,
    );
}

/// A line through points.
pub fn polyline(svg: &mut String, points: &[(f64, f64)], style: &str) {
    let points: String = points.iter().map(|(x, y)| format!("{x:.1},{y:.0} ")).collect();
    element(
        svg,
        "polyline",
        format_args!("points='{points}' fill='none'"),
        style,
        "",
    );
}

/// Vertical lines at the axis' round values between two heights, with their values below.
pub fn grid(svg: &mut String, axis: &ChartAxis, top: f64, bottom: f64) {
    labelled_grid(svg, axis, (top, bottom), number);
}

/// As [`grid`], with another text for each value.
pub fn labelled_grid(
    svg: &mut String,
    axis: &ChartAxis,
    (top, bottom): (f64, f64),
    name: impl Fn(f64) -> String,
) {
    for tick in axis.ticks() {
        vertical(svg, axis.x(tick), (top, bottom), "stroke='#ddd'", "");
        text(
            svg,
            (axis.x(tick), bottom + 14.0),
            "text-anchor='middle'",
            &name(tick),
        );
    }
}

/// The opening of an SVG document.
#[must_use]
pub fn open(width: f64, height: f64, title: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" \
         height=\"{height:.0}\" font-family=\"sans-serif\" font-size=\"11\" fill=\"#222\" role=\"img\">\
         <title>{0}</title><rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>",
        escape(title)
    )
}

/// The share of failures that were over within a time, one step per sample, and under it every sample as a dot.
/// `limits` are drawn as dashed lines with their names.
#[must_use]
pub fn distribution(title: &str, series: &[ChartSeries], limits: &[(String, f64)]) -> String {
    let series: Vec<&ChartSeries> = series.iter().filter(|s| !s.samples.is_empty()).collect();
    let top = 24.0;
    let bottom = top + PLOT_HEIGHT;
    let strips = bottom + 22.0;
    let height = strips + STRIP_HEIGHT * series.len() as f64 + 8.0;
    let samples = series.iter().flat_map(|s| s.samples.iter().copied());
    let axis = ChartAxis::fitting(
        samples.chain(limits.iter().map(|l| l.1)),
        LEFT,
        WIDTH - LEFT - RIGHT,
    );
    let mut svg = open(WIDTH, height, title);
    text(&mut svg, (8.0, 15.0), "font-weight='bold'", title);
    grid(&mut svg, &axis, top, bottom);
    for share in [0.0, 0.25, 0.5, 0.75, 1.0] {
        let y = bottom - share * PLOT_HEIGHT;
        horizontal(&mut svg, (LEFT, WIDTH - RIGHT), y, "stroke='#eee'");
        label(&mut svg, (LEFT, y), &format!("{:.0} %", share * 100.0));
    }
    for (name, limit) in limits {
        let x = axis.x(*limit);
        vertical(
            &mut svg,
            x,
            (top, bottom),
            "stroke='#888' stroke-dasharray='4 3'",
            "",
        );
        text(&mut svg, (x + 3.0, top + 10.0), "fill='#666'", name);
    }
    for (index, one) in series.iter().enumerate() {
        let colour = COLOURS[index % COLOURS.len()];
        polyline(
            &mut svg,
            &steps(&axis, &one.samples, bottom),
            &format!("stroke='{colour}' stroke-width='1.8'"),
        );
        let y = strips + STRIP_HEIGHT * (index as f64 + 0.5);
        text(
            &mut svg,
            (LEFT - 8.0, y + 4.0),
            &format!("text-anchor='end' fill='{colour}'"),
            &one.label,
        );
        let style = format!("fill='{colour}' fill-opacity='0.45'");
        for sample in &one.samples {
            dot(&mut svg, (axis.x(*sample), y), 3.0, &style, "");
        }
    }
    svg + "</svg>\n"
}

/// The corners of a staircase that rises by one step at each sample.
fn steps(axis: &ChartAxis, samples: &[f64], bottom: f64) -> Vec<(f64, f64)> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let y = |rank: usize| bottom - rank as f64 / sorted.len() as f64 * PLOT_HEIGHT;
    let mut corners = vec![(axis.x(axis.low), bottom)];
    for (rank, value) in sorted.iter().enumerate() {
        corners.extend([(axis.x(*value), y(rank)), (axis.x(*value), y(rank + 1))]);
    }
    corners.push((axis.x(axis.high), y(sorted.len())));
    corners
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_fit_and_round() {
        let axis = ChartAxis::fitting([10.0, 200.0, 230.0].into_iter(), 0.0, 100.0);
        assert_eq!(axis.ticks(), [0.0, 50.0, 100.0, 150.0, 200.0]);
        let log = ChartAxis::fitting([10.0, 40_000.0].into_iter(), 0.0, 100.0);
        assert!(
            log.ticks().contains(&1000.0) && log.ticks().len() < 15,
            "{:?}",
            log.ticks()
        );
        assert!(log.x(10.0) < log.x(1000.0) && log.x(1e9) <= 100.0);
        assert_eq!(
            ChartAxis::fitting(std::iter::empty(), 0.0, 1.0).ticks().first(),
            Some(&0.0)
        );
    }

    #[test]
    fn a_distribution_draws_every_sample_and_escapes() {
        let series = [
            ChartSeries {
                label: "a <b>".into(),
                samples: vec![3.0, 1.0, 2.0],
            },
            ChartSeries {
                label: "empty".into(),
                samples: vec![],
            },
        ];
        let svg = distribution("gaps & silences", &series, &[("floor".into(), 1.5)]);
        assert_eq!(svg.matches("<circle").count(), 3);
        assert_eq!(svg.matches("<polyline").count(), 1);
        assert!(svg.contains("a &lt;b&gt;") && svg.contains("gaps &amp; silences") && svg.contains("floor"));
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"));
    }

    #[test]
    fn markup_in_values_stays_text() {
        let value = "<b a=\"&\">\u{1}";
        let mut body = String::new();
        table(&mut body, "figures", &[value], [[value.to_owned()]]);
        label(&mut body, (0.0, 0.0), value);
        bar(&mut body, (0.0, 0.0), (0.0, 1.0), "", value);
        let html = page(value, "", &body);
        assert_eq!(
            html.matches("&lt;b a=&quot;&amp;&quot;&gt;\\u{1}").count(),
            5,
            "{html}"
        );
        assert!(!html.contains("<b "));
    }

    #[test]
    fn numbers_are_short() {
        assert_eq!([0.0, 0.5, 5.0, 123.4].map(number), ["0", "0.5", "5", "123"]);
    }
}
