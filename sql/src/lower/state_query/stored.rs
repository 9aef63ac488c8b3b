//! What the operators of a job store, as relations that a view can be matched with. The positions of the columns are those of
//! the worker's state inspectors.

use super::lineage::RowLineage;
use super::terms::{TermId, TermTable};
use crate::catalog::{CatalogTable, ScanSource};
use crate::error::{DataFusionResult, Pos};
use crate::lower::branch::distinct_names;
use crate::lower::dag::Dag;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::join::{JoinInfo, LogicalJoin};
use crate::plan::nodes::rank::LogicalRank;
use crate::plan::nodes::temporal_join::LogicalTemporalJoin;
use crate::plan::{self, WindowBound, pushdown};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use datafusion_common::TableReference;
use datafusion_expr::{Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, lit};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::operator::{
    JoinSpec, OperatorSpec, RankEmit, RankSpec, WindowAggregateSpec, WindowKind,
};
use holdfast_dataflow::state_query::{
    COLUMNS_OPTION, JOB_OPTION, KEY_COLUMNS_OPTION, SAVEPOINT_CONNECTOR, UID_OPTION,
};
use std::collections::BTreeMap;
use std::sync::Arc;

const UNEXPIRED: &str = "only the rows whose state TTL has not expired";
const WAITING: &str = "only the rows that wait for the watermark";
const OPEN_WINDOWS: &str = "only the open windows, with their aggregates so far";
const WITHIN_TIME_BOUND: &str = "only the rows that the join's time bound can still match";
const CURRENT_VERSIONS: &str = "each version of a row that the temporal join can still need";
const BEFORE_INPUT_END: &str = "only the rows that came before the end of the join's other input, unless \
                                'table.exec.state.keep-after-end' is set";
pub(super) const NOT_YET_EMITTED: &str = "only the rows that the batch job has read and not yet emitted";
pub(super) const INHERITED: &str = "the rows and values that an update or a restore has carried over, which may not cover all \
                                    input of the current script";

/// The values of the first column of a join's state.
const SIDES: [&str; 2] = ["left", "right"];

/// Rows that one operator stores. A join has two such relations.
pub(super) struct StoredRelation {
    /// The operator's uid in the plan.
    pub uid: String,
    /// It has one column for each of [`Self::columns`].
    pub rows: RowLineage,
    pub columns: Vec<StoredField>,
    /// The indexes of the columns that are the operator's key; empty unless all of the key is among them.
    pub keys: Vec<usize>,
    /// The input of a join that the rows are from.
    pub side: Option<usize>,
    /// How the stored rows differ from [`Self::rows`].
    pub differences: Vec<String>,
}

pub(super) struct StoredField {
    /// Among the columns that the `savepoint` connector has for the operator.
    position: usize,
    field: FieldRef,
}

/// The first `count` columns of a schema, at the positions from `first` on.
fn leading_fields(schema: &Schema, count: usize, first: usize) -> Vec<StoredField> {
    let fields = schema.fields().iter().take(count).zip(first..);
    let stored = fields.map(|(field, position)| StoredField {
        position,
        field: Arc::clone(field),
    });
    stored.collect()
}

impl StoredRelation {
    /// Reads the rows. The plan's first columns are [`Self::columns`]. `name` is unique in the query, and `uid` is the
    /// operator's in the checkpoints of the job `job_id`.
    pub(super) fn scan(&self, name: &str, job_id: &str, uid: &str) -> DataFusionResult<LogicalPlan> {
        let side = self.side.map(|_| StoredField {
            position: 0,
            field: Arc::new(Field::new("side", DataType::Utf8, true)),
        });
        let columns = Vec::from_iter(self.columns.iter().chain(&side));
        let names = distinct_names(columns.iter().map(|column| column.field.name().clone()));
        let fields = columns.iter().zip(names);
        let fields = fields.map(|(column, name)| Field::new(name, column.field.data_type().clone(), true));
        let listed = |numbers: &[usize]| Vec::from_iter(numbers.iter().map(usize::to_string)).join(",");
        let positions = Vec::from_iter(columns.iter().map(|column| column.position));
        let options = [
            (JOB_OPTION, job_id.to_owned()),
            (UID_OPTION, uid.to_owned()),
            (COLUMNS_OPTION, listed(&positions)),
            (KEY_COLUMNS_OPTION, listed(&self.keys)),
        ];
        let spec = TableSpec {
            name: name.to_owned(),
            connector: SAVEPOINT_CONNECTOR.to_owned(),
            options: options.map(|(key, value)| (key.to_owned(), value)).into(),
            schema: Arc::new(Schema::new(Vec::from_iter(fields))),
            ..TableSpec::default()
        };
        let source = Arc::new(ScanSource(Arc::new(CatalogTable::plain(spec, Pos::default()))));
        let scan = LogicalPlanBuilder::scan(TableReference::bare(name), source, None)?.build()?;
        let side_column = plan::columns(&scan).pop().zip(self.side);
        let is_of_side = side_column.map(|(column, side)| column.eq(lit(SIDES[side])));
        pushdown::filter_above(scan, Vec::from_iter(is_of_side))
    }
}

