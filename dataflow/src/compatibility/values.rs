//! The lineage of single values: columns, conditions and aggregates.
//!
//! The *literal* lineage of a value is a digest of its expression's text and its type. The *canonical* one is the same for all
//! orders of its conditions and for wider types, and follows the fields of a `ROW` by their names.

use super::ColumnType;
use super::update_history::AddedIn;
use crate::expr::{ArgumentOrder, CallMeaning, CallTerm, Connective, ExprRef, Term};
use crate::operator::CalcSpec;
use sha2::{Digest, Sha256};

/// Characters of an expression in a label.
const LABEL_CHARS_MAX: usize = 80;

/// A digest of some texts, as sixteen hexadecimal digits.
pub fn digest<'a>(texts: impl IntoIterator<Item = &'a str>) -> String {
    let mut hasher = Sha256::new();
    for text in texts {
        hasher.update((text.len() as u64).to_le_bytes());
        hasher.update(text);
    }
    let first = hasher
        .finalize()
        .iter()
        .take(8)
        .fold(0, |all, byte| all << 8 | u64::from(*byte));
    format!("{first:016x}")
}

/// How lineages are computed. The default gives the literal ones.
#[derive(Debug, Clone, Copy, Default)]
pub struct LineageRules {
    pub is_canonical: bool,
    /// The stored state was computed in another time zone, so no value that depends on the zone has its stored lineage.
    pub is_zone_changed: bool,
    /// A lookup's lineage includes [`super::TableIdentity::search_path`]. That of a job of release 0.4.0 or earlier does not.
    pub has_search_paths: bool,
    /// The rows are also retracted, so a value must be exactly the one that the stored plan has computed.
    pub retracts: bool,
}

/// The type of an `ARRAY`, a `MAP` or a `ROW` before and after an edit that has changed it.
#[derive(Debug, Clone)]
pub struct TypeChange {
    stored: ColumnType,
    own: ColumnType,
}

/// Where the values of a column or an aggregate come from.
#[derive(Debug, Clone, Default)]
pub struct ValueLineage {
    pub id: String,
    pub label: String,
    /// Of a canonical `AND` or `OR`: the sorted lineages of all that it joins.
    pub operands: Option<(Connective, Vec<String>)>,
    /// It depends on kept state.
    pub is_kept: bool,
    /// It depends on a part of kept state that starts empty.
    pub is_added: bool,
    /// When the kept state that it depends on was added; `None` if it depends on none.
    pub added_in: Option<AddedIn>,
    /// It depends on an aggregate of an operator that starts empty as a whole.
    pub is_restarted: bool,
    /// It is NULL in every row that its origin emitted before the edit, also when that row is retracted.
    pub was_null: bool,
    /// It depends on a source's column that is read with other digits or fields now, so a retraction may differ from its row.
    pub is_refined: bool,
    /// Present if its members must be traced one by one.
    pub type_change: Option<TypeChange>,
}

impl ValueLineage {
    /// A column that a stateful operator computes itself.
    pub(crate) fn own(id: String) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// A key column of a stateful operator.
    pub(crate) fn key(index: usize) -> Self {
        Self::own(format!("key {index}"))
    }

