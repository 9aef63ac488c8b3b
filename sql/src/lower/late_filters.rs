//! Finds the *late filters* of an INSERT: conditions that are written after a stateful operator, and may be pushed below it.
//!
//! A job graph does not show where a filter was written, but an update must know. Stored rows have passed the old filters. That
//! is right for an edit before the state, and wrong for an edit after it.

use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::plan::nodes::function_call::LogicalFunctionCall;
use crate::plan::nodes::lookup_join::LogicalLookupJoin;
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::nodes::window_tvf::LogicalWindowTvf;
use crate::plan::predicates::{Equality, conjuncts};
use crate::plan::{self, ExtensionNode, pushdown};
use crate::sqltext;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::compatibility::digest;

/// A digest of the late filters of a bound plan, whatever their order and the names in them; empty if it has none.
///
/// If the optimizer `has_rewritten_joins`, the same filters reach other rows, and the keys of the joins decide which.
pub(super) fn of(plan: &LogicalPlan, has_rewritten_joins: bool) -> DataFusionResult<String> {
    if !plan.exists(|node| Ok(is_stateful(node)))? {
        return Ok(String::new());
    }
    let mut conditions = WrittenConditions::default();
    visit(plan, "", false, &mut conditions)?;
    let mut found = conditions.late_filters;
    if has_rewritten_joins {
        found.push("rewritten joins".to_owned());
        found.extend(conditions.join_keys);
    }
    found.sort_unstable();
    Ok(match found.is_empty() {
        true => String::new(),
        false => digest(found.iter().map(String::as_str)),
    })
}

/// Conditions of a plan, each as its place and how it is computed.
#[derive(Default)]
struct WrittenConditions {
    late_filters: Vec<String>,
    join_keys: Vec<String>,
}

#[derive(Clone)]
struct Value {
    /// How it is computed from the tables' columns.
    id: String,
    /// A condition on it may be pushed below a stateful operator.
    passes_state: bool,
}

/// The output of a plan.
struct Rows<'a> {
    names: ColumnResolver<'a>,
    columns: Vec<Value>,
    has_state: bool,
}

impl Rows<'_> {
    fn column(&self, column: &Column) -> Option<&Value> {
        self.columns.get(self.names.index_of(column)?)
    }
}

pub(super) fn is_stateful(plan: &LogicalPlan) -> bool {
    let is_stateless = plan::downcast::<LogicalLookupJoin>(plan).is_some()
        || plan::downcast::<LogicalUnnest>(plan).is_some()
        || plan::downcast::<LogicalFunctionCall>(plan).is_some()
        || plan::downcast::<LogicalWindowTvf>(plan).is_some();
    matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Extension(_)) && !is_stateless
}

/// `place` names the branch of joins and unions. `is_in_join`: a filter here was pushed into a join during binding, because one
/// that is written in a join's input is below that input's SELECT list.
fn visit<'a>(
    plan: &'a LogicalPlan,
    place: &str,
    is_in_join: bool,
    found: &mut WrittenConditions,
) -> DataFusionResult<Rows<'a>> {
    let (children, is_stateful) = (plan.inputs(), is_stateful(plan));
    let is_join = is_stateful && children.len() > 1;
    let passes_filters = pushdown::is_eager(plan) || matches!(plan, LogicalPlan::Filter(_));
    let mut inputs = Vec::new();
    for (number, child) in children.iter().copied().enumerate() {
        let place = match children.len() {
            1 => place.to_owned(),
            _ => format!("{place}{number}."),
        };
        inputs.push(visit(
            child,
            &place,
            is_join || is_in_join && passes_filters,
            found,
        )?);
    }
    let conditions = match plan {
        LogicalPlan::Filter(filter) => vec![filter.predicate.clone()],
        // The optimizer may find a filter on one side in a join's condition.
        _ if is_join => plan.expressions(),
        _ => Vec::new(),
    };
    for condition in conditions.into_iter().flat_map(conjuncts) {
        let value = evaluate(&condition, &inputs)?;
        let is_late = match is_join {
            true => !is_join_key(&condition, &inputs),
            false => is_in_join || value.passes_state,
        };
        let text = format!("{place} {}", value.id);
        if is_late {
            found.late_filters.push(text);
        } else if is_join {
            found.join_keys.push(text);
        }
    }
    Ok(Rows {
        names: ColumnResolver::new(plan.schema()),
        columns: output(plan, &inputs, is_stateful)?,
        has_state: is_stateful || inputs.iter().any(|input| input.has_state),
    })
}

