//! Snapshot storage that fails: the directory that a cluster has for itself is taken away for a while, and given back.

use crate::UnsupportedCase;
use holdfast_common::location::Location;
use holdfast_local::{IoContext, LocalError};
use std::io::Result as IoResult;
use std::path::{Path, PathBuf};

/// Attempts to restore the directory while workers recreate it.
const TRIES: u32 = 100;

/// The directory of a cluster's snapshot storage: below the cluster's own, so that no other cluster fails with it.
/// `url` is what its settings say; without any, `up` has chosen the place.
///
/// # Errors
/// Why this storage cannot be taken away.
pub fn own_directory(cluster: &Path, url: Option<&str>) -> Result<PathBuf, UnsupportedCase> {
    let dir = match url.map(|url| url.trim().trim_end_matches('/')) {
        None => cluster.join("checkpoints"),
        Some(url) => match Location::parse(url)
            .ok()
            .and_then(|location| location.local_path())
        {
            Some(path) => path,
            None => return Err(UnsupportedCase::RemoteStorage { url: url.to_owned() }),
        },
    };
    let aside = aside(&dir);
    if aside.exists() {
        return Err(UnsupportedCase::StorageStillAside { dir, aside });
    }
    let canonical = |path: &Path| {
        std::fs::canonicalize(path).io_context(|| format!("failed to access {}", path.display()))
    };
    let dir = canonical(&dir)?;
    let cluster = canonical(cluster)?;
    if dir == cluster || !dir.starts_with(&cluster) {
        return Err(UnsupportedCase::SharedStorage { dir, cluster });
    }
    Ok(dir)
}

/// Where the directory is meanwhile.
fn aside(dir: &Path) -> PathBuf {
    let mut path = dir.as_os_str().to_owned();
    path.push(".aside");
    path.into()
}

/// Puts a file in place of the directory. Permissions would not do: the cluster may run as root.
///
/// # Errors
/// If that fails; the directory is where it was then.
pub fn move_aside(dir: &Path) -> Result<(), LocalError> {
    let failed = || format!("failed to move {} aside", dir.display());
    std::fs::rename(dir, aside(dir)).io_context(failed)?;
    let note = format!(
        "`holdfast drill` has moved this directory to {} for a few seconds. If no drill runs any more: delete this file, and \
         move it back.\n",
        aside(dir).display()
    );
    if let Err(error) = std::fs::write(dir, note) {
        restore(dir)?;
        return Err(error).io_context(failed);
    }
    Ok(())
}

/// Puts the directory back, with everything that was in it.
///
/// # Errors
/// If that fails: it has to be done by hand.
pub fn restore(dir: &Path) -> Result<(), LocalError> {
    put_back(&aside(dir), dir).io_context(|| {
        format!(
            "failed to restore {}; move {} there by hand",
            dir.display(),
            aside(dir).display()
        )
    })?;
    Ok(())
}

fn put_back(aside: &Path, dir: &Path) -> IoResult<()> {
    if dir.is_file() {
        std::fs::remove_file(dir)?;
    }
    let mut outcome = std::fs::rename(aside, dir);
    for _ in 0..TRIES {
        if outcome.is_ok() || !dir.is_dir() {
            break;
        }
        // A worker has recreated the directory first: merge it into the old one.
        merge(dir, aside);
        outcome = std::fs::rename(aside, dir);
    }
    outcome
}

/// Moves the contents of `from` to the same paths in `to`. What a writer changes meanwhile is left to the next attempt.
fn merge(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).into_iter().flatten().flatten() {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() && target.is_dir() {
            merge(&source, &target);
            let _ = std::fs::remove_dir(&source);
        } else {
            let _ = std::fs::rename(&source, &target);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn write(path: PathBuf, text: &str) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn read(path: PathBuf) -> String {
        std::fs::read_to_string(path).unwrap()
    }

    #[test]
    fn storage_comes_back_as_it_was() {
        let work_dir = tempfile::tempdir().unwrap();
        let dir = work_dir.path().join("checkpoints");
        write(dir.join("a"), "1");
        move_aside(&dir).unwrap();
        assert!(std::fs::write(dir.join("b"), "2").is_err());
        assert!(std::fs::create_dir_all(dir.join("c")).is_err());
        assert!(read(dir.clone()).contains("checkpoints.aside"), "it says where");
        restore(&dir).unwrap();
        assert_eq!(read(dir.join("a")), "1");
        assert!(!aside(&dir).exists());
    }

    #[test]
    fn what_is_written_before_it_is_back_is_kept() {
        let work_dir = tempfile::tempdir().unwrap();
        let dir = work_dir.path().join("checkpoints");
        write(aside(&dir).join("job/chk/6"), "old");
        write(dir.join("job/chk/7"), "new");
        write(dir.join("other/chk/1"), "new");
        restore(&dir).unwrap();
        assert_eq!(read(dir.join("job/chk/6")), "old");
        assert_eq!(read(dir.join("job/chk/7")), "new");
        assert_eq!(read(dir.join("other/chk/1")), "new");
    }

    #[test]
    fn only_a_clusters_own_directory_is_taken_away() {
        let work_dir = tempfile::tempdir().unwrap();
        let work_dir = std::fs::canonicalize(work_dir.path()).unwrap();
        let (cluster, shared) = (work_dir.join("cluster"), work_dir.join("shared"));
        let own = cluster.join("checkpoints");
        std::fs::create_dir_all(&own).unwrap();
        std::fs::create_dir_all(&shared).unwrap();
        let url = |path: &Path| format!("file://{}/", path.display());
        assert_eq!(own_directory(&cluster, None).unwrap(), own);
        assert_eq!(own_directory(&cluster, Some(&url(&own))).unwrap(), own);
        for (url, reason) in [
            (url(&shared), "other clusters may be using it"),
            (url(&cluster), "other clusters may be using it"),
            (url(&cluster.join("gone")), "failed to access"),
            ("s3://bucket/prefix".to_owned(), "uses s3://bucket/prefix"),
        ] {
            let refusal = own_directory(&cluster, Some(&url)).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{refusal}");
        }
        move_aside(&own).unwrap();
        let refusal = own_directory(&cluster, None).unwrap_err().to_string();
        assert!(refusal.contains("an earlier drill was killed"), "{refusal}");
    }
}
