//! Commits that are repeated, sliced or concurrent, on a Hadoop catalog in a directory. The end-to-end tests judge the rows.
#![allow(clippy::unwrap_used)]

mod aws;
mod expiry;
mod files;
mod interval;
mod routine;

use super::catalog::{self, LoadedTable};
use super::commit::{PreparedIcebergFiles, live_manifests};
use super::options::IcebergOptions;
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::{DataType, Field, Schema};
use arrow::record_batch::RecordBatch;
use holdfast_base::factory::ConnectorFactory as _;
use holdfast_base::testing::{sink_context, test_table};
use holdfast_common::loss::LossId;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{Committable, ConnectorErrorKind, Sink, SinkContext, SinkWriter};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::warnings::Warnings;
use iceberg::spec::{DataFile, Manifest, TableMetadata};
use serde_json::{Value, json};
use std::sync::Arc;

const JOB: JobId = JobId(7);

struct TestLake {
    dir: tempfile::TempDir,
    spec: TableSpec,
    sink: Arc<dyn Sink>,
}

fn longs(values: impl IntoIterator<Item = i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(values))
}

fn prepare(writer: &mut dyn SinkWriter, checkpoint: u64) -> Vec<Committable> {
    writer.prepare(CheckpointId(checkpoint)).unwrap()().unwrap()
}

/// Expects a writer to block with this text, and returns the context of the attempt after the acceptance.
fn accept_loss(lake: &TestLake, context: SinkContext, text: &str) -> SinkContext {
    let mut writer = lake.sink.writer(context.clone()).unwrap();
    let error = writer
        .prepare(CheckpointId(20))
        .and_then(|job| job())
        .unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Loss && error.message.contains(text),
        "{error}"
    );
    let accepted = [LossId::named_in(&error.message).unwrap()];
    SinkContext {
        warnings: Arc::new(Warnings::accepting(accepted.into())),
        ..context
    }
}

/// Gives a table the key `id`, and the partition column `part`.
fn keyed(spec: &mut TableSpec) {
    let fields = [("id", false), ("part", true)]
        .map(|(name, is_nullable)| Field::new(name, DataType::Int64, is_nullable));
    spec.schema = Arc::new(Schema::new(fields.to_vec()));
    spec.primary_key = vec![0];
    spec.partitioned_by = vec![1];
}

impl TestLake {
    fn new() -> Self {
        Self::with(&[], |_| {})
    }

    /// Unless `define` changes it, the table has the column `id BIGINT`.
    fn with(options: &[(&str, &str)], define: impl FnOnce(&mut TableSpec)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut all = vec![
            ("catalog-type", "hadoop"),
            ("warehouse", dir.path().to_str().unwrap()),
        ];
        all.extend(options.iter().copied());
        let mut spec = test_table("iceberg", &all, &[("id", DataType::Int64)]);
        define(&mut spec);
        let sink = crate::IcebergFactory.sink(&spec, &Default::default()).unwrap();
        Self { dir, spec, sink }
    }

    /// As an update of the job does.
    fn set_option(&mut self, key: &str, value: &str) {
        self.spec.options.insert(key.to_owned(), value.to_owned());
        self.sink = crate::IcebergFactory
            .sink(&self.spec, &Default::default())
            .unwrap();
    }

    fn writer(&self) -> Box<dyn SinkWriter> {
        self.sink.writer(sink_context()).unwrap()
    }

    fn rows(&self, columns: &[ArrayRef]) -> RecordBatch {
        RecordBatch::try_new(self.spec.schema.clone(), columns.to_vec()).unwrap()
    }

    /// The committable of one row.
    fn prepared(&self, job: JobId, subtask: u32, checkpoint: u64) -> Committable {
        let context = SinkContext {
            job,
            subtask,
            parallelism: 2,
            tmp_dir: self.dir.path().join("tmp"),
            ..sink_context()
        };
        let mut writer = self.sink.writer(context).unwrap();
        writer.write(&self.rows(&[longs([1])])).unwrap();
        let committable = prepare(&mut *writer, checkpoint).remove(0);
        // Without rows, only the first subtask has one.
        assert_eq!(
            prepare(&mut *writer, checkpoint + 1).len(),
            usize::from(subtask == 0)
        );
        committable
    }

