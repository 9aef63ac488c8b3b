//! Paths into JSON, in the dialect that Flink takes: `lax $.a['b c'][0]`, `[*]`, `..name`, `[1:3]`, `[0,2]`,
//! `[?(@.n > 1)]` and `.length()`.

use super::value::{Json, deeper};
use super::write;
use crate::functions::FunctionError;
use std::borrow::Cow;
use std::cmp::Ordering;

/// A path with its mode.
#[derive(Debug)]
pub(super) struct JsonPath {
    /// Whether what is missing is an empty result instead of an error.
    pub(super) lax: bool,
    steps: Vec<PathStep>,
    /// Whether it ends with `.length()`.
    counts: bool,
}

#[derive(Debug)]
enum PathStep {
    Member(String),
    /// Negative ones count from the end.
    Indexes(Vec<i64>),
    Slice(i64, i64),
    Children,
    /// The value and all below it.
    Descend,
    /// Elements that have a value at a path, which compares to a constant by one of the orderings.
    Filter(Vec<PathStep>, Option<(&'static [Ordering], String)>),
}

const COMPARISONS: [(&str, &[Ordering]); 6] = [
    ("==", &[Ordering::Equal]),
    ("!=", UNEQUAL),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<", &[Ordering::Less]),
    (">", &[Ordering::Greater]),
];
const UNEQUAL: &[Ordering] = &[Ordering::Less, Ordering::Greater];

/// Values that a step may find. Steps like `..` and `[0,0]` multiply them.
const FOUND_MAX: usize = 1 << 20;

impl JsonPath {
    pub(super) fn parse(text: &str) -> Result<JsonPath, FunctionError> {
        let (lax, rest) = match text.trim().split_once(char::is_whitespace) {
            Some((mode, rest)) if mode.eq_ignore_ascii_case("lax") => (true, rest.trim()),
            Some((mode, rest)) if mode.eq_ignore_ascii_case("strict") => (false, rest.trim()),
            _ => (false, text.trim()),
        };
        let counted = rest.strip_suffix(".length()").or(rest.strip_suffix(".size()"));
        let rest = counted.unwrap_or(rest);
        let steps = steps(
            &rest
                .strip_prefix('$')
                .map_or_else(|| format!(".{rest}"), str::to_owned),
        );
        let steps = steps.ok_or_else(|| {
            FunctionError::InvalidPattern(format!(
                "invalid JSON path '{text}'; expected $ followed by .name, ['name'], [n], [a:b], [*], ..name, \
                 [?(@.name == value)] or .length()"
            ))
        })?;
        Ok(JsonPath {
            lax,
            steps,
            counts: counted.is_some(),
        })
    }

    /// The JSON at the path. A path that can find several values gives an array of them.
    pub(super) fn find<'a>(&self, document: Json<'a>) -> Result<Option<Cow<'a, str>>, FunctionError> {
        let is_single = |step: &&PathStep| {
            matches!(step, PathStep::Member(_)) || matches!(step, PathStep::Indexes(all) if all.len() == 1)
        };
        let (single, several) = self
            .steps
            .split_at(self.steps.iter().take_while(is_single).count());
        let start = follow(single, vec![document])?;
        let found = if several.is_empty() || (start.is_empty() && !self.lax) {
            start.first().map(|value| Cow::Borrowed(value.0))
        } else {
            let all: Vec<&str> = follow(several, start)?.iter().map(|value| value.0).collect();
            Some(write::brackets(&all).into())
        };
        if self.counts {
            let found = found.as_deref().map(Json).filter(|value| !value.is_scalar());
            return Ok(found.map(|value| value.children().len().to_string().into()));
        }
        Ok(found.filter(|value| !Json(value).is_null()))
    }
}

fn steps(mut rest: &str) -> Option<Vec<PathStep>> {
    let mut steps = Vec::new();
    while !rest.is_empty() {
        if let Some(inside) = rest.strip_prefix('[') {
            let (step, after) = bracket(inside.trim_start())?;
            steps.push(step);
            rest = after;
            continue;
        }
        rest = rest.strip_prefix('.')?;
        if let Some(after) = rest.strip_prefix('.') {
            steps.push(PathStep::Descend);
            rest = after;
        }
        let (name, after) = rest.split_at(rest.find(['.', '[']).unwrap_or(rest.len()));
        match name {
            "" if after.starts_with('[') => {}
            "*" => steps.push(PathStep::Children),
            _ if name.is_empty() || name.contains([' ', '(']) => return None,
            _ => steps.push(PathStep::Member(name.to_owned())),
        }
        rest = after;
    }
    Some(steps)
}

/// A text between quotes of either kind, and what follows it.
fn quoted(text: &str) -> Option<(&str, &str)> {
    let quote = text.chars().next().filter(|c| ['\'', '"'].contains(c))?;
    text[1..].split_once(quote)
}

