//! Executes the advice that the formats give. A case is an input that a table refuses or warns of. Each clause of the message
//! that names a type, an expression or an option is applied to the table, planned and run, and must give the case's value.
#![allow(clippy::unwrap_used)]

mod cases;
mod clause;
mod literals;
mod run;

use cases::{CASES, Case};
use clause::Clause;
use run::Table;

/// Advice that a file cannot provoke, with the test that follows it.
const TESTED_ELSEWHERE: [(&str, &str); 5] = [
    (
        "does not support the VARIANT",
        "a_variant_takes_any_value_and_is_written_as_json",
    ),
    (
        "a value of Avro's type",
        "the_type_that_a_mismatch_advises_reads_the_value",
    ),
    (
        "bytes, but the message has",
        "the_advice_for_a_raw_number_reads_its_text",
    ),
    (
        "a sink whose user may only read",
        "a_sink_that_may_not_register_looks_its_schema_up",
    ),
    // Says that two options conflict, and advises nothing.
    ("contradicts 'json.ignore-parse-errors'", ""),
];

/// The error or the warnings of a case.
fn message(case: &Case) -> String {
    let outcome = Table::of(case).read();
    outcome.map_or_else(|error| error, |read| read.warnings)
}

#[test]
fn advice_gives_the_right_value() {
    let mut failures = Vec::new();
    for case in CASES {
        let message = message(case);
        let follow = |clause: &Clause| match Table::of(case).with(clause).read() {
            Ok(read) => read.values.join("|"),
            Err(error) => error,
        };
        let found: Vec<String> = clause::all(&message).iter().map(follow).collect();
        if message.is_empty() || found != case.values {
            let input = String::from_utf8_lossy(case.input);
            failures.push(format!(
                "{input:?}: {message}\n  gives {found:?}\n  instead of {:?}",
                case.values
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn advice_for_a_csv_file_names_no_writer_of_json() {
    let message = message(CASES.iter().find(|case| case.input == b"2S00").unwrap());
    assert!(
        message.contains("2S00") && !message.contains("Debezium"),
        "{message}"
    );
}

#[test]
fn all_advice_has_a_case() {
    let messages: Vec<String> = CASES.iter().map(message).collect();
    let sources = literals::sources();
    for (_, test) in TESTED_ELSEWHERE {
        assert!(
            sources
                .iter()
                .any(|(_, text)| text.contains(&format!("fn {test}"))),
            "no test {test}"
        );
    }
    let advice = literals::advice(&sources);
    assert!(
        advice.len() > 40,
        "only {} texts of advice were found",
        advice.len()
    );
    let is_tested = |literal: &str| {
        TESTED_ELSEWHERE.iter().any(|(part, _)| literal.contains(part))
            || messages.iter().any(|message| literals::matches(literal, message))
    };
    let untested = advice.iter().filter(|(_, literal)| !is_tested(literal));
    let untested: Vec<String> = untested
        .map(|(file, literal)| format!("{file}: {literal}"))
        .collect();
    assert!(
        untested.is_empty(),
        "add a case to tests/tests/advice/cases.rs for:\n{}",
        untested.join("\n")
    );
}
