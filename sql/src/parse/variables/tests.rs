//! Values in every place of a script, hostile ones among them.
#![allow(clippy::unwrap_used)]

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn with(script: &str, value: &str) -> Result<SubstitutedScript> {
    substitute(script, &[("v".to_owned(), value.to_owned())].into())
}

#[test]
fn a_value_takes_the_form_of_its_place() {
    for (script, value, expected) in [
        ("'a-${var:v}-${var:v}'", "it's", "'a-it''s-it''s'"),
        ("`a ${var:v}`", "b`c", "`a b``c`"),
        ("‘${var:v}’", "it’s", "'it’s'"),
        ("WHERE a = ${var:v};", "a", "WHERE a = 'a';"),
        ("WHERE a = ${var:v}", "007", "WHERE a = '007'"),
        ("WHERE a = ${var:v}", "", "WHERE a = ''"),
        ("WHERE ${var:v}", "true", "WHERE true"),
        ("f(${var:v}, 1-${var:v})", "-0.5", "f(-0.5, 1- -0.5)"),
        ("INTERVAL ${var:v} DAY", "2", "INTERVAL '2' DAY"),
        ("SET 'k' = ${var:v};", "2", "SET 'k' = '2';"),
        ("FROM ${var:v} JOIN t_${var:v}", "x y", "FROM `x y` JOIN `t_x y`"),
        ("${var:v}.t, d.${var:v}", "1", "`1`.t, d.`1`"),
        ("TRIM(f(a) FROM ${var:v})", "a", "TRIM(f(a) FROM 'a')"),
        ("(SELECT TRIM(a) FROM ${var:v})", "a", "(SELECT TRIM(a) FROM `a`)"),
        ("IS DISTINCT FROM ${var:v}", "a", "IS DISTINCT FROM 'a'"),
        (
            "t /*+ OPTIONS('k' = '${var:v}') */",
            "'",
            "t /*+ OPTIONS('k' = '''') */",
        ),
        ("'${var:v}'", "${var:v} ${env:A}", "'${var:v} ${env:A}'"),
        ("'$${var:v} ${v} ${env:A}'", "", "'${var:v} ${v} ${env:A}'"),
        (
            "\u{feff}-- it's\r\n'${var:v}'\r\n",
            "a",
            "\u{feff}-- it's\r\n'a'\r\n",
        ),
    ] {
        assert_eq!(with(script, value).unwrap().text, expected, "{script}");
    }
}

#[test]
fn comments_use_no_variable() {
    let script = "-- ${var:v}\n/* ${var:other} ${var: */ SELECT 1 // ${var:v}";
    let substituted = with(script, "x").unwrap();
    assert_eq!((substituted.text.as_str(), substituted.used.len()), (script, 0));
}

#[test]
fn errors_have_the_position_of_the_reference() {
    for (line, value, column, message) in [
        (
            "'ü' || ${var:vv}",
            "",
            8,
            "pass --var vv=VALUE; did you mean 'v'?",
        ),
        ("'${var:a b}'", "", 2, "invalid variable"),
        ("'${var:v}'", "a\rb", 2, "has a line break"),
        ("SET k = ${var:v};", "1", 9, "needs quotes"),
        ("U&'${var:v}'", "\\0027", 4, "this kind of literal"),
        (
            "CREATE FUNCTION f(a INT) AS 'a + ${var:v}';",
            "1",
            34,
            "after RETURN",
        ),
        ("/*+ OPTIONS('k' = '*${var:v}') */", "/", 21, "cannot contain */"),
        ("/*+ OPTIONS('k' = ${var:v}) */", "1", 19, "single quotes"),
    ] {
        let error = with(&format!("SELECT 1;\r\n{line}"), value).unwrap_err();
        assert!(error.message.contains(message), "{line}: {error}");
        assert_eq!((error.line, error.column), (2, column), "{line}: {error}");
    }
}

fn tokens(script: &str) -> Vec<TokenWithSpan> {
    let plain = characters::read(script).unwrap();
    let mut tokens = Tokenizer::new(&FlinkDialect::default(), &plain)
        .tokenize_with_location()
        .unwrap();
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    tokens
}

fn hostile_values() -> impl Strategy<Value = String> {
    let pieces = [
        "'", "''", "`", "\"", "\\", "‘", "’", "--", "//", "/*", "*/", ";", "$$", "${var:v}", " OR 1=1", "\t",
        "\0", "ü", "\u{200b}", "U&", "x", ")",
    ];
    proptest::collection::vec(proptest::sample::select(pieces.to_vec()), 1..8)
        .prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_value_stays_one_token_and_positions_map_back(value in hostile_values()) {
        let script = "'<${var:v}>' `${var:v}` ‘${var:v}’ 'a'${var:v}'b' -${var:v} t_${var:v} FROM ${var:v} last";
        let substituted = with(script, &value).unwrap();
        let string = |text: &str| Token::SingleQuotedString(text.to_owned());
        let name = |text: &str| Token::make_word(text, Some('`'));
        let expected = [
            string(&format!("<{value}>")),
            name(&value),
            string(&value),
            string("a"),
            string(&value),
            string("b"),
            Token::Minus,
            string(&value),
            name(&format!("t_{value}")),
            Token::make_keyword("FROM"),
            name(&value),
            Token::make_word("last", None),
        ];
        let found = tokens(&substituted.text);
        prop_assert_eq!(Vec::from_iter(found.iter().map(|token| token.token.clone())), expected);
        let last = pos_of(found[found.len() - 1].span.start).column as usize;
        prop_assert_eq!(substituted.columns.written_column(1, last), script.chars().count() - 3);
    }
}
