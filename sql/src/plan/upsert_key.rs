//! The upsert key of a plan: columns that are unique among the current rows, whose changes keep their order, and whose every
//! `-U` is followed by a `+U` or a `-D` of the same values. A consumer with that key can skip `-U`.
//!
//! The key of a logical plan decides which operators the lowering adds. `lower/retractions.rs` then follows keys through the
//! finished operators, the added ones included, and also through filters that may leave a `-U` alone.

use crate::columns::ColumnResolver;
use crate::level::PlanLevel;
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::operator::{ResultKey, WindowOutput};
use holdfast_functions::BoundFunction;
use holdfast_functions::nondeterministic::NonDeterministic;

/// What deriving an upsert key needs beside the plan.
#[derive(Clone, Copy)]
pub(crate) struct KeyContext<'a> {
    /// Knows the changelog mode of each source.
    pub registry: &'a dyn ConnectorRegistry,
    /// Whether the key survives filters and inner lookups, after which a `-U` may remain without its `+U`.
    pub allows_filters: bool,
    /// Whether group windows fire early or late, and so update their results.
    pub fires_windows: bool,
    /// It decides which casts keep a key.
    pub level: PlanLevel,
}

/// The upsert key of an updating plan, if it is certain to have one.
pub(crate) fn upsert_key(plan: &LogicalPlan, context: KeyContext<'_>) -> Option<UpsertKey> {
    super::node(plan)?.upsert_key(context)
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

/// An upsert key.
#[derive(Debug, Clone)]
pub(crate) struct UpsertKey {
    parts: usize,
    /// One for each column of the plan.
    roles: Vec<KeyRole>,
}

impl UpsertKey {
    /// The key of these columns, among `width` columns in all.
    pub(crate) fn at(indexes: &[usize], width: usize) -> Self {
        let role = |column| {
            indexes
                .iter()
                .position(|index| *index == column)
                .map_or(KeyRole::Free, KeyRole::Part)
        };
        // A column may be named twice.
        let mut roles: Vec<KeyRole> = (0..width).map(role).collect();
        let mut parts = 0;
        for role in roles.iter_mut().filter(|role| **role != KeyRole::Free) {
            *role = KeyRole::Part(parts);
            parts += 1;
        }
        UpsertKey { parts, roles }
    }

    /// The key of a window aggregation with so many grouping columns: those, and any bound of the window.
    pub(crate) fn of_windows(key_count: usize, output: &[WindowOutput]) -> Self {
        let role = |column: &WindowOutput| match *column {
            WindowOutput::Key(key) => KeyRole::Part(key),
            WindowOutput::Start | WindowOutput::End | WindowOutput::Time => KeyRole::Part(key_count),
            WindowOutput::Aggregate(_) => KeyRole::Free,
        };
        UpsertKey {
            parts: key_count + 1,
            roles: output.iter().map(role).collect(),
        }
    }

    /// The key that an operator with `width` columns declares, unless those lack a part of it.
    pub(crate) fn of_results(key: ResultKey<'_>, width: usize) -> Option<Self> {
        match key {
            ResultKey::Group(count) => Some(Self::at(&(0..count).collect::<Vec<_>>(), width)),
            ResultKey::Window(count, output) => Some(Self::of_windows(count, output)),
            ResultKey::Rank {
                keys, is_numbered, ..
            } if is_numbered => Some(Self::at(&[keys, &[width - 1]].concat(), width)),
            ResultKey::Rank { keys, is_single, .. } => is_single.then(|| Self::at(keys, width)),
        }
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
    pub(crate) fn projected(&self, exprs: &[Expr], input: &ColumnResolver<'_>, level: PlanLevel) -> Self {
        UpsertKey {
            parts: self.parts,
            roles: exprs.iter().map(|expr| self.role(expr, input, level)).collect(),
        }
    }

    /// The key of rows that have only these columns.
    pub(super) fn selected(&self, columns: &[usize]) -> Self {
        UpsertKey {
            parts: self.parts,
            roles: columns.iter().map(|column| self.roles[*column]).collect(),
        }
    }

    /// The key of rows that got further columns, `width` in all.
    pub(crate) fn widened(mut self, width: usize) -> Self {
        self.roles.resize(width, KeyRole::Free);
        self
    }

    fn role(&self, expr: &Expr, input: &ColumnResolver<'_>, level: PlanLevel) -> KeyRole {
        let of = |column| {
            input
                .index_of(column)
                .map_or(KeyRole::Free, |index| self.roles[index])
        };
        match expr {
            Expr::Column(column) => of(column),
            Expr::Alias(alias) => self.role(&alias.expr, input, level),
            Expr::ScalarFunction(call) if is_injective(expr, &call.args, input, level) => {
                self.role(&call.args[0], input, level)
            }
            _ if self.determines(expr, input) => KeyRole::Fixed,
            _ => KeyRole::Free,
        }
    }
}

/// Whether a call has different results for different arguments.
pub(crate) fn is_injective(call: &Expr, args: &[Expr], input: &ColumnResolver<'_>, level: PlanLevel) -> bool {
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
            let rounds = to_scale < from_scale && level.reached(holdfast_common::features::ROUNDED_KEYS);
            !rounds && types::common(&from, to, level).as_ref() == Some(to)
        }
        _ => false,
    }
}
