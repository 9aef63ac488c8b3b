//! Walks over an object and hands out the values of the fields that a table has. Pure.
//!
//! Rows of one file mostly have the same fields in the same order, written the same way. So the walker remembers what stood
//! between two values (`,"price": `) and what stood there next, and compares before it reads: a row like the last one costs
//! one comparison a field.

use super::scanner::{self as scan, Fault, Number};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

/// Field names that are remembered; objects that have data for names are read without.
const KNOWN_MAX: usize = 1024;
/// The longest name, with all around it, that is remembered.
const GAP_BYTES_MAX: usize = 512;
/// Fields of the last rows that may be missing in a row before its next field is looked up.
const SKIPPED_MAX: usize = 4;

/// A field's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    Null,
    /// What stands between the quotes.
    Text(&'a [u8]),
    /// The same with escape sequences in it.
    Escaped(&'a [u8]),
    /// As it is written, and its value if it is a whole number of at most 18 digits.
    Number(&'a [u8], Option<i64>),
    /// `true` or `false`.
    Boolean(&'a [u8]),
    /// An object or array.
    Nested(&'a [u8]),
}

/// Why an object was not taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It is no JSON.
    Malformed(Fault),
    /// Whoever takes the values refused one.
    Refused(String),
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Self {
        Self::Malformed(fault)
    }
}

/// What a field is to the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    Column(usize),
    /// Its name differs from this column's only as [`like`] says.
    Like(usize),
    Nothing,
}

/// What stands between two values, and what that means.
#[derive(Debug)]
struct Known {
    /// The first 16 bytes of `gap`, and which of them count.
    head: u128,
    mask: u128,
    /// From behind the last value, or the opening brace, to the next value.
    gap: Box<[u8]>,
    meaning: Meaning,
    /// What came next the last time.
    next: usize,
}

/// An object's beginning, and a field that is not remembered: places in [`Fields::known`].
const BEGINNING: usize = 0;
const FORGOTTEN: usize = 1;

/// The fields of a table's objects.
pub(crate) struct Fields {
    by_name: BTreeMap<String, usize>,
    known: Vec<Known>,
    by_gap: HashMap<Box<[u8]>, usize>,
    /// Columns that fields of the last object were only like.
    pub(crate) like: Vec<usize>,
}

impl Fields {
    /// Columns by their names.
    pub(crate) fn new(by_name: BTreeMap<String, usize>) -> Self {
        Self {
            by_name,
            known: [BEGINNING, FORGOTTEN]
                .map(|_| Known::new(b"", Meaning::Nothing))
                .into(),
            by_gap: HashMap::new(),
            like: Vec::new(),
        }
    }

    /// The columns' names, in the table's order.
    pub(crate) fn columns(&self) -> Vec<&str> {
        let mut columns: Vec<_> = self.by_name.iter().collect();
        columns.sort_by_key(|(_, index)| **index);
        columns.into_iter().map(|(name, _)| name.as_str()).collect()
    }

    /// Hands the values of the object that begins at `at` to `put`, with their columns and in the order in which they
    /// stand; a column may come twice. Returns the place behind the object.
    #[inline]
    pub(crate) fn object<'j>(
        &mut self,
        json: &'j [u8],
        at: usize,
        mut put: impl FnMut(usize, Value<'j>) -> Result<(), String>,
    ) -> Result<usize, Trouble> {
        let (mut at, mut last) = (at + 1, BEGINNING);
        let mut guess = self.known[BEGINNING].next;
        self.like.clear();
        loop {
            if json.get(at) == Some(&b'}') {
                return Ok(at + 1);
            }
            let known = &self.known[guess];
            let meaning;
            if let Some(length) = known.stands_at(json, at) {
                (at, meaning, last, guess) = (at + length, known.meaning, guess, known.next);
            } else {
                match self.read(json, at, last)? {
                    Gap::Field(value, found, known) => (at, meaning, last) = (value, found, known),
                    Gap::End(end) => return Ok(end),
                }
                guess = self.known[last].next;
            }
            let value;
            (value, at) = value_at(json, at)?;
            match meaning {
                Meaning::Column(column) => put(column, value).map_err(Trouble::Refused)?,
                Meaning::Like(column) => self.like.push(column),
                Meaning::Nothing => {}
            }
        }
    }

    /// Reads what stands between two values, of which the one before was `last`, and remembers it.
    #[inline(never)]
    fn read(&mut self, json: &[u8], begin: usize, last: usize) -> Result<Gap, Fault> {
        // Fields of the last rows may be missing. What follows an object's first field begins with a comma, which must not
        // stand behind the brace.
        let mut guess = self.known[last].next;
        for _ in 0..if last == BEGINNING { 0 } else { SKIPPED_MAX } {
            // What comes next there is an object's first field, which has no comma before it.
            if guess == BEGINNING {
                break;
            }
            guess = self.known[guess].next;
            if let Some(length) = self.known[guess].stands_at(json, begin) {
                return Ok(Gap::Field(begin + length, self.known[guess].meaning, guess));
            }
        }
        let mut at = scan::blanks(json, begin);
        // Behind a value there is never a brace.
        let is_first = json[begin - 1] == b'{';
        match json.get(at) {
            Some(b'}') => return Ok(Gap::End(at + 1)),
            Some(b',') if !is_first => at = scan::blanks(json, at + 1),
            Some(_) if !is_first => return Err(scan::between_fields(at)),
            _ => {}
        }
        let (name, value) = scan::name(json, at)?;
        let gap = &json[begin..value];
        if let Some(known) = self.by_gap.get(gap) {
            self.known[last].next = *known;
            return Ok(Gap::Field(value, self.known[*known].meaning, *known));
        }
        let meaning = self.meaning(&plain(&json[at + 1..name.end]));
        let mut known = FORGOTTEN;
        if self.known.len() < KNOWN_MAX && gap.len() <= GAP_BYTES_MAX {
            known = self.known.len();
            self.known.push(Known::new(gap, meaning));
            self.by_gap.insert(gap.into(), known);
            self.known[last].next = known;
        }
        Ok(Gap::Field(value, meaning, known))
    }

    fn meaning(&self, name: &str) -> Meaning {
        if let Some(column) = self.by_name.get(name) {
            return Meaning::Column(*column);
        }
        let like = self.by_name.iter().find(|(column, _)| like(column, name));
        like.map_or(Meaning::Nothing, |(_, column)| Meaning::Like(*column))
    }
}

/// The value at `at`, and the place behind it.
#[inline(always)]
pub(crate) fn value_at(json: &[u8], mut at: usize) -> Result<(Value<'_>, usize), Fault> {
    // What is known to stand between two values may have more blanks behind it here.
    let mut first = json.get(at).copied().unwrap_or_default();
    if first <= b' ' {
        at = scan::blanks(json, at);
        first = json.get(at).copied().unwrap_or_default();
    }
    let begin = at;
    let value = match first {
        b'"' => {
            let text = scan::text(json, at + 1)?;
            at = text.end + 1;
            let inner = &json[begin + 1..text.end];
            if text.escaped {
                Value::Escaped(inner)
            } else {
                Value::Text(inner)
            }
        }
        b'-' | b'0'..=b'9' => {
            let Number { end, whole } = scan::number(json, at)?;
            at = end;
            Value::Number(&json[begin..at], whole)
        }
        b'{' | b'[' => {
            at = scan::value(json, at)?;
            Value::Nested(&json[begin..at])
        }
        _ => {
            at = scan::word(json, at)?;
            if first == b'n' {
                Value::Null
            } else {
                Value::Boolean(&json[begin..at])
            }
        }
    };
    Ok((value, at))
}

/// The members of a [`Value::Nested`], which is known to be JSON. Those of an array have empty names.
pub(crate) fn members(json: &[u8]) -> impl Iterator<Item = (Cow<'_, [u8]>, Value<'_>)> {
    let mut at = 1;
    std::iter::from_fn(move || {
        let mut name = Cow::Borrowed(&json[..0]);
        at = scan::blanks(json, at);
        if at + 1 >= json.len() {
            return None;
        }
        if json[0] == b'{' {
            let (text, value) = scan::name(json, at).ok()?;
            let written = &json[at + 1..text.end];
            name = match text.escaped {
                true => Cow::Owned(plain(written).into_bytes()),
                false => Cow::Borrowed(written),
            };
            at = value;
        }
        let (value, end) = value_at(json, at).ok()?;
        at = scan::blanks(json, end) + 1;
        Some((name, value))
    })
}

/// Whether two names are the same but for letter case, `_`, `-` and blanks.
pub(crate) fn like(one: &str, other: &str) -> bool {
    let letters = |name: &str| -> String {
        let counts = name.chars().filter(|c| !matches!(c, '_' | '-' | ' '));
        counts.flat_map(char::to_lowercase).collect()
    };
    letters(one) == letters(other)
}

/// A text without its escapes.
pub(crate) fn plain(name: &[u8]) -> String {
    let mut plain = Vec::with_capacity(name.len());
    scan::unescape(name, &mut plain);
    String::from_utf8_lossy(&plain).into_owned()
}

/// The names of an object that [`Fields::object`] has taken, and the last one that stands for an array of objects.
pub(crate) fn names(json: &[u8], at: usize) -> (Vec<String>, Option<String>) {
    let (mut at, mut names, mut rows) = (scan::blanks(json, at + 1), Vec::new(), None);
    while let Ok((name, value)) = scan::name(json, at) {
        names.push(plain(&json[at + 1..name.end]));
        if json[value] == b'[' && json.get(scan::blanks(json, value + 1)) == Some(&b'{') {
            rows = names.last().cloned();
        }
        let Ok(end) = scan::value(json, value) else {
            break;
        };
        // What stands behind the object may look like a field, too.
        let behind = scan::blanks(json, end);
        if json.get(behind) != Some(&b',') {
            break;
        }
        at = scan::blanks(json, behind + 1);
    }
    (names, rows)
}

/// What stands behind a value.
enum Gap {
    /// Another field: the place of its value, its meaning, and what it is known as.
    Field(usize, Meaning, usize),
    /// The object's end, and the place behind it.
    End(usize),
}

impl Known {
    fn new(gap: &[u8], meaning: Meaning) -> Self {
        let mut head = [0; 16];
        let length = gap.len().min(16);
        head[..length].copy_from_slice(&gap[..length]);
        Self {
            head: u128::from_le_bytes(head),
            mask: u128::MAX.checked_shr(128 - 8 * length as u32).unwrap_or(0),
            gap: gap.into(),
            meaning,
            next: 0,
        }
    }

    /// Its length if it stands at this place.
    #[inline]
    fn stands_at(&self, json: &[u8], at: usize) -> Option<usize> {
        let length = self.gap.len();
        let rest = json.get(at..)?;
        let same = match rest.first_chunk::<16>() {
            Some(head) => {
                (u128::from_le_bytes(*head) ^ self.head) & self.mask == 0
                    && (length <= 16 || rest.get(16..length) == Some(&self.gap[16..]))
            }
            None => rest.starts_with(&self.gap),
        };
        (same && length > 0).then_some(length)
    }
}
