//! The ledger: which pieces make up which file, when a file is due, and which merges are decided. Pure.

use super::merge::Layout;
use crate::sink::names::{self, short_job};
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::ConnectorError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Small pieces in a row that are replaced by one. It bounds the ledger, and the requests of the commit that closes a file.
const FAN_IN: usize = 32;
/// From this size on, a piece is copied only into its visible file.
const LARGE_BYTES: u64 = 1 << 20;
/// A file that was opened this much later than it is now has the times of a wrong clock.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// A complete file of the table's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Piece {
    /// Below the table's path.
    pub(super) name: String,
    /// Of a merged piece in a binary format, the sum of its inputs.
    pub(super) size: u64,
    /// The part of its size that precedes the first row of a text file.
    pub(super) header: u64,
    pub(super) rows: u64,
    /// How often its rows were merged.
    pub(super) level: u8,
}

/// One subtask's committable for one checkpoint. Without pieces it only reports the time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StagingReport {
    pub(super) job: JobId,
    /// See [`names::short_uid`].
    pub(super) sink: String,
    pub(super) attempt: AttemptId,
    pub(super) subtask: u32,
    pub(super) checkpoint: CheckpointId,
    pub(super) now_ms: u64,
    /// Rows that an earlier commit has staged may still be waiting.
    pub(super) needs_ledger: bool,
    pub(super) staged: Option<StagedRows>,
}

/// New pieces, and the policy that applies to them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct StagedRows {
    /// Subtasks with the same number share their files.
    pub(super) group: u32,
    pub(super) layout: Layout,
    pub(super) file_bytes: u64,
    pub(super) rollover_at_ms: u64,
    pub(super) inactive_at_ms: u64,
    /// Each with its partition.
    pub(super) pieces: Vec<(String, Piece)>,
}

/// The beginning of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Extent {
    pub(super) rows: u64,
    /// See [`Piece::size`].
    pub(super) bytes: u64,
}

/// What a fallback to a checkpoint in `from..to` keeps of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Cut {
    from: CheckpointId,
    to: CheckpointId,
    kept: Extent,
}

/// A file that is open, or that is visible as its only piece.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StagedFile {
    sink: String,
    pub(super) attempt: AttemptId,
    group: u32,
    pub(super) folder: String,
    /// An index into [`Ledger::layouts`].
    layout: usize,
    opened_ms: u64,
    rollover_at_ms: u64,
    inactive_at_ms: u64,
    /// The checkpoints that have committed its first and its last rows.
    first: CheckpointId,
    last: CheckpointId,
    extent: Extent,
    cuts: Vec<Cut>,
    pub(super) pieces: Vec<Piece>,
}

impl StagedFile {
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.rollover_at_ms.min(self.inactive_at_ms)
            || now_ms.saturating_add(CLOCK_SKEW_MS_MAX) < self.opened_ms
    }
}

/// Writes `target` from `inputs`, and then deletes them. Any worker may repeat it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Merge {
    pub(super) inputs: Vec<Piece>,
    pub(super) target: String,
    /// A fallback keeps only this much.
    pub(super) kept: Option<Extent>,
    pub(super) attempt: AttemptId,
    /// An index into [`Ledger::layouts`].
    pub(super) layout: usize,
}

/// All that one job has staged in one table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// See [`short_job`].
    job: String,
    /// Reports of earlier attempts are applied already, or abandoned.
    pub(super) attempt: AttemptId,
    /// The checkpoint of the last report that is applied, by sink and subtask of that attempt.
    applied: BTreeMap<String, CheckpointId>,
    pub(super) layouts: Vec<Layout>,
    pub(super) open: BTreeMap<String, StagedFile>,
    /// Visible files that a fallback may have to cut, oldest first.
    pub(super) closed: Vec<StagedFile>,
    /// They must be done before anything else is decided.
    pub(super) merges: Vec<Merge>,
    /// Numbers the targets of merges.
    targets: u64,
}