/// The step after a `[`, and what follows its `]`.
fn bracket(text: &str) -> Option<(PathStep, &str)> {
    if let Some((name, after)) = quoted(text) {
        return Some((
            PathStep::Member(name.to_owned()),
            after.trim_start().strip_prefix(']')?,
        ));
    }
    if let Some(condition) = text.strip_prefix("?(") {
        let (condition, after) = condition.split_once(")]")?;
        return Some((filter(condition.trim().strip_prefix('@')?)?, after));
    }
    let (inside, after) = text.split_once(']')?;
    let number = |text: &str| text.trim().parse().ok();
    let bound = |text: &str, open| {
        if text.trim().is_empty() {
            Some(open)
        } else {
            number(text)
        }
    };
    let step = match inside.split_once(':') {
        Some((from, to)) => PathStep::Slice(bound(from, 0)?, bound(to, i64::MAX)?),
        None if inside.trim() == "*" => PathStep::Children,
        None => PathStep::Indexes(inside.split(',').map(number).collect::<Option<_>>()?),
    };
    Some((step, after))
}

fn filter(condition: &str) -> Option<PathStep> {
    let Some(at) = condition.find(['=', '!', '<', '>']) else {
        return Some(PathStep::Filter(steps(condition)?, None));
    };
    let (path, rest) = condition.split_at(at);
    let (constant, orderings) = COMPARISONS
        .iter()
        .find_map(|(sign, matches)| Some((rest.strip_prefix(sign)?.trim(), *matches)))?;
    let constant = match quoted(constant) {
        Some((text, "")) => write::quoted(text),
        _ => Json::parse(constant)
            .ok()
            .filter(|value| value.0 == constant)?
            .0
            .to_owned(),
    };
    Some(PathStep::Filter(steps(path.trim())?, Some((orderings, constant))))
}

fn follow<'a>(steps: &[PathStep], mut values: Vec<Json<'a>>) -> Result<Vec<Json<'a>>, FunctionError> {
    for step in steps {
        for value in std::mem::take(&mut values) {
            step.apply(value, 0, &mut values)?;
            if values.len() > FOUND_MAX {
                return Err(FunctionError::LimitExceeded(format!(
                    "the JSON path matches more than {FOUND_MAX} values"
                )));
            }
        }
    }
    Ok(values)
}

impl PathStep {
    fn apply<'a>(
        &self,
        value: Json<'a>,
        depth: usize,
        found: &mut Vec<Json<'a>>,
    ) -> Result<(), FunctionError> {
        let index =
            |n: i64, all: &[Json<'_>]| usize::try_from(if n < 0 { n + all.len() as i64 } else { n }).ok();
        match self {
            PathStep::Member(name) => found.extend(
                value
                    .members()
                    .and_then(|mut all| all.remove(name))
                    .map(|raw| Json(raw.get())),
            ),
            PathStep::Indexes(_) | PathStep::Slice(..) if !value.is_array() => {}
            PathStep::Indexes(indexes) => {
                let all = value.children();
                found.extend(indexes.iter().filter_map(|n| all.get(index(*n, &all)?)));
            }
            PathStep::Slice(from, to) => {
                let all = value.children();
                found.extend(
                    all.iter()
                        .take(index(*to, &all).unwrap_or(0))
                        .skip(index(*from, &all).unwrap_or(0)),
                );
            }
            PathStep::Children => found.extend(value.children()),
            PathStep::Descend => {
                found.push(value);
                for child in value.children() {
                    self.apply(child, deeper(depth)?, found)?;
                }
            }
            PathStep::Filter(path, test) => {
                for candidate in if value.is_array() {
                    value.children()
                } else {
                    vec![value]
                } {
                    let there = follow(path, vec![candidate])?.pop();
                    let matches = test.as_ref().map_or(there.is_some(), |(orderings, constant)| {
                        let order = there.and_then(|there| order(there, Json(constant)));
                        order.map_or(*orderings == UNEQUAL, |order| orderings.contains(&order))
                    });
                    found.extend(matches.then_some(candidate));
                }
            }
        }
        Ok(())
    }
}

/// Numbers and strings are ordered among their like; other values can only be equal.
fn order(a: Json<'_>, b: Json<'_>) -> Option<Ordering> {
    match (a.0.parse::<f64>(), b.0.parse::<f64>()) {
        (Ok(a), Ok(b)) => a.partial_cmp(&b),
        _ if a.0.starts_with('"') && b.0.starts_with('"') => {
            Some(a.text().map_err(drop).cmp(&b.text().map_err(drop)))
        }
        _ => (a == b).then_some(Ordering::Equal),
    }
}
