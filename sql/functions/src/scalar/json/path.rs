//! Paths into JSON, in the dialect that Flink takes: `lax $.a['b c'][0]`, `[*]`, `..name`, `[1:3]`, `[0,2]`,
//! `[?(@.n > 1)]` and `.length()`.

use super::index::DocumentIndex;
use super::value::{Json, JsonBuffers, deeper};
use super::write;
use crate::FunctionError;
use std::cmp::Ordering;
use std::fmt::Write as _;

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
    /// Elements that pass all tests of one of the alternatives.
    Filter(Vec<Vec<FilterTest>>),
}

/// Whether there is a value at a path, which compares to a constant by one of the orderings.
#[derive(Debug)]
struct FilterTest {
    path: Vec<PathStep>,
    comparison: Option<(&'static [Ordering], String)>,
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
        let tests = |all| split_unquoted(all, "&&").into_iter().map(filter_test).collect();
        let alternatives = split_unquoted(condition, "||").into_iter().map(tests);
        return Some((PathStep::Filter(alternatives.collect::<Option<_>>()?), after));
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

/// The operands of `&&` or `||`, each of which begins with `@`.
fn split_unquoted<'t>(text: &'t str, operator: &str) -> Vec<&'t str> {
    let mut operands = Vec::new();
    let mut start = 0;
    let mut quote = None;
    for (at, c) in text.char_indices() {
        match (quote, c) {
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, _)
                if text[at..]
                    .strip_prefix(operator)
                    .is_some_and(|rest| rest.trim_start().starts_with('@')) =>
            {
                operands.push(&text[start..at]);
                start = at + operator.len();
            }
            _ => {}
        }
    }
    operands.push(&text[start..]);
    operands
}

fn filter_test(text: &str) -> Option<FilterTest> {
    let condition = text.trim().strip_prefix('@')?;
    let Some(at) = condition.find(['=', '!', '<', '>']) else {
        return Some(FilterTest {
            path: steps(condition)?,
            comparison: None,
        });
    };
    let (path, rest) = condition.split_at(at);
    let (constant, orderings) = COMPARISONS
        .iter()
        .find_map(|(sign, matches)| Some((rest.strip_prefix(sign)?.trim(), *matches)))?;
    let constant = match quoted(constant) {
        Some((text, "")) => {
            let mut json = String::new();
            write::quoted(text, &mut json);
            json
        }
        _ => Json::parse(constant)
            .ok()
            .filter(|value| value.0 == constant)?
            .0
            .to_owned(),
    };
    Some(FilterTest {
        path: steps(path.trim())?,
        comparison: Some((orderings, constant)),
    })
}

#[derive(Clone, Copy)]
pub(super) enum PathMatch<'a> {
    Value(Json<'a>),
    /// An array of the values that the search holds, for a path that can find several.
    Several,
    /// The result of `.length()`.
    Count(usize),
}

impl PathMatch<'_> {
    pub(super) fn is_array(self) -> bool {
        matches!(self, Self::Several) || matches!(self, Self::Value(value) if value.is_array())
    }

    pub(super) fn is_object(self) -> bool {
        matches!(self, Self::Value(value) if value.is_object())
    }
}

/// Follows paths, with memory that the rows of a batch share.
#[derive(Default)]
pub(super) struct PathSearch<'a> {
    found: Vec<Json<'a>>,
    /// A stack, with the children of each value that a step is looking into.
    children: Vec<Json<'a>>,
    pub(super) buffers: JsonBuffers<'a>,
}

