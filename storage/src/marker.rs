//! Verifies that a store is the one that holds a cluster's checkpoints.
//!
//! An unmounted directory looks like an empty one. A process that used it would find every checkpoint missing, and write new
//! ones that no other process sees. So the cluster's first leader writes a marker object. A store that requires the marker
//! and lacks it rejects writes, and does not report objects as missing.

use crate::{SnapshotStore, StorageError};
use bytes::Bytes;
use holdfast_common::{ClusterId, layout};

/// The content of the marker, for an administrator who finds it.
const TEXT: &str =
    "The checkpoints of a Holdfast cluster lie here. Without this file it does not use them.\n";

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
    /// has not used it yet, and it ignores `If-None-Match`.
    pub async fn mark(&self, cluster: ClusterId, known: &[String]) -> Result<(), StorageError> {
        let mark = layout::mark(cluster);
        match self.read_unchecked(&mark, 0).await {
            Err(StorageError::NotFound(_)) => {}
            Err(error) => return Err(error),
            Ok(_) => return self.check_conditional_writes(&mark, true).await,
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
        let body = Bytes::from_static(TEXT.as_bytes());
        self.create(&mark, body).await?;
        self.check_conditional_writes(&mark, !known.is_empty()).await
    }

    /// Creates the marker once more, which must fail. A cluster whose store `is_in_use` only gets a warning, so that its jobs
    /// go on.
    async fn check_conditional_writes(&self, mark: &str, is_in_use: bool) -> Result<(), StorageError> {
        if self.is_local() || !self.overwrites(mark, Bytes::from_static(TEXT.as_bytes())).await? {
            return Ok(());
        }
        let reason = format!(
            "'{}' ignores If-None-Match on PUT, so an outdated process could overwrite the objects of a newer one; upgrade the \
             store, or use one with conditional writes",
            self.url()
        );
        if is_in_use {
            tracing::warn!(reason, "snapshot storage is not safe");
            return Ok(());
        }
        // Without the marker, no process writes to the store.
        if let Err(error) = self.delete(vec![mark.to_owned()]).await {
            tracing::warn!(%error, "failed to delete the marker of an unsafe store");
        }
        Err(StorageError::Invalid(reason))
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
