//! A drill's report for the terminal: the verdict and three figures, then the sinks, then the cases. Pure.

use crate::output::{TerminalTable, bytes, counted, printable, shortened};
use holdfast_drill::format::ms;
use holdfast_drill::report::compare::{self, FigureRatio};
use holdfast_drill::report::figures::{CaseCost, FaultCost, KeyFigure};
use holdfast_drill::report::{DrillReport, DrillRound, criteria};
use holdfast_drill::result::CaseResult;
use holdfast_drill::stats;
use holdfast_drill::verdict::{RowVerdict, SinkVerdict};
use holdfast_fixtures::Cells;
use std::fmt::Write;

/// The terminal shows this many missing rows of a sink, and as many unexpected ones.
const ROWS_MAX: usize = 5;
const CELL_CHARS_MAX: usize = 60;

#[must_use]
pub fn report(report: &DrillReport, colours: bool) -> String {
    let mut text = verdict(report, colours);
    match &report.rounds[..] {
        [only] if !report.is_comparison() => {
            text += &sinks(only);
            text += &cases(only.costs());
            text.extend(only.built_in_cases().iter().map(built_in_case));
        }
        _ => text += &comparison(report),
    }
    let seed = report.plan.as_ref().map(|plan| format!(", seed {}", plan.seed));
    let _ = writeln!(
        text,
        "\nHoldfast {}{}",
        printable(&report.version),
        seed.unwrap_or_default()
    );
    text
}

fn verdict(report: &DrillReport, colours: bool) -> String {
    let failures = criteria::failures(report);
    let status = criteria::status(&failures);
    let mut text = match colours {
        true => format!(
            "\x1b[1;{}m{status}\x1b[0m",
            if failures.is_empty() { 32 } else { 31 }
        ),
        false => status.to_owned(),
    };
    let _ = writeln!(text, ": {}", report.headline());
    for figure in KeyFigure::ALL {
        let value = figure.of_report(report);
        let _ = write!(text, "  {:<18} {:>9}", figure.label(), figure.display(value));
        if let Some(limit) = report.criteria.limit(figure) {
            let relation = if value.is_some_and(|value| value > limit) {
                "EXCEEDS"
            } else {
                "limit"
            };
            let _ = write!(text, "  {relation} {}", figure.display(Some(limit)));
        }
        text.push('\n');
    }
    text
}

fn sinks(round: &DrillRound) -> String {
    round.sinks().iter().map(sink).collect()
}

fn sink(sink: &SinkVerdict) -> String {
    let mut text = format!(
        "\n{}: {}, {}\n  guarantee: {}\n",
        printable(&sink.table),
        sink.verdict.name(),
        counted(sink.rows as u64, "row"),
        sink.guarantee
    );
    if let Some(reason) = &sink.reason {
        let _ = writeln!(text, "  {}", printable(reason));
    }
    if sink.rows == 0 && sink.verdict == RowVerdict::Exact {
        text += "  this input writes no row here, so no fault could lose one\n";
    }
    // Duplicates that the guarantee allows are counted, and the report has them.
    if sink.verdict < RowVerdict::Unknown {
        return text;
    }
    let _ = writeln!(
        text,
        "  {:<10}  {}",
        "columns",
        printable(&sink.columns.join(", "))
    );
    for (side, rows) in [
        ("missing", &sink.difference.missing),
        ("unexpected", &sink.difference.unexpected),
    ] {
        for row in rows.iter().take(ROWS_MAX) {
            let _ = writeln!(text, "  {side:<10}  {}", cells(row));
        }
        if rows.len() > ROWS_MAX {
            let _ = writeln!(
                text,
                "  {side:<10}  and {} more; --details writes all",
                rows.len() - ROWS_MAX
            );
        }
    }
    text
}

fn cells(row: &Cells) -> String {
    let cell =
        |cell: &Option<String>| shortened(&printable(cell.as_deref().unwrap_or("NULL")), CELL_CHARS_MAX);
    row.iter().map(cell).collect::<Vec<_>>().join(", ")
}

fn cases(costs: Vec<FaultCost>) -> String {
    let mut table = TerminalTable::new(&CaseCost::HEADERS);
    let mut refusals = String::new();
    for case in CaseCost::group(costs) {
        table.row(case.cells());
        for reason in case.refusals() {
            let _ = writeln!(refusals, "{} was refused: {}", case.case, printable(reason));
        }
    }
    format!("\n{}{refusals}", table.render(false))
}

