//! The CPU time of single expressions, beside DuckDB or another binary: that of a query which computes them, minus that of a
//! query which only returns their arguments.

use crate::rounds::{Bench, output_of};
use crate::system::{Contender, Setup, System, names};
use crate::watch::printed_rows;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

const DUCKDB: &str = "DuckDB";
const COLUMNS: &str = "n BIGINT, x DOUBLE, began TIMESTAMP(0), ended TIMESTAMP(0), doc STRING";
/// The values of a row, from its number `n` and a scrambled number `r`. A document has about 140 bytes.
const VALUES: &str = r#"n, 1 + CAST(r AS DOUBLE) / 10007,
    TIMESTAMPADD(SECOND, CAST(MOD(r, 100000000) AS INT), TIMESTAMP '2020-01-01 00:00:00'),
    TIMESTAMPADD(SECOND, CAST(MOD(r * 31, 100000000) AS INT), TIMESTAMP '2022-01-01 00:00:00'),
    '{"id":' || CAST(n AS STRING) || ',"type":"click","user":{"name":"user-' || CAST(MOD(r, 100000) AS STRING)
        || '","country":"DE"},"tags":["a","b"],"url":"https://example.com/items/' || CAST(r AS STRING)
        || '","amount":' || CAST(MOD(r, 1000) AS STRING) || '}'"#;
const CHECKED_ROWS: u64 = 1000;

/// Expressions that one query computes together.
struct ExpressionCase {
    name: &'static str,
    arguments: &'static str,
    ours: &'static [&'static str],
    /// DuckDB's fastest way to the same values.
    theirs: &'static [&'static str],
    /// How often a query reads the rows. A cheap expression needs more of them.
    times: u64,
}

/// DuckDB parses a document once only for a list of paths.
macro_rules! json_member {
    ($place:literal) => {
        concat!(
            "json_extract_string(doc, ['$.id', '$.type', '$.user.name', '$.url', '$.amount'])[",
            $place,
            "]"
        )
    };
}

const CASES: [ExpressionCase; 6] = [
    ExpressionCase {
        name: "five-json-values",
        arguments: "doc",
        ours: &[
            "JSON_VALUE(doc, '$.id')",
            "JSON_VALUE(doc, '$.type')",
            "JSON_VALUE(doc, '$.user.name')",
            "JSON_VALUE(doc, '$.url')",
            "JSON_VALUE(doc, '$.amount')",
        ],
        theirs: &[
            json_member!(1),
            json_member!(2),
            json_member!(3),
            json_member!(4),
            json_member!(5),
        ],
        times: 1,
    },
    ExpressionCase {
        name: "one-json-value",
        arguments: "doc",
        ours: &["JSON_VALUE(doc, '$.user.name')"],
        theirs: &["json_extract_string(doc, '$.user.name')"],
        times: 1,
    },
    ExpressionCase {
        name: "round",
        arguments: "x",
        ours: &["ROUND(x, 2)"],
        theirs: &["round(x, 2)"],
        times: 20,
    },
    ExpressionCase {
        name: "cast-to-decimal",
        arguments: "x",
        ours: &["CAST(x AS DECIMAL(12, 2))"],
        theirs: &["CAST(x AS DECIMAL(12, 2))"],
        times: 20,
    },
    ExpressionCase {
        name: "floor-to-hour",
        arguments: "began",
        ours: &["FLOOR(began TO HOUR)"],
        theirs: &["date_trunc('hour', began)"],
        times: 20,
    },
    ExpressionCase {
        name: "timestampdiff",
        arguments: "began, ended",
        ours: &["TIMESTAMPDIFF(DAY, began, ended)"],
        theirs: &["date_sub('day', began, ended)"],
        times: 20,
    },
];

