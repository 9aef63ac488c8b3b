//! Stores the ledger in the table's directory, and carries out its merges.
//!
//! Several workers may run one commit at the same time, and a stalled one may wake up at any point. So every decision is
//! stored before it is carried out, as the ledger's next version, which is created only if it is absent. A worker acts on a
//! version only after a listing has shown that it is the highest.

use super::ledger::{Ledger, Merge, Piece, StagingReport};
use super::merge;
use crate::sink::names::{self, short_job};
use crate::sink::output::SinkOptions;
use futures::{StreamExt as _, stream};
use holdfast_common::markers::COMMITTED_ROWS_LOST;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{Changelog, CommitScope, ConnectorError};
use holdfast_formats::InputFile;
use holdfast_runtime::{hung_calls, io_pool};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

/// What a ledger's file begins with, its format's version included.
const LEDGER: &[u8] = b"ledger 1 ";
/// Versions that other workers may store before one decision is given up.
const TRIES_MAX: usize = 20;
/// Merges at a time. A large one may hold a row group and a piece in memory.
const SMALL_MERGES_MAX: usize = 8;
const LARGE_MERGES_MAX: usize = 2;
const LARGE_MERGE_BYTES: u64 = 16 << 20;

/// Takes the next bytes of a file.
pub(super) type Append<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), ConnectorError>;

/// The files of a table, by their names below its path. Calls block, and what they write is durable when they return.
pub(super) trait TableFiles: Send + Sync {
    /// The table's path, for messages.
    fn url(&self) -> String;

    /// The names of a folder's files, without the folder. A missing folder has none.
    fn list(&self, folder: &str) -> Result<Vec<String>, ConnectorError>;

    /// Whether a file exists, and will after a power failure.
    fn has(&self, name: &str) -> Result<bool, ConnectorError>;

    fn read(&self, name: &str) -> Result<Vec<u8>, ConnectorError>;

    /// Opens a few pieces at once.
    fn open(&self, pieces: &[Piece]) -> Result<Vec<InputFile>, ConnectorError>;

    /// Creates a file that appears as a whole, under the name `temp` until then if it needs one. Returns `false` if the file
    /// exists. An object store may replace a file of several parts instead.
    fn create(
        &self,
        name: &str,
        temp: &str,
        fill: &dyn Fn(Append<'_>) -> Result<(), ConnectorError>,
    ) -> Result<bool, ConnectorError>;

    /// As [`Self::create`], and never replaces a file.
    fn create_exclusively(&self, name: &str, temp: &str, content: &[u8]) -> Result<bool, ConnectorError> {
        self.create(name, temp, &|append| append(content))
    }

    /// Returns `false` if the store cannot rename in one step.
    fn rename(&self, from: &str, to: &str) -> Result<bool, ConnectorError>;

    /// Deletes the files that exist.
    fn delete(&self, names: &[String]) -> Result<(), ConnectorError>;

    /// Creates an empty file, which a power failure may remove.
    fn touch(&self, name: &str) -> Result<(), ConnectorError>;

    /// As [`Self::delete`], for abandoned hidden files. They cost only space, so a store may refuse.
    fn sweep(&self, names: &[String]) -> Result<(), ConnectorError> {
        self.delete(names)
    }

    /// Deletes a folder if it is empty.
    fn delete_folder(&self, folder: &str) -> Result<(), ConnectorError>;
}

/// One job's staging directory in one table.
#[derive(Clone)]
pub(super) struct Staging {
    pub(super) files: Arc<dyn TableFiles>,
    pub(super) output: Arc<SinkOptions>,
    /// See [`short_job`].
    pub(super) job: String,
}

/// A ledger as it is stored. Version 0 says that none is.
struct Stored {
    version: u64,
    ledger: Ledger,
}

impl Staging {
    /// Adds the reports' pieces to their files, and publishes the files that are due.
    pub(super) fn commit(
        &self,
        scope: &CommitScope,
        reports: &[StagingReport],
    ) -> Result<(), ConnectorError> {
        // The numbers of an ancestor's checkpoints are not those of the scope. A plain scope names no job.
        let is_own = scope.job == JobId::default() || short_job(scope.job) == self.job;
        let prepared = reports.iter().map(|report| report.checkpoint).max();
        let checkpoint = scope
            .checkpoint
            .filter(|_| is_own)
            .or(prepared)
            .unwrap_or_default();
        let now_ms = reports
            .iter()
            .map(|report| report.now_ms)
            .max()
            .unwrap_or_default();
        self.update(|ledger, exists| {
            if !exists && self.has_ended(reports, scope.is_last || !is_own)? {
                return Ok(());
            }
            for report in reports {
                ledger.apply(report, checkpoint);
            }
            ledger.close(|file| scope.publishes_all || !is_own || file.is_due(now_ms));
            if is_own {
                ledger.forget(&scope.retained, checkpoint);
            }
            ledger.consolidate();
            Ok(())
        })
        .map(drop)
    }

