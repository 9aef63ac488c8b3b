//! Names with their qualifiers: `catalog.database.table`.

use super::position::Locate;
use crate::error::{PlanError, Pos, Result};
use sqlparser::ast::{Ident, ObjectName};
use std::fmt;

/// A name as it is written.
#[derive(Debug, Clone)]
pub(crate) struct QualifiedName {
    /// The parts before the last dot.
    pub qualifiers: Vec<String>,
    pub last: Ident,
    pub pos: Pos,
}

impl QualifiedName {
    /// The name of these parts; `pos` is used where the parser kept no position.
    pub(crate) fn of(parts: &[Ident], pos: Pos) -> Result<Self> {
        let (last, qualifiers) = parts
            .split_last()
            .ok_or_else(|| PlanError::syntax(pos, "syntax error: expected a name"))?;
        Ok(QualifiedName {
            qualifiers: qualifiers.iter().map(|part| part.value.clone()).collect(),
            last: last.clone(),
            pos: pos.ident(&parts[0]),
        })
    }
}

/// The parts of a name that the parser has read.
pub(crate) fn parts(name: &ObjectName) -> Vec<Ident> {
    name.0
        .iter()
        .filter_map(|part| part.as_ident().cloned())
        .collect()
}

impl fmt::Display for QualifiedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.qualifiers.iter().try_for_each(|part| write!(f, "{part}."))?;
        f.write_str(&self.last.value)
    }
}
