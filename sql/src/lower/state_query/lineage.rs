//! Describes the rows of an optimized plan, so that a view can be compared with what an operator stores.
//!
//! The optimizer gives each use of a view other columns and further filters. So the description leaves the columns out of the
//! rows' identity, and lifts every filter that commutes with the nodes above it to the top.

use super::terms::{TermId, TermTable};
use crate::catalog::{FIRST_STORED_LINE, scanned_table};
use crate::error::DataFusionResult;
use crate::plan::nodes::function_call::LogicalFunctionCall;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::join::LogicalJoin;
use crate::plan::nodes::lookup_join::LogicalLookupJoin;
use crate::plan::nodes::match_recognize::LogicalMatch;
use crate::plan::nodes::non_deterministic::LogicalNonDeterministic;
use crate::plan::nodes::over::LogicalOver;
use crate::plan::nodes::rank::{LogicalRank, RankOrder};
use crate::plan::nodes::sort::LogicalSort;
use crate::plan::nodes::temporal_join::LogicalTemporalJoin;
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::nodes::window_tvf::LogicalWindowTvf;
use crate::plan::predicates::conjuncts;
use crate::plan::{self, ExtensionNode};
use datafusion_common::Column;
use datafusion_expr::{Expr, LogicalPlan, Operator, TableScan, Union, binary_expr, lit};
use holdfast_dataflow::operator::JoinKind;
use std::collections::{BTreeMap, HashMap};

/// The rows of an origin that pass some filters.
#[derive(Clone)]
pub(super) struct RowLineage {
    /// A table, or the result of a node such as a join.
    pub origin: TermId,
    /// Each with its condition as the plan has it, for messages.
    pub filters: BTreeMap<TermId, Expr>,
    pub columns: Vec<TermId>,
}

/// Which filters of its one input commute with a node.
enum LiftedFilters {
    All,
    None,
}

impl RowLineage {
    pub(super) fn of(plan: &LogicalPlan, terms: &mut TermTable) -> DataFusionResult<Self> {
        match plan {
            LogicalPlan::TableScan(scan) => {
                let names = plan.schema().fields().iter().map(|field| field.name().as_str());
                Ok(Self::of_table(scan, names, terms))
            }
            LogicalPlan::SubqueryAlias(alias) => Self::of(&alias.input, terms),
            LogicalPlan::Filter(filter) => {
                let mut rows = Self::of(&filter.input, terms)?;
                let conditions = conjuncts(filter.predicate.clone());
                let ids = terms.of_exprs(&conditions, filter.input.schema(), &rows.columns)?;
                rows.filters.extend(ids.into_iter().zip(conditions));
                Ok(rows)
            }
            LogicalPlan::Projection(projection) => {
                let rows = Self::of(&projection.input, terms)?;
                let columns = terms.of_exprs(&projection.expr, projection.input.schema(), &rows.columns)?;
                Ok(Self { columns, ..rows })
            }
            LogicalPlan::Aggregate(windows) => Self::of_aggregate(
                &windows.input,
                &windows.group_expr,
                &windows.aggr_expr,
                None,
                terms,
            ),
            LogicalPlan::Union(union) => Self::of_union(union, terms),
            _ => match plan::extension(plan) {
                Some(node) => Self::of_extension(plan, node, terms),
                None => Ok(Self::unknown(plan, terms)),
            },
        }
    }

