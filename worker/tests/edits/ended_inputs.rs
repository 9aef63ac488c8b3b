//! The state that a job does without after the end of an input, and the edits that would need it.

use crate::{TABLES, feed, output, restart, started, summary};
use holdfast_dataflow::compatibility::{CompareOptions, JobDescription, StateReport, compare_with};
use holdfast_worker::testing::tables::fold;
use holdfast_worker::testing::{TestBackend, TestHarness};

const BATCH: &str = "SET 'execution.runtime-mode' = 'batch';";
const KEEP: &str = "SET 'table.exec.state.keep-after-end' = 'true';";
const SMALL: &str = "CREATE TABLE small (k INT, v INT) ROWS('1 10, 2 20, 2 21, null 0');";

/// Rows `k x y` whose text does not compress.
fn many_rows(count: u64) -> String {
    let row = |n: u64| format!("{} {n} {:x}", n % 50, n.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    Vec::from_iter((0..count).map(row)).join(", ")
}

/// The bytes of a new checkpoint for the operators of a kind.
fn stored_bytes(job: &mut TestHarness, kind: &str) -> u64 {
    let state = job.savepoint().unwrap().state;
    let parts = state.vertices.values().flat_map(|vertex| &vertex.parts);
    let operators = parts.flat_map(|(_, part)| &part.operators);
    let mut bytes = 0;
    for operator in operators.filter(|operator| operator.uid.starts_with(kind)) {
        bytes += operator
            .keyed
            .iter()
            .map(|chunk| chunk.data.len() as u64)
            .sum::<u64>();
        let objects = operator.objects.iter().flat_map(|keyed| &keyed.object);
        bytes += objects.map(|object| object.size).sum::<u64>();
    }
    bytes
}

/// Runs a script with and without the state. Both must leave the same rows, and the first must store a fraction.
fn assert_stores_less(script: &str, rows: &str, seed: u64) {
    let [(spared, bytes), (kept, kept_bytes)] = ["", KEEP].map(|setting| {
        let mut job = started(&format!("{setting}{script}"), seed);
        job.rest().unwrap();
        if seed % 2 == 1 {
            job.checkpoint().unwrap();
            restart(&mut job);
            job.rest().unwrap();
        }
        feed(&mut job, rows);
        let bytes = stored_bytes(&mut job, "join");
        (fold(job.committed(), None).unwrap(), bytes)
    });
    assert!(!kept.is_empty(), "{script}");
    assert_eq!(spared, kept, "seed {seed}: {script}");
    assert!(
        5 * bytes < kept_bytes,
        "seed {seed}: {bytes} of {kept_bytes} bytes: {script}"
    );
}

#[test]
fn a_join_stores_no_rows_after_the_end_of_its_other_input() {
    let rows = format!("u: {}, null 1 none", many_rows(2000));
    let queries = [
        "SELECT * FROM u JOIN small s ON u.k = s.k",
        "SELECT * FROM small s JOIN u ON u.k = s.k AND x > v",
        "SELECT * FROM u LEFT JOIN small s ON u.k = s.k",
        "SELECT * FROM small s LEFT JOIN u ON u.k = s.k",
        "SELECT * FROM u FULL JOIN small s ON u.k = s.k AND x > v",
        "SELECT * FROM u WHERE k IN (SELECT k FROM small)",
        "SELECT * FROM u WHERE NOT EXISTS (SELECT * FROM small s WHERE s.k = u.k)",
        "SELECT * FROM small s WHERE EXISTS (SELECT * FROM u WHERE s.k = u.k)",
        "SELECT * FROM small s WHERE NOT EXISTS (SELECT * FROM u WHERE s.k = u.k AND x > 100 * v)",
        "SELECT * FROM u JOIN (SELECT k, SUM(v) FROM small GROUP BY k) s ON u.k = s.k",
    ];
    for query in queries {
        (0..4).for_each(|seed| assert_stores_less(&format!("{SMALL}{query}"), &rows, seed));
    }
}

#[test]
fn a_batch_join_stores_only_its_smaller_side() {
    let tables = format!(
        "{BATCH}{SMALL}CREATE TABLE big (k INT, x INT, y STRING) ROWS('{}');",
        many_rows(2000)
    );
    let queries = [
        "SELECT * FROM big JOIN small s ON big.k = s.k",
        "SELECT * FROM small s LEFT JOIN big ON big.k = s.k",
        "SELECT * FROM big JOIN small a ON big.k = a.k JOIN small b ON big.k = b.k + 1",
        "SELECT * FROM (SELECT * FROM big WHERE x < 3) a JOIN big b ON a.k = b.k",
    ];
    for query in queries {
        (0..4).for_each(|seed| assert_stores_less(&format!("{tables}{query}"), "", seed));
    }
}

#[test]
fn a_side_that_retracts_is_stored() {
    let mut job = started(
        &format!("{SMALL} SELECT r.a, v FROM r JOIN small s ON r.k = s.k"),
        0,
    );
    assert_eq!(output(&mut job, "r: +I 1 5 0"), "+I 5 10");
    restart(&mut job);
    assert_eq!(output(&mut job, "r: -D 1 5 0"), "-D 5 10");
}

/// The bounded table has got a further row, as a source has after a drain.
fn restore_with_further_row(is_drained: bool) -> TestHarness {
    let script = format!("{SMALL} SELECT x, v FROM u JOIN small s ON u.k = s.k");
    let mut job = started(&script, 0);
    if is_drained {
        job.announce_drain().unwrap();
    }
    assert_eq!(output(&mut job, "u: 3 7 a"), "");
    let longer = script.replace("null 0", "null 0, 3 30");
    assert_eq!(
        summary(&job.update(&format!("{TABLES}{longer}"), false).unwrap()),
        ""
    );
    job.start(2, TestBackend::Named("hashmap")).unwrap();
    job
}

#[test]
fn a_drain_does_not_end_an_input() {
    assert_eq!(output(&mut restore_with_further_row(true), ""), "+I 7 30");
}

#[test]
fn a_row_after_the_end_of_its_input_is_a_loss() {
    let mut job = restore_with_further_row(false);
    let error = job.rest().unwrap_err();
    assert!(
        error.to_string().contains("after the end of their input"),
        "{error}"
    );
    job.accept(&error).unwrap();
    restart(&mut job);
    assert_eq!(output(&mut job, "u: 3 8 b"), "+I 8 30");
}

const TOPICS: &str = "
CREATE TABLE l (k INT, a INT) WITH ('connector' = 'kafka', 'topic' = 'l', 'fed' = 'append');
CREATE TABLE r (k INT, b INT) WITH ('connector' = 'kafka', 'topic' = 'r', 'scan.bounded.timestamp-millis' = '1');
CREATE TABLE more (k INT, b INT) WITH ('connector' = 'kafka', 'topic' = 'more');
CREATE VIEW v AS SELECT k, b FROM r;
SELECT a, b FROM l JOIN v ON l.k = v.k";

#[test]
fn an_update_that_reopens_an_input_is_a_loss() {
    let plan = |script: &str| TestHarness::new("", 0).plan(script).unwrap();
    let report = |old: &str, new: &str, options: &CompareOptions| {
        let stored = JobDescription::decode(&JobDescription::of(&plan(old)).encode()).unwrap();
        summary(&compare_with(&stored, &plan(new), false, options).report)
    };
    let cases = [
        ("= '1'", "= '2'", "Join kept!"),
        ("'topic' = 'r'", "'topic' = 'r;s'", "Join kept!"),
        (
            "FROM r;",
            "FROM r UNION ALL SELECT k, b FROM more;",
            "Source: more starts empty, Join kept!",
        ),
        ("'topic' = 'l'", "'topic' = 'l;m'", ""),
        ("l JOIN v", "v JOIN l", ""),
        ("FROM r;", "FROM r WHERE b > 0;", ""),
    ];
    let plain = CompareOptions::default();
    for (from, to, expected) in cases {
        assert_eq!(
            report(TOPICS, &TOPICS.replace(from, to), &plain),
            expected,
            "{to}"
        );
        let keeping = format!("{KEEP}{TOPICS}");
        assert!(
            !report(&keeping, &keeping.replace(from, to), &plain).contains('!'),
            "{to}"
        );
    }
    let reset = CompareOptions {
        reset_sources: ["r".to_owned()].into(),
        ..CompareOptions::default()
    };
    assert_eq!(
        report(TOPICS, TOPICS, &reset),
        "Source: r starts empty, Join kept!"
    );
}

/// The report of each update, as a job goes through these scripts.
fn reports(scripts: &[String]) -> Vec<StateReport> {
    let mut job = TestHarness::new("", 0);
    job.record_plan_level().unwrap();
    let mut stored = JobDescription::of(&job.plan(&scripts[0]).unwrap());
    let mut reports = Vec::new();
    for script in &scripts[1..] {
        let planned = job.plan(script).unwrap();
        let decoded = JobDescription::decode(&stored.encode()).unwrap();
        let comparison = compare_with(&decoded, &planned, false, &CompareOptions::default());
        stored = JobDescription::of(&planned).after_mapping(&comparison.mapping.encode());
        reports.push(comparison.report);
    }
    reports
}

fn note_of_join(report: &StateReport) -> &str {
    let join = report.entries.iter().find(|entry| entry.operator == "Join");
    join.unwrap().note.as_deref().unwrap_or_default()
}

#[test]
fn keeping_state_after_the_end_of_an_input_hides_no_later_loss() {
    let keeping = |end: u32| format!("{KEEP}{}", TOPICS.replace("= '1'", &format!("= '{end}'")));
    let swapped = |end: u32| keeping(end).replace("l JOIN v", "v JOIN l");
    let reports = reports(&[TOPICS.to_owned(), keeping(1), swapped(1), swapped(2), swapped(3)]);
    assert_eq!(
        Vec::from_iter(reports.iter().map(summary)),
        ["", "", "Join kept!", ""]
    );
    assert!(note_of_join(&reports[0]).contains("does not bring them back"));
    assert_eq!(
        note_of_join(&reports[2]),
        "if its left input has reached its former end, it has not stored the later rows of its right input, so further rows \
         miss those partners; --reset-state reads all input again; 'table.exec.state.keep-after-end' prevents this loss only \
         if it is set before the input ends"
    );
}

#[test]
fn a_lower_n_before_a_join_is_reported_as_a_correction() {
    let top = |n: u32| {
        let ranked = format!("FROM r QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY b DESC) <= {n};");
        TOPICS.replace("FROM r;", &ranked)
    };
    let report = reports(&[top(3), top(2)]).remove(0);
    assert_eq!(summary(&report), "Join kept!");
    let note = note_of_join(&report);
    assert!(
        note.contains("so the correction of that input does not reach their results"),
        "{note}"
    );
    assert!(!note.contains("further rows"), "{note}");
}

#[test]
fn a_longer_sequence_reopens_an_input() {
    let until = |end: u32| TOPICS.replace("= '1'", &format!("= '1', 'fields.k.end' = '{end}'"));
    let reports = reports(&[TOPICS.to_owned(), until(5), until(5), until(9)]);
    assert_eq!(
        Vec::from_iter(reports.iter().map(summary)),
        ["", "", "Join kept!"]
    );
}

#[test]
fn a_final_checkpoint_has_no_keyed_state_and_can_be_restored() {
    let script = format!(
        "{BATCH}{SMALL} SELECT COUNT(*), SUM(n)
         FROM (SELECT a.k, COUNT(*) AS n FROM small a JOIN small b ON a.k = b.k GROUP BY a.k)"
    );
    for seed in 0..6 {
        let mut job = TestHarness::new(&script, seed);
        job.record_plan_level().unwrap();
        restart(&mut job);
        job.rest().unwrap();
        job.omit_next_state().unwrap();
        assert_eq!(stored_bytes(&mut job, "join"), 0);
        restart(&mut job);
        assert_eq!(job.finish().unwrap(), ["+I 2 5"], "seed {seed}");
    }
}

#[test]
fn an_edit_that_needs_the_state_of_a_final_checkpoint_is_a_loss() {
    let script = TOPICS.replace(
        "SELECT a, b FROM l JOIN v ON l.k = v.k",
        "SELECT k, SUM(b) FROM r GROUP BY k",
    );
    let plan = |script: &str| TestHarness::new("", 0).plan(script).unwrap();
    assert!(plan(&script).may_omit_final_state());
    assert!(!plan(&format!("{KEEP}{script}")).may_omit_final_state());
    assert!(!plan(TOPICS).may_omit_final_state());
    let stored = JobDescription::of(&plan(&script)).without_keyed_state();
    let report =
        |new: &str| summary(&compare_with(&stored, &plan(new), true, &CompareOptions::default()).report);
    assert_eq!(report(&script), "");
    assert_eq!(report(&script.replace("= '1'", "= '2'")), "GroupAggregate kept!");
}

/// The shapes that a batch job plans differently from a stream, over random tables.
#[test]
fn batch_plans_leave_the_rows_of_a_stream() {
    let queries = [
        "SELECT * FROM a, b, c, d WHERE a.k = b.k AND b.v = c.k AND a.v = d.k AND d.v IN (1, 2)",
        "SELECT a.k, c.v, d.k FROM a LEFT JOIN b ON a.k = b.k JOIN c ON a.v = c.k JOIN a e ON c.v = e.k \
         JOIN d ON d.k IS NOT DISTINCT FROM c.v WHERE d.v = 1 OR d.v = 3",
        "SELECT * FROM a LEFT JOIN b ON a.k = b.k JOIN c ON a.v = c.k WHERE b.v IN (SELECT k FROM d WHERE v > 0)",
        "SELECT * FROM a JOIN b ON a.k = b.k WHERE b.v IN (SELECT k FROM b GROUP BY k HAVING COUNT(*) > 1)",
        "SELECT a.k, COUNT(DISTINCT e.v), MAX(e.v) FROM a JOIN a e ON a.v = e.k GROUP BY a.k",
        "SELECT * FROM a WHERE NOT EXISTS (SELECT * FROM a e WHERE e.k = a.k AND e.v <> a.v)",
    ];
    let mut filled = 0;
    for seed in 0..48 {
        let random = TestHarness::new("", seed);
        let value = || ["null", "0", "1", "2", "3"][random.below(5)];
        let table = |name| {
            let rows = Vec::from_iter((0..4 + random.below(12)).map(|_| format!("{} {}", value(), value())));
            format!("CREATE TABLE {name} (k INT, v INT) ROWS('{}');", rows.join(", "))
        };
        let script = ["a", "b", "c", "d"].map(table).concat() + queries[seed as usize % queries.len()];
        let [batch, stream] = [BATCH, KEEP].map(|setting| {
            let changes = TestHarness::with_restores(&format!("{setting}{script}"), seed, crate::BACKENDS);
            fold(&changes.unwrap(), None).unwrap()
        });
        assert_eq!(batch, stream, "seed {seed}: {script}");
        filled += usize::from(!batch.is_empty());
    }
    assert!(filled > 24, "only {filled} queries have rows");
}
