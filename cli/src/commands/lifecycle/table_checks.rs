//! Has a worker open a job's tables, in a dry run and after a start, and words its report.

use super::update::post;
use crate::error::CliError;
use crate::output::printable;
use futures::{StreamExt, TryStreamExt};
use holdfast_common::limits::FUNCTIONS_REQUEST_DEADLINE;
use holdfast_dataflow::table_check::{CheckedTable, FindingKind, TableCheckReport, TableFinding, TableRole};
use holdfast_rest::client::{RestClient, RestError, StatusCode};
use std::fmt::Write;

/// The jobs that are checked at once. Each check opens a connection for each of its tables.
const CONCURRENT_JOBS_MAX: usize = 8;

/// Checks the tables of one job. `query` holds its settings.
pub(super) async fn check(client: &RestClient, sql: &str, query: &str) -> Result<TableCheckReport, CliError> {
    let request = post(format!("/v1/sql/check{query}"), sql).long(FUNCTIONS_REQUEST_DEADLINE);
    match client.read(&request).await {
        Err(RestError::Rejected { status, .. }) if status == StatusCode::NOT_FOUND => Ok(TableCheckReport {
            unchecked: Some("the coordinators' version cannot check tables; upgrade the cluster".to_owned()),
            ..TableCheckReport::default()
        }),
        answer => Ok(answer?),
    }
}

/// The reports of several jobs, in the order of their scripts.
pub(super) async fn check_all(
    client: &RestClient,
    scripts: &[&str],
    query: &str,
) -> Result<Vec<TableCheckReport>, CliError> {
    let checks: Vec<_> = scripts.iter().map(|sql| check(client, sql, query)).collect();
    futures::stream::iter(checks)
        .buffered(CONCURRENT_JOBS_MAX)
        .try_collect()
        .await
}

/// Why the job would not start, if a table has an error.
pub(super) fn refusal(report: &TableCheckReport) -> Option<String> {
    let failed = report.tables.iter().filter(|table| {
        let mut findings = table.findings.iter();
        findings.any(|finding| finding.kind == FindingKind::Error)
    });
    let names: Vec<String> = failed.map(|table| format!("'{}'", table.table)).collect();
    match names[..] {
        [] => None,
        [ref name] => Some(format!("table {name} has failed its check")),
        _ => Some(format!("tables {} have failed their checks", names.join(", "))),
    }
}

/// The errors of all tables, each with its table.
pub(super) fn errors(report: &TableCheckReport) -> Vec<String> {
    let mut errors = Vec::new();
    for table in &report.tables {
        let findings = table.findings.iter();
        let failed = findings.filter(|finding| finding.kind == FindingKind::Error);
        errors.extend(failed.map(|finding| format!("table '{}': {}", table.table, message(table, finding))));
    }
    errors
}

/// A finding in one line, without the name of its table.
fn message(table: &CheckedTable, finding: &TableFinding) -> String {
    let message = finding
        .message
        .strip_prefix(&format!("table '{}': ", table.table));
    printable(&message.unwrap_or(&finding.message).replace('\n', " "))
}

/// A line for each table, and for each of its findings.
pub(super) fn text(report: &TableCheckReport) -> String {
    if let Some(reason) = &report.unchecked {
        return format!("  warning: no table is checked: {}\n", printable(reason));
    }
    let mut text = String::new();
    for table in &report.tables {
        let role = match table.role {
            TableRole::Source => "source",
            TableRole::Sink => "sink",
        };
        let subject = printable(&format!("{role} {} ({})", table.table, table.connector));
        if table.findings.is_empty() {
            let _ = writeln!(text, "  ok         {subject}");
        }
        for finding in &table.findings {
            let kind = match finding.kind {
                FindingKind::Error => "error",
                FindingKind::Warning => "warning",
                FindingKind::Unchecked => "unchecked",
            };
            let _ = writeln!(text, "  {kind:<9}  {subject}: {}", message(table, finding));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_refuses_the_job() {
        let table = |name: &str, findings| CheckedTable {
            table: name.to_owned(),
            connector: "kafka".to_owned(),
            role: TableRole::Sink,
            findings,
        };
        let mut report = TableCheckReport {
            tables: vec![table("a", vec![]), table("b", vec![TableFinding::warning("new")])],
            ..TableCheckReport::default()
        };
        assert_eq!(refusal(&report), None);
        report
            .tables
            .push(table("c", vec![TableFinding::error("table 'c': gone")]));
        assert_eq!(
            refusal(&report).as_deref(),
            Some("table 'c' has failed its check")
        );
        assert_eq!(errors(&report), ["table 'c': gone"]);
        assert_eq!(
            text(&report),
            "  ok         sink a (kafka)\n  warning    sink b (kafka): new\n  error      sink c (kafka): gone\n"
        );
    }
}