    /// Writes and commits one checkpoint.
    fn append(&self, writer: &mut dyn SinkWriter, checkpoint: u64, columns: &[ArrayRef]) {
        writer.write(&self.rows(columns)).unwrap();
        self.commit(&prepare(writer, checkpoint));
    }

    fn commit(&self, committables: &[Committable]) {
        self.sink.commit(CheckpointId(9), committables).unwrap();
    }

    fn options(&self) -> IcebergOptions {
        IcebergOptions::new(&self.spec, &Default::default()).unwrap()
    }

    fn table(&self) -> LoadedTable {
        let options = self.options();
        catalog::open(&options).unwrap().load_existing().unwrap()
    }

    fn metadata(&self) -> TableMetadata {
        self.table().metadata
    }

    /// Changes the table as another engine would.
    fn edit(&self, change: impl FnOnce(&mut Value)) {
        let location = self.table().metadata_location.unwrap();
        let mut document: Value = serde_json::from_slice(&std::fs::read(&location).unwrap()).unwrap();
        change(&mut document);
        std::fs::write(location, document.to_string()).unwrap();
    }

    /// Those of the current snapshot, each with the id of its partition spec.
    fn files(&self) -> Vec<(i32, DataFile)> {
        let table = self.table();
        let mut files = Vec::new();
        for manifest in live_manifests(&table, table.metadata.current_snapshot().unwrap()).unwrap() {
            let parsed = Manifest::parse_avro(&std::fs::read(&manifest.manifest_path).unwrap()).unwrap();
            let entries = parsed.entries().iter().filter(|entry| entry.is_alive());
            files.extend(entries.map(|entry| (manifest.partition_spec_id, entry.data_file.clone())));
        }
        files
    }

    /// The names in the table's directory `metadata` that contain this text.
    fn metadata_files(&self, part: &str) -> Vec<String> {
        let entries = std::fs::read_dir(format!("{}/metadata", self.options().location())).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.contains(part)).collect()
    }

    /// A number of the current snapshot's summary.
    fn count(&self, key: &str) -> u64 {
        let metadata = self.metadata();
        let summary = &metadata
            .current_snapshot()
            .unwrap()
            .summary()
            .additional_properties;
        summary.get(key).map_or(0, |text| text.parse().unwrap())
    }

    fn snapshots_and_rows(&self) -> (usize, u64) {
        let snapshots = self.metadata().snapshots().len();
        (snapshots, self.count("total-records"))
    }
}

#[test]
fn a_commit_in_slices_and_its_repetition_add_each_file_once() {
    let lake = TestLake::new();
    let all =
        [(0, 1), (0, 2), (1, 1), (1, 2)].map(|(subtask, checkpoint)| lake.prepared(JOB, subtask, checkpoint));
    lake.commit(&all[..2]);
    assert_eq!(lake.snapshots_and_rows(), (2, 2));
    for _ in 0..2 {
        lake.commit(&all);
        assert_eq!(lake.snapshots_and_rows(), (4, 4));
    }
}

#[test]
fn zombies_and_other_jobs_commit_at_the_same_time() {
    let lake = TestLake::new();
    let jobs = [1, 2, 3].map(|job| [0, 1].map(|subtask| lake.prepared(JobId(job), subtask, 1)));
    std::thread::scope(|scope| {
        for committables in jobs.iter().chain(&jobs) {
            scope.spawn(|| lake.commit(committables));
        }
    });
    assert_eq!(lake.snapshots_and_rows(), (3, 6));
}