impl<'a> PathSearch<'a> {
    /// The JSON at a path, unless it is `null`.
    pub(super) fn find(
        &mut self,
        path: &JsonPath,
        document: Json<'a>,
    ) -> Result<Option<PathMatch<'a>>, FunctionError> {
        self.find_below(path, &path.steps, Some(document))
    }

    /// The same, where the index resolves the members with which the path begins.
    pub(super) fn find_indexed(
        &mut self,
        path: &JsonPath,
        document: DocumentIndex<'a, '_>,
    ) -> Result<Option<PathMatch<'a>>, FunctionError> {
        let mut reached = Some(document);
        let mut steps = &path.steps[..];
        while let [PathStep::Member(name), later @ ..] = steps {
            reached = reached.and_then(|object| object.member(name));
            steps = later;
        }
        self.find_below(path, steps, reached.map(DocumentIndex::value))
    }

    /// Follows the last `steps` of a path from the value that the earlier ones have reached.
    fn find_below(
        &mut self,
        path: &JsonPath,
        steps: &[PathStep],
        reached: Option<Json<'a>>,
    ) -> Result<Option<PathMatch<'a>>, FunctionError> {
        let is_single = |step: &&PathStep| {
            matches!(step, PathStep::Member(_)) || matches!(step, PathStep::Indexes(all) if all.len() == 1)
        };
        let (single, several) = steps.split_at(steps.iter().take_while(is_single).count());
        self.children.clear();
        self.found.clear();
        self.found.extend(reached);
        self.follow(single, 0)?;
        if !several.is_empty() && (path.lax || !self.found.is_empty()) {
            self.follow(several, 0)?;
            return Ok(Some(if path.counts {
                PathMatch::Count(self.found.len())
            } else {
                PathMatch::Several
            }));
        }
        let value = self.found.pop();
        if path.counts {
            let count = |value| self.buffers.children(value, &mut self.children).len();
            return Ok(value
                .filter(|value| !value.is_scalar())
                .map(count)
                .map(PathMatch::Count));
        }
        Ok(value.filter(|value| !value.is_null()).map(PathMatch::Value))
    }

    /// Appends the latest match as JSON.
    pub(super) fn write(&mut self, found: PathMatch<'a>, out: &mut String) -> Result<(), FunctionError> {
        match found {
            PathMatch::Value(value) => self.buffers.write(value, 0, out)?,
            PathMatch::Several => self.buffers.write_array(self.found.iter().copied(), 0, out)?,
            PathMatch::Count(count) => _ = write!(out, "{count}"),
        }
        Ok(())
    }

    /// Replaces the found values from `start` on by those that the steps lead to.
    fn follow(&mut self, steps: &[PathStep], start: usize) -> Result<(), FunctionError> {
        for step in steps {
            let end = self.found.len();
            for i in start..end {
                self.apply(step, self.found[i], 0)?;
                if self.found.len() - end > FOUND_MAX {
                    return Err(FunctionError::LimitExceeded(format!(
                        "the JSON path matches more than {FOUND_MAX} values"
                    )));
                }
            }
            self.found.drain(start..end);
        }
        Ok(())
    }

    fn apply(&mut self, step: &PathStep, value: Json<'a>, depth: usize) -> Result<(), FunctionError> {
        let start = self.children.len();
        match step {
            PathStep::Member(_) => {}
            PathStep::Indexes(_) | PathStep::Slice(..) if !value.is_array() => {}
            PathStep::Filter(..) if !value.is_array() => self.children.push(value),
            _ => _ = self.buffers.children(value, &mut self.children),
        }
        let all = &self.children[start..];
        let index = |n: i64| usize::try_from(if n < 0 { n + all.len() as i64 } else { n }).ok();
        match step {
            PathStep::Member(name) => self.found.extend(value.member(name)),
            PathStep::Indexes(indexes) => self
                .found
                .extend(indexes.iter().filter_map(|n| all.get(index(*n)?))),
            PathStep::Slice(from, to) => {
                let before_end = all.iter().take(index(*to).unwrap_or(0));
                self.found.extend(before_end.skip(index(*from).unwrap_or(0)));
            }
            PathStep::Children => self.found.extend(all),
            PathStep::Descend => {
                self.found.push(value);
                for i in start..self.children.len() {
                    self.apply(step, self.children[i], deeper(depth)?)?;
                }
            }
            PathStep::Filter(alternatives) => {
                for i in start..self.children.len() {
                    for tests in alternatives {
                        if self.passes(tests, self.children[i])? {
                            self.found.push(self.children[i]);
                            break;
                        }
                    }
                }
            }
        }
        self.children.truncate(start);
        Ok(())
    }

    fn passes(&mut self, tests: &[FilterTest], value: Json<'a>) -> Result<bool, FunctionError> {
        for test in tests {
            let kept = self.found.len();
            self.found.push(value);
            self.follow(&test.path, kept)?;
            let there = self.found.drain(kept..).next_back();
            let passes = test
                .comparison
                .as_ref()
                .map_or(there.is_some(), |(orderings, constant)| {
                    let order = there.and_then(|there| order(there, Json(constant)));
                    order.map_or(*orderings == UNEQUAL, |order| orderings.contains(&order))
                });
            if !passes {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Numbers and strings are ordered among their like; other values can only be equal.
fn order(a: Json<'_>, b: Json<'_>) -> Option<Ordering> {
    match (a.0.parse::<f64>(), b.0.parse::<f64>()) {
        (Ok(a), Ok(b)) => a.partial_cmp(&b),
        _ if a.is_string() && b.is_string() => Some(a.content().cmp(&b.content())),
        _ => (a == b).then_some(Ordering::Equal),
    }
}