fn comparison(report: &DrillReport) -> String {
    let mut text = format!(
        "\n{} against {}, ",
        printable(&report.side_name(1)),
        printable(&report.side_name(0))
    );
    let ratios = compare::ratios(report);
    if ratios.is_empty() {
        text += "but too few rounds are complete for a ratio\n";
    } else {
        let mut table = TerminalTable::new(&FigureRatio::HEADERS);
        for ratio in &ratios {
            table.row(ratio.cells());
        }
        let _ = write!(text, "as medians of the rounds\n{}", table.render(false));
    }
    let mut table = TerminalTable::new(&["DRILL", "VERDICT", "COMMIT GAP", "RECOVERY", "RESTARTS"]);
    for (index, round) in report.rounds.iter().enumerate() {
        let costs = round.costs();
        let [gap, recovery, restarts] = KeyFigure::ALL.map(|figure| figure.display(figure.of_faults(&costs)));
        table.row([
            printable(&report.round_name(index)),
            round.verdict().name().to_owned(),
            gap,
            recovery,
            restarts,
        ]);
    }
    let _ = write!(text, "\n{}", table.render(false));
    let worst = |round: &DrillRound| round.sinks().iter().map(|sink| sink.verdict).max();
    let rounds = report
        .rounds
        .iter()
        .enumerate()
        .filter(|(_, round)| worst(round).is_some());
    if let Some((index, round)) = rounds.max_by_key(|(_, round)| worst(round)) {
        let _ = writeln!(
            text,
            "\nThe sinks in {}; no drill has a worse verdict:",
            printable(&report.round_name(index))
        );
        text += &sinks(round);
    }
    text
}

/// What clients and the output of the built-in job have noticed.
fn built_in_case(result: &CaseResult) -> String {
    let headers = ["ms", "p50", "max", "p99"];
    let p99_name = result.p99_name();
    let mut table = TerminalTable::new(&headers[..if p99_name.is_some() { 4 } else { 3 }]);
    for measure in result.metrics() {
        let samples = result.samples(measure);
        // A table drops the cells that have no header.
        table.row([
            measure.label.to_owned(),
            ms(stats::p50(&samples)),
            ms(stats::max(&samples)),
            ms(stats::p99(&samples).map(|(value, _)| value)),
        ]);
    }
    let mut text = format!(
        "\n{}: {}; {} failures, {} rows/s, election timing '{}'\n{}",
        result.case,
        result.about,
        result.failures.len(),
        result.load,
        result.profile,
        table.render(false)
    );
    if let Some(size) = result.state_bytes() {
        let _ = writeln!(
            text,
            "keyed state: {} in a checkpoint; only results of restored keys count as output",
            bytes(size)
        );
    }
    if let Some(name) = p99_name.filter(|name| name != "p99") {
        let _ = writeln!(
            text,
            "p99 is the {name}: only 299 failures bound a p99 with 95 % confidence"
        );
    }
    let _ = writeln!(
        text,
        "{}tasks restarted {}, records replayed {}, rows lost {}, rows duplicated {}",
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

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_drill::report::fixture;

    #[test]
    fn the_verdict_and_three_figures_come_before_the_sinks_and_the_cases() {
        let mut wrong = fixture::own_job(RowVerdict::Wrong);
        wrong.criteria.commit_gap_ms_max = Some(2000);
        wrong.criteria.restarts_max = Some(3);
        assert_eq!(
            report(&wrong, false),
            r"FAILED: wrong; 3 of 3 faults hit the job
  longest commit gap   2400 ms  EXCEEDS 2000 ms
  longest recovery     3100 ms
  restarts                   3  limit 3

totals: wrong, 40 rows
  guarantee: exactly-once
  1 row missing, 1 unexpected
  columns     key, total
  missing     <b>, NULL
  unexpected  \u{1b}[2J, NULL

CASE    FAULTS  HIT THE JOB  COMMIT GAP  RECOVERY  RESTARTS
leader       1            1     1200 ms   1900 ms         0
worker       2            2     2400 ms   3100 ms         3

Holdfast 9.9.9, seed 7
"
        );
    }

    #[test]
    fn the_built_in_job_has_a_p99_only_with_enough_failures() {
        let text = report(&fixture::built_in(), false);
        assert!(
            text.starts_with("PASSED: exact; 2 of 2 faults hit the job\n"),
            "{text}"
        );
        assert!(text.contains("rows lost 0, rows duplicated 0"), "{text}");
        assert!(!text.contains("p99") && !text.contains("bound"), "{text}");
        let write_gap = |text: &str| {
            let line = text.lines().find(|line| line.starts_with("write gap"));
            line.unwrap_or_default()
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(write_gap(&text), "write gap 210 222");
        let mut many = holdfast_drill::result::fixture::leader();
        many.failures = many.failures.iter().cycle().take(100).cloned().collect();
        assert_eq!(write_gap(&built_in_case(&many)), "write gap 210 222 222");
    }

    #[test]
    fn a_comparison_has_ratios_and_the_verdict_of_each_drill() {
        let text = report(&fixture::comparison(), false);
        assert!(text.contains("B (b.yaml) against A (a.yaml)"), "{text}");
        assert!(text.contains("3.00  2.00 to 4.00"), "{text}");
        assert_eq!(
            text.lines()
                .filter(|line| line.starts_with("round ") && line.contains("exact"))
                .count(),
            6
        );
    }
}
