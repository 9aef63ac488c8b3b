//! The paths in snapshot storage. No path is spelled anywhere else.
//!
//! ```text
//! <root>/<cluster>/jobs/<job>/chk/<checkpoint>/a<attempt>/v<vertex>-<subtask>.part   one subtask's state
//! <root>/<cluster>/jobs/<job>/chk/<checkpoint>/a<attempt>/v<vertex>-<subtask>-<n>.keyed   a range of its key groups
//! <root>/<cluster>/jobs/<job>/chk/<checkpoint>/a<attempt>/manifest                   the self-contained manifest
//! <root>/<cluster>/jobs/<job>/chk/<checkpoint>/a<attempt>/positions                  its copy, if a source needs one
//! <root>/<cluster>/records/<job>/<position>                                          a job as the log had it, for recovery
//! <root>/<cluster>/takeovers/<generation>                                            stops the generation before
//! <root>/<cluster>/backups/<position>                                                the replicated state, for recovery
//! <root>/<cluster>/artifacts/<sha256>                                                a jar or a Python file
//! <root>/<cluster>/artifacts/<sha256>.retired-<n>                                    an unused one, before it is deleted
//! <root>/<cluster>/artifacts/<sha256>.backup-<position>                              says that a backup needs it
//! <root>/<cluster>/probe                                                             written by workers that probe their access
//! <root>/<cluster>/probe-<coordinator>                                               the same for a coordinator
//! <root>/<cluster>/roll-call                                                         a new namesake asks whether it is alive
//! <root>/<cluster>/roll-call-answer                                                  its leader says so
//! <root>/<cluster>/check/object                                                      tests a new storage, and is deleted again
//! <root>/<cluster>/mark                                                              says that this is the cluster's storage
//! <root>/addresses/<cluster's name>/<host>                                           where a coordinator has last started
//! ```
//! A zombie can only write under its own attempt, which is never read. A keyed object outlives the checkpoint
//! that wrote it while later ones name it, also those of later attempts.

use crate::{AttemptId, CheckpointId, ClusterId, JobId, VertexId};

/// The last part of a [`mark`].
pub const MARK_FILE: &str = "mark";
/// The content of a [`mark`], for an administrator who finds it.
pub const MARK_TEXT: &str =
    "The checkpoints of a Holdfast cluster lie here. Without this file it does not use them.\n";
/// The file that marks a coordinator's data directory in the same way, and its first bytes.
pub const IDENTITY_FILE: &str = "identity";
pub const IDENTITY_MAGIC: &[u8; 8] = b"HFIDENT\0";

/// The object that is there if a storage is a cluster's own.
#[must_use]
pub fn mark(cluster: ClusterId) -> String {
    format!("{cluster}/{MARK_FILE}")
}

/// The directory in which a leader tests a storage before it marks it.
#[must_use]
pub fn check_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/check")
}

/// The mark of the cluster whose object this is.
#[must_use]
pub fn mark_beside(path: &str) -> Option<String> {
    let (cluster, _) = path.split_once('/')?;
    Some(format!("{cluster}/{MARK_FILE}"))
}

/// The address of a coordinator's host. It is stored under the cluster's configured name, since a new worker knows no other.
#[must_use]
pub fn address(cluster_name: &str, host: &str) -> String {
    let part = |text: &str| -> String {
        let escape = |(at, byte): (usize, u8)| match byte.is_ascii_alphanumeric()
            || (at > 0 && b"-.".contains(&byte))
        {
            true => char::from(byte).to_string(),
            false => format!("_{byte:02x}"),
        };
        text.bytes().enumerate().map(escape).collect()
    };
    format!("addresses/{}/{}", part(cluster_name), part(host))
}

/// The objects by which generations stop the ones before.
#[must_use]
pub fn takeovers_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/takeovers")
}

/// The object that is there once a [generation](crate::generation) has begun.
#[must_use]
pub fn takeover(cluster: ClusterId, generation: u32) -> String {
    format!("{}/{generation}", takeovers_prefix(cluster))
}

/// The records of all jobs. They are stored apart from checkpoints, so that one short listing finds them.
#[must_use]
pub fn records_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/records")
}

#[must_use]
pub fn job_records_prefix(cluster: ClusterId, job: JobId) -> String {
    format!("{}/{job}", records_prefix(cluster))
}

/// A job as the log had it at a position.
#[must_use]
pub fn record(cluster: ClusterId, job: JobId, position: u64) -> String {
    format!("{}/{position:020}", job_records_prefix(cluster, job))
}

/// The job and the position of a [`record`].
#[must_use]
pub fn parse_record(path: &str) -> Option<(JobId, u64)> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [_, "records", job, position] => Some((job.parse().ok()?, position.parse().ok()?)),
        _ => None,
    }
}