/// One operator of a job's plan.
pub(super) struct PlannedOperator<'a> {
    pub dag: &'a Dag,
    pub id: usize,
    pub uid: &'a str,
    /// [`holdfast_dataflow::graph::JobGraph::closing_inputs`] of a join.
    pub closing_inputs: &'a [usize],
}

impl PlannedOperator<'_> {
    /// What it stores of `plan`, a node that it was lowered from. An operator that is not listed here has no relation.
    pub(super) fn relations(
        &self,
        plan: &LogicalPlan,
        terms: &mut TermTable,
    ) -> DataFusionResult<Vec<StoredRelation>> {
        let node = &self.dag.nodes[self.id];
        let mut relations = Vec::new();
        match (&node.spec, plan) {
            (OperatorSpec::Normalize(spec), LogicalPlan::TableScan(scan)) => {
                let names = node.schema.fields().iter().map(|field| field.name().as_str());
                let rows = RowLineage::of_table(scan, names, terms);
                relations.push(self.relation(rows, &node.schema, &spec.keys, spec.ttl_ms));
            }
            (OperatorSpec::GroupAggregate(spec), _)
                if plan::downcast::<LogicalGroupAggregate>(plan).is_some() =>
            {
                let keys = Vec::from_iter(0..spec.keys.len());
                relations.push(self.relation(RowLineage::of(plan, terms)?, &node.schema, &keys, spec.ttl_ms));
            }
            (OperatorSpec::WindowAggregate(spec), LogicalPlan::Aggregate(windows)) => {
                let rows = RowLineage::of(plan, terms)?;
                relations.extend(self.of_windows(spec, spec.pane_ms(), windows, &rows));
            }
            (OperatorSpec::FiringWindow(spec), LogicalPlan::Aggregate(windows)) => {
                let rows = RowLineage::of(plan, terms)?;
                relations.extend(self.of_windows(&spec.aggregate, None, windows, &rows));
            }
            (OperatorSpec::Rank(spec), _) => {
                if let Some(rank) = plan::downcast::<LogicalRank>(plan).filter(|rank| rank.last.is_some()) {
                    relations = self.of_rank(spec, rank, terms)?;
                }
            }
            (OperatorSpec::Join(spec), _) => {
                if let Some(join) = plan::downcast::<LogicalJoin>(plan) {
                    relations.push(self.of_join(spec, join, 0, terms)?);
                    relations.push(self.of_join(spec, join, 1, terms)?);
                }
            }
            (OperatorSpec::TemporalJoin(spec), _) => {
                let inputs = plan::downcast::<LogicalTemporalJoin>(plan).map(|node| &node.join.inputs);
                for (side, input) in inputs.into_iter().flatten().enumerate() {
                    let rows = RowLineage::of(input, terms)?;
                    let mut relation = self.of_side(rows, side, &spec.keys[side], spec.ttl_ms);
                    relation
                        .differences
                        .push([WAITING, CURRENT_VERSIONS][side].to_owned());
                    relations.push(relation);
                }
            }
            _ => {}
        }
        Ok(relations)
    }

    /// The schema of its first input, or of the right input of a join.
    fn input_schema(&self, side: usize) -> &SchemaRef {
        let inputs = &self.dag.nodes[self.id].inputs;
        &self.dag.nodes[inputs[side * (inputs.len() - 1)]].schema
    }

    /// Rows whose columns are the first ones of the state, and of `schema`. Computed keys come after them.
    fn relation(
        &self,
        rows: RowLineage,
        schema: &Schema,
        keys: &[usize],
        ttl_ms: Option<i64>,
    ) -> StoredRelation {
        let width = rows.columns.len();
        StoredRelation {
            uid: self.uid.to_owned(),
            columns: leading_fields(schema, width, 0),
            keys: match keys.iter().all(|key| *key < width) {
                true => keys.to_vec(),
                false => Vec::new(),
            },
            side: None,
            differences: Vec::from_iter(ttl_ms.map(|_| UNEXPIRED.to_owned())),
            rows,
        }
    }

    /// The state of a join has the side, then the columns of the left input, then those of the right one.
    fn of_side(&self, rows: RowLineage, side: usize, keys: &[usize], ttl_ms: Option<i64>) -> StoredRelation {
        let schema = self.input_schema(side);
        let first = 1 + side * self.input_schema(0).fields().len();
        StoredRelation {
            columns: leading_fields(schema, rows.columns.len(), first),
            side: Some(side),
            ..self.relation(rows, schema, keys, ttl_ms)
        }
    }

    fn of_join(
        &self,
        spec: &JoinSpec,
        join: &LogicalJoin,
        side: usize,
        terms: &mut TermTable,
    ) -> DataFusionResult<StoredRelation> {
        let mut rows = RowLineage::of(&join.inputs[side], terms)?;
        if !spec.keeps_null_keys(side) {
            rows.filters
                .extend(null_key_filters(join, side, &rows.columns, terms)?);
        }
        let mut relation = self.of_side(rows, side, &spec.sides[side].keys, spec.sides[side].ttl_ms);
        if spec.time.is_some() {
            relation.differences.push(WITHIN_TIME_BOUND.to_owned());
        }
        if self.closing_inputs.contains(&(1 - side)) {
            relation.differences.push(BEFORE_INPUT_END.to_owned());
        }
        Ok(relation)
    }

    /// The state has the input's columns, then the row number. Over a changelog it has all rows, and so its input too.
    fn of_rank(
        &self,
        spec: &RankSpec,
        rank: &LogicalRank,
        terms: &mut TermTable,
    ) -> DataFusionResult<Vec<StoredRelation>> {
        let schema = self.input_schema(0);
        let input = self.relation(
            RowLineage::of(&rank.input, terms)?,
            schema,
            &spec.keys,
            spec.ttl_ms,
        );
        let kept = LogicalRank {
            first: 1,
            last: rank.last.filter(|_| !spec.retracts),
            ..rank.clone()
        };
        let mut ranked = StoredRelation {
            uid: input.uid.clone(),
            rows: RowLineage::of_rank(&kept, terms)?,
            columns: leading_fields(schema, input.columns.len(), 0),
            keys: input.keys.clone(),
            side: None,
            differences: input.differences.clone(),
        };
        ranked.columns.push(StoredField {
            position: schema.fields().len(),
            field: Arc::new(Field::new("row_number", DataType::Int64, true)),
        });
        if spec.emit != RankEmit::Changes {
            ranked.differences.push(WAITING.to_owned());
        }
        Ok(match spec.retracts {
            true => vec![ranked, input],
            false => vec![ranked],
        })
    }

    /// The state has the keys, the start, the end and the aggregates. `None` if the operator groups rows that carry their
    /// windows by other bounds than theirs.
    fn of_windows(
        &self,
        spec: &WindowAggregateSpec,
        pane_ms: Option<i64>,
        windows: &Aggregate,
        rows: &RowLineage,
    ) -> Option<StoredRelation> {
        let attributes = plan::time_attributes(&windows.input);
        if attributes.window.as_ref()?.windows.kind() != spec.kind {
            return None;
        }
        let (key_count, group_count) = (spec.keys.len(), windows.group_expr.len());
        let mut relation = StoredRelation {
            uid: self.uid.to_owned(),
            rows: RowLineage {
                columns: Vec::new(),
                ..rows.clone()
            },
            columns: Vec::new(),
            keys: Vec::new(),
            side: None,
            differences: vec![
                match pane_ms.filter(|_| !matches!(spec.kind, WindowKind::Tumble { .. })) {
                    Some(pane_ms) => {
                        format!("only the slices of {pane_ms} ms that its open windows consist of")
                    }
                    None => OPEN_WINDOWS.to_owned(),
                },
            ],
        };
        for (index, field) in windows.schema.fields().iter().enumerate() {
            let position = match windows.group_expr.get(index) {
                None => key_count + 2 + index - group_count,
                Some(key) => {
                    let column = windows
                        .input
                        .schema()
                        .maybe_index_of_column(plan::plain_column(key)?)?;
                    match attributes.bound(column) {
                        Some(WindowBound::Start) => key_count,
                        Some(WindowBound::End) => key_count + 1,
                        Some(WindowBound::Time) => continue,
                        None => {
                            relation.keys.push(relation.columns.len());
                            relation.keys.len() - 1
                        }
                    }
                }
            };
            relation.rows.columns.push(rows.columns[index]);
            relation.columns.push(StoredField {
                position,
                field: Arc::clone(field),
            });
        }
        (relation.keys.len() == key_count).then_some(relation)
    }
}

/// `key IS NOT NULL` for each key of one input that can be NULL, and then equals nothing. `columns` are the input's.
pub(super) fn null_key_filters(
    join: &LogicalJoin,
    side: usize,
    columns: &[TermId],
    terms: &mut TermTable,
) -> DataFusionResult<BTreeMap<TermId, Expr>> {
    let schema = join.inputs[side].schema();
    let attributes = join.inputs.each_ref().map(plan::time_attributes);
    let mut conditions = Vec::new();
    for key in JoinInfo::of(join, &attributes).keys {
        if !key.nulls_equal && plan::may_be_null(&key.values[side], schema.as_ref())? {
            conditions.push(key.values[side].clone().is_not_null());
        }
    }
    let ids = terms.of_exprs(&conditions, schema, columns)?;
    Ok(ids.into_iter().zip(conditions).collect())
}
