//! Late rows: their table and the delay that would have kept them, for each operator that drops any, across kills and updates.

use super::{TABLES, feed, restart, started, summary, update};
use holdfast_worker::testing::TestHarness;

/// The keys 2 and 3 arrive when the greatest times are 31 s and 34 s. No window of 10 s ends between those two watermarks.
const ROWS: [&str; 6] = ["1 10", "1 31", "2 3", "1 34", "3 4", "1 40"];
const TUMBLE: &str = "TABLE(TUMBLE(TABLE e, DESCRIPTOR(ts), INTERVAL '10' SECOND))";
const WITH_TABLE: &str = ", 'late-rows.table' = 'late'";

/// The source has one subtask. The watermark would otherwise wait until the others have ended, which races with the first rows.
fn script(delay_ms: u64, options: &str, query: &str) -> String {
    format!(
        "CREATE TABLE late (table_name STRING, record_value STRING) ROWS('');
         CREATE TABLE o1 (k INT, n BIGINT) ROWS(''); CREATE TABLE o2 (k INT, n BIGINT) ROWS('');
         CREATE TABLE o3 (k INT, n BIGINT) ROWS('');
         CREATE TABLE e (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '{}.{:03}' SECOND)
         ROWS('', 'fed' = 'append', 'scan.parallelism' = '1'{options}); {query}",
        delay_ms / 1000,
        delay_ms % 1000
    )
}

fn counts(windows: &str) -> String {
    format!("SELECT k, COUNT(*) AS n FROM {windows} GROUP BY k, window_start, window_end")
}

/// The number of late rows, and the required delay.
fn dropped(job: &TestHarness) -> (u64, u64) {
    let reports = job.reports();
    let rows = reports.iter().map(|report| report.late_records_dropped).sum();
    (
        rows,
        reports
            .iter()
            .map(|report| report.required_delay_ms)
            .max()
            .unwrap(),
    )
}

/// The keys of the rows that are committed to the late-rows table, sorted.
fn late_keys(job: &TestHarness) -> Vec<u32> {
    let values = job
        .committed()
        .iter()
        .filter_map(|change| change.strip_prefix("+I e "));
    let key_of = |json: &str| {
        json.split("\"k\":\"")
            .nth(1)
            .unwrap()
            .split('"')
            .next()
            .unwrap()
            .parse()
            .unwrap()
    };
    let mut keys: Vec<u32> = values.map(key_of).collect();
    keys.sort_unstable();
    keys
}

/// Seed 0 gives all rows at once. The others give them one by one, and kill the job before or after a checkpoint.
fn run(script: &str, seed: u64) -> TestHarness {
    let mut job = started(script, seed);
    if seed == 0 {
        feed(&mut job, &format!("e: {}", ROWS.join(", ")));
    } else {
        for row in ROWS {
            feed(&mut job, &format!("e: {row}"));
            if job.below(2) == 0 {
                job.checkpoint().unwrap();
            }
            if job.below(2) == 0 {
                restart(&mut job);
            }
        }
    }
    job.rest().unwrap();
    job.checkpoint().unwrap();
    job
}

/// Each query with its late keys and its required delay. Key 3 has the time 4 s and comes after 34 s, so that delay is 34 s
/// minus the last watermark at which the operator keeps the row.
fn cases() -> Vec<(String, Vec<u32>, u64)> {
    let first_of = |partition: &str, rows: &str| {
        format!(
            "SELECT k FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {partition} ORDER BY ts) AS place FROM {rows})
             WHERE place = 1"
        )
    };
    let hop = "TABLE(HOP(TABLE e, DESCRIPTOR(ts), INTERVAL '10' SECOND, INTERVAL '20' SECOND))";
    let cumulate = "TABLE(CUMULATE(TABLE e, DESCRIPTOR(ts), INTERVAL '5' SECOND, INTERVAL '10' SECOND))";
    let session = "TABLE(SESSION(TABLE e PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2' SECOND))";
    let firing =
        "SET 'table.exec.emit.late-fire.enabled' = 'true'; SET 'table.exec.emit.late-fire.delay' = '0 s';
                  SET 'table.exec.emit.allow-lateness' = '3 s';
                  SELECT k, COUNT(*) FROM e GROUP BY k, TUMBLE(ts, INTERVAL '10' SECOND)";
    let join = format!(
        "SELECT l.k FROM (SELECT * FROM {TUMBLE}) l JOIN (SELECT * FROM {TUMBLE}) r
         ON l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end"
    );
    let over = "SELECT k, COUNT(*) OVER (PARTITION BY k ORDER BY ts ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) FROM e";
    let pattern = "SELECT * FROM e MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES COUNT(A.k) AS n
                   PATTERN (A B) DEFINE A AS A.k > 0)";
    let both = || vec![2, 3];
    vec![
        (counts(TUMBLE), both(), 34_000 - 9_998),
        (counts(hop), both(), 34_000 - 19_998),
        (counts(cumulate), both(), 34_000 - 9_998),
        (counts(session), both(), 34_000 - 5_998),
        (firing.to_owned(), both(), 34_000 - 12_998),
        (
            first_of("k, window_start, window_end", TUMBLE),
            both(),
            34_000 - 9_998,
        ),
        (join, vec![2, 2, 3, 3], 34_000 - 9_998),
        (first_of("k", "e"), both(), 34_000 - 4_000),
        (over.to_owned(), both(), 34_000 - 4_000),
        (pattern.to_owned(), both(), 34_000 - 3_999),
    ]
}

