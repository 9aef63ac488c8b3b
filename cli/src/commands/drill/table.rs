//! A drill's results as a table for the terminal. Pure.

use crate::output::{TerminalTable, bytes};
use holdfast_drill::cases::{LowerBounds, bound_of};
use holdfast_drill::format::ms;
use holdfast_drill::result::{CaseResult, DrillMetric};
use holdfast_drill::stats;
use std::fmt::Write;

/// A case's table, with what it did and what it cost.
#[must_use]
pub fn case(result: &CaseResult, lower_bounds: &LowerBounds, colours: bool) -> String {
    let mut table = TerminalTable::new(&["ms", "p50", "max", "p99", "bound p50", "bound max"]);
    let mut note = None;
    for measure in result.metrics() {
        let samples = result.samples(measure);
        let p99 = stats::p99(&samples);
        if let Some((_, name)) = p99.as_ref().filter(|(_, name)| name != "p99") {
            note = Some(name.clone());
        }
        let bound = bound_of(lower_bounds, measure.key);
        table.row([
            label(measure),
            ms(stats::p50(&samples)),
            ms(stats::max(&samples)),
            ms(p99.map(|(value, _)| value)),
            ms(bound.map(|f| f.p50)),
            ms(bound.map(|f| f.max)),
        ]);
    }
    let mut text = format!(
        "{}: {}; {} failures, {} rows/s, election timing '{}'\n{}",
        result.case,
        result.about,
        result.failures.len(),
        result.load,
        result.profile,
        table.render(colours)
    );
    if let Some(size) = result.state_bytes() {
        let _ = writeln!(
            text,
            "keyed state: {} in a checkpoint; only results of restored keys count as output",
            bytes(size)
        );
    }
    if let Some(name) = note {
        let _ = writeln!(
            text,
            "p99 is the {name}: only 299 failures bound a p99 with 95 % confidence"
        );
    }
    let _ = writeln!(
        text,
        "{}tasks restarted {}, records replayed {}, rows lost {}, rows duplicated {}\n",
        result
            .elections()
            .map(|count| format!("elections {count}, "))
            .unwrap_or_default(),
        result.sum(|f| f.tasks_restarted),
        result.sum(|f| f.records_replayed),
        result.sum(|f| f.rows_lost),
        result.sum(|f| f.rows_doubled)
    );
    text
}

fn label(measure: &DrillMetric) -> String {
    measure.label.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_drill::cases::LowerBound;
    use holdfast_drill::result::fixture;

    #[test]
    fn the_table_aligns_and_leaves_out_what_was_not_measured() {
        let lower_bounds = LowerBounds {
            service: Some(LowerBound {
                p50: 189.5,
                max: 202.0,
            }),
            ..LowerBounds::default()
        };
        let text = case(&fixture::leader(), &lower_bounds, false);
        let line = |name: &str| {
            let line = text
                .lines()
                .find(|l| l.trim_start().starts_with(name))
                .unwrap_or_default();
            line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(
            line("write gap"),
            ["write", "gap", "210", "222", "-", "190", "202"]
        );
        assert_eq!(
            line("output gap"),
            ["output", "gap", "18.0", "18.0", "-", "-", "-"]
        );
        assert!(text.contains("rows lost 0, rows duplicated 0"), "{text}");
        assert!(
            text.starts_with("leader: kill -9 of the leading coordinator; 2 failures"),
            "{text}"
        );
    }
}