    /// A value that is computed from others.
    pub(crate) fn reading<'a>(id: String, arguments: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut value = Self::own(id);
        for argument in arguments {
            value.is_kept |= argument.is_kept;
            value.is_added |= argument.is_added;
            value.added_in = AddedIn::of_both(value.added_in, argument.added_in);
            value.is_restarted |= argument.is_restarted;
            value.is_refined |= argument.is_refined;
        }
        value
    }

    /// Whether it combines state that has the rows from before the edit with state that does not.
    pub(super) fn is_mixed(&self) -> bool {
        self.is_kept && (self.is_added || self.is_restarted)
    }

    /// Whether it depends on a part that an earlier update has added beside kept state.
    pub(super) fn is_late(&self) -> bool {
        self.added_in.is_some_and(AddedIn::is_late)
    }

    /// The lineages of the conditions that a connective joins to this one.
    pub(super) fn operands_of(&self, connective: Connective) -> Vec<String> {
        match &self.operands {
            Some((own, ids)) if *own == connective => ids.clone(),
            _ => vec![self.id.clone()],
        }
    }

    /// Records the type that it had in the stored plan. `is_read`: it comes from a source, and not from converted state.
    pub(super) fn change_type(&mut self, stored: &ColumnType, own: &ColumnType, is_read: bool) {
        let has_other_bytes = stored != own && stored.encoding() != own.encoding();
        self.is_refined = is_read && has_other_bytes;
        self.type_change = (has_other_bytes && !matches!(own, ColumnType::Scalar(_))).then(|| TypeChange {
            stored: stored.clone(),
            own: own.clone(),
        });
    }

    /// Makes it a member of a value whose type has changed. `types`: the member's stored and own one, if it has both.
    fn into_member(mut self, types: Option<(&ColumnType, &ColumnType)>) -> Self {
        if let Some((stored, own)) = types.filter(|(stored, own)| stored.continues_as(own)) {
            let is_read = self.is_refined;
            self.change_type(stored, own, is_read);
            return self;
        }
        Self {
            id: digest(["added member", self.id.as_str()]),
            is_added: self.is_added || self.is_kept,
            is_restarted: self.is_restarted,
            was_null: self.is_kept,
            ..Self::default()
        }
    }

    /// The member of the first argument that a function reads. `select` finds its type.
    fn member(
        function: &str,
        arguments: &[Self],
        select: impl Fn(&ColumnType) -> Option<&ColumnType>,
    ) -> Self {
        let member = derive(function, arguments);
        match arguments.first().and_then(|whole| whole.type_change.as_ref()) {
            Some(change) => member.into_member(select(&change.stored).zip(select(&change.own))),
            None => member,
        }
    }

    /// The first `count` columns that `UNNEST` makes of this `ARRAY` or `MAP`. `elements` is the lineage of its rows.
    pub(crate) fn unnested(&self, elements: &Self, count: usize) -> Vec<Self> {
        let column = |index: usize| derive(&index.to_string(), std::slice::from_ref(elements));
        let Some(change) = &self.type_change else {
            return (0..count).map(column).collect();
        };
        let (stored, own) = (unnested_types(&change.stored), unnested_types(&change.own));
        let traced = |index: usize| {
            let Some((name, ty)) = own.get(index) else {
                // The ordinality.
                return column(stored.len());
            };
            let former = stored.iter().position(|(former, _)| former == name);
            let member = Self {
                is_refined: self.is_refined,
                ..column(former.unwrap_or(index))
            };
            member.into_member(former.map(|former| (stored[former].1, *ty)))
        };
        (0..count).map(traced).collect()
    }
}

/// The columns that `UNNEST` makes of a type, with the names of those that are fields.
fn unnested_types(ty: &ColumnType) -> Vec<(&str, &ColumnType)> {
    match (ty, ty.element()) {
        (ColumnType::Map { key, value }, _) => vec![("key", key.as_ref()), ("value", value.as_ref())],
        (_, Some(ColumnType::Row { fields })) => {
            fields.iter().map(|(name, ty)| (name.as_str(), ty)).collect()
        }
        (_, element) => element.map(|element| ("", element)).into_iter().collect(),
    }
}

pub(crate) fn project(calc: &CalcSpec, input: Vec<ValueLineage>, rules: LineageRules) -> Vec<ValueLineage> {
    match &calc.projection {
        Some(projection) => projection
            .iter()
            .map(|expr| evaluate(expr, &input, rules))
            .collect(),
        None => input,
    }
}

/// The result of a function.
pub(crate) fn derive(function: &str, arguments: &[ValueLineage]) -> ValueLineage {
    let ids = arguments.iter().map(|argument| argument.id.as_str());
    ValueLineage::reading(digest([function].into_iter().chain(ids)), arguments)
}

