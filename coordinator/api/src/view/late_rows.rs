//! A job's late rows: the watermark delay that would have kept them, and their warning.

use super::{ClusterSnapshot, tasks};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::late_rows::{
    LATE_ROWS_TABLE, NO_DELAY_SUFFICES, WatermarkedSource, reference_delay_ms,
};
use holdfast_machine::state::Job;
use holdfast_proto::control::TaskReport;
use holdfast_rest::model::{RowWarning, WatermarkDelay};
use std::collections::{BTreeMap, BTreeSet};

/// One for each table whose rows the job has dropped as late, unless no delay keeps them.
#[must_use]
pub fn watermark_delays(
    cluster_snapshot: ClusterSnapshot<'_>,
    job: &Job,
    graph: &JobGraph,
) -> Vec<WatermarkDelay> {
    let reports = tasks::reports(cluster_snapshot, job);
    delays_of(graph, &Vec::from_iter(reports.values().map(|task| &task.report)))
}

fn delays_of(graph: &JobGraph, reports: &[&TaskReport]) -> Vec<WatermarkDelay> {
    let mut of_vertices: BTreeMap<u32, u64> = BTreeMap::new();
    for report in reports.iter().filter(|report| report.required_delay_ms > 0) {
        let known_ms = of_vertices.entry(report.vertex).or_default();
        *known_ms = report.required_delay_ms.max(*known_ms);
    }
    let mut of_tables: BTreeMap<&str, WatermarkDelay> = BTreeMap::new();
    for vertex in &graph.vertices {
        let Some(required_ms) = of_vertices.get(&vertex.id.0) else {
            continue;
        };
        let sources = graph.sources_of_late_rows(vertex);
        let reference_ms = reference_delay_ms(&sources);
        for source in sources {
            let own = delay_of(source, *required_ms, reference_ms);
            let known = of_tables.entry(&source.table.name).or_insert_with(|| own.clone());
            known.required = known.required.max(own.required);
        }
    }
    let delays = of_tables.into_values();
    delays
        .filter(|delay| delay.required != NO_DELAY_SUFFICES)
        .collect()
}

/// All sources of a vertex need as much more as the one with the reference delay.
fn delay_of(source: WatermarkedSource<'_>, required_ms: u64, reference_ms: u64) -> WatermarkDelay {
    let current = source.delay_ms();
    WatermarkDelay {
        table: source.table.name.clone(),
        column: source.column().to_owned(),
        current,
        required: match required_ms {
            NO_DELAY_SUFFICES => NO_DELAY_SUFFICES,
            _ => required_ms.saturating_sub(reference_ms - current.unwrap_or(0)),
        },
    }
}

/// The warning of a job that has dropped so many rows.
pub(super) fn warning(graph: &JobGraph, count: u64, delays: &[WatermarkDelay]) -> RowWarning {
    let mut advice: Vec<String> = delays.iter().map(delay_advice).collect();
    let sinks = graph
        .vertices
        .iter()
        .filter_map(|vertex| graph.late_rows_sink(vertex));
    let tables: BTreeSet<&str> = sinks.map(|(_, table)| table.name.as_str()).collect();
    advice.push(match tables.is_empty() {
        true => format!("the table option '{LATE_ROWS_TABLE}' collects them"),
        false => format!("late rows go to table {}", Vec::from_iter(tables).join(", ")),
    });
    RowWarning {
        message: "late rows, left out since their window had closed".to_owned(),
        count,
        first_example: String::new(),
        advice: advice.join("; "),
    }
}

fn delay_advice(delay: &WatermarkDelay) -> String {
    let (table, required) = (&delay.table, interval(delay.required));
    let column = format!("`{}`", delay.column.replace('`', "``"));
    match delay.current {
        Some(current) if current >= delay.required => {
            format!("table {table} needed a watermark delay of {required}, and has that now")
        }
        Some(_) => {
            format!("table {table} would have kept them with WATERMARK FOR {column} AS {column} - {required}")
        }
        None => format!(
            "table {table} would have kept them with a further {required} subtracted from its watermark"
        ),
    }
}

/// An SQL literal that Flink accepts too.
fn interval(millis: u64) -> String {
    let fraction = match millis % 1000 {
        0 => String::new(),
        rest => format!(".{rest:03}"),
    };
    let seconds = millis / 1000;
    let days = seconds / 86_400;
    let clock = format!(
        "{:02}:{:02}:{:02}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60
    );
    match seconds {
        ..60 => format!("INTERVAL '{seconds}{fraction}' SECOND"),
        60..86_400 => format!("INTERVAL '{clock}{fraction}' HOUR TO SECOND"),
        _ => format!(
            "INTERVAL '{days} {clock}{fraction}' DAY({}) TO SECOND",
            days.ilog10() + 1
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_written_as_an_interval() {
        for (millis, literal) in [
            (7_001, "INTERVAL '7.001' SECOND"),
            (60_000, "INTERVAL '00:01:00' HOUR TO SECOND"),
            (79_200_050, "INTERVAL '22:00:00.050' HOUR TO SECOND"),
            (10_634_400_001, "INTERVAL '123 02:00:00.001' DAY(3) TO SECOND"),
        ] {
            assert_eq!(interval(millis), literal);
        }
    }

    #[test]
    fn the_advice_depends_on_the_current_delay() {
        let advice = |current| {
            delay_advice(&WatermarkDelay {
                table: "t".to_owned(),
                column: "time".to_owned(),
                current,
                required: 9_000,
            })
        };
        assert_eq!(
            [Some(5_000), Some(9_000), None].map(advice),
            [
                "table t would have kept them with WATERMARK FOR `time` AS `time` - INTERVAL '9' SECOND",
                "table t needed a watermark delay of INTERVAL '9' SECOND, and has that now",
                "table t would have kept them with a further INTERVAL '9' SECOND subtracted from its watermark",
            ]
        );
    }
}
