//! Snapshot expiry, and what a table's history costs.

use super::*;
use futures::executor::block_on;
use holdfast_dataflow::warnings::LONG_HISTORY;
use iceberg::io::FileIO;
use iceberg::spec::{ManifestListWriter, ManifestWriterBuilder};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

const ENABLED: &str = "flink-maintenance.expire-snapshots.enabled";
const AGE: &str = "flink-maintenance.expire-snapshots.max-snapshot-age-seconds";
const RETAIN_LAST: &str = "flink-maintenance.expire-snapshots.retain-last";
const COMMIT_COUNT: &str = "flink-maintenance.expire-snapshots.schedule.commit-count";

fn append_rows(lake: &TestLake, checkpoints: std::ops::RangeInclusive<u64>) {
    let mut writer = lake.writer();
    checkpoints.for_each(|checkpoint| lake.append(&mut *writer, checkpoint, &[longs([1])]));
}

/// Commits another engine's snapshot that deletes the only file.
fn delete_file(lake: &TestLake, file: DataFile) {
    const ID: i64 = 99;
    let table = lake.table();
    let metadata = &table.metadata;
    let io = FileIO::new_with_fs();
    let path = |name: &str| format!("{}/{name}.avro", table.directory("metadata"));
    let spec = (**metadata.default_partition_spec()).clone();
    let output = io.new_output(path("deleting-m0")).unwrap();
    let mut manifest =
        ManifestWriterBuilder::new(output, Some(ID), metadata.current_schema().clone(), spec).build_v2_data();
    manifest.add_delete_file(file, 1, Some(1)).unwrap();
    let manifest = block_on(manifest.write_manifest_file()).unwrap();
    let parent = metadata.current_snapshot_id();
    let output = block_on(io.new_output(path("deleting-list")).unwrap().writer()).unwrap();
    let mut list = ManifestListWriter::v2(output, ID, parent, 2);
    list.add_manifests(std::iter::once(manifest)).unwrap();
    block_on(list.close()).unwrap();
    let snapshot = json!({"snapshot-id": ID, "parent-snapshot-id": parent, "sequence-number": 2,
        "timestamp-ms": metadata.last_updated_ms(), "manifest-list": path("deleting-list"), "summary": {"operation": "delete"}});
    lake.edit(|document| {
        document["snapshots"].as_array_mut().unwrap().push(snapshot);
        document["last-sequence-number"] = json!(2);
        document["current-snapshot-id"] = json!(ID);
        document["refs"]["main"]["snapshot-id"] = json!(ID);
    });
}

#[test]
fn with_expiry_the_metadata_stays_small_and_no_row_is_lost() {
    let options = [
        (ENABLED, "true"),
        (AGE, "0"),
        (RETAIN_LAST, "3"),
        (COMMIT_COUNT, "2"),
        ("write.metadata.previous-versions-max", "2"),
        ("commit.manifest.min-count-to-merge", "4"),
    ];
    let lake = TestLake::with(&options, |_| {});
    append_rows(&lake, 1..=30);
    let table = lake.table();
    let snapshots = table.metadata.snapshots().len();
    assert!((3..10).contains(&snapshots), "{snapshots}");
    assert_eq!(table.metadata.history().len(), snapshots);
    assert_eq!(lake.metadata_files(".metadata.json").len(), 3);
    assert_eq!(lake.metadata_files("snap-").len(), snapshots);

    let all = table
        .metadata
        .snapshots()
        .flat_map(|snapshot| live_manifests(&table, snapshot).unwrap());
    let mut needed: Vec<String> = all
        .map(|manifest| manifest.manifest_path.rsplit('/').next().unwrap().to_owned())
        .collect();
    needed.sort();
    needed.dedup();
    let mut stored = lake.metadata_files("-m");
    stored.sort();
    assert_eq!(stored, needed);
    let files = lake.files();
    assert!(files.len() == 30 && files.iter().all(|(_, file)| Path::new(file.file_path()).exists()));
}

#[test]
fn snapshots_have_the_tasks_time_and_a_machine_that_is_ahead_expires_none() {
    let lake = TestLake::with(&[(ENABLED, "true"), (AGE, "3600"), (COMMIT_COUNT, "1")], |_| {});
    // The writer creates the table.
    assert_eq!(prepare(&mut *lake.writer(), 1).len(), 1);
    lake.edit(|table| table["last-updated-ms"] = json!(1));
    let context = SinkContext {
        clock: holdfast_base::testing::clock(),
        ..sink_context()
    };
    let mut writer = lake.sink.writer(context).unwrap();
    (2..=5).for_each(|checkpoint| lake.append(&mut *writer, checkpoint, &[longs([1])]));
    let metadata = lake.metadata();
    let times_ms: Vec<i64> = metadata
        .snapshots()
        .map(|snapshot| snapshot.timestamp_ms())
        .collect();
    let is_of_task = |time_ms: &i64| (1_000_000..1_001_000).contains(time_ms);
    assert!(
        times_ms.len() == 4 && times_ms.iter().all(is_of_task),
        "{times_ms:?}"
    );
}

