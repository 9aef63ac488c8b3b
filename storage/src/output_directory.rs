//! Tells a job's output directory from another directory at the same path, such as an empty mount point.
//!
//! A worker sees the job's directory if it finds the job's marker file there, or if the path is on the job's file system.
//! The marker covers workers that mount the directory differently, and the file system covers a loader that has deleted the
//! marker. docs/internals/adr/0068 has the reasons, and 0112 those of the checks before a job's first write.

use crate::create_dirs_durably;
use crate::mounts::{Mount, declared_points, is_mounted_at, mount_of, resolve};
use holdfast_common::JobId;
use holdfast_proto::snapshot::OutputDirectory;
use holdfast_runtime::security::cluster_files::{self, ClusterFileError};
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Why a worker cannot use an output directory.
#[derive(Debug, thiserror::Error)]
pub enum OutputDirectoryError {
    /// Another directory is at its path, or none.
    #[error(
        "the job's output directory '{}' is not mounted on this worker: {evidence}, and the path is on {found} here. Mount \
         the directory. If it has moved on purpose, create the empty file '{}'",
        .path.display(),
        .marker.display()
    )]
    NotMounted {
        path: PathBuf,
        /// The job's marker file in it.
        marker: PathBuf,
        /// What shows that the path belongs on another file system.
        evidence: String,
        /// This worker's file system.
        found: String,
    },
    /// It is missing, and cannot be created.
    #[error("cannot create the directory '{}': {source}", .path.display())]
    Create {
        path: PathBuf,
        /// The error of the file system.
        source: std::io::Error,
    },
    /// No job may write it.
    #[error(transparent)]
    OfCluster(#[from] ClusterFileError),
}

/// A local directory that a job writes. All calls block.
#[derive(Debug, Clone)]
pub struct JobDirectory {
    pub job: JobId,
    pub path: PathBuf,
}

impl JobDirectory {
    fn marker(&self) -> PathBuf {
        self.path.join(format!(".holdfast-{}", self.job))
    }

    fn not_mounted(&self, evidence: String) -> OutputDirectoryError {
        OutputDirectoryError::NotMounted {
            path: self.path.clone(),
            marker: self.marker(),
            evidence,
            found: mount_of(&self.path),
        }
    }

