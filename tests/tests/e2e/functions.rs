//! The examples in docs/reference/functions.md that are queries. The SQL crate's own tests evaluate the others.

use anyhow::{Context, ensure};
use serde_json::Value;
use test_kit::cluster::{Options, with_cluster};

const PAGE: &str = include_str!("../../../docs/reference/functions.md");

#[test]
fn the_examples_of_aggregate_functions_have_their_results() {
    let options = Options::sized(1, 1);
    with_cluster("functions", options, |cluster| {
        let view = PAGE.lines().find(|line| line.starts_with("CREATE VIEW"));
        let view = view.context("the page defines no view")?;
        let examples = PAGE.lines().zip(PAGE.lines().skip(1));
        let examples: Vec<_> = examples
            .filter(|(query, _)| query.starts_with("SELECT "))
            .collect();
        ensure!(
            examples.len() >= 20,
            "the page has only {} queries",
            examples.len()
        );
        for (query, result) in examples {
            let mode = if query.contains(" OVER ") {
                "batch"
            } else {
                "streaming"
            };
            let script = format!(
                "SET 'parallelism.default' = '1'; SET 'execution.runtime-mode' = '{mode}'; {view}
                 SELECT CAST(x AS STRING) FROM ({query}) AS q (x);"
            );
            std::fs::write(cluster.home().join("example.sql"), script)?;
            let output = cluster.cli(&["sql", "--file", "example.sql", "--output", "json"])?;
            let output = output.expect_code(0)?;
            // The last change of the only row is the result.
            let last: Value = serde_json::from_str(output.stdout.lines().last().context(query)?)?;
            let found = last["fields"][0].as_str();
            ensure!(
                found.is_some() && found == result.strip_prefix("-- "),
                "{query}: {last} instead of {result}"
            );
        }
        Ok(())
    });
}
