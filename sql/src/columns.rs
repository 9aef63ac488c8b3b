//! Resolves column names in constant time. Arrow's and DataFusion's schemas search linearly, which makes resolving every column
//! of a wide table quadratic.

use crate::error::DataFusionResult;
use arrow::datatypes::{FieldRef, Schema};
use datafusion_common::{Column, DFSchema, ExprSchema};
use std::collections::{HashMap, HashSet};

#[derive(Debug)]
pub(crate) struct ColumnResolver<'a> {
    schema: &'a DFSchema,
    by_name: HashMap<&'a str, Vec<usize>>,
}

impl<'a> ColumnResolver<'a> {
    pub(crate) fn new(schema: &'a DFSchema) -> Self {
        let mut by_name: HashMap<&str, Vec<usize>> = HashMap::with_capacity(schema.fields().len());
        for (index, field) in schema.fields().iter().enumerate() {
            by_name.entry(field.name()).or_default().push(index);
        }
        ColumnResolver { schema, by_name }
    }

    pub(crate) fn schema(&self) -> &'a DFSchema {
        self.schema
    }

    /// Indexes of all columns of a name, in their order.
    pub(crate) fn named(&self, name: &str) -> &[usize] {
        self.by_name.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    /// The index of a column, as [`DFSchema::maybe_index_of_column`] has it.
    pub(crate) fn index_of(&self, column: &Column) -> Option<usize> {
        let is_it = |index: &&usize| match (&column.relation, self.schema.qualified_field(**index).0) {
            (Some(wanted), Some(table)) => wanted.resolved_eq(table),
            (Some(_), None) => false,
            (None, _) => true,
        };
        self.named(&column.name).iter().find(is_it).copied()
    }

    /// The index of a column that must exist.
    pub(crate) fn require(&self, column: &Column) -> DataFusionResult<usize> {
        self.index_of(column)
            .map_or_else(|| self.schema.index_of_column(column), Ok)
    }
}

impl ExprSchema for ColumnResolver<'_> {
    fn field_from_column(&self, column: &Column) -> DataFusionResult<&FieldRef> {
        let may_be_ambiguous = column.relation.is_none() && self.named(&column.name).len() > 1;
        match self.index_of(column) {
            Some(index) if !may_be_ambiguous => Ok(self.schema.field(index)),
            _ => self.schema.field_from_column(column),
        }
    }
}

/// The index of every column of a schema whose names are distinct.
pub(crate) fn indexes_by_name(schema: &Schema) -> HashMap<&str, usize> {
    let names = schema.fields().iter().map(|field| field.name().as_str());
    names.enumerate().map(|(index, name)| (name, index)).collect()
}

/// The indexes of the named columns that a schema has.
pub(crate) fn indexes_of(schema: &Schema, names: &[&str]) -> Vec<usize> {
    let indexes = indexes_by_name(schema);
    names
        .iter()
        .filter_map(|name| indexes.get(name).copied())
        .collect()
}

/// Names made distinct: `again` makes another of a name that was there before, by a number from `first` on.
pub(crate) fn distinct(
    names: impl Iterator<Item = String>,
    first: usize,
    again: impl Fn(&str, usize) -> String,
) -> Vec<String> {
    let mut taken = HashSet::new();
    // What was tried for a name is taken forever.
    let mut next: HashMap<String, usize> = HashMap::new();
    let mut out = Vec::new();
    for name in names {
        let mut candidate = name.clone();
        while !taken.insert(candidate.clone()) {
            let n = next.entry(name.clone()).or_insert(first);
            candidate = again(&name, *n);
            *n += 1;
        }
        out.push(candidate);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_was_made_is_taken_too() {
        let names = ["a", "a", "a0", "a", "b", "a0"].map(str::to_owned);
        let made = distinct(names.into_iter(), 0, |name, n| format!("{name}{n}"));
        assert_eq!(made, ["a", "a0", "a00", "a1", "b", "a01"]);
    }
}
