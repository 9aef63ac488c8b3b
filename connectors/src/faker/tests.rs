//! What `faker` tables give.
#![allow(clippy::unwrap_used)]

use super::expression::{FakeText, names, normalized};
use super::*;
use crate::generator::random::RandomStream;
use crate::generator::tests::{lines, read_rescaled};
use arrow::array::Int32Array;
use arrow::datatypes::{DataType, TimeUnit};
use holdfast_base::testing::{clock, test_table};
use holdfast_dataflow::connector::{ConnectorErrorKind, Wake};
use holdfast_dataflow::nested;
use regex::Regex;
use std::collections::BTreeSet;

/// 2025-01-31 12:00:00.
const NOW_MS: u64 = 1_738_324_800_000;

fn samples(expression: &str) -> BTreeSet<String> {
    let compiled = FakeText::parse(expression, 0).unwrap_or_else(|error| panic!("{expression}: {error}"));
    let sample = |row| {
        let mut text = String::new();
        compiled.write(&mut text, &mut RandomStream::new(0, 0, row), NOW_MS.cast_signed());
        assert!(
            text.len() as u64 <= compiled.bytes_max() * 2,
            "{expression}: {text}"
        );
        text
    };
    (0..100).map(sample).collect()
}

fn faker(options: &[(&str, &str)], columns: &[(&str, DataType)]) -> Result<Faker, ConnectorError> {
    Faker::new(&test_table("faker", options, columns))
}

fn one_column(expression: &str, data_type: DataType) -> Result<Vec<String>, ConnectorError> {
    let faker = faker(&[("fields.c.expression", expression)], &[("c", data_type)])?;
    Ok(lines(&faker.generate(0, 1, 1, NOW_MS)?))
}

#[test]
fn small_expressions_give_all_their_values_and_no_others() {
    for (expression, expected) in [
        ("-", &["-"][..]),
        ("#{number.numberBetween '1','4'}", &["1", "2", "3"]),
        ("#{Number.number_between '2', '-1'}", &["-1", "0", "1"]),
        ("#{NUMBER.NUMBERBETWEEN '7','7'}", &["7"]),
        ("#{Options.option 'a}', 'it''s','')}!", &["a}!", "it's!", "!"]),
        (
            "#{Options.option '#{bool.bool}','#{regexify ''x{2}''}'}",
            &["true", "false", "xx"],
        ),
        (
            r"#{regexify '(Lawn\ \&\ Order|a\/b\.c){1}'}",
            &["Lawn & Order", "a/b.c"],
        ),
        ("#{regexify '^[ab]c?$'}", &["a", "b", "ac", "bc"]),
        ("#{Random.nextInt '1','2'}", &["1", "2"]),
        (
            "#{harry_potter.houses}",
            &["Gryffindor", "Hufflepuff", "Ravenclaw", "Slytherin"],
        ),
    ] {
        let expected = expected.iter().map(|text| (*text).to_owned()).collect();
        assert_eq!(samples(expression), expected, "{expression}");
    }
}

