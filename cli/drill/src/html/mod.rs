//! The report as one HTML page that loads nothing from elsewhere. Every kind of drill has the same skeleton: the verdict, the
//! rounds, and what repeats the drill. Pure.

mod built_in;
mod timeline;

use crate::cases;
use crate::plan::DrillPlan;
use crate::report::compare::{self, FigureRatio};
use crate::report::figures::{CaseCost, KeyFigure};
use crate::report::{DrillReport, DrillRound, DrillVerdict, RoundMeasurement, criteria};
use crate::svg::{self, escape, table};
use crate::verdict::SinkVerdict;
use holdfast_fixtures::Cells;
use std::collections::BTreeSet;
use std::fmt::Write;

const STYLE: &str = ".verdict{font-size:1.4em}.bad{color:#b00020;font-weight:bold}.good{color:#00704f;font-weight:bold}\
     .rows{display:block;max-height:24em;overflow:auto}.rows td{white-space:pre}";
/// The page shows this many missing rows of a sink, and as many unexpected ones.
const ROWS_MAX: usize = 200;

#[must_use]
pub fn page(report: &DrillReport) -> String {
    let title = format!("Holdfast drill: {}", report.subject);
    let mut html = format!("<h1>{}</h1>", escape(&title));
    write_verdict(&mut html, report);
    if report.is_comparison() {
        write_ratios(&mut html, report);
    }
    for (index, round) in report.rounds.iter().enumerate() {
        if report.is_comparison() {
            let name = escape(&report.round_name(index));
            let _ = write!(
                html,
                "<details><summary>{name}: {}</summary>",
                round.verdict().describe()
            );
            write_round(&mut html, round);
            html.push_str("</details>");
        } else {
            write_round(&mut html, round);
        }
    }
    write_setup(&mut html, report);
    svg::page(&title, STYLE, &html)
}

fn write_verdict(html: &mut String, report: &DrillReport) {
    let failures = criteria::failures(report);
    let _ = write!(
        html,
        "<p class=\"verdict\"><span class=\"{}\">{}</span>: {}</p>",
        if failures.is_empty() { "good" } else { "bad" },
        criteria::status(&failures),
        escape(&report.headline())
    );
    let figures = KeyFigure::ALL.map(|figure| {
        let measured = figure.display(figure.of_report(report));
        [
            figure.label().to_owned(),
            measured,
            figure.display(report.criteria.limit(figure)),
        ]
    });
    table(html, "figures", &["FIGURE", "MEASURED", "THRESHOLD"], figures);
    for failure in &failures {
        let _ = write!(html, "<p class=\"bad\">{}</p>", escape(&failure.to_string()));
    }
    if report.verdict() == DrillVerdict::NotCompared {
        html.push_str(
            "<p>The job wrote to its real sinks, so this drill does not show whether rows were lost or duplicated. \
             A drill with <code>--job</code> compares them.</p>",
        );
    }
}

fn write_ratios(html: &mut String, report: &DrillReport) {
    let _ = write!(
        html,
        "<h2>Comparison</h2><p>{} and {} met the same faults in turns. A, B and B/A are medians over the rounds. \
         The spread is the lowest and the highest ratio of a round.</p>",
        escape(&report.side_name(0)),
        escape(&report.side_name(1))
    );
    match &compare::ratios(report)[..] {
        [] => html.push_str("<p>Too few rounds are complete for a ratio.</p>"),
        ratios => table(
            html,
            "figures",
            &FigureRatio::HEADERS,
            ratios.iter().map(FigureRatio::cells),
        ),
    }
}

fn write_round(html: &mut String, round: &DrillRound) {
    if !round.sinks().is_empty() {
        html.push_str("<h2>Sinks</h2>");
    }
    for sink in round.sinks() {
        write_sink(html, sink);
    }
    html.push_str("<h2>Cases</h2>");
    table(
        html,
        "figures",
        &CaseCost::HEADERS,
        CaseCost::group(round.costs()).iter().map(CaseCost::cells),
    );
    match &round.measured {
        RoundMeasurement::BuiltInJob { cases, timing } => built_in::write_cases(html, cases, *timing),
        RoundMeasurement::OwnJob { timeline, .. } | RoundMeasurement::RealCluster { timeline } => {
            timeline::write_section(html, timeline);
        }
    }
}

