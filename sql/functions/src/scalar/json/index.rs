//! Checks JSON documents and lists their members in one pass, so that each further path costs only a lookup.
//!
//! serde_json can check a document, but lists its members only by allocating. It still decides on every document that gets no
//! index here: an invalid one, a scalar, a very deep one, or one with an escape in a key.

use super::value::Json;
use crate::{BoundFunction, Invocation, KernelResult, strings};
use arrow::array::{Array, ArrayRef, AsArray, LargeListArray, StringArray, StructArray, UInt32Array};
use arrow::buffer::{OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, Field, FieldRef, Fields, UInt32Type};
use datafusion_expr::Expr;
use std::sync::Arc;

/// Each level is a call on the stack.
const DEPTH_MAX: usize = 32;
const ENTRY_WIDTH: usize = 5;

/// A document, or a member of an object that is not in an array: the start and the end of its key, the same of its value, and
/// the number of entries that it has together with its own members, which follow it.
type IndexEntry = [u32; ENTRY_WIDTH];

/// The documents of a batch, with their indexes.
pub(super) struct IndexedDocuments<'a> {
    pub texts: &'a StringArray,
    offsets: OffsetBuffer<i64>,
    entries: ScalarBuffer<u32>,
}

impl<'a> IndexedDocuments<'a> {
    /// From strings, or from the result of [`indexed`].
    pub(super) fn of(array: &'a ArrayRef) -> Self {
        let Some(indexed) = array.as_struct_opt() else {
            return Self::scan(strings(array));
        };
        let lists = indexed.column(1).as_list::<i64>();
        Self {
            texts: strings(indexed.column(0)),
            offsets: lists.offsets().clone(),
            entries: lists.values().as_primitive::<UInt32Type>().values().clone(),
        }
    }

    fn scan(texts: &'a StringArray) -> Self {
        let mut entries = Vec::new();
        let mut offsets = Vec::with_capacity(texts.len() + 1);
        offsets.push(0);
        for text in texts {
            let first = entries.len();
            let mut scanner = DocumentScanner {
                text: text.unwrap_or_default().as_bytes(),
                entries: &mut entries,
            };
            if scanner.document().is_none() {
                entries.truncate(first);
            }
            offsets.push((entries.len() * ENTRY_WIDTH) as i64);
        }
        Self {
            texts,
            offsets: OffsetBuffer::new(offsets.into()),
            entries: entries.into_flattened().into(),
        }
    }

    /// The index of a row, if it has one.
    pub(super) fn index(&self, row: usize) -> Option<DocumentIndex<'a, '_>> {
        let own = &self.entries[self.offsets[row] as usize..self.offsets[row + 1] as usize];
        (!own.is_empty()).then(|| DocumentIndex {
            text: self.texts.value(row),
            entries: own.as_chunks().0,
        })
    }
}

/// A value of a valid document, with its members.
#[derive(Clone, Copy)]
pub(super) struct DocumentIndex<'a, 'e> {
    text: &'a str,
    /// The first one is that of the value.
    entries: &'e [IndexEntry],
}

impl<'a> DocumentIndex<'a, '_> {
    pub(super) fn value(self) -> Json<'a> {
        let [_, _, start, end, _] = self.entries[0];
        Json(&self.text[start as usize..end as usize])
    }

    /// As [`Json::member`].
    pub(super) fn member(self, name: &str) -> Option<Self> {
        let mut rest = &self.entries[1..];
        let mut found = None;
        while let Some(&[key_start, key_end, _, _, count]) = rest.first() {
            let (entries, later) = rest.split_at(count as usize);
            let key = &self.text.as_bytes()[key_start as usize..key_end as usize];
            // Most keys differ in their length or their last byte, which saves the call that compares all bytes.
            if key.len() == name.len() && key.last() == name.as_bytes().last() && key == name.as_bytes() {
                found = Some(Self { entries, ..self });
            }
            rest = later;
        }
        found
    }
}

fn number_field() -> FieldRef {
    Arc::new(Field::new_list_field(DataType::UInt32, false))
}

fn indexed_fields() -> Fields {
    Fields::from(vec![
        Field::new("text", DataType::Utf8, true),
        Field::new("index", DataType::LargeList(number_field()), false),
    ])
}

/// The documents together with their indexes, which the functions with a path accept in the place of strings.
pub(super) fn indexed(documents: Expr) -> Expr {
    BoundFunction::new("JSON_INDEX", DataType::Struct(indexed_fields()), with_indexes).call(vec![documents])
}

