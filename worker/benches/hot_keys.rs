//! What a hot key costs: `cargo bench -p holdfast-worker --bench hot_keys -- [ROWS [NAME]]`.
//!
//! Each query runs twice on one thread: with all ROWS (a million) under one key, and with the same rows under keys of 16 rows
//! each. The table shows CPU time for each row of input and output, and the ratio of the two. It does so with state in memory,
//! and over a simulated disk with four bytes of memory for each row.
//! The times include the test harness, which parses and prints every row; the
//! first line shows that alone.

use holdfast_common::limits::BATCH_ROWS;
use holdfast_worker::testing::{HarnessError, TestBackend, TestHarness};
use rustix::time::{ClockId, clock_gettime};

const ROWS_PER_KEY: usize = 16;
/// Processing time that passes with each batch: some 400,000 rows a second.
const BATCH_MS: u64 = 10;
const TABLES: &str = "
CREATE TABLE a (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE b (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE inserts (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE upserts (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'rows', 'fed' = 'upsert');
CREATE TABLE s (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE t (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE slow (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '90' DAY)
  WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE timed_changes (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '90' DAY)
  WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE keyed (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('');
";

/// Rows for one table. Row `v` has the key `v / ROWS_PER_KEY`, or 0.
#[derive(Clone, Copy)]
enum Feed {
    /// All rows at the time of their number, in seconds.
    Insert(&'static str),
    /// The same in a scattered order.
    Scatter(&'static str),
    /// Deletes all rows in a scattered order.
    Delete(&'static str),
    /// Updates all rows in a scattered order.
    Update(&'static str),
    /// One row with this kind for each key.
    EachKey(&'static str, &'static str),
    /// All rows from the last to the first, each even one before the odd one that connects it with the later ones.
    Bridge(&'static str),
    /// Moves the watermark past all rows.
    End(&'static str),
}

use Feed::{Bridge, Delete, EachKey, End, Insert, Scatter, Update};

const CHANGES: &[Feed] = &[Insert("a"), Delete("a")];
const DIMENSION: &[Feed] = &[Insert("a"), EachKey("b", "+I"), Delete("a"), EachKey("b", "-D")];
const BOTH: &[Feed] = &[Insert("a"), Insert("b"), Delete("b"), Delete("a")];
const TIMED: &[Feed] = &[Insert("s"), Insert("t"), End("s"), End("t")];

fn cases() -> Vec<(&'static str, String, &'static [Feed])> {
    let top = |shown: &str, from: &str, order: &str, last: usize| {
        format!(
            "SELECT {shown} FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) AS n FROM {from}) WHERE n <= {last}"
        )
    };
    let tied = |function: &str, shown: &str, from: &str, order: &str| {
        top(shown, from, order, 3).replace("ROW_NUMBER", function)
    };
    let group = |calls: &str| format!("SELECT k, {calls} FROM a GROUP BY k");
    let join = |kind: &str| format!("SELECT a.v, b.v FROM a {kind} JOIN b ON a.k = b.k");
    let exists = |not: &str| format!("SELECT * FROM a WHERE {not} EXISTS (SELECT * FROM b WHERE a.k = b.k)");
    let interval = |kind: &str| {
        format!(
            "SELECT s.v, t.v FROM s {kind} JOIN t ON s.k = t.k AND t.ts BETWEEN s.ts AND s.ts + INTERVAL '0.5' SECOND"
        )
    };
    let tumble = |table: &str| format!("TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(ts), INTERVAL '30' DAY))");
    let window = |calls: &str, from: &str| {
        format!("SELECT k, {calls} FROM {from} GROUP BY k, window_start, window_end")
    };
    let session = |gap: &str| {
        format!("TABLE(SESSION(TABLE slow PARTITION BY k, DESCRIPTOR(ts), INTERVAL '{gap}' SECOND))")
    };
    let over = |table: &str, order: &str| {
        format!(
            "SELECT SUM(v) OVER w, MAX(v) OVER w FROM {table} WINDOW w AS (PARTITION BY k ORDER BY {order})"
        )
    };
    let same_window = "l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end";
    let [left, right] = ["s", "t"].map(|table| format!("(SELECT * FROM {})", tumble(table)));
    let ttl = "SET 'table.exec.state.ttl' = '500 ms';";
    let lists = "COUNT(DISTINCT v), CARDINALITY(ARRAY_AGG(v)), CARDINALITY(ARRAY_AGG(DISTINCT v))";
    vec![
        ("no state", "SELECT * FROM a".to_owned(), CHANGES),
        (
            "top-N, inserts",
            top("k, v", "inserts", "v DESC", 10),
            &[Insert("inserts")],
        ),
        (
            "top-N, inserts, large N",
            top("k, v", "inserts", "MOD(v, 1000)", 10_000_000),
            &[Scatter("inserts")],
        ),
        ("RANK, inserts", tied("RANK", "k, v, n", "inserts", "v DESC"), &[Insert("inserts")]),
        ("RANK, ties", tied("RANK", "k, v, n", "a", "MOD(v, 2)"), CHANGES),
        ("DENSE_RANK, ties", tied("DENSE_RANK", "k, v", "a", "MOD(v, 5)"), CHANGES),
        ("top-N, ties", top("k, v", "a", "MOD(v, 2)", 10), CHANGES),
        (
            "top-N, ties, numbered",
            top("k, v, n", "a", "MOD(v, 2)", 3),
            CHANGES,
        ),
        (
            "top-N, equal rows",
            top("k", "(SELECT k, MOD(v, 2) AS v FROM a)", "v", 10),
            CHANGES,
        ),
        (
            "top-N, updates",
            top("k, v", "a", "v", 10),
            &[Insert("a"), Update("a")],
        ),
        (
            "top-N, TTL",
            format!("{ttl} {}", top("k, v", "a", "v", 10)),
            &[Insert("a")],
        ),
        ("LIMIT", "SELECT * FROM a LIMIT 10".to_owned(), CHANGES),
        (
            "deduplication, changes",
            top("k, v", "(SELECT *, PROCTIME() AS p FROM a)", "p DESC", 1),
            CHANGES,
        ),
        (
            "deduplication, first in time",
            top("k, v", "slow", "ts", 1),
            &[Scatter("slow"), End("slow")],
        ),
        (
            "pattern, long runs",
            "SELECT * FROM slow MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES COUNT(A.v) AS n
             AFTER MATCH SKIP PAST LAST ROW PATTERN (A+ B) DEFINE A AS MOD(v, 100000) > 0)"
                .to_owned(),
            &[Scatter("slow"), End("slow")],
        ),
        ("inner join", join(""), DIMENSION),
        ("full join", join("FULL"), DIMENSION),
        (
            "left join, updates",
            join("LEFT"),
            &[EachKey("b", "+I"), Insert("a"), Update("a")],
        ),
        ("join, TTL", format!("{ttl} {}", join("LEFT")), CHANGES),
        ("semi join", exists(""), BOTH),
        ("anti join", exists("NOT"), BOTH),
        (
            "NOT IN",
            "SELECT * FROM a WHERE k NOT IN (SELECT k FROM b)".to_owned(),
            BOTH,
        ),
        (
            "temporal join",
            "CREATE VIEW versions AS SELECT * FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1;
             SELECT s.v, r.v FROM s JOIN versions FOR SYSTEM_TIME AS OF s.ts r ON s.k = r.k"
                .to_owned(),
            TIMED,
        ),
        (
            "early firing, many windows",
            "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '0 s';
             SELECT k, SUM(v) FROM slow GROUP BY k, TUMBLE(ts, INTERVAL '2' SECOND)"
                .to_owned(),
            &[Scatter("slow"), End("slow")],
        ),
        ("interval join", interval(""), TIMED),
        (
            "interval join, full",
            interval("FULL"),
            &[Insert("s"), End("s"), Scatter("t"), End("t")],
        ),
        (
            "window join, left",
            format!("SELECT l.v, r.v FROM {left} l LEFT JOIN {right} r ON {same_window}"),
            &[Insert("s"), End("s"), End("t")],
        ),
        (
            "window join, semi",
            format!("SELECT v FROM {left} l WHERE EXISTS (SELECT * FROM {right} r WHERE {same_window})"),
            TIMED,
        ),
        ("SUM, COUNT", group("SUM(v), COUNT(*)"), CHANGES),
        ("MIN, MAX", group("MIN(v), MAX(v)"), CHANGES),
        ("COUNT DISTINCT", group("COUNT(DISTINCT v)"), CHANGES),
        (
            "FIRST_VALUE, LAST_VALUE",
            group("FIRST_VALUE(v), LAST_VALUE(v)"),
            CHANGES,
        ),
        (
            "LISTAGG DISTINCT",
            group("LISTAGG(DISTINCT CAST(MOD(v, 8) AS STRING))"),
            CHANGES,
        ),
        (
            "LISTAGG",
            group("CHAR_LENGTH(LISTAGG(CAST(v AS STRING)))"),
            CHANGES,
        ),
        ("ARRAY_AGG", group("CARDINALITY(ARRAY_AGG(v))"), CHANGES),
        ("COLLECT", group("COLLECT(MOD(v, 4))"), CHANGES),
        ("PERCENTILE", group("PERCENTILE(v, 0.5)"), CHANGES),
        (
            "window aggregate",
            window(lists, &tumble("s")),
            &[Insert("s"), End("s")],
        ),
        (
            "window aggregate, changes",
            window(&format!("MAX(v), {lists}"), &tumble("timed_changes")),
            &[
                Insert("timed_changes"),
                Delete("timed_changes"),
                End("timed_changes"),
            ],
        ),
        (
            "window top-N",
            top("k, v", &tumble("s"), "MOD(v, 2)", 10).replace("BY k", "BY k, window_start, window_end"),
            &[Insert("s"), End("s")],
        ),
        (
            "OVER, rows",
            over("slow", "ts ROWS 100000 PRECEDING"),
            &[Scatter("slow"), End("slow")],
        ),
        (
            "OVER, range",
            over("s", "ts RANGE INTERVAL '1' DAY PRECEDING"),
            &[Insert("s"), End("s")],
        ),
        ("OVER, not by time", over("inserts", "v"), &[Insert("inserts")]),
        (
            "ORDER BY time",
            "SELECT * FROM slow ORDER BY ts".to_owned(),
            &[Scatter("slow"), End("slow")],
        ),
        (
            "sessions, many open",
            window("COUNT(*)", &session("0.5")),
            &[Scatter("slow"), End("slow")],
        ),
        (
            "sessions, merging",
            window(lists, &session("1")),
            &[Bridge("slow"), End("slow")],
        ),
        (
            "session rows, merging",
            format!("SELECT v, window_end FROM {}", session("1")),
            &[Bridge("slow"), End("slow")],
        ),
        (
            "changelog normalize",
            "SELECT * FROM upserts".to_owned(),
            &[Insert("upserts")],
        ),
        (
            "sink materializer",
            "INSERT INTO keyed SELECT * FROM a".to_owned(),
            CHANGES,
        ),
    ]
}

/// The table of a feed, and its changes.
fn changes(feed: Feed, rows: usize, is_hot: bool) -> (&'static str, Vec<String>) {
    let key = |v: usize| if is_hot { 0 } else { v / ROWS_PER_KEY };
    let row = |kind: &str, v: usize| format!("{kind} {} {v} {v}", key(v));
    // The factor is a prime beyond any number of rows.
    let scattered = || (0..rows).map(|at| (at as u64 * 2_654_435_761 % rows as u64) as usize);
    match feed {
        Insert(table) => (table, (0..rows).map(|v| row("+I", v)).collect()),
        Scatter(table) => (table, scattered().map(|v| row("+I", v)).collect()),
        Delete(table) => (table, scattered().map(|v| row("-D", v)).collect()),
        Update(table) => {
            let update = |v| [row("-U", v), format!("+U {} {}", key(v), v + rows)];
            (table, scattered().flat_map(update).collect())
        }
        EachKey(table, kind) => (
            table,
            (0..=key(rows - 1)).map(|key| format!("{kind} {key} 0")).collect(),
        ),
        Bridge(table) => (table, (0..rows).rev().map(|v| row("+I", v ^ 1)).collect()),
        End(table) => (table, vec!["+I 0 0 1000000000".to_owned()]),
    }
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Nanoseconds for each row of input and output.
fn measure(
    query: &str,
    feeds: &[Feed],
    rows: usize,
    is_hot: bool,
    backend: TestBackend,
) -> Result<f64, HarnessError> {
    let mut job = TestHarness::new(&format!("{TABLES}{query}"), 0);
    job.start(1, backend)?;
    let (mut seconds, mut count) = (0.0, 0);
    for feed in feeds {
        let (table, changes) = changes(*feed, rows, is_hot);
        for batch in changes.chunks(BATCH_ROWS) {
            job.tables.feed(table, &batch.join(","));
            let before = cpu_seconds();
            job.wait(BATCH_MS);
            job.rest()?;
            seconds += cpu_seconds() - before;
            count += batch.len() + job.tables.take_written().len();
        }
    }
    Ok(seconds * 1e9 / count as f64)
}

fn main() -> Result<(), HarnessError> {
    let mut arguments = std::env::args().skip(1).filter(|arg| arg != "--bench");
    let rows = arguments.next().map_or(Ok(1_000_000), |rows| rows.parse())?;
    let wanted = arguments.next().unwrap_or_default();
    println!(
        "| {rows} rows, ns a row | hot key | many keys | ratio | hot key, disk | many keys, disk | ratio |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (name, query, feeds) in cases().into_iter().filter(|(name, ..)| name.contains(&wanted)) {
        let mut line = format!("| {name} |");
        for backend in [TestBackend::Named("hashmap"), TestBackend::Spilling(4 * rows)] {
            let hot =
                measure(&query, feeds, rows, true, backend).map_err(|error| format!("{name}: {error}"))?;
            let many = measure(&query, feeds, rows, false, backend)?;
            line += &format!(" {hot:.0} | {many:.0} | {:.2} |", hot / many);
        }
        println!("{line}");
    }
    Ok(())
}
