//! What an upsert sink receives: every deletion, no deletion for an update that keeps its key, and changes in their order.
#![allow(clippy::unwrap_used)]

use holdfast_common::features::FEATURE_LEVEL;
use holdfast_worker::testing::tables::fold;
use holdfast_worker::testing::{TestBackend, TestHarness};

const TABLES: &str = "
CREATE TABLE orders (id INT, customer INT, PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'rows', 'fed' = 'retract', 'changelog' = 'retract');
CREATE TABLE customers (id INT, name STRING, PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'rows', 'fed' = 'retract', 'changelog' = 'retract');
CREATE TABLE keyless (id INT, customer INT) WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE upserts (id INT, customer INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'rows', 'fed' = 'upsert');
CREATE TABLE numbers (id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
CREATE TABLE names (id INT, name STRING, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
CREATE VIEW timed_orders AS SELECT *, PROCTIME() AS now FROM orders;
";
const PLANS: [Plan; 2] = [Plan::FirstRelease, Plan::Current];
const TTL: &str = "SET 'table.exec.state.ttl' = '1 min';";
const LOOKUP: &str = "timed_orders o JOIN customers FOR SYSTEM_TIME AS OF o.now AS c ON o.customer = c.id";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Plan {
    /// A job of release 0.1.0 goes without the operators and the rows that its state does not have.
    FirstRelease,
    Current,
}

/// A job that takes no checkpoints, so that no barrier releases a deletion.
struct Job(TestHarness);

impl Job {
    fn start(script: &str, plan: Plan, parallelism: usize, seed: u64) -> Self {
        let mut job = TestHarness::new(&format!("{TABLES}{script}"), seed);
        let level = match plan {
            Plan::FirstRelease => "2".to_owned(),
            Plan::Current => FEATURE_LEVEL.to_string(),
        };
        job.settings.set("pipeline.plan-level", &level).unwrap();
        job.start(parallelism, TestBackend::Named("hashmap")).unwrap();
        Self(job)
    }

    /// Feeds a table and returns what the sink receives. Time passes while the tasks work in a random order.
    fn feed(&mut self, table: &str, rows: &str) -> Vec<String> {
        self.0.tables.feed(table, rows);
        for _ in 0..40 {
            self.0.step().unwrap();
            self.0.wait(self.0.below(2) as u64 * 100);
        }
        self.0.rest().unwrap();
        self.0.wait(100);
        self.0.rest().unwrap();
        self.0.tables.take_written()
    }
}

fn deletions(changes: &[String]) -> usize {
    changes.iter().filter(|change| change.starts_with('-')).count()
}

#[test]
fn an_update_of_more_rows_than_a_batch_deletes_none() {
    let orders: Vec<String> = (0..6000).map(|id| format!("{id} 7")).collect();
    for (parallelism, join) in [(1, "JOIN"), (3, "LEFT JOIN")] {
        let query = format!(
            "INSERT INTO names SELECT o.id, c.name FROM orders o {join} customers c ON o.customer = c.id"
        );
        let mut job = Job::start(&query, Plan::Current, parallelism, 1);
        let mut changes = job.feed("orders", &orders.join(","));
        changes.extend(job.feed("customers", "+I 7 old"));
        changes.extend(job.feed("customers", "-U 7 old, +U 7 new"));
        assert_eq!(deletions(&changes), 0, "{join}");
        let rows = fold(&changes, Some(1)).unwrap();
        assert_eq!(rows.iter().filter(|row| row.ends_with(" new")).count(), 6000);
        assert_eq!(job.feed("orders", "-D 5 7"), ["-D 5 new"]);
    }
}

#[test]
fn an_update_whose_halves_take_different_subtasks_deletes_nothing() {
    let mini_batch = "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.size' = '2';
        SET 'table.exec.mini-batch.allow-latency' = '300 ms';";
    let two_levels = "INSERT INTO numbers SELECT n, MAX(customer)
        FROM (SELECT customer, COUNT(*) AS n FROM orders GROUP BY customer) GROUP BY n";
    let queries = [
        "INSERT INTO names SELECT o.id, c.name FROM orders o JOIN customers c ON o.customer = c.id",
        "INSERT INTO names SELECT o.id, c.name FROM orders o LEFT JOIN customers c ON o.customer = c.id AND c.id < 4",
        "INSERT INTO numbers SELECT id, SUM(customer) FROM orders GROUP BY id",
        "INSERT INTO numbers SELECT id, customer FROM orders WHERE customer < 100",
        "INSERT INTO numbers SELECT n, customer
            FROM (SELECT *, ROW_NUMBER() OVER (ORDER BY customer) AS n FROM orders) WHERE n <= 3",
        two_levels,
        &format!("{mini_batch} {two_levels}"),
    ];
    for (seed, query) in (0..).zip(queries) {
        for plan in PLANS {
            let mut job = Job::start(query, plan, 3, seed);
            job.feed("customers", "0 a, 1 b, 2 c, 3 d, 4 e, 5 f, 6 g, 7 h, 8 i");
            job.feed("orders", "1 0");
            let mut changes = Vec::new();
            for customer in 0..8 {
                changes.extend(job.feed("orders", &format!("-U 1 {customer}, +U 1 {}", customer + 1)));
            }
            assert!(
                !changes.is_empty() && deletions(&changes) == 0,
                "{plan:?}: {query}: {changes:?}"
            );
            let mut changes = job.feed("orders", "-D 1 8");
            // Mini-batches take their time.
            changes.extend((0..3).flat_map(|_| job.feed("orders", "")));
            assert_eq!(deletions(&changes), 1, "{plan:?}: {query}");
        }
    }
}

#[test]
fn changes_of_different_keys_keep_their_order() {
    for plan in PLANS {
        for filter in ["", "WHERE customer > 0"] {
            let query = format!("INSERT INTO numbers SELECT * FROM orders {filter}");
            let mut job = Job::start(&query, plan, 1, 0);
            job.feed("orders", "1 10, 2 20, 3 30");
            let swap = "-U 1 10, +U 1 99, -U 2 20, +U 2 10, -U 1 99, +U 1 20, -D 3 30, +I 4 30";
            let wanted = ["+U 1 99", "+U 2 10", "+U 1 20", "-D 3 30", "+I 4 30"];
            assert_eq!(job.feed("orders", swap), wanted, "{query}");
        }
    }
}

#[test]
fn a_deletion_reaches_the_sink_by_its_key() {
    let filter = "INSERT INTO numbers SELECT id, 100 / customer FROM orders WHERE 100 / customer > 5";
    let lookup = format!("INSERT INTO names SELECT o.id, c.name FROM {LOOKUP}");
    // What a job reads, in batches, and the rows that it leaves in a table that an earlier job has filled with `9 9`.
    let cases: &[(&str, &str, &[&str], &[&str])] = &[
        (
            "INSERT INTO numbers SELECT * FROM orders",
            "orders",
            &["1 5", "-U 1 5, +U 2 5"],
            &["2 5", "9 9"],
        ),
        (
            "INSERT INTO numbers SELECT id, 100 / customer FROM orders",
            "orders",
            &["-D 9 0, +I 1 5"],
            &["1 20"],
        ),
        (filter, "orders", &["-D 9 9"], &[]),
        (filter, "orders", &["-U 9 9, +U 9 50"], &[]),
        (
            filter,
            "orders",
            &["1 5, 2 5, 3 5", "-D 1 null, -D 2 0"],
            &["3 20", "9 9"],
        ),
        (filter, "orders", &["1 5", "1 5", "-D 1 5"], &["9 9"]),
        (filter, "orders", &["+I 9 9, -D 9 9"], &[]),
        (&lookup, "orders", &["-D 9 null"], &[]),
        (&lookup, "orders", &["-U 9 9, +U 9 8"], &[]),
        (
            "INSERT INTO numbers SELECT * FROM upserts",
            "upserts",
            &["-D 9 null"],
            &[],
        ),
        (
            "INSERT INTO numbers SELECT * FROM upserts WHERE customer > 1",
            "upserts",
            &["-D 9 null"],
            &[],
        ),
        (
            "INSERT INTO numbers SELECT * FROM keyless",
            "keyless",
            &["1 5", "-D 1 null, -D 9 9"],
            &[],
        ),
        (
            "INSERT INTO numbers SELECT customer, id FROM orders",
            "orders",
            &["-D 1 9"],
            &[],
        ),
    ];
    for (query, table, batches, wanted) in cases {
        for (plan, parallelism) in PLANS.into_iter().zip([1, 2]) {
            let mut job = Job::start(query, plan, parallelism, 0);
            let mut changes = vec!["+I 9 9".to_owned()];
            changes.extend(batches.iter().flat_map(|batch| job.feed(table, batch)));
            assert_eq!(
                fold(&changes, Some(1)).unwrap(),
                *wanted,
                "{plan:?}: {query}: {batches:?}"
            );
        }
    }
}

#[test]
fn a_sink_with_another_key_loses_the_rows_that_the_source_has_lost() {
    let other_key = "INSERT INTO numbers SELECT customer, id FROM orders";
    let union =
        "INSERT INTO numbers SELECT * FROM orders WHERE customer > 0 UNION ALL SELECT id, 0 FROM customers";
    let beside_groups =
        "INSERT INTO numbers SELECT id, COUNT(*) FROM customers GROUP BY id UNION ALL SELECT * FROM orders";
    // An earlier job has written `9 9`.
    let cases: &[(&str, &[&str], &[&str])] = &[
        (other_key, &["1 5, 2 6", "-D 1 null, -D 2 0"], &["9 9"]),
        (other_key, &["1 5", "1 6"], &["6 1", "9 9"]),
        (other_key, &["1 5", "1 5", "-D 1 5"], &["9 9"]),
        (other_key, &["1 5, 2 5", "-D 2 null"], &["5 1", "9 9"]),
        (other_key, &["-U 9 9, +U 9 8"], &["8 9"]),
        (other_key, &["-D 9 9"], &[]),
        (beside_groups, &["-D 9 9"], &[]),
        (union, &["1 5, 2 5", "2 5", "-D 1 null, -D 2 5, -D 9 9"], &[]),
    ];
    for (query, batches, wanted) in cases {
        let mut job = Job::start(query, Plan::Current, 2, 0);
        let mut changes = vec!["+I 9 9".to_owned()];
        changes.extend(batches.iter().flat_map(|batch| job.feed("orders", batch)));
        assert_eq!(fold(&changes, Some(1)).unwrap(), *wanted, "{query}: {batches:?}");
    }
}

#[test]
fn a_job_of_the_first_release_blocks_at_an_unknown_row_of_a_key_with_other_rows() {
    let query = "INSERT INTO numbers SELECT customer, id FROM orders";
    let mut job = Job::start(query, Plan::FirstRelease, 1, 0);
    job.0.tables.feed("orders", "+I 2 9, -D 1 9");
    let error = job.0.rest().unwrap_err().to_string();
    assert!(error.contains("--reset-state"), "{error}");
}

#[test]
fn a_deletion_without_the_key_of_the_sink_names_the_replica_identity() {
    for plan in PLANS {
        let mut job = Job::start("INSERT INTO numbers SELECT customer, id FROM orders", plan, 1, 0);
        job.0.tables.feed("orders", "+I 1 5, -D 2 null");
        let error = job.0.rest().unwrap_err().to_string();
        assert!(error.contains("REPLICA IDENTITY FULL"), "{error}");
    }
}

#[test]
fn a_repeated_snapshot_counts_once_without_an_upsert_sink() {
    for (query, wanted) in [
        ("SELECT SUM(customer) FROM orders", "7"),
        (
            "SELECT o.id, c.name FROM orders o JOIN customers c ON o.customer = c.id",
            "1 ann",
        ),
    ] {
        let mut job = Job::start(query, Plan::Current, 2, 0);
        let mut changes = job.feed("customers", "7 ann");
        changes.extend(job.feed("orders", "1 7"));
        changes.extend(job.feed("orders", "1 7"));
        assert_eq!(fold(&changes, None).unwrap(), [wanted], "{query}");
    }
}

#[test]
fn a_repeated_snapshot_counts_once_with_a_time_to_live() {
    for (query, key, wanted) in [
        ("SELECT SUM(customer) FROM orders", None, &["13"][..]),
        (
            "SELECT o.id, c.name FROM orders o JOIN customers c ON o.customer = c.id",
            None,
            &["1 ann"],
        ),
        (
            "INSERT INTO numbers SELECT customer, id FROM orders",
            Some(1),
            &["6 2", "7 1"],
        ),
    ] {
        let mut job = Job::start(&format!("{TTL} {query}"), Plan::Current, 2, 0);
        let mut changes = job.feed("customers", "7 ann");
        changes.extend(job.feed("orders", "1 7, 2 5"));
        changes.extend(job.feed("orders", "1 7, 2 6"));
        assert_eq!(fold(&changes, key).unwrap(), wanted, "{query}");
    }
}

#[test]
fn a_row_that_has_expired_is_still_retracted_from_a_group_that_lives() {
    let query = format!("{TTL} SELECT SUM(customer), COUNT(*) FROM orders");
    let mut job = Job::start(&query, Plan::Current, 2, 0);
    let mut changes = job.feed("orders", "1 100, 2 200");
    for id in 3..7 {
        job.0.wait(40_000);
        changes.extend(job.feed("orders", &format!("{id} 1")));
    }
    changes.extend(job.feed("orders", "-U 1 100, +U 1 10, -D 2 200"));
    assert_eq!(fold(&changes, None).unwrap(), ["14 5"]);
}

#[test]
fn a_row_that_the_filter_has_dropped_is_not_deleted() {
    let mut job = Job::start(
        "INSERT INTO numbers SELECT * FROM orders WHERE customer > 5 AND id < 10",
        Plan::Current,
        1,
        0,
    );
    assert_eq!(
        job.feed("orders", "+I 1 1, -U 1 1, +U 1 2, -D 1 2, -D 10 null"),
        [""; 0]
    );
}

#[test]
fn a_row_leaves_the_sink_after_its_state_has_expired() {
    for (table, change) in [
        ("orders", "-U 1 9, +U 1 2"),
        ("upserts", "+U 1 2"),
        ("upserts", "-D 1 null"),
    ] {
        for plan in PLANS {
            let query = format!(
                "SET 'table.exec.state.ttl' = '1 min'; INSERT INTO numbers SELECT * FROM {table} WHERE customer > 5"
            );
            let mut job = Job::start(&query, plan, 1, 0);
            let mut changes = job.feed(table, "+I 1 9");
            assert_eq!(changes, ["+I 1 9"]);
            job.0.wait(120_000);
            changes.extend(job.feed(table, change));
            assert_eq!(fold(&changes, Some(1)).unwrap(), [""; 0], "{query}: {change}");
        }
    }
}

#[test]
fn a_row_leaves_the_sink_after_its_lookup_has_changed() {
    let by_key =
        format!("INSERT INTO names SELECT o.id, c.name FROM {LOOKUP} WHERE o.id + CHAR_LENGTH(c.name) < 5");
    let counted =
        format!("INSERT INTO numbers SELECT CHAR_LENGTH(c.name), COUNT(*) FROM {LOOKUP} GROUP BY c.name");
    for (query, plan) in [
        (&by_key, Plan::FirstRelease),
        (&by_key, Plan::Current),
        (&counted, Plan::Current),
    ] {
        for change in ["-D 1 7", "-U 1 7, +U 1 8"] {
            let mut job = Job::start(query, plan, 2, 0);
            job.0.tables.feed("customers", "7 old");
            let mut changes = job.feed("orders", "+I 1 7");
            assert_eq!(changes.len(), 1);
            job.0.tables.replace("customers", "7 renamed");
            changes.extend(job.feed("orders", change));
            assert_eq!(fold(&changes, Some(1)).unwrap(), [""; 0], "{query}: {change}");
        }
    }
}

#[test]
fn a_retraction_cancels_all_rows_that_its_lookup_had_found() {
    let shops = "CREATE TABLE shops (id INT, region INT) WITH ('connector' = 'rows', 'fed' = 'append');";
    let cases = [
        ("JOIN", ["1 1", "2 1"].as_slice(), ["3 1"].as_slice()),
        ("LEFT JOIN", &["-1 1", "1 1", "2 1"], &["-1 1", "3 1"]),
    ];
    for (join, before, after) in cases {
        let query = format!(
            "{shops} INSERT INTO numbers SELECT COALESCE(s.region, -1), COUNT(*) FROM timed_orders o
             {join} shops FOR SYSTEM_TIME AS OF o.now AS s ON o.customer = s.id AND s.region < o.id + 5
             GROUP BY COALESCE(s.region, -1)"
        );
        let mut job = Job::start(&query, Plan::Current, 2, 0);
        job.0.tables.feed("shops", "7 1, 7 2, 7 9");
        let mut changes = job.feed("orders", "+I 1 7, +I 2 8");
        assert_eq!(fold(&changes, Some(1)).unwrap(), before, "{join}");
        job.0.tables.replace("shops", "8 3");
        changes.extend(job.feed("orders", "-U 1 7, +U 1 8, -D 2 8, +I 3 7"));
        assert_eq!(fold(&changes, Some(1)).unwrap(), after, "{join}");
        assert_eq!(job.0.warnings(), [], "{join}");
    }
}

#[test]
fn the_deletion_of_an_unknown_row_passes_a_join() {
    for table in ["orders", "upserts"] {
        let query = format!(
            "INSERT INTO names SELECT o.id, c.name FROM {table} o JOIN customers c ON o.customer = c.id"
        );
        let mut job = Job::start(&query, Plan::Current, 2, 0);
        job.feed("customers", "7 ann");
        let changes = job.feed(table, "-D 1 7, -D 2 null");
        assert_eq!(deletions(&changes), 2, "{query}: {changes:?}");
        let warnings = job.0.warnings().into_iter();
        let of_join = warnings.filter(|warning| warning.what.contains("'Join'"));
        assert_eq!(of_join.map(|warning| warning.count).sum::<u64>(), 2, "{query}");

        // An older plan cannot distinguish this deletion from that of a known row with a NULL key.
        let mut job = Job::start(&query, Plan::FirstRelease, 2, 0);
        job.0.tables.feed(table, "-D 2 null");
        let error = job.0.rest().unwrap_err().to_string();
        assert!(error.contains("--reset-state"), "{query}: {error}");
    }
}

#[test]
fn what_cannot_be_decided_is_counted() {
    let counted =
        format!("INSERT INTO numbers SELECT CHAR_LENGTH(c.name), COUNT(*) FROM {LOOKUP} GROUP BY c.name");
    let copy = "INSERT INTO numbers SELECT * FROM keyless";
    let expiring = &format!("SET 'table.exec.state.ttl' = '1 h'; {copy}")[..];
    let sums = "INSERT INTO numbers SELECT customer, COUNT(*) FROM upserts GROUP BY customer";
    for (query, table, rows, wanted) in [
        (sums, "upserts", "-D 1 null", "the job has no row of their key"),
        (
            expiring,
            "keyless",
            "+I 1 5, -D 1 6",
            "matched no row of their key",
        ),
        (copy, "keyless", "+I 1 5, +I 1 5, -D 1 5", "an equal row remains"),
        (&counted, "orders", "+I 1 7, -D 1 7", "repeated their lookup"),
    ] {
        let mut job = Job::start(query, Plan::FirstRelease, 1, 0);
        job.feed(table, rows);
        let warnings = job.0.warnings();
        assert!(
            matches!(&warnings[..], [warning] if warning.what.contains(wanted) && warning.count == 1),
            "{query}: {warnings:?}"
        );
    }
}
