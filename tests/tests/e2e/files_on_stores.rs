//! The connectors `filesystem` and `iceberg` against real servers, in this process.

use anyhow::{Result, ensure};
use arrow::array::{AsArray as _, Int64Array};
use arrow::datatypes::{DataType, Int64Type};
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::{sink_context, source_context, test_table};
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::catalog::{CatalogAction, CatalogRequest, CatalogResponse};
use holdfast_dataflow::connector::{
    CommitScope, Committable, ConnectorRegistry, SinkContext, SinkWriter, SourcePoll,
};
use holdfast_dataflow::graph::TableSpec;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use test_kit::azure::Container;
use test_kit::hdfs::HdfsDirectory;
use test_kit::s3::Bucket;
use test_kit::store::Store;

const COLUMNS: [(&str, DataType); 2] = [("id", DataType::Int64), ("part", DataType::Int64)];

#[test]
#[ignore = "needs MinIO"]
fn on_s3() -> Result<()> {
    check(&Bucket::on_minio()?)
}

#[test]
#[ignore = "needs Azurite"]
fn on_azure() -> Result<()> {
    check(&Container::new()?)
}

#[test]
#[ignore = "needs HDFS"]
fn on_hdfs() -> Result<()> {
    let directory = HdfsDirectory::new()?;
    // Neither a source nor a recovery may need the staging directories of other users.
    for staging in ["csv/_temporary", "parquet/.hive-staging"] {
        let path = format!("{}/{staging}", directory.path);
        directory.server.create_directory(&path, "hive", "700")?;
    }
    check(&directory)
}

fn check(store: &dyn Store) -> Result<()> {
    let registry = holdfast_connectors::registry_with(&Configuration::from_pairs(store.settings())?);
    let tmp = tempfile::tempdir()?;
    // Each partition of the CSV table has a file of two parts.
    check_files(store, &*registry, tmp.path(), "csv", 1_000_000)?;
    check_files(store, &*registry, tmp.path(), "parquet", 500_000)?;
    check_merged_files(store, &*registry, tmp.path())?;
    check_iceberg(store, &*registry, tmp.path())
}

fn context(tmp: &Path) -> SinkContext {
    SinkContext {
        tmp_dir: tmp.to_owned(),
        ..sink_context()
    }
}

/// An id has 17 digits.
const FIRST_ID: i64 = 10_000_000_000_000_000;

fn prepare(
    writer: &mut dyn SinkWriter,
    table: &TableSpec,
    checkpoint: u64,
    rows: Range<i64>,
) -> Result<Vec<Committable>> {
    let ids = Int64Array::from_iter_values(rows.clone().map(|row| FIRST_ID + row));
    let parts = Int64Array::from_iter_values(rows.map(|row| row % 2));
    writer.write(&RecordBatch::try_new(
        table.schema.clone(),
        vec![Arc::new(ids), Arc::new(parts)],
    )?)?;
    Ok(writer.prepare(CheckpointId(checkpoint))?()?)
}

/// The numbers of a table's rows, sorted.
fn read(registry: &dyn ConnectorRegistry, table: &TableSpec) -> Result<Vec<i64>> {
    let mut reader = registry.source(table)?.reader(source_context(), Vec::new())?;
    let mut rows = Vec::new();
    loop {
        match reader.poll(8192)? {
            SourcePoll::Batch(batch) => {
                let [ids, parts] =
                    [0, 1].map(|column| batch.rows.column(column).as_primitive::<Int64Type>().values());
                ensure!(
                    ids.iter().zip(parts.iter()).all(|(id, part)| id % 2 == *part),
                    "a row has another partition"
                );
                rows.extend(ids.iter().map(|id| id - FIRST_ID));
            }
            SourcePoll::End => break,
            _ => std::thread::yield_now(),
        }
    }
    rows.sort_unstable();
    Ok(rows)
}