#[test]
fn each_late_row_reaches_the_table_once_under_kills() {
    let sort = (
        "SELECT k, ts FROM e ORDER BY ts".to_owned(),
        vec![2, 3],
        34_000 - 4_000,
    );
    for (query, keys, required_ms) in cases().into_iter().chain([sort]) {
        for seed in 0..6 {
            let job = run(&script(5_000, WITH_TABLE, &query), seed);
            assert_eq!(late_keys(&job), keys, "{query}, seed {seed}");
            assert_eq!(
                dropped(&job),
                (keys.len() as u64, required_ms),
                "{query}, seed {seed}"
            );
        }
    }
}

#[test]
fn the_reported_delay_is_the_least_that_keeps_all_rows() {
    for (query, keys, required_ms) in cases() {
        for seed in 0..4 {
            let at = |delay_ms| dropped(&run(&script(delay_ms, "", &query), seed));
            assert_eq!(
                at(5_000),
                (keys.len() as u64, required_ms),
                "{query}, seed {seed}"
            );
            assert_eq!(at(required_ms), (0, 0), "{query}, seed {seed}");
            assert_eq!(at(required_ms - 1).1, required_ms, "{query}, seed {seed}");
        }
    }
}

#[test]
fn a_row_that_a_filter_removes_needs_no_delay() {
    let mut job = started(
        &script(5_000, WITH_TABLE, &counts(&format!("{TUMBLE} WHERE k > 0"))),
        0,
    );
    feed(&mut job, "e: 1 31, 0 1, 1 32, 2 15, 1 33, 3 16, 1 34");
    job.checkpoint().unwrap();
    assert_eq!(
        (late_keys(&job), dropped(&job)),
        (vec![2, 3], (2, 33_000 - 19_998))
    );
}

/// The third sink reads the source too, so a task of its own stands between the source and the window.
#[test]
fn a_late_row_of_a_shared_view_arrives_once() {
    let query = format!(
        "CREATE VIEW w AS SELECT k, COUNT(*) AS n, COUNT(DISTINCT ts) AS times FROM {TUMBLE} WHERE k > 0
         GROUP BY k, window_start, window_end;
         EXECUTE STATEMENT SET BEGIN INSERT INTO o1 SELECT k, n FROM w; INSERT INTO o2 SELECT k, times FROM w WHERE k > 1;
         INSERT INTO o3 SELECT k, 0 FROM e; END;"
    );
    for seed in 0..6 {
        let job = run(&script(5_000, WITH_TABLE, &query), seed);
        assert_eq!(
            (late_keys(&job), dropped(&job)),
            (vec![2, 3], (2, 34_000 - 9_998)),
            "seed {seed}"
        );
    }
}

#[test]
fn an_update_of_the_option_or_the_delay_keeps_the_state_and_the_required_delay() {
    let query = counts(TUMBLE);
    for seed in 0..4 {
        let mut job = started(&script(5_000, "", &query), seed);
        feed(&mut job, "e: 1 31, 2 3");
        assert_eq!(summary(&update(&mut job, &script(5_000, WITH_TABLE, &query))), "");
        feed(&mut job, "e: 1 34, 3 4");
        assert_eq!(summary(&update(&mut job, &script(5_000, "", &query))), "");
        feed(&mut job, "e: 4 15");
        update(&mut job, &script(25_000, "", &query));
        feed(&mut job, "e: 1 39, 5 100");
        job.checkpoint().unwrap();
        assert_eq!(late_keys(&job), [3]);
        assert_eq!(dropped(&job), (3, 34_000 - 9_998));
        assert!(
            job.committed().contains(&"+I 1 3".to_owned()),
            "{:?}",
            job.committed()
        );
    }
}

#[test]
fn an_option_that_cannot_work_is_refused() {
    let second = "CREATE TABLE other (reason STRING) ROWS('');
                  CREATE TABLE f (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) ROWS('', 'late-rows.table' = 'other');
                  CREATE VIEW ef AS SELECT * FROM e UNION ALL SELECT * FROM f;";
    for (options, query, message) in [
        (
            "",
            "SELECT * FROM u /*+ OPTIONS('late-rows.table' = 'late') */".to_owned(),
            "the table has no WATERMARK",
        ),
        (
            ", 'late-rows.table' = 'o1'",
            counts(TUMBLE),
            "column 'k' is not supported in a late-rows table",
        ),
        (
            WITH_TABLE,
            format!("{second} {}", counts(&TUMBLE.replace("TABLE e", "TABLE ef"))),
            "name different late-rows tables, 'late' and 'other'",
        ),
    ] {
        let script = format!("{TABLES}{}", script(5_000, options, &query));
        let error = TestHarness::new("", 0).plan(&script).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}