#[derive(clap::Args)]
pub struct Args {
    /// Only these cases
    #[arg(long, value_delimiter = ',', value_parser = CASES.map(|case| case.name))]
    only: Vec<String>,
    /// Rows of the table; the cases without JSON read them 20 times
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(CHECKED_ROWS..=1_000_000_000))]
    rows: u64,
    /// Compare with DuckDB, in this Python interpreter that has the package `duckdb`
    #[arg(long, value_name = "PYTHON")]
    duckdb: Option<PathBuf>,
    /// Compare with this Holdfast binary
    #[arg(long, value_name = "BINARY", conflicts_with = "duckdb")]
    baseline: Option<PathBuf>,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let setup = Setup::for_throughput(3600, 256);
    let mut systems = Vec::new();
    for contender in Contender::binaries(args.baseline.as_deref()) {
        systems.push(System::start(bench, contender, &setup)?);
    }
    let mut names = names(&systems);
    if let Some(python) = &args.duckdb {
        bench
            .run
            .add_peer(DUCKDB, &output_of(duckdb(python).arg("version"))?);
        names.push(DUCKDB);
    }
    let input = bench.directory("rows")?;
    systems[0].run_to_end(&generator(&input, args.rows), args.rows)?;
    let is_wanted =
        |case: &&ExpressionCase| args.only.is_empty() || args.only.iter().any(|name| name == case.name);
    for case in CASES.iter().filter(is_wanted) {
        compare(&mut systems, args, case, &input).context(case.name)?;
        let repeated = bench.directory("repeated")?;
        link_files(&input, &repeated, case.times)?;
        let rows = args.rows * case.times;
        bench.in_turns(case.name, &names, |at| {
            let seconds = match &args.duckdb {
                Some(python) if at == systems.len() => seconds_on_duckdb(python, case, &input)?,
                _ => {
                    let mut run = |columns: &str| {
                        systems.iter().try_for_each(System::wait_idle)?;
                        systems[at].run_to_end(&script(&repeated, "'blackhole'", &select(columns)), rows)
                    };
                    run(&case.ours.join(", "))? - run(case.arguments)?
                }
            };
            // Noise can hide a cheap expression.
            Ok(Vec::from_iter(
                (seconds > 0.0).then(|| ("CPU, ns a row", 1e9 * seconds / rows as f64)),
            ))
        })?;
    }
    Ok(())
}

fn duckdb(python: &Path) -> Command {
    let mut command = Command::new(python);
    command.arg(test_kit::binary::workspace().join("benches/peers/duckdb_expressions.py"));
    command
}

fn seconds_on_duckdb(python: &Path, case: &ExpressionCase, input: &Path) -> Result<f64> {
    let mut command = duckdb(python);
    command.arg("time").arg(input).arg(case.times.to_string());
    let printed = output_of(command.args([select(&case.theirs.join(", ")), select(case.arguments)]))?;
    let (computing, reading) = printed
        .split_once('\n')
        .context("DuckDB has printed no two times")?;
    Ok(computing.parse::<f64>()? - reading.parse::<f64>()?)
}

/// All systems must compute the same texts for a sample of the rows.
fn compare(systems: &mut [System], args: &Args, case: &ExpressionCase, input: &Path) -> Result<()> {
    let query = |expressions: &[&str]| {
        let texts = Vec::from_iter(expressions.iter().map(|one| format!("CAST({one} AS STRING)")));
        format!(
            "SELECT n, {} FROM input WHERE MOD(n, {}) = 0",
            texts.join(", "),
            args.rows / CHECKED_ROWS
        )
    };
    let mut results: Vec<BTreeMap<String, i64>> = Vec::new();
    for system in systems {
        let sink = format!("'print', 'print-identifier' = '{}'", case.name);
        system.run_to_end(&script(input, &sink, &query(case.ours)), args.rows)?;
        results.push(printed_rows(case.name, &system.logs()?)?);
    }
    if let Some(python) = &args.duckdb {
        let printed = output_of(duckdb(python).arg("rows").arg(input).arg(query(case.theirs)))?;
        results.push(printed.lines().map(|row| (row.to_owned(), 1)).collect());
    }
    for other in &results {
        ensure!(
            *other == results[0] && other.len() as u64 >= CHECKED_ROWS,
            "the results have {} and {} rows; the first that differ: {:?}",
            results[0].len(),
            other.len(),
            results[0]
                .keys()
                .zip(other.keys())
                .find(|(ours, theirs)| ours != theirs)
        );
    }
    Ok(())
}

fn select(columns: &str) -> String {
    format!("SELECT {columns} FROM input")
}

fn table(directory: &Path) -> String {
    format!(
        "CREATE TABLE input ({COLUMNS}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'parquet')",
        directory.display()
    )
}

fn script(directory: &Path, sink: &str, query: &str) -> String {
    format!(
        "{}; CREATE TABLE results WITH ('connector' = {sink}) AS {query}",
        table(directory)
    )
}

fn generator(directory: &Path, rows: u64) -> String {
    format!(
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000', \
         'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{rows}'); {}; \
         INSERT INTO input SELECT {VALUES} FROM (SELECT n, MOD(n * 2654435761, 1000000007) AS r FROM numbers)",
        table(directory)
    )
}

/// Links each committed file of `from` so many times into `to`.
fn link_files(from: &Path, to: &Path, times: u64) -> Result<()> {
    for entry in std::fs::read_dir(from)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        for copy in (0..times).filter(|_| name.starts_with("part-")) {
            std::fs::hard_link(from.join(&name), to.join(format!("{copy}-{name}")))?;
        }
    }
    Ok(())
}