impl Ledger {
    /// Adds a report's pieces as rows of the checkpoint that commits them, unless it has them.
    pub(super) fn apply(&mut self, report: &StagingReport, checkpoint: CheckpointId) {
        let Some(staged) = report.staged.as_ref().filter(|_| report.attempt >= self.attempt) else {
            return;
        };
        self.job = short_job(report.job);
        self.fence(report.attempt);
        let applied = self
            .applied
            .entry(format!("{}-{}", report.sink, report.subtask))
            .or_default();
        if report.checkpoint <= *applied {
            return;
        }
        *applied = report.checkpoint;
        let known = self.layouts.iter().position(|layout| *layout == staged.layout);
        let layout = known.unwrap_or_else(|| {
            self.layouts.push(staged.layout.clone());
            self.layouts.len() - 1
        });
        for (folder, piece) in &staged.pieces {
            let key = format!("{}-{}-{}-{folder}", report.attempt, report.sink, staged.group);
            let added_bytes = piece.size - piece.header;
            let mut file = match self.open.remove(&key) {
                Some(file) if file.extent.bytes + added_bytes <= staged.file_bytes => file,
                full => {
                    full.into_iter().for_each(|file| self.close_file(file));
                    StagedFile {
                        sink: report.sink.clone(),
                        attempt: report.attempt,
                        group: staged.group,
                        folder: folder.clone(),
                        layout,
                        opened_ms: report.now_ms,
                        rollover_at_ms: u64::MAX,
                        inactive_at_ms: 0,
                        first: checkpoint,
                        last: checkpoint,
                        extent: Extent {
                            rows: 0,
                            bytes: piece.header,
                        },
                        cuts: Vec::new(),
                        pieces: Vec::new(),
                    }
                }
            };
            if checkpoint > file.last {
                file.cuts.push(Cut {
                    from: file.last,
                    to: checkpoint,
                    kept: file.extent,
                });
                file.last = checkpoint;
            }
            file.rollover_at_ms = file.rollover_at_ms.min(staged.rollover_at_ms);
            file.inactive_at_ms = staged.inactive_at_ms;
            file.extent.rows += piece.rows;
            file.extent.bytes += added_bytes;
            file.pieces.push(piece.clone());
            if file.extent.bytes >= staged.file_bytes {
                self.close_file(file);
            } else {
                self.open.insert(key, file);
            }
        }
    }

    fn fence(&mut self, attempt: AttemptId) {
        if attempt > self.attempt {
            self.attempt = attempt;
            self.applied.clear();
        }
    }

    /// Decides to make open files visible.
    pub(super) fn close(&mut self, is_due: impl Fn(&StagedFile) -> bool) {
        let (due, open): (BTreeMap<_, _>, _) = std::mem::take(&mut self.open)
            .into_iter()
            .partition(|(_, file)| is_due(file));
        self.open = open;
        due.into_values().for_each(|file| self.close_file(file));
    }

    fn close_file(&mut self, mut file: StagedFile) {
        self.targets += 1;
        let name = format!(
            "{}part-{}-{}-{:08}-{}-{}-{:08}-from{}.{}",
            file.folder,
            self.job,
            file.sink,
            file.last.0,
            file.attempt,
            file.group,
            self.targets,
            file.first,
            self.layouts[file.layout].extension
        );
        let inputs = std::mem::take(&mut file.pieces);
        file.pieces = vec![self.merge(&file, inputs, name, None)];
        if !file.cuts.is_empty() {
            self.closed.push(file);
        }
    }

