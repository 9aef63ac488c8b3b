//! Jobs of earlier releases: which plan rules an update gives them, and where they block instead of emitting a wrong row.

use crate::{TABLES, feed, output, restart, summary};
use holdfast_common::features::{FEATURE_LEVEL, LEVEL_MIN};
use holdfast_common::plan_rules::{PLAN_RULE_KEYS, PlanRule, PlanRules};
use holdfast_dataflow::adopt::adopted_uids;
use holdfast_dataflow::compatibility::{
    CompareOptions, JobDescription, RuleSearch, StateReport, compare_with, has_other_plan,
};
use holdfast_dataflow::graph::JobGraph;
use holdfast_worker::testing::TestHarness;
use std::collections::BTreeMap;

/// `keyed` is a changelog with a primary key, `names` is for lookups, and `o` takes upserts.
const OTHER_TABLES: &str = "
CREATE TABLE keyed (id INT, k INT, PRIMARY KEY (id) NOT ENFORCED) ROWS('', 'fed' = 'retract', 'changelog' = 'retract');
CREATE TABLE names (k INT, n INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'fed' = 'append');
CREATE TABLE o (k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'path' = '/o');
";
const COUNTS: &str = "INSERT INTO o SELECT k, COUNT(*) FROM keyed GROUP BY k";
const LOOKUP: &str =
    "(SELECT *, PROCTIME() AS now FROM r) l JOIN names FOR SYSTEM_TIME AS OF l.now AS c ON l.k = c.k";
const UNORDERED_JOIN: &str = "SELECT t.a, x, v.b FROM t, u, t v WHERE t.k = v.k AND u.k = v.a";

fn script(query: &str) -> String {
    format!("{TABLES}{OTHER_TABLES}{query}")
}

fn without(rule: PlanRule) -> PlanRules {
    PlanRules::ALL.with(rule, false)
}

fn set_rules(job: &mut TestHarness, rules: PlanRules, cluster_level: u32) {
    let mut settings = BTreeMap::new();
    rules.store(&mut settings, cluster_level).unwrap();
    for (key, default) in PLAN_RULE_KEYS.into_iter().zip(["", "true", ""]) {
        let value = settings.get(key).map_or(default, String::as_str);
        job.settings.set(key, value).unwrap();
    }
}

fn plan(rules: PlanRules, query: &str) -> JobGraph {
    let mut job = TestHarness::new("", 0);
    set_rules(&mut job, rules, FEATURE_LEVEL);
    job.plan(&script(query)).unwrap()
}

fn started(rules: PlanRules, query: &str) -> TestHarness {
    let mut job = TestHarness::new(&script(query), 0);
    set_rules(&mut job, rules, FEATURE_LEVEL);
    restart(&mut job);
    job
}

fn report(stored: &JobDescription, planned: &JobGraph) -> StateReport {
    compare_with(stored, planned, false, &CompareOptions::default()).report
}

/// The rules that an update gives a job with an unchanged script. The update loses nothing.
fn updated_rules(former: PlanRules, query: &str, cluster_level: u32) -> PlanRules {
    let stored = JobDescription::of(&plan(former, query));
    let mut search = RuleSearch::new(former, PlanRules::of_new_job(cluster_level), cluster_level);
    let mut best = None;
    while let Some(rules) = search.next_candidate() {
        assert!(rules.can_be_stored(cluster_level), "{rules:?}");
        let losses = report(&stored, &plan(rules, query)).loss_count();
        if search.record(rules, losses) {
            best = Some((rules, losses));
        }
    }
    let (rules, losses) = best.unwrap();
    assert_eq!(losses, 0, "{query}");
    rules
}

/// Feeds rows at which the job fails, names its correction, and has written nothing.
fn assert_blocks(job: &mut TestHarness, table: &str, rows: &str) {
    job.tables.take_written();
    job.tables.feed(table, rows);
    let error = job.rest().unwrap_err().to_string();
    assert!(
        error.contains("FILE.sql --reset-state --allow-non-restored-state`"),
        "{error}"
    );
    assert_eq!(job.tables.take_written(), [""; 0]);
}

/// Runs the update that the error names. Returns the rows that the job then commits.
fn reset(job: &mut TestHarness, former: &JobGraph, query: &str) -> String {
    let options = CompareOptions {
        resets_state: true,
        ..CompareOptions::default()
    };
    set_rules(job, PlanRules::ALL, FEATURE_LEVEL);
    let stored = JobDescription::of(former);
    let report = job.update_by(&script(query), |_, planned| {
        compare_with(&stored, planned, false, &options)
    });
    let report = report.unwrap();
    assert!(
        report.refusal(false).is_some() && report.refusal(true).is_none(),
        "{report:?}"
    );
    restart(job);
    let before = job.committed().len();
    output(job, "");
    let rows = holdfast_worker::testing::tables::fold(&job.committed()[before..], Some(1));
    rows.unwrap().join(", ")
}

