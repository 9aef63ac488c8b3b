//! Decorrelates a subquery, so that it can be joined with the outer query: conditions that read the outer row are pulled up and
//! become join conditions. An aggregation or a rank on their way gets the compared columns as further keys.
//!
//! That works for equalities. For anything else the subquery is first joined with the *domain*: the distinct values of the outer
//! columns. It then computes its rows for each of them, and only equalities are left.

use super::query::Binder;
use super::{Typed, aggregate, from};
use crate::error::{self, PlanError, Pos, Result};
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::join::JoinOptions;
use crate::plan::predicates::{Equality, conjuncts, factored};
use crate::plan::{self, Decorrelation, ExtensionNode, KeyedNode, pushdown};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, LogicalPlan, Operator};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::{AggregateFunction, JoinKind};
use holdfast_functions::aggregate::function_of;
use holdfast_functions::typing;

/// A subquery that can be joined.
pub(super) struct Decorrelated {
    /// Its columns have names that no other plan of the statement has.
    pub plan: LogicalPlan,
    /// The columns that the subquery selects.
    pub outputs: Vec<Typed>,
    /// Which of its rows belong to an outer row; over the columns of both.
    pub conditions: Vec<Expr>,
}

/// Frees `plan` from the rows of `outer`. An aggregate without GROUP BY has a row for each outer row, even over no rows. With
/// `may_lack_empty` the caller does not distinguish that row from none.
pub(super) fn decorrelate(
    binder: &Binder<'_>,
    plan: LogicalPlan,
    outer: &LogicalPlan,
    may_lack_empty: bool,
    pos: Pos,
) -> Result<Decorrelated> {
    let selected = plan::columns(&plan);
    let decorrelator = Decorrelator { binder, outer, pos };
    let pulled = decorrelator.pull(&plan, may_lack_empty)?;
    let renamed: Vec<Expr> = selected
        .into_iter()
        .map(|column| column.alias(binder.fresh_name()))
        .collect();
    let plan = plan::projection(
        renamed.into_iter().chain(pulled.compared()).collect(),
        pulled.plan.clone(),
    );
    let plan = plan.map_err(error::at(pos))?;
    let outputs = plan
        .schema()
        .iter()
        .take(plan.schema().fields().len() - pulled.compared().len());
    let outputs =
        outputs.map(|(table, field)| Typed::new(Expr::from((table, field)), field.data_type().clone(), pos));
    let inside = |condition| within(outer, condition);
    Ok(Decorrelated {
        outputs: outputs.collect(),
        conditions: pulled.conditions.into_iter().map(inside).collect(),
        plan,
    })
}

/// An expression of a subquery as a part of the query over `outer`. Columns of queries further out are decorrelated with those.
pub(super) fn within(outer: &LogicalPlan, expr: Expr) -> Expr {
    replaced(expr, |column| {
        outer.schema().has_column(column).then(|| column.clone())
    })
}

/// A plan with further columns.
pub(super) fn with_columns(plan: LogicalPlan, more: Vec<Expr>, pos: Pos) -> Result<LogicalPlan> {
    if more.is_empty() {
        return Ok(plan);
    }
    let all = plan::columns(&plan).into_iter().chain(more);
    plan::projection(all.collect(), plan).map_err(error::at(pos))
}

