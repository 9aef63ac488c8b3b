//! What the takeover decides for scripts, against logs in memory.
#![allow(clippy::unwrap_used)]

use super::flink::{FlinkOperator, SavepointCause};
use super::report::FindingLevel;
use super::*;
use holdfast_dataflow::compatibility::{CompareOptions, JobDescription, StateOutcome, compare_with};
use holdfast_dataflow::takeover::RequiredHistory;

const KAFKA: &str = "'properties.bootstrap.servers' = 'kafka.invalid:9092'";
const RECORDS: i64 = 1_000_000;
const TUMBLE: &str = "INSERT INTO appended SELECT k, COUNT(*) FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '10' SECOND)) \
                      GROUP BY k, window_start, window_end";
const TOTALS: &str = "INSERT INTO keyed SELECT k, SUM(n) FROM a GROUP BY k";

fn script(query: &str) -> String {
    let source = |name: &str| {
        format!(
            "CREATE TABLE {name} (k BIGINT, n BIGINT, ts TIMESTAMP(3), now_ts AS PROCTIME(), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
             WITH ('connector' = 'kafka', 'topic' = '{name}', {KAFKA}, 'format' = 'json', 'scan.startup.mode' = 'earliest-offset',
               'properties.group.id' = 'flink');"
        )
    };
    format!(
        "{} {}
         CREATE TABLE appended (k BIGINT, n BIGINT) WITH ('connector' = 'kafka', 'topic' = 'appended', {KAFKA}, 'format' = 'json',
           'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = 'flink');
         CREATE TABLE keyed (k BIGINT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED)
           WITH ('connector' = 'upsert-kafka', 'topic' = 'keyed', {KAFKA}, 'key.format' = 'json', 'value.format' = 'json');
         {query};",
        source("a"),
        source("b")
    )
}

fn plan_with(query: &str, config: &Configuration) -> JobGraph {
    let config = at_current_level(config.clone()).unwrap();
    holdfast_sql::plan(
        &script(query),
        &config,
        crate::setup::connectors(&config).as_ref(),
    )
    .unwrap()
}

fn plan(query: &str) -> JobGraph {
    plan_with(query, &Configuration::new())
}

fn top(order: &str, columns: &str) -> String {
    format!(
        "INSERT INTO keyed SELECT {columns} FROM (SELECT k, total, ROW_NUMBER() OVER (ORDER BY {order}) AS place
         FROM (SELECT k, SUM(n) AS total FROM a GROUP BY k)) WHERE place <= 3"
    )
}

#[test]
fn a_query_names_its_history_and_what_could_differ() {
    use RequiredHistory::{All, Nothing, Recent};
    let windows = "SELECT k, COUNT(*) AS n FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '10' SECOND)) \
                   GROUP BY k, window_start, window_end";
    let totals_of_windows = format!("INSERT INTO keyed SELECT k, SUM(n) FROM ({windows}) GROUP BY k");
    let with_ttl = format!("SET 'table.exec.state.ttl' = '1 h'; {TOTALS}");
    let (by_place, by_key) = (top("total DESC", "place, k"), top("total DESC", "k, total"));
    let without_ties = top("total DESC, k", "k, total");
    // The query, its history, a word of why it is refused, and whether its sink is backfilled.
    let cases = [
        (
            "INSERT INTO appended SELECT k, n FROM a WHERE RAND() < 0.5",
            Nothing,
            None,
            false,
        ),
        (TUMBLE, Recent(10_000), None, false),
        (TOTALS, All, None, false),
        (
            "INSERT INTO appended SELECT a.k, b.n FROM a JOIN b ON a.k = b.k",
            All,
            None,
            false,
        ),
        (
            "INSERT INTO appended SELECT a.k, b.n FROM a, b WHERE a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND",
            Recent(5001),
            None,
            false,
        ),
        (
            "INSERT INTO keyed SELECT k, n FROM (SELECT k, n, ROW_NUMBER() OVER (PARTITION BY k ORDER BY now_ts DESC) AS place FROM a) \
             WHERE place = 1",
            All,
            None,
            false,
        ),
        (
            "INSERT INTO appended SELECT a.k, b.n FROM a LEFT JOIN b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '5' SECOND",
            Recent(5001),
            Some("unmatched rows"),
            false,
        ),
        (
            "INSERT INTO appended SELECT x.k, y.n FROM (SELECT * FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '10' SECOND))) x \
             JOIN (SELECT * FROM TABLE(TUMBLE(TABLE b, DESCRIPTOR(ts), INTERVAL '10' SECOND))) y \
             ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end",
            Recent(10_000),
            Some("open windows"),
            false,
        ),
        (
            "INSERT INTO keyed SELECT k, SUM(n) FROM a GROUP BY k ON CONFLICT DO ERROR",
            All,
            Some("ON CONFLICT"),
            false,
        ),
        (
            "CREATE VIEW v AS SELECT k, n, ts FROM (SELECT k, n, ts, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS place \
             FROM b) WHERE place = 1; \
             INSERT INTO appended SELECT a.k, v.n FROM a JOIN v FOR SYSTEM_TIME AS OF a.ts ON a.k = v.k",
            Recent(0),
            Some("still waits"),
            false,
        ),
        (by_place.as_str(), All, None, true),
        (without_ties.as_str(), All, None, false),
        (by_key.as_str(), All, Some("tie"), true),
        (totals_of_windows.as_str(), All, Some("late rows"), false),
        (with_ttl.as_str(), All, Some("TTL"), false),
        (
            "INSERT INTO keyed SELECT k, SUM(n) FROM a WHERE RAND() < 0.5 GROUP BY k",
            All,
            Some("other values"),
            false,
        ),
        (
            "INSERT INTO appended SELECT k, COUNT(*) FROM a GROUP BY k, TUMBLE(now_ts, INTERVAL '10' SECOND)",
            Nothing,
            Some("processing time"),
            false,
        ),
    ];
    for (query, history, refusal, is_backfilled) in cases {
        let analysis = PlanAnalysis::of(&plan(query));
        let own = &analysis.queries[0];
        let differences = own
            .findings
            .iter()
            .filter(|finding| finding.level != FindingLevel::Note);
        let reasons = Vec::from_iter(differences.map(|finding| finding.text.as_str())).join("; ");
        assert_eq!(own.history["a"], history, "{query}");
        assert!(
            refusal.map_or(reasons.is_empty(), |word| reasons.contains(word)),
            "{query}: {reasons}"
        );
        assert_eq!(!analysis.backfills.is_empty(), is_backfilled, "{query}");
    }
}

