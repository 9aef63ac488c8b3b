//! Tests of the file sinks, and their harness.
#![allow(clippy::unwrap_used)]

mod basic;
mod commit;
mod early;
mod renames;
mod responses;

use arrow::array::{Int64Array, StringArray};
use arrow::datatypes::DataType;
use arrow::record_batch::RecordBatch;
use holdfast_base::testing::test_table;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{CommitScope, Committable, EarlyWrites, Sink, SinkContext, SinkWriter};
use holdfast_dataflow::write_budget::WriteBudget;
use holdfast_storage::{ObjectLocation, StoreSettings};
use std::collections::BTreeMap;
use std::sync::Arc;
use tempfile::TempDir;

pub(crate) const JOB: JobId = JobId(0xabcd_ef01_2345_6789 << 64);
pub(crate) const COLUMNS: [(&str, DataType); 2] = [("id", DataType::Int64), ("s", DataType::Utf8)];

pub(crate) struct SinkHarness {
    dir: TempDir,
    pub(crate) path: String,
    pub(crate) sink: Arc<dyn Sink>,
}

impl SinkHarness {
    pub(crate) fn new(path: Option<&str>, options: &[(&str, &str)]) -> Self {
        Self::of(path, options, &COLUMNS, &[])
    }

    pub(crate) fn of(
        path: Option<&str>,
        options: &[(&str, &str)],
        columns: &[(&str, DataType)],
        partitioned_by: &[usize],
    ) -> Self {
        let dir = TempDir::new().unwrap();
        let name = dir.path().file_name().unwrap().to_str().unwrap();
        let path = path.map_or_else(
            || dir.path().join("out").to_str().unwrap().to_owned(),
            |scheme| format!("{scheme}{name}/out"),
        );
        let mut all = vec![("path", path.as_str()), ("format", "csv")];
        all.extend_from_slice(options);
        let mut table = test_table("filesystem", &all, columns);
        table.partitioned_by = partitioned_by.to_vec();
        let sink = super::create(&table, &Default::default()).unwrap();
        Self { dir, path, sink }
    }

    pub(crate) fn writer(&self, attempt: u64, subtask: u32) -> Box<dyn SinkWriter> {
        let context = SinkContext {
            job: JOB,
            attempt: AttemptId(attempt),
            subtask,
            parallelism: 2,
            tmp_dir: self.dir.path().join("tmp"),
            ..holdfast_base::testing::sink_context()
        };
        self.sink.writer(context).unwrap()
    }

    pub(crate) fn recover(&self, attempt: u64, restored: Option<u64>) {
        self.sink
            .recover(JOB, AttemptId(attempt), restored.map(CheckpointId))
            .unwrap();
    }

    /// Visible names with their content.
    pub(crate) fn visible(&self) -> BTreeMap<String, String> {
        let mut all = match self.path.starts_with("memory://") {
            true => objects(&self.path),
            false => self.all(),
        };
        all.retain(|name, _| !name.starts_with('.'));
        all
    }

    fn all(&self) -> BTreeMap<String, String> {
        let Ok(entries) = std::fs::read_dir(&self.path) else {
            return BTreeMap::new();
        };
        entries
            .map(|e| e.unwrap())
            .map(|e| {
                (
                    e.file_name().into_string().unwrap(),
                    std::fs::read_to_string(e.path()).unwrap(),
                )
            })
            .collect()
    }

    fn content(&self) -> String {
        self.visible().into_values().collect()
    }
}

pub(crate) fn objects(url: &str) -> BTreeMap<String, String> {
    use futures::TryStreamExt as _;
    use holdfast_storage::object_store::{ObjectStore as _, ObjectStoreExt as _};
    let location = ObjectLocation::open(url, &StoreSettings::default()).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let mut all = BTreeMap::new();
        for object in location
            .store
            .list(Some(&location.prefix))
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
        {
            let body = location
                .store
                .get(&object.location)
                .await
                .unwrap()
                .bytes()
                .await
                .unwrap();
            all.insert(
                location.strip(&object.location),
                String::from_utf8(body.to_vec()).unwrap(),
            );
        }
        all
    })
}

pub(crate) fn rows(ids: std::ops::Range<i64>) -> RecordBatch {
    let table = test_table("x", &[], &COLUMNS);
    let texts: StringArray = ids
        .clone()
        .map(|i| (i % 2 == 0).then(|| format!("a,{i}")))
        .collect();
    RecordBatch::try_new(
        table.schema,
        vec![Arc::new(Int64Array::from_iter_values(ids)), Arc::new(texts)],
    )
    .unwrap()
}

pub(crate) fn prepare(writer: &mut dyn SinkWriter, checkpoint: u64) -> Vec<Committable> {
    writer.prepare(CheckpointId(checkpoint)).unwrap()().unwrap()
}

fn scope(checkpoint: u64) -> CommitScope {
    CommitScope {
        job: JOB,
        checkpoint: Some(CheckpointId(checkpoint)),
        ..CommitScope::default()
    }
}

/// The committables as release 0.5.0 wrote them.
pub(crate) fn without_copies(mut committables: Vec<Committable>) -> Vec<Committable> {
    for committable in &mut committables {
        if let Ok(serde_json::Value::Object(mut record)) = serde_json::from_slice(&committable.data) {
            record.remove("copy");
            committable.data = serde_json::to_vec(&record).unwrap();
        }
    }
    committables
}

/// For a job with an interval of a second, whose budget starts at 256 KiB.
pub(crate) fn early_writes(next_checkpoint: u64) -> EarlyWrites {
    EarlyWrites {
        budget: WriteBudget::new(Some(std::time::Duration::from_secs(1))),
        next_checkpoint: Some(CheckpointId(next_checkpoint)),
    }
}

fn both(test: impl Fn(SinkHarness)) {
    test(SinkHarness::new(None, &[]));
    test(SinkHarness::new(Some("memory://"), &[]));
}