fn with_indexes(call: &Invocation<'_>) -> KernelResult {
    let IndexedDocuments { offsets, entries, .. } = IndexedDocuments::of(&call.args[0]);
    let numbers = Arc::new(UInt32Array::new(entries, None));
    let lists = LargeListArray::try_new(number_field(), offsets, numbers, None)?;
    let columns = vec![Arc::clone(&call.args[0]), Arc::new(lists) as ArrayRef];
    Ok(Arc::new(StructArray::try_new(indexed_fields(), columns, None)?))
}

/// Its methods get the offset at which a value begins, and return its end. They return `None` for a document without an index.
struct DocumentScanner<'a> {
    text: &'a [u8],
    entries: &'a mut Vec<IndexEntry>,
}

impl DocumentScanner<'_> {
    /// As in [`Json::parse`], anything may follow an object or an array.
    fn document(&mut self) -> Option<usize> {
        let (start, first) = self.token(0)?;
        matches!(first, b'{' | b'[').then(|| self.listed_value((0, 0), start, 0))?
    }

    /// The next byte that is not whitespace, after its offset.
    #[inline]
    fn token(&self, mut at: usize) -> Option<(usize, u8)> {
        loop {
            match *self.text.get(at)? {
                b' ' | b'\n' | b'\t' | b'\r' => at += 1,
                byte => return Some((at, byte)),
            }
        }
    }

    #[inline]
    fn listed_value(&mut self, key: (usize, usize), start: usize, depth: usize) -> Option<usize> {
        let own = self.entries.len();
        self.entries.push([0; ENTRY_WIDTH]);
        let end = self.value(start, depth, true)?;
        let count = self.entries.len() - own;
        self.entries[own] = [key.0 as u32, key.1 as u32, start as u32, end as u32, count as u32];
        Some(end)
    }

    #[inline]
    fn value(&mut self, start: usize, depth: usize, lists_members: bool) -> Option<usize> {
        let word = |word: &[u8]| self.text[start..].starts_with(word).then_some(start + word.len());
        match self.text[start] {
            b'"' => string_end(self.text, start),
            b'{' | b'[' => self.container(start, depth + 1, lists_members),
            b't' => word(b"true"),
            b'f' => word(b"false"),
            b'n' => word(b"null"),
            _ => number_end(self.text, start),
        }
    }

    fn container(&mut self, start: usize, depth: usize, lists_members: bool) -> Option<usize> {
        if depth > DEPTH_MAX {
            return None;
        }
        let is_object = self.text[start] == b'{';
        let closing = if is_object { b'}' } else { b']' };
        let (mut at, first) = self.token(start + 1)?;
        if first == closing {
            return Some(at + 1);
        }
        loop {
            let end = match is_object {
                true => self.member(at, depth, lists_members)?,
                false => self.value(at, depth, false)?,
            };
            match self.token(end)? {
                (comma, b',') => at = self.token(comma + 1)?.0,
                (last, byte) => return (byte == closing).then_some(last + 1),
            }
        }
    }

    #[inline]
    fn member(&mut self, start: usize, depth: usize, is_listed: bool) -> Option<usize> {
        let key_end = plain_text_end(self.text, start + 1);
        if self.text[start] != b'"' || self.text.get(key_end) != Some(&b'"') {
            return None;
        }
        let (colon, _) = self.token(key_end + 1).filter(|(_, byte)| *byte == b':')?;
        let (value, _) = self.token(colon + 1)?;
        match is_listed {
            true => self.listed_value((start + 1, key_end), value, depth),
            false => self.value(value, depth, false),
        }
    }
}

/// The offset of the next quote, backslash or control character, or else the text's length.
#[inline]
fn plain_text_end(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 0xff;
    // The first byte that is below the limit gets its high bit set, and no earlier one does.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    let equal = |word: u64, byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    while let Some(bytes) = text[at..].first_chunk() {
        let word = u64::from_le_bytes(*bytes);
        let stops = below(word, b' ') | equal(word, b'"') | equal(word, b'\\');
        if stops != 0 {
            return at + stops.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let is_plain = |byte: &&u8| !matches!(**byte, b'"' | b'\\' | 0..0x20);
    at + text[at..].iter().take_while(is_plain).count()
}

#[inline]
fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at = plain_text_end(text, at);
        at += match &text[at..] {
            [b'"', ..] => return Some(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => 6,
            _ => return None,
        };
    }
}

