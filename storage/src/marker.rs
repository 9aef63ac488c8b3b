//! Verifies that a store is the one that holds a cluster's checkpoints.
//!
//! An unmounted directory looks like an empty one. A process that used it would find every checkpoint missing, and write new
//! ones that no other process sees. So the cluster's first leader writes a marker object. A store that requires the marker
//! and lacks it rejects writes, and does not report objects as missing.

use crate::{SnapshotStore, StorageError};
use bytes::Bytes;
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_common::location::StoreKind;
use holdfast_common::{ClusterId, layout};
use holdfast_runtime::security;
use std::os::unix::fs::MetadataExt as _;

/// The permission bits of the users who are neither a directory's owner nor in its group.
const OTHERS: u32 = 0o007;
const OTHERS_WRITE: u32 = 0o002;

/// A cluster that already uses the store only gets a warning, so that its jobs go on.
fn warn_unsafe(reason: &str) {
    tracing::warn!(reason, "snapshot storage is not safe");
}

impl SnapshotStore {
    /// The same store, which from now on serves only clusters that have marked it.
    #[must_use]
    pub fn requiring_marker(self) -> Self {
        Self {
            requires_marker: true,
            ..self
        }
    }

    /// Marks the store as a cluster's. `known` are objects that the cluster has in its storage: if there are any and none of
    /// them is here, this is another storage.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if this is another storage, or does not answer. [`StorageError::Invalid`] if the cluster
    /// has not used it yet, and it is missing a guarantee that fencing relies on.
    pub async fn mark(&self, cluster: ClusterId, known: &[String]) -> Result<(), StorageError> {
        let mark = layout::mark(cluster);
        match self.read_unchecked(&mark, 0).await {
            Err(StorageError::NotFound(_)) => {}
            Err(error) => return Err(error),
            Ok(_) => {
                self.make_private(&mark).await;
                return self.warn_if_it_overwrites(&mark).await;
            }
        }
        let mut is_ours = known.is_empty();
        for path in known {
            match self.read_unchecked(path, 0).await {
                Err(StorageError::NotFound(_)) => {}
                Err(error) => return Err(error),
                Ok(_) => is_ours = true,
            }
            if is_ours {
                break;
            }
        }
        if !is_ours {
            return Err(self.wrong_storage(&mark));
        }
        // Without the marker, no process writes to the store. A directory is tested by the marker's own hard link.
        if !self.is_local() {
            match self.check_fencing(&layout::check_prefix(cluster)).await {
                Err(StorageError::Invalid(reason)) if !known.is_empty() => warn_unsafe(&reason),
                checked => checked?,
            }
        }
        self.create(&mark, Bytes::from_static(layout::MARK_TEXT.as_bytes()))
            .await?;
        self.make_private(&mark).await;
        Ok(())
    }

    /// Keeps other users from the local directory that has this object. Its group keeps its access, and so do all users if the
    /// umask lets them write, because the cluster's processes may have different users.
    pub(crate) async fn make_private(&self, object: &str) {
        let Some(mut directory) = self.file_of(object) else {
            return;
        };
        directory.pop();
        let restrict = move || {
            if directory
                .metadata()
                .is_ok_and(|found| found.mode() & OTHERS_WRITE == 0)
            {
                security::make_private(&directory, OTHERS);
            }
        };
        // The next write reports a directory that hangs.
        let _ = tokio::time::timeout(STORAGE_DEADLINE, self.threads.blocking(restrict)).await;
    }

    /// Whether the store is an object store's bucket or container. Unlike a path of a file system, its address cannot come to
    /// lead elsewhere.
    #[must_use]
    pub fn is_bucket(&self) -> bool {
        !matches!(self.location.kind, StoreKind::Local | StoreKind::Hdfs)
    }

    /// Creates the marker once more, which must fail.
    async fn warn_if_it_overwrites(&self, mark: &str) -> Result<(), StorageError> {
        if !self.is_local()
            && self
                .overwrites(mark, Bytes::from_static(layout::MARK_TEXT.as_bytes()))
                .await?
        {
            warn_unsafe(&self.missing_create_if_absent().to_string());
        }
        Ok(())
    }

    /// Refuses if the cluster of an object has not marked this store.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if it has not, or the store does not answer.
    pub async fn require_marker(&self, path: &str) -> Result<(), StorageError> {
        let Some(mark) = layout::mark_beside(path).filter(|_| self.requires_marker) else {
            return Ok(());
        };
        match self.read_unchecked(&mark, 0).await {
            Ok(_) => Ok(()),
            Err(StorageError::NotFound(_)) => Err(self.wrong_storage(&mark)),
            Err(error) => Err(error),
        }
    }