    /// Without a ledger: whether the job's end has removed it, after it had published these reports.
    ///
    /// # Errors
    /// If a user or a loader has removed it.
    fn has_ended(&self, reports: &[StagingReport], may_have_ended: bool) -> Result<bool, ConnectorError> {
        let mut pieces = reports
            .iter()
            .flat_map(|report| &report.staged)
            .flat_map(|staged| &staged.pieces);
        let first = pieces.next().map(|(_, piece)| piece.name.as_str());
        let is_staged = first.map_or(Ok(false), |name| self.files.has(name))?;
        if may_have_ended && !is_staged {
            return Ok(true);
        }
        if reports.iter().any(|report| report.needs_ledger) {
            return Err(self.lost(&self.ledger_folder()));
        }
        first
            .filter(|_| !is_staged)
            .map_or(Ok(false), |name| Err(self.lost(name)))
    }

    fn lost(&self, name: &str) -> ConnectorError {
        let url = self.files.url();
        ConnectorError::conflict(format!(
            "'{url}/{name}' no longer exists, so {COMMITTED_ROWS_LOST}: leave the directory '{url}/{}' alone while its \
             job runs, and delete it to go on without its rows",
            names::staging_folder(&self.job)
        ))
    }

    /// Publishes the open files of some partitions.
    pub(super) fn publish(&self, is_wanted: impl Fn(&str) -> bool) -> Result<(), ConnectorError> {
        self.update(|ledger, _| {
            ledger.close(|file| is_wanted(&file.folder));
            Ok(())
        })
        .map(drop)
    }

    /// Publishes the rows up to the scope's checkpoint, and deletes all other pieces. A job's end deletes the ledger too.
    pub(super) fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        let restored = scope.checkpoint.unwrap_or_default();
        // The attempt of a final checkpoint is over, too.
        let next = AttemptId(scope.attempt.0 + u64::from(!scope.recovers));
        let mut stored = self.update(|ledger, exists| match exists {
            true => self.restore(ledger, next, restored),
            false => Ok(()),
        })?;
        if stored.version > 0 {
            stored = self.update(|ledger, _| {
                ledger.close(|file| file.attempt < next);
                Ok(())
            })?;
        }
        let folder = names::staging_folder(&self.job);
        let mut abandoned = self.files.list(&folder)?;
        abandoned.retain(|name| names::attempt_of_staged(name).is_some_and(|attempt| attempt < next));
        // NFS may have answered from its cache that there is no ledger. The listing has refreshed that cache.
        if stored.version == 0 && !abandoned.is_empty() && self.newest_version()? > 0 {
            return Err(self.unsettled());
        }
        self.files.sweep(&Vec::from_iter(
            abandoned.iter().map(|name| format!("{folder}{name}")),
        ))?;
        // An update may have left the table only by its path's spelling, so that the job's next attempt writes here.
        if !scope.is_last || stored.ledger.attempt > next || !stored.ledger.open.is_empty() {
            return Ok(());
        }
        // One after the other and the oldest first, so that no outdated version is ever the highest.
        for version in self.versions()?.range(..=stored.version) {
            self.files.delete(&[self.ledger_name(*version)])?;
        }
        self.files.delete_folder(&self.ledger_folder())?;
        self.files.delete_folder(&folder)
    }

    fn restore(
        &self,
        ledger: &mut Ledger,
        attempt: AttemptId,
        restored: CheckpointId,
    ) -> Result<(), ConnectorError> {
        // A loader has taken these files, with the rows that a fallback would keep.
        let mut taken = BTreeSet::new();
        for name in ledger.spanning(restored).filter(|_| ledger.attempt < attempt) {
            if !self.files.has(name)? {
                taken.insert(name.to_owned());
            }
        }
        ledger
            .closed
            .retain(|file| file.pieces.iter().all(|piece| !taken.contains(&piece.name)));
        ledger.restore(attempt, restored)
    }

    /// Stores a change of the ledger, and carries out its merges. `change` is told whether a ledger exists. It runs again
    /// whenever another worker was faster, so it must be idempotent.
    fn update(
        &self,
        change: impl Fn(&mut Ledger, bool) -> Result<(), ConnectorError>,
    ) -> Result<Stored, ConnectorError> {
        let turn = self.turn();
        let _turn = hung_calls::unwatched(|| turn.lock()).unwrap_or_else(PoisonError::into_inner);
        for _ in 0..TRIES_MAX {
            let mut version = self.newest_version()?;
            match self.try_update(&mut version, &change) {
                Ok(Some(ledger)) => return Ok(Stored { version, ledger }),
                Ok(None) => {}
                // Only the highest version has all of its files.
                Err(error) if self.newest_version()? == version => return Err(error),
                Err(_) => {}
            }
        }
        Err(self.unsettled())
    }

