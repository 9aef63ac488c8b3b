//! Functions with regular expressions. They run in linear time, unless a pattern needs [`backtracking`].

mod backtracking;
pub(crate) mod cache;
mod case_folding;
pub(crate) mod java;
mod sequence;

use crate::nested::Lists;
use crate::prepared::PreparedArgument;
use crate::registry::{Category, kernel};
use crate::signature::ArgType::{Int, Text};
use crate::signature::{ArgDef, Returns, arg, check_literal};
use crate::text_column::{try_write_text, value_at};
use crate::{FunctionError, Invocation, KernelResult, int_at, string_at, strings};
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int32Array, StringBuilder};
use arrow::datatypes::Int32Type;
use backtracking::either;
use cache::{CachedRegex, compiled};
use regex::Regex;
use sequence::SequenceMatch;
use std::rc::Rc;
use std::sync::Arc;

const fn pattern(name: &'static str) -> ArgDef {
    arg(name, Text).checked(|_, pattern| {
        check_literal(pattern, |pattern| {
            backtracking::check(pattern)?.map_or(Ok(()), Err)
        })
    })
}

const TEXT: ArgDef = arg("text", Text);
const REGEX: ArgDef = pattern("regex");
/// A constant may be malformed too, which gives NULL.
const ANY_REGEX: ArgDef =
    arg("regex", Text).checked(|_, pattern| check_literal(pattern, backtracking::check));
const REPLACEMENT: ArgDef = arg("replacement", Text);
const GROUP: ArgDef = arg("group", Int).optional();

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Regular expressions",
    functions: &[
        kernel("REGEXP", &[TEXT, REGEX], Returns::Bool, |c| either(c, matches, backtracking::matches))
            .fallible()
            .doc("Returns whether any part of `text` matches.")
            .example("REGEXP('order-42', '[0-9]+')", "TRUE"),
        kernel("REGEXP_REPLACE", &[TEXT, REGEX, REPLACEMENT], Returns::Text, |c| either(c, replace, backtracking::replace))
            .fallible()
            .doc("Replaces every match with `replacement`, which is taken literally.")
            .example("REGEXP_REPLACE('foobar', 'o+', '0')", "f0bar"),
        kernel("REGEXP_EXTRACT", &[TEXT, REGEX, GROUP], Returns::Text, |c| either(c, extract, backtracking::extract))
            .fallible()
            .doc("Returns a group of the first match (default 0, the whole match), or NULL.")
            .example("REGEXP_EXTRACT('foothebar', 'foo(.*?)(bar)', 2)", "bar"),
        kernel("REGEXP_EXTRACT_ALL", &[TEXT, ANY_REGEX, GROUP], Returns::Texts, |c| {
            either(c, extract_all, backtracking::extract_all)
        })
            .fallible()
            .doc("Returns a group (default 1) of every match.")
            .example("REGEXP_EXTRACT_ALL('100-200, 300-400', '([0-9]+)-([0-9]+)')", "[100, 300]"),
        kernel("REGEXP_COUNT", &[TEXT, ANY_REGEX], Returns::Int, |c| either(c, count, backtracking::count))
            .fallible()
            .doc("Returns the number of matches.")
            .example("REGEXP_COUNT('a1b22c333', '[0-9]+')", "3"),
        kernel("REGEXP_INSTR", &[TEXT, ANY_REGEX], Returns::Int, |c| either(c, position, backtracking::position))
            .fallible()
            .doc("Returns the position of the first match from 1, or 0 if there is none.")
            .example("REGEXP_INSTR('order-42', '[0-9]')", "7"),
        kernel("REGEXP_SUBSTR", &[TEXT, ANY_REGEX], Returns::Text, |c| either(c, extract, backtracking::extract))
            .fallible()
            .doc("Returns the first match, or NULL.")
            .example("REGEXP_SUBSTR('order-42', '[0-9]+')", "42"),
        kernel(
            "STR_TO_MAP",
            &[TEXT, pattern("pair_delimiter").optional(), pattern("key_delimiter").optional()],
            Returns::TextMap,
            |c| either(c, str_to_map, backtracking::str_to_map),
        )
            .fallible()
            .doc("Splits `text` into a map; the delimiters are regular expressions and default to `,` and `=`.")
            .example("STR_TO_MAP('a=1,b=2')['b']", "2"),
    ],
};

/// The last pattern that was compiled. A pattern is nearly always constant over a batch.
#[derive(Default)]
struct RegexCache(Option<(String, Rc<CachedRegex>)>);

impl RegexCache {
    fn get(&mut self, pattern: &str) -> Result<&Regex, FunctionError> {
        let cached = match self.0.take() {
            Some(cached) if cached.0 == pattern => cached,
            _ => (pattern.to_owned(), compiled(pattern)?),
        };
        Ok(&self.0.insert(cached).1.regex)
    }
}

/// All matches as Java finds them: also an empty one directly after another.
fn find_all<'t>(regex: &Regex, text: &'t str) -> impl Iterator<Item = regex::Match<'t>> {
    std::iter::successors(regex.find(text), move |last| {
        let skipped = if last.is_empty() {
            text[last.end()..].chars().next()?.len_utf8()
        } else {
            0
        };
        regex.find_at(text, last.end() + skipped)
    })
}

fn replace_all(regex: &Regex, text: &str, with: &str, out: &mut String) {
    let mut copied = 0;
    for found in find_all(regex, text) {
        out.extend([&text[copied..found.start()], with]);
        copied = found.end();
    }
    out.push_str(&text[copied..]);
}