#[test]
fn a_deleted_file_is_removed_unless_a_tag_has_it() {
    for has_tag in [false, true] {
        let lake = TestLake::with(&[(ENABLED, "true"), (AGE, "0"), (COMMIT_COUNT, "1")], |_| {});
        append_rows(&lake, 1..=1);
        let (_, file) = lake.files().remove(0);
        let first = lake.metadata().current_snapshot().unwrap().clone();
        if has_tag {
            lake.edit(|table| {
                table["refs"]["kept"] = json!({"snapshot-id": first.snapshot_id(), "type": "tag"})
            });
        }
        delete_file(&lake, file.clone());
        append_rows(&lake, 2..=5);
        assert!(lake.metadata_files("deleting").is_empty());
        assert_eq!(Path::new(file.file_path()).exists(), has_tag);
        let manifests = live_manifests(&lake.table(), &first).unwrap_or_default();
        assert_eq!(
            manifests
                .iter()
                .any(|manifest| Path::new(&manifest.manifest_path).exists()),
            has_tag
        );
        assert_eq!(lake.files().len(), 4);
    }
}

/// The body of an HTTP request, if it has one.
fn request_body(stream: &TcpStream) -> Option<Value> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map(|line| line.unwrap().to_lowercase());
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: "))?;
    serde_json::from_reader(reader.take(length.parse().unwrap())).ok()
}

#[test]
fn expiry_at_a_rest_catalog_requires_every_reference_and_keeps_a_moved_tag() {
    let mut lake = TestLake::new();
    let all = [1, 2, 3, 4].map(|checkpoint| lake.prepared(JOB, 0, checkpoint));
    lake.commit(&all);
    let stored = std::fs::read(lake.table().metadata_location.unwrap()).unwrap();
    let mut table: Value = serde_json::from_slice(&stored).unwrap();
    let ids = [0, 1, 2, 3].map(|index: usize| {
        table["snapshots"][index]["timestamp-ms"] = json!(index);
        table["snapshots"][index]["snapshot-id"].as_i64().unwrap()
    });
    table["refs"]["kept"] = json!({"snapshot-id": ids[0], "type": "tag"});
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    lake.set_option("uri", &format!("http://{}", listener.local_addr().unwrap()));
    lake.set_option("catalog-type", "rest");
    lake.set_option(ENABLED, "true");
    let (sender, accepted) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut status = 200;
            if let Some(commit) = request_body(&stream) {
                // The tag moves between the first load and its commit.
                table["refs"]["kept"]["snapshot-id"] = json!(ids[1]);
                let mut requirements = commit["requirements"].as_array().unwrap().iter();
                if requirements.any(|required| required["ref"] == "kept" && required["snapshot-id"] != ids[1])
                {
                    status = 409;
                } else {
                    sender.send(commit["updates"].clone()).unwrap();
                }
            }
            let body = json!({ "metadata": table }).to_string();
            let head = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}",
                body.len()
            );
            write!(stream, "{head}\r\n\r\n{body}").unwrap();
        }
    });
    lake.commit(&all[3..]);
    let removals = [ids[0], ids[2]].map(|id| json!({"action": "remove-snapshots", "snapshot-ids": [id]}));
    assert_eq!(accepted.try_iter().collect::<Vec<_>>(), [json!(removals)]);
}