    fn unsettled(&self) -> ConnectorError {
        ConnectorError::io(format!(
            "'{}/{}' has changed while it was read; if that repeats, check whether a stale worker still commits there",
            self.files.url(),
            self.ledger_folder()
        ))
    }

    /// `None` if the update has to begin again. `version` follows what is stored.
    fn try_update(
        &self,
        version: &mut u64,
        change: &impl Fn(&mut Ledger, bool) -> Result<(), ConnectorError>,
    ) -> Result<Option<Ledger>, ConnectorError> {
        let found = self.read(*version)?;
        let is_unfinished = !found.merges.is_empty();
        let mut ledger = found.clone();
        if !is_unfinished {
            change(&mut ledger, *version > 0)?;
        }
        let is_newest = match ledger == found {
            true => *version == 0 || self.newest_version()? == *version,
            false => self.store(version, &ledger)?,
        };
        if !is_newest || ledger.merges.is_empty() {
            return Ok(is_newest.then_some(ledger));
        }
        self.merge_all(&ledger)?;
        let merges = std::mem::take(&mut ledger.merges);
        // If another worker was faster, its version is without these merges too.
        let is_newest = self.store(version, &ledger)?;
        let witnesses = merges.iter().filter_map(|merge| self.witness_name(merge));
        self.files.delete(&Vec::from_iter(witnesses))?;
        Ok((is_newest && !is_unfinished).then_some(ledger))
    }

    /// A commit that is asked for again waits for the slow one in this process, and does not repeat its merges beside it.
    fn turn(&self) -> Arc<Mutex<()>> {
        static TURNS: Mutex<BTreeMap<String, Weak<Mutex<()>>>> = Mutex::new(BTreeMap::new());
        let mut turns = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let known = turns
            .entry(format!("{}/{}", self.files.url(), self.job))
            .or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }

    fn ledger_folder(&self) -> String {
        format!("{}ledger/", names::staging_folder(&self.job))
    }

    fn ledger_name(&self, version: u64) -> String {
        format!("{}.{version:012}", self.ledger_folder())
    }

    fn temp_name(&self, attempt: AttemptId) -> String {
        let random = RandomState::new().hash_one(std::process::id());
        names::staged(&self.job, attempt, &format!("temp-{random:016x}"))
    }

    /// The empty file that a merge creates before its inputs disappear. If the target is missing too, a loader has taken it.
    /// `None` for a hidden target.
    fn witness_name(&self, merge: &Merge) -> Option<String> {
        let is_visible = !merge.target.starts_with(&names::staging_folder(&self.job));
        let hash = xxhash_rust::xxh3::xxh3_64(merge.target.as_bytes());
        is_visible.then(|| names::staged(&self.job, merge.attempt, &format!("written-{hash:016x}")))
    }

    fn versions(&self) -> Result<BTreeSet<u64>, ConnectorError> {
        let names = self.files.list(&self.ledger_folder())?;
        Ok(names
            .iter()
            .filter_map(|name| name.strip_prefix('.')?.parse().ok())
            .collect())
    }

    fn newest_version(&self) -> Result<u64, ConnectorError> {
        Ok(self.versions()?.last().copied().unwrap_or(0))
    }

    fn read(&self, version: u64) -> Result<Ledger, ConnectorError> {
        if version == 0 {
            return Ok(Ledger::default());
        }
        let name = self.ledger_name(version);
        let content = self.files.read(&name)?;
        serde_json::from_slice(content.strip_prefix(LEDGER).unwrap_or_default()).map_err(|e| {
            let url = self.files.url();
            ConnectorError::conflict(format!(
                "the ledger '{url}/{name}' is corrupt, or of a later release: {e}"
            ))
            .caused_by(e)
        })
    }

    /// Stores the version after `version`, and returns whether that is the highest.
    fn store(&self, version: &mut u64, ledger: &Ledger) -> Result<bool, ConnectorError> {
        let (previous, next) = (*version, *version + 1);
        let mut content = LEDGER.to_vec();
        serde_json::to_writer(&mut content, ledger)
            .map_err(|e| ConnectorError::conflict(format!("failed to encode a ledger: {e}")).caused_by(e))?;
        let name = self.ledger_name(next);
        if !self
            .files
            .create_exclusively(&name, &self.temp_name(ledger.attempt), &content)?
        {
            return Ok(false);
        }
        *version = next;
        // The name may have been free because later versions, or the job's end, have deleted it.
        let versions = self.versions()?;
        if versions.last() != Some(&next) || (previous > 0 && !versions.contains(&previous)) {
            return self.files.delete(&[name]).map(|()| false);
        }
        let outdated: Vec<String> = versions
            .range(..next)
            .map(|version| self.ledger_name(*version))
            .collect();
        self.files.delete(&outdated).map(|()| true)
    }