    /// The entry of this directory's path.
    #[must_use]
    pub fn among<'a>(&self, directories: &'a [OutputDirectory]) -> Option<&'a OutputDirectory> {
        let path = self.path.display().to_string();
        directories.iter().find(|directory| directory.path == path)
    }

    /// Checks a directory that is new to the job against this machine's configuration, and against the `mount_points` of the
    /// cluster's workers.
    ///
    /// # Errors
    /// If the path is below a mount point on which nothing is mounted here, and has no marker.
    pub fn require_mount(&self, mount_points: &[String]) -> Result<(), OutputDirectoryError> {
        self.require_mount_by(Path::new("/etc"), mount_points)
    }

    fn require_mount_by(&self, etc: &Path, mount_points: &[String]) -> Result<(), OutputDirectoryError> {
        if self.has_marker() {
            return Ok(());
        }
        let (path, own) = (resolve(&self.path), Mount::of(&self.path).point);
        let is_missing = |point: &Path| path.starts_with(point) && !own.starts_with(point);
        if let Some((point, file)) = declared_points(etc)
            .into_iter()
            .find(|(point, _)| is_missing(point))
        {
            let evidence = format!("{} declares a mount at '{}'", file.display(), point.display());
            return Err(self.not_mounted(evidence));
        }
        // A file server has the directory on another file system than its clients, but not at a bare mount point.
        let mut points = mount_points.iter().map(Path::new);
        match points.find(|point| is_missing(point) && is_bare(point, &path)) {
            Some(point) => {
                Err(self.not_mounted(format!("a worker has reported a mount at '{}'", point.display())))
            }
            None => Ok(()),
        }
    }

    /// Checks a directory against those that the job's ancestor has written. A user may have moved the output since, with its
    /// files, or replaced its file system.
    ///
    /// # Errors
    /// If the path has left the mount point that it was below, and has no files.
    pub fn require_earlier_mount(&self, earlier: &[OutputDirectory]) -> Result<(), OutputDirectoryError> {
        let Some(OutputDirectory { mount, .. }) = self.among(earlier) else {
            return Ok(());
        };
        let has_left_mount =
            !is_mounted_at(mount, Path::new("/")) && !is_mounted_at(mount, &Mount::of(&self.path).point);
        match has_left_mount && is_empty_or_missing(&self.path) {
            true => Err(self.not_mounted(format!("the job that it continues has written to {mount}"))),
            false => Ok(()),
        }
    }

    /// The identity of the directory that this process sees. It writes nothing.
    ///
    /// # Errors
    /// If `known` has another identity for the path.
    pub fn identify(&self, known: &[OutputDirectory]) -> Result<OutputDirectory, OutputDirectoryError> {
        let path = self.path.display().to_string();
        let mount = mount_of(&self.path);
        let content = std::fs::read_to_string(self.marker()).ok();
        let marked = content.as_deref().map(str::trim);
        let id = match self.among(known) {
            None => marked.filter(|id| !id.is_empty()).unwrap_or(&mount).to_owned(),
            // An empty marker is the user's.
            Some(known)
                if known.mount == mount || marked.is_some_and(|id| id.is_empty() || id == known.id) =>
            {
                known.id.clone()
            }
            Some(known) => return Err(self.not_mounted(format!("the job has written to {}", known.mount))),
        };
        Ok(OutputDirectory {
            path,
            id,
            mount,
            existed: self.path.is_dir(),
        })
    }

    /// As [`Self::identify`], and then creates the directory and the marker if they are missing.
    ///
    /// # Errors
    /// Also if the directory cannot be created, or is the cluster's own.
    pub fn mark(&self, known: &[OutputDirectory]) -> Result<OutputDirectory, OutputDirectoryError> {
        let found = self.identify(known)?;
        if self.marker().exists() {
            return Ok(found);
        }
        cluster_files::check(&self.path)?;
        create_dirs_durably(&self.path).map_err(|source| OutputDirectoryError::Create {
            path: self.path.clone(),
            source,
        })?;
        // The file system identifies a directory without a marker, so the marker needs neither a sync nor success.
        let _ = File::create_new(self.marker()).and_then(|mut file| writeln!(file, "{}", found.id));
        // Another worker's marker may have come first.
        let id = self.identify(known)?.id;
        Ok(OutputDirectory { id, ..found })
    }

    /// Whether the job's marker file is there.
    #[must_use]
    pub fn has_marker(&self) -> bool {
        self.marker().exists()
    }

    /// Removes the marker of a job that has ended.
    pub fn unmark(&self) {
        // A marker that stays is one hidden file.
        let _ = std::fs::remove_file(self.marker());
    }
}

fn is_empty_or_missing(directory: &Path) -> bool {
    has_only(directory, None)
}

/// Whether a directory is missing, or has no other entry than this one.
fn has_only(directory: &Path, name: Option<&OsStr>) -> bool {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| Some(&*entry.file_name()) == name)),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    }
}

