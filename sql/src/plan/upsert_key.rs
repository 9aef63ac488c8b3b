//! The upsert key of a changelog: columns that are unique among its current rows, and whose changes keep their order.
//!
//! [`KeyRule::apply`] is the only derivation. Each plan node states its rule, and [`upsert_key`] applies them to decide which
//! operators the lowering adds. `lower/retractions.rs` then applies the rules of the finished operators, which include the
//! added ones, to decide how each treats retractions.

use crate::columns::ColumnResolver;
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::DFSchema;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::operator::{ResultKey, WindowOutput};
use holdfast_functions::BoundFunction;
use holdfast_functions::nondeterministic::NonDeterministic;
use std::collections::BTreeSet;

/// What deriving an upsert key needs beside the plan.
#[derive(Clone, Copy)]
pub(crate) struct KeyContext<'a> {
    /// Knows the changelog mode of each source.
    pub registry: &'a dyn ConnectorRegistry,
    /// Whether group windows fire early or late, and so update their results.
    pub fires_windows: bool,
    /// It decides which casts keep a key.
    pub rules: PlanRules,
}

/// The upsert key of an updating plan, if it is certain to have one.
pub(crate) fn upsert_key(plan: &LogicalPlan, context: KeyContext<'_>) -> Option<UpsertKey> {
    let rule = super::node(plan)?.key_rule(context);
    let input = || upsert_key(plan.inputs().first()?, context);
    rule.apply(input, plan.schema().fields().len(), context.rules)
}

/// How the upsert key of a plan node or an operator follows from that of its first input.
pub(crate) enum KeyRule<'a> {
    /// The output has no known key.
    Unknown,
    /// The output has this key, if any, whatever the input has.
    Own(Option<UpsertKey>),
    /// The rows that meet all `filters` go on, with the `columns` if there are any. Both are expressions over `input`.
    Computes {
        input: &'a DFSchema,
        filters: &'a [Expr],
        columns: Option<&'a [Expr]>,
    },
    /// Each row gets further columns at its end. With `is_filter`, as in an inner lookup, their values may drop the row.
    Appends { is_filter: bool },
    /// Each row gets further columns, and is then shuffled to a Recall. That keeps the order of a key's changes only if the
    /// Recall goes by the key, which needs an unfiltered one.
    AppendsAndRecalls,
}

impl KeyRule<'_> {
    /// The key of the output, which has `width` columns. `input` is called only if the rule needs the input's key.
    pub(crate) fn apply(
        self,
        input: impl FnOnce() -> Option<UpsertKey>,
        width: usize,
        rules: PlanRules,
    ) -> Option<UpsertKey> {
        let mut key = match self {
            Self::Unknown => return None,
            Self::Own(key) => return key,
            Self::Computes { .. } | Self::Appends { .. } => input()?,
            Self::AppendsAndRecalls => input()?.unfiltered()?,
        };
        key.is_filtered |= self.filters_values(&key);
        if let Self::Computes {
            input,
            columns: Some(columns),
            ..
        } = self
        {
            return Some(key.projected(columns, &ColumnResolver::new(input), rules));
        }
        key.roles.resize(width, KeyRole::Free);
        Some(key)
    }

    /// Whether rows are dropped because of values outside the input's `key`.
    pub(crate) fn filters_values(&self, key: &UpsertKey) -> bool {
        match *self {
            Self::Computes { input, filters, .. } if !filters.is_empty() => {
                let input = ColumnResolver::new(input);
                !filters.iter().all(|filter| key.determines(filter, &input))
            }
            Self::Appends { is_filter } => is_filter,
            Self::Unknown | Self::Own(_) | Self::Computes { .. } | Self::AppendsAndRecalls => false,
        }
    }
}

/// What a column is to the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyRole {
    /// It has another value for each value of this part of the key.
    Part(usize),
    /// It follows from the key.
    Fixed,
    /// An update may change it.
    Free,
}

#[derive(Debug, Clone)]
pub(crate) struct UpsertKey {
    parts: usize,
    /// One for each column of the plan.
    roles: Vec<KeyRole>,
    /// Whether a condition on other columns may have let a `-U` pass and dropped its `+U`.
    is_filtered: bool,
}

impl UpsertKey {
    /// The key of these columns, among `width` columns in all.
    pub(crate) fn at(indexes: &[usize], width: usize) -> Self {
        let mut roles = vec![KeyRole::Free; width];
        let mut parts = 0;
        // A column may be named twice.
        for column in BTreeSet::from_iter(indexes.iter().copied().filter(|column| *column < width)) {
            roles[column] = KeyRole::Part(parts);
            parts += 1;
        }
        UpsertKey {
            parts,
            roles,
            is_filtered: false,
        }
    }

    /// The key of a table's `PRIMARY KEY` columns; `None` if it has none.
    pub(crate) fn primary(indexes: &[usize], width: usize) -> Option<Self> {
        (!indexes.is_empty()).then(|| Self::at(indexes, width))
    }

