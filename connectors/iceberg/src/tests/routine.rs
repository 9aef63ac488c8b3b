//! What other engines do to a table under a job: they rename, upgrade, expire and remove orphans.

use super::*;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use holdfast_dataflow::connector::{ConnectorError, RestoredSink};
use iceberg::spec::{DataContentType, DataFileFormat, Datum, Literal, Struct};
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use std::collections::HashMap;
use std::sync::atomic::Ordering;

fn restoring(committables: &[Committable]) -> SinkContext {
    SinkContext {
        restored: Some(RestoredSink {
            committables: committables.into(),
            ..RestoredSink::default()
        }),
        ..sink_context()
    }
}

/// The first checkpoint of an attempt that does not wait for its table.
fn restart(lake: &TestLake, committables: &[Committable]) -> Result<Vec<Committable>, ConnectorError> {
    let mut writer = lake.sink.writer(restoring(committables))?;
    let prepared = writer.prepare(CheckpointId(20))?;
    drop(writer);
    prepared()
}

#[test]
fn a_failover_keeps_to_the_columns_ids() {
    let lake = TestLake::new();
    let idle = prepare(&mut *lake.writer(), 1);
    lake.commit(&idle);
    assert_eq!(lake.metadata().snapshots().len(), 0);
    lake.edit(|table| {
        table["schemas"][0]["fields"] = json!([
            {"id": 2, "name": "id", "required": false, "type": "long"},
            {"id": 1, "name": "renamed", "required": false, "type": "long"},
        ]);
    });
    lake.append(
        &mut *lake.sink.writer(restoring(&idle)).unwrap(),
        2,
        &[longs([5])],
    );
    let (_, file) = lake.files().remove(0);
    assert_eq!(*file.upper_bounds(), HashMap::from([(1, Datum::long(5))]));
    assert_eq!(file.null_value_counts()[&2], 1);
}

/// Savepoints of release 0.5.0 and earlier have no `state`.
fn from_savepoint(state: Option<&Vec<u8>>) -> SinkContext {
    SinkContext {
        restored: Some(RestoredSink {
            committables: Arc::default(),
            states: state.into_iter().cloned().collect(),
            is_updated: true,
        }),
        ..sink_context()
    }
}

/// Writes a row, and returns the state of a savepoint.
fn savepoint(lake: &TestLake) -> Vec<u8> {
    let mut writer = lake.writer();
    lake.append(&mut *writer, 1, &[longs([1])]);
    writer.state().unwrap()()
}

/// Gives the table a new schema of these ids and names.
fn evolve(lake: &TestLake, columns: &[(i32, &str)]) {
    let field = |(id, name): &(i32, &str)| json!({"id": id, "name": name, "required": false, "type": "long"});
    lake.edit(|table| {
        let schema =
            json!({"type": "struct", "schema-id": 1, "fields": Vec::from_iter(columns.iter().map(field))});
        table["schemas"].as_array_mut().unwrap().push(schema);
        table["current-schema-id"] = json!(1);
        table["last-column-id"] = json!(2);
    });
}

#[test]
fn a_job_from_a_savepoint_follows_a_renamed_column_and_blocks_at_a_name_that_has_moved() {
    type Columns = &'static [(i32, &'static str)];
    let cases: [(Columns, i32, bool); 3] = [
        (&[(1, "renamed")], 1, false),
        (&[(1, "renamed"), (2, "id")], 2, true),
        // It was dropped and added again.
        (&[(2, "id")], 2, false),
    ];
    for (columns, written_id, blocks) in cases {
        for has_state in [true, false] {
            let lake = TestLake::new();
            let state = savepoint(&lake);
            evolve(&lake, columns);
            let mut context = from_savepoint(has_state.then_some(&state));
            if blocks {
                context = accept_loss(&lake, context, "another column has its name now");
            }
            lake.append(&mut *lake.sink.writer(context.clone()).unwrap(), 2, &[longs([5])]);
            let bounds = HashMap::from([(written_id, Datum::long(5))]);
            assert!(
                lake.files()
                    .iter()
                    .any(|(_, file)| *file.upper_bounds() == bounds)
            );
            assert_eq!(context.warnings.list().len(), usize::from(blocks));
        }
    }
}

