//! The plan rules that shape state, and the corrections that every job gets.

use super::function_pins::FakeResolver;
use super::{FakeRegistry, golden};
use crate::{PlanError, explain, with_function_pins};
use holdfast_common::config::Configuration;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::plan_rules::{PLAN_RULE_KEYS, PlanRule, PlanRules};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::identity::STATELESS;
use holdfast_dataflow::operator::OperatorSpec;
use std::collections::BTreeMap;
use std::sync::Arc;

const TABLES: &str = "
    CREATE TABLE t (k INT, d DOUBLE, s STRING, n DECIMAL(38, 0), ts TIMESTAMP(3), day_of DATE) WITH ('connector' = 'datagen');";

fn plan(rules: PlanRules, prelude: &str, statement: &str) -> Result<JobGraph, PlanError> {
    let mut settings = BTreeMap::new();
    rules.store(&mut settings, FEATURE_LEVEL).unwrap();
    let script = format!("{prelude}\n{statement}");
    let pinned = with_function_pins(&script, Arc::new(FakeResolver::default()), &FakeRegistry)?;
    crate::plan(
        &pinned,
        &Configuration::from_pairs(settings).unwrap(),
        &FakeRegistry,
    )
}

/// The plan without its settings, and what `EXPLAIN` does not show of it.
fn described(graph: &JobGraph) -> String {
    let explained = explain(graph);
    let lines = explained.lines().filter(|line| !line.starts_with("  set "));
    let mut text = Vec::from_iter(lines).join("\n").trim_end().to_owned();
    for vertex in &graph.vertices {
        if vertex.first_slot > 0 {
            text += &format!("\nvertex {} begins in slot {}", vertex.id.0, vertex.first_slot);
        }
        for node in &vertex.chain {
            if matches!(&node.spec, OperatorSpec::Join(join) if join.sides[0].checks_null_keys) {
                text += "\nthe left side of the join checks for NULL keys";
            }
        }
    }
    text
}

/// A case of the golden file is named after its rule.
#[test]
fn each_rule_changes_a_plan() {
    let path = golden::folder().join("plan_rules.txt");
    let cases = golden::read(&path).1;
    let names: Vec<&str> = cases.iter().map(|(name, ..)| name.as_str()).collect();
    assert_eq!(
        names,
        Vec::from_iter(PlanRule::ALL.iter().map(|rule| rule.name()))
    );
    golden::check(&path, |prelude, sql| {
        let rule = PlanRule::ALL[cases.iter().position(|case| case.1 == sql).unwrap()];
        let [with, without] = [true, false].map(|is_on| {
            let graph = plan(PlanRules::ALL.with(rule, is_on), prelude, sql);
            graph.map_or_else(|error| error.to_string(), |graph| described(&graph))
        });
        format!("with the rule:\n{with}\n\nwithout it:\n{without}")
    });
    for (name, _, plans) in golden::read(&path).1 {
        let (with, without) = plans.split_once("\n\nwithout it:\n").unwrap();
        let with = with.trim_start_matches("with the rule:\n");
        assert!(
            with.starts_with("job ") && without.starts_with("job "),
            "{name}: {plans}"
        );
        assert_ne!(with, without, "{name}");
    }
}

#[test]
fn the_documents_describe_each_rule() {
    let page = std::fs::read_to_string(golden::folder().join("../../docs/internals/plan-rules.md")).unwrap();
    for rule in PlanRule::ALL {
        let start = format!("| `{}` |", rule.name());
        let row = page.lines().find(|line| line.starts_with(&start));
        assert!(
            row.is_some_and(|row| row.contains(&rule.description()[1..])),
            "{rule:?}"
        );
    }
}

/// The expectations are the state signatures that release 0.5.0 gives a job of release 0.1.0.
#[test]
fn corrected_expressions_keep_the_state_of_a_job_without_rules() {
    golden::check(
        &golden::folder().join("first_release_state.txt"),
        |prelude, sql| {
            let identities = plan(PlanRules::NONE, prelude, sql).unwrap().identities();
            let states: Vec<String> = identities
                .into_iter()
                .map(|operator| operator.state)
                .filter(|state| state != STATELESS)
                .collect();
            states.join("\n")
        },
    );
}

