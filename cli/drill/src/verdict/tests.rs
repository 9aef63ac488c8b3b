//! Examples of each verdict, and properties over seeded tables.

use super::*;
use crate::seed::Stream;
use arrow::datatypes::{DataType, Field, Schema};
use std::sync::Arc;

const SEEDS: u64 = 500;
const GUARANTEES: [SinkGuarantee; 7] = [
    SinkGuarantee::Transactional,
    SinkGuarantee::Overwritten,
    SinkGuarantee::Held,
    SinkGuarantee::None,
    SinkGuarantee::AtLeastOnce,
    SinkGuarantee::HeldAtLeastOnce,
    SinkGuarantee::Unprotected,
];
const CAUSES: [Variation; 4] = [
    Variation::ProcessingTime,
    Variation::LateRows,
    Variation::ArrivalOrder,
    Variation::Randomness,
];

fn of_rows(mut rows: Vec<Cells>) -> FinalTable {
    rows.sort();
    FinalTable {
        columns: ["key", "total", "at"].map(str::to_owned).to_vec(),
        rows,
    }
}

/// Rows are separated by blanks, and cells by commas.
fn table(text: &str) -> FinalTable {
    let row = |row: &str| row.split(',').map(|cell| Some(cell.to_owned())).collect();
    of_rows(text.split_whitespace().map(row).collect())
}

fn reference(
    guarantee: SinkGuarantee,
    expected: FinalTable,
    variations: Vec<(Variation, FinalTable)>,
) -> SinkReference {
    let fields = [
        ("key", DataType::Utf8),
        ("total", DataType::Float64),
        ("at", DataType::Int64),
    ];
    let fields: Vec<Field> = fields
        .into_iter()
        .map(|(name, data_type)| Field::new(name, data_type, true))
        .collect();
    let table = TableSpec {
        name: "totals".to_owned(),
        schema: Arc::new(Schema::new(fields)),
        guarantee,
        gets_only_inserts: true,
        ..TableSpec::default()
    };
    SinkReference {
        table,
        expected,
        variations,
    }
}

/// Few distinct values, so that equal rows and NULLs occur.
fn drawn(stream: &mut Stream) -> FinalTable {
    let count = stream.between(1, 12);
    let mut cell = || {
        Some(stream.below(4))
            .filter(|value| *value > 0)
            .map(|value| value.to_string())
    };
    of_rows((0..count).map(|_| vec![cell(), cell(), cell()]).collect())
}

/// The table with a lost, a repeated and a changed row. The change is in one of the first two columns.
fn corruptions(table: &FinalTable, stream: &mut Stream) -> [FinalTable; 3] {
    let row = stream.below(table.rows.len() as u64) as usize;
    let [mut lost, mut repeated, mut changed] = [(); 3].map(|()| table.rows.clone());
    lost.remove(row);
    repeated.push(table.rows[row].clone());
    changed[row][stream.below(2) as usize] = Some("9".to_owned());
    [lost, repeated, changed].map(of_rows)
}

/// The table with new values in its last column, as `CURRENT_TIMESTAMP` gives.
fn restamped(table: &FinalTable, stream: &mut Stream) -> FinalTable {
    let mut rows = table.rows.clone();
    for row in &mut rows {
        row[2] = Some(stream.next_u64().to_string());
    }
    of_rows(rows)
}