/// Each partition's pieces become a file of two parts, which a fallback then cuts.
fn check_merged_files(store: &dyn Store, registry: &dyn ConnectorRegistry, tmp: &Path) -> Result<()> {
    let url = store.url("merged");
    let options = [
        ("path", url.as_str()),
        ("format", "csv"),
        ("sink.rolling-policy.rollover-interval", "1 h"),
    ];
    let mut table = test_table("filesystem", &options, &COLUMNS);
    table.partitioned_by = vec![1];
    let sink = registry.sink(&table)?;
    let mut writer = sink.writer(context(tmp))?;
    let job = sink_context().job;
    for (checkpoint, rows) in [(1, 0..4), (2, 4..1_000_000)] {
        let scope = CommitScope {
            job,
            attempt: AttemptId(1),
            checkpoint: Some(CheckpointId(checkpoint)),
            publishes_all: checkpoint == 2,
            retained: vec![CheckpointId(1)],
            ..CommitScope::default()
        };
        let committables = prepare(&mut *writer, &table, checkpoint, rows)?;
        sink.commit_in(&scope, &committables)?;
        sink.commit_in(&scope, &committables)?;
    }
    ensure!(
        read(registry, &table)?.into_iter().eq(0..1_000_000),
        "wrong rows in merged files"
    );
    sink.conclude(&CommitScope {
        is_last: true,
        ..CommitScope::of_recovery(job, AttemptId(2), Some(CheckpointId(1)))
    })?;
    let left = store.list("merged/")?;
    ensure!(left.len() == 2, "the job's end has left {left:?}");
    ensure!(
        read(registry, &table)?.into_iter().eq(0..4),
        "wrong rows in cut files"
    );
    Ok(())
}

fn check_files(
    store: &dyn Store,
    registry: &dyn ConnectorRegistry,
    tmp: &Path,
    format: &str,
    count: i64,
) -> Result<()> {
    let url = store.url(format);
    let options = [
        ("path", url.as_str()),
        ("format", format),
        ("sink.partition-commit.policy.kind", "success-file"),
    ];
    let mut table = test_table("filesystem", &options, &COLUMNS);
    table.partitioned_by = vec![1];
    let sink = registry.sink(&table)?;
    let mut writer = sink.writer(context(tmp))?;
    let first = prepare(&mut *writer, &table, 1, 0..count)?;
    let second = prepare(&mut *writer, &table, 2, count..count + 2)?;
    let third = prepare(&mut *writer, &table, 3, count + 2..count + 4)?;
    prepare(&mut *writer, &table, 4, count + 4..count + 6)?;
    sink.commit(CheckpointId(1), &first)?;
    sink.commit(CheckpointId(1), &first)?;
    sink.commit(CheckpointId(2), &second)?;
    sink.commit(CheckpointId(3), &third)?;
    ensure!(
        read(registry, &table)?.into_iter().eq(0..count + 4),
        "{format}: wrong rows after the commits"
    );
    ensure!(store.get(&format!("{format}/part=1/_SUCCESS"))?.is_empty());

    // The second abandoned file of a partition finds its success file deleted.
    sink.recover(sink_context().job, AttemptId(2), Some(CheckpointId(1)))?;
    let left = store.list(&format!("{format}/part="))?;
    ensure!(left.len() == 2, "{format}: the recovery has left {left:?}");
    ensure!(
        read(registry, &table)?.into_iter().eq(0..count),
        "{format}: wrong rows after the recovery"
    );
    Ok(())
}

fn check_iceberg(store: &dyn Store, registry: &dyn ConnectorRegistry, tmp: &Path) -> Result<()> {
    let warehouse = store.url("lake");
    let options = [("catalog-type", "hadoop"), ("warehouse", warehouse.as_str())];
    let table = test_table("iceberg", &options, &COLUMNS);
    let sink = registry.sink(&table)?;
    let mut writer = sink.writer(context(tmp))?;
    let committables = prepare(&mut *writer, &table, 1, 0..10)?;
    sink.commit(CheckpointId(1), &committables)?;
    sink.commit(CheckpointId(1), &committables)?;
    let metadata = "lake/default_database/t/metadata";
    let version = String::from_utf8(store.get(&format!("{metadata}/version-hint.text"))?)?;
    let document: serde_json::Value =
        serde_json::from_slice(&store.get(&format!("{metadata}/v{version}.metadata.json"))?)?;
    let snapshots = &document["snapshots"];
    ensure!(
        snapshots[0]["summary"]["total-records"] == "10" && snapshots[1].is_null(),
        "{snapshots}"
    );

    let ask = |action| {
        registry.catalog(&CatalogRequest {
            name: table.name.clone(),
            connector: table.connector.clone(),
            options: table.options.clone(),
            action,
        })
    };
    ask(CatalogAction::DropTable { if_exists: false })?;
    // It is refused if a directory of the table is left.
    ask(CatalogAction::DropDatabase {
        if_exists: true,
        cascade: false,
    })?;
    ensure!(ask(CatalogAction::ListDatabases)? == CatalogResponse::Names(Vec::new()));
    Ok(())
}