/// The object that a worker writes to show that it can.
#[must_use]
pub fn probe(cluster: ClusterId) -> String {
    format!("{cluster}/probe")
}

/// The object that a coordinator writes to show that it can. Each has its own, because stores limit the writes to one object.
#[must_use]
pub fn coordinator_probe(cluster: ClusterId, node: crate::NodeId) -> String {
    format!("{cluster}/probe-{node}")
}

/// The object by which a new cluster with the same name asks whether this one is alive.
#[must_use]
pub fn roll_call(cluster: ClusterId) -> String {
    format!("{cluster}/roll-call")
}

/// The leader's answer to a [`roll_call`].
#[must_use]
pub fn roll_call_answer(cluster: ClusterId) -> String {
    format!("{cluster}/roll-call-answer")
}

/// The backups that the leader stores.
#[must_use]
pub fn backups_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/backups")
}

/// The replicated state as the log had it at a position.
#[must_use]
pub fn backup(cluster: ClusterId, position: u64) -> String {
    format!("{}/{position:020}", backups_prefix(cluster))
}

/// The position of a [`backup`].
#[must_use]
pub fn parse_backup(path: &str) -> Option<u64> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [_, "backups", position] => position.parse().ok(),
        _ => None,
    }
}

/// The files with user code.
#[must_use]
pub fn artifacts_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/artifacts")
}

/// Whether a text is a SHA-256 digest in lower-case hexadecimal digits, and so can name an [`artifact`].
#[must_use]
pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The file with this digest.
#[must_use]
pub fn artifact(cluster: ClusterId, sha256: &str) -> String {
    format!("{}/{sha256}", artifacts_prefix(cluster))
}

/// Where an unused [`artifact`] waits for its deletion. A number is never used twice.
#[must_use]
pub fn retired_artifact(cluster: ClusterId, sha256: &str, number: u64) -> String {
    format!("{}.retired-{number}", artifact(cluster, sha256))
}

/// The empty object that keeps an [`artifact`] for the [`backup`] at a position.
#[must_use]
pub fn artifact_of_backup(cluster: ClusterId, sha256: &str, position: u64) -> String {
    format!("{}.backup-{position}", artifact(cluster, sha256))
}

/// What an object below [`artifacts_prefix`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArtifactObject {
    Current,
    /// A [`retired_artifact`].
    Retired,
    /// An [`artifact_of_backup`], with the backup's position.
    OfBackup(u64),
    /// What an interrupted write has left in a directory.
    Unfinished,
}

/// The digest and the kind of an object below [`artifacts_prefix`].
#[must_use]
pub fn parse_artifact(path: &str) -> Option<(&str, ArtifactObject)> {
    let [_, "artifacts", name] = path.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (sha256, suffix) = name.split_at_checked(64)?;
    let object = match suffix.split_once('-') {
        _ if suffix.is_empty() => ArtifactObject::Current,
        _ if suffix.contains('#') => ArtifactObject::Unfinished,
        Some((".retired", _)) => ArtifactObject::Retired,
        Some((".backup", position)) => ArtifactObject::OfBackup(position.parse().ok()?),
        _ => return None,
    };
    is_sha256(sha256).then_some((sha256, object))
}

/// The name of an [`artifact`] in a savepoint's directory.
#[must_use]
pub fn savepoint_artifact(sha256: &str) -> String {
    format!("{sha256}.artifact")
}

#[must_use]
pub fn jobs_prefix(cluster: ClusterId) -> String {
    format!("{cluster}/jobs")
}

#[must_use]
pub fn job_prefix(cluster: ClusterId, job: JobId) -> String {
    format!("{}/{job}", jobs_prefix(cluster))
}

/// The job below whose [`job_prefix`] an object is.
#[must_use]
pub fn job_of(path: &str) -> Option<JobId> {
    match path.splitn(4, '/').collect::<Vec<_>>()[..] {
        [_, "jobs", job, _] => job.parse().ok(),
        _ => None,
    }
}

/// Everything of one checkpoint by one attempt.
#[must_use]
pub fn checkpoint_prefix(
    cluster: ClusterId,
    job: JobId,
    checkpoint: CheckpointId,
    attempt: AttemptId,
) -> String {
    format!(
        "{}/chk/{:010}/a{}",
        job_prefix(cluster, job),
        checkpoint.0,
        attempt.0
    )
}

/// The state of one subtask in one checkpoint.
#[must_use]
pub fn part(
    cluster: ClusterId,
    job: JobId,
    checkpoint: CheckpointId,
    attempt: AttemptId,
    vertex: VertexId,
    subtask: u32,
) -> String {
    let prefix = checkpoint_prefix(cluster, job, checkpoint, attempt);
    format!("{prefix}/{}", part_name(vertex, subtask))
}