#[test]
fn a_name_that_had_moved_before_the_savepoint_does_not_block() {
    let lake = TestLake::new();
    prepare(&mut *lake.writer(), 1);
    evolve(&lake, &[(1, "renamed"), (2, "id")]);
    let context = from_savepoint(Some(&savepoint(&lake)));
    prepare(&mut *lake.sink.writer(context.clone()).unwrap(), 2);
    assert_eq!(context.warnings.list(), []);
}

#[test]
fn a_job_from_a_savepoint_blocks_at_a_table_that_was_replaced() {
    let lake = TestLake::new();
    let context = from_savepoint(Some(&savepoint(&lake)));
    lake.edit(|table| table["table-uuid"] = json!("00000000-0000-0000-0000-000000000001"));
    let context = accept_loss(&lake, context, "dropped and created again");
    prepare(&mut *lake.sink.writer(context).unwrap(), 2);
}

#[test]
fn a_dropped_column_blocks_a_running_job_and_its_restart_with_one_loss() {
    let lake = TestLake::new();
    let clock = holdfast_base::testing::clock();
    let context = SinkContext {
        clock: clock.clone(),
        ..sink_context()
    };
    let mut writer = lake.sink.writer(context).unwrap();
    let first = prepare(&mut *writer, 1);
    evolve(&lake, &[(2, "other")]);
    clock.0.fetch_add(30_000, Ordering::SeqCst);
    // The writer reloads the table after a checkpoint.
    let error = (2..4).find_map(|id| writer.prepare(CheckpointId(id)).and_then(|job| job()).err());
    assert_eq!(error, restart(&lake, &first).err());
    let context = accept_loss(&lake, restoring(&first), "the column 'id' was dropped");
    prepare(&mut *lake.sink.writer(context).unwrap(), 4);
}

#[test]
fn a_job_from_a_savepoint_reports_a_table_without_earlier_commits() {
    let lake = TestLake::new();
    prepare(&mut *lake.writer(), 1);
    let context = from_savepoint(None);
    prepare(&mut *lake.sink.writer(context.clone()).unwrap(), 2);
    assert!(context.warnings.list()[0].example.contains("was replaced"));
}

#[test]
fn output_is_not_lost_on_a_worker_that_sees_the_catalog_but_not_the_tables_files() {
    let lake = TestLake::new();
    assert_eq!(
        lake.sink.properties().shared_directory.as_deref(),
        Some(lake.dir.path())
    );
    lake.commit(&[lake.prepared(JOB, 0, 1)]);
    let pending = [lake.prepared(JOB, 0, 3)];
    let list = lake
        .metadata()
        .current_snapshot()
        .unwrap()
        .manifest_list()
        .to_owned();
    let hidden = lake.dir.path().join("hidden");
    std::fs::rename(&list, &hidden).unwrap();
    let error = lake.sink.commit(CheckpointId(3), &pending).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Io && error.message.contains("mount"),
        "{error}"
    );
    std::fs::rename(&hidden, &list).unwrap();
    lake.commit(&pending);
    assert_eq!(lake.snapshots_and_rows(), (2, 2));
}

#[test]
fn nothing_is_written_below_the_mount_point_of_an_unmounted_table() {
    let lake = TestLake::new();
    lake.commit(&[lake.prepared(JOB, 0, 1)]);
    let options = lake.options();
    let table = crate::catalog::open(&options).unwrap().load_existing().unwrap();
    let (directory, elsewhere) = (options.location(), lake.dir.path().join("elsewhere"));
    let file = format!("{}/late.parquet", table.directory("data"));
    std::fs::rename(&directory, &elsewhere).unwrap();
    let error = table.files.write(&file, "rows".into()).unwrap_err();
    assert!(
        error.is_transient() && error.to_string().contains("mount it again"),
        "{error}"
    );
    assert!(!std::path::Path::new(&directory).exists());
    std::fs::rename(&elsewhere, &directory).unwrap();
    table.files.write(&file, "rows".into()).unwrap();
}