    /// Runs the write of an object only beside its cluster's marker. A directory is checked afterwards too: if its disk was
    /// unmounted after the first check, the write has succeeded below the mount point, where no other process finds it.
    pub(crate) async fn beside_marker<T>(
        &self,
        path: &str,
        write: impl Future<Output = Result<T, StorageError>>,
    ) -> Result<T, StorageError> {
        self.require_marker(path).await?;
        let written = write.await?;
        if self.location.is_directory() {
            self.require_marker(path).await?;
        }
        Ok(written)
    }

    fn wrong_storage(&self, mark: &str) -> StorageError {
        StorageError::Unavailable(format!(
            "'{}' is not where this cluster keeps its checkpoints: is the disk mounted here, and is \
             execution.checkpointing.dir the same on every coordinator and worker? The leader's log says if it \
             cannot mark the storage. If the old storage is permanently lost, create the empty file '{mark}' there",
            self.url()
        ))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fault_injection::{InjectedFault, set_faults};
    use holdfast_common::config::Configuration;

    const CLUSTER: ClusterId = ClusterId(7);

    fn store(dir: &std::path::Path) -> SnapshotStore {
        let url = format!("file://{}", dir.display());
        SnapshotStore::open(&url, &Configuration::new())
            .unwrap()
            .requiring_marker()
    }

    fn is_another(result: Result<impl Sized, StorageError>) -> bool {
        matches!(result, Err(StorageError::Unavailable(reason)) if reason.contains("mounted"))
    }

    /// `released/01c8cf5` was written by the binary of that commit.
    #[tokio::test]
    async fn the_first_releases_mark_counts() {
        let disk = tempfile::tempdir().unwrap();
        let mark = disk.path().join(layout::mark(CLUSTER));
        std::fs::create_dir_all(mark.parent().unwrap()).unwrap();
        std::fs::write(mark, include_bytes!("../released/01c8cf5/mark")).unwrap();
        let path = format!("{CLUSTER}/jobs/a");
        store(disk.path()).put_new(&path, Bytes::new()).await.unwrap();
    }

    #[tokio::test]
    async fn a_write_fails_if_the_disk_is_unmounted_just_before_it() {
        let root = tempfile::tempdir().unwrap();
        let (mount_point, disk) = (root.path().join("mnt"), root.path().join("disk"));
        let store = store(&mount_point);
        store.mark(CLUSTER, &[]).await.unwrap();
        let path = format!("{CLUSTER}/jobs/unmounted");
        let (raced, below) = (path.clone(), mount_point.join(&path));
        set_faults(Some(Box::new(move |action, path| {
            if action == "write" && path == raced {
                std::fs::rename(&mount_point, &disk).unwrap();
                std::fs::create_dir(&mount_point).unwrap();
            }
            InjectedFault::default()
        })));
        let written = store.put_new_marked(&path, Bytes::new()).await;
        set_faults(None);
        assert!(below.exists(), "the write has missed the race");
        assert!(is_another(written));
    }

    #[tokio::test]
    async fn a_directory_without_its_disk_is_not_taken_for_an_empty_storage() {
        let (disk, bare) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mounted, unmounted) = (store(disk.path()), store(bare.path()));
        let path = format!("{CLUSTER}/jobs/a");
        assert!(
            is_another(mounted.put_new(&path, Bytes::new()).await),
            "nobody has marked it"
        );
        mounted.mark(CLUSTER, &[]).await.unwrap();
        let object = mounted.put_new(&path, Bytes::from_static(b"x")).await.unwrap();
        let missing = mounted.get_by_path(&format!("{CLUSTER}/jobs/b")).await;
        assert!(matches!(missing, Err(StorageError::NotFound(_))));

        assert!(
            is_another(unmounted.get(&object).await),
            "it must not count as lost"
        );
        assert!(is_another(unmounted.put_new(&path, Bytes::new()).await));
        assert!(is_another(unmounted.put_new_marked(&path, Bytes::new()).await));
        assert!(is_another(unmounted.delete(vec![path.clone()]).await));
        mounted.delete(vec![format!("{CLUSTER}/jobs/b")]).await.unwrap();
        // What is listed is deleted, and then forgotten.
        let nothing = format!("{CLUSTER}/jobs/c");
        assert!(is_another(unmounted.list(&nothing).await));
        assert_eq!(mounted.list(&nothing).await.unwrap(), Vec::<String>::new());
        assert!(is_another(
            unmounted.mark(CLUSTER, std::slice::from_ref(&path)).await
        ));
        assert!(is_another(unmounted.get(&object).await));
        // Every leader marks it; and one that knows an object which is there may.
        mounted.mark(CLUSTER, std::slice::from_ref(&path)).await.unwrap();
        std::fs::remove_file(disk.path().join(layout::mark(CLUSTER))).unwrap();
        mounted.mark(CLUSTER, &["other".to_owned(), path]).await.unwrap();
        mounted.get(&object).await.unwrap();
    }
}
