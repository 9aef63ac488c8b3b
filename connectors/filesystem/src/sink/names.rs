//! The names of a sink's files. Recovery decides by names alone what to delete, so a name contains job, sink, attempt and
//! checkpoint, and no foreign file matches. Pure.
//!
//! ```text
//! .part-<job>-<sink>-<attempt>-<subtask>-<n>.inprogress               being written
//! .part-<job>-<sink>-<attempt>-<subtask>-<n>-c<checkpoint>.pending    durable, waiting for its checkpoint
//! part-<job>-<sink>-<checkpoint>-<attempt>-<subtask>-<n>.csv          committed
//! part-<job>-<sink>-<checkpoint>-<attempt>-<subtask>-<n>-from<first>.csv   merged from the checkpoints since the first
//! ```
//!
//! HDFS's client writes a file as `.<name>.tmp.<n>`, and renames it when it is closed.
//!
//! The attempt is in the name so that a late clean-up by a stalled worker can only delete files of earlier attempts.

use crate::partition::split_folder;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::ConnectorError;

/// First sixteen hexadecimal digits of the job: of all jobs that ever wrote to one place no two must share them, as each
/// removes what looks like its own.
pub(crate) fn short_job(job: JobId) -> String {
    job.to_string()[..16].to_owned()
}

/// What the names of all of a job's visible files begin with.
pub(crate) fn results_of(job: JobId) -> String {
    format!("part-{}-", short_job(job))
}

/// Whether a visible file's name says that this job wrote it.
#[must_use]
pub fn is_result_of(name: &str, job: JobId) -> bool {
    name.starts_with(&results_of(job))
}

/// Eight hexadecimal digits for a sink's uid, whatever it is made of.
pub(crate) fn short_uid(uid: &str) -> String {
    format!("{:08x}", xxhash_rust::xxh3::xxh3_64(uid.as_bytes()) >> 32)
}

/// What all names of one writer share.
#[derive(Debug, Clone)]
pub(crate) struct WriterNames {
    job: String,
    uid: String,
    attempt: AttemptId,
    subtask: u32,
    extension: &'static str,
}

impl WriterNames {
    pub(crate) fn new(
        job: JobId,
        uid: &str,
        attempt: AttemptId,
        subtask: u32,
        extension: &'static str,
    ) -> Self {
        Self {
            job: short_job(job),
            uid: short_uid(uid),
            attempt,
            subtask,
            extension,
        }
    }

    fn hidden_stem(&self, number: u64) -> String {
        format!(
            ".part-{}-{}-{}-{}-{number}",
            self.job, self.uid, self.attempt, self.subtask
        )
    }

    pub(crate) fn in_progress(&self, number: u64) -> String {
        format!("{}.inprogress", self.hidden_stem(number))
    }

    pub(crate) fn pending(&self, number: u64, checkpoint: CheckpointId) -> String {
        format!("{}-c{checkpoint}.pending", self.hidden_stem(number))
    }

    /// The name of a file that waits to be merged, or of an upload's copy, below the table's path.
    pub(crate) fn piece(&self, number: u64) -> String {
        staged(
            &self.job,
            self.attempt,
            &format!("{}-{}-{number}", self.uid, self.subtask),
        )
    }

    pub(crate) fn committed(&self, checkpoint: CheckpointId, number: usize) -> String {
        let Self {
            job,
            uid,
            attempt,
            subtask,
            extension,
        } = self;
        format!(
            "part-{job}-{uid}-{:08}-{attempt}-{subtask}-{number}.{extension}",
            checkpoint.0
        )
    }
}

/// The hidden directory of a job's files that wait to be merged, by [`short_job`].
pub(crate) fn staging_folder(job: &str) -> String {
    format!(".staged-{job}/")
}

/// The hidden file that lists the files which a job's latest commit has renamed in a local directory. In a store it is a folder.
pub(crate) fn rename_witness(job: JobId) -> String {
    format!(".renamed-{}", short_job(job))
}

/// A name in the staging directory. It is hidden too, for readers that only look at the names of files.
pub(crate) fn staged(job: &str, attempt: AttemptId, rest: &str) -> String {
    format!("{}.{attempt}-{rest}", staging_folder(job))
}

/// The attempt of a file in that directory.
pub(crate) fn attempt_of_staged(name: &str) -> Option<AttemptId> {
    number(name.trim_start_matches('.').split_once('-')?.0).map(AttemptId)
}