#[test]
fn a_job_neither_goes_back_past_its_commits_nor_commits_into_a_new_table() {
    let lake = TestLake::new();
    let committed = [lake.prepared(JOB, 0, 5)];
    lake.commit(&committed);
    let recover = |job, checkpoint| {
        lake.sink
            .recover(job, AttemptId(2), Some(CheckpointId(checkpoint)))
    };
    assert_eq!((recover(JOB, 5), recover(JobId(8), 1)), (Ok(()), Ok(())));
    assert!(
        matches!(recover(JOB, 4), Err(e) if e.kind == ConnectorErrorKind::Conflict && e.message.contains("checkpoint 5"))
    );

    std::fs::remove_dir_all(lake.metadata().location()).unwrap();
    lake.prepared(JobId(8), 0, 1);
    let refusal = lake.sink.commit(CheckpointId(5), &committed);
    assert!(
        matches!(refusal, Err(e) if e.kind == ConnectorErrorKind::Conflict && e.message.contains("dropped and created again"))
    );
}

#[test]
fn a_slow_commit_does_not_take_the_place_of_a_deleted_version() {
    let lake = TestLake::new();
    let all = [1, 2, 3, 4].map(|checkpoint| lake.prepared(JOB, 0, checkpoint));
    let options = IcebergOptions::new(&lake.spec, &Default::default()).unwrap();
    let catalog = catalog::open(&options).unwrap();
    let properties = [
        ("write.metadata.delete-after-commit.enabled", "true"),
        ("write.metadata.previous-versions-max", "1"),
    ];
    let updates = properties
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
    let updates = [iceberg::TableUpdate::SetProperties { updates }];
    assert!(
        catalog
            .commit(&catalog.load_existing().unwrap(), &updates)
            .unwrap()
    );
    let outdated = catalog.load_existing().unwrap();
    lake.commit(&all);
    assert!(!catalog.commit(&outdated, &updates).unwrap());
    assert_eq!(lake.snapshots_and_rows(), (4, 4));
}

#[test]
fn a_commit_keeps_a_dropped_partition_column_and_unknown_fields() {
    let lake = TestLake::new();
    lake.prepared(JOB, 0, 1);
    let directory = lake.metadata().location().to_owned();
    let path = |version: u32| format!("{directory}/metadata/v{version}.metadata.json");
    let read = |version| -> Value { serde_json::from_slice(&std::fs::read(path(version)).unwrap()).unwrap() };
    let mut before = read(1);
    before["partition-specs"][0]["fields"] =
        json!([{"name": "gone", "transform": "void", "source-id": 2, "field-id": 1000}]);
    before["unknown"] = json!(true);
    std::fs::write(path(1), before.to_string()).unwrap();
    lake.commit(&[lake.prepared(JOB, 0, 2)]);
    assert_eq!(lake.snapshots_and_rows(), (1, 1));
    for key in ["partition-specs", "unknown"] {
        assert_eq!(read(2)[key], before[key]);
    }
}

#[test]
fn the_stored_form_of_a_committable_stays_readable() {
    let stored = r#"{"v":1,"job":"00000000000000000000000000000007","sink":"s","subtask":1,"checkpoint":2,"table_uuid":"u","#
        .to_owned()
        + r#""groups":[{"schema_id":0,"spec_id":0,"files":""}]}"#;
    let prepared = PreparedIcebergFiles::read(stored.as_bytes()).unwrap();
    assert_eq!(serde_json::to_string(&prepared).unwrap(), stored);
    assert!(PreparedIcebergFiles::read(stored.replace(r#""v":1"#, r#""v":4"#).as_bytes()).is_err());
}

#[test]
fn a_check_creates_no_table_and_finds_an_unknown_column() {
    let mut lake = TestLake::new();
    assert!(lake.sink.check().unwrap()[0].message.contains("would create it"));
    assert_eq!(std::fs::read_dir(lake.dir.path()).unwrap().count(), 0);
    lake.commit(&[lake.prepared(JOB, 0, 1)]);
    assert_eq!(lake.sink.check().unwrap(), []);
    lake.spec.schema = Arc::new(Schema::new(vec![Field::new("misspelt", DataType::Int64, true)]));
    lake.set_option("catalog-type", "hadoop");
    assert!(lake.sink.check().unwrap_err().message.contains("misspelt"));
}
