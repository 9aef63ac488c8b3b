//! Errors point into the files and statements of a session.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn an_error_points_into_the_script_that_caused_it() {
    let tables = "\nCREATE TABLE t (a INT) WITH ('connector' = 'datagen');\nCREATE TABLE u (a INT);";
    let init = SqlScript::default()
        .then(tables, ScriptOrigin::File("init.sql".into()))
        .unwrap();
    let later = init.then_statement("SHOW\nTABLES;").unwrap();
    let error = |text: &str| later.then_statement(text).unwrap_err().message;
    let here = error("SELECT\n  a, b FROM t;");
    assert!(here.starts_with("line 2, column 6: unknown column 'b'"), "{here}");
    assert!(here.ends_with("\n    a, b FROM t;\n       ^"), "{here}");
    let there = error("SELECT a FROM u;");
    assert!(there.starts_with("init.sql: line 3, column 23: "), "{there}");
    let secret = error("CREATE TABLE v (a IN) WITH ('password' = 'sesame');");
    assert!(
        secret.contains("'password'") && !secret.contains("sesame"),
        "{secret}"
    );
}

#[test]
fn an_error_has_the_position_from_before_the_variables() {
    let start = SqlScript {
        variables: ScriptVariables::parse(&["v=a much longer value".to_owned()]).unwrap(),
        ..SqlScript::default()
    };
    let table = "\nCREATE TABLE t (a INT) WITH ('connector' = 'datagen');";
    let init = start.then(table, ScriptOrigin::File("init.sql".into())).unwrap();
    let error = |text: &str| {
        init.then(text, ScriptOrigin::File("job.sql".into()))
            .unwrap_err()
            .message
    };
    let unknown = error("\nSELECT ${var:v}, b FROM t;");
    assert!(
        unknown.starts_with("job.sql: line 2, column 18: unknown column 'b'"),
        "{unknown}"
    );
    let missing = error("SELECT ${var:w} FROM t;");
    assert!(
        missing.starts_with("job.sql: line 1, column 8: variable 'w' has no value"),
        "{missing}"
    );
}