    /// All rows of a table, with the columns of these names.
    pub(super) fn of_table<'a>(
        scan: &TableScan,
        names: impl Iterator<Item = &'a str>,
        terms: &mut TermTable,
    ) -> Self {
        let origin = match scanned_table(&scan.source) {
            Some(table) => {
                // A definition of a persistent catalog gets other lines in each statement.
                let declared = (table.declared.line < FIRST_STORED_LINE).then_some(table.declared);
                let identity = (&table.name, declared, &table.spec.options);
                terms.opaque(format!("table {identity:?}"), Vec::new())
            }
            None => terms.unique(),
        };
        let columns = names.map(|name| terms.table_column(name, origin));
        Self::unfiltered(origin, columns.collect())
    }

    fn unfiltered(origin: TermId, columns: Vec<TermId>) -> Self {
        Self {
            origin,
            filters: BTreeMap::new(),
            columns,
        }
    }

    /// Rows that equal no others.
    fn unknown(plan: &LogicalPlan, terms: &mut TermTable) -> Self {
        let columns = plan.schema().fields().iter().map(|_| terms.unique()).collect();
        Self::unfiltered(terms.unique(), columns)
    }

    /// One term for its origin and its filters.
    fn rows_term(&self, terms: &mut TermTable) -> TermId {
        let filters = terms.set(self.filters.keys().copied());
        terms.opaque("rows", vec![self.origin, filters])
    }

    /// Removes the filters that depend only on keys, and so keep or drop whole groups.
    fn take_key_filters(&mut self, keys: &[TermId], terms: &TermTable) -> BTreeMap<TermId, Expr> {
        let known: HashMap<TermId, Expr> = keys.iter().map(|key| (*key, lit(true))).collect();
        let filters = std::mem::take(&mut self.filters).into_iter();
        let (on_keys, others) = filters.partition(|(id, _)| terms.express(*id, &known).is_some());
        self.filters = others;
        on_keys
    }

    fn of_aggregate(
        input: &LogicalPlan,
        keys: &[Expr],
        calls: &[Expr],
        ttl_ms: Option<i64>,
        terms: &mut TermTable,
    ) -> DataFusionResult<Self> {
        let mut rows = Self::of(input, terms)?;
        let mut columns = terms.of_exprs(keys, input.schema(), &rows.columns)?;
        let filters = rows.take_key_filters(&columns, terms);
        let parts = vec![rows.rows_term(terms), terms.set(columns.iter().copied())];
        let origin = terms.opaque(format!("aggregate {ttl_ms:?}"), parts);
        for call in terms.of_exprs(calls, input.schema(), &rows.columns)? {
            columns.push(terms.opaque("result", vec![origin, call]));
        }
        Ok(Self {
            origin,
            filters,
            columns,
        })
    }

    /// The rows of a rank, whose bounds are filters. The last column is the row number, also if the node does not emit it.
    pub(super) fn of_rank(rank: &LogicalRank, terms: &mut TermTable) -> DataFusionResult<Self> {
        let mut rows = Self::of(&rank.input, terms)?;
        let mut keys = terms.of_exprs(&rank.expressions(), rank.input.schema(), &rows.columns)?;
        let order = keys.split_off(rank.keys.len());
        let mut filters = rows.take_key_filters(&keys, terms);
        let mut parts = vec![rows.rows_term(terms), terms.set(keys)];
        parts.extend(order);
        let label = format!("rank {:?} {}", directions(&rank.order), rank.newest_first);
        let origin = terms.opaque(label, parts);
        let number = terms.opaque("row number", vec![origin]);
        let first = Some(rank.first).filter(|first| *first > 1);
        for (op, bound) in [(Operator::GtEq, first), (Operator::LtEq, rank.last)] {
            if let Some(bound) = bound.map(|bound| i64::try_from(bound).unwrap_or(i64::MAX)) {
                let written = binary_expr(
                    Expr::Column(Column::new_unqualified("row_number")),
                    op,
                    lit(bound),
                );
                filters.insert(terms.comparison(number, op, bound), written);
            }
        }
        rows.columns.push(number);
        Ok(Self {
            origin,
            filters,
            columns: rows.columns,
        })
    }

    fn of_union(union: &Union, terms: &mut TermTable) -> DataFusionResult<Self> {
        let inputs = union.inputs.iter().map(|input| Self::of(input, terms));
        let inputs: Vec<Self> = inputs.collect::<DataFusionResult<_>>()?;
        let parts = inputs.iter().map(|rows| rows.rows_term(terms)).collect();
        let origin = terms.opaque("union", parts);
        let columns = (0..union.schema.fields().len()).map(|column| {
            let values = inputs.iter().map(|rows| rows.columns[column]);
            terms.opaque("union column", values.collect())
        });
        Ok(Self::unfiltered(origin, columns.collect()))
    }

    /// The same rows as the right input of a join, with terms that the left input cannot have.
    fn right_of(self, left: &Self, terms: &mut TermTable) -> DataFusionResult<Self> {
        let mut done = HashMap::new();
        let mut tagged = |id: TermId| terms.tagged(id, left.origin, &mut done);
        let mut rows = Self::unfiltered(self.origin, Vec::new());
        for id in self.columns {
            rows.columns.push(tagged(id)?);
        }
        for (id, written) in self.filters {
            rows.filters.insert(tagged(id)?, written);
        }
        Ok(rows)
    }

    /// `node` is `join` itself, or a lookup or a temporal join around it.
    fn of_join(
        node: &dyn ExtensionNode,
        join: &LogicalJoin,
        terms: &mut TermTable,
    ) -> DataFusionResult<Self> {
        let options = join.options;
        let is_regular = !options.is_lookup && options.as_of.is_none();
        let left = Self::of(&join.inputs[0], terms)?;
        let right = Self::of(&join.inputs[1], terms)?.right_of(&left, terms)?;
        let pair = join.inputs[0].schema().join(join.inputs[1].schema())?;
        let conditions = Vec::from_iter(node.expressions().into_iter().flat_map(conjuncts));
        let ids = terms.of_exprs(
            &conditions,
            &pair,
            &[&left.columns[..], &right.columns[..]].concat(),
        )?;
        let (mut parts, mut filters) = (Vec::new(), BTreeMap::new());
        match is_regular && options.kind == JoinKind::Inner {
            true => filters.extend(ids.into_iter().zip(conditions)),
            false => parts.push(terms.set(ids)),
        }
        let sides = [left, right];
        for (side, rows) in sides.iter().enumerate() {
            if options.emits_unpadded(side) && (side == 0 || is_regular) {
                filters.extend(rows.filters.clone());
                parts.push(rows.origin);
            } else {
                parts.push(rows.rows_term(terms));
            }
        }
        let origin = terms.opaque(
            format!("{} {:?} {:?}", node.name(), options.kind, options.ttl_ms),
            parts,
        );
        let columns = node.passed_columns()?.into_iter().map(|column| {
            let value = sides[column.input].columns[column.index];
            // An expression has another value below the padding than above it.
            match options.pads(column.input) {
                true => terms.opaque(format!("padded {}", column.input), vec![origin, value]),
                false => value,
            }
        });
        Ok(Self {
            origin,
            filters,
            columns: columns.collect(),
        })
    }

    fn of_extension(
        plan: &LogicalPlan,
        node: &dyn ExtensionNode,
        terms: &mut TermTable,
    ) -> DataFusionResult<Self> {
        if let Some(group) = plan::downcast::<LogicalGroupAggregate>(plan) {
            return Self::of_aggregate(&group.input, &group.keys, &group.calls, group.ttl_ms, terms);
        }
        if let Some(rank) = plan::downcast::<LogicalRank>(plan) {
            let mut rows = Self::of_rank(rank, terms)?;
            rows.columns.truncate(plan.schema().fields().len());
            return Ok(rows);
        }
        if let Some(join) = join_of(plan) {
            return Self::of_join(node, join, terms);
        }
        if let Some(drawn) = plan::downcast::<LogicalNonDeterministic>(plan) {
            let mut rows = Self::of(&drawn.input, terms)?;
            let values = terms.of_exprs(&drawn.calls, drawn.input.schema(), &rows.columns)?;
            rows.columns.extend(values);
            return Ok(rows);
        }
        let inputs = node.inputs();
        let (Some((parameters, lifted)), [input]) = (parameters_of(plan), &inputs[..]) else {
            return Ok(Self::unknown(plan, terms));
        };
        let mut rows = Self::of(input, terms)?;
        let mut parts = terms.of_exprs(&node.expressions(), input.schema(), &rows.columns)?;
        parts.push(match lifted {
            LiftedFilters::All => rows.origin,
            LiftedFilters::None => rows.rows_term(terms),
        });
        let result = terms.opaque(format!("{} {parameters}", node.name()), parts);
        if matches!(lifted, LiftedFilters::None) {
            rows.filters.clear();
        }
        if !only_appends_columns(plan) {
            rows.origin = result;
        }
        let passed = node.passed_columns()?.into_iter();
        rows.columns = passed.map(|column| rows.columns[column.index]).collect();
        for index in 0..node.added_columns().len() {
            rows.columns
                .push(terms.opaque(format!("added {index}"), vec![result]));
        }
        Ok(rows)
    }
}