/// Whether a mount point has nothing but the directories that lead to `path`.
fn is_bare(point: &Path, path: &Path) -> bool {
    let mut below = path.ancestors().take_while(|directory| *directory != point);
    is_empty_or_missing(path)
        && below.all(|directory| {
            (directory.parent()).is_some_and(|parent| has_only(parent, directory.file_name()))
        })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn directory(root: &tempfile::TempDir) -> JobDirectory {
        JobDirectory {
            job: JobId(7),
            path: root.path().join("exports/out"),
        }
    }

    /// What a worker with another file system at the path has recorded.
    fn elsewhere(directory: &JobDirectory) -> [OutputDirectory; 1] {
        [OutputDirectory {
            path: directory.path.display().to_string(),
            id: "first".to_owned(),
            mount: "nfs4 at '/data'".to_owned(),
            existed: false,
        }]
    }

    #[test]
    fn nothing_is_created_where_the_directory_is_not_mounted() {
        let root = tempfile::tempdir().unwrap();
        let directory = directory(&root);
        let error = directory.mark(&elsewhere(&directory)).unwrap_err();
        assert!(
            matches!(error, OutputDirectoryError::NotMounted { .. }),
            "{error}"
        );
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
        // A first attempt that never started has left its own marker there.
        directory.mark(&[]).unwrap();
        assert!(directory.identify(&elsewhere(&directory)).is_err());
    }

    #[test]
    fn the_jobs_marker_or_an_empty_one_counts_on_any_file_system() {
        let root = tempfile::tempdir().unwrap();
        let directory = directory(&root);
        std::fs::create_dir_all(&directory.path).unwrap();
        for content in ["first\n", ""] {
            std::fs::write(directory.marker(), content).unwrap();
            let found = directory.mark(&elsewhere(&directory)).unwrap();
            assert_eq!((found.id.as_str(), found.mount), ("first", mount_of(root.path())));
        }
    }

    #[test]
    fn a_loader_may_remove_the_directory_and_its_parent() {
        let root = tempfile::tempdir().unwrap();
        let directory = directory(&root);
        let known = [directory.mark(&[]).unwrap()];
        assert!(!known[0].existed && directory.identify(&[]).unwrap().existed);
        std::fs::remove_dir_all(root.path().join("exports")).unwrap();
        assert_eq!(directory.mark(&known).unwrap(), known[0]);
        let marked = std::fs::read_to_string(directory.marker()).unwrap();
        assert_eq!(marked.trim(), known[0].id);
        directory.unmark();
        assert_eq!(std::fs::read_dir(&directory.path).unwrap().count(), 0);
    }

    #[test]
    fn a_declared_mount_is_required_until_a_user_marks_the_directory() {
        let (root, etc) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directory = directory(&root);
        let check = |point: &Path| {
            std::fs::write(
                etc.path().join("fstab"),
                format!("a:/b {} nfs\n", point.display()),
            )
            .unwrap();
            directory.require_mount_by(etc.path(), &[])
        };
        let exports = resolve(&root.path().join("exports"));
        for other in [
            Mount::of(root.path()).point,
            "/".into(),
            exports.with_file_name("export"),
        ] {
            check(&other).unwrap();
        }
        std::fs::create_dir_all(directory.path.join("written before")).unwrap();
        let error = check(&exports).unwrap_err().to_string();
        assert!(
            error.contains("is not mounted") && error.contains("fstab"),
            "{error}"
        );
        std::fs::write(directory.marker(), "").unwrap();
        check(&exports).unwrap();
    }

    #[test]
    fn another_workers_mount_is_required_only_at_a_bare_mount_point() {
        let root = tempfile::tempdir().unwrap();
        let directory = directory(&root);
        let elsewhere = [resolve(root.path()).display().to_string()];
        let check = || directory.require_mount_by(root.path(), &elsewhere);
        assert!(check().is_err());
        std::fs::create_dir_all(&directory.path).unwrap();
        assert!(check().is_err());
        // This worker may be the file server.
        for name in ["other", "exports/other", "exports/out/other"] {
            std::fs::write(root.path().join(name), "").unwrap();
            check().unwrap();
            std::fs::remove_file(root.path().join(name)).unwrap();
        }
    }

    #[test]
    fn a_restored_job_requires_the_earlier_mount_or_its_output() {
        let root = tempfile::tempdir().unwrap();
        let directory = directory(&root);
        let check = |mount: String| {
            let [earlier] = elsewhere(&directory);
            directory.require_earlier_mount(&[OutputDirectory { mount, ..earlier }])
        };
        let point = Mount::of(root.path()).point;
        check(format!("replaced at '{}' (inode 2, created 1)", point.display())).unwrap();
        check("ext4 at '/' of host 'another'".to_owned()).unwrap();
        assert!(check("nfs4 at '/data'".to_owned()).is_err());
        std::fs::create_dir_all(directory.path.join("moved=along")).unwrap();
        check("nfs4 at '/data'".to_owned()).unwrap();
    }
}