#[test]
fn a_job_without_rules_gets_the_expressions_of_a_new_job() {
    for query in [
        "SELECT -d FROM t WHERE k NOT IN (1, 2) OR k NOT IN (3, 4)",
        "SELECT CAST(ts AS TIME), CAST(s AS BINARY(2)), CAST(CAST(ts AS TIMESTAMP(1)) AS STRING) FROM t",
        "SELECT PRINTF('%s', ts), HASH_CODE(k), CEIL(day_of TO DAY) FROM t WHERE n > 0.5",
        "SELECT k IN ('1', '2'), ts + INTERVAL k DAY FROM t // syntax of later releases",
    ] {
        let [old, new] = [PlanRules::NONE, PlanRules::ALL].map(|rules| plan(rules, TABLES, query).unwrap());
        assert_eq!(old.canonical_text(), new.canonical_text(), "{query}");
    }
}

#[test]
fn a_format_cuts_times_to_their_precision() {
    let source = |options: &str| {
        let script = format!(
            "CREATE TABLE f (a TIME, b TIME(3), c TIMESTAMP(1), r ROW<x TIME(2), y TIME(3), z TIMESTAMP(1)>, m MAP<STRING, ARRAY<TIME>>)
             WITH ('connector' = 'x' {options}); SELECT * FROM f"
        );
        let text = explain(&plan(PlanRules::NONE, "", &script).unwrap());
        let source = text.lines().find(|line| line.contains("Source f ")).unwrap();
        source
            .split_once("; columns ")
            .map(|(_, columns)| columns.to_owned())
    };
    let columns = "select(CAST(a AS TIME(0)) AS a, b, c, CAST(r AS ROW<`x` TIME(2), `y` TIME, `z` TIMESTAMP(3)>) AS r, \
                   CAST(m AS MAP<STRING, ARRAY<TIME(0)>>) AS m)";
    for options in [", 'format' = 'json'", ", 'value.format' = 'avro'"] {
        assert_eq!(source(options).as_deref(), Some(columns));
    }
    assert_eq!(source(""), None);
}

#[test]
fn a_script_cannot_set_its_rules() {
    for key in PLAN_RULE_KEYS {
        let script = format!("SET '{key}' = '1'; SELECT k FROM t");
        let error = plan(PlanRules::ALL, TABLES, &script).unwrap_err();
        assert!(error.message.contains("is set by the cluster"), "{error}");
    }
}

#[test]
fn lists_are_merged_where_no_null_is_lost() {
    let query = "SELECT k FROM t WHERE k = 1 OR k = 2 OR k IN (3, 4) OR k = 5";
    let text = explain(&plan(PlanRules::ALL, TABLES, query).unwrap());
    assert!(text.contains("k IN (1, 2, 3, 4, 5)"), "{text}");
}

#[test]
fn only_a_new_job_is_refused_if_its_sink_would_skip_retractions() {
    let script = |key: &str| {
        format!(
            "CREATE TABLE docs (k INT {key}, n BIGINT) WITH ('connector' = 'documents');
             INSERT INTO docs SELECT k, COUNT(*) FROM t GROUP BY k"
        )
    };
    let refusal = plan(PlanRules::ALL, TABLES, &script(""))
        .err()
        .unwrap()
        .to_string();
    assert!(
        refusal.contains("is append-only") && refusal.contains("give the table a PRIMARY KEY"),
        "{refusal}"
    );
    plan(PlanRules::ALL, TABLES, &script("PRIMARY KEY NOT ENFORCED")).unwrap();
    plan(
        PlanRules::ALL.with(PlanRule::AppendOnlySinks, false),
        TABLES,
        &script(""),
    )
    .unwrap();
}
