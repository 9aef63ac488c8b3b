//! Numbers distinct expressions in constant time each. Searching a list for each of thousands of columns is quadratic.

use datafusion_expr::Expr;
use std::collections::HashMap;

/// Expressions in the order in which they were added.
#[derive(Default)]
pub(crate) struct ExprNumbers {
    exprs: Vec<Expr>,
    numbers: HashMap<Expr, usize>,
}

impl ExprNumbers {
    /// Starts with these expressions at their indexes. One that is repeated has the number of its first occurrence.
    pub(crate) fn starting_with(exprs: Vec<Expr>) -> Self {
        let numbered = exprs.iter().cloned().enumerate().rev();
        Self {
            numbers: numbered.map(|(number, expr)| (expr, number)).collect(),
            exprs,
        }
    }

    /// The number of an expression, which is the next one if the expression is new.
    pub(crate) fn add(&mut self, expr: &Expr) -> usize {
        self.get(expr).unwrap_or_else(|| {
            self.numbers.insert(expr.clone(), self.exprs.len());
            self.exprs.push(expr.clone());
            self.exprs.len() - 1
        })
    }

    pub(crate) fn get(&self, expr: &Expr) -> Option<usize> {
        self.numbers.get(expr).copied()
    }

    pub(crate) fn exprs(&self) -> &[Expr] {
        &self.exprs
    }

    pub(crate) fn into_exprs(self) -> Vec<Expr> {
        self.exprs
    }
}
