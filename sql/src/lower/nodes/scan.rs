//! Reading a table: the source, and the operators that give its retractions the values of the original rows.

use super::Lower;
use crate::catalog::{CatalogTable, scanned_table};
use crate::error::{PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches, Upstream, column};
use crate::lower::dag::{DagNode, Exchange};
use crate::lower::input::concat_fields;
use crate::lower::pushdown::ScannedSource;
use crate::lower::reads::unread;
use crate::lower::retractions::OperatorLineage;
use crate::lower::rewrite::time_zone;
use crate::lower::sink::SinkPath;
use crate::lower::time_precision;
use crate::physical::Compiler;
use crate::plan::UdfCallSite;
use datafusion_common::DFSchema;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, TableScan};
use holdfast_dataflow::connector::{Changelog, Source};
use holdfast_dataflow::operator::{
    CalcSpec, NormalizeSpec, OperatorSpec, RecallSpec, SourceSpec, WatermarkSpec,
};
use holdfast_dataflow::watermark_alignment::WatermarkAlignment;
use holdfast_functions::nondeterministic::NonDeterministic;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Lower for TableScan {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        Ok(vec![lowering.scan(self, pos)?])
    }
}

impl Lowering<'_> {
    /// The connector's view of a table that is read.
    pub(super) fn connector_of(&self, table: &CatalogTable) -> Result<Arc<dyn Source>> {
        self.registry
            .source(&table.spec)
            .map_err(|error| table.invalid_source(error))
    }

    fn scan(&mut self, scan: &TableScan, pos: Pos) -> Result<Branch> {
        let table = scanned_table(&scan.source)
            .ok_or_else(|| PlanError::new(pos, format!("{} is not a table", scan.table_name)))?;
        let source = self.connector_of(table)?;
        let mut upstream = Upstream {
            inputs: vec![self.source(table, &source)?],
            schema: Arc::clone(&table.schema),
            window: None,
        };
        let read = scan
            .projection
            .clone()
            .unwrap_or_else(|| (0..table.schema.fields().len()).collect());
        let key = table.key();
        let ttl_ms = self.exec_options.ttl_ms(None);
        let normalizes = match source.properties().changelog {
            _ if self.path == SinkPath::Versions => false,
            Changelog::Append => false,
            Changelog::Upsert => true,
            Changelog::Retract if self.exec_options.has_duplicate_changes => true,
            Changelog::Retract => {
                let is_needed = !matches!(self.path, SinkPath::ByKey | SinkPath::ByValue);
                let normalizes = is_needed && self.rules.normalized_sources && !key.is_empty();
                self.has_added_normalize |= normalizes;
                normalizes
            }
        };
        if normalizes && key.is_empty() {
            let text = format!(
                "the table '{}' needs a PRIMARY KEY to normalize its upserts or duplicate change events \
                 ('table.exec.source.cdc-events-duplicate')",
                table.name
            );
            return Err(PlanError::new(table.declared, text));
        }
        let differs_on_retraction = |column: &usize| differs_on_retraction(table, *column);
        let recalls = source.properties().changelog == Changelog::Retract
            && !matches!(self.path, SinkPath::ByKey | SinkPath::Versions)
            && read.iter().any(differs_on_retraction);
        if normalizes || recalls {
            // Only what is read is kept.
            let kept: Vec<usize> = read
                .iter()
                .chain(&key)
                .copied()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect();
            let is_key = |column: &usize| {
                if key.is_empty() {
                    !differs_on_retraction(column)
                } else {
                    key.contains(column)
                }
            };
            let keys: Vec<usize> = (0..kept.len()).filter(|index| is_key(&kept[*index])).collect();
            let columns = kept.iter().map(|index| column(&table.schema, *index)).collect();
            let schema = concat_fields(kept.iter().map(|index| &table.schema.fields()[*index]));
            upstream = self.flush_as(
                vec![Branch {
                    columns,
                    ..upstream.all()
                }],
                &schema,
                pos,
            )?;
            let spec = match normalizes {
                true => OperatorSpec::Normalize(NormalizeSpec {
                    keys: keys.clone(),
                    ttl_ms,
                }),
                false => OperatorSpec::Recall(RecallSpec {
                    keys: keys.clone(),
                    ttl_ms,
                }),
            };
            self.dag.add_line(table.declared.line);
            upstream = self.by_key(spec, upstream, &keys);
            let is_added = source.properties().changelog == Changelog::Retract
                && !self.exec_options.has_duplicate_changes;
            let lineage = match (self.path, ttl_ms) {
                (SinkPath::ThroughState | SinkPath::OtherKey, Some(_)) => {
                    Some(OperatorLineage::ExpiringNormalize)
                }
                (SinkPath::OtherKey, None) => Some(OperatorLineage::NormalizeForOtherKey),
                _ => None,
            };
            if let Some(lineage) = lineage.filter(|_| normalizes && is_added) {
                self.dag.set_lineage(upstream.inputs[0], lineage);
            }
        }
        let columns = read
            .into_iter()
            .map(|index| column(&table.schema, index))
            .collect();
        Ok(Branch {
            upstream,
            columns,
            filters: Vec::new(),
        })
    }

    fn alignment(table: &CatalogTable) -> Result<Option<WatermarkAlignment>> {
        if table.watermark.is_none() {
            return Ok(None);
        }
        WatermarkAlignment::of(&table.spec).map_err(|error| table.invalid_source(error))
    }

    fn source(&mut self, table: &CatalogTable, source: &Arc<dyn Source>) -> Result<usize> {
        let pos = table.with_pos;
        let columns = time_precision::source_columns(table, pos)?;
        let local = |expr| time_zone::expr(expr, self.zone, pos);
        let computed = match &columns {
            Some(exprs) => Some(CalcSpec {
                filter: None,
                projection: Some(
                    Compiler::new(&table.physical)
                        .all(&exprs.iter().map(local).collect::<Result<Vec<_>>>()?, pos)?,
                ),
                schema: Arc::clone(&table.schema),
            }),
            None => None,
        };
        let alignment = Self::alignment(table)?;
        let watermark = match &table.watermark {
            Some((column, expr)) => Some(WatermarkSpec {
                column: *column,
                expression: Compiler::new(&table.schema).compile(&local(expr)?, pos)?,
                alignment,
            }),
            None => None,
        };
        let mut spec = table.spec.clone();
        spec.snapshots = source.properties().snapshots;
        if let Some(read) = self.read.get(&table.name) {
            spec.unread = unread(table, read);
        }
        let node = DagNode {
            spec: OperatorSpec::Source(SourceSpec {
                table: spec,
                computed,
                watermark,
                bounded: source.properties().is_bounded,
                commits_offsets: source.properties().commits_offsets,
                changes: source.properties().changelog != Changelog::Append,
            }),
            schema: Arc::clone(&table.schema),
            inputs: Vec::new(),
            exchange: Exchange::Forward,
        };
        // Computed columns may be random, and a rejected record would be written twice.
        let is_repeatable =
            source.can_read_twice() && table.computed.is_none() && table.spec.dead_letter.is_none();
        let lines = [table.declared.line].into();
        let id = match is_repeatable {
            true => self.dag.add_beside(node, lines, &self.unshared_sources),
            false => self.dag.add_from(node, lines),
        };
        let physical = (0..table.physical.fields().len()).map(|index| column(&table.physical, index));
        let scanned = ScannedSource {
            columns: match &columns {
                Some(exprs) => exprs.iter().map(local).collect::<Result<_>>()?,
                None => physical.collect(),
            },
            connector: Arc::clone(source),
        };
        self.sources.insert(id, scanned);
        let key = table.key();
        let changelog = source.properties().changelog;
        self.dag
            .set_lineage(id, OperatorLineage::Source { key, changelog });
        self.dag
            .set_update_cause(id, format!("the table '{}'", table.name));
        Ok(id)
    }
}

/// Whether a column has another value in a retraction than in the original row: it is non-deterministic or message metadata.
fn differs_on_retraction(table: &CatalogTable, index: usize) -> bool {
    let is_metadata = |name: &str| {
        let mut metadata = table.spec.metadata.keys();
        metadata.any(|at| table.physical.field(*at).name() == name)
    };
    let passes = |part: &Expr| {
        Ok(NonDeterministic::of(part).is_some()
            || UdfCallSite::of(part).is_some()
            || part.try_as_col().is_some_and(|column| is_metadata(&column.name)))
    };
    match &table.computed {
        Some(exprs) => exprs[index].exists(passes).unwrap_or(true),
        None => table.spec.metadata.contains_key(&index),
    }
}
