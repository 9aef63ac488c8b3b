//! Opens the tables of a job without writing anything, when the leader asks for it.

use crate::services::WorkerServices;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::{JobGraph, TableSpec, VALUES_TABLE};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::table_check::{
    CHECK_DEADLINE, CheckedTable, TableCheckReport, TableFinding, TableRole,
};
use holdfast_proto::control::{CheckTables, TablesChecked};
use holdfast_runtime::ThreadQuota;
use std::sync::{Arc, LazyLock};

/// The checks that run at once. One that has timed out keeps its thread, so a hung mount must not take those of running jobs.
static CHECK_THREADS: LazyLock<ThreadQuota> = LazyLock::new(|| ThreadQuota::new(64));

/// The findings that are reported of one table. A table with another table's columns would otherwise list them all.
const FINDINGS_MAX: usize = 20;

pub(super) async fn check(services: &WorkerServices, command: CheckTables) -> TablesChecked {
    let worker = &services.identity.resource_id;
    let mut report = TableCheckReport {
        worker: Some(worker.clone()),
        ..TableCheckReport::default()
    };
    match services.planner.plan_job(&command.sql, &command.config).await {
        Ok(planned) => report.tables = check_all(&services.registry, &planned.graph).await,
        Err(error) => report.unchecked = Some(format!("worker '{worker}' cannot plan the script: {error}")),
    }
    TablesChecked {
        id: command.id,
        report: serde_json::to_vec(&report).unwrap_or_default().into(),
    }
}

/// Each table that the job opens. A table that several operators use with the same options and columns is listed once.
fn tables_of(graph: &JobGraph) -> Vec<(TableRole, TableSpec)> {
    let nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let sources = nodes.filter_map(|node| match &node.spec {
        OperatorSpec::Source(source) => Some((TableRole::Source, &source.table)),
        OperatorSpec::LookupJoin(join) => Some((TableRole::Source, &join.table)),
        _ => None,
    });
    let sinks = graph.sinks().map(|(_, table)| (TableRole::Sink, table));
    let mut tables: Vec<(TableRole, TableSpec)> = Vec::new();
    for (role, table) in sources
        .chain(sinks)
        .filter(|(_, table)| table.name != VALUES_TABLE)
    {
        let is_listed = tables.iter().any(|(other_role, other)| {
            (*other_role, &other.name, &other.options, &other.schema)
                == (role, &table.name, &table.options, &table.schema)
        });
        if !is_listed {
            tables.push((role, table.clone()));
        }
    }
    tables
}

async fn check_all(registry: &Arc<dyn ConnectorRegistry>, graph: &JobGraph) -> Vec<CheckedTable> {
    let tables = tables_of(graph).into_iter();
    futures::future::join_all(tables.map(|(role, table)| check_one(Arc::clone(registry), role, table))).await
}

async fn check_one(registry: Arc<dyn ConnectorRegistry>, role: TableRole, table: TableSpec) -> CheckedTable {
    let name = table.name.clone();
    let connector = table.connector.clone();
    let checking = CHECK_THREADS.blocking(move || match role {
        TableRole::Source => registry.source(&table)?.check(),
        TableRole::Sink => registry.sink(&table)?.check(),
    });
    let mut findings = match tokio::time::timeout(CHECK_DEADLINE, checking).await {
        Ok(Ok(Ok(findings))) => findings,
        Ok(Ok(Err(error))) => vec![TableFinding::error(error.message)],
        Ok(Err(panic)) => vec![TableFinding::error(format!("the check has failed: {panic}"))],
        Err(_) => vec![TableFinding::error(format!(
            "opening it timed out after {} s; check that its server or storage is reachable from the workers",
            CHECK_DEADLINE.as_secs()
        ))],
    };
    findings.sort_by_key(|finding| finding.kind);
    findings.dedup();
    if let Some(first_omitted) = findings.get(FINDINGS_MAX) {
        let omitted = TableFinding {
            kind: first_omitted.kind,
            message: format!("and {} more", findings.len() - FINDINGS_MAX),
        };
        findings.splice(FINDINGS_MAX.., [omitted]);
    }
    CheckedTable {
        table: name,
        connector,
        role,
        findings,
    }
}
