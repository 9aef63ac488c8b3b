//! Decodes binlogs that are put together here. The catalog knows nothing, so every layout comes from the binlog or a position.
#![allow(clippy::unwrap_used)]

use super::super::layout::BinlogLayout;
use super::super::query_event::QUERY;
use super::{BinlogDecoder, BinlogServer, CatalogQuestion, HEADER_BYTES, code};
use crate::core::log::{ChangeLogEvent, UnloggedEffect};
use crate::core::table::CdcTable;
use crate::position::BinlogPosition;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_sql_client::SqlDialect;
use std::sync::Arc;

/// The type code and the metadata of a column, and a value of it.
type LoggedValue = (u8, &'static [u8], Vec<u8>);

fn int(value: u32) -> LoggedValue {
    (3, &[], value.to_le_bytes().to_vec())
}

/// One file without GTIDs and checksums. The job reads the column `v` of `shop.t`.
#[derive(Default)]
struct TestBinlog {
    is_mariadb: bool,
    /// Each with its offset.
    events: Vec<(u64, Vec<u8>)>,
    /// After the last reading.
    position: BinlogPosition,
}

impl TestBinlog {
    fn push(&mut self, kind: u8, body: &[&[u8]]) {
        let start = self
            .events
            .last()
            .map_or(0, |(start, event)| start + event.len() as u64);
        let body = body.concat();
        let length = (HEADER_BYTES + body.len()) as u32;
        let end = start as u32 + length;
        let parts: [&[u8]; 5] = [
            &[1, 0, 0, 0, kind, 1, 0, 0, 0],
            &length.to_le_bytes(),
            &end.to_le_bytes(),
            &[0, 0],
            &body,
        ];
        self.events.push((start, parts.concat()));
    }

    fn sql(&mut self, statements: &str) {
        for sql in statements.split("; ") {
            self.push(QUERY, &[&[0; 8], &[4, 0, 0, 0, 0], b"shop\0", sql.as_bytes()]);
        }
    }

    /// A table map with these optional fields, and one inserted row of at most eight values.
    fn row(&mut self, values: &[LoggedValue], optional: &[u8]) {
        let table_id = [9, 0, 0, 0, 0, 0, 0, 0];
        let count = [values.len() as u8];
        let codes: Vec<u8> = values.iter().map(|value| value.0).collect();
        let metadata: Vec<u8> = values.iter().flat_map(|value| value.1).copied().collect();
        let row: Vec<u8> = values.iter().flat_map(|value| &value.2).copied().collect();
        let names = b"\x04shop\0\x01t\0";
        self.push(
            code::TABLE_MAP,
            &[
                &table_id,
                names,
                &count,
                &codes,
                &[metadata.len() as u8],
                &metadata,
                &[0],
                optional,
            ],
        );
        self.push(code::WRITE_ROWS_V1, &[&table_id, &count, &[0xff, 0], &row]);
    }

    fn insert(&mut self, values: &[LoggedValue], optional: &[u8]) {
        self.sql("BEGIN");
        self.row(values, optional);
        self.push(code::XID, &[&[0; 8]]);
    }

    fn prepare(&mut self, id: &str, value: u32) {
        self.sql(&format!("XA START {id}"));
        self.row(&[int(value)], &[]);
        self.sql(&format!("XA END {id}"));
        self.push(code::XA_PREPARE, &[&[0]]);
    }

    fn decode(&self, decoder: &mut BinlogDecoder, seen: &mut Vec<String>) {
        let from = decoder.position.offset;
        for (_, event) in self.events.iter().filter(|(start, _)| *start >= from) {
            decoder.decode(event, true).unwrap();
            while let Some(event) = decoder.next_event().unwrap() {
                match event {
                    ChangeLogEvent::Change(table) => {
                        let index = table
                            .columns
                            .iter()
                            .position(|column| column.name == "v")
                            .unwrap();
                        let value = decoder.change.after.value(index).unwrap_or(b"absent");
                        seen.push(String::from_utf8_lossy(value).into_owned());
                    }
                    ChangeLogEvent::NeedsColumns(name) => {
                        decoder
                            .explain(BinlogLayout::new(name, String::new(), Vec::new()))
                            .unwrap();
                    }
                    ChangeLogEvent::NeedsCatalog => {
                        for question in std::mem::take(&mut decoder.questions) {
                            if let CatalogQuestion::SideEffects(name) = question {
                                decoder.explain_side_effects(&name, name.table == "triggering");
                            }
                        }
                    }
                    ChangeLogEvent::NeedsRewind => {
                        self.decode(&mut decoder.take_prepared_decoder().unwrap(), seen)
                    }
                    ChangeLogEvent::Boundary if decoder.has_read_prepared() => return,
                    ChangeLogEvent::Unlogged(_, _, how) if how.contains("'v'") => seen.push(how),
                    ChangeLogEvent::Unlogged(_, UnloggedEffect::SideEffects, how) => seen.push(how),
                    ChangeLogEvent::Unreadable(_, error) => seen.push(error.to_string()),
                    _ => {}
                }
            }
        }
    }

    /// Runs a session from the stored position to the end. Returns the values of `v`, errors, and warnings.
    fn read(&mut self) -> Vec<String> {
        let options = [
            ("hostname", "h"),
            ("username", "u"),
            ("database-name", "shop"),
            ("table-name", "t"),
        ];
        let (table, _) = CdcTable::parse(
            &test_table("cdc", &options, &[("v", DataType::Utf8)]),
            SqlDialect::MySql,
        )
        .unwrap();
        let server = BinlogServer {
            is_mariadb: self.is_mariadb,
            charsets: Arc::new([(8, "latin1".to_owned()), (45, "utf8mb4".to_owned())].into()),
            ..BinlogServer::default()
        };
        let restored = serde_json::from_str(&serde_json::to_string(&self.position).unwrap()).unwrap();
        let mut decoder = BinlogDecoder::new(server, vec![Arc::new(table)], restored);
        let mut seen = Vec::new();
        self.decode(&mut decoder, &mut seen);
        seen.extend(decoder.warnings.keys().map(ToString::to_string));
        self.position = decoder.position;
        seen
    }
}

fn assert_one(seen: &[String], part: &str) {
    assert!(matches!(seen, [one] if one.contains(part)), "{seen:?} for {part}");
}

#[test]
fn rows_have_the_columns_of_their_time_through_random_migrations_and_restarts() {
    for seed in 0..50u64 {
        let mut draws = 0;
        let mut below = |bound: usize| {
            draws += 1;
            xxhash_rust::xxh3::xxh3_64(format!("{seed} {draws}").as_bytes()) as usize % bound
        };
        let mut binlog = TestBinlog::default();
        let mut columns = vec!["v".to_owned()];
        let (mut seen, mut expected) = (Vec::new(), Vec::new());
        binlog.sql("CREATE TABLE t (v int)");
        for step in 1..30u32 {
            let listed = columns.join(" int, ");
            let mut name = columns.remove(below(columns.len()));
            let mut clause = format!("MODIFY {name} int");
            if name != "v" && below(3) == 0 {
                clause = format!("DROP {name}");
            } else {
                if columns.len() < 7 && below(2) == 0 {
                    let place = listed.split(" int, ").position(|own| own == name).unwrap();
                    columns.insert(place, std::mem::replace(&mut name, format!("c{step}")));
                    clause = format!("ADD {name} int");
                }
                let place = below(columns.len() + 1);
                clause += &columns[..place]
                    .last()
                    .map_or(" FIRST".to_owned(), |other| format!(" AFTER {other}"));
                columns.insert(place, name);
            }
            let swap =
                format!("ALTER TABLE shadow {clause}; RENAME TABLE t TO old, shadow TO t; DROP TABLE old");
            let statements = match below(3) {
                0 => format!("ALTER TABLE t {clause}"),
                1 => format!("CREATE TABLE shadow LIKE t; {swap}"),
                _ => format!("CREATE TABLE shadow ({listed} int); {swap}"),
            };
            for sql in statements.split("; ") {
                binlog.sql(sql);
                if below(4) == 0 {
                    seen.extend(binlog.read());
                }
            }
            let values: Vec<_> = columns
                .iter()
                .map(|name| int(if name == "v" { step } else { 0 }))
                .collect();
            binlog.insert(&values, &[]);
            expected.push(step.to_string());
        }
        seen.extend(binlog.read());
        assert_eq!(seen, expected, "seed {seed}");
        assert_eq!(binlog.position.layouts.tables().count(), 1, "seed {seed}");
    }
}

#[test]
fn an_online_migration_that_changes_a_read_column_is_reported() {
    for (clause, report) in [("MODIFY v decimal(6, 1)", "rewritten"), ("DROP v", "dropped")] {
        let mut binlog = TestBinlog::default();
        binlog.sql(&format!(
            "CREATE TABLE t (id int, v decimal(6, 2)); CREATE TABLE shadow LIKE t; ALTER TABLE shadow {clause}"
        ));
        assert_eq!(binlog.read(), [""; 0]);
        binlog.sql("RENAME TABLE t TO old, shadow TO t");
        assert_one(&binlog.read(), report);
    }
}

#[test]
fn a_position_keeps_few_tables_that_are_not_captured() {
    let mut binlog = TestBinlog::default();
    for number in 0..100 {
        binlog.sql(&format!(
            "CREATE TABLE alike{number} (v int); CREATE TABLE other{number} (w int)"
        ));
    }
    binlog.sql("RENAME TABLE alike99 TO t");
    binlog.insert(&[int(5)], &[]);
    assert_eq!(binlog.read(), ["5"]);
    assert_eq!(binlog.position.layouts.tables().count(), 64);
}

#[test]
fn the_metadata_of_a_table_map_outranks_the_layout() {
    let text: LoggedValue = (15, &[9, 0], vec![1, 0xe9]);
    let label: LoggedValue = (254, &[247, 1], vec![2]);
    // The definition, the value, the optional fields, and the value's text.
    let cases: [(&str, LoggedValue, &[u8], &str); 5] = [
        ("v int", int(3_000_000_000), b"\x01\x01\x80", "3000000000"),
        (
            "v varchar(9) CHARSET utf8mb4",
            text.clone(),
            b"\x02\x03\x2d\x00\x08",
            "é",
        ),
        ("w int", text, b"\x03\x01\x08\x04\x02\x01v", "é"),
        (
            "v enum('x', 'y')",
            label,
            b"\x0a\x01\x08\x06\x05\x02\x01a\x01\xe9",
            "é",
        ),
        // Neither tells the sign.
        ("w int", int(3_000_000_000), b"\x04\x02\x01v", "absent"),
    ];
    for (definition, value, optional, expected) in cases {
        let mut binlog = TestBinlog::default();
        binlog.sql(&format!("CREATE TABLE t ({definition})"));
        binlog.insert(&[value], optional);
        assert_eq!(binlog.read(), [expected], "{definition}");
    }
}

#[test]
fn only_mariadbs_hashes_may_be_missing_from_a_layout() {
    let hash: LoggedValue = (8, &[], vec![7; 8]);
    for (is_mariadb, values, expected) in [
        (true, vec![int(12_345), hash.clone(), hash.clone()], "12345"),
        (false, vec![int(1), hash.clone()], "binlog_row_metadata"),
        (true, vec![int(1), int(2)], "binlog_row_metadata"),
        (true, vec![hash], "binlog_row_metadata"),
    ] {
        let mut binlog = TestBinlog {
            is_mariadb,
            ..TestBinlog::default()
        };
        binlog.sql("CREATE TABLE t (v int)");
        binlog.insert(&values, &[]);
        assert_one(&binlog.read(), expected);
    }
}

#[test]
fn the_rows_of_an_xa_transaction_come_with_its_commit_also_after_a_restart() {
    for restarts in [false, true] {
        let mut binlog = TestBinlog::default();
        binlog.sql("CREATE TABLE t (v int)");
        for (id, value) in [("a", 1), ("b", 2), ("c", 3)] {
            binlog.prepare(id, value);
        }
        binlog.insert(&[int(4)], &[]);
        let mut seen = if restarts { binlog.read() } else { Vec::new() };
        binlog.sql("XA COMMIT c; XA ROLLBACK b");
        binlog.prepare("b", 5);
        binlog.sql("XA COMMIT a; XA COMMIT b");
        seen.extend(binlog.read());
        assert_eq!(seen, ["4", "3", "1", "5"]);
        assert!(binlog.position.prepared.is_empty() && binlog.position.prepared_after.is_empty());
    }
}

#[test]
fn a_statement_in_place_of_rows_is_never_skipped_in_silence() {
    for (sql, expected) in [
        (
            "UPDATE t SET v = 1",
            "binlog_format is not ROW, which is not supported",
        ),
        (
            "CREATE TABLE t SELECT 1 AS v",
            "binlog_format is not ROW, which is not supported",
        ),
        ("INSERT INTO sales VALUES (1)", "through triggers"),
        (
            "INSERT INTO triggering VALUES (1)",
            "the trigger or view of shop.triggering",
        ),
        ("SELECT `shop`.`sell`(1)", "through a stored function"),
    ] {
        let mut binlog = TestBinlog::default();
        binlog.sql("CREATE TABLE t (v int); REPLACE INTO mysql.heartbeat VALUES (1)");
        assert_eq!(binlog.read(), [""; 0]);
        binlog.sql(sql);
        assert_one(&binlog.read(), expected);
    }
}