    fn merge_all(&self, ledger: &Ledger) -> Result<(), ConnectorError> {
        let is_large =
            |merge: &&Merge| merge.inputs.iter().map(|piece| piece.size).sum::<u64>() >= LARGE_MERGE_BYTES;
        let (large, small): (Vec<&Merge>, Vec<&Merge>) = ledger.merges.iter().partition(is_large);
        // A reader of changes must get the files in their order.
        if self.output.changelog != Changelog::Append {
            return ledger
                .merges
                .iter()
                .try_for_each(|merge| self.merge(ledger, merge));
        }
        self.merge_concurrently(ledger, small, SMALL_MERGES_MAX)?;
        self.merge_concurrently(ledger, large, LARGE_MERGES_MAX)
    }

    /// All merges have ended when it returns, also after a failure.
    fn merge_concurrently(
        &self,
        ledger: &Ledger,
        merges: Vec<&Merge>,
        at_once: usize,
    ) -> Result<(), ConnectorError> {
        if merges.len() <= 1 {
            return merges.into_iter().try_for_each(|merge| self.merge(ledger, merge));
        }
        let shared = Arc::new((self.clone(), ledger.clone()));
        let merges: Vec<Merge> = merges.into_iter().cloned().collect();
        let run = move || {
            let start = move |merge: Merge| {
                let shared = shared.clone();
                holdfast_runtime::blocking(move || shared.0.merge(&shared.1, &merge))
            };
            stream::iter(merges)
                .map(start)
                .buffer_unordered(at_once)
                .collect::<Vec<_>>()
        };
        let interrupted =
            |reason: String| ConnectorError::io(format!("a merge of staged files was interrupted: {reason}"));
        // Each request to a store has its own timeout.
        let results = io_pool::block_on(Duration::MAX, run);
        for result in results.map_err(|e| interrupted(e.to_string()))? {
            result.map_err(|e| interrupted(e.to_string()))??;
        }
        Ok(())
    }

    fn merge(&self, ledger: &Ledger, merge: &Merge) -> Result<(), ConnectorError> {
        let witness = self.witness_name(merge);
        // A rename takes the only input away in the step that makes the target visible.
        if let (Some(witness), [only]) = (&witness, &merge.inputs[..])
            && self.files.has(&only.name)?
        {
            self.files.touch(witness)?;
        }
        if !self.files.has(&merge.target)?
            && let Err(error) = self.write(ledger, merge)
        {
            let mut missing = None;
            for piece in &merge.inputs {
                if missing.is_none() && !self.files.has(&piece.name)? {
                    missing = Some(&piece.name);
                }
            }
            // In this order: another worker deletes the inputs only after it has written the target.
            if !self.files.has(&merge.target)? {
                let Some(missing) = missing else {
                    return Err(error);
                };
                if !witness.as_ref().map_or(Ok(false), |name| self.files.has(name))? {
                    return Err(self.lost(missing));
                }
            }
        }
        if let Some(witness) = witness.filter(|_| merge.inputs.len() > 1) {
            self.files.touch(&witness)?;
        }
        // A partition that loses visible rows loses its success file first.
        let mut names: Vec<String> = Vec::new();
        for piece in &merge.inputs {
            names.extend(self.output.to_remove_with(piece.name.clone()));
        }
        match merge.kept {
            Some(_) => names.chunks(1).try_for_each(|name| self.files.delete(name)),
            None => self.files.delete(&names),
        }
    }

    fn write(&self, ledger: &Ledger, merge: &Merge) -> Result<(), ConnectorError> {
        if let ([only], None) = (&merge.inputs[..], merge.kept)
            && self.files.rename(&only.name, &merge.target)?
        {
            return Ok(());
        }
        let layout = &ledger.layouts[merge.layout];
        let temp = self.temp_name(merge.attempt);
        let created = self.files.create(&merge.target, &temp, &|append| {
            merge::write(&*self.files, &self.output, layout, merge, append)
        })?;
        // An object store also refuses a write while another one is under way, which may still fail.
        match created || self.files.has(&merge.target)? {
            true => Ok(()),
            false => Err(ConnectorError::io(format!(
                "'{}/{}' is being written by another worker",
                self.files.url(),
                merge.target
            ))),
        }
    }
}
