//! `UNNEST`: a row for each element of an array or entry of a map. It has the kind of the row that it comes from.

use super::{ExplainContext, OperatorProperties, name, numbers, when};

/// The output has the kept columns, then those of the element, then perhaps its place.
#[derive(Debug, Clone)]
pub struct UnnestSpec {
    /// The input's ARRAY or MAP. An element that is a ROW gives a column for each field, a map's entry gives key and value.
    pub column: usize,
    /// The input's columns that stand beside each element.
    pub kept: Vec<usize>,
    /// `WITH ORDINALITY`: the element's place, an INT counted from 1.
    pub ordinality: bool,
    /// `LEFT JOIN`: a row without elements stays, with NULLs.
    pub outer: bool,
}

impl UnnestSpec {
    fn line(&self, column: &str) -> String {
        format!(
            "Unnest {column}{}{}",
            when(self.ordinality, " with ordinality"),
            when(self.outer, " left")
        )
    }
}

impl OperatorProperties for UnnestSpec {
    fn kind(&self) -> &'static str {
        "unnest"
    }

    fn name(&self) -> String {
        "Unnest".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "{} kept [{}]",
            self.line(&self.column.to_string()),
            numbers(&self.kept)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        self.line(&name(context.inputs, self.column))
    }
}
