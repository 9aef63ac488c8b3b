//! Reading a file in splits gives the same rows as reading it whole, for any content and any offsets.
#![allow(clippy::unwrap_used)]

use crate::TextCodec;
use crate::tests::{test_table, text_codec};
use arrow::array::AsArray;
use arrow::datatypes::DataType;
use holdfast_dataflow::graph::TableSpec;
use proptest::prelude::*;
use std::sync::Arc;

fn table(options: &[(&str, &str)]) -> TableSpec {
    test_table(
        "filesystem",
        options,
        &[("a", DataType::Utf8), ("b", DataType::Utf8)],
    )
}

fn format(table: &TableSpec) -> Arc<dyn TextCodec> {
    text_codec(table).unwrap()
}

/// The split's first record, as the file reader looks for it: by at most `longest` bytes.
fn cut(format: &Arc<dyn TextCodec>, text: &[u8], at: usize, longest: usize, step: usize) -> Option<usize> {
    let mut cut = format.boundary_finder();
    let until = text.len().min(at + longest);
    for chunk in text.get(at..until)?.chunks(step) {
        if let Some(found) = cut.feed(chunk) {
            return Some(at + usize::try_from(found).unwrap());
        }
    }
    let found = cut.finish(at + longest > text.len());
    found.map(|found| at + usize::try_from(found).unwrap())
}

type Row = (Option<String>, Option<String>);

/// Rows and the number of those skipped; `None` if something cannot be read. `is_last`: the text ends with the file's, and not
/// where the next record begins.
fn decode(table: &TableSpec, text: &[u8], longest: usize, is_last: bool) -> Option<(Vec<Row>, u64)> {
    let mut decoder = format(table).decoder(&table.schema, &[]);
    let mut at = 0;
    while at < text.len() {
        let window = &text[at..text.len().min(at + longest)];
        let at_end = is_last && window.len() < longest;
        let mut taken = decoder.decode(window, at_end, 1, usize::MAX).ok()?;
        if taken.bytes == 0 {
            taken = decoder.skip_line(window)?;
        }
        at += taken.bytes;
    }
    let (rows, skipped) = decoder.flush().unwrap();
    let column = |at: usize| {
        rows.column(at)
            .as_string::<i32>()
            .iter()
            .map(|v| v.map(str::to_owned))
    };
    Some((column(0).zip(column(1)).collect(), skipped))
}

/// Each split from its first record to the next split's, as long as there are such.
fn decode_pieces(table: &TableSpec, text: &[u8], piece: usize, longest: usize) -> Option<(Vec<Row>, u64)> {
    let format = format(table);
    let cuts = (piece..text.len()).step_by(piece);
    let mut ends: Vec<usize> = cuts.filter_map(|at| cut(&format, text, at, longest, 7)).collect();
    let last = ends.len();
    ends.push(text.len());
    let (mut rows, mut skipped, mut start) = (Vec::new(), 0, 0);
    for (piece, end) in ends.into_iter().enumerate() {
        assert!(start <= end, "a piece begins before the one that is before it");
        let (more, left_out) = decode(table, &text[start..end], longest, piece == last)?;
        rows.extend(more);
        skipped += left_out;
        start = end;
    }
    Some((rows, skipped))
}

#[test]
fn quoted_input_resolves_the_boundary_within_two_lines() {
    let text = b"1,\"a\nb\"\n2,\"c, d\"\n3,x\n4,\"\"\"e\"\"\"\n";
    let table = table(&[("format", "csv")]);
    for at in 1..8 {
        // The offset after the first record, or after the second if the quoted line end may have been a record's.
        let found = cut(&format(&table), text, at, 1_000, 100).unwrap();
        assert!([8, 17].contains(&found), "{at}: {found}");
    }
}

#[test]
fn without_quotes_the_longest_record_decides() {
    let table = table(&[("format", "csv")]);
    let format = format(&table);
    let text = b"1,a\n2,b\n3,c\n4,d\n5,e\n6,f\"\n7,\"g\"\n";
    assert_eq!(cut(&format, text, 1, 12, 5), Some(4));
    assert_eq!(cut(&format, text, 4, 12, 5), Some(8));
    // Quotes that are closed further on are possible as long as the record may be that long.
    let quoted = b"x\ny\nz\",1\n2,b\n3,c\n";
    assert_eq!(cut(&format, quoted, 0, 1_000, 5), Some(9));
    assert_eq!(cut(&format, quoted, 0, 4, 5), Some(2));
    // Nothing but a part of one record.
    assert_eq!(cut(&format, b"xxxxxxxx\n", 1, 5, 5), None);
}

#[test]
fn without_a_quote_character_the_boundary_is_the_next_line() {
    for options in [
        &[("format", "json")][..],
        &[("format", "csv"), ("csv.disable-quote-character", "true")],
    ] {
        let table = table(options);
        assert_eq!(cut(&format(&table), b"x\"y\nz\"\n", 1, 1_000, 100), Some(4));
    }
}

/// How CSV can look, by the options that change where records end.
fn looks() -> impl Strategy<Value = Vec<(&'static str, &'static str)>> {
    let option = |key, value| prop_oneof![Just(None), Just(Some((key, value)))];
    (
        option("csv.escape-character", "\\"),
        option("csv.allow-comments", "true"),
        option("csv.ignore-parse-errors", "true"),
        option("csv.disable-quote-character", "true"),
    )
        .prop_map(|(a, b, c, d)| {
            [Some(("format", "csv")), a, b, c, d]
                .into_iter()
                .flatten()
                .collect()
        })
}

/// Rows as they are meant, with quotes in all kinds of places.
fn sound() -> impl Strategy<Value = String> {
    let field = prop_oneof![
        "[a-c #]{0,3}",
        "[a-c,\n#]{0,6}".prop_map(|text| format!("\"{text}\"")),
        Just("\"\"\"\"".to_owned()),
        Just("\"x\"\"\n,\"\"\"".to_owned()),
    ];
    prop::collection::vec(
        (field.clone(), field, prop_oneof![Just("\n"), Just("\r\n")]),
        0..20,
    )
    .prop_map(|rows| {
        let lines = rows.into_iter().map(|(a, b, end)| format!("{a},{b}{end}"));
        lines.collect::<String>()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn every_row_is_read_once(
        text in prop_oneof![sound(), "[ab,\"\n #\\\\]{0,80}", "[a\"\n]{0,60}"], options in looks(),
        piece in 1usize..40, longest in prop_oneof![1usize..30, Just(1_000)]
    ) {
        let table = table(&options);
        let (whole, pieces) = (
            decode(&table, text.as_bytes(), longest, true), decode_pieces(&table, text.as_bytes(), piece, longest),
        );
        prop_assert_eq!(whole, pieces);
    }
}
