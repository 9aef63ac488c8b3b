//! The tables of the job whose state a session queries (ADR 0132).
//!
//! A session knows only their names and columns. Each is a view of a placeholder, which lowering replaces, so no statement can
//! write or change one.

use super::{Catalog, CatalogTable, Relation, ScanSource};
use crate::error::{self, PlanError, PlanErrorKind, Pos, Result, did_you_mean};
use crate::parse::name::QualifiedName;
use arrow::datatypes::{Field, Schema};
use datafusion_common::TableReference;
use datafusion_expr::LogicalPlanBuilder;
use holdfast_common::config::options::QUERIED_JOB;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::state_query::{QueryableState, QueryableTable, STATE_SUFFIX};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The connector of the placeholders. No registry has it.
pub(crate) const QUERIED_CONNECTOR: &str = "$state";

/// An error lists so many of the tables that can be queried.
const LISTED_TABLES_MAX: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct QueriedTables {
    /// The value of `state.query.job`.
    pub job: Option<String>,
    /// What the caller has found out about such values.
    pub known: BTreeMap<String, Arc<QueryableState>>,
}

impl QueriedTables {
    /// The queried job and its state; `None` if the session queries none.
    pub(crate) fn state(&self, pos: Pos) -> Result<Option<(&str, &QueryableState)>> {
        let Some(job) = &self.job else {
            return Ok(None);
        };
        let Some(state) = self.known.get(job) else {
            let text = format!(
                "cannot query the state of job '{job}' here: a query needs a running cluster, and the query and its views \
                 must all use one value of '{}'",
                QUERIED_JOB.info.key
            );
            return Err(PlanError::of_kind(
                PlanErrorKind::UnresolvedJob { job: job.clone() },
                pos,
                text,
            ));
        };
        Ok(Some((job.as_str(), state.as_ref())))
    }

    /// The tables of the queried job, as far as they are known.
    pub(crate) fn tables(&self) -> &[QueryableTable] {
        let state = self.job.as_ref().and_then(|job| self.known.get(job));
        state.map(|state| &state.tables[..]).unwrap_or_default()
    }

    /// What an error about an unknown table ends with; empty unless the session queries a job.
    pub(super) fn advice(&self) -> String {
        let Some(job) = &self.job else {
            return String::new();
        };
        let names = self.tables().iter().map(|table| table.name.as_str());
        let listed = Vec::from_iter(names.take(LISTED_TABLES_MAX)).join(", ");
        match self.tables().len() {
            0 => format!("; job '{job}' stores no rows that can be queried"),
            1..=LISTED_TABLES_MAX => format!("; the state of job '{job}' has {listed}"),
            _ => format!("; the state of job '{job}' has {listed}, and more that SHOW TABLES lists"),
        }
    }

    /// Why a column is unknown, if one of the tables has it in the job's script; else empty.
    pub(crate) fn omission_of(&self, column: &str) -> String {
        let omits = |table: &&QueryableTable| table.omitted_columns.iter().any(|name| name == column);
        let names = Vec::from_iter(
            self.tables()
                .iter()
                .filter(omits)
                .map(|table| table.name.as_str()),
        );
        match names.is_empty() {
            true => String::new(),
            false => format!(" (the job does not store this column of {})", names.join(", ")),
        }
    }
}

/// Whether a name as it is written can mean `listed`, which has the qualifiers that are not Flink's defaults.
fn may_mean(written: &str, listed: &str) -> bool {
    let full = match listed.matches('.').count() {
        0 => format!(".default_catalog.default_database.{listed}"),
        1 => format!(".default_catalog.{listed}"),
        _ => format!(".{listed}"),
    };
    full.ends_with(&format!(".{written}"))
}

impl Catalog {
    /// The table of the queried job that a name means; `None` if it means a relation of the session, or nothing.
    pub(super) fn queried_relation(&self, name: &QualifiedName) -> Result<Option<Relation>> {
        let Some((job, state)) = self.queried.state(name.pos)? else {
            return Ok(None);
        };
        let written = name.to_string();
        let refused = |text: String| Err(PlanError::new(name.pos, text));
        let tables = state.tables.iter().map(|table| &table.name);
        let mut meant = Vec::from_iter(
            tables
                .chain(state.unavailable.keys())
                .filter(|listed| may_mean(&written, listed)),
        );
        if meant.contains(&&written) {
            meant.retain(|listed| **listed == written);
        }
        let listed = match meant[..] {
            [] => return Ok(None),
            [listed] => listed,
            [first, second, ..] => {
                return refused(format!(
                    "'{name}' is ambiguous in job '{job}': write {first} or {second}"
                ));
            }
        };
        match (
            state.tables.iter().find(|table| table.name == *listed),
            self.declares(name),
        ) {
            (Some(table), false) => placeholder(table, job, name.pos).map(Some),
            (Some(_), true) => refused(format!(
                "both job '{job}' and this session have a table or view '{name}': give the session's another name"
            )),
            (None, true) => Ok(None),
            (None, false) => {
                let reason = state
                    .unavailable
                    .get(listed)
                    .map(String::as_str)
                    .unwrap_or_default();
                let has_stored_rows = state
                    .tables
                    .iter()
                    .any(|table| table.name == format!("{listed}{STATE_SUFFIX}"));
                let advice = if has_stored_rows {
                    String::new()
                } else {
                    self.queried.advice()
                };
                refused(format!("cannot query '{name}' of job '{job}': {reason}{advice}"))
            }
        }
    }

    /// What an error about an unknown table ends with in a session that queries a job.
    pub(super) fn queried_hint(&self, name: &str) -> String {
        let nearest = did_you_mean(
            name,
            self.queried.tables().iter().map(|table| table.name.as_str()),
        );
        match nearest.is_empty() {
            true => self.queried.advice(),
            false => nearest,
        }
    }

    /// The plans of all views that the script has, or has read from persistent catalogs, by their short names.
    pub(crate) fn views(&self) -> BTreeMap<String, Arc<datafusion_expr::LogicalPlan>> {
        let mut views = self.databases.persistent.read_views.borrow().clone();
        for (key, relation) in &self.relations {
            if let Relation::View { plan, .. } = relation {
                views.insert(key.name.short(), Arc::clone(plan));
            }
        }
        views
    }
}

fn placeholder(table: &QueryableTable, job: &str, pos: Pos) -> Result<Relation> {
    let mut fields = Vec::with_capacity(table.columns.len());
    for column in &table.columns {
        let ty = column.ty.data_type().map_err(|unknown| {
            let text = format!(
                "cannot query '{}': {unknown}; use a client of the cluster's version",
                table.name
            );
            PlanError::new(pos, text).caused_by(unknown)
        })?;
        fields.push(Field::new(&column.name, ty, true));
    }
    let spec = TableSpec {
        name: table.name.clone(),
        connector: QUERIED_CONNECTOR.to_owned(),
        schema: Arc::new(Schema::new(fields)),
        ..TableSpec::default()
    };
    let source = Arc::new(ScanSource(Arc::new(CatalogTable::plain(spec, pos))));
    let scan = LogicalPlanBuilder::scan(TableReference::bare(table.name.as_str()), source, None);
    Ok(Relation::View {
        plan: Arc::new(scan.and_then(LogicalPlanBuilder::build).map_err(error::at(pos))?),
        query_text: format!("/* the state of job '{job}' */").into(),
    })
}