/// Whether the root of a plan emits each row once, with values that a query cannot compute again.
pub(super) fn only_appends_columns(plan: &LogicalPlan) -> bool {
    plan::downcast::<LogicalNonDeterministic>(plan).is_some()
        || plan::downcast::<LogicalFunctionCall>(plan).is_some_and(LogicalFunctionCall::is_scalar)
}

fn join_of(plan: &LogicalPlan) -> Option<&LogicalJoin> {
    let lookup = plan::downcast::<LogicalLookupJoin>(plan).map(|node| &node.join);
    let temporal = plan::downcast::<LogicalTemporalJoin>(plan).map(|node| &node.join);
    plan::downcast::<LogicalJoin>(plan).or(lookup).or(temporal)
}

fn directions(order: &[RankOrder]) -> Vec<[bool; 2]> {
    order
        .iter()
        .map(|key| [key.descending, key.nulls_first])
        .collect()
}

/// For a node with one input, all that decides its result beside its expressions. Such a text is only compared, never stored.
/// The rows of a node that is not listed match no state.
fn parameters_of(plan: &LogicalPlan) -> Option<(String, LiftedFilters)> {
    if let Some(tvf) = plan::downcast::<LogicalWindowTvf>(plan) {
        let lifted = match tvf.windows.are_sessions() {
            true => LiftedFilters::None,
            false => LiftedFilters::All,
        };
        return Some((format!("{:?}", tvf.windows), lifted));
    }
    if let Some(unnest) = plan::downcast::<LogicalUnnest>(plan) {
        return Some((
            format!("{} {}", unnest.ordinality, unnest.outer),
            LiftedFilters::All,
        ));
    }
    if let Some(call) = plan::downcast::<LogicalFunctionCall>(plan) {
        return Some((format!("{:?} {}", call.call, call.is_outer), LiftedFilters::All));
    }
    if let Some(over) = plan::downcast::<LogicalOver>(plan) {
        let order = (over.keys.len(), directions(&over.order), over.by_arrival);
        let parameters = (order, &over.frame, &over.calls, &over.user_call, &over.bound);
        return Some((format!("{parameters:?}"), LiftedFilters::None));
    }
    let pattern = plan::downcast::<LogicalMatch>(plan).map(|node| node.pos);
    let pos = pattern.or(plan::downcast::<LogicalSort>(plan).map(|node| node.pos))?;
    Some((format!("{pos:?}"), LiftedFilters::None))
}