#[test]
fn a_missing_table_is_awaited_and_another_one_is_refused() {
    let mut lake = TestLake::new();
    let pending = [lake.prepared(JOB, 0, 3)];
    let directory = lake.options().location();
    let renamed = lake.dir.path().join("renamed");
    std::fs::rename(&directory, &renamed).unwrap();
    // A checkpoint of release 0.3.0 may have no committable.
    for error in [
        restart(&lake, &pending).unwrap_err(),
        restart(&lake, &[]).unwrap_err(),
        lake.sink.commit(CheckpointId(3), &pending).unwrap_err(),
    ] {
        assert!(
            error.kind == ConnectorErrorKind::Io && error.message.contains("does not exist"),
            "{error}"
        );
    }
    std::fs::rename(&renamed, &directory).unwrap();
    lake.commit(&pending);
    assert_eq!(lake.snapshots_and_rows(), (1, 1));

    lake.edit(|table| table["table-uuid"] = json!("00000000-0000-0000-0000-000000000001"));
    let refusal = restart(&lake, &pending).unwrap_err();
    assert!(
        refusal.message.contains("'sink.skip-lost-output-through' = '3'"),
        "{refusal}"
    );
    lake.set_option("sink.skip-lost-output-through", "3");
    lake.commit(&pending);
    let continued = PreparedIcebergFiles::read(&restart(&lake, &pending).unwrap()[0].data).unwrap();
    assert!(continued.table_uuid.ends_with("0001"));
}

#[test]
fn a_refused_commit_is_retried_against_the_table_as_it_is_then() {
    let lake = TestLake::with(&[("branch", "audit")], |_| {});
    let mut writer = lake.writer();
    lake.append(&mut *writer, 1, &[longs([1])]);
    writer.write(&lake.rows(&[longs([2])])).unwrap();
    let pending = prepare(&mut *writer, 2);
    lake.edit(|table| table["refs"]["audit"]["type"] = json!("tag"));
    let manifests = lake.metadata_files(".avro").len();
    let refusal = lake.sink.commit(CheckpointId(2), &pending).unwrap_err();
    assert!(
        refusal.kind == ConnectorErrorKind::Io && refusal.message.contains("is a tag"),
        "{refusal}"
    );
    assert_eq!(lake.metadata_files(".avro").len(), manifests);
    lake.edit(|table| table["refs"]["audit"]["type"] = json!("branch"));
    lake.commit(&pending);
    assert_eq!(lake.metadata().snapshots().len(), 2);
}

#[test]
fn files_of_a_removed_partition_spec_do_not_go_into_the_one_with_its_id() {
    let lake = TestLake::with(&[("write.upsert.enabled", "true")], keyed);
    let mut writer = lake.writer();
    writer.write(&lake.rows(&[longs([1, 1]), longs([7, 8])])).unwrap();
    let pending = prepare(&mut *writer, 1);
    lake.edit(|table| {
        let bucket = json!({"name": "id_bucket", "transform": "bucket[2]", "source-id": 1, "field-id": 1001});
        table["partition-specs"] = json!([{"spec-id": 1, "fields": [bucket]}]);
        table["default-spec-id"] = json!(1);
        table["last-partition-id"] = json!(1001);
    });
    lake.commit(&pending);
    let files = lake.files();
    // Two data files, the position delete of the first, and an equality delete.
    assert_eq!(files.len(), 4);
    assert!(
        files
            .iter()
            .all(|(spec_id, file)| *spec_id == 2 && *file.partition() == Struct::empty())
    );
    assert!(
        lake.metadata()
            .partition_spec_by_id(2)
            .unwrap()
            .fields()
            .is_empty()
    );
}

#[test]
fn a_file_that_was_removed_as_an_orphan_is_not_committed() {
    let mut lake = TestLake::new();
    let pending = [lake.prepared(JOB, 0, 4), lake.prepared(JOB, 1, 4)];
    let mut files = std::fs::read_dir(lake.table().directory("data")).unwrap();
    let orphan = files.next().unwrap().unwrap().path();
    std::fs::remove_file(&orphan).unwrap();
    let refusal = lake.sink.commit(CheckpointId(4), &pending).unwrap_err();
    assert_eq!(refusal.kind, ConnectorErrorKind::Conflict);
    assert!(refusal.message.contains(orphan.to_str().unwrap()), "{refusal}");
    lake.set_option("sink.skip-lost-output-through", "3");
    assert!(lake.sink.commit(CheckpointId(4), &pending).is_err());
    assert_eq!(lake.metadata().snapshots().len(), 0);
    lake.set_option("sink.skip-lost-output-through", "4");
    lake.commit(&pending);
    assert_eq!(lake.snapshots_and_rows(), (1, 1));
}

