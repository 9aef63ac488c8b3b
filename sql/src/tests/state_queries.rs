//! Which names of a job's script can be queried, and which columns of which operators a query then reads.

use super::FakeRegistry;
use crate::{PlanError, PlanErrorKind, ScriptStep, SqlSession, queryable_state};
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{PLAN_LEVEL, QUERIED_CHECKPOINT, QUERIED_PLAN};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::state_query::{QueriedJob, QueryableTable};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fake tables are bounded.
const KEEP: &str = "SET 'table.exec.state.keep-after-end' = 'true';";
const USE_JOB: &str = "SET 'state.query.job' = 'ops';\n";

const DEFINITIONS: &str = "
    CREATE TABLE flights (id INT, origin STRING, tailnum STRING, delay INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
      WITH ('connector' = 'log', 'password' = 'sesame');
    CREATE TABLE planes (tailnum STRING NOT NULL, model STRING) WITH ('connector' = 'log');
    CREATE TABLE rates (currency STRING, rate INT, bank STRING, PRIMARY KEY (currency) NOT ENFORCED)
      WITH ('connector' = 'upserts');
    CREATE TABLE results (k STRING, v BIGINT) WITH ('connector' = 'changes');
    CREATE VIEW totals AS SELECT origin AS airport, COUNT(*) AS n, SUM(delay) * 60 AS seconds FROM flights GROUP BY origin;
    CREATE VIEW flown AS SELECT f.id, f.origin, p.model FROM flights f JOIN planes p ON f.tailnum = p.tailnum;
    CREATE VIEW padded AS SELECT p.model, f.id FROM planes p LEFT JOIN flights f ON f.tailnum = p.tailnum;
    CREATE VIEW ranked AS SELECT origin, id, ROW_NUMBER() OVER (PARTITION BY origin ORDER BY delay DESC) AS place FROM flights;
    CREATE VIEW worst AS SELECT * FROM ranked WHERE place <= 2;
    CREATE VIEW hourly AS SELECT window_end, origin, COUNT(*) AS n
      FROM TABLE(TUMBLE(TABLE flights, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_end, origin, window_start;
";

/// A job that writes one query's rows to `results`, after these statements.
fn job(statements: &str, query: &str) -> QueriedJob {
    let sql = format!("{DEFINITIONS}{statements}\nINSERT INTO results {query};");
    let settings = BTreeMap::from([(PLAN_LEVEL.info.key.to_owned(), FEATURE_LEVEL.to_string())]);
    QueriedJob {
        reference: "ops".to_owned(),
        id: "1f".to_owned(),
        state: queryable_state(&sql, &settings, false, &FakeRegistry).unwrap(),
        sql,
        settings,
        ..QueriedJob::default()
    }
}

/// Like `totals(airport*, n)`, where the star marks a key.
fn signature(table: &QueryableTable) -> String {
    let columns = table.columns.iter();
    let columns = columns.map(|column| format!("{}{}", column.name, if column.is_key { "*" } else { "" }));
    format!("{}({})", table.name, Vec::from_iter(columns).join(", "))
}

fn plan_query(job: &QueriedJob, query: &str) -> Result<JobGraph, PlanError> {
    let settings = [
        (QUERIED_PLAN.info.key, job.encode()),
        (QUERIED_CHECKPOINT.info.key, "file:///checkpoint".to_owned()),
    ];
    let base = Configuration::from_pairs(settings).unwrap();
    crate::plan(&format!("{USE_JOB}{query}"), &base, &FakeRegistry)
}

#[test]
fn a_name_has_the_suffix_exactly_if_the_state_has_other_rows() {
    let ttl = format!("{KEEP} SET 'table.exec.state.ttl' = '1 h';");
    let delayed =
        "CREATE VIEW delayed AS SELECT origin, COUNT(*) AS n FROM flights WHERE delay > 0 GROUP BY origin;";
    let cases: [(&str, &str, &[&str]); 12] = [
        // A filter on a result stays after the aggregation, and one on its key moves before it.
        (
            KEEP,
            "SELECT airport, n + seconds FROM totals WHERE n > 2",
            &["results(k*, v)", "totals(airport*, n, seconds)"],
        ),
        (
            KEEP,
            "SELECT airport, n + seconds FROM totals WHERE airport <> 'JFK'",
            &["results(k*, v)", "totals$state(airport*, n, seconds)"],
        ),
        // `totals` has the same key and the same call, over other rows.
        (
            delayed,
            "SELECT origin, n FROM delayed",
            &["delayed(origin*, n)", "results(k*, v)"],
        ),
        (
            &ttl,
            "SELECT airport, n + seconds FROM totals",
            &["results$state(k*, v)", "totals$state(airport*, n, seconds)"],
        ),
        // A flight without a tail number is not stored, and no view that matches it with planes needs it.
        (
            KEEP,
            "SELECT model, id FROM flown",
            &[
                "flights$state(id, tailnum*)",
                "flown(id, model)",
                "padded(model, id)",
                "planes(tailnum*, model)",
                "results(k, v)",
            ],
        ),
        // Either input may have ended first. A plane whose flights are not stored must not appear as one without flights.
        (
            "",
            "SELECT model, id FROM flown",
            &[
                "flights$state(id, tailnum*)",
                "flown$state(id, model)",
                "planes$state(tailnum*, model)",
                "results$state(k, v)",
            ],
        ),
        (
            &ttl,
            "SELECT model, id FROM padded",
            &[
                "flights$state(id, tailnum*)",
                "flown$state(id, model)",
                "planes$state(tailnum*, model)",
            ],
        ),
        (
            KEEP,
            "SELECT origin, id FROM worst",
            &[
                "ranked$state(origin*, id, place)",
                "results(k*, v)",
                "worst(origin*, id, place)",
            ],
        ),
        (
            KEEP,
            "SELECT origin, n FROM hourly",
            &["hourly$state(window_end, origin*, n)", "results$state(k*, v)"],
        ),
        (
            KEEP,
            "SELECT 'all', SUM(rate) FROM rates",
            &["rates(currency*, rate)", "results(k, v)"],
        ),
        // A second value of RAND() would be another one.
        (
            KEEP,
            "SELECT airport, CAST(n * seconds * RAND() AS BIGINT) FROM totals",
            &["results(k*)", "totals(airport*, n, seconds)"],
        ),
        (KEEP, "SELECT origin, id FROM flights", &[]),
    ];
    for (statements, query, expected) in cases {
        let tables = job(statements, query).state.tables;
        assert_eq!(
            Vec::from_iter(tables.iter().map(signature)),
            expected,
            "{statements} {query}"
        );
    }
}

#[test]
fn a_query_reads_the_columns_of_the_operators_that_store_its_tables() {
    let pairs = "SELECT a.model, b.tailnum FROM planes a JOIN planes b ON a.tailnum = b.model";
    let self_join = format!("{KEEP} CREATE VIEW pairs AS {pairs};");
    // Each source as its operator's kind, the positions of its columns, and the indexes of its keys.
    let cases: [(&str, &str, &str, &[&str]); 5] = [
        (
            KEEP,
            "SELECT airport, n + seconds FROM totals",
            "totals",
            &["group-aggregate 0,1,2 0"],
        ),
        (
            KEEP,
            "SELECT model, id FROM flown",
            "flown",
            &["join 1,2,0 1", "join 3,4,0 0"],
        ),
        (KEEP, "SELECT origin, id FROM worst", "worst", &["rank 0,1,2,3 1"]),
        // The state has the key, the start, the end and the count.
        (
            KEEP,
            "SELECT origin, n FROM hourly",
            "hourly$state",
            &["window-aggregate 2,0,1,3 1"],
        ),
        // The left input has all planes, so it serves both sides.
        (
            &self_join,
            "SELECT model || tailnum, 1 FROM pairs",
            "pairs",
            &["join 1,2,0 0"],
        ),
    ];
    for (statements, query, table, expected) in cases {
        let graph = plan_query(&job(statements, query), &format!("SELECT * FROM {table}")).unwrap();
        let mut found = Vec::new();
        for (_, source) in graph.sources() {
            let options = &source.table.options;
            assert_eq!(options["state.path"], "file:///checkpoint");
            let kind = options["operator.uid"].rsplit_once('-').unwrap().0;
            found.push(format!(
                "{kind} {} {}",
                options["state.columns"], options["state.key-columns"]
            ));
        }
        found.sort();
        assert_eq!(found, expected, "{query}");
        assert!(!crate::explain(&graph).contains("sesame"));
    }
}

#[test]
fn state_from_another_script_has_no_plain_names() {
    let mut job = job(KEEP, "SELECT airport, n + seconds FROM totals");
    job.state = queryable_state(&job.sql, &job.settings, true, &FakeRegistry).unwrap();
    assert_eq!(
        Vec::from_iter(job.state.tables.iter().map(signature)),
        ["results$state(k*, v)", "totals$state(airport*, n, seconds)"]
    );
    plan_query(&job, "SELECT * FROM totals$state").unwrap();
    let error = plan_query(&job, "SELECT * FROM totals").unwrap_err();
    assert!(error.message.contains("an update or a restore"), "{error}");
}

fn table<'a>(job: &'a QueriedJob, name: &str) -> &'a QueryableTable {
    let found = job.state.tables.iter().find(|table| table.name == name);
    found.unwrap_or_else(|| panic!("no {name} in {:?}", job.state))
}

#[test]
fn a_full_join_lacks_only_the_rows_with_null_keys() {
    let query = "SELECT p.model, f.id FROM flights f FULL JOIN planes p ON f.origin = p.model";
    assert_eq!(
        table(&job(KEEP, query), "results$state").differences,
        [
            "only the rows where model IS NOT NULL",
            "only the rows where origin IS NOT NULL"
        ]
    );
    // Either input may have ended first, so a row could wrongly appear without a partner.
    assert!(
        job("", query)
            .state
            .tables
            .iter()
            .all(|table| table.script_name() != "results")
    );
}

#[test]
fn a_note_has_the_names_of_the_script() {
    let query =
        "SELECT origin, id FROM flights f WHERE NOT EXISTS (SELECT 1 FROM planes p WHERE p.model = f.origin)";
    assert_eq!(
        table(&job(KEEP, query), "planes$state").differences,
        ["only the rows where model IS NOT NULL"]
    );
}

#[test]
fn a_primary_key_of_a_sink_is_looked_up() {
    let mut job = job(KEEP, "SELECT airport, n FROM totals");
    job.sql = format!(
        "{DEFINITIONS} CREATE TABLE keyed (k STRING, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'changes');
         INSERT INTO keyed SELECT airport, n FROM totals;"
    );
    job.state = queryable_state(&job.sql, &job.settings, false, &FakeRegistry).unwrap();
    assert_eq!(signature(table(&job, "keyed")), "keyed(k*, v)");
    let plan = crate::explain(&plan_query(&job, "SELECT * FROM keyed WHERE k = 'JFK'").unwrap());
    assert!(!plan.contains("NOT_NULL"), "{plan}");
}

#[test]
fn a_query_uses_the_uids_that_the_job_has_adopted() {
    let mut job = job(KEEP, "SELECT airport, n FROM totals");
    let uid_of = |job: &QueriedJob| {
        let graph = plan_query(job, "SELECT n FROM totals").unwrap();
        let (_, source) = graph.sources().next().unwrap();
        source.table.options["operator.uid"].clone()
    };
    let planned = uid_of(&job);
    let own = crate::plan(
        &job.sql,
        &Configuration::from_pairs(&job.settings).unwrap(),
        &FakeRegistry,
    )
    .unwrap();
    assert!(own.identities().iter().any(|operator| operator.uid == planned));
    job.stored_uids.insert(planned, "group-aggregate-1".to_owned());
    assert_eq!(uid_of(&job), "group-aggregate-1");
}

#[test]
fn an_error_says_why_and_what_can_be_queried() {
    let job = job(KEEP, "SELECT model, id FROM flown");
    let own = "CREATE TABLE own (k STRING) WITH ('connector' = 'log');";
    for (query, text) in [
        (
            "SELECT * FROM flights",
            "cannot query 'flights' of job 'ops': the state has only the rows where tailnum IS NOT NULL; query `flights$state`",
        ),
        (
            "SELECT * FROM totals",
            "do not suffice to compute them; the state of job 'ops' has flights$state, flown, padded",
        ),
        ("SELECT * FROM plans", "did you mean 'planes'?"),
        (
            "SELECT * FROM xyz",
            "unknown table 'xyz'; the state of job 'ops' has flights$state",
        ),
        (
            "SELECT origin FROM flown",
            "unknown column 'origin' (the job does not store this column of flights$state, flown)",
        ),
        (
            "INSERT INTO results VALUES ('a', 1)",
            "only a SELECT can read the state of a job",
        ),
        (
            &format!(
                "{own} CREATE VIEW v AS SELECT model FROM planes; RESET; INSERT INTO own SELECT * FROM v"
            ),
            "only a SELECT can read the state of a job",
        ),
        (
            "CREATE VIEW planes AS SELECT 1 AS n; SELECT * FROM planes",
            "both job 'ops' and this session have",
        ),
        (
            "SET 'state.query.job' = 'other'; SELECT * FROM planes",
            "must all use one value of 'state.query.job'",
        ),
    ] {
        let error = plan_query(&job, query).unwrap_err();
        assert!(error.message.contains(text), "{query}: {error}");
    }
    let joined = format!("{own} SELECT model FROM default_database.planes JOIN own ON k = tailnum");
    assert_eq!(plan_query(&job, &joined).unwrap().sources().count(), 2);
    let flag = Configuration::from_pairs([("state.query.job", "ops")]).unwrap();
    let error = crate::plan("SELECT 1", &flag, &FakeRegistry).unwrap_err();
    assert!(error.message.contains("works only in a SET statement"), "{error}");
}

#[test]
fn a_session_asks_its_caller_for_the_tables_of_a_job() {
    let mut session = SqlSession::default();
    session.read(USE_JOB, &FakeRegistry).unwrap();
    let error = session.read("SHOW TABLES;", &FakeRegistry).unwrap_err();
    assert_eq!(
        *error.kind(),
        PlanErrorKind::UnresolvedJob {
            job: "ops".to_owned()
        }
    );
    assert_eq!(session.unresolved_job(), Some("ops"));

    let state = job(KEEP, "SELECT origin, id FROM worst").state;
    session.job_states.insert("ops".to_owned(), Arc::new(state));
    let steps = session
        .read("SHOW TABLES LIKE 'ranked%';", &FakeRegistry)
        .unwrap()
        .steps;
    let row = ["ranked$state", "origin", "only the rows where (row_number <= 2)"];
    let [ScriptStep::Rows { columns, rows }] = &steps[..] else {
        panic!("{steps:?}");
    };
    assert_eq!(columns[..], ["table name", "key", "note"]);
    assert_eq!(
        Vec::from_iter(rows.iter().flatten().map(|cell| cell.replace('`', ""))),
        row
    );
    assert_eq!(session.unresolved_job(), None);
    assert!(session.names().any(|name| name == "place"));
}
