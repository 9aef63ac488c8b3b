//! Partition commit: writes success files, around either sink. After its files of a checkpoint, each subtask reports their
//! partitions and its progress in time. The commit marks the partitions that all subtasks have passed.
//!
//! Any worker may commit, and a large checkpoint takes several calls. So pending partitions are recorded in a hidden
//! directory:
//!
//! ```text
//! .waiting-<job>-<sink>/folder_<hash>_<due>                         the name of a partition without a success file
//! .waiting-<job>-<sink>/reached_<checkpoint>_<subtask>_<time>       a report that came without those of other subtasks
//! ```
//!
//! An update changes the sink's uid, and a restore the job. So the writers' state keeps the directory's first name.

use super::commit_trigger::CommitTrigger;
use super::names::{short_job, short_uid};
use super::object::wait;
use super::rolling::{self, RollingSink};
use arrow::record_batch::RecordBatch;
use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture, future::try_join_all};
use holdfast_common::CheckpointId;
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_dataflow::connector::{
    CheckResult, CommitScope, Committable, ConnectorError, ConnectorErrorKind, EarlyWrites, PrepareJob,
    Readiness, RowKind, Sink, SinkContext, SinkProperties, SinkState, SinkWriter,
};
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, ObjectStore, ObjectStoreExt as _};
use holdfast_storage::{ObjectLocation, StoreSettings};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What a report begins with, version included. Records of files begin with a brace.
const REPORT: &[u8] = b"report 1 ";
/// What the hidden directory's name begins with.
const WAITING: &str = ".waiting-";
/// Calls to a store at a time.
const CONCURRENT_REQUESTS: usize = 32;

#[derive(Serialize, Deserialize)]
struct PartitionReport {
    /// The hidden folder.
    waiting: String,
    parallelism: u32,
    reached_ms: i64,
    /// Folders with new files, and when they are due.
    folders: BTreeMap<String, i64>,
}

/// A sink whose partitions get success files.
pub(super) struct PartitionCommitSink {
    pub(super) files: RollingSink,
    pub(super) rule: Arc<CommitTrigger>,
    /// Opened by commits only: opening creates a local directory, and planning must not.
    pub(super) url: String,
    pub(super) stores: StoreSettings,
}

impl Sink for PartitionCommitSink {
    fn properties(&self) -> SinkProperties {
        self.files.properties()
    }

    fn check(&self) -> CheckResult {
        self.files.check()
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(ReportingWriter {
            files: self.files.writer(context.clone())?,
            rule: self.rule.clone(),
            waiting: waiting_folder(&context),
            context,
            watermark_ms: i64::MIN,
        }))
    }

    fn commit(&self, checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        self.commit_in(&rolling::plain_scope(checkpoint), committables)
    }

    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> Result<(), ConnectorError> {
        let checkpoint = scope.checkpoint.unwrap_or_default();
        let (mut files, mut sink) = (Vec::new(), None);
        let (mut folders, mut reached) = (BTreeMap::new(), BTreeMap::new());
        for committable in committables {
            let Some(record) = committable.data.strip_prefix(REPORT) else {
                files.push(committable.clone());
                continue;
            };
            let report: PartitionReport = serde_json::from_slice(record).map_err(wrong_record)?;
            folders.extend(report.folders);
            // Reports of aborted checkpoints ride along.
            if committable.checkpoint == checkpoint {
                reached.insert(committable.subtask, report.reached_ms);
            }
            sink = Some((report.waiting, report.parallelism));
        }
        let published = self.files.commit_in(scope, &files);
        // An accepted loss is not committed again, so its partitions are committed now.
        let is_final = published.as_ref().err().is_none_or(|error| {
            scope.accepts_loss && matches!(error.kind, ConnectorErrorKind::TransactionLost { .. })
        });
        let Some((waiting, parallelism)) = sink.filter(|_| is_final) else {
            return published;
        };
        let location = ObjectLocation::open(&self.url, &self.stores)
            .map_err(|e| ConnectorError::io(e.to_string()).caused_by(e))?;
        let marking = PartitionCommit {
            files: &self.files,
            scope,
            location,
            waiting,
            file_name: &self.rule.file_name,
            checkpoint,
            parallelism,
        };
        marking.run(&folders, &reached).and(published)
    }

    fn hides_committed_rows(&self) -> bool {
        self.files.hides_committed_rows()
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        self.files.conclude(scope)
    }
}

