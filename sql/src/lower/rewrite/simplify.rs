//! DataFusion's simplifications, without those that change a result.
//!
//! - It merges the IN lists of one value as sets, and takes an empty set for FALSE. That is wrong where the value or an item is
//!   NULL: `k NOT IN (1, 2) OR k NOT IN (3, 4)` becomes TRUE. It also makes lists of `k = 1 OR k = 2`, and brings lists together
//!   by other rewrites. So [`Simplify`] tries each merge out, and hides the lists of a value whose merge loses a NULL.
//! - Of several comparisons of a column with constants in one filter it keeps the strictest. That needs the constant on the right
//!   side and not NULL, which [`normalize_comparisons`] ensures.
//!
//! Two rewrites that DataFusion 56 has restricted are completed here: [`lower_case`] and [`expand_list`]. The uids and the
//! lineage in checkpoints are digests of their results.

use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::plan::{may_be_null, schemas};
use arrow::datatypes::DataType;
use datafusion_common::config::ConfigOptions;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{DFSchema, ScalarValue};
use datafusion_expr::expr::Case;
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::simplify::SimplifyContext;
use datafusion_expr::utils::{conjunction, disjunction, merge_schema};
use datafusion_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, binary_expr, lit};
use datafusion_optimizer::simplify_expressions::ExprSimplifier;
use datafusion_optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use holdfast_functions::{BoundFunction, internal};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The identity function after which the simplifier does not see a list.
const OPAQUE: &str = "OPAQUE";
/// Each try simplifies the whole expression three times. With more values than this, no list is merged.
const TRIES_MAX: usize = 16;
/// A column's IN list of at most so many items becomes comparisons.
const SHORT_LIST_MAX: usize = 3;
/// A boolean CASE with at most so many branches that can be TRUE becomes AND and OR.
const SHORT_CASE_MAX: usize = 2;

/// Simplifies the expressions of each node, with only the merges of IN lists that preserve NULL.
#[derive(Debug)]
pub(super) struct Simplify;

impl OptimizerRule for Simplify {
    fn name(&self) -> &str {
        "simplify_expressions"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> DataFusionResult<Transformed<LogicalPlan>> {
        let mut has_lists = false;
        plan.apply_expressions(|expr| {
            has_lists |= may_have_two_lists(expr);
            Ok(TreeNodeRecursion::Continue)
        })?;
        let schema = merge_schema(&plan.inputs());
        let columns = ColumnResolver::new(&schema);
        let options = config.options();
        let names = NamePreserver::new(&plan);
        plan.map_expressions(|expr| {
            if schemas::copied_index(&expr, &columns).is_some() {
                return Ok(Transformed::no(expr));
            }
            let simplifier = Simplifier::new(read_schema(&expr, &columns), &options);
            let name = names.save(&expr);
            if !has_lists {
                let simplified = simplifier.rewrite(expr)?;
                return Ok(simplified.update_data(|expr| name.restore(expr)));
            }
            let simplified = name.restore(simplify(&expr, &simplifier)?);
            let is_changed = simplified != expr;
            Ok(Transformed::new_transformed(simplified, is_changed))
        })
    }
}

/// The columns with a name that an expression reads. DataFusion searches its whole schema for each.
fn read_schema(expr: &Expr, columns: &ColumnResolver<'_>) -> DFSchema {
    let named = expr
        .column_refs()
        .into_iter()
        .flat_map(|column| columns.named(&column.name));
    let fields = BTreeSet::from_iter(named).into_iter().map(|index| {
        let (table, field) = columns.schema().qualified_field(*index);
        (table.cloned(), Arc::clone(field))
    });
    // The inputs of a node may have names that one schema cannot.
    DFSchema::new_with_metadata(fields.collect(), HashMap::new()).unwrap_or_else(|_| columns.schema().clone())
}

/// DataFusion's simplifier, with [`lower_case`] and [`expand_list`].
struct Simplifier {
    schema: Arc<DFSchema>,
    inner: ExprSimplifier,
}

impl Simplifier {
    fn new(schema: DFSchema, options: &Arc<ConfigOptions>) -> Self {
        let schema = Arc::new(schema);
        let context = SimplifyContext::builder().with_schema(Arc::clone(&schema));
        let context = context.with_config_options(Arc::clone(options));
        let inner = ExprSimplifier::new(context.build());
        Self { schema, inner }
    }

    fn simplify(&self, expr: Expr) -> DataFusionResult<Expr> {
        Ok(self.rewrite(expr)?.data)
    }