#[test]
fn texts_have_their_form() {
    for (expression, form) in [
        ("#{Internet.UUID}", "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
        ("#{Internet.emailAddress}", r"[a-z]+\.[a-z]+@example\.[a-z]+"),
        ("#{Name.first_name} #{Name.lastName}", "[A-Z][a-z]+ [A-Z][a-z]+"),
        (r"#{regexify '\d{3}\w+.[^a]'}", "[0-9]{3}[0-9A-Za-z_]+[ -~]{2}"),
        ("#{regexify '[一-龥]{2}'}", "[一-龥]{2}"),
        ("#{numerify 'user_##?'}", r"user_[0-9]{2}\?"),
        ("#{bothify '??-#','true'}", "[A-Z]{2}-[0-9]"),
        ("#{letterify '?#'}", "[a-z]#"),
        ("#{examplify 'Ab-1'}", "[A-Z][a-z]-[0-9]"),
        ("#{Number.randomDouble '2','10','19'}", r"1[0-9]\.[0-9]{2}"),
        ("#{Number.randomNumber '4','true'}", "[1-9][0-9]{3}"),
        (
            "#{number.numberBetween '-9223372036854775808','9223372036854775807'}",
            "-?[0-9]+",
        ),
        ("#{Lorem.sentence '2'}", r"[A-Z][a-z]+( [a-z]+){1,6}\."),
        (
            "#{date.past '15','5','SECONDS'}",
            r"2025-01-31 11:59:(4[5-9]|5[0-4])\.[0-9]{1,3}",
        ),
        ("#{date.future '1','HOURS'}", "2025-01-31 12:.*"),
        (
            "#{date.past '300','DAYS','dd.MM.yy'}",
            r"[0-9]{2}\.[0-9]{2}\.2[45]",
        ),
        ("#{date.birthday '20','21'}", "200[45]-.*"),
        (
            "#{date.between '2020-02-01 00:00:00','2020-03-01 00:00:00'}",
            "2020-02-.*",
        ),
    ] {
        let form = Regex::new(&format!("^{form}$")).unwrap();
        let texts = samples(expression);
        assert!(texts.len() > 10, "{expression}: {texts:?}");
        assert!(
            texts.iter().all(|text| form.is_match(text)),
            "{expression}: {texts:?}"
        );
    }
}

#[test]
fn every_word_list_compiles_and_every_name_is_in_the_manual_once() {
    for name in words::names() {
        let texts = samples(&format!("#{{{name}}}"));
        assert!(texts.len() > 1 && !texts.contains(""), "{name}: {texts:?}");
    }
    let page = include_str!("../../../docs/reference/connectors/faker.md");
    let mut seen = BTreeSet::new();
    for name in names() {
        assert!(seen.insert(normalized(name)), "{name} is defined twice");
        let is_listed = name.split_once('.').is_some_and(|(provider, method)| {
            let mut rows = page
                .lines()
                .filter(|line| line.starts_with(&format!("| `{provider}` |")));
            rows.any(|row| row.contains(&format!("`{method}`")))
        });
        assert!(
            is_listed || page.contains(&format!("`{name}")),
            "the manual lacks {name}"
        );
    }
}

#[test]
fn texts_become_values_of_the_declared_type() {
    let zoned = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    for (expression, data_type, expected) in [
        ("TRUE", DataType::Boolean, "|true"),
        ("-7", DataType::Int8, "|-7"),
        ("1.5", DataType::Float64, "|1.5"),
        ("1.255", DataType::Decimal128(5, 2), "|1.26"),
        ("#{date.past '2','2','DAYS'}", DataType::Date32, "|2025-01-29"),
        (
            "#{time.future '5','5','MINUTES'}",
            DataType::Time32(TimeUnit::Millisecond),
            "|12:05:00",
        ),
        (
            "#{date.past '1','1','MILLISECONDS'}",
            zoned,
            "|2025-01-31 11:59:59.999Z",
        ),
    ] {
        assert_eq!(one_column(expression, data_type).unwrap(), [expected]);
    }
    let error = one_column("300", DataType::Int8).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Data
            && error
                .message
                .contains("gives '300', which is not a value of type TINYINT"),
        "{error}"
    );
}

#[test]
fn nested_columns_have_their_lengths_and_distinct_keys() {
    let options = [
        ("fields.a.x.expression", "1"),
        ("fields.a.length", "2"),
        ("fields.m.key.expression", "k"),
        ("fields.m.value.expression", "5"),
        ("fields.m.length", "3"),
        ("fields.s.expression", "e"),
        ("fields.s.length", "4"),
        ("fields.r.y.expression", "z"),
        ("fields.r.null-rate", "0.25"),
    ];
    let columns = [
        ("a", nested::array(nested::row([("x", DataType::Int32)]))),
        ("m", nested::map(DataType::Utf8, DataType::Int32)),
        ("s", nested::map(DataType::Utf8, DataType::Int32)),
        ("r", nested::row([("y", DataType::Utf8)])),
    ];
    let faker = faker(&options, &columns).unwrap();
    assert_eq!(faker.unknown_option, None);
    let rows = faker.generate(0, 1, 400, NOW_MS).unwrap();
    assert!((70..130).contains(&rows.column(3).null_count()));
    let distinct: BTreeSet<String> = lines(&rows).into_iter().collect();
    let start = "|[(1), (1)]|{k=5}|{e=4}|";
    assert_eq!(distinct, [start.to_owned(), format!("{start}(z)")].into());
}