fn unknown_retractions(job: &TestHarness) -> u64 {
    let warnings = job.warnings().into_iter();
    let unknown = warnings.filter(|warning| warning.what.contains("not in the state"));
    unknown.map(|warning| warning.count).sum()
}

#[test]
fn an_update_turns_on_each_rule_that_loses_no_state() {
    for (query, missing) in [
        ("SELECT k, SUM(a) FROM t GROUP BY k", ""),
        ("SELECT a, x FROM t JOIN u ON t.k = u.k WHERE a > 5", ""),
        (COUNTS, "normalized-sources"),
        (
            "SELECT r.a, u.x FROM r LEFT JOIN u ON r.k = u.k",
            "null-join-keys",
        ),
        (UNORDERED_JOIN, "join-rewrites"),
        (
            "SELECT a, x FROM t JOIN u ON t.k = u.k WHERE t.k > 5",
            "join-rewrites",
        ),
        // The stored rows of `t` have not passed `b = 1`, and the rewritten join does not test it.
        (
            "SELECT a, b, x FROM t JOIN u ON (t.k = u.k AND b = 1 AND a < x) OR (t.k = u.k AND b = 1 AND a + x = 9)",
            "join-rewrites",
        ),
        (
            "SELECT a FROM t WHERE EXISTS (SELECT 1 FROM u WHERE (u.k = t.k AND x < 3) OR (u.k = t.k AND x > 7))",
            "join-rewrites",
        ),
    ] {
        let rules = updated_rules(PlanRules::NONE, query, FEATURE_LEVEL);
        assert_eq!(rules.names_missing_from(PlanRules::ALL), missing, "{query}");
        let (former, updated) = (plan(PlanRules::NONE, query), plan(rules, query));
        let kept = report(&JobDescription::of(&former), &updated);
        assert_eq!(summary(&kept), "", "{query}");
        assert_eq!(kept.settings[0].to.as_deref().unwrap_or_default(), missing);
        assert_eq!(
            kept.warnings.concat().contains("goes without"),
            !missing.is_empty()
        );
        assert_eq!(
            has_other_plan(&updated, &plan(PlanRules::ALL, query)),
            !missing.is_empty(),
            "{query}"
        );
        // The next update finds the same rules.
        assert_eq!(updated_rules(rules, query, FEATURE_LEVEL), rules, "{query}");
    }
}

#[test]
fn an_update_during_a_rolling_upgrade_turns_on_only_what_the_previous_release_can_plan() {
    let newest = PlanRules::of_new_job(LEVEL_MIN);
    assert_eq!(
        updated_rules(PlanRules::NONE, "SELECT k, SUM(a) FROM t GROUP BY k", LEVEL_MIN),
        newest
    );
    assert_eq!(updated_rules(PlanRules::NONE, COUNTS, LEVEL_MIN), PlanRules::NONE);
    let written = updated_rules(PlanRules::NONE, UNORDERED_JOIN, LEVEL_MIN);
    assert!(
        written.normalized_sources && !written.join_rewrites,
        "{written:?}"
    );
}

#[test]
fn the_report_names_a_written_join_without_a_key() {
    for (query, is_keyless) in [
        (UNORDERED_JOIN, true),
        ("SELECT a, x FROM t JOIN u ON t.k = u.k WHERE t.k > 5", false),
    ] {
        let written = plan(without(PlanRule::JoinRewrites), query);
        let warnings = report(&JobDescription::of(&written), &written).warnings;
        assert_eq!(warnings.concat().contains("has no key"), is_keyless, "{query}");
    }
}

#[test]
fn a_job_without_a_rule_blocks_at_a_retraction_that_finds_no_row() {
    let rules = without(PlanRule::NormalizedSources);
    let mut job = started(rules, COUNTS);
    feed(&mut job, "keyed: +I 1 7, +I 2 7, +I 3 7, -D 3 7");
    job.checkpoint().unwrap();
    // The `before` image has only the key.
    assert_blocks(&mut job, "keyed", "-D 1 null, +I 4 8");
    assert_eq!(reset(&mut job, &plan(rules, COUNTS), COUNTS), "7 1, 8 1");
}