    /// Swapped operands and expanded lists are not reported as changes, which matters to [`super::pass::Pass`].
    fn rewrite(&self, expr: Expr) -> DataFusionResult<Transformed<Expr>> {
        let (simplified, _) = self.inner.simplify_with_cycle_count_transformed(expr)?;
        let mut lowered = simplified.data.transform_up(|part| {
            let logic = match &part {
                Expr::Case(case) => lower_case(case, &self.schema)?,
                _ => None,
            };
            Ok(match logic {
                Some(logic) => Transformed::yes(self.inner.simplify(logic)?),
                None => Transformed::no(part),
            })
        })?;
        if lowered.transformed {
            lowered.data = self.inner.simplify(lowered.data)?;
        }
        let is_changed = simplified.transformed || lowered.transformed;
        let expanded = lowered
            .data
            .transform_up(|part| Ok(expand_list(&part).map_or(Transformed::no(part), Transformed::yes)))?;
        Ok(Transformed::new_transformed(expanded.data, is_changed))
    }
}

/// The comparisons that replace a short IN list of a column.
fn expand_list(expr: &Expr) -> Option<Expr> {
    let Expr::InList(list) = expr else { return None };
    if list.list.len() > SHORT_LIST_MAX || list.expr.try_as_col().is_none() {
        return None;
    }
    let op = if list.negated {
        Operator::NotEq
    } else {
        Operator::Eq
    };
    let compare = |item: &Expr| binary_expr(list.expr.as_ref().clone(), op, item.clone());
    match list.negated {
        true => conjunction(list.list.iter().map(compare)),
        false => disjunction(list.list.iter().map(compare)),
    }
}

/// The AND and OR that replace a short boolean CASE. They short-circuit, so a branch's condition still guards its result.
fn lower_case(case: &Case, schema: &DFSchema) -> DataFusionResult<Option<Expr>> {
    let branches = &case.when_then_expr;
    let Some((_, first)) = branches.first() else {
        return Ok(None);
    };
    if case.expr.is_some() || first.get_type(schema)? != DataType::Boolean {
        return Ok(None);
    }
    let is_constant = |result: &Expr| matches!(result, Expr::Literal(ScalarValue::Boolean(_), _));
    let has_few = |value: bool| {
        let equal = branches.iter().filter(|(_, then)| **then == lit(value));
        branches.iter().all(|(_, then)| is_constant(then)) && equal.count() <= SHORT_CASE_MAX
    };
    let is_negated = branches.len() > SHORT_CASE_MAX && !has_few(true);
    if is_negated && !(has_few(false) && case.else_expr.as_deref().is_none_or(is_constant)) {
        return Ok(None);
    }
    let not = |expr: Expr| Expr::Not(Box::new(expr));
    let signed = |expr: Expr| if is_negated { not(expr) } else { expr };
    let (mut is_decided, mut result) = (lit(false), lit(false));
    for (when, then) in branches {
        let mut holds = when.as_ref().clone();
        if may_be_null(&holds, schema)? {
            holds = binary_expr(holds, Operator::IsNotDistinctFrom, lit(true));
        }
        let is_chosen = holds.clone().and(not(is_decided.clone()));
        result = result.or(is_chosen.and(signed(then.as_ref().clone())));
        is_decided = is_decided.or(holds);
    }
    let unknown = Expr::Literal(ScalarValue::Boolean(None), None);
    let otherwise = case.else_expr.as_deref().cloned().unwrap_or(unknown);
    Ok(Some(signed(result.or(not(is_decided).and(signed(otherwise))))))
}

/// A test of one value against constants: an IN list, `=` or `<>`.
struct MembershipTest<'a> {
    value: &'a Expr,
    items: &'a [Expr],
    /// A list counts twice: it takes two comparisons to make one.
    weight: usize,
}

/// The weight of two lists.
const TWO_LISTS: usize = 4;

impl<'a> MembershipTest<'a> {
    fn of(expr: &'a Expr) -> Option<Self> {
        match expr {
            Expr::InList(list) => Some(MembershipTest {
                value: &list.expr,
                items: &list.list,
                weight: 2,
            }),
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Operator::Eq | Operator::NotEq,
                right,
            }) => {
                let (value, item) = match (left.any_column_refs(), right.any_column_refs()) {
                    (true, false) => (left, right),
                    (false, true) => (right, left),
                    _ => return None,
                };
                Some(MembershipTest {
                    value,
                    items: std::slice::from_ref(item),
                    weight: 1,
                })
            }
            _ => None,
        }
    }
}

fn may_have_two_lists(expr: &Expr) -> bool {
    let mut weight = 0;
    let _ = expr.apply(|part| {
        weight += MembershipTest::of(part).map_or(0, |test| test.weight);
        Ok(TreeNodeRecursion::Continue)
    });
    weight >= TWO_LISTS
}

/// A value, simplified, and what an expression tests it against.
struct Tested {
    value: Expr,
    weight: usize,
    /// Whether every item is a constant other than NULL, so that the lists are sets.
    has_plain_items: bool,
}