#[test]
fn a_restore_at_another_parallelism_continues_with_the_same_rows() {
    let options = [
        ("number-of-rows", "200"),
        ("scan.splits", "4"),
        ("fields.id.expression", "#{Internet.uuid}"),
    ];
    let source = FakerSource(Arc::new(faker(&options, &[("id", DataType::Utf8)]).unwrap()));
    let whole = read_rescaled(&source, 1, 1, 0, 1000);
    assert_eq!(whole.iter().collect::<BTreeSet<_>>().len(), 200);
    assert_eq!(read_rescaled(&source, 2, 5, 9, 7), whole);
    assert_eq!(source.check_replay(&Replay::default()), Ok(()));
    let timed = faker(
        &[("fields.t.expression", "at #{date.past '1','DAYS'}")],
        &[("t", DataType::Utf8)],
    );
    assert!(
        FakerSource(Arc::new(timed.unwrap()))
            .check_replay(&Replay::default())
            .is_err()
    );
}

#[test]
fn a_lookup_finds_one_row_for_each_key_and_the_same_one_again() {
    let options = [
        ("fields.name.expression", "#{Internet.uuid}"),
        ("fields.id.expression", "0"),
    ];
    let faker = faker(&options, &[("name", DataType::Utf8), ("id", DataType::Int32)]).unwrap();
    let context = LookupContext {
        clock: clock(),
        wake: Wake::default(),
        restored: None,
    };
    let mut lookup = FakerSource(Arc::new(faker)).lookup(&[1], context).unwrap();
    let keys = Int32Array::from(vec![Some(7), None, Some(8), Some(7)]);
    lookup.request(&[Arc::new(keys)]).unwrap();
    let found = lookup.poll_result().unwrap().unwrap();
    assert_eq!(found.ranges, [0..1, 1..1, 1..2, 2..3]);
    let rows = lines(&found.rows);
    assert!(rows[0].ends_with("|7") && rows[1].ends_with("|8"), "{rows:?}");
    assert!(rows[0] == rows[2] && rows[0][..30] != rows[1][..30], "{rows:?}");
    assert!(lookup.poll_result().unwrap().is_none());
}

#[test]
fn mistakes_are_named() {
    for (expression, expected) in [
        (
            "#{Name.frist_name}",
            "unknown expression 'Name.frist_name'; did you mean 'Name.firstName'?",
        ),
        ("#{Zzz.qqq}", "Options.option"),
        ("#{Name.firstName", "not closed"),
        ("#{regexify 'a}", "not closed"),
        ("#{regexify '('}", "invalid regular expression"),
        ("#{regexify '((a{999}){999}){999}'}", "more than 64 MiB"),
        ("#{number.numberBetween '1'}", "expected 'min','max'"),
        ("#{Options.option}", "at least one"),
        ("#{date.past '1','WEEKS'}", "'MILLISECONDS' to 'DAYS'"),
        (
            "#{date.past '9223372036854775807','DAYS'}",
            "wrong arguments for Date.past",
        ),
    ] {
        let error = one_column(expression, DataType::Utf8).unwrap_err();
        assert!(
            error.kind == ConnectorErrorKind::Definition && error.message.contains(expected),
            "{error}"
        );
    }
    let column = [("c", DataType::Utf8)];
    let misspelt = faker(&[("fields.c.expresion", "x")], &column)
        .err()
        .unwrap()
        .to_string();
    assert!(
        misspelt.contains("is 'fields.c.expresion' misspelt?"),
        "{misspelt}"
    );
    let tolerated = faker(&[("fields.c.expression", "x"), ("row-per-second", "1")], &column).unwrap();
    assert!(
        tolerated
            .unknown_option
            .unwrap()
            .to_string()
            .contains("did you mean 'rows-per-second'?")
    );
}