/// Serves a table as a REST catalog at which a tag is created on the oldest snapshot just before expiry's commit.
#[test]
fn a_tag_that_expiry_has_removed_blocks_the_job_and_keeps_its_files() {
    let mut lake = TestLake::new();
    let all = [1, 2, 3].map(|checkpoint| lake.prepared(JOB, 0, checkpoint));
    lake.commit(&all);
    let loaded = lake.table().metadata_location.unwrap();
    let mut table: Value = serde_json::from_slice(&std::fs::read(&loaded).unwrap()).unwrap();
    (0..3).for_each(|index: usize| table["snapshots"][index]["timestamp-ms"] = json!(index));
    let oldest = table["snapshots"][0].clone();
    let mut tagged = table.clone();
    tagged["refs"]["audit"] = json!({"snapshot-id": oldest["snapshot-id"], "type": "tag"});
    let between = lake.dir.path().join("tagged.metadata.json");
    std::fs::write(&between, tagged.to_string()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    lake.set_option("uri", &format!("http://{}", listener.local_addr().unwrap()));
    lake.set_option("catalog-type", "rest");
    lake.set_option(ENABLED, "true");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let update = request_body(&stream).unwrap_or_default()["updates"][0].clone();
            if update["action"] == "remove-snapshots" {
                table["snapshots"].as_array_mut().unwrap().drain(..2);
                let entry =
                    |file: Value| json!({"metadata-file": file, "timestamp-ms": table["last-updated-ms"]});
                table["metadata-log"] = json!([entry(json!(loaded)), entry(json!(between))]);
            } else if update["action"] == "set-properties" {
                table["properties"] = update["updates"].clone();
            }
            let body = json!({ "metadata": table, "metadata-location": loaded }).to_string();
            let head = format!(
                "HTTP/1.1 200 X\r\nconnection: close\r\ncontent-length: {}",
                body.len()
            );
            write!(stream, "{head}\r\n\r\n{body}").unwrap();
        }
    });
    lake.commit(&all[2..]);
    assert!(Path::new(oldest["manifest-list"].as_str().unwrap()).exists());
    let context = accept_loss(&lake, sink_context(), "the branch or tag 'audit'");
    prepare(&mut *lake.sink.writer(context.clone()).unwrap(), 4);
    let warning = context.warnings.list().remove(0);
    assert!(
        warning.example.contains("'holdfast.removed-reference.audit'"),
        "{warning}"
    );
}

#[test]
fn history_never_expires_unasked_or_by_a_setting_that_is_not_understood() {
    for (options, expected) in [
        (&[(ENABLED, "false"), (RETAIN_LAST, "1")], ""),
        (&[(ENABLED, "true"), (RETAIN_LAST, "many")], "not a number"),
        (&[(ENABLED, "true"), ("gc.enabled", "false")], "share its files"),
    ] {
        let lake = TestLake::with(
            &[&options[..], &[(AGE, "0"), (COMMIT_COUNT, "1")][..]].concat(),
            |_| {},
        );
        append_rows(&lake, 1..=4);
        assert_eq!(lake.snapshots_and_rows(), (4, 4));
        let context = sink_context();
        prepare(&mut *lake.sink.writer(context.clone()).unwrap(), 5);
        let warnings = context.warnings.list();
        assert_eq!(warnings.len(), usize::from(!expected.is_empty()));
        assert!(
            warnings.iter().all(|warning| warning.example.contains(expected)),
            "{warnings:?}"
        );
    }
}

#[test]
fn a_long_history_is_reported_until_it_has_expired() {
    let lake = TestLake::new();
    append_rows(&lake, 1..=1);
    let context = sink_context();
    for (snapshots, reported) in [(499, None), (500, Some(500)), (3, Some(0))] {
        lake.edit(|table| {
            let all = table["snapshots"].as_array_mut().unwrap();
            all.truncate(1);
            for id in 1..snapshots {
                let mut copy = all[0].clone();
                copy["snapshot-id"] = json!(id);
                all.push(copy);
            }
        });
        prepare(&mut *lake.sink.writer(context.clone()).unwrap(), 2);
        let warnings = context.warnings.list();
        let warning = warnings.iter().find(|warning| warning.what == LONG_HISTORY);
        assert_eq!(warning.map(|warning| warning.count), reported);
    }
}

/// Prints what the commits around the 100th and before the last one take on average, merges and expiry included.
#[test]
#[ignore = "a measurement of 10,000 commits, or of ICEBERG_COMMITS; run it with --release and --nocapture"]
fn the_cost_of_a_commit_stays_flat() {
    let commits: u64 = std::env::var("ICEBERG_COMMITS").map_or(10_000, |text| text.parse().unwrap());
    let lake = TestLake::with(&[(ENABLED, "true"), (AGE, "0"), (RETAIN_LAST, "20")], |_| {});
    let mut writer = lake.writer();
    let mut times = Vec::new();
    for checkpoint in 1..=commits {
        writer.write(&lake.rows(&[longs([1])])).unwrap();
        let pending = prepare(&mut *writer, checkpoint);
        let begun = Instant::now();
        lake.commit(&pending);
        times.push(begun.elapsed());
    }
    let mean = |window: &[Duration]| window.iter().sum::<Duration>() / window.len() as u32;
    let early = mean(&times[50..150]);
    let late = mean(&times[times.len() - 100..]);
    println!("commits 51 to 150: {early:?} each; the last 100 of {commits}: {late:?} each");
    assert_eq!(lake.count("total-records"), commits);
    assert!(late <= early * 2);
}
