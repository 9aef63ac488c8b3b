//! Derives the filters that a join implies for its inputs, so that it does not store rows that can never match.
//!
//! - An OR implies a filter on an input if each of its branches does.
//! - A condition on a key holds for the other side's key too.
//!
//! Filters inside a view or a subquery imply nothing. An update may change them for new rows only, so the other side must keep
//! the rows that those would match.

use super::LogicalJoin;
use super::info::JoinColumns;
use crate::plan::predicates::{Equality, any_branch, branches, conjuncts, is_harmless, is_key_candidate};
use crate::plan::{self, ExprNumbers};
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::utils::{conjunction, split_conjunction};
use datafusion_expr::{Expr, LogicalPlan, binary_expr};
use holdfast_dataflow::operator::JoinKind;
use holdfast_functions::BoundFunction;
use std::cell::Cell;
use std::collections::BTreeMap;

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
    let keys = JoinKeys::of(&own, &equalities, &columns);
    [0, 1].map(|side| {
        let known = ExprNumbers::starting_with(known[side].clone());
        let mut found = ExprNumbers::default();
        for condition in others.iter().filter(|_| !join.options.emits_unmatched(side)) {
            // Several keys may equal one value, so each comes first once.
            let mut next_first_key = Some(0);
            while let Some(first_key) = next_first_key {
                let derivation = FilterDerivation {
                    columns: &columns,
                    keys: &keys,
                    first_key,
                    same_until_key: Cell::new(usize::MAX),
                    side,
                    is_applied: columns.is_within(condition, side),
                };
                let filter = derivation.implied(condition);
                if let Some(filter) = filter.filter(|filter| known.get(filter).is_none()) {
                    found.add(&filter);
                }
                next_first_key = derivation.same_until_key.get().checked_add(1);
            }
        }
        found.into_exprs()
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

/// The keys of a join, by the values that equal them in every pair.
struct JoinKeys {
    /// Each over the left input, and over the right one.
    keys: Vec<[Expr; 2]>,
    values: ExprNumbers,
    /// For each value, the first of those that equal it.
    classes: Vec<usize>,
    /// For each such first value, the keys that equal it, in their order.
    keys_of_class: Vec<Vec<usize>>,
    /// The arguments of the values that are casts to an integer, and for each of them those casts.
    cast_values: ExprNumbers,
    casts: Vec<Vec<Expr>>,
}

impl JoinKeys {
    /// `own` are the join's conditions, and `equalities` all known ones between two values.
    fn of(own: &[Expr], equalities: &[&Expr], columns: &JoinColumns<'_>) -> Self {
        let mut values = ExprNumbers::default();
        let pairs = equalities.iter().copied().filter_map(Equality::of);
        let pairs: Vec<[usize; 2]> = pairs
            .map(|equality| [values.add(equality.left), values.add(equality.right)])
            .collect();
        let classes = classes(values.exprs().len(), &pairs);
        let keys: Vec<[Expr; 2]> = own
            .iter()
            .filter_map(|condition| exact_key(condition, columns))
            .collect();
        let mut keys_of_class = vec![Vec::new(); classes.len()];
        for (index, key) in keys.iter().enumerate() {
            if let Some(value) = values.get(&key[0]) {
                keys_of_class[classes[value]].push(index);
            }
        }
        let mut cast_values = ExprNumbers::default();
        let mut casts: Vec<Vec<Expr>> = Vec::new();
        for value in values.exprs() {
            if let Some((argument, _)) = integer_cast(value) {
                let number = cast_values.add(argument);
                casts.resize(cast_values.exprs().len(), Vec::new());
                casts[number].push(value.clone());
            }
        }
        Self {
            keys,
            values,
            classes,
            keys_of_class,
            cast_values,
            casts,
        }
    }

    /// The indexes of the keys that equal a value, in their order.
    fn equal_to(&self, value: &Expr) -> &[usize] {
        match self.values.get(value) {
            Some(value) => &self.keys_of_class[self.classes[value]],
            None => &[],
        }
    }
}

/// For each of `count` values, the first one that a chain of these pairs makes equal to it.
fn classes(count: usize, pairs: &[[usize; 2]]) -> Vec<usize> {
    let mut partners = vec![Vec::new(); count];
    for &[one, other] in pairs {
        partners[one].push(other);
        partners[other].push(one);
    }
    let mut classes = vec![usize::MAX; count];
    for first in 0..count {
        let mut open = vec![first];
        while let Some(value) = open.pop() {
            classes[value] = classes[value].min(first);
            open.append(&mut partners[value]);
        }
    }
    classes
}

/// The two values of a condition, if it is a key whose equal values no expression can tell apart, as it can 0.0 and -0.0.
fn exact_key(condition: &Expr, columns: &JoinColumns<'_>) -> Option<[Expr; 2]> {
    let key = columns.by_side(&Equality::of(condition)?)?;
    let ty = columns.type_of(&key[0], 0)?;
    (!types::is_float(&ty) && !ty.is_nested() && columns.type_of(&key[1], 1)? == ty).then_some(key)
}

/// The argument and the type of a cast to an integer.
fn integer_cast(value: &Expr) -> Option<(&Expr, &DataType)> {
    let (Expr::ScalarFunction(call), Some(cast)) = (value, BoundFunction::of(value)) else {
        return None;
    };
    let argument = call.args.first()?;
    (cast.name == "CAST" && types::is_integer(&cast.result)).then_some((argument, &cast.result))
}

/// Finds what one condition implies for one side of a join.
struct FilterDerivation<'a> {
    columns: &'a JoinColumns<'a>,
    keys: &'a JoinKeys,
    /// Among several keys it chooses the next one from this index on, or else the first of all.
    first_key: usize,
    /// With any later `first_key` up to this one, it would have made the same choices so far.
    same_until_key: Cell<usize>,
    side: usize,
    /// Whether the condition reads only that side, so that its own parts say nothing new.
    is_applied: bool,
}

impl FilterDerivation<'_> {
    /// Chooses one of some keys, which are in their order.
    fn choose(&self, keys: &[usize]) -> Option<usize> {
        let next = keys.get(keys.partition_point(|key| *key < self.first_key));
        if let Some(next) = next.filter(|_| keys.len() > 1) {
            self.same_until_key.set(self.same_until_key.get().min(*next));
        }
        next.or(keys.first()).copied()
    }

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
            let equal = self.choose(self.keys.equal_to(&part));
            let key = equal.map(|key| self.keys.keys[key][self.side].clone());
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
        let casts = &self.keys.casts[self.keys.cast_values.get(value)?];
        let with_key = casts.iter().filter_map(|wide| {
            let (_, ty) =
                integer_cast(wide).filter(|(_, ty)| ty.primitive_width() > narrow.primitive_width())?;
            Some((self.choose(self.keys.equal_to(wide))?, (wide.clone(), ty)))
        });
        let mut by_key: BTreeMap<usize, _> = with_key.collect();
        let key = self.choose(&Vec::from_iter(by_key.keys().copied()))?;
        let (wide, ty) = by_key.remove(&key)?;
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
