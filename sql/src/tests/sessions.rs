//! Scripts as a client sees them: the steps that they ask for, and what each job's own script gives its connectors.

use super::{FakeRegistry, golden};
use crate::{PlanError, ScriptStep, SqlSession, plan};
use holdfast_common::config::Configuration;
use holdfast_common::limits::SCRIPT_JOBS_MAX;
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::operator::OperatorSpec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// Plans as a submission does, and again as a worker does from the log.
fn planned(sql: &str) -> Result<JobGraph, PlanError> {
    let graph = plan(
        sql,
        &Configuration::from_pairs([("parallelism.default", "3")]).unwrap(),
        &FakeRegistry,
    )?;
    let again = plan(
        sql,
        &Configuration::from_pairs(&graph.settings).unwrap(),
        &FakeRegistry,
    )?;
    assert_eq!(
        (again.fingerprint(), &again.settings),
        (graph.fingerprint(), &graph.settings)
    );
    Ok(graph)
}

fn columns(table: &TableSpec) -> String {
    let columns = table.schema.fields().iter().enumerate().map(|(index, field)| {
        let mut words = vec![field.name().clone()];
        words.extend(table.primary_key.contains(&index).then(|| "KEY".to_owned()));
        words.extend(
            table
                .partitioned_by
                .contains(&index)
                .then(|| "PARTITION".to_owned()),
        );
        words.extend(table.metadata.get(&index).map(|key| format!("FROM {key}")));
        words.join(" ")
    });
    format!(": {}", columns.collect::<Vec<_>>().join(", "))
}

fn steps(prelude: &str, sql: &str) -> Result<String, PlanError> {
    let mut session = SqlSession::default();
    session.read(prelude, &FakeRegistry)?;
    let analyzed = session.read(sql, &FakeRegistry)?;
    let mut lines: Vec<String> = analyzed
        .without_effect
        .iter()
        .map(|what| format!("no effect: {what}"))
        .collect();
    lines.extend(
        analyzed
            .warnings
            .iter()
            .map(|warning| format!("warning: {warning}")),
    );
    for step in analyzed.steps {
        match step {
            ScriptStep::Run(job) => {
                let graph = planned(&job.sql)?;
                lines.push(format!(
                    "{:?} {} at parallelism {}",
                    job.kind, graph.name, graph.parallelism
                ));
                for operator in graph.vertices.iter().flat_map(|vertex| &vertex.chain) {
                    let columns = match &operator.spec {
                        OperatorSpec::Source(source) => columns(&source.table),
                        OperatorSpec::Sink(table) => columns(table),
                        _ => String::new(),
                    };
                    lines.push(format!("  {}{columns}", operator.spec.properties().text()));
                }
            }
            ScriptStep::Explain(sql) => lines.push(format!("Explain {}", planned(&sql)?.name)),
            ScriptStep::Rows { columns, rows } => {
                lines.push(columns.join("|"));
                lines.extend(rows.iter().map(|row| format!("  {}", row.join("|"))));
            }
            ScriptStep::Text(text) => lines.push(text),
            other => lines.push(format!("{other:?}")),
        }
    }
    Ok(lines.join("\n"))
}

#[test]
fn statements() {
    golden::check(&golden::folder().join("statements.txt"), |prelude, sql| {
        steps(prelude, sql).unwrap_or_else(|error| error.to_string())
    });
}

const TABLE: &str = "CREATE TABLE t (a INT) WITH ('connector' = 'x');";

#[test]
fn a_script_that_grows_too_much_is_refused() {
    let wide = format!("CREATE TABLE w (a INT) WITH ('o' = '{}');", "x".repeat(200_000));
    for (statements, limit) in [
        ("TABLE t;".repeat(SCRIPT_JOBS_MAX + 1), "at most 500 jobs"),
        (wide.clone() + &"TABLE t;".repeat(100), "exceed 16 MiB"),
        (
            wide + &"CREATE TABLE c LIKE w; DROP TABLE c;".repeat(200),
            "copy more than",
        ),
    ] {
        let error = steps(TABLE, &statements).unwrap_err();
        assert!(error.message.contains(limit), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_job_has_the_settings_and_tables_of_its_moment(
        moves in prop::collection::vec((0..4_u8, 1..9_u32, 0..4_usize), 0..12)
    ) {
let mut sql = TABLE.to_owned();
let mut expected = Vec::new();
let mut parallelism = 3;
let mut option = None;
        for (what, number, gap) in moves.into_iter().chain([(3, 1, 0)]) {
            sql += ["", "\r\n", " -- é;\n  ", "/* ; */\u{a0}"][gap];
            match what {
                0 => {
                    sql += &format!("SET parallelism.default = {number};");
                    parallelism = number;
                }
                1 => {
                    sql += "RESET;";
                    parallelism = 3;
                }
                2 => {
                    sql += &format!("ALTER TABLE t\nSET ('o' = 'é;{number}');");
                    option = Some(format!("é;{number}"));
                }
                _ => {
                    sql += "INSERT INTO t SELECT a FROM t;";
                    expected.push((parallelism, option.clone()));
                }
            }
        }
        let mut found = Vec::new();
        for job in SqlSession::default().read(&sql, &FakeRegistry).unwrap().jobs() {
            let alone = SqlSession::default().read(&job.sql, &FakeRegistry).unwrap();
            prop_assert_eq!(alone.steps, [ScriptStep::Run(job.clone())]);
            let graph = planned(&job.sql).unwrap();
            found.push((graph.parallelism, graph.sinks().next().unwrap().1.options.get("o").cloned()));
        }
        prop_assert_eq!(found, expected);
    }
}