fn canonical(call: &CallTerm, mut arguments: Vec<ValueLineage>, retracts: bool) -> ValueLineage {
    match &call.meaning {
        CallMeaning::Copy => ValueLineage {
            label: String::new(),
            ..arguments.pop().unwrap_or_default()
        },
        CallMeaning::Field(name) => ValueLineage::member(&call.text, &arguments, |ty| ty.field(name)),
        CallMeaning::Element => ValueLineage::member(&call.text, &arguments, ColumnType::element),
        CallMeaning::Logic(connective) => {
            let operands = arguments
                .iter()
                .flat_map(|argument| argument.operands_of(*connective));
            let mut ids: Vec<String> = operands.collect();
            ids.sort_unstable();
            let name = match connective {
                Connective::And => "AND",
                Connective::Or => "OR",
            };
            let id = digest([name].into_iter().chain(ids.iter().map(String::as_str)));
            ValueLineage {
                operands: Some((*connective, ids)),
                ..ValueLineage::reading(id, &arguments)
            }
        }
        CallMeaning::NullTest => ValueLineage {
            is_refined: arguments
                .iter()
                .any(|value| value.is_refined && value.type_change.is_none()),
            ..derive(&call.text, &arguments)
        },
        CallMeaning::Function {
            name,
            exact_types,
            order,
        } => {
            match *order {
                ArgumentOrder::Written => {}
                ArgumentOrder::Reversed => arguments.reverse(),
                ArgumentOrder::AnyAfter(fixed) => {
                    let fixed = fixed.min(arguments.len());
                    arguments[fixed..].sort_by(|a, b| a.id.cmp(&b.id));
                }
            }
            let types = if retracts { exact_types.as_str() } else { "" };
            let mut value = derive(&format!("{name}|{types}"), &arguments);
            // It reads the new fields of a stored value together with the others.
            value.is_added |= arguments
                .iter()
                .any(|value| value.is_kept && value.type_change.is_some());
            value
        }
    }
}

fn call(call: &CallTerm, arguments: Vec<ValueLineage>, rules: LineageRules) -> ValueLineage {
    let was_null = call.text.starts_with("CAST($ AS") && arguments.iter().all(|argument| argument.was_null);
    let mut value = match rules.is_canonical {
        true => canonical(call, arguments, rules.retracts),
        false => derive(&call.text, &arguments),
    };
    value.was_null |= was_null;
    let precision = call.hidden_precision.as_deref();
    if let Some(precision) = precision.filter(|_| rules.is_canonical) {
        value.id = digest([precision, value.id.as_str()]);
    }
    if call.reads_zone && rules.is_zone_changed {
        value.id = in_another_zone(&value.id);
    }
    value
}

/// A lineage that no stored one equals. Stored lineages do not contain the time zone.
pub(super) fn in_another_zone(id: &str) -> String {
    digest(["in another time zone", id])
}

/// Whether the job's time zone decides an expression's value.
pub(super) fn reads_zone(expr: &ExprRef) -> bool {
    expr.terms()
        .iter()
        .any(|term| matches!(term, Term::Call(call) if call.reads_zone))
}

pub(crate) fn evaluate(expr: &ExprRef, columns: &[ValueLineage], rules: LineageRules) -> ValueLineage {
    let mut stack: Vec<ValueLineage> = Vec::new();
    // The arguments of each open body. A body has the lineage that it would have with copies of them.
    let mut bodies: Vec<Vec<ValueLineage>> = Vec::new();
    for term in expr.terms() {
        let value = match term {
            Term::Column(index) => columns.get(index).cloned().unwrap_or_default(),
            Term::Call(term) => {
                let arguments = stack.split_off(stack.len().saturating_sub(term.argument_count));
                call(&term, arguments, rules)
            }
            Term::BeginBody(count) => {
                bodies.push(stack.split_off(stack.len().saturating_sub(count)));
                continue;
            }
            Term::Argument(index) => {
                let argument = bodies.last().and_then(|arguments| arguments.get(index));
                argument.cloned().unwrap_or_default()
            }
            Term::EndBody => {
                bodies.pop();
                continue;
            }
        };
        stack.push(value);
    }
    let mut value = stack.pop().unwrap_or_default();
    // Terms have only the names of functions. Other code would not retract what the stored plan has computed.
    for call in expr.udf_calls() {
        let function = &call.function;
        let code = if rules.retracts {
            function.code_digest()
        } else {
            String::new()
        };
        let identity = format!("CALL {} {} {code}", function.language.name(), function.class);
        value = derive(&identity, &[value]);
    }
    if value.label.is_empty() {
        value.label = expr.describe().chars().take(LABEL_CHARS_MAX).collect();
    }
    value
}