    /// Decides on a merge of some of a file's pieces, and returns its result.
    fn merge(
        &mut self,
        file: &StagedFile,
        inputs: Vec<Piece>,
        target: String,
        kept: Option<Extent>,
    ) -> Piece {
        let header = inputs.first().map_or(0, |first| first.header);
        let extent = kept.unwrap_or_else(|| Extent {
            rows: inputs.iter().map(|piece| piece.rows).sum(),
            bytes: header + inputs.iter().map(|piece| piece.size - piece.header).sum::<u64>(),
        });
        let merged = Piece {
            name: target.clone(),
            size: extent.bytes,
            header,
            rows: extent.rows,
            level: inputs.first().map_or(0, |first| first.level.saturating_add(1)),
        };
        self.merges.push(Merge {
            inputs,
            target,
            kept,
            attempt: file.attempt,
            layout: file.layout,
        });
        merged
    }

    fn hidden_target(&mut self, file: &StagedFile) -> String {
        self.targets += 1;
        names::staged(&self.job, file.attempt, &format!("merged-{}", self.targets))
    }

    /// Decides to replace runs of small pieces. Their results are no inputs before the merges are done, so this comes last.
    pub(super) fn consolidate(&mut self) {
        let is_alike = |a: &Piece, b: &Piece| a.level == b.level && a.size.max(b.size) < LARGE_BYTES;
        let mut open = std::mem::take(&mut self.open);
        for file in open.values_mut().filter(|file| file.pieces.len() >= FAN_IN) {
            let mut pieces = Vec::new();
            for run in file.pieces.chunk_by(is_alike) {
                if run.len() < FAN_IN {
                    pieces.extend_from_slice(run);
                } else {
                    let target = self.hidden_target(file);
                    pieces.push(self.merge(file, run.to_vec(), target, None));
                }
            }
            file.pieces = pieces;
        }
        self.open = open;
    }

    /// Forgets the cuts that no fallback can need. `retained` knows no checkpoint after `newest`.
    pub(super) fn forget(&mut self, retained: &[CheckpointId], newest: CheckpointId) {
        for file in self.open.values_mut().chain(&mut self.closed) {
            file.cuts
                .retain(|cut| cut.to > newest || retained.iter().any(|id| (cut.from..cut.to).contains(id)));
        }
        self.closed.retain(|file| !file.cuts.is_empty());
    }

    /// The names of the visible files that have rows from before and after a checkpoint.
    pub(super) fn spanning(&self, checkpoint: CheckpointId) -> impl Iterator<Item = &str> {
        let spans = move |file: &&StagedFile| (file.first..file.last).contains(&checkpoint);
        let pieces = self.closed.iter().filter(spans).flat_map(|file| &file.pieces);
        pieces.map(|piece| piece.name.as_str())
    }

    /// Once for each attempt: drops the rows after the restored checkpoint. What is left of a visible file is open again. Files
    /// and pieces that go as a whole are found by their names later.
    ///
    /// # Errors
    /// If the checkpoint was not retained.
    pub(super) fn restore(
        &mut self,
        attempt: AttemptId,
        restored: CheckpointId,
    ) -> Result<(), ConnectorError> {
        if attempt <= self.attempt {
            return Ok(());
        }
        self.fence(attempt);
        let (cut, whole): (Vec<_>, _) = std::mem::take(&mut self.closed)
            .into_iter()
            .partition(|file| file.last > restored);
        self.closed = whole;
        let files = cut
            .into_iter()
            .chain(std::mem::take(&mut self.open).into_values());
        for (index, mut file) in files.filter(|file| file.first <= restored).enumerate() {
            if file.last > restored {
                let cut = file
                    .cuts
                    .iter()
                    .find(|cut| (cut.from..cut.to).contains(&restored));
                let name = file.pieces.first().map_or("", |piece| piece.name.as_str());
                let cut = *cut.ok_or_else(|| names::unknown_cut(name, restored))?;
                file.cuts.retain(|earlier| earlier.to <= cut.from);
                file.last = cut.from;
                file.extent = cut.kept;
                let inputs = std::mem::take(&mut file.pieces);
                let target = self.hidden_target(&file);
                file.pieces = vec![self.merge(&file, inputs, target, Some(cut.kept))];
            }
            // No report adds to it any more.
            self.open.insert(format!("restored-{index:08}"), file);
        }
        Ok(())
    }
}
