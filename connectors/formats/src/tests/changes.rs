//! The JSON formats that carry changes.

use super::messages::{format, printed, rows};
use crate::MessageCodec;
use arrow::datatypes::{DataType as D, TimeUnit};
use holdfast_dataflow::connector::{RowKind, Wake};
use holdfast_dataflow::nested::{array, map};

const COLUMNS: [(&str, D); 2] = [("id", D::Int32), ("s", D::Utf8)];

/// The changes of some messages as `print` has them, and after them the errors.
fn read(format: &MessageCodec, messages: &[&[u8]]) -> String {
    let mut decoder = format.decoder(&[], Wake::default());
    let errors = messages
        .iter()
        .filter_map(|message| decoder.decode(Some(message)).err().map(|error| error.to_string()));
    let errors: String = errors.collect();
    let (kinds, (rows, _)) = (decoder.take_kinds(), decoder.flush().unwrap());
    assert_eq!(kinds.len(), rows.num_rows());
    let change =
        |(row, kind): (usize, &RowKind)| printed(&rows.slice(row, 1)).replacen("+I", kind.short(), 1);
    kinds.iter().enumerate().map(change).collect::<String>() + &errors
}

#[test]
fn envelopes_give_their_rows_with_their_kinds() {
    let update = "-U[1, a]+U[1, b]";
    for (name, message, wanted) in [
        (
            "debezium-json",
            r#"{"op":"r","before":null,"after":{"id":1,"s":"a"}}"#,
            "+I[1, a]",
        ),
        (
            "debezium-json",
            r#"{"before":{"id":1,"s":"a"},"after":{"id":1,"s":"b"},"op":"u"}"#,
            update,
        ),
        (
            "debezium-json",
            r#"{"schema":{},"payload":{"before":{"id":1},"op":"d"}}"#,
            "-D[1, null]",
        ),
        ("debezium-json", r#"{"schema":null,"payload":null}"#, ""),
        ("debezium-json", "", ""),
        (
            "canal-json",
            r#"{"data":[{"id":"1","s":"b"}],"old":[ { "s":"a" } ],"type":"UPDATE"}"#,
            update,
        ),
        (
            "canal-json",
            r#"{"data":[{"id":1,"s":"b"},{"id":2,"s":"c"}],"old":[{"s":null},{}],"type":"UPDATE"}"#,
            "-U[1, null]+U[1, b]-U[2, c]+U[2, c]",
        ),
        (
            "canal-json",
            r#"{"data":[{"id":1},{"id":2}],"old":null,"type":"DELETE"}"#,
            "-D[1, null]-D[2, null]",
        ),
        ("canal-json", r#"{"data":null,"isDdl":true,"type":"CREATE"}"#, ""),
        (
            "maxwell-json",
            r#"{"type":"update","data":{"id":1,"s":"b"},"old":{"s":"a"}}"#,
            update,
        ),
        (
            "ogg-json",
            r#"{"op_type":"U","before":{"id":1,"s":"a"},"after":{"id":1,"s":"b"}}"#,
            update,
        ),
    ] {
        assert_eq!(
            read(&format(name, &[], &COLUMNS), &[message.as_bytes()]),
            wanted,
            "{message}"
        );
    }
}

#[test]
fn a_bad_envelope_fails_or_is_skipped_entirely() {
    let good = br#"{"op":"c","after":{"id":7}}"#;
    for (message, reason) in [
        (
            r#"{"op":"u","before":null,"after":{"id":1}}"#,
            "REPLICA IDENTITY FULL",
        ),
        (
            r#"{"op":"u","before":{"id":1},"after":null}"#,
            "no row in 'after'",
        ),
        (r#"{"op":"t"}"#, "the table was truncated"),
        (r#"{"op":"x"}"#, "'op' is 'x', but only c, r, u, d"),
        (r#"{"id":1,"s":"a"}"#, "'json' reads plain rows"),
        (r#"{"op":"c","after":{"id":1"#, "invalid JSON"),
    ] {
        let messages = [good, message.as_bytes(), good];
        let strict = read(&format("debezium-json", &[], &COLUMNS), &messages);
        assert!(
            strict.starts_with("+I[7, null]+I[7, null]") && strict.contains(reason),
            "{strict}"
        );
        let lenient = format("debezium-json", &[("ignore-parse-errors", "true")], &COLUMNS);
        assert_eq!(read(&lenient, &messages), "+I[7, null]+I[7, null]");
    }
}

#[test]
fn canal_reads_the_tables_that_are_included() {
    let canal = format(
        "canal-json",
        &[("database.include", "shop"), ("table.include", "t[0-9]+")],
        &COLUMNS,
    );
    let of = |database: &str, table: &str| {
        let message =
            format!(r#"{{"database":"{database}","table":"{table}","type":"INSERT","data":[{{"id":1}}]}}"#);
        read(&canal, &[message.as_bytes()])
    };
    assert_eq!(
        [of("shop", "t12"), of("shop", "t12x"), of("shops", "t1")],
        ["+I[1, null]", "", ""]
    );
}

#[test]
fn every_row_gets_the_metadata() {
    let time = D::Timestamp(TimeUnit::Microsecond, None);
    for (name, metadata, message, wanted) in [
        (
            "debezium-json",
            vec![
                ("source.table", D::Utf8),
                ("source.timestamp", time.clone()),
                ("source.properties", map(D::Utf8, D::Utf8)),
                ("ingestion-timestamp", time.clone()),
                ("schema", D::Utf8),
            ],
            r#"{"schema":{"a": 1},"payload":{"op":"d","before":{"id":1,"schema":"x"},"source":{"table":"t","ts_ms":1500}}}"#,
            r#"-D[t, 1970-01-01T00:00:01.500, {table=t, ts_ms=1500}, null, {"a":1}, 1]"#,
        ),
        (
            "canal-json",
            vec![
                ("database", D::Utf8),
                ("table", D::Utf8),
                ("sql-type", map(D::Utf8, D::Int32)),
                ("pk-names", array(D::Utf8)),
                ("ingestion-timestamp", time.clone()),
                ("event-timestamp", time.clone()),
            ],
            r#"{"type":"INSERT","data":[{"id":1}],"table":"t","sqlType":{"id":4},"pkNames":["id"],"es":2000}"#,
            "+I[null, t, {id=4}, [id], null, 1970-01-01T00:00:02, 1]",
        ),
        (
            "maxwell-json",
            vec![("ingestion-timestamp", time.clone())],
            r#"{"type":"update","data":{"id":2},"old":{"id":1},"ts":3}"#,
            "-U[1970-01-01T00:00:03, 1]+U[1970-01-01T00:00:03, 2]",
        ),
        (
            "ogg-json",
            vec![
                ("ingestion-timestamp", time.clone()),
                ("event-timestamp", time.clone()),
            ],
            r#"{"op_type":"I","after":{"id":1},"current_ts":"2020-05-13T15:39:35.766000","op_ts":"2020-05-13 15:40:06.000000"}"#,
            "+I[2020-05-13T15:39:35.766, 2020-05-13T15:40:06, 1]",
        ),
    ] {
        let mut format = format(name, &[], &[&metadata[..], &COLUMNS[..1]].concat());
        for (position, (key, _)) in metadata.iter().enumerate() {
            format.read_metadata(position, key).unwrap();
        }
        assert_eq!(read(&format, &[message.as_bytes()]), wanted);
    }
}

#[test]
fn an_update_is_written_as_a_deletion_and_an_insertion() {
    let batch = rows(&COLUMNS, r#"[{"id":1,"s":"a"},{"id":1}]"#);
    for (name, options, wanted) in [
        (
            "debezium-json",
            &[][..],
            [
                r#"{"before":{"id":1,"s":"a"},"after":null,"op":"d"}"#,
                r#"{"before":null,"after":{"id":1,"s":null},"op":"c"}"#,
            ],
        ),
        (
            "ogg-json",
            &[("encode.ignore-null-fields", "true")],
            [
                r#"{"before":{"id":1,"s":"a"},"op_type":"D"}"#,
                r#"{"after":{"id":1},"op_type":"I"}"#,
            ],
        ),
        (
            "canal-json",
            &[],
            [
                r#"{"data":[{"id":1,"s":"a"}],"type":"DELETE"}"#,
                r#"{"data":[{"id":1,"s":null}],"type":"INSERT"}"#,
            ],
        ),
        (
            "maxwell-json",
            &[],
            [
                r#"{"data":{"id":1,"s":"a"},"type":"delete"}"#,
                r#"{"data":{"id":1,"s":null},"type":"insert"}"#,
            ],
        ),
    ] {
        let format = format(name, options, &COLUMNS);
        let encoder = format.encoder(Wake::default()).unwrap();
        let messages = encoder
            .batch(&batch, &[RowKind::UpdateBefore, RowKind::UpdateAfter])
            .unwrap();
        let written = [0, 1].map(|row| {
            let mut out = Vec::new();
            messages.write(&mut out, row).unwrap();
            String::from_utf8(out).unwrap()
        });
        assert_eq!(written, wanted);
        assert_eq!(read(&format, &wanted.map(str::as_bytes)), "-D[1, a]+I[1, null]");
    }
}

#[test]
fn a_change_may_lack_a_column_only_if_it_is_older_than_the_rows_that_have_it() {
    let messages = [
        (
            "canal-json",
            r#"{"type":"UPDATE","table":"TABLE","es":TIME,"data":[ROW],"old":[{"id":1}]}"#,
        ),
        (
            "maxwell-json",
            r#"{"type":"update","table":"TABLE","ts":TIME,"data":ROW,"old":{"id":1}}"#,
        ),
        (
            "ogg-json",
            r#"{"op_type":"U","table":"TABLE","op_ts":"2025-01-01 00:00:0TIME.000000","before":ROW,"after":ROW}"#,
        ),
    ];
    // A complete row is from partition 0, table `t` and time 5. The same of the next change, and whether that is a loss.
    for (partition, table, time, is_loss) in [
        (0, "t", "6", true),
        (0, "t", "5", true),
        (1, "t", "6", true),
        (1, "t", "5", false),
        (1, "t", "4", false),
        (0, "shard", "6", false),
    ] {
        for (name, message) in messages {
            let mut decoder = format(name, &[], &COLUMNS).decoder(&[], Wake::default());
            for (partition, table, time, row) in [
                (0, "t", "5", r#"{"id":2,"s":"a"}"#),
                (partition, table, time, r#"{"id":2}"#),
            ] {
                let message = message
                    .replace("TABLE", table)
                    .replace("TIME", time)
                    .replace("ROW", row);
                decoder.set_partition(partition);
                decoder.decode(Some(message.as_bytes())).unwrap();
            }
            let losses = decoder.take_losses();
            assert_eq!(
                losses.len(),
                usize::from(is_loss),
                "{name} {partition} {table} {time}"
            );
        }
    }
}
