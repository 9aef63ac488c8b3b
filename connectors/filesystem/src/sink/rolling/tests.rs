//! Staged files against a model of the job: which rows are committed, and which of them must be visible.
#![allow(clippy::unwrap_used)]

use super::ledger::Piece;
use super::staging::{Append, TableFiles};
use super::*;
use crate::sink::partition_commit::PartitionCommitSink;
use crate::sink::tests::{COLUMNS, JOB, prepare};
use crate::source::FileSource;
use arrow::array::{AsArray as _, Int64Array, StringArray};
use arrow::datatypes::Int64Type;
use arrow::record_batch::RecordBatch;
use futures::TryStreamExt as _;
use holdfast_base::testing::{TestClock, clock, sink_context, source_context, test_table};
use holdfast_common::AttemptId;
use holdfast_common::location::StoreKind;
use holdfast_dataflow::connector::{ConnectorErrorKind, Source as _, SourcePoll};
use holdfast_dataflow::graph::TableSpec;
use holdfast_formats::InputFile;
use holdfast_storage::{ObjectLocation, StoreSettings};
use proptest::prelude::*;
use std::sync::atomic::{AtomicI64, Ordering};

const ROLLOVER: (&str, &str) = ("sink.rolling-policy.rollover-interval", "10 s");
const COMPACTION: (&str, &str) = ("auto-compaction", "true");
const FORMATS: &[&str] = &[
    "csv",
    "avro",
    #[cfg(feature = "parquet")]
    "parquet",
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Store {
    Local,
    Objects,
    Renames,
}

/// Fails like a killed worker: each write from the one that uses up `writes_left` on, which still takes effect.
struct DyingFiles {
    files: Arc<dyn TableFiles>,
    writes_left: Arc<AtomicI64>,
}

impl DyingFiles {
    fn write<T>(&self, write: impl FnOnce() -> Result<T, ConnectorError>) -> Result<T, ConnectorError> {
        let left = self.writes_left.fetch_sub(1, Ordering::SeqCst);
        let written = (left >= 0).then(write).filter(|_| left > 0);
        written.unwrap_or_else(|| Err(ConnectorError::io("killed".to_owned())))
    }
}

impl TableFiles for DyingFiles {
    fn url(&self) -> String {
        self.files.url()
    }
    fn list(&self, folder: &str) -> Result<Vec<String>, ConnectorError> {
        self.files.list(folder)
    }
    fn has(&self, name: &str) -> Result<bool, ConnectorError> {
        self.files.has(name)
    }
    fn read(&self, name: &str) -> Result<Vec<u8>, ConnectorError> {
        self.files.read(name)
    }
    fn open(&self, pieces: &[Piece]) -> Result<Vec<InputFile>, ConnectorError> {
        self.files.open(pieces)
    }
    fn create(
        &self,
        name: &str,
        temp: &str,
        fill: &dyn Fn(Append<'_>) -> Result<(), ConnectorError>,
    ) -> Result<bool, ConnectorError> {
        self.write(|| self.files.create(name, temp, fill))
    }
    fn create_exclusively(&self, name: &str, temp: &str, content: &[u8]) -> Result<bool, ConnectorError> {
        self.write(|| self.files.create_exclusively(name, temp, content))
    }
    fn rename(&self, from: &str, to: &str) -> Result<bool, ConnectorError> {
        self.write(|| self.files.rename(from, to))
    }
    fn delete(&self, names: &[String]) -> Result<(), ConnectorError> {
        names
            .chunks(1)
            .try_for_each(|name| self.write(|| self.files.delete(name)))
    }
    fn touch(&self, name: &str) -> Result<(), ConnectorError> {
        self.write(|| self.files.touch(name))
    }
    fn delete_folder(&self, folder: &str) -> Result<(), ConnectorError> {
        self.write(|| self.files.delete_folder(folder))
    }
}

/// Plays the leader and the tasks of a job whose rows are numbered from 0, in two partitions.
struct Job {
    dir: tempfile::TempDir,
    store: Store,
    table: TableSpec,
    sink: Box<dyn Sink>,
    writes_left: Arc<AtomicI64>,
    clock: Arc<TestClock>,
    attempt: u64,
    writers: Vec<Box<dyn SinkWriter>>,
    last_checkpoint: u64,
    written: i64,
    carried: Vec<Committable>,
    /// The three newest, each with the number of its rows.
    retained: Vec<(CheckpointId, i64)>,
    commits: Vec<(CommitScope, Vec<Committable>)>,
}

impl Job {
    fn new(store: Store, options: &[(&str, &str)], parallelism: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = match store {
            Store::Local => format!("file://{}/out", dir.path().display()),
            _ => format!("memory://{}/out", dir.path().file_name().unwrap().display()),
        };
        let options = [&[("path", path.as_str()), ("format", "csv")], options].concat();
        let mut table = test_table("filesystem", &options, &COLUMNS);
        table.partitioned_by = vec![1];
        let writes_left = Arc::new(AtomicI64::new(i64::MAX));
        let mut job = Self {
            sink: Self::sink(store, &table, &writes_left),
            dir,
            store,
            table,
            writes_left,
            clock: clock(),
            attempt: 0,
            writers: Vec::new(),
            last_checkpoint: 0,
            written: 0,
            carried: Vec::new(),
            retained: Vec::new(),
            commits: Vec::new(),
        };
        job.restart(0, parallelism, None);
        job
    }

    fn sink(store: Store, table: &TableSpec, writes_left: &Arc<AtomicI64>) -> Box<dyn Sink> {
        let (_, output) = SinkOptions::new(table).unwrap();
        let url = table.options["path"].clone();
        let mut location = ObjectLocation::open(&url, &StoreSettings::default()).unwrap();
        if store == Store::Renames {
            location.kind = StoreKind::Hdfs;
            location.multipart = None;
            location.pages = None;
        }
        let mut sink = match url.strip_prefix("file://") {
            Some(path) => RollingSink::on_directory(LocalSink::new(path.into(), output.clone())),
            None => RollingSink::on_store(ObjectSink::new(Ok(location), url.clone(), output.clone())),
        };
        sink.files = Ok(Arc::new(DyingFiles {
            files: sink.files.clone().unwrap(),
            writes_left: writes_left.clone(),
        }));
        match output.success.clone() {
            None => Box::new(sink),
            Some(rule) => Box::new(PartitionCommitSink {
                files: sink,
                rule,
                url,
                stores: StoreSettings::default(),
            }),
        }
    }

    fn scope(&self) -> CommitScope {
        CommitScope {
            job: JOB,
            attempt: AttemptId(self.attempt),
            checkpoint: self.retained.last().map(|(id, _)| *id),
            is_newest: true,
            retained: self.retained.iter().map(|(id, _)| *id).collect(),
            ..CommitScope::default()
        }
    }

    fn committed(&self) -> i64 {
        self.retained.last().map_or(0, |(_, rows)| *rows)
    }

    /// Runs a call to its end, after a try that dies at one of its writes.
    fn surviving(&self, dies_at: Option<i64>, call: impl Fn() -> Result<(), ConnectorError>) {
        if let Some(writes) = dies_at {
            self.writes_left.store(writes, Ordering::SeqCst);
            let died = call().err();
            assert!(
                died.iter().all(|error| error.kind == ConnectorErrorKind::Io),
                "{died:?}"
            );
            self.writes_left.store(i64::MAX, Ordering::SeqCst);
            let visible = self.visible();
            assert!(visible.is_sorted_by(|a, b| a < b), "a row is visible twice");
        }
        call().unwrap();
    }

    fn write(&mut self, count: i64) {
        for writer in &mut self.writers {
            let ids = self.written..self.written + count;
            self.written += count;
            let folders = StringArray::from_iter_values(ids.clone().map(|id| (id % 2).to_string()));
            let ids = Int64Array::from_iter_values(ids);
            let rows =
                RecordBatch::try_new(self.table.schema.clone(), vec![Arc::new(ids), Arc::new(folders)]);
            writer.write(&rows.unwrap()).unwrap();
        }
    }

    /// A second passes, and a checkpoint is prepared.
    fn barrier(&mut self) {
        self.clock.0.fetch_add(1000, Ordering::SeqCst);
        self.last_checkpoint += 1;
        for writer in &mut self.writers {
            self.carried.extend(prepare(&mut **writer, self.last_checkpoint));
        }
    }

    fn checkpoint_in(&mut self, slice: usize, dies_at: Option<i64>, publishes_all: bool) {
        self.barrier();
        let checkpoint = CheckpointId(self.last_checkpoint);
        self.retained.push((checkpoint, self.written));
        self.retained.drain(..self.retained.len().saturating_sub(3));
        let scope = CommitScope {
            publishes_all,
            ..self.scope()
        };
        let mut committables = std::mem::take(&mut self.carried);
        committables.sort_by_key(|committable| committable.subtask);
        for slice in committables.chunks(slice) {
            self.surviving(dies_at, || self.sink.commit_in(&scope, slice));
        }
        self.commits.push((scope, committables));
        for writer in &mut self.writers {
            writer.notify_checkpoint_complete(checkpoint);
        }
    }

    fn checkpoint(&mut self) {
        self.checkpoint_in(256, None, false);
    }

    /// From the newest checkpoint after `damaged` of them.
    fn restart(&mut self, damaged: usize, parallelism: u32, dies_at: Option<i64>) {
        self.writers.clear();
        self.carried.clear();
        self.retained
            .truncate(self.retained.len().saturating_sub(damaged).max(1));
        self.attempt += 2;
        self.written = self.committed();
        let scope = CommitScope {
            recovers: true,
            is_newest: damaged == 0,
            ..self.scope()
        };
        self.surviving(dies_at, || self.sink.conclude(&scope));
        for subtask in 0..parallelism {
            let context = SinkContext {
                job: JOB,
                attempt: scope.attempt,
                subtask,
                parallelism,
                clock: self.clock.clone(),
                tmp_dir: self.dir.path().join("tmp"),
                ..sink_context()
            };
            self.writers.push(self.sink.writer(context).unwrap());
        }
    }

    fn cancel(&mut self, dies_at: Option<i64>) {
        self.writers.clear();
        let scope = CommitScope {
            attempt: AttemptId(self.attempt + 1),
            recovers: true,
            is_last: true,
            publishes_all: true,
            ..self.scope()
        };
        self.surviving(dies_at, || self.sink.conclude(&scope));
    }

    /// The names of all files that have a text in them.
    fn names(&self, text: &str) -> Vec<String> {
        let location = ObjectLocation::open(&self.table.options["path"], &StoreSettings::default()).unwrap();
        let objects: Vec<_> =
            futures::executor::block_on(location.store.list(Some(&location.prefix)).try_collect()).unwrap();
        let names = objects.iter().map(|object| location.strip(&object.location));
        names.filter(|name| name.contains(text)).collect()
    }

    /// The ids that the source reads, sorted.
    fn visible(&self) -> Vec<i64> {
        if self.names("/part-").is_empty() {
            return Vec::new();
        }
        let source = FileSource::new(&self.table, &StoreSettings::default()).unwrap();
        let mut reader = source.reader(source_context(), Vec::new()).unwrap();
        let mut ids = Vec::new();
        loop {
            match reader.poll(1000).unwrap() {
                SourcePoll::Batch(batch) => {
                    let folders = batch.rows.column(1).as_string::<i32>();
                    let read = batch.rows.column(0).as_primitive::<Int64Type>().values();
                    assert!(
                        read.iter()
                            .zip(folders)
                            .all(|(id, folder)| folder == Some((id % 2).to_string().as_str()))
                    );
                    ids.extend(read.iter().copied());
                }
                SourcePoll::End => break,
                _ => std::thread::yield_now(),
            }
        }
        ids.sort_unstable();
        ids
    }

    fn assert_all_visible(&self) {
        assert_eq!(self.visible(), Vec::from_iter(0..self.committed()));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write(i64),
    Abort,
    Checkpoint { slice: usize, is_savepoint: bool },
    Restart { damaged: usize, parallelism: u32 },
    StaleCommit(prop::sample::Index),
}

fn steps() -> impl Strategy<Value = Vec<(Step, Option<i64>)>> {
    let checkpoint = (1..6_usize, prop::bool::weighted(0.1));
    let step = prop_oneof![
        8 => (1..9_i64).prop_map(Step::Write),
        1 => Just(Step::Abort),
        8 => checkpoint.prop_map(|(slice, is_savepoint)| Step::Checkpoint { slice, is_savepoint }),
        2 => (0..3_usize, 1..4_u32).prop_map(|(damaged, parallelism)| Step::Restart { damaged, parallelism }),
        1 => any::<prop::sample::Index>().prop_map(Step::StaleCommit),
    ];
    prop::collection::vec((step, prop::option::weighted(0.3, 0..12_i64)), 10..40)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn each_committed_row_becomes_visible_once(
        store in prop::sample::select(vec![Store::Local, Store::Objects, Store::Renames]),
        format in prop::sample::select(FORMATS),
        rollover in prop::option::weighted(0.8, prop::sample::select(vec!["2 s", "1 h"])),
        compacts in any::<bool>(),
        file_size in prop::sample::select(vec!["40 b", "2 kb", "1 mb"]),
        steps in steps(),
    ) {
        let mut options = vec![("format", format), ("sink.rolling-policy.file-size", file_size)];
        options.extend(rollover.map(|interval| (ROLLOVER.0, interval)));
        options.extend((compacts || rollover.is_none()).then_some(COMPACTION));
        options.extend((format == "csv").then_some(("csv.skip-header", "true")));
        let mut job = Job::new(store, &options, 2);
        for (step, dies_at) in steps {
            match step {
                Step::Write(count) => job.write(count),
                Step::Abort => job.barrier(),
                Step::Checkpoint { slice, is_savepoint } => {
                    job.checkpoint_in(slice, dies_at, is_savepoint);
                    if is_savepoint || rollover.is_none() {
                        job.assert_all_visible();
                    }
                }
                Step::Restart { damaged, parallelism } => {
                    job.restart(damaged, parallelism, dies_at);
                    job.assert_all_visible();
                }
                Step::StaleCommit(index) if !job.commits.is_empty() => {
                    let (scope, committables) = index.get(&job.commits);
                    // That of an undone checkpoint may fail.
                    let _ = job.sink.commit_in(scope, committables);
                }
                Step::StaleCommit(_) => {}
            }
        }
        job.cancel(Some(3));
        job.assert_all_visible();
        prop_assert_eq!(job.names(""), job.names("/part-"));
    }
}

#[test]
fn files_roll_by_their_age_and_their_inactivity() {
    let inactivity = ("sink.rolling-policy.inactivity-interval", "3 s");
    let check = ("sink.rolling-policy.check-interval", "20 s");
    // The checkpoints after which the number of files grows. Rows come before the first 25.
    for (options, expected) in [
        (&[ROLLOVER][..], &[11, 22, 33][..]),
        (&[inactivity], &[28]),
        (&[ROLLOVER, inactivity], &[11, 22, 28]),
        (&[ROLLOVER, check], &[20, 40]),
    ] {
        let mut job = Job::new(Store::Objects, options, 1);
        let mut rolled = Vec::new();
        for checkpoint in 1..=45 {
            let before = job.names("/part-").len();
            job.write(if checkpoint <= 25 { 2 } else { 0 });
            job.checkpoint();
            rolled.extend((job.names("/part-").len() > before).then_some(checkpoint));
        }
        assert_eq!(rolled, expected, "{options:?}");
        job.assert_all_visible();
        assert!(job.commits[44].1.is_empty(), "an idle sink commits nothing");
    }
}

#[test]
fn a_merged_file_has_one_header_and_keeps_its_size() {
    let options = [
        ROLLOVER,
        COMPACTION,
        ("compaction.file-size", "12 b"),
        ("csv.skip-header", "true"),
    ];
    let mut job = Job::new(Store::Objects, &options, 2);
    for _ in 0..5 {
        job.write(1);
        job.checkpoint();
    }
    job.cancel(None);
    let contents = Vec::from_iter(crate::sink::tests::objects(&job.table.options["path"]).into_values());
    assert_eq!(
        contents,
        ["id\n0\n2\n4\n6\n", "id\n8\n", "id\n1\n3\n5\n7\n", "id\n9\n"]
    );
}

#[test]
fn a_long_open_file_has_few_pieces_and_a_fallback_cuts_it() {
    for format in FORMATS {
        let mut job = Job::new(
            Store::Objects,
            &[("format", format), (ROLLOVER.0, "1 h"), COMPACTION],
            3,
        );
        for _ in 0..44 {
            job.write(2);
            job.checkpoint();
            assert!(job.names(".staged-").len() <= 2 * (32 + 4));
        }
        job.write(2);
        job.checkpoint_in(256, None, true);
        assert_eq!(job.names("/part-").len(), 2);
        job.restart(2, 1, None);
        assert_eq!(job.visible(), Vec::from_iter(0..43 * 6));
        assert_eq!(job.names("/part-").len(), 2);
    }
}

#[test]
fn a_partition_is_published_before_its_success_file() {
    let policy = ("sink.partition-commit.policy.kind", "success-file");
    let delay = ("sink.partition-commit.delay", "3 s");
    let mut job = Job::new(Store::Local, &[(ROLLOVER.0, "1 h"), policy, delay], 2);
    for _ in 0..4 {
        assert_eq!((job.names("/part-").len(), job.names("_SUCCESS").len()), (0, 0));
        job.write(2);
        job.checkpoint();
    }
    assert_eq!((job.names("/part-").len(), job.names("_SUCCESS").len()), (4, 2));
    job.assert_all_visible();
    job.restart(1, 2, None);
    job.assert_all_visible();
    assert_eq!(job.names("_SUCCESS").len(), 0);
}

#[test]
fn another_script_or_job_publishes_what_is_staged() {
    for format in FORMATS {
        for is_new_job in [false, true] {
            let mut job = Job::new(Store::Local, &[("format", format), ROLLOVER], 1);
            for _ in 0..3 {
                job.write(4);
                job.checkpoint();
            }
            let mut edited = job.table.clone();
            edited.options.remove(ROLLOVER.0);
            edited.options.insert("format".to_owned(), "json".to_owned());
            let scope = CommitScope {
                job: if is_new_job { JobId(5) } else { JOB },
                attempt: AttemptId(9),
                recovers: true,
                ancestors: Vec::from_iter(is_new_job.then_some(JOB)),
                ..job.scope()
            };
            assert!(job.visible().is_empty());
            Job::sink(job.store, &edited, &job.writes_left)
                .conclude(&scope)
                .unwrap();
            job.assert_all_visible();
            assert_eq!(job.names("/part-").len(), 2);
        }
    }
}

#[test]
fn the_last_commit_may_be_repeated_and_a_deleted_ledger_is_a_loss() {
    for is_last in [true, false] {
        let mut job = Job::new(Store::Local, &[ROLLOVER], 1);
        job.write(2);
        job.checkpoint();
        job.write(2);
        job.barrier();
        job.retained.push((CheckpointId(2), 4));
        let scope = CommitScope {
            is_last,
            publishes_all: is_last,
            ..job.scope()
        };
        if is_last {
            for _ in 0..2 {
                job.sink.commit_in(&scope, &job.carried).unwrap();
                job.sink.conclude(&scope).unwrap();
            }
            job.assert_all_visible();
            assert_eq!(std::fs::read_dir(job.dir.path().join("out")).unwrap().count(), 2);
        } else {
            std::fs::remove_dir_all(job.dir.path().join("out/.staged-abcdef0123456789/ledger")).unwrap();
            let error = job.sink.commit_in(&scope, &job.carried).unwrap_err();
            assert!(
                error.kind == ConnectorErrorKind::Conflict && error.message.contains("rows are lost"),
                "{error}"
            );
        }
    }
}

/// The worker dies at each of a commit's writes in turn. A name that appears again has the same rows.
#[test]
fn a_loader_may_take_a_merged_file_before_its_commit_is_repeated() {
    use holdfast_storage::object_store::ObjectStoreExt as _;
    for store in [Store::Local, Store::Objects, Store::Renames] {
        for (parallelism, dies_at) in
            (1..=2).flat_map(|parallelism| (0..16).map(move |write| (parallelism, write)))
        {
            let mut job = Job::new(store, &[COMPACTION], parallelism);
            job.write(2);
            job.barrier();
            job.retained.push((CheckpointId(1), job.written));
            job.writes_left.store(dies_at, Ordering::SeqCst);
            let _ = job.sink.commit_in(&job.scope(), &job.carried);
            job.writes_left.store(i64::MAX, Ordering::SeqCst);
            let mut rows = BTreeSet::from_iter(job.visible());
            let mut names = BTreeSet::from_iter(job.names("/part-"));
            let location =
                ObjectLocation::open(&job.table.options["path"], &StoreSettings::default()).unwrap();
            for name in &names {
                futures::executor::block_on(location.store.delete(&location.join(name).unwrap())).unwrap();
            }
            let repeated = job.sink.commit_in(&job.scope(), &job.carried);
            assert_eq!(
                repeated,
                Ok(()),
                "{store:?}, {parallelism} subtasks, write {dies_at}"
            );
            rows.extend(job.visible());
            names.extend(job.names("/part-"));
            assert_eq!((rows, names.len()), (BTreeSet::from_iter(0..job.written), 2));
        }
    }
}

#[test]
fn a_piece_that_is_deleted_before_its_merge_is_a_loss() {
    for parallelism in 1..=2 {
        let mut job = Job::new(Store::Local, &[ROLLOVER, COMPACTION], parallelism);
        job.write(2);
        job.checkpoint();
        std::fs::remove_file(job.dir.path().join("out").join(&job.names("-0-0")[0])).unwrap();
        let scope = CommitScope {
            attempt: AttemptId(9),
            recovers: true,
            ..job.scope()
        };
        for _ in 0..2 {
            let error = job.sink.conclude(&scope).unwrap_err();
            assert!(error.message.contains("rows are lost"), "{error}");
        }
    }
}

#[test]
fn only_a_fallback_looks_into_partitions() {
    for store in [Store::Local, Store::Objects, Store::Renames] {
        let mut job = Job::new(store, &[], 1);
        for _ in 0..2 {
            job.write(2);
            job.checkpoint();
        }
        job.write(2);
        job.barrier();
        job.restart(0, 1, None);
        let files = 4 + job.names(".renamed-").len();
        assert_eq!(job.names("").len(), files, "the prepared files are gone");
        // A recovery that trusts the leader cannot know of the second checkpoint's files.
        job.retained.pop();
        job.restart(0, 1, None);
        assert_eq!(job.names("").len(), files);
        job.restart(1, 1, None);
        job.assert_all_visible();
    }
}

/// Releases before 0.5.0 ignored the options, and so stored what a table without them stores.
#[test]
fn a_job_whose_checkpoint_has_no_staged_rows_begins_to_roll_files_at_its_restart() {
    for store in [Store::Local, Store::Objects, Store::Renames] {
        let mut job = Job::new(store, &[], 2);
        job.write(2);
        job.barrier();
        job.retained.push((CheckpointId(1), job.written));
        let prepared = std::mem::take(&mut job.carried);
        job.write(1);
        job.barrier();

        let options = [ROLLOVER, COMPACTION].map(|(key, value)| (key.to_owned(), value.to_owned()));
        job.table.options.extend(options);
        job.sink = Job::sink(store, &job.table, &job.writes_left);
        job.sink.commit_in(&job.scope(), &prepared).unwrap();
        job.restart(0, 3, None);
        job.write(2);
        job.checkpoint();
        assert_eq!(job.visible(), [0, 1, 2, 3]);
        job.cancel(None);
        assert_eq!(job.visible(), Vec::from_iter(0..10));
    }
}
