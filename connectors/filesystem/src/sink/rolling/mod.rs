//! Files that span checkpoints or subtasks: the rolling intervals and `auto-compaction`, around either sink. ADR 0082 has the
//! reasons.
//!
//! Writers still close their files at each barrier. A small one becomes a *piece* in the job's hidden staging directory. The
//! commit adds the pieces to the open files in a *ledger* there, and merges a file's pieces when the file is due.
//!
//! ```text
//! .staged-<job>/.<attempt>-<sink>-<subtask>-<n>    a writer's piece, or the copy of an upload
//! .staged-<job>/.<attempt>-merged-<n>              a piece that replaces many small ones
//! .staged-<job>/.<attempt>-written-<hash>          the witness of a merge whose pieces are being deleted
//! .staged-<job>/ledger/.<version>                  the ledger; the highest version counts
//! ```
//!
//! `ledger` decides, `staging` stores its decisions and carries them out, and `merge` writes one file.

mod ledger;
mod local_files;
mod merge;
mod remote_files;
mod small_files;
mod staging;
#[cfg(test)]
mod tests;
mod writer;

pub(super) use merge::Layout;
pub(super) use writer::{folders_of, piece_record};

use super::local::LocalSink;
use super::names::short_job;
use super::object::ObjectSink;
use super::output::SinkOptions;
use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::connector::{
    CheckResult, CommitScope, Committable, ConnectorError, Sink, SinkContext, SinkProperties, SinkWriter,
};
use staging::{Staging, TableFiles};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A file sink with its staging directory. A table that stages nothing has one too, since an earlier script may have.
pub(super) struct RollingSink {
    /// Writes all files, and commits those that are not staged.
    direct: Box<dyn Sink>,
    /// See [`crate::path::TableStore`].
    files: Result<Arc<dyn TableFiles>, ConnectorError>,
    output: Arc<SinkOptions>,
}

/// The scope of [`Sink::commit`], which knows only its checkpoint.
pub(super) fn plain_scope(checkpoint: CheckpointId) -> CommitScope {
    CommitScope {
        checkpoint: Some(checkpoint),
        ..CommitScope::default()
    }
}

impl RollingSink {
    pub(super) fn on_directory(sink: LocalSink) -> Self {
        Self {
            files: Ok(Arc::new(local_files::LocalFiles(sink.directory.clone()))),
            output: sink.output.clone(),
            direct: Box::new(sink),
        }
    }

    pub(super) fn on_store(sink: ObjectSink) -> Self {
        let target = sink.target.clone();
        Self {
            files: target.map(|target| Arc::new(remote_files::RemoteFiles(target)) as Arc<dyn TableFiles>),
            output: sink.output.clone(),
            direct: Box::new(sink),
        }
    }

    fn staging(&self, job: JobId) -> Result<Staging, ConnectorError> {
        Ok(Staging {
            files: self.files.clone()?,
            output: self.output.clone(),
            job: short_job(job),
        })
    }

    /// Makes all committed rows of these partitions visible.
    pub(super) fn publish_partitions(
        &self,
        scope: &CommitScope,
        folders: &BTreeSet<String>,
    ) -> Result<(), ConnectorError> {
        if folders.is_empty() || !self.output.rolling.is_some_and(|policy| policy.has_intervals()) {
            return Ok(());
        }
        self.staging(scope.job)?
            .publish(|folder| folders.contains(folder))
    }
}

impl Sink for RollingSink {
    fn properties(&self) -> SinkProperties {
        self.direct.properties()
    }

    fn check(&self) -> CheckResult {
        self.direct.check()
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let files = self.direct.writer(context.clone())?;
        let location = self.properties().location.unwrap_or_default();
        Ok(Box::new(writer::RollingWriter::new(
            files,
            context,
            self.output.clone(),
            location,
        )))
    }

    fn commit(&self, checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        self.commit_in(&plain_scope(checkpoint), committables)
    }

    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> Result<(), ConnectorError> {
        let (mut direct, mut reports) = (Vec::new(), Vec::new());
        for committable in committables {
            match writer::decode_report(&committable.data)? {
                Some(report) => reports.push(report),
                None => direct.push(committable.clone()),
            }
        }
        // Neither kind may be lost with a conflict of the other.
        let published = self.direct.commit_in(scope, &direct);
        // A checkpoint has the committables of one job, which an imported checkpoint's scope does not name.
        if let Some(job) = reports.first().map(|report| report.job) {
            reports.sort_by_key(|report| report.checkpoint);
            self.staging(job)?.commit(scope, &reports)?;
        }
        published
    }

    fn hides_committed_rows(&self) -> bool {
        self.output.rolling.is_some_and(|policy| policy.has_intervals())
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        // The restored state does not repeat what they have committed, and no worker may have run when they ended.
        for ancestor in &scope.ancestors {
            self.staging(*ancestor)?.publish(|_| true)?;
        }
        self.staging(scope.job)?.conclude(scope)?;
        self.direct.conclude(scope)
    }
}