fn wrong_record(error: serde_json::Error) -> ConnectorError {
    ConnectorError::conflict(format!("invalid committable of partitions: {error}")).caused_by(error)
}

/// The hidden directory that the restored state names, or else a new one.
fn waiting_folder(context: &SinkContext) -> String {
    let states = context
        .restored
        .iter()
        .flat_map(|restored| restored.states.iter());
    let mut names = states.filter_map(|state| std::str::from_utf8(state).ok());
    match names.find(|name| name.starts_with(WAITING)) {
        Some(name) => name.to_owned(),
        None => format!("{WAITING}{}-{}", short_job(context.job), short_uid(&context.uid)),
    }
}

struct ReportingWriter {
    waiting: String,
    files: Box<dyn SinkWriter>,
    rule: Arc<CommitTrigger>,
    context: SinkContext,
    watermark_ms: i64,
}

impl SinkWriter for ReportingWriter {
    fn write_early(&mut self, terms: EarlyWrites) {
        self.files.write_early(terms);
    }

    fn debloat(&mut self, target: Duration) {
        self.files.debloat(target);
    }

    fn memory_bytes(&self) -> usize {
        self.files.memory_bytes()
    }

    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        self.files.poll(now_ms)
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.files.notify_checkpoint_complete(checkpoint);
    }

    fn watermark(&mut self, watermark_ms: i64) {
        self.files.watermark(watermark_ms);
        self.watermark_ms = self.watermark_ms.max(watermark_ms);
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.files.write(rows)
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.files.write_changelog(rows, kinds)
    }

    fn state(&self) -> Option<SinkState> {
        let name = self.waiting.clone();
        Some(Box::new(move || name.into_bytes()))
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let files = self.files.prepare(checkpoint)?;
        let (rule, subtask) = (self.rule.clone(), self.context.subtask);
        let now_ms = self.context.clock.now_ms().cast_signed();
        let mut report = PartitionReport {
            waiting: self.waiting.clone(),
            parallelism: self.context.parallelism,
            reached_ms: rule.reached_ms(self.watermark_ms, now_ms),
            folders: BTreeMap::new(),
        };
        Ok(Box::new(move || {
            let mut committables = files()?;
            for committable in &committables {
                for folder in rolling::folders_of(&committable.data)? {
                    let due_ms = rule.due_ms(&folder, now_ms)?;
                    report.folders.insert(folder, due_ms);
                }
            }
            let data = [REPORT, &serde_json::to_vec(&report).map_err(wrong_record)?].concat();
            committables.push(Committable {
                checkpoint,
                subtask,
                deadline: None,
                data,
            });
            Ok(committables)
        }))
    }
}

/// One commit's work on the pending entries and success files. Each step may be repeated.
struct PartitionCommit<'a> {
    files: &'a RollingSink,
    scope: &'a CommitScope,
    location: ObjectLocation,
    waiting: String,
    file_name: &'a str,
    checkpoint: CheckpointId,
    parallelism: u32,
}

type StoreRequest = BoxFuture<'static, object_store::Result<Vec<String>>>;

