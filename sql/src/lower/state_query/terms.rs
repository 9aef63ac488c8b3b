//! Numbers for values and for sets of rows. Two plans give a value the same number if they compute it alike from the same rows,
//! whatever its name is and however its expression is split over projections.

use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::plan::UdfCallSite;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, DataFusionError};
use datafusion_expr::{Expr, Operator, binary_expr, lit};
use holdfast_common::limits::SQL_PARTS_MAX;
use holdfast_functions::nondeterministic::NonDeterministic;
use std::collections::HashMap;

/// Precedes the name in the label of a table's column.
const COLUMN_LABEL: &str = "column ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct TermId(usize);

#[derive(Clone, PartialEq, Eq, Hash)]
enum TermDefinition {
    /// One operator or call, whose arguments are placeholders of other terms. A query can compute it from those.
    Computed(Expr),
    /// Equal to the terms with the same label and parts. A query can only read it from state.
    Opaque(String, Vec<TermId>),
}

/// All terms of a job and of its views.
#[derive(Default)]
pub(super) struct TermTable {
    definitions: Vec<TermDefinition>,
    ids: HashMap<TermDefinition, TermId>,
}

fn placeholder(id: TermId) -> Expr {
    Expr::Column(Column::new_unqualified(id.0.to_string()))
}

fn id_of(placeholder: &Expr) -> DataFusionResult<TermId> {
    let number = placeholder
        .try_as_col()
        .and_then(|column| column.name.parse().ok());
    number
        .map(TermId)
        .ok_or_else(|| DataFusionError::Internal(format!("{placeholder} is not a term")))
}

/// Whether a query gets the job's value if it evaluates the root of an expression again. A query has no user-defined functions
/// of the job.
pub(super) fn is_repeatable(expr: &Expr) -> bool {
    NonDeterministic::of(expr).is_none() && UdfCallSite::of(expr).is_none()
}

impl TermTable {
    fn add(&mut self, definition: TermDefinition) -> TermId {
        *self.ids.entry(definition).or_insert_with_key(|definition| {
            self.definitions.push(definition.clone());
            TermId(self.definitions.len() - 1)
        })
    }

    pub(super) fn opaque(&mut self, label: impl Into<String>, parts: Vec<TermId>) -> TermId {
        self.add(TermDefinition::Opaque(label.into(), parts))
    }

    pub(super) fn table_column(&mut self, name: &str, table: TermId) -> TermId {
        self.opaque(format!("{COLUMN_LABEL}{name}"), vec![table])
    }

    /// An expression for a term over the columns of tables, for messages; `None` if it needs other values.
    pub(super) fn over_table_columns(&self, id: TermId) -> Option<Expr> {
        let mut known = HashMap::new();
        for (number, definition) in self.definitions.iter().enumerate() {
            if let TermDefinition::Opaque(label, _) = definition
                && let Some(name) = label.strip_prefix(COLUMN_LABEL)
            {
                known.insert(TermId(number), Expr::Column(Column::new_unqualified(name)));
            }
        }
        self.express(id, &known)
    }

    /// A term that equals no other.
    pub(super) fn unique(&mut self) -> TermId {
        self.opaque(format!("unique {}", self.definitions.len()), Vec::new())
    }

    /// A term that depends neither on the order of its members nor on repeated ones.
    pub(super) fn set(&mut self, members: impl IntoIterator<Item = TermId>) -> TermId {
        let mut members = Vec::from_iter(members);
        members.sort_unstable();
        members.dedup();
        self.opaque("set", members)
    }

    /// The term of `value op constant`.
    pub(super) fn comparison(&mut self, value: TermId, op: Operator, constant: i64) -> TermId {
        let constant = self.add(TermDefinition::Computed(lit(constant)));
        let comparison = binary_expr(placeholder(value), op, placeholder(constant));
        self.add(TermDefinition::Computed(comparison))
    }

    /// The terms of expressions over `schema`, whose columns have the terms `columns`.
    pub(super) fn of_exprs(
        &mut self,
        exprs: &[Expr],
        schema: &DFSchema,
        columns: &[TermId],
    ) -> DataFusionResult<Vec<TermId>> {
        let input = ColumnResolver::new(schema);
        let mut ids = Vec::with_capacity(exprs.len());
        for expr in exprs {
            let numbered = expr.clone().transform_up(|part| {
                let id = match &part {
                    Expr::Column(column) => columns[input.require(column)?],
                    Expr::Alias(alias) => id_of(&alias.expr)?,
                    _ if is_repeatable(&part) => self.add(TermDefinition::Computed(part)),
                    _ => {
                        let call = self.add(TermDefinition::Computed(part));
                        self.opaque("unrepeatable", vec![call])
                    }
                };
                Ok(Transformed::yes(placeholder(id)))
            })?;
            ids.push(id_of(&numbered.data)?);
        }
        Ok(ids)
    }

    /// The same computation over copies of its opaque terms, so that a self-join has two values of each column. `done` has the
    /// results so far for this `tag`.
    pub(super) fn tagged(
        &mut self,
        id: TermId,
        tag: TermId,
        done: &mut HashMap<TermId, TermId>,
    ) -> DataFusionResult<TermId> {
        if let Some(tagged) = done.get(&id) {
            return Ok(*tagged);
        }
        let tagged = match self.definitions[id.0].clone() {
            TermDefinition::Opaque(..) => self.opaque("tagged", vec![tag, id]),
            TermDefinition::Computed(expr) => {
                let over_tagged = expr.map_children(|argument| {
                    let tagged = self.tagged(id_of(&argument)?, tag, done)?;
                    Ok(Transformed::yes(placeholder(tagged)))
                })?;
                self.add(TermDefinition::Computed(over_tagged.data))
            }
        };
        done.insert(id, tagged);
        Ok(tagged)
    }

    /// An expression for a term over the `known` ones; `None` if it needs others.
    pub(super) fn express(&self, id: TermId, known: &HashMap<TermId, Expr>) -> Option<Expr> {
        // Views that each repeat a column of the one below make the expression exponentially large.
        let mut parts_left = SQL_PARTS_MAX;
        self.express_within(id, known, &mut parts_left)
    }

    fn express_within(
        &self,
        id: TermId,
        known: &HashMap<TermId, Expr>,
        parts_left: &mut usize,
    ) -> Option<Expr> {
        *parts_left = parts_left.checked_sub(1)?;
        let expr = match (&self.definitions[id.0], known.get(&id)) {
            // Some functions need a constant, also where a column has the same value.
            (TermDefinition::Computed(constant @ Expr::Literal(..)), _) => return Some(constant.clone()),
            (_, Some(known)) => return Some(known.clone()),
            (TermDefinition::Opaque(..), None) => return None,
            (TermDefinition::Computed(expr), None) => expr.clone(),
        };
        let mut is_complete = true;
        let filled = expr.map_children(|argument| {
            let value = self.express_within(id_of(&argument)?, known, parts_left);
            is_complete &= value.is_some();
            Ok(Transformed::yes(value.unwrap_or(argument)))
        });
        filled.ok().filter(|_| is_complete).map(|filled| filled.data)
    }
}
