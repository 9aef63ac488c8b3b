//! Derives the filters that a join implies for its inputs, so that it does not store rows that can never match.
//!
//! - An OR implies a filter on an input if each of its branches does.
//! - A condition on a key holds for the other side's key too.
//!
//! Filters inside a view or a subquery imply nothing. An update may change them for new rows only, so the other side must keep
//! the rows that those would match.

use super::LogicalJoin;
use super::info::JoinColumns;
use crate::plan;
use crate::plan::predicates::{Equality, any_branch, branches, conjuncts, is_harmless, is_key_candidate};
use crate::types;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{Expr, LogicalPlan, binary_expr};
use holdfast_dataflow::operator::JoinKind;
use holdfast_functions::BoundFunction;

/// For each input, the filters that it does not have yet. A side whose rows are emitted without a match gets none.
pub(super) fn filters(join: &LogicalJoin) -> [Vec<Expr>; 2] {
    let columns = JoinColumns::new(&join.inputs);
    let own: Vec<Expr> = join.conditions.iter().cloned().flat_map(conjuncts).collect();
    let known = join.inputs.each_ref().map(|input| {
        let mut conditions = Vec::new();
        add_known_conditions(input, &mut conditions);
        conditions
    });
    let all = own.iter().chain(known.iter().flatten());
    let (equalities, others): (Vec<&Expr>, Vec<&Expr>) =
        all.partition(|condition| is_key_candidate(condition));
    if others.is_empty() {
        return [Vec::new(), Vec::new()];
    }
    let keys = own
        .iter()
        .filter_map(|condition| EqualValues::of(condition, &equalities, &columns));
    let keys: Vec<EqualValues> = keys.collect();
    [0, 1].map(|side| {
        let mut found: Vec<Expr> = Vec::new();
        for condition in others.iter().filter(|_| !join.options.emits_unmatched(side)) {
            // Several keys may equal one value, so each comes first once.
            for first_key in 0..keys.len().max(1) {
                let derivation = FilterDerivation {
                    columns: &columns,
                    keys: keys[first_key..].iter().chain(&keys[..first_key]).collect(),
                    side,
                    is_applied: columns.is_within(condition, side),
                };
                let filter = derivation.implied(condition);
                let is_new = |filter: &Expr| !known[side].contains(filter) && !found.contains(filter);
                if let Some(filter) = filter.filter(is_new) {
                    found.push(filter);
                }
            }
        }
        found
    })
}

/// Adds the conditions that all rows of a plan meet, as far as its joins and the filters between them tell.
fn add_known_conditions(plan: &LogicalPlan, known: &mut Vec<Expr>) {
    if let LogicalPlan::Filter(filter) = plan {
        known.extend(conjuncts(filter.predicate.clone()));
        add_known_conditions(&filter.input, known);
    } else if let Some(join) = plan::downcast::<LogicalJoin>(plan) {
        if join.options.kind == JoinKind::Inner {
            known.extend(join.conditions.iter().cloned().flat_map(conjuncts));
        }
        for side in (0..2).filter(|side| join.options.emits_unpadded(*side)) {
            add_known_conditions(&join.inputs[side], known);
        }
    }
}

/// A key of a join, and all values that equal it in every pair.
struct EqualValues {
    /// Over the left input, and over the right one.
    key: [Expr; 2],
    all: Vec<Expr>,
}

impl EqualValues {
    /// `None` unless the condition is a key whose equal values no expression can tell apart, as it can 0.0 and -0.0.
    fn of(condition: &Expr, equalities: &[&Expr], columns: &JoinColumns<'_>) -> Option<Self> {
        let key = columns.by_side(&Equality::of(condition)?)?;
        let ty = columns.type_of(&key[0], 0)?;
        if types::is_float(&ty) || ty.is_nested() || columns.type_of(&key[1], 1)? != ty {
            return None;
        }
        let mut all = key.to_vec();
        let mut open = all.clone();
        while let Some(value) = open.pop() {
            for Equality { left, right, .. } in equalities.iter().copied().filter_map(Equality::of) {
                for (one, other) in [(left, right), (right, left)] {
                    if *one == value && !all.contains(other) {
                        all.push(other.clone());
                        open.push(other.clone());
                    }
                }
            }
        }
        Some(Self { key, all })
    }
}

/// Finds what one condition implies for one side of a join.
struct FilterDerivation<'a> {
    columns: &'a JoinColumns<'a>,
    keys: Vec<&'a EqualValues>,
    side: usize,
    /// Whether the condition reads only that side, so that its own parts say nothing new.
    is_applied: bool,
}

impl FilterDerivation<'_> {
    /// A condition on the side that is true wherever `condition` is.
    fn implied(&self, condition: &Expr) -> Option<Expr> {
        let alternatives = branches(condition);
        if alternatives.len() > 1 {
            let implied = alternatives.into_iter().map(|branch| self.implied(branch));
            return any_branch(implied.collect::<Option<_>>()?);
        }
        let terms = split_conjunction(condition);
        if terms.len() > 1 {
            return conjunction(terms.into_iter().filter_map(|term| self.implied(term)));
        }
        let read = self.columns.only(condition)?;
        let filter = match read == self.side && !self.is_applied {
            true => condition.clone(),
            false => self
                .over_keys(condition)
                .or_else(|| self.over_keys(&self.widened(condition, read)?))?,
        };
        is_harmless(&filter).then_some(filter)
    }

    /// The condition with the side's keys for the values that equal them, if it reads nothing else.
    fn over_keys(&self, condition: &Expr) -> Option<Expr> {
        let mut reads_other_column = false;
        let replaced = condition.clone().transform_down(|part| {
            let equal = self.keys.iter().find(|values| values.all.contains(&part));
            let key = equal.map(|values| values.key[self.side].clone());
            Ok(match key.filter(|key| *key != part) {
                Some(key) => Transformed::new(key, true, TreeNodeRecursion::Jump),
                None => {
                    reads_other_column |= matches!(part, Expr::Column(_));
                    Transformed::no(part)
                }
            })
        });
        replaced
            .ok()
            .filter(|_| !reads_other_column)
            .map(|replaced| replaced.data)
    }

    /// `n > 5` as `CAST(n AS BIGINT) > 5`, if a key equals such a cast to a larger integer. `read` is the condition's side.
    fn widened(&self, condition: &Expr, read: usize) -> Option<Expr> {
        let value: &Expr = match condition {
            Expr::BinaryExpr(comparison) => &comparison.left,
            Expr::InList(list) => &list.expr,
            _ => return None,
        };
        let narrow = self.columns.type_of(value, read).filter(types::is_integer)?;
        let (wide, ty) = self.keys.iter().flat_map(|values| &values.all).find_map(|wide| {
            let (Expr::ScalarFunction(call), Some(cast)) = (wide, BoundFunction::of(wide)) else {
                return None;
            };
            let is_wider =
                types::is_integer(&cast.result) && cast.result.primitive_width() > narrow.primitive_width();
            (cast.name == "CAST" && is_wider && call.args.first() == Some(value))
                .then_some((wide.clone(), &cast.result))
        })?;
        let constant = |item: &Expr| Some(Expr::Literal(item.as_literal()?.cast_to(ty).ok()?, None));
        match condition {
            Expr::BinaryExpr(comparison) => {
                Some(binary_expr(wide, comparison.op, constant(&comparison.right)?))
            }
            Expr::InList(list) => Some(wide.in_list(
                list.list.iter().map(constant).collect::<Option<_>>()?,
                list.negated,
            )),
            _ => None,
        }
    }
}