fn write_sink(html: &mut String, sink: &SinkVerdict) {
    let reason = sink
        .reason
        .as_ref()
        .map(|reason| format!(" Difference: {reason}."));
    let _ = write!(
        html,
        "<h3>{}: {}</h3><p>Rows: {}. Guarantee: {}.{}</p>",
        escape(&sink.table),
        sink.verdict.name(),
        sink.rows,
        escape(sink.guarantee),
        escape(&reason.unwrap_or_default())
    );
    if sink.difference.is_empty() {
        return;
    }
    let mut headers = vec![""];
    headers.extend(sink.columns.iter().map(String::as_str));
    let sides = [
        ("missing", &sink.difference.missing),
        ("unexpected", &sink.difference.unexpected),
    ];
    let line = |side: &str, row: &Cells| {
        let cells = row
            .iter()
            .map(|cell| cell.clone().unwrap_or_else(|| "NULL".to_owned()));
        [side.to_owned()].into_iter().chain(cells).collect::<Vec<_>>()
    };
    let rows = sides
        .iter()
        .flat_map(|(side, rows)| rows.iter().take(ROWS_MAX).map(move |row| line(side, row)));
    table(html, "rows", &headers, rows);
    let hidden: usize = sides
        .iter()
        .map(|(_, rows)| rows.len().saturating_sub(ROWS_MAX))
        .sum();
    if hidden > 0 {
        let _ = write!(
            html,
            "<p>And {hidden} more; <code>--details</code> writes all rows.</p>"
        );
    }
}

fn write_setup(html: &mut String, report: &DrillReport) {
    let seed = report.plan.as_ref().map(|plan| format!(" Seed: {}.", plan.seed));
    let _ = write!(
        html,
        "<h2>Version and settings</h2><p>Holdfast {}.{}</p><pre>{}</pre>",
        escape(&report.version),
        seed.unwrap_or_default(),
        escape(&report.command)
    );
    let sides = &report.settings;
    let keys: BTreeSet<&str> = sides
        .iter()
        .flat_map(|side| side.values.iter())
        .map(|(key, _)| key)
        .collect();
    let mut headers = vec!["SETTING"];
    headers.extend(sides.iter().map(|side| {
        if side.name.is_empty() {
            "VALUE"
        } else {
            side.name.as_str()
        }
    }));
    let rows = keys.iter().map(|key| {
        let values = sides.iter().map(|side| {
            let shown = side.values.shown().find(|(other, _)| other == key);
            shown.map_or_else(|| "default".to_owned(), |(_, value)| value)
        });
        [(*key).to_owned()].into_iter().chain(values).collect::<Vec<_>>()
    });
    match keys.is_empty() {
        true => html.push_str("<p>All of the cluster's settings have their defaults.</p>"),
        false => table(html, "settings", &headers, rows),
    }
    if let Some(plan) = &report.plan {
        write_plan(html, plan);
    }
}

fn write_plan(html: &mut String, plan: &DrillPlan) {
    html.push_str("<h2>Plan</h2>");
    let rows = plan.faults.iter().enumerate().map(|(index, fault)| {
        [
            (index + 1).to_string(),
            cases::name(fault.case).to_owned(),
            format!("{} ms", fault.pause_before_ms),
            format!("{} ms", fault.duration_ms),
        ]
    });
    table(html, "plan", &["FAULT", "CASE", "PAUSE BEFORE", "DURATION"], rows);
    let _ = write!(
        html,
        "<details><summary>The plan as a file for <code>--replay</code></summary><pre>{}</pre></details>",
        escape(&plan.to_json())
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture;
    use crate::verdict::RowVerdict;

    fn real_cluster() -> DrillReport {
        fixture::report(RoundMeasurement::RealCluster {
            timeline: fixture::timeline(),
        })
    }

    #[test]
    fn every_page_stands_alone_and_has_the_version_and_the_settings_without_secrets() {
        for report in [
            fixture::built_in(),
            fixture::own_job(RowVerdict::Wrong),
            real_cluster(),
            fixture::comparison(),
        ] {
            let html = page(&report).replace("http://www.w3.org/2000/svg", "");
            for foreign in [
                "http:",
                "https:",
                "<script",
                "<link",
                "src=",
                "<b>",
                "<victim>",
                fixture::SECRET,
            ] {
                assert!(!html.contains(foreign), "{foreign}");
            }
            for own in [
                "Holdfast 9.9.9",
                "<td>heartbeat.timeout</td><td>5 s</td>",
                "longest commit gap",
                "<svg",
            ] {
                assert!(html.contains(own), "{own}");
            }
            assert_eq!(html.contains("Seed: 7."), report.plan.is_some());
        }
    }

    #[test]
    fn a_page_says_what_was_found() {
        let wrong = page(&fixture::own_job(RowVerdict::Wrong));
        assert!(wrong.contains("FAILED</span>: wrong; 3 of 3 faults hit the job"));
        assert!(wrong.contains("<td>missing</td><td>&lt;b&gt;</td><td>NULL</td>"));
        assert!(page(&real_cluster()).contains("PASSED</span>: rows were not compared"));
        let compared = page(&fixture::comparison());
        assert!(compared.contains("<td>3.00</td><td>2.00 to 4.00</td>"));
        assert!(compared.contains("round 2, B (b.yaml): exact"));
    }
}
