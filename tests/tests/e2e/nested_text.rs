//! The client and `CAST` write nested values alike, with what their table declares inside them.

use anyhow::Context;
use serde_json::{Value, json};
use test_kit::cluster::{Options, with_cluster};

const ROW: &str = r#"{"r": {"t": "2024-01-02 03:04:05.1", "l": "2024-01-01 18:04:00Z", "b": true},
    "m": {"k": "2024-01-02 03:04:05.1"}, "list": [{"a": 1, "t": "2024-01-02 03:04:05.1"}]}"#;

/// What is selected, from where, and its text.
const CASES: [(&str, &str, &str); 7] = [
    (
        "r",
        "docs",
        "(2024-01-02 03:04:05.1, 2024-01-02 03:04:00.00, TRUE, NULL)",
    ),
    ("m", "docs GROUP BY m", "{k=2024-01-02 03:04:05.1000}"),
    ("list", "docs", "[(a=1, t=2024-01-02 03:04:05.10)]"),
    (
        "ROW(a, t)",
        "docs, UNNEST(list) AS u (a, t)",
        "(1, 2024-01-02 03:04:05.10)",
    ),
    (
        "ARRAY_AGG(OBJECT_OF('x.Y', 't', r.t))",
        "docs",
        "[(t=2024-01-02 03:04:05.1)]",
    ),
    ("COLLECT(r.t)", "docs", "{2024-01-02 03:04:05.1=1}"),
    (
        "MAP['k', ARRAY[OBJECT_OF('x.Y', 'a', 1), NULL]]",
        "docs",
        "{k=[(a=1), NULL]}",
    ),
];

#[test]
fn nested_values_have_their_declared_precisions_and_names() {
    let options = Options::sized(1, 1);
    with_cluster("nested-text", options, |cluster| {
        let path = cluster.home().join("docs.json");
        std::fs::write(&path, ROW.replace('\n', ""))?;
        for (value, from, text) in CASES {
            let script = format!(
                "SET 'parallelism.default' = '1'; SET 'table.local-time-zone' = 'GMT+09:00'; // Tokyo's
                 CREATE TABLE docs (r ROW<t TIMESTAMP(1), l TIMESTAMP_LTZ(2), b BOOLEAN, n INT>,
                   m MAP<STRING, TIMESTAMP(4)>, list ARRAY<STRUCTURED<'x.Y', a INT, t TIMESTAMP(2)>>)
                 WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
                 SELECT x, CAST(x AS STRING) FROM (SELECT {value} FROM {from}) AS q (x);",
                path.display()
            );
            std::fs::write(cluster.home().join("query.sql"), script)?;
            let output = cluster
                .cli(&["sql", "--file", "query.sql", "--output", "json"])?
                .expect_code(0)?;
            let last: Value = serde_json::from_str(output.stdout.lines().last().context(value)?)?;
            assert_eq!(last["fields"], json!([text, text]), "{value}");
        }
        Ok(())
    });
}