#[test]
fn after_an_upgrade_position_deletes_become_vectors_and_merges_keep_row_ids() {
    let options = [
        ("write.upsert.enabled", "true"),
        ("commit.manifest.min-count-to-merge", "2"),
    ];
    let lake = TestLake::with(&options, keyed);
    let mut writer = lake.writer();
    writer
        .write(&lake.rows(&[longs([1, 1, 1]), longs([7, 7, 7])]))
        .unwrap();
    let pending = prepare(&mut *writer, 1);
    lake.edit(|table| {
        table["format-version"] = json!(3);
        table["next-row-id"] = json!(0);
    });
    lake.commit(&pending);
    assert_eq!(
        (lake.count("added-position-delete-files"), lake.count("added-dvs")),
        (0, 1)
    );
    let files = lake.files();
    let of = |content| {
        &files
            .iter()
            .find(|(_, file)| file.content_type() == content)
            .unwrap()
            .1
    };
    let vector = of(DataContentType::PositionDeletes);
    assert_eq!(
        (vector.file_format(), vector.record_count()),
        (DataFileFormat::Puffin, 2)
    );
    assert_eq!(
        vector.referenced_data_file().unwrap(),
        of(DataContentType::Data).file_path()
    );
    assert!(std::fs::read(vector.file_path()).unwrap().ends_with(b"PFA1"));

    for checkpoint in [2, 3] {
        lake.append(&mut *writer, checkpoint, &[longs([2]), longs([7])]);
    }
    let mut merged: Vec<_> = lake
        .files()
        .iter()
        .filter_map(|(_, file)| file.first_row_id())
        .collect();
    merged.sort_unstable();
    assert_eq!(merged, [0, 3]);
}

#[test]
fn a_writer_follows_a_new_default_and_a_new_partition() {
    let lake = TestLake::new();
    let clock = holdfast_base::testing::clock();
    let context = SinkContext {
        clock: clock.clone(),
        ..sink_context()
    };
    let mut writer = lake.sink.writer(context).unwrap();
    prepare(&mut *writer, 1);
    lake.edit(|table| {
        let region =
            json!({"id": 2, "name": "region", "required": true, "type": "string", "write-default": "eu"});
        table["schemas"][0]["fields"].as_array_mut().unwrap().push(region);
        table["partition-specs"][0]["fields"] =
            json!([{"name": "region", "transform": "identity", "source-id": 2, "field-id": 1000}]);
    });
    clock.0.fetch_add(30_000, Ordering::SeqCst);
    prepare(&mut *writer, 3);
    lake.append(&mut *writer, 4, &[longs([1])]);
    let (_, file) = lake.files().remove(0);
    assert_eq!(file.partition().fields(), [Some(Literal::string("eu"))]);
    assert!(file.file_path().contains("/data/region=eu/"));
}

#[test]
fn a_version_has_the_name_that_other_writers_give_it() {
    let lake = TestLake::with(&[("write.metadata.compression-codec", "gzip")], |_| {});
    lake.commit(&[lake.prepared(JOB, 0, 1)]);
    let mut names = lake.metadata_files(".metadata.json");
    names.sort();
    assert_eq!(names, ["v1.gz.metadata.json", "v2.gz.metadata.json"]);

    let outdated = lake.table();
    std::fs::write(
        format!("{}/v3.metadata.json", outdated.directory("metadata")),
        "{}",
    )
    .unwrap();
    let options = lake.options();
    assert!(!catalog::open(&options).unwrap().commit(&outdated, &[]).unwrap());
}