/// One partition of [`RECORDS`] offsets, whose event times in milliseconds equal them.
struct CountingLog(LogExtent);

impl CountingLog {
    fn from_offset(oldest: i64) -> Self {
        Self(LogExtent {
            oldest,
            end: RECORDS,
            start: Some(0),
            committed: None,
            is_compacted: Some(false),
        })
    }
}

impl TakeoverLogs for CountingLog {
    fn extents(&self, source: &SourceSpec) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        Ok([(format!("{}-0", source.table.name), self.0.clone())].into())
    }

    fn changelog(&self, _: &SourceSpec) -> Changelog {
        Changelog::Append
    }

    fn sample(&self, _: &SourceSpec, ranges: OffsetRanges) -> BTreeMap<String, TimeSample> {
        let sample = |end: i64| TimeSample {
            watermark_ms: end - 1 - 1000,
            earlier_below_ms: end + 1000,
        };
        let filled = ranges.into_iter().filter(|(_, (start, end))| start < end);
        filled.map(|(split, (_, end))| (split, sample(end))).collect()
    }
}

fn stopped_at(offset: i64, watermarks_ms: &[i64]) -> FlinkPosition {
    let source = FlinkOperator {
        name: "Source: a[1]".to_owned(),
        offsets: [("a-0".to_owned(), offset)].into(),
        ..FlinkOperator::default()
    };
    let window = FlinkOperator {
        watermarks_ms: watermarks_ms.to_vec(),
        ..FlinkOperator::default()
    };
    FlinkPosition {
        checkpoint: 7,
        cause: SavepointCause::Stop,
        operators: vec![source, window],
    }
}

/// The cut, or why it is refused.
fn decide(
    query: &str,
    flink: &FlinkPosition,
    log: &CountingLog,
    previous: Option<&TakeoverCut>,
) -> Result<TakeoverCut, CliError> {
    let graph = plan(query);
    let request = CutRequest {
        graph: &graph,
        analysis: &PlanAnalysis::of(&graph),
        flink: Some(flink),
        is_final: true,
        watermarks: &[],
        other_sinks: &[],
        previous,
    };
    let (cut, assessment) = request.decide(log).unwrap();
    assessment.require_acceptable(false).map(|()| cut)
}

fn only_source(cut: &TakeoverCut) -> ((i64, i64), Option<i64>) {
    let source = cut.sources.values().next().unwrap();
    (source.offsets["a-0"], source.watermark_ms)
}

#[test]
fn a_source_reads_the_history_that_its_plan_needs() {
    let flink = stopped_at(900_000, &[895_000, 895_000]);
    let cut =
        |query, oldest| only_source(&decide(query, &flink, &CountingLog::from_offset(oldest), None).unwrap());
    assert_eq!(
        cut("INSERT INTO appended SELECT k, n FROM a", 500),
        ((900_000, 900_000), None)
    );
    assert_eq!(cut(TOTALS, 0), ((0, 900_000), None));
    for oldest in [0, 500, 880_000] {
        // A run of late records of any length could hide a row of an open window.
        assert_eq!(cut(TUMBLE, oldest), ((oldest, 900_000), Some(895_000)));
    }
}