/// Splits the first checkpoint off the stem of a merged file's name.
fn split_first(stem: &str) -> (&str, Option<u64>) {
    let split = stem.rsplit_once("-from");
    let merged = split.and_then(|(rest, first)| Some((rest, Some(number(first)?))));
    merged.unwrap_or((stem, None))
}

/// Refuses to remove an abandoned file that also has rows of the restored checkpoint. The ledger replaces such files before.
pub(crate) fn check_removable(path: &str, restored: Option<CheckpointId>) -> Result<(), ConnectorError> {
    let name = split_folder(path).1;
    let first = name.rsplit_once('.').and_then(|(stem, _)| split_first(stem).1);
    match (first, restored) {
        (Some(first), Some(restored)) if first <= restored.0 => Err(unknown_cut(path, restored)),
        _ => Ok(()),
    }
}

/// The error of a fallback into the middle of a merged file.
pub(crate) fn unknown_cut(path: &str, restored: CheckpointId) -> ConnectorError {
    ConnectorError::conflict(format!(
        "'{path}' has rows from before and after checkpoint {restored}, and the sink's ledger does not say where the later \
         ones begin: restore the checkpoint as a new job, which writes those rows again"
    ))
}

/// What a name says, if it is one of this job's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartName {
    /// Who wrote it.
    pub(crate) attempt: AttemptId,
    /// No earlier complete checkpoint has its rows, and all from this one on do. None while it is being written.
    pub(crate) checkpoint: Option<CheckpointId>,
}

impl PartName {
    /// Whether the file belongs to work that `restored` does not know. Files of `attempt` itself and of later ones are
    /// never abandoned. A pending file of the restored checkpoint or before stays, too: another sink of the job may
    /// write to the same place and have its commit still ahead.
    pub(crate) fn is_abandoned(self, attempt: AttemptId, restored: Option<CheckpointId>) -> bool {
        let unknown = self.checkpoint.is_none_or(|c| restored.is_none_or(|r| c > r));
        self.attempt < attempt && unknown
    }
}

/// Reads a name; `None` for every file that is not exactly one of `job`'s.
pub(crate) fn parse(name: &str, job: JobId, extension: &str) -> Option<PartName> {
    if let Some((closed, count)) = name.strip_prefix('.').and_then(|name| name.rsplit_once(".tmp.")) {
        let closed = number(count).and(parse(closed, job, extension))?;
        return Some(PartName {
            checkpoint: None,
            ..closed
        });
    }
    let job = short_job(job);
    let (attempt, checkpoint, rest) = if let Some(hidden) = name.strip_prefix(".part-") {
        if let Some(stem) = hidden.strip_suffix(".inprogress") {
            let [attempt, subtask, n] = fields(stem, &job)?.try_into().ok()?;
            (attempt, None, [subtask, n])
        } else {
            let [attempt, subtask, n, checkpoint] =
                fields(hidden.strip_suffix(".pending")?, &job)?.try_into().ok()?;
            (attempt, Some(checkpoint.strip_prefix('c')?), [subtask, n])
        }
    } else {
        let stem = name
            .strip_prefix("part-")?
            .strip_suffix(extension)?
            .strip_suffix('.')?;
        let [checkpoint, attempt, subtask, n] = fields(split_first(stem).0, &job)?.try_into().ok()?;
        (attempt, Some(checkpoint), [subtask, n])
    };
    for text in rest {
        number(text)?;
    }
    let checkpoint = match checkpoint {
        Some(text) => Some(CheckpointId(number(text)?)),
        None => None,
    };
    Some(PartName {
        attempt: AttemptId(number(attempt)?),
        checkpoint,
    })
}

/// Names sort by sink and then by checkpoint, as long as checkpoints have eight digits. Of a sink's file that the restored
/// checkpoint knows: a name that sorts between the last such name and the first that it does not know.
pub(crate) fn skip_past_known(name: PartName, text: &str, restored: Option<CheckpointId>) -> Option<String> {
    // With a margin for later checkpoints.
    let restored = restored.filter(|restored| restored.0 < 99_000_000)?;
    let (last_of_sink, _) = text.match_indices('-').nth(2)?;
    let is_known = name.checkpoint.is_some_and(|checkpoint| checkpoint <= restored);
    is_known.then(|| format!("{}{:08}", &text[..=last_of_sink], restored.0 + 1))
}