#[test]
fn keys_that_a_rollback_brings_back_are_replaced_by_the_next_commits() {
    let lake = TestLake::with(&[], keyed);
    let set_current = |id: Option<i64>| {
        lake.edit(|table| {
            table["current-snapshot-id"] = json!(id);
            table["refs"]["main"]["snapshot-id"] = json!(id);
        });
    };
    let mut first = lake.writer();
    lake.append(&mut *first, 1, &[longs([1]), longs([7])]);
    let without_keys = lake.metadata().current_snapshot_id();
    lake.append(&mut *first, 2, &[longs([5, 6]), longs([7, 7])]);
    let with_keys = lake.metadata().current_snapshot_id();
    set_current(without_keys);
    let mut second = lake.writer();
    lake.append(&mut *second, 3, &[longs([2]), longs([7])]);
    assert_eq!(lake.count("total-equality-deletes"), 0);
    second.write(&lake.rows(&[longs([5]), longs([8])])).unwrap();
    let pending = prepare(&mut *second, 4);
    set_current(with_keys);
    // Expiry removes the unused spec of global deletes.
    lake.edit(|table| table["partition-specs"].as_array_mut().unwrap().truncate(1));
    lake.commit(&pending);
    // Then it removes all that shows the rollback.
    lake.edit(|table| {
        let snapshots = table["snapshots"].as_array_mut().unwrap();
        *snapshots = snapshots.split_off(3);
    });
    lake.append(&mut *second, 5, &[longs([6]), longs([8])]);

    let mut deleted = Vec::new();
    for (spec_id, file) in lake.files() {
        if file.content_type() == DataContentType::EqualityDeletes {
            assert_eq!((spec_id, file.equality_ids()), (1, Some(vec![1])));
            let content = std::fs::File::open(file.file_path()).unwrap();
            let mut batches = ParquetRecordBatchReader::try_new(content, 10).unwrap();
            let rows = batches.next().unwrap().unwrap();
            deleted.extend_from_slice(rows.column(0).as_primitive::<Int64Type>().values());
        }
    }
    deleted.sort_unstable();
    assert_eq!(deleted, [5, 6]);
}

#[test]
fn a_property_of_hadoop_has_an_effect_only_in_a_store_that_reads_it() {
    for (warehouse, key, has_effect) in [
        ("abfss://c@a/w", "fs.azure.account.key.a", true),
        ("hdfs://ns/w", "hadoop.dfs.ha.namenodes.ns", true),
        ("hdfs://ns/w", "hadoop.dfs.replication", false),
        ("s3://b/w", "fs.azure.account.key.a", false),
        ("gs://b/w", "s3.sse.type", false),
    ] {
        let options = [("catalog-type", "hadoop"), ("warehouse", warehouse), (key, "kms")];
        let found = crate::IcebergFactory.ineffective_options(&test_table("iceberg", &options, &[]));
        assert_eq!(found.is_empty(), has_effect, "{key} in {warehouse}");
    }
}

#[test]
fn only_a_property_that_asks_for_a_missing_protection_is_refused() {
    for (key, value, expected) in [
        ("security.classification", "internal", false),
        ("authorized-by", "bob", false),
        ("contains-secrets", "yes", false),
        ("encryption.reviewed", "2026", false),
        ("s3.ssl.enabled", "true", false),
        ("hadoop.fs.s3a.ssl.channel.mode", "openssl", false),
        ("rest.signing-region", "eu", false),
        ("s3.sse.type", "AES256", false),
        ("s3.sse.type", "custom", true),
        ("s3.remote-signing-enabled", "true", true),
        ("rest.sigv4-enabled", "true", true),
        ("client.credentials-provider", "a.B", true),
        ("encryption.key-id", "k", true),
        ("hadoop.security.authentication", "kerberos", true),
        ("hadoop.fs.s3a.bucket.b.encryption.algorithm", "SSE-KMS", true),
        ("credential", "a:b", true),
    ] {
        let options = [
            ("catalog-type", "hadoop"),
            ("warehouse", "s3://b/w"),
            (key, value),
        ];
        let found = crate::IcebergFactory.ineffective_options(&test_table("iceberg", &options, &[]));
        assert_eq!(found.iter().any(|option| option.is_refused), expected, "{key}");
    }
}
