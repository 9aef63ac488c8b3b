//! The examples in the registry of functions, and docs/reference/functions.md, which is generated from it.

use super::evaluate::evaluate;
use super::golden::UPDATE;
use super::plan_after;
use crate::types;
use holdfast_functions::registry::{self, CATEGORIES, FunctionBody, FunctionDef};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

/// The input of the examples that are queries.
const VIEW: &str = "CREATE VIEW t AS SELECT * FROM (VALUES (1, 'a'), (4, 'b'), (7, 'b')) AS v (n, s); \
                    CREATE TABLE one_event (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) \
                    WITH ('connector' = 'datagen', 'number-of-rows' = '1');";

const INTRODUCTION: &str = "\
# Functions

<!-- Generated from sql/functions/src/. To update it: HOLDFAST_UPDATE_GOLDEN=1 cargo t -p holdfast-sql --lib reference -->

This page lists every built-in function. Names, types and results are those of Flink SQL. [SQL](sql.md) describes the
operators, `CAST`, JSON paths and time zones. `SHOW FUNCTIONS` lists the names.

- A scalar function returns NULL if an argument is NULL, unless its description says otherwise.
- `EXTRACT(field FROM time)` accepts YEAR, QUARTER, MONTH, WEEK, DAY, DOY, DOW, HOUR, MINUTE, SECOND, MILLISECOND,
  MICROSECOND, NANOSECOND, EPOCH, ISOYEAR, ISODOW, DECADE, CENTURY and MILLENNIUM.
- Aggregate functions accept `FILTER (WHERE …)`, and all but the JSON aggregates accept `DISTINCT`.

Each example is followed by its result, cast to STRING. Those with [`OVER`](over.md) run in batch mode.
The examples assume the time zone UTC, the current time 2024-07-03 22:50:00.123, and this view and table:
";

fn is_supported(function: &FunctionDef) -> bool {
    !matches!(function.body, FunctionBody::Unsupported)
}

/// The example as a query over [`VIEW`], if it needs several rows.
fn example_query(function: &FunctionDef) -> Option<String> {
    match function.body {
        FunctionBody::Aggregate(_) => Some(format!("SELECT {} FROM t", function.example)),
        _ => function
            .example
            .starts_with("SELECT ")
            .then(|| function.example.to_owned()),
    }
}

fn section(function: &FunctionDef) -> String {
    let mut text = format!("\n### {}\n\n`{}`", function.name, function.signature());
    if let FunctionBody::Kernel(kernel) = function.body {
        write!(text, " returns `{}`", types::name(&kernel.returns.data_type())).unwrap();
    }
    write!(text, "\n\n{}", function.description).unwrap();
    for alias in function.aliases {
        write!(text, " Alias: `{alias}`.").unwrap();
    }
    let example = example_query(function).unwrap_or_else(|| function.example.to_owned());
    format!(
        "{text}\n\n```sql\n{example}\n-- {}\n```\n",
        function.example_result
    )
}

fn page() -> String {
    let mut contents = String::new();
    let mut sections = String::new();
    for category in CATEGORIES {
        let supported: Vec<_> = category.functions.iter().filter(|f| is_supported(f)).collect();
        if supported.is_empty() {
            continue;
        }
        let link = |f: &&FunctionDef| format!("[{}](#{})", f.name, f.name.to_lowercase().replace(' ', "-"));
        let links: Vec<_> = supported.iter().map(link).collect();
        writeln!(contents, "| {} | {} |", category.title, links.join(", ")).unwrap();
        write!(sections, "\n## {}\n", category.title).unwrap();
        sections.extend(supported.into_iter().map(section));
    }
    let unsupported = registry::functions().filter(|f| !is_supported(f));
    let unsupported: Vec<_> = unsupported.map(|f| format!("`{}`", f.name)).collect();
    format!(
        "{INTRODUCTION}\n```sql\n{VIEW}\n```\n\n| Category | Functions |\n|---|---|\n{contents}{sections}\n\
         ## Unsupported functions\n\nA query that calls one of these is rejected: {}.\n",
        unsupported.join(", ")
    )
}

#[test]
fn the_page_of_functions_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/functions.md");
    if std::env::var_os(UPDATE).is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == page();
    assert!(
        is_current,
        "docs/reference/functions.md is out of date; run this test with {UPDATE}=1"
    );
}

#[test]
fn declarations_are_complete_and_names_are_unique() {
    let mut names = BTreeSet::new();
    for function in registry::functions() {
        let name = function.name;
        assert!(
            function.names().all(|name| names.insert(name)),
            "{name} is declared twice"
        );
        if is_supported(function) {
            assert!(
                function.signature().contains(name.split(' ').next().unwrap()),
                "the signature of {name}"
            );
            assert!(function.description.ends_with('.'), "{name} needs a description");
            assert!(
                function.example.contains(name),
                "{name} needs an example that calls it"
            );
        }
    }
}

/// Queries need a worker, so they are only planned here. The end-to-end test `functions` runs them from the page.
#[test]
fn examples_have_their_results() {
    let mut wrong = Vec::new();
    for function in registry::functions().filter(|f| is_supported(f)) {
        if let Some(query) = example_query(function) {
            let mode = if query.contains(" OVER ") {
                "batch"
            } else {
                "streaming"
            };
            let tables = format!(
                "SET 'execution.runtime-mode' = '{mode}'; {VIEW} CREATE TABLE o (x STRING) WITH ('connector' = 'changes')"
            );
            let insert = format!("INSERT INTO o SELECT CAST(x AS STRING) FROM ({query}) AS q (x)");
            wrong.extend(
                plan_after(&tables, &insert)
                    .err()
                    .map(|error| format!("{query}: {error}")),
            );
            continue;
        }
        let table = "CREATE TABLE t (j INT) WITH ('connector' = 'datagen')";
        let found = evaluate(
            table,
            &format!("CAST(({}) AS STRING) WHERE j = 2", function.example),
        );
        if found.strip_prefix("STRING: ") != Some(function.example_result) {
            wrong.push(format!(
                "{}: {found} instead of {}",
                function.example, function.example_result
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