#[test]
fn a_lost_repeated_or_changed_row_is_never_exact() {
    for seed in 0..SEEDS {
        let mut stream = Stream::new(seed, "verdict");
        let expected = drawn(&mut stream);
        let variations: Vec<_> = (0..stream.below(3))
            .map(|_| (CAUSES[stream.below(4) as usize], drawn(&mut stream)))
            .collect();
        for guarantee in GUARANTEES {
            let varying = reference(guarantee, expected.clone(), variations.clone());
            assert_eq!(
                judge(&varying, &expected).verdict,
                RowVerdict::Exact,
                "seed {seed}"
            );
            let [lost, repeated, changed] = corruptions(&expected, &mut stream);
            assert_ne!(
                judge(&varying, &repeated).verdict,
                RowVerdict::Exact,
                "seed {seed}"
            );
            for actual in [lost, changed] {
                assert!(
                    judge(&varying, &actual).verdict >= RowVerdict::Unknown,
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn a_corrupt_result_is_wrong_if_it_does_not_vary_or_varies_in_another_column() {
    for seed in 0..SEEDS {
        let mut stream = Stream::new(seed, "verdict");
        let expected = drawn(&mut stream);
        let stamped = vec![(Variation::ProcessingTime, restamped(&expected, &mut stream))];
        for (index, guarantee) in GUARANTEES.into_iter().enumerate() {
            let is_exact = index < 4;
            let fixed = reference(guarantee, expected.clone(), Vec::new());
            let verdicts = corruptions(&expected, &mut stream).map(|actual| judge(&fixed, &actual).verdict);
            let repeated = if is_exact {
                RowVerdict::Wrong
            } else {
                RowVerdict::AtLeastOnce
            };
            assert_eq!(
                verdicts,
                [RowVerdict::Wrong, repeated, RowVerdict::Wrong],
                "seed {seed}"
            );

            let varying = reference(guarantee, expected.clone(), stamped.clone());
            let later = restamped(&expected, &mut stream);
            let verdicts = corruptions(&later, &mut stream).map(|actual| judge(&varying, &actual).verdict);
            let repeated = if is_exact {
                RowVerdict::Wrong
            } else {
                RowVerdict::Unknown
            };
            assert_eq!(
                verdicts,
                [RowVerdict::Wrong, repeated, RowVerdict::Wrong],
                "seed {seed}"
            );
        }
    }
}

#[test]
fn what_varies_without_faults_is_never_wrong() {
    for seed in 0..SEEDS {
        let mut stream = Stream::new(seed, "verdict");
        let expected = drawn(&mut stream);
        let cause = CAUSES[stream.below(4) as usize];
        let mut runs = corruptions(&expected, &mut stream).to_vec();
        runs.extend([drawn(&mut stream), restamped(&expected, &mut stream)]);
        stream.shuffle(&mut runs);
        runs.truncate(stream.between(1, 3) as usize);
        for guarantee in GUARANTEES {
            let varying = reference(
                guarantee,
                expected.clone(),
                runs.iter().map(|run| (cause, run.clone())).collect(),
            );
            for run in &runs {
                assert_ne!(judge(&varying, run).verdict, RowVerdict::Wrong, "seed {seed}");
            }
            let stamped = reference(
                guarantee,
                expected.clone(),
                vec![(cause, restamped(&expected, &mut stream))],
            );
            assert_eq!(
                judge(&stamped, &restamped(&expected, &mut stream)).verdict,
                RowVerdict::Unknown,
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_wrong_sink_names_its_rows_and_its_guarantee() {
    let fixed = reference(SinkGuarantee::Transactional, table("a,1,0 b,2,0"), Vec::new());
    let verdict = judge(&fixed, &table("a,1,0 b,3,0"));
    assert_eq!(verdict.difference.missing, table("b,2,0").rows);
    assert_eq!(verdict.difference.unexpected, table("b,3,0").rows);
    assert_eq!(verdict.reason.as_deref(), Some("1 row missing, 1 unexpected"));
    assert!(verdict.guarantee.starts_with("exactly-once"));
}

#[test]
fn an_at_least_once_sink_may_repeat_rows_but_not_invent_them() {
    let mut sink = reference(SinkGuarantee::AtLeastOnce, table("a,1,0 b,2,0"), Vec::new());
    let verdict = judge(&sink, &table("a,1,0 a,1,0 a,1,0 b,2,0"));
    assert_eq!(verdict.reason.as_deref(), Some("2 rows duplicated, none missing"));
    let with_old_row = table("a,1,0 a,1,0 b,1,0 b,2,0");
    assert_eq!(
        judge(&sink, &with_old_row).difference.unexpected,
        table("b,1,0").rows
    );
    assert_eq!(judge(&sink, &with_old_row).verdict, RowVerdict::Wrong);
    sink.table.gets_only_inserts = false;
    let verdict = judge(&sink, &with_old_row);
    assert_eq!(verdict.verdict, RowVerdict::AtLeastOnce);
    assert_eq!(
        verdict.reason.as_deref(),
        Some("1 row duplicated, 1 left by failed attempts, none missing")
    );
    assert_eq!(judge(&sink, &table("a,1,0 b,1,0")).verdict, RowVerdict::Unknown);
}

#[test]
fn windows_that_no_late_row_touches_are_judged() {
    let with = |cause| {
        reference(
            SinkGuarantee::Held,
            table("a,5,0 b,9,0 c,1,0"),
            vec![(cause, table("a,5,0 b,6,0"))],
        )
    };
    let late = with(Variation::LateRows);
    let verdict = judge(&late, &table("a,5,0 b,7,0"));
    assert_eq!(verdict.verdict, RowVerdict::Unknown);
    assert_eq!(
        verdict.reason.as_deref(),
        Some("the result depends on which rows are late")
    );
    assert_eq!(judge(&late, &table("a,4,0 b,7,0")).verdict, RowVerdict::Wrong);
    assert_eq!(
        judge(&late, &table("a,5,0 a,5,0 b,7,0")).verdict,
        RowVerdict::Wrong
    );
    assert_eq!(
        judge(&with(Variation::Randomness), &table("a,4,0 b,7,0")).verdict,
        RowVerdict::Unknown
    );
}

#[test]
fn late_rows_hide_no_lost_row_beside_a_timestamp_or_a_rounded_sum() {
    let sink = reference(
        SinkGuarantee::Held,
        table("a,0.3,0 b,9,0 c,1,0"),
        vec![
            (Variation::ProcessingTime, table("a,0.3,7 b,9,7 c,1,7")),
            (Variation::LateRows, table("a,0.30000000000000004,0 b,6,0")),
            (
                Variation::ArrivalOrder,
                table("a,0.30000000000000004,0 b,9,0 c,1,0"),
            ),
        ],
    );
    let late = table("a,0.30000000000000004,3 b,7,3");
    assert_eq!(judge(&sink, &late).verdict, RowVerdict::Unknown);
    let verdict = judge(&sink, &table("a,0.2,3 b,7,3"));
    assert_eq!(verdict.verdict, RowVerdict::Wrong);
    assert_eq!(verdict.columns, ["key", "total"]);
    assert_eq!(verdict.difference.missing, table("a,0.3").rows);
}

#[test]
fn the_rounding_of_a_sum_is_unknown_and_hides_no_lost_row() {
    let rounded = table("a,0.30000000000000004,0 a,7.0,0 b,1.0E-17,0");
    for variations in [Vec::new(), vec![(Variation::ArrivalOrder, rounded.clone())]] {
        let sums = reference(SinkGuarantee::Held, table("a,0.3,0 a,7.0,0 b,0.0,0"), variations);
        assert_eq!(judge(&sums, &rounded).verdict, RowVerdict::Unknown);
        let verdict = judge(&sums, &table("a,0.30000000000000004,0 a,6.99,0 b,0.0,0"));
        assert_eq!(verdict.verdict, RowVerdict::Wrong);
        assert_eq!(verdict.difference.missing, table("a,7.0,0").rows);
    }
}