#[inline]
fn number_end(text: &[u8], start: usize) -> Option<usize> {
    let digits_end = |at: usize| {
        let count = text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(at + count)
    };
    let whole = start + usize::from(text[start] == b'-');
    let mut at = match text.get(whole)? {
        b'0' => whole + 1,
        _ => digits_end(whole)?,
    };
    if text.get(at) == Some(&b'.') {
        at = digits_end(at + 1)?;
    }
    if matches!(text.get(at), Some(b'e' | b'E')) {
        at = digits_end(at + 1 + usize::from(matches!(text.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::BooleanArray;
    use holdfast_dataflow::zone::Zone;
    use proptest::prelude::*;

    const KEYS: [&str; 4] = ["a", "ba", "", "a key longer than a word"];
    const SCALAR: &str = concat!(
        r"null|true|false|-?(0|[1-9][0-9]?)(\.[0-9])?([eE][-+]?[0-9])?|",
        r#""([a,:\]}ä€ ]|\\["\\/n]|\\u00[0-9a-fA-F]{2}|\\ud83d){0,12}""#
    );

    fn containers() -> impl Strategy<Value = String> {
        let values = SCALAR.prop_recursive(3, 30, 5, |inner| {
            let member = (prop::sample::select(KEYS.to_vec()), " ?:\n?", inner.clone())
                .prop_map(|(key, colon, value)| format!("\"{key}\"{colon}{value}"));
            prop_oneof![
                prop::collection::vec(inner, 0..4).prop_map(|all| format!("[{} ]", all.join(","))),
                prop::collection::vec(member, 0..6).prop_map(|all| format!("{{\t{}}}", all.join(" ,\r"))),
            ]
        });
        values.prop_map(|text| match text.starts_with(['{', '[']) {
            true => text,
            false => format!(" {{\"a\":{text}}} "),
        })
    }

    fn assert_same_members(index: DocumentIndex<'_, '_>, expected: Json<'_>) {
        assert_eq!(index.value().0, expected.0);
        for key in KEYS {
            let (found, expected) = (index.member(key), expected.member(key));
            assert_eq!(found.is_some(), expected.is_some(), "{key}");
            if let Some((found, expected)) = found.zip(expected) {
                assert_same_members(found, expected);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3000))]
        #[test]
        fn an_index_shows_what_the_library_finds(
            text in containers(),
            at in any::<prop::sample::Index>(),
            removed in 0..3usize,
            inserted in r#"[\x00\x1f\n\x0c "\\,:\[\]{}0.eu+ä-]{0,2}"#,
        ) {
            let mut edited: Vec<char> = text.chars().collect();
            let at = at.index(edited.len());
            edited.splice(at..edited.len().min(at + removed), inserted.chars());
            let texts = StringArray::from(vec![text, String::from_iter(edited)]);
            let documents = IndexedDocuments::scan(&texts);
            prop_assert!(documents.index(0).is_some());
            for row in 0..2 {
                if let Some(index) = documents.index(row) {
                    assert_same_members(index, Json::parse(texts.value(row)).unwrap());
                }
            }
        }
    }

    #[test]
    fn indexes_stay_with_their_rows_through_a_filter() {
        let deep = "[".repeat(100_000);
        let rows = [
            Some(r#"{"a": 1}"#),
            None,
            Some(r#"{"b": {"a": 0}, "a": 2}"#),
            Some(r#"{"\u0061": 3}"#),
            Some(deep.as_str()),
            Some(r#"{"a": 4}"#),
        ];
        let call = Invocation {
            args: &[Arc::new(StringArray::from(rows.to_vec())) as ArrayRef],
            rows: rows.len(),
            result: &DataType::Struct(indexed_fields()),
            zone: Zone::UTC,
        };
        let indexed = with_indexes(&call).unwrap();
        assert_eq!(indexed.data_type(), call.result);
        let keep = BooleanArray::from(vec![false, true, true, true, true, true]);
        let kept = arrow::compute::filter(&indexed, &keep).unwrap();
        let documents = IndexedDocuments::of(&kept);
        let found = [0, 1, 2, 3, 4].map(|row| Some(documents.index(row)?.member("a")?.value().0));
        assert_eq!(found, [None, Some("2"), None, None, Some("4")]);
    }
}