impl PartitionCommit<'_> {
    fn run(
        &self,
        folders: &BTreeMap<String, i64>,
        reported: &BTreeMap<u32, i64>,
    ) -> Result<(), ConnectorError> {
        let Self {
            waiting, checkpoint, ..
        } = self;
        let entries = self.all([self.list(waiting)])?;
        let (mut recorded, mut reached, mut used) = (Vec::new(), reported.clone(), Vec::new());
        for entry in &entries {
            let path = format!("{waiting}/{entry}");
            match entry.split('_').collect::<Vec<_>>()[..] {
                ["folder", hash, due] => {
                    recorded.extend(due.parse::<i64>().map(|due_ms| (hash, due_ms, path)))
                }
                // A stalled worker's commit leaves the entries of later checkpoints alone.
                ["reached", of, subtask, time] if of.parse().is_ok_and(|of: u64| of <= checkpoint.0) => {
                    if of.parse() == Ok(checkpoint.0) {
                        reached.extend(subtask.parse::<u32>().ok().zip(time.parse::<i64>().ok()));
                    }
                    used.push(path);
                }
                _ => {}
            }
        }
        let has_all = (0..self.parallelism).all(|subtask| reached.contains_key(&subtask));
        let least_ms = reached.values().copied().min().filter(|_| has_all);
        let is_due = |due_ms: i64| least_ms.is_some_and(|least_ms| least_ms >= due_ms);

        let hashes: BTreeSet<&str> = recorded.iter().map(|(hash, ..)| *hash).collect();
        let (mut complete, mut new_entries) = (BTreeSet::new(), Vec::new());
        for (folder, due_ms) in folders {
            let hash = format!("{:032x}", xxhash_rust::xxh3::xxh3_128(folder.as_bytes()));
            if is_due(*due_ms) {
                complete.insert(folder.clone());
            } else if !hashes.contains(hash.as_str()) {
                new_entries.push(self.put(&format!("{waiting}/folder_{hash}_{due_ms}"), folder));
            }
        }
        self.all(new_entries)?;
        if !has_all {
            let entry =
                |(subtask, time)| self.put(&format!("{waiting}/reached_{checkpoint}_{subtask}_{time}"), "");
            return self.all(reported.iter().map(entry)).map(drop);
        }
        recorded.retain(|(_, due_ms, _)| is_due(*due_ms));
        // In rounds, so that a commit that runs out of time keeps what it has done.
        for round in recorded.chunks(CONCURRENT_REQUESTS) {
            let folders = self.all(round.iter().map(|(.., path)| self.get(path)))?;
            self.mark_all(&BTreeSet::from_iter(folders))?;
            self.all(round.iter().map(|(.., path)| self.delete(path)))?;
        }
        self.mark_all(&complete)?;
        self.all(used.iter().map(|path| self.delete(path))).map(drop)
    }

    /// As in Flink, a complete partition does not wait for the rolling intervals.
    fn mark_all(&self, folders: &BTreeSet<String>) -> Result<(), ConnectorError> {
        self.files.publish_partitions(self.scope, folders)?;
        self.all(folders.iter().map(|folder| self.mark(folder))).map(drop)
    }

    fn mark(&self, folder: &str) -> Result<StoreRequest, ConnectorError> {
        self.put(&format!("{folder}{}", self.file_name), "")
    }

    fn at(&self, name: &str) -> Result<(Arc<dyn ObjectStore>, ObjectPath), ConnectorError> {
        let path = self
            .location
            .join(name)
            .map_err(|e| ConnectorError::conflict(e.to_string()).caused_by(e))?;
        Ok((self.location.store.clone(), path))
    }

    fn list(&self, folder: &str) -> Result<StoreRequest, ConnectorError> {
        let (store, path) = self.at(folder)?;
        let name =
            |object: object_store::ObjectMeta| object.location.filename().unwrap_or_default().to_owned();
        Ok(async move { store.list(Some(&path)).map_ok(name).try_collect().await }.boxed())
    }

    fn put(&self, name: &str, text: &str) -> Result<StoreRequest, ConnectorError> {
        let ((store, path), text) = (self.at(name)?, text.to_owned());
        Ok(async move { store.put(&path, text.into()).await.map(|_| Vec::new()) }.boxed())
    }

    fn get(&self, name: &str) -> Result<StoreRequest, ConnectorError> {
        let (store, path) = self.at(name)?;
        let text = async move {
            let bytes = store.get(&path).await?.bytes().await?;
            Ok(vec![String::from_utf8_lossy(&bytes).into_owned()])
        };
        Ok(text.boxed())
    }

    fn delete(&self, name: &str) -> Result<StoreRequest, ConnectorError> {
        let (store, path) = self.at(name)?;
        Ok(async move { store.delete(&path).await.map(|()| Vec::new()) }.boxed())
    }

    /// Runs calls, several at a time, and returns the texts that they bring.
    fn all(
        &self,
        calls: impl IntoIterator<Item = Result<StoreRequest, ConnectorError>>,
    ) -> Result<Vec<String>, ConnectorError> {
        let (mut calls, mut texts) = (calls.into_iter(), Vec::new());
        loop {
            let round: Vec<StoreRequest> = calls
                .by_ref()
                .take(CONCURRENT_REQUESTS)
                .collect::<Result<_, _>>()?;
            if round.is_empty() {
                return Ok(texts);
            }
            let answers = wait(STORAGE_DEADLINE, try_join_all(round))?.map_err(|e| {
                ConnectorError::io(
                    self.location
                        .error(&self.location.url, "write success files in", &e)
                        .to_string(),
                )
            })?;
            texts.extend(answers.into_iter().flatten());
        }
    }
}
