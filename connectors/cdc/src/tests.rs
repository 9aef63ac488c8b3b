//! What needs no server: options, stored positions, and the visibility of transactions. `tests/tests/e2e/cdc/` has the rest.
#![allow(clippy::unwrap_used)]

use crate::core::log::SnapshotView;
use crate::core::shape::SourceTableName;
use crate::core::table::CdcTable;
use crate::options::LogAccess;
use crate::position::{ChangeLogPosition, ServerPosition};
use crate::postgres::server::XidSnapshot;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_sql_client::SqlDialect::{self, MySql, Postgres};

fn table(dialect: SqlDialect, more: &[(&str, &str)]) -> Result<(CdcTable, LogAccess), ConnectorError> {
    let mut options = vec![
        ("hostname", "h"),
        ("username", "u"),
        ("database-name", "shop"),
        ("table-name", "orders"),
    ];
    options.extend((dialect == Postgres).then_some(("schema-name", "public")));
    options.extend(more);
    CdcTable::parse(&test_table("cdc", &options, &[("id", DataType::Int32)]), dialect)
}

#[test]
fn options_of_public_scripts_are_taken_and_wrong_ones_are_named() {
    let lenient = [
        ("decoding.plugin.name", "decoderbufs"),
        ("debezium.max.batch.size", "9"),
        ("hostname", "<host>"),
    ];
    assert!(table(Postgres, &lenient).is_ok());
    assert_eq!(
        table(MySql, &[("server-id", "5400-5404")]).unwrap().1.server_id,
        Some(5400)
    );
    for (dialect, option, reason) in [
        (Postgres, ("slot-name", "a"), "did you mean 'slot.name'?"),
        (Postgres, ("scan.startup.mode", "timestamp"), "is not one of"),
        (
            MySql,
            ("scan.startup.mode", "timestamp"),
            "needs the option 'scan.startup.timestamp-millis'",
        ),
        (
            MySql,
            ("table-name", "orders_[0-9"),
            "not a valid regular expression",
        ),
        (MySql, ("server-time-zone", "Oslo"), "did you mean 'Europe/Oslo'?"),
        (
            MySql,
            ("debezium.database.ssl.keystore.password", "sesame"),
            "PEM",
        ),
    ] {
        let error = table(dialect, &[option]).err().unwrap().to_string();
        assert!(error.contains(reason) && !error.contains("sesame"), "{error}");
    }
}

#[test]
fn a_pattern_matches_whole_names_outside_the_system_schemas() {
    let (table, _) = table(
        MySql,
        &[("database-name", ".*"), ("table-name", "user|orders_[0-9]+")],
    )
    .unwrap();
    let matches = |schema: &str, name: &str| {
        table.matches(&SourceTableName {
            schema: schema.into(),
            table: name.into(),
        })
    };
    assert!(matches("a", "Orders_12") && matches("a", "user"));
    assert!(!matches("a", "orders_1_old") && !matches("a", "users") && !matches("mysql", "user"));
}

#[test]
fn transaction_ids_are_compared_across_their_wraparound() {
    let view = XidSnapshot {
        xmax: 5,
        running: vec![u32::MAX],
    };
    let seen = [u32::MAX - 1, u32::MAX, 4, 5].map(|xid| view.sees(&xid).unwrap());
    assert_eq!(seen, [true, false, true, false]);
}

#[test]
fn stored_positions_keep_their_form() {
    let orders = r#"{"schema":"shop","table":"orders"}"#;
    let layouts =
        format!(r#"{{"`shop`.`orders`":[{orders},[{{"name":"id","column_type":"int","charset":""}}]]}}"#);
    let binlog = format!(
        r#"{{"binlog":{{"server":"1","file":"binlog.000002","offset":4,"gtids":"0-1-5","layouts":{layouts}}}}}"#
    );
    let captured = concat!(
        r#"{"oid":"16384","memberships":["16390"],"definition":"d","columns":{"id":{"number":"1","type_name":"integer","#,
        r#""xid":"7","has_missing_value":false}},"leaves":{"16384":{"name":"orders","file":"16384","links":""}}}"#
    );
    for log in [r#"{"wal":{"lsn":7,"system":8,"timeline":1}}"#, &binlog] {
        let stored = format!(
            "\x01{{\"log\":{log},\"rows_skipped\":3,\"snapshot\":{{\"tables\":[{orders}],\"last_key\":[[\"id\"],[[52,50]]]}},\
             \"captured\":[[{orders},{captured}]],\"checked_xid\":9,\"columns_lsn\":5,\"row_counts\":{{\"16384\":2}},\"has_rows\":true}}"
        );
        let position = ServerPosition::decode(stored.as_bytes()).unwrap();
        assert_eq!(
            matches!(position.log, Some(ChangeLogPosition::Wal(_))),
            log != binlog
        );
        assert_eq!(position.encode().unwrap(), stored.as_bytes());
    }
}