#[test]
fn what_cannot_be_shown_to_be_right_is_refused() {
    let whole = || CountingLog::from_offset(0);
    let changed = |change: fn(&mut LogExtent)| {
        let mut log = whole();
        change(&mut log.0);
        log
    };
    let stopped = stopped_at(900_000, &[895_000]);
    let caused_by = |cause| FlinkPosition {
        cause,
        ..stopped.clone()
    };
    for (query, flink, log, reason) in [
        (
            TOTALS,
            stopped.clone(),
            CountingLog::from_offset(1),
            "Kafka has deleted",
        ),
        (
            TUMBLE,
            stopped.clone(),
            CountingLog::from_offset(890_000),
            "Kafka has deleted",
        ),
        (
            TOTALS,
            stopped.clone(),
            changed(|extent| extent.is_compacted = Some(true)),
            "compacted",
        ),
        (
            TOTALS,
            stopped.clone(),
            changed(|extent| extent.start = None),
            "where Flink's job has started",
        ),
        (
            TOTALS,
            stopped.clone(),
            changed(|extent| extent.committed = Some(900_001)),
            "past the savepoint",
        ),
        (TOTALS, stopped_at(RECORDS + 1, &[]), whole(), "beyond its end"),
        (TOTALS, caused_by(SavepointCause::Other), whole(), "`flink stop`"),
        (TUMBLE, caused_by(SavepointCause::Drain), whole(), "--drain"),
        (TUMBLE, stopped_at(900_000, &[]), whole(), "--watermark"),
        (
            TUMBLE,
            stopped_at(900_000, &[889_000, 895_000]),
            whole(),
            "--watermark",
        ),
        (
            "INSERT INTO appended SELECT k, n FROM b",
            stopped.clone(),
            whole(),
            "no offsets",
        ),
    ] {
        let refusal = decide(query, &flink, &log, None).expect_err(reason).message;
        assert!(refusal.contains(reason), "{refusal}");
    }
    // No window ends between these two.
    let cut = decide(TUMBLE, &stopped_at(900_000, &[894_000, 895_000]), &whole(), None).unwrap();
    assert_eq!(only_source(&cut).1, Some(894_000));
}

#[test]
fn a_cut_only_moves_ahead() {
    let log = CountingLog::from_offset(0);
    let warm = decide(TUMBLE, &stopped_at(500_000, &[495_000]), &log, None).unwrap();
    let next = |offset, watermark_ms| decide(TUMBLE, &stopped_at(offset, &[watermark_ms]), &log, Some(&warm));
    let ((start, _), _) = only_source(&warm);
    assert_eq!(
        only_source(&next(900_000, 895_000).unwrap()),
        ((start, 900_000), Some(895_000))
    );
    assert!(next(499_999, 495_000).is_err() && next(500_000, 494_999).is_err());
}

#[test]
fn only_the_takeover_unmutes_its_job() {
    let query = top("total DESC", "place, k");
    let cut = decide(
        &query,
        &stopped_at(900_000, &[]),
        &CountingLog::from_offset(0),
        None,
    )
    .unwrap();
    let config = Configuration::from_pairs([(options::TAKEOVER_CUT.info.key, cut.encode())]).unwrap();
    let (muted, writing) = (plan_with(&query, &config), plan(&query));
    assert!(muted.sinks().all(|(_, table)| table.is_muted));
    let end = CompareOptions {
        takeover_end: Some(PlanAnalysis::of(&writing).backfills),
        ..CompareOptions::default()
    };
    let report = |from: &JobGraph, to: &JobGraph, options: &CompareOptions| {
        compare_with(&JobDescription::of(from), to, false, options).report
    };
    let update = CompareOptions::default();
    assert_eq!(report(&muted, &muted, &update).refusal(false), None);
    assert!(report(&muted, &writing, &update).refusal(true).is_some());
    assert!(report(&writing, &muted, &update).refusal(true).is_some());
    assert!(report(&muted, &plan(TUMBLE), &end).refusal(true).is_some());
    let ended = report(&muted, &writing, &end);
    assert_eq!(ended.refusal(false), None);
    let sink = ended.entries.iter().find(|entry| entry.operator == "Sink: keyed");
    assert_eq!(sink.unwrap().outcome, StateOutcome::Filled);
}

#[test]
fn a_watermark_is_a_time_or_milliseconds() {
    for text in [
        "1970-01-01 00:00:01.5",
        "1970-01-01T00:00:01.500",
        "1970-01-01T01:00:01.5+01:00",
        "a=1500",
    ] {
        assert_eq!(GivenWatermark::parse(text).unwrap().watermark_ms, 1500, "{text}");
    }
    assert!(GivenWatermark::parse("a=noon").is_err());
}