/// The last component of a [`part`]'s path.
#[must_use]
pub fn part_name(vertex: VertexId, subtask: u32) -> String {
    format!("v{}-{subtask}.part", vertex.0)
}

/// The name of a savepoint's manifest, as in Flink.
pub const SAVEPOINT_METADATA: &str = "_metadata";

/// The name of a savepoint's directory, as in Flink: six digits of the job and twelve of the request.
#[must_use]
pub fn savepoint_name(job: JobId, request: &str) -> String {
    let digest = crate::keygroup::key_hash(request.as_bytes()) >> 16;
    format!("savepoint-{:06x}-{digest:012x}", job.0 >> 104)
}

/// Splits the URL of a checkpoint's manifest or directory into that of snapshot storage and the manifest's path there.
#[must_use]
pub fn split_checkpoint_url(url: &str) -> Option<(&str, String)> {
    let directory = url.strip_suffix("/manifest").unwrap_or(url);
    match directory.rsplitn(7, '/').collect::<Vec<_>>()[..] {
        [attempt, _, "chk", _, "jobs", _, root] if attempt.starts_with('a') => {
            Some((root, format!("{}/manifest", &directory[root.len() + 1..])))
        }
        _ => None,
    }
}

/// A keyed object beside a [`part`].
#[must_use]
pub fn keyed(part: &str, number: usize) -> String {
    format!("{}-{number}.keyed", part.trim_end_matches(".part"))
}

/// Whether a path is that of a [`keyed`] object.
#[must_use]
pub fn is_keyed(path: &str) -> bool {
    path.ends_with(".keyed")
}

#[must_use]
pub fn manifest(cluster: ClusterId, job: JobId, checkpoint: CheckpointId, attempt: AttemptId) -> String {
    format!(
        "{}/manifest",
        checkpoint_prefix(cluster, job, checkpoint, attempt)
    )
}

/// The copy of the manifest at this path.
#[must_use]
pub fn manifest_copy(manifest: &str) -> String {
    format!("{}positions", manifest.trim_end_matches("manifest"))
}

/// The checkpoint and attempt that an object's path names, if it is under a checkpoint of `job`.
#[must_use]
pub fn parse_checkpoint_path(
    cluster: ClusterId,
    job: JobId,
    path: &str,
) -> Option<(CheckpointId, AttemptId)> {
    let rest = path.strip_prefix(&format!("{}/chk/", job_prefix(cluster, job)))?;
    let mut parts = rest.split('/');
    let checkpoint = parts.next()?.parse().ok()?;
    let attempt = parts.next()?.strip_prefix('a')?.parse().ok()?;
    parts.next()?;
    Some((CheckpointId(checkpoint), AttemptId(attempt)))
}

/// The name of the file that holds a copy of a checkpoint's object on a worker's disk: `<job>_<checkpoint>_a<attempt>_<name>`.
#[must_use]
pub fn local_copy(path: &str) -> Option<String> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [_, "jobs", job, "chk", checkpoint, attempt, name] => {
            Some(format!("{job}_{checkpoint}_{attempt}_{name}"))
        }
        _ => None,
    }
}

/// The job and the checkpoint that wrote the object of a [`local_copy`].
#[must_use]
pub fn parse_local_copy(name: &str) -> Option<(JobId, CheckpointId)> {
    let mut parts = name.split('_');
    let job = parts.next()?.parse().ok()?;
    Some((job, CheckpointId(parts.next()?.parse().ok()?)))
}

/// The checkpoint that wrote an object, if it is under a checkpoint of any job.
#[must_use]
pub fn writer_of(path: &str) -> Option<CheckpointId> {
    let (_, rest) = path.split_once("/chk/")?;
    rest.split_once('/')?.0.parse().ok().map(CheckpointId)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_name_their_checkpoint_and_attempt() {
        let (cluster, job) = (ClusterId(7), JobId(9));
        let path = part(cluster, job, CheckpointId(12), AttemptId(345), VertexId(1), 3);
        assert_eq!(
            parse_checkpoint_path(cluster, job, &path),
            Some((CheckpointId(12), AttemptId(345)))
        );
        assert_eq!(parse_checkpoint_path(cluster, JobId(8), &path), None);
        assert_eq!(mark_beside(&path), Some(mark(cluster)));
        assert_eq!((job_of(&path), job_of(&mark(cluster))), (Some(job), None));
        let copy = local_copy(&path).and_then(|name| parse_local_copy(&name));
        assert_eq!(copy, Some((job, CheckpointId(12))));
        assert_eq!(local_copy(&mark(cluster)), None);
        assert_eq!(writer_of(&path), Some(CheckpointId(12)));
    }
}