    /// The key of the results of an aggregation or a rank with `width` columns, unless those lack a part of it.
    pub(crate) fn of_results(key: ResultKey<'_>, width: usize) -> Option<Self> {
        let ResultKey::Window(key_count, output) = key else {
            return Some(Self::at(&key.columns(width)?, width));
        };
        // Any bound identifies the window.
        let role = |column: &WindowOutput| match *column {
            WindowOutput::Key(key) => KeyRole::Part(key),
            WindowOutput::Start | WindowOutput::End | WindowOutput::Time => KeyRole::Part(key_count),
            WindowOutput::Aggregate(_) => KeyRole::Free,
        };
        Some(UpsertKey {
            parts: key_count + 1,
            // The results of user-defined functions follow the output.
            roles: (0..width)
                .map(|at| output.get(at).map_or(KeyRole::Free, role))
                .collect(),
            is_filtered: false,
        })
    }

    /// The key, if every `-U` is followed by a `+U` or a `-D` with the same key. A consumer with that key can skip `-U`.
    pub(crate) fn unfiltered(self) -> Option<Self> {
        (!self.is_filtered).then_some(self)
    }

    /// Whether these columns distinguish rows exactly as the key does.
    pub(crate) fn is(&self, columns: &[usize]) -> bool {
        let has = |role| columns.iter().any(|column| self.roles[*column] == role);
        !has(KeyRole::Free) && (0..self.parts).all(|part| has(KeyRole::Part(part)))
    }

    /// A column for each of its parts, if none is lost.
    pub(crate) fn columns(&self) -> Option<Vec<usize>> {
        (0..self.parts)
            .map(|part| self.roles.iter().position(|role| *role == KeyRole::Part(part)))
            .collect()
    }

    /// The columns that depend on the key alone.
    pub(crate) fn determined_columns(&self) -> Vec<usize> {
        (0..self.roles.len())
            .filter(|column| self.roles[*column] != KeyRole::Free)
            .collect()
    }

    /// Whether an expression depends on the key alone.
    pub(crate) fn determines(&self, expr: &Expr, input: &ColumnResolver<'_>) -> bool {
        let is_fixed = |column| {
            input
                .index_of(column)
                .is_some_and(|index| self.roles[index] != KeyRole::Free)
        };
        let is_random = expr.exists(|part| Ok(NonDeterministic::of(part).is_some()));
        expr.column_refs().into_iter().all(is_fixed) && !is_random.unwrap_or(true)
    }

    /// The key after a projection.
    pub(crate) fn projected(&self, exprs: &[Expr], input: &ColumnResolver<'_>, rules: PlanRules) -> Self {
        let role = |expr| match copied_column(expr, input, rules) {
            Some(column) => self.roles[column],
            None if self.determines(expr, input) => KeyRole::Fixed,
            None => KeyRole::Free,
        };
        UpsertKey {
            roles: exprs.iter().map(role).collect(),
            ..*self
        }
    }

    /// The key of rows that have only these columns.
    pub(super) fn selected(&self, columns: &[usize]) -> Self {
        UpsertKey {
            roles: columns.iter().map(|column| self.roles[*column]).collect(),
            ..*self
        }
    }
}

/// The input's column that an expression copies. A check for NULL or a cast without loss is still a copy.
pub(crate) fn copied_column(expr: &Expr, input: &ColumnResolver<'_>, rules: PlanRules) -> Option<usize> {
    match expr {
        Expr::Column(column) => input.index_of(column),
        Expr::Alias(alias) => copied_column(&alias.expr, input, rules),
        Expr::ScalarFunction(call) if is_injective(expr, &call.args, input, rules) => {
            copied_column(&call.args[0], input, rules)
        }
        _ => None,
    }
}

/// Whether a call has different results for different arguments.
fn is_injective(call: &Expr, args: &[Expr], input: &ColumnResolver<'_>, rules: PlanRules) -> bool {
    let (Some(function), [value]) = (BoundFunction::of(call), args) else {
        return false;
    };
    let is_exact = |ty: &DataType| types::as_decimal(ty).is_some();
    match (function.name, value.get_type(input.schema()), &function.result) {
        ("NOT_NULL", ..) => true,
        ("CAST", Ok(from), DataType::Utf8) => {
            function.text == "STRING" && (is_exact(&from) || from == DataType::Date32)
        }
        ("CAST", Ok(from), to) => {
            let (Some((_, from_scale)), Some((_, to_scale))) =
                (types::as_decimal(&from), types::as_decimal(to))
            else {
                return false;
            };
            // The common type gives up digits after the point where it would have more than 38.
            let rounds = to_scale < from_scale && rules.rounded_keys;
            !rounds && types::common(&from, to, rules).as_ref() == Some(to)
        }
        _ => false,
    }
}