/// Calls `f` with the pattern, the text and the index of each row.
fn each<'a, T>(
    call: &Invocation<'a>,
    f: impl Fn(&Regex, &'a str, usize) -> Option<T>,
) -> Result<Vec<Option<T>>, FunctionError> {
    let (texts, mut patterns) = (strings(&call.args[0]), PreparedArgument::new(&call.args[1]));
    let mut row = |i| {
        let text = value_at(texts, i)?;
        let pattern = patterns.try_get(i, compiled)?;
        pattern.map(|pattern| f(&pattern.regex, text, i)).transpose()
    };
    (0..call.rows).map(|i| row(i).transpose()).collect()
}

fn replace(call: &Invocation<'_>) -> KernelResult {
    let (texts, replacements) = (strings(&call.args[0]), strings(&call.args[2]));
    let mut patterns = PreparedArgument::new(&call.args[1]);
    try_write_text(call.rows, |i, out| {
        let text = value_at(texts, i)?;
        let replace = |pattern: &mut Rc<CachedRegex>| {
            value_at(replacements, i).map(|with| replace_all(&pattern.regex, text, with, out))
        };
        patterns.try_get(i, compiled)?.map(replace).transpose()
    })
}

/// The group that the third argument names.
fn group(call: &Invocation<'_>, i: usize, default: usize) -> Option<usize> {
    call.args
        .get(2)
        .map_or(Some(default), |group| int_at(group, i)?.try_into().ok())
}

/// A pattern, with room for the groups of a match.
fn with_locations(pattern: &str) -> Result<(regex::CaptureLocations, Rc<CachedRegex>), FunctionError> {
    compiled(pattern).map(|pattern| (pattern.regex.capture_locations(), pattern))
}

fn extract(call: &Invocation<'_>) -> KernelResult {
    let (texts, mut patterns) = (strings(&call.args[0]), PreparedArgument::new(&call.args[1]));
    let groups = call.args.get(2).map(|groups| groups.as_primitive::<Int32Type>());
    try_write_text(call.rows, |i, out| {
        let text = value_at(texts, i)?;
        let (locations, pattern) = match patterns.try_get(i, with_locations)? {
            Ok(prepared) => prepared,
            Err(error) => return Some(Err(error)),
        };
        let group = groups.map_or(Some(0), |groups| usize::try_from(value_at(groups, i)?).ok())?;
        let found = match pattern.sequence().map(|sequence| sequence.group(text, group)) {
            Some(SequenceMatch::Found(range)) => range,
            Some(SequenceMatch::Missing) => return None,
            _ if group == 0 => pattern.regex.find(text)?.range(),
            _ => {
                pattern.regex.captures_read(locations, text)?;
                locations.get(group).map(|(start, end)| start..end)?
            }
        };
        out.push_str(&text[found]);
        Some(Ok(()))
    })
}

fn extract_all(call: &Invocation<'_>) -> KernelResult {
    let (texts, mut patterns) = (strings(&call.args[0]), PreparedArgument::new(&call.args[1]));
    let mut values = StringBuilder::new();
    let mut append = |i| {
        let text = value_at(texts, i)?;
        let (locations, pattern) = match patterns.try_get(i, with_locations)? {
            Ok(prepared) => prepared,
            Err(error) => return Some(Err(error)),
        };
        let group = group(call, i, 1).filter(|group| *group < locations.len())?;
        let mut count = 0;
        for found in find_all(&pattern.regex, text) {
            pattern.regex.captures_read_at(locations, text, found.start());
            values.append_option(locations.get(group).map(|(start, end)| &text[start..end]));
            count += 1;
        }
        Some(Ok(count))
    };
    let lengths = (0..call.rows)
        .map(|i| append(i).transpose())
        .collect::<Result<Vec<_>, _>>()?;
    Lists::new(&lengths, Arc::new(values.finish())).arrays(call.result)
}

fn matches(call: &Invocation<'_>) -> KernelResult {
    Ok(Arc::new(BooleanArray::from(each(call, |regex, text, _| {
        Some(regex.is_match(text))
    })?)))
}

fn count(call: &Invocation<'_>) -> KernelResult {
    Ok(Arc::new(Int32Array::from(each(call, |regex, text, _| {
        Some(find_all(regex, text).count() as i32)
    })?)))
}

fn position(call: &Invocation<'_>) -> KernelResult {
    let positions = each(call, |regex, text, _| {
        Some(
            regex
                .find(text)
                .map_or(0, |found| text[..found.start()].chars().count() as i32 + 1),
        )
    })?;
    Ok(Arc::new(Int32Array::from(positions)))
}

/// `STR_TO_MAP(text [, between pairs, inside of a pair])`: both delimiters are regular expressions.
fn str_to_map(call: &Invocation<'_>) -> KernelResult {
    let (mut between, mut inside) = (RegexCache::default(), RegexCache::default());
    let (mut keys, mut values) = (StringBuilder::new(), StringBuilder::new());
    let mut lengths = vec![None; call.rows];
    let mut pairs = Vec::new();
    for (i, length) in lengths.iter_mut().enumerate() {
        let arg = |n: usize, default| call.args.get(n).map_or(Some(default), |arg| string_at(arg, i));
        let (Some(text), Some(first), Some(second)) = (arg(0, ""), arg(1, ","), arg(2, "=")) else {
            continue;
        };
        pairs.extend(between.get(first)?.split(text));
        while pairs.pop_if(|pair| pair.is_empty()).is_some() {}
        let inside = inside.get(second)?;
        *length = Some(pairs.len());
        for pair in pairs.drain(..) {
            let mut sides = inside.splitn(pair, 2);
            keys.append_option(sides.next());
            values.append_option(sides.next());
        }
    }
    let values: ArrayRef = Arc::new(values.finish());
    Lists::new(&lengths, Arc::new(keys.finish())).maps(&values, call.result)
}