fn is_join_key(condition: &Expr, sides: &[Rows<'_>]) -> bool {
    let columns = condition.column_refs();
    let is_read = |side: &Rows<'_>| columns.iter().any(|column| side.column(column).is_some());
    Equality::of(condition).is_some() && sides.iter().all(is_read)
}

fn output(plan: &LogicalPlan, inputs: &[Rows<'_>], is_stateful: bool) -> DataFusionResult<Vec<Value>> {
    let evaluate_all = |exprs: &[Expr]| -> DataFusionResult<Vec<Value>> {
        exprs.iter().map(|expr| evaluate(expr, inputs)).collect()
    };
    let fields = plan.schema().fields();
    let own = |id: String| Value {
        id,
        passes_state: false,
    };
    let mut columns = match (plan, plan::extension(plan)) {
        (_, Some(node)) => passed_columns(node, inputs)?,
        (LogicalPlan::Projection(projection), _) => evaluate_all(&projection.expr)?,
        (LogicalPlan::Aggregate(aggregate), _) => evaluate_all(&aggregate.group_expr)?,
        (LogicalPlan::TableScan(_), _) => fields.iter().map(|field| own(field.name().clone())).collect(),
        _ => (0..fields.len()).map(|index| united(inputs, index)).collect(),
    };
    for column in &mut columns {
        column.passes_state |= is_stateful;
    }
    let added = 0..fields.len().saturating_sub(columns.len());
    columns.extend(added.map(|index| own(format!("added {index}"))));
    Ok(columns)
}

fn passed_columns(node: &dyn ExtensionNode, inputs: &[Rows<'_>]) -> DataFusionResult<Vec<Value>> {
    let passed = node.passed_columns()?.into_iter().filter_map(|column| {
        let value = inputs.get(column.input)?.columns.get(column.index)?;
        Some(Value {
            id: format!("{}.{}", column.input, value.id),
            passes_state: value.passes_state,
        })
    });
    Ok(passed.collect())
}

/// A column of a union, a filter or an alias.
fn united(inputs: &[Rows<'_>], index: usize) -> Value {
    let values = inputs.iter().filter_map(|input| input.columns.get(index));
    match values.collect::<Vec<_>>()[..] {
        [only] => only.clone(),
        ref all => Value {
            id: digest(all.iter().map(|value| value.id.as_str())),
            passes_state: all.iter().any(|value| value.passes_state),
        },
    }
}

fn evaluate(expr: &Expr, inputs: &[Rows<'_>]) -> DataFusionResult<Value> {
    let mut read = Vec::new();
    let named = expr.clone().transform_up(|node| {
        let Expr::Column(column) = &node else {
            return Ok(Transformed::no(node));
        };
        let mut sides = inputs.iter().enumerate();
        let Some((side, value)) = sides.find_map(|(side, input)| Some((side, input.column(column)?))) else {
            return Ok(Transformed::no(node));
        };
        read.push(value);
        let name = format!("{side}.{}", value.id);
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))))
    })?;
    let named = named.data.unalias_nested().data;
    Ok(match (&named, &read[..]) {
        (Expr::Column(_), [only]) => (*only).clone(),
        _ => Value {
            id: digest([sqltext::text(&named).as_str()]),
            passes_state: match read.is_empty() {
                true => inputs.iter().any(|input| input.has_state),
                false => read.iter().any(|value| value.passes_state),
            },
        },
    })
}