#[test]
fn every_operator_blocks_behind_a_lookup_that_is_repeated() {
    let rules = without(PlanRule::RecalledLookups);
    for (select, corrected) in [
        ("SELECT n, COUNT(*) FROM $ GROUP BY n", "6 1"),
        ("SELECT a, x FROM (SELECT a, n FROM $) JOIN u ON n = u.k", "2 60"),
        (
            "SELECT n, a FROM (SELECT a, n, ROW_NUMBER() OVER (PARTITION BY n ORDER BY a) AS rn FROM $) WHERE rn = 1",
            "6 2",
        ),
        ("SELECT n, a FROM $", "6 2"),
    ] {
        let query = format!("INSERT INTO o {}", select.replace('$', LOOKUP));
        let mut job = started(rules, &query);
        job.tables.feed("names", "7 5");
        feed(&mut job, "u: 5 50 x, 6 60 y; r: +I 7 1 0, +I 7 2 0");
        job.checkpoint().unwrap();
        job.tables.replace("names", "7 6");
        assert_blocks(&mut job, "r", "-D 7 1 0");
        assert_eq!(
            reset(&mut job, &plan(rules, &query), &query),
            corrected,
            "{query}"
        );
    }
}

#[test]
fn a_job_of_an_earlier_release_needs_one_acceptance_for_retractions_that_no_rule_explains() {
    for rules in [PlanRules::of_new_job(LEVEL_MIN), PlanRules::NONE] {
        let mut job = TestHarness::new(&script("INSERT INTO o SELECT k, COUNT(*) FROM r GROUP BY k"), 0);
        set_rules(&mut job, rules, LEVEL_MIN);
        restart(&mut job);
        job.tables.feed("r", "-D 1 1 1");
        let error = job.rest().unwrap_err();
        assert!(error.to_string().contains("with an earlier release"), "{error}");
        job.accept(&error).unwrap();
        restart(&mut job);
        assert_eq!(output(&mut job, "r: -D 2 2 2"), "");
        assert_eq!(unknown_retractions(&job), 2);
    }
}

#[test]
fn other_unknown_retractions_are_counted() {
    let expiring = format!("SET 'table.exec.state.ttl' = '1 h'; {COUNTS}");
    let from_middle = "CREATE TABLE late (id INT, k INT, PRIMARY KEY (id) NOT ENFORCED)
        ROWS('', 'fed' = 'retract', 'changelog' = 'retract', 'scan.startup.mode' = 'latest-offset');
        INSERT INTO o SELECT k, COUNT(*) FROM late GROUP BY k";
    for (query, rows) in [
        (expiring.as_str(), "keyed: -D 1 7"),
        (from_middle, "late: -D 1 7"),
    ] {
        let mut job = TestHarness::new(&script(query), 0);
        set_rules(&mut job, PlanRules::NONE, LEVEL_MIN);
        restart(&mut job);
        assert_eq!(output(&mut job, rows), "", "{query}");
        assert_eq!(unknown_retractions(&job), 1, "{query}");
    }
}

#[test]
fn state_of_a_corrected_expression_is_kept_and_blocks_at_a_retraction_that_misses() {
    // The other constant stands for the expression as an earlier release has planned it.
    let [former, corrected] = [2, 3]
        .map(|divisor| format!("INSERT INTO o SELECT k / {divisor}, COUNT(*) FROM r GROUP BY k / {divisor}"));
    let (stored, mut restarted) = (plan(PlanRules::ALL, &former), plan(PlanRules::ALL, &corrected));
    let mut description = JobDescription::of(&stored);
    assert!(report(&description, &restarted).loss_count() > 0);

    let uids = adopted_uids(&stored.identities(), &restarted.identities(), |_| true).unwrap();
    let mut adopted = JobDescription::of(&restarted);
    adopted.adopt(&uids);
    restarted.adopt(&uids).unwrap();
    assert_eq!(JobDescription::of(&restarted), adopted);
    description.complete(adopted);

    let mut job = started(PlanRules::ALL, &former);
    feed(&mut job, "r: +I 0 0 0, +I 1 0 0, +I 12 0 0");
    job.checkpoint().unwrap();
    let compare = |_: &JobDescription, planned: &JobGraph| {
        compare_with(&description, planned, false, &CompareOptions::default())
    };
    assert_eq!(summary(&job.update_by(&script(&corrected), compare).unwrap()), "");
    restart(&mut job);
    assert_eq!(output(&mut job, "r: -D 1 0 0"), "+U 0 1");
    // The state itself remembers its origin.
    restart(&mut job);
    assert_blocks(&mut job, "r", "-D 12 0 0");
    assert_eq!(
        reset(&mut job, &plan(PlanRules::ALL, &corrected), &corrected),
        "0 1"
    );
    assert_eq!(output(&mut job, "r: -D 30 0 0"), "");
    assert_eq!(unknown_retractions(&job), 1);
}