/// For a visible file of any job: a path that sorts by the time of writing, if numbers sort by their value. The name itself does
/// not, because a restore changes its job and an update its sink. Attempts grow over all jobs of a cluster.
pub(crate) fn chronological(path: &str) -> Option<String> {
    let (folder, name) = split_folder(path);
    let rest = name.strip_prefix("part-")?;
    let job = rest.split('-').next().filter(|job| job.len() == 16)?;
    let [checkpoint, attempt, subtask, n, ..] = fields(rest, job)?[..] else {
        return None;
    };
    let (attempt, checkpoint) = number(attempt).zip(number(checkpoint))?;
    Some(format!(
        "{folder}part-{attempt}-{checkpoint}-{subtask}-{n}-{name}"
    ))
}

/// What follows job and sink.
fn fields<'n>(rest: &'n str, job: &str) -> Option<Vec<&'n str>> {
    let mut parts = rest.split('-');
    let is_job = parts.next()? == job;
    let uid = parts.next()?;
    let is_uid = uid.len() == 8 && uid.bytes().all(|b| b.is_ascii_hexdigit());
    (is_job && is_uid).then(|| parts.collect())
}

fn number(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_are_not_ours() {
        let job = JobId(0x1234_5678_9abc_def0 << 64);
        let names = WriterNames::new(job, "sink-1: weird/uid", AttemptId(7), 3, "csv");
        let (in_progress, pending) = (names.in_progress(4), names.pending(4, CheckpointId(12)));
        let committed = names.committed(CheckpointId(12), 0);
        let name = |checkpoint| {
            Some(PartName {
                attempt: AttemptId(7),
                checkpoint,
            })
        };
        assert_eq!(parse(&in_progress, job, "csv"), name(None));
        assert_eq!(parse(&pending, job, "csv"), name(Some(CheckpointId(12))));
        assert_eq!(parse(&committed, job, "csv"), name(Some(CheckpointId(12))));
        assert_eq!(parse(&format!(".{pending}.tmp.1"), job, "csv"), name(None));
        assert_eq!(parse(&format!(".{pending}.tmp.x"), job, "csv"), None);
        let other = JobId(1);
        for name in [&in_progress, &pending, &committed] {
            assert_eq!(parse(name, other, "csv"), None);
        }
        assert_eq!(parse(&committed, job, "json"), None);
        for name in [
            "part-1.csv",
            "x.csv",
            ".part-123456789abcdef0-x.inprogress",
            "part-123456789abcdef0-00000000-a-1-0-0.csv",
            "part-123456789abcdef0-00000000-1-1-0.csv",
            ".hidden",
        ] {
            assert_eq!(parse(name, job, "csv"), None, "{name}");
        }
    }

    #[test]
    fn files_of_the_restored_checkpoint_can_be_skipped() {
        let names = WriterNames::new(JobId(0x1234_5678_9abc_def0 << 64), "sink", AttemptId(7), 3, "csv");
        let committed = |checkpoint: u64| names.committed(CheckpointId(checkpoint), 0);
        let behind = |checkpoint: u64, restored: u64| {
            let text = committed(checkpoint);
            let name = parse(&text, JobId(0x1234_5678_9abc_def0 << 64), "csv")?;
            skip_past_known(name, &text, Some(CheckpointId(restored)))
        };
        for (known, restored) in [(1, 1), (1, 9), (9, 9), (9, 99), (500, 98_999_999)] {
            let position = behind(known, restored).unwrap_or_default();
            assert!(
                committed(restored) < position && position < committed(restored + 1),
                "{position}"
            );
        }
        // What is not known is looked at, and so is everything once names may no longer sort by checkpoint.
        assert_eq!(
            [behind(10, 9), behind(5, 99_999_999), behind(5, 100_000_000)],
            [None, None, None]
        );
    }

    #[test]
    fn only_older_attempts_are_abandoned() {
        let abandoned = |of: u64, checkpoint: Option<u64>, restored: Option<u64>| {
            let name = PartName {
                attempt: AttemptId(of),
                checkpoint: checkpoint.map(CheckpointId),
            };
            name.is_abandoned(AttemptId(5), restored.map(CheckpointId))
        };
        assert!(
            abandoned(4, None, Some(9)) && abandoned(4, Some(10), Some(9)) && abandoned(4, Some(1), None)
        );
        assert!(!abandoned(4, Some(9), Some(9)));
        for checkpoint in [None, Some(10)] {
            assert!(!abandoned(5, checkpoint, Some(9)) && !abandoned(6, checkpoint, None));
        }
    }
}