fn reads_outer(node: &LogicalPlan) -> bool {
    node.expressions().iter().any(Expr::contains_outer)
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> bool {
    plan.exists(|node| Ok(reads_outer(node))).unwrap_or(false)
}

/// An expression with other columns for some outer ones.
fn replaced(expr: Expr, mut with: impl FnMut(&Column) -> Option<Column>) -> Expr {
    let replaced = expr.clone().transform_up(|e| {
        Ok(match &e {
            Expr::OuterReferenceColumn(_, column) if let Some(other) = with(column) => {
                Transformed::yes(Expr::Column(other))
            }
            _ => Transformed::no(e),
        })
    });
    replaced.map_or(expr, |replaced| replaced.data)
}

/// The different parts of some expressions that are of a kind, in their order.
fn parts<'a>(exprs: impl IntoIterator<Item = &'a Expr>, is_wanted: fn(&Expr) -> bool) -> Vec<Expr> {
    let mut found = Vec::new();
    for expr in exprs {
        let _ = expr.apply(|part| {
            if is_wanted(part) && !found.contains(part) {
                found.push(part.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
    found
}

/// A plan without outer columns. It has the columns that it had, and those that the conditions compare.
struct Pulled {
    plan: LogicalPlan,
    conditions: Vec<Expr>,
}

impl Pulled {
    fn compared(&self) -> Vec<Expr> {
        parts(&self.conditions, |part| matches!(part, Expr::Column(_)))
    }

    /// Whether all rows that belong to one outer row have the same values in the compared columns.
    fn is_by_keys(&self) -> bool {
        let is_key = |a: &Expr, b: &Expr| matches!(a, Expr::Column(_)) && !b.any_column_refs();
        self.conditions.iter().all(|condition| {
            !condition.any_column_refs()
                || Equality::of(condition).is_some_and(|equality| equality.either_way(is_key))
        })
    }
}

struct Decorrelator<'a> {
    binder: &'a Binder<'a>,
    outer: &'a LogicalPlan,
    pos: Pos,
}

impl Decorrelator<'_> {
    fn pull(&self, plan: &LogicalPlan, may_lack_empty: bool) -> Result<Pulled> {
        if !is_correlated(plan) {
            let plan = plan.clone();
            let conditions = Vec::new();
            return Ok(Pulled { plan, conditions });
        }
        match plan {
            LogicalPlan::Filter(filter) => self.filter(self.pull(&filter.input, false)?, &filter.predicate),
            LogicalPlan::Projection(projection) => {
                let mut input = self.pull(&projection.input, may_lack_empty)?;
                let mut exprs = projection.expr.clone();
                if reads_outer(plan) {
                    input = self.with_domain(input, &mut exprs, JoinKind::Inner)?;
                }
                self.projected(input, exprs)
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let renamed = plan::columns(&alias.input).into_iter().zip(alias.schema.iter());
                let renamed = renamed
                    .map(|(column, (table, field))| column.alias_qualified(table.cloned(), field.name()));
                self.projected(self.pull(&alias.input, false)?, renamed.collect())
            }
            _ => self.extension(plan, may_lack_empty),
        }
    }

    fn extension(&self, plan: &LogicalPlan, may_lack_empty: bool) -> Result<Pulled> {
        let node = plan::extension(plan).ok_or_else(|| self.rejection())?;
        let pulled = match node.decorrelation() {
            Decorrelation::Unsupported => return Err(self.rejection()),
            Decorrelation::PerRow => self.per_row(node)?,
            Decorrelation::PerKey(keyed) => self.per_key(keyed, node.inputs()[0])?,
            Decorrelation::Join(options) => self.join(node, options)?,
        };
        match plan::downcast::<LogicalGroupAggregate>(plan) {
            Some(group) if group.keys.is_empty() && !may_lack_empty => self.with_empty_groups(pulled, group),
            _ => Ok(pulled),
        }
    }

    fn rejection(&self) -> PlanError {
        PlanError::unsupported(
            self.pos,
            "a correlated subquery that refers to the outer query below a window, a UNION or a FULL JOIN, or from \
             two levels down,",
            "compare with the outer columns in the subquery's outermost WHERE",
        )
    }

    fn projected(&self, input: Pulled, mut exprs: Vec<Expr>) -> Result<Pulled> {
        exprs.extend(input.compared());
        let plan = plan::projection(exprs, input.plan).map_err(error::at(self.pos))?;
        Ok(Pulled { plan, ..input })
    }

    fn filter(&self, mut input: Pulled, predicate: &Expr) -> Result<Pulled> {
        let split =
            |condition: Expr| match condition.contains_outer() && self.binder.catalog.rules().join_rewrites {
                true => factored(condition),
                false => vec![condition],
            };
        let terms = conjuncts(predicate.clone()).into_iter().flat_map(split);
        let (correlated, local): (Vec<Expr>, _) = terms.partition(Expr::contains_outer);
        let mut compared = Vec::new();
        for condition in correlated {
            let condition = condition.transform_down(|part| {
                if part.contains_outer() || !part.any_column_refs() {
                    return Ok(Transformed::no(part));
                }
                let name = self.binder.fresh_name();
                compared.push(part.alias(&name));
                Ok(Transformed::new(
                    Expr::Column(Column::new_unqualified(name)),
                    true,
                    TreeNodeRecursion::Jump,
                ))
            });
            input
                .conditions
                .push(condition.map_err(error::at(self.pos))?.data);
        }
        let plan = pushdown::filter_above(input.plan, local).map_err(error::at(self.pos))?;
        input.plan = with_columns(plan, compared, self.pos)?;
        Ok(input)
    }

    fn join(&self, join: &(dyn ExtensionNode + 'static), options: JoinOptions) -> Result<Pulled> {
        let mut on = join.expressions();
        let mut sides = Vec::new();
        let mut emitted = None;
        for (side, input) in join.inputs().into_iter().enumerate() {
            let mut pulled = self.pull(input, false)?;
            // Conditions on a side whose rows may be missing cannot go beyond the join.
            if options.pads(side) || (side == 1 && !options.emits_both_sides()) {
                on.append(&mut pulled.conditions);
            } else {
                emitted.get_or_insert(side);
            }
            sides.push(pulled);
        }
        if on.iter().any(Expr::contains_outer) {
            let side = emitted.ok_or_else(|| self.rejection())?;
            let with_domain = self.with_domain(sides.remove(side), &mut on, JoinKind::Inner)?;
            sides.insert(side, with_domain);
        }
        let conditions = sides.iter().flat_map(|side| side.conditions.clone()).collect();
        let inputs = sides.into_iter().map(|side| side.plan).collect();
        let plan = join.rebuilt_plan(on, inputs).map_err(error::at(self.pos))?;
        Ok(Pulled { plan, conditions })
    }

    fn per_row(&self, node: &(dyn ExtensionNode + 'static)) -> Result<Pulled> {
        let input = self.pull(node.inputs()[0], false)?;
        let plan = node
            .rebuilt_plan(node.expressions(), vec![input.plan])
            .map_err(error::at(self.pos))?;
        Ok(Pulled { plan, ..input })
    }

    fn per_key(&self, node: &dyn KeyedNode, input: &LogicalPlan) -> Result<Pulled> {
        let mut input = self.pull(input, false)?;
        if !input.is_by_keys() {
            input = self.with_domain(input, &mut [], JoinKind::Inner)?;
        }
        let keys = input.compared();
        let plan = node
            .with_leading_keys(input.plan, keys)
            .map_err(error::at(self.pos))?;
        Ok(Pulled { plan, ..input })
    }

    /// An aggregate without GROUP BY has a row even for an outer row that matches nothing. `pulled` lacks those rows.
    fn with_empty_groups(&self, pulled: Pulled, group: &LogicalGroupAggregate) -> Result<Pulled> {
        let padded = self.with_domain(pulled, &mut [], JoinKind::Left)?;
        let calls = group.calls.iter().zip(&group.results);
        let results = calls.map(|(call, (_, field))| {
            let column = Expr::Column(Column::new_unqualified(field.name()));
            match function_of(call) {
                Some(AggregateFunction::Count) => {
                    Ok(zero_for_null(column, self.pos, self.binder.catalog.rules())?
                        .expr
                        .alias(field.name()))
                }
                _ => Ok(column),
            }
        });
        self.projected(padded, results.collect::<Result<_>>()?)
    }

    /// Joins the domain with `input` by its conditions, and lets `exprs` read the domain for the outer row.
    fn with_domain(&self, input: Pulled, exprs: &mut [Expr], kind: JoinKind) -> Result<Pulled> {
        let is_outer = |part: &Expr| matches!(part, Expr::OuterReferenceColumn(..));
        let read = parts(input.conditions.iter().chain(&*exprs), is_outer);
        let is_near = |column: &Column| self.outer.schema().has_column(column);
        let values = read
            .iter()
            .map(|column| replaced(column.clone(), |column| is_near(column).then(|| column.clone())));
        if is_correlated(self.outer) || values.clone().any(|value| value.contains_outer()) {
            return Err(self.rejection());
        }
        let values: Vec<(Expr, String)> = values.map(|value| (value, self.binder.fresh_name())).collect();
        let named = values.iter().map(|(value, name)| value.clone().alias(name));
        let domain = plan::projection(named.collect(), self.outer.clone()).map_err(error::at(self.pos))?;
        let domain = aggregate::distinct(domain, self.pos, self.binder.catalog.rules())?;
        let in_domain = |expr: Expr| {
            replaced(expr, |column| {
                let name = values
                    .iter()
                    .find(|(value, _)| value.try_as_col() == Some(column));
                name.map(|(_, name)| Column::new_unqualified(name))
            })
        };
        exprs.iter_mut().for_each(|expr| *expr = in_domain(expr.clone()));
        let on = input.conditions.into_iter().map(in_domain).collect();
        let same = read
            .into_iter()
            .zip(domain.schema().fields())
            .map(|(outer, field)| {
                let typed = |expr| Typed::new(expr, field.data_type().clone(), self.pos);
                let inner = typed(in_domain(outer.clone()));
                Ok(typing::compare(
                    inner,
                    Operator::IsNotDistinctFrom,
                    typed(outer),
                    self.pos,
                    self.binder.catalog.rules(),
                )?
                .expr)
            });
        let conditions = same.collect::<Result<_>>()?;
        let plan = from::join(JoinOptions::of(kind), [domain, input.plan], on, self.pos)?;
        Ok(Pulled { plan, conditions })
    }
}

/// A count that a join has padded.
pub(super) fn zero_for_null(count: Expr, pos: Pos, rules: PlanRules) -> Result<Typed> {
    let zero = Typed::literal(ScalarValue::Int64(Some(0)), pos);
    let is_there = Typed::new(
        count.clone().is_not_null(),
        arrow::datatypes::DataType::Boolean,
        pos,
    );
    typing::case(
        vec![is_there],
        vec![Typed::new(count, zero.ty.clone(), pos)],
        Some(zero),
        pos,
        rules,
    )
}