fn simplify(expr: &Expr, simplifier: &Simplifier) -> DataFusionResult<Expr> {
    let tested = tested_values(expr, simplifier)?;
    let mut hidden = Vec::new();
    for candidate in &tested {
        let others = tested
            .iter()
            .map(|other| &other.value)
            .filter(|other| **other != candidate.value);
        let is_sound = candidate.has_plain_items
            && tested.len() <= TRIES_MAX
            && keeps_null(
                &hide(expr, &others.collect::<Vec<_>>(), simplifier)?,
                &candidate.value,
                simplifier,
            )?;
        if !is_sound {
            hidden.push(&candidate.value);
        }
    }
    let simplified = simplifier.simplify(hide(expr, &hidden, simplifier)?)?;
    let revealed = simplified.transform_up(|part| {
        Ok(
            match (
                BoundFunction::of(&part).is_some_and(|function| function.name == OPAQUE),
                part,
            ) {
                (true, Expr::ScalarFunction(mut call)) => Transformed::yes(call.args.remove(0)),
                (_, other) => Transformed::no(other),
            },
        )
    })?;
    Ok(revealed.data)
}

fn simplified_value(expr: &Expr, simplifier: &Simplifier) -> DataFusionResult<Expr> {
    match expr {
        Expr::Column(_) | Expr::Literal(..) => Ok(expr.clone()),
        _ => simplifier.simplify(expr.clone()),
    }
}

/// The values of which an expression may come to have two lists.
fn tested_values(expr: &Expr, simplifier: &Simplifier) -> DataFusionResult<Vec<Tested>> {
    let mut tested: Vec<Tested> = Vec::new();
    if !may_have_two_lists(expr) {
        return Ok(tested);
    }
    expr.apply(|part| {
        let Some(test) = MembershipTest::of(part) else {
            return Ok(TreeNodeRecursion::Continue);
        };
        let value = simplified_value(test.value, simplifier)?;
        let mut has_plain_items = true;
        for item in test.items {
            has_plain_items &= simplified_value(item, simplifier)?
                .as_literal()
                .is_some_and(|item| !item.is_null());
        }
        match tested.iter_mut().find(|known| known.value == value) {
            Some(known) => {
                known.weight += test.weight;
                known.has_plain_items &= has_plain_items;
            }
            None => tested.push(Tested {
                value,
                weight: test.weight,
                has_plain_items,
            }),
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    tested.retain(|tested| tested.weight >= TWO_LISTS);
    Ok(tested)
}

/// Whether an expression and its simplification agree where `value` is NULL. Elsewhere merging sets is right.
fn keeps_null(expr: &Expr, value: &Expr, simplifier: &Simplifier) -> DataFusionResult<bool> {
    let unknown = |_| Expr::Literal(ScalarValue::Boolean(None), None);
    let where_null = |expr: &Expr| simplifier.simplify(replace_tests(expr, &[value], simplifier, unknown)?);
    Ok(where_null(expr)? == where_null(&simplifier.simplify(expr.clone())?)?)
}

fn hide(expr: &Expr, values: &[&Expr], simplifier: &Simplifier) -> DataFusionResult<Expr> {
    replace_tests(expr, values, simplifier, |test| {
        internal::opaque(OPAQUE).call(vec![test])
    })
}

/// Replaces every [`MembershipTest`] test of one of `values`.
fn replace_tests(
    expr: &Expr,
    values: &[&Expr],
    simplifier: &Simplifier,
    replacement: impl Fn(Expr) -> Expr,
) -> DataFusionResult<Expr> {
    if values.is_empty() {
        return Ok(expr.clone());
    }
    let replaced = expr.clone().transform_up(|part| {
        let value = MembershipTest::of(&part).map(|test| simplified_value(test.value, simplifier));
        Ok(match value.transpose()? {
            Some(value) if values.contains(&&value) => Transformed::yes(replacement(part)),
            _ => Transformed::no(part),
        })
    })?;
    Ok(replaced.data)
}

/// Gives the comparisons in a filter the form that simplification gives them: a constant on the right side, and NULL for a
/// comparison with NULL. A filter that has just been pushed through a projection of constants has not been simplified yet.
pub(super) fn normalize_comparisons(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    if !matches!(plan, LogicalPlan::Filter(_)) {
        return Ok(Transformed::no(plan));
    }
    plan.map_expressions(|predicate| predicate.transform_up(|part| Ok(normalized(part))))
}

fn normalized(expr: Expr) -> Transformed<Expr> {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq};
    let Expr::BinaryExpr(BinaryExpr {
        left,
        op: op @ (Eq | Gt | GtEq | Lt | LtEq),
        right,
    }) = &expr
    else {
        return Transformed::no(expr);
    };
    match (left.as_ref(), op.swap(), right.as_ref()) {
        (Expr::Literal(value, _), _, Expr::Column(_)) | (Expr::Column(_), _, Expr::Literal(value, _))
            if value.is_null() =>
        {
            Transformed::yes(Expr::Literal(ScalarValue::Boolean(None), None))
        }
        (Expr::Literal(..), Some(swapped), Expr::Column(_)) => Transformed::yes(Expr::BinaryExpr(
            BinaryExpr::new(right.clone(), swapped, left.clone()),
        )),
        _ => Transformed::no(expr),
    }
}
