//! The time axis that all charts of a page share, with the faults as bands.

use crate::check::faults::Band;
use crate::history::{Kind, Nanos};
use holdfast_drill::svg::{self, ChartAxis};

const WIDTH: f64 = 1180.0;
/// The plot's edges. The lanes' names are left of it.
pub(super) const LEFT: f64 = 140.0;
pub(super) const RIGHT: f64 = WIDTH - 20.0;

/// From time to place.
pub(super) struct Axis {
    /// End of the history.
    pub(super) end: Nanos,
}

impl Axis {
    fn seconds(&self) -> ChartAxis {
        ChartAxis::linear(0.0, self.end as f64 / 1e9, LEFT, RIGHT - LEFT)
    }

    pub(super) fn x(&self, t: Nanos) -> f64 {
        self.seconds().x(t as f64 / 1e9)
    }

    pub(super) fn span(&self, from: Nanos, to: Nanos) -> (f64, f64) {
        (self.x(from), self.x(to))
    }

    /// Opens an SVG whose plot ends at `bottom`, with bands and a scale of seconds.
    pub(super) fn open(&self, title: &str, bottom: f64, bands: &[Band]) -> String {
        let mut out = svg::open(WIDTH, bottom + 20.0, title);
        for band in bands.iter().filter(|b| b.outcome != "skipped") {
            let tooltip = format!("{} {}", band.name, band.targets.join(" "));
            svg::bar(
                &mut out,
                self.span(band.start, band.end),
                (0.0, bottom),
                "class='band'",
                &tooltip,
            );
        }
        svg::labelled_grid(&mut out, &self.seconds(), (0.0, bottom), |tick| {
            svg::number(tick) + " s"
        });
        out
    }
}

/// A lane's name on the left.
pub(super) fn label(out: &mut String, y: f64, name: &str) {
    svg::label(out, (LEFT, y), &name.chars().take(20).collect::<String>());
}

/// The class of an outcome.
pub(super) fn class(kind: Kind) -> &'static str {
    match kind {
        Kind::Ok => "ok",
        Kind::Fail => "fail",
        _ => "info",
    }
}
