//! The upsert key of a plan: columns of which no two rows have the same values at a time, whose changes keep their order, and
//! whose every `-U` is followed by a `+U` or a `-D` of the same values. Whoever goes by that key can pass over `-U`.

use super::drawn::Drawing;
use super::flow::Lowering;
use crate::functions::Native;
use crate::functions::drawn::Draw;
use crate::lookup::Columns;
use crate::nodes;
use crate::operation::{Action, Operation};
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_dataflow::connector::Changelog;

/// What a column is to the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It has another value for each value of this part of the key.
    Part(usize),
    /// It follows from the key.
    Fixed,
    /// An update may change it.
    Free,
}

/// An upsert key.
#[derive(Debug, Clone)]
pub(super) struct UpsertKey {
    parts: usize,
    /// One for each column of the plan.
    roles: Vec<Role>,
}

impl UpsertKey {
    /// The key of these columns, among `width` columns in all.
    pub(super) fn at(places: &[usize], width: usize) -> Self {
        let role = |column| {
            places
                .iter()
                .position(|place| *place == column)
                .map_or(Role::Free, Role::Part)
        };
        // A column may be named twice.
        let mut roles: Vec<Role> = (0..width).map(role).collect();
        let mut parts = 0;
        for role in roles.iter_mut().filter(|role| **role != Role::Free) {
            *role = Role::Part(parts);
            parts += 1;
        }
        UpsertKey { parts, roles }
    }

    /// Whether these columns tell rows apart exactly as the key does.
    pub(super) fn is(&self, columns: &[usize]) -> bool {
        let has = |role| columns.iter().any(|column| self.roles[*column] == role);
        !has(Role::Free) && (0..self.parts).all(|part| has(Role::Part(part)))
    }

    /// A column for each of its parts, if none is lost.
    pub(super) fn columns(&self) -> Option<Vec<usize>> {
        (0..self.parts)
            .map(|part| self.roles.iter().position(|role| *role == Role::Part(part)))
            .collect()
    }

    /// The columns that depend on the key alone.
    pub(super) fn determined_columns(&self) -> Vec<usize> {
        (0..self.roles.len())
            .filter(|column| self.roles[*column] != Role::Free)
            .collect()
    }

    /// Whether an expression depends on the key alone.
    pub(super) fn determines(&self, expr: &Expr, input: &Columns<'_>) -> bool {
        self.role(expr, input) != Role::Free
    }

    /// The key behind a projection.
    pub(super) fn projected(&self, exprs: &[Expr], input: &Columns<'_>) -> Self {
        UpsertKey {
            parts: self.parts,
            roles: exprs.iter().map(|expr| self.role(expr, input)).collect(),
        }
    }

    /// The key of rows that got further columns, `width` in all.
    pub(super) fn widened(mut self, width: usize) -> Self {
        self.roles.resize(width, Role::Free);
        self
    }

    fn role(&self, expr: &Expr, input: &Columns<'_>) -> Role {
        let of = |column| {
            input
                .index_of(column)
                .map_or(Role::Free, |place| self.roles[place])
        };
        match expr {
            Expr::Column(column) => of(column),
            Expr::Alias(alias) => self.role(&alias.expr, input),
            Expr::ScalarFunction(call) if keeps_apart(expr, &call.args, input) => {
                self.role(&call.args[0], input)
            }
            _ if expr
                .column_refs()
                .into_iter()
                .any(|column| of(column) == Role::Free) =>
            {
                Role::Free
            }
            _ if expr.exists(|part| Ok(Draw::of(part).is_some())).unwrap_or(true) => Role::Free,
            _ => Role::Fixed,
        }
    }
}

/// Whether a call has different results for different arguments.
pub(super) fn keeps_apart(call: &Expr, args: &[Expr], input: &Columns<'_>) -> bool {
    let (Some(function), [value]) = (Native::of(call), args) else {
        return false;
    };
    let is_exact = |ty: &DataType| types::as_decimal(ty).is_some();
    match (function.name, value.get_type(input.schema()), &function.result) {
        ("NOT_NULL", ..) => true,
        ("CAST", Ok(from), DataType::Utf8) => {
            function.text == "STRING" && (is_exact(&from) || from == DataType::Date32)
        }
        ("CAST", Ok(from), to) => {
            is_exact(&from) && is_exact(to) && types::common(&from, to).as_ref() == Some(to)
        }
        _ => false,
    }
}

impl Lowering<'_> {
    /// The upsert key of a plan whose rows change, if it is sure to have one.
    pub(super) fn upsert_key(&self, plan: &LogicalPlan) -> Option<UpsertKey> {
        self.key_of(plan, false)
    }

    /// As [`Self::upsert_key`], but also behind filters and inner lookups, where a `-U` may remain without its `+U`.
    pub(super) fn filtered_key(&self, plan: &LogicalPlan) -> Option<UpsertKey> {
        self.key_of(plan, true)
    }

    fn key_of(&self, plan: &LogicalPlan, allows_filters: bool) -> Option<UpsertKey> {
        let width = plan.schema().fields().len();
        match plan {
            LogicalPlan::TableScan(scan) => {
                let table = nodes::scanned(&scan.source)?;
                let changes = self.connector_of(table).ok()?.changelog() != Changelog::Append;
                let mut key = UpsertKey::at(&table.key(), table.schema.fields().len());
                if let Some(read) = &scan.projection {
                    key.roles = read.iter().map(|column| key.roles[*column]).collect();
                }
                (changes && key.parts > 0).then_some(key)
            }
            LogicalPlan::SubqueryAlias(alias) => self.key_of(&alias.input, allows_filters),
            // A condition on other columns may let a `-U` pass and swallow its `+U`.
            LogicalPlan::Filter(filter) => {
                let input = Columns::new(filter.input.schema());
                self.key_of(&filter.input, allows_filters)
                    .filter(|key| allows_filters || key.determines(&filter.predicate, &input))
            }
            LogicalPlan::Projection(projection) => {
                let key = self.key_of(&projection.input, allows_filters)?;
                Some(key.projected(&projection.expr, &Columns::new(projection.input.schema())))
            }
            LogicalPlan::Extension(extension) if let Some(drawing) = Drawing::of(extension) => {
                // Its Recall keeps the order of a key's changes only if its input has an upsert key.
                let key = self.upsert_key(&drawing.input)?;
                let is_recalled_by_key = key.columns().is_some();
                (is_recalled_by_key || !allows_filters).then(|| key.widened(width))
            }
            _ => {
                let operation = Operation::of(plan)?;
                match &operation.action {
                    Action::Group { keys, .. } => Some(UpsertKey::at(&(0..*keys).collect::<Vec<_>>(), width)),
                    Action::Rank(ranking) => {
                        let mut places = operation.places(operation.keys()).ok()?;
                        let has_one_place = ranking.last == Some(ranking.first);
                        places.extend((!has_one_place).then(|| width.saturating_sub(1)));
                        (has_one_place || !operation.added.is_empty()).then(|| UpsertKey::at(&places, width))
                    }
                    // In an outer join each row stays, whatever is found for it.
                    Action::Join(joining) if joining.looks_up && (allows_filters || joining.pads(1)) => {
                        Some(self.key_of(&operation.inputs[0], allows_filters)?.widened(width))
                    }
                    Action::Join(_) | Action::Unnest { .. } => None,
                }
            }
        }
    }
}
