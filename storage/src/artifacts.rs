//! Artifacts: the files with user code, stored under their SHA-256. Every read compares the digest.
//!
//! An unused artifact is first renamed, and deleted much later under that unique name. Reads also find it there. So a
//! collector that has missed a new job, or whose request arrives late, takes nothing from that job.

use crate::store::deadline;
use crate::{ObjectLocation, SnapshotStore, StorageError, object_ref, retry_if_damaged};
use bytes::Bytes;
use holdfast_common::ClusterId;
use holdfast_common::layout::{self, ArtifactObject};
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_common::location::Location;
use holdfast_proto::snapshot::ObjectRef;
use object_store::{ObjectStoreExt, PutPayload};
use sha2::{Digest, Sha256};

/// What is in memory at once while a stored artifact is only verified.
const VERIFY_BLOCK_BYTES: u64 = 4 << 20;

fn hexadecimal(digest: &[u8]) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, StorageError> {
    let done = holdfast_runtime::blocking(work).await;
    done.map_err(|error| StorageError::Unavailable(error.to_string()))
}

/// The digest under which a file is stored. It is computed off the caller's thread.
///
/// # Errors
/// If the process is stopping.
pub async fn artifact_sha256(body: &Bytes) -> Result<String, StorageError> {
    let body = body.clone();
    off_thread(move || hexadecimal(&Sha256::digest(body))).await
}

/// The path of an artifact. A digest comes from a script, so it must not be able to name another object.
fn path_of(cluster: ClusterId, sha256: &str) -> Result<String, StorageError> {
    match layout::is_sha256(sha256) {
        true => Ok(layout::artifact(cluster, sha256)),
        false => Err(StorageError::Invalid(format!(
            "invalid SHA-256 '{sha256}'; expected 64 lower-case hexadecimal digits"
        ))),
    }
}

impl SnapshotStore {
    /// Stores an artifact, in the place of a corrupt copy too, and returns once it is durable.
    ///
    /// # Errors
    /// [`StorageError::Invalid`] if the body has another digest.
    pub async fn put_artifact(
        &self,
        cluster: ClusterId,
        sha256: &str,
        body: Bytes,
    ) -> Result<(), StorageError> {
        let path = path_of(cluster, sha256)?;
        let found = artifact_sha256(&body).await?;
        if found != sha256 {
            return Err(StorageError::Invalid(format!(
                "the file's SHA-256 is {found}, not {sha256}; it has changed, or was not sent completely"
            )));
        }
        self.beside_marker(&path, self.put_verified(&path, body))
            .await
            .map(drop)
    }

    /// Writes an object whose name has its digest. It may replace another writer's, since that has the same bytes.
    pub(crate) async fn put_verified(&self, path: &str, body: Bytes) -> Result<ObjectRef, StorageError> {
        let full = self.location.join(path)?;
        let object = object_ref(path, &body);
        let put = self.location.store.put(&full, PutPayload::from_bytes(body));
        let stored = self
            .with_timeout(deadline(object.size), "write", path, put)
            .await?;
        stored.map_err(|error| self.location.error(path, "write", &error))?;
        if !self.location.is_durable {
            self.make_durable(path, full).await?;
        }
        Ok(object)
    }

    /// Reads an artifact, also a retired one, and compares its digest.
    ///
    /// # Errors
    /// [`StorageError::NotFound`], [`StorageError::Damaged`].
    pub async fn get_artifact(&self, cluster: ClusterId, sha256: &str) -> Result<Bytes, StorageError> {
        let path = path_of(cluster, sha256)?;
        let mut found = self.read_verified(&path, sha256).await;
        if matches!(found, Err(StorageError::NotFound(_))) {
            for retired in self.list(&layout::artifacts_prefix(cluster)).await? {
                if found.is_err()
                    && layout::parse_artifact(&retired) == Some((sha256, ArtifactObject::Retired))
                {
                    found = self.read_verified(&retired, sha256).await;
                }
            }
        }
        found
    }

    pub(crate) async fn read_verified(&self, path: &str, sha256: &str) -> Result<Bytes, StorageError> {
        let size = self.size_of(path).await?;
        retry_if_damaged(|| async {
            let body = self.read(path, size.unwrap_or_default()).await?;
            let found = artifact_sha256(&body).await?;
            match found == sha256 {
                true => Ok(body),
                false => Err(StorageError::Damaged {
                    path: path.to_owned(),
                    reason: format!("its SHA-256 is {found}; upload the file again"),
                }),
            }
        })
        .await
    }

    /// The size of an artifact that is stored and not retired. It is not read.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn artifact_size(&self, cluster: ClusterId, sha256: &str) -> Result<Option<u64>, StorageError> {
        let path = path_of(cluster, sha256)?;
        let size = self.size_of(&path).await?;
        if size.is_none() {
            self.require_marker(&path).await?;
        }
        Ok(size)
    }

    /// As [`Self::artifact_size`], but it reads the artifact block by block, and a corrupt one counts as missing.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn verify_artifact(
        &self,
        cluster: ClusterId,
        sha256: &str,
    ) -> Result<Option<u64>, StorageError> {
        let Some(size) = self.artifact_size(cluster, sha256).await? else {
            return Ok(None);
        };
        let path = layout::artifact(cluster, sha256);
        let full = self.location.join(&path)?;
        let mut digest = Sha256::new();
        for start in (0..size.div_ceil(VERIFY_BLOCK_BYTES)).map(|block| block * VERIFY_BLOCK_BYTES) {
            let range = start..size.min(start + VERIFY_BLOCK_BYTES);
            let get = self.location.store.get_range(&full, range);
            let block = match self
                .with_timeout(deadline(VERIFY_BLOCK_BYTES), "read", &path, get)
                .await?
            {
                Ok(block) => block,
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                Err(error) => return Err(self.location.error(&path, "read", &error)),
            };
            digest = off_thread(move || digest.chain_update(block)).await?;
        }
        Ok((hexadecimal(&digest.finalize()) == sha256).then_some(size))
    }

    /// Renames an unused artifact to [`layout::retired_artifact`].
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn retire_artifact(
        &self,
        cluster: ClusterId,
        sha256: &str,
        number: u64,
    ) -> Result<(), StorageError> {
        let Some(size) = self.artifact_size(cluster, sha256).await? else {
            return Ok(());
        };
        let path = layout::artifact(cluster, sha256);
        let from = self.location.join(&path)?;
        let to = self
            .location
            .join(&layout::retired_artifact(cluster, sha256, number))?;
        let rename = self.location.store.rename(&from, &to);
        let renamed = self.with_timeout(deadline(size), "delete", &path, rename).await?;
        renamed.map_err(|error| self.location.error(&path, "delete", &error))
    }

    /// The size of an object, or `None` if there is none.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn size_of(&self, path: &str) -> Result<Option<u64>, StorageError> {
        let full = self.location.join(path)?;
        let head = self.location.store.head(&full);
        match self.with_timeout(STORAGE_DEADLINE, "read", path, head).await? {
            Ok(meta) => Ok(Some(meta.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.location.error(path, "read", &error)),
        }
    }

    /// Opens the bucket or the file system of a location with this store's settings. Paths in it are [`Location::path`]s.
    ///
    /// # Errors
    /// As [`ObjectLocation::at`].
    pub async fn open_root_of(&self, location: &Location) -> Result<Self, StorageError> {
        let root = location.root();
        let settings = self.settings.clone();
        off_thread(move || {
            Ok(Self {
                location: ObjectLocation::at(&root, &settings)?,
                requires_marker: false,
                threads: holdfast_runtime::ThreadQuota::new(holdfast_common::limits::DIRECTORY_THREADS_MAX),
                settings,
            })
        })
        .await?
    }

    /// Reads an object of a known size, unchecked, in the time that a slow store needs for it.
    ///
    /// # Errors
    /// [`StorageError::NotFound`] if there is none.
    pub async fn get_sized(&self, path: &str, size: u64) -> Result<Bytes, StorageError> {
        self.read(path, size).await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::config::Configuration;

    const CLUSTER: ClusterId = ClusterId(7);
    /// Of `abc`, from FIPS 180.
    const ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

    async fn with_abc(directory: &std::path::Path) -> SnapshotStore {
        let store = SnapshotStore::open(directory.to_str().unwrap(), &Configuration::new()).unwrap();
        store.put_artifact(CLUSTER, ABC, "abc".into()).await.unwrap();
        store
    }

    #[tokio::test]
    async fn a_corrupt_artifact_is_detected_and_an_upload_repairs_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = with_abc(directory.path()).await;
        std::fs::write(directory.path().join(layout::artifact(CLUSTER, ABC)), "abd").unwrap();
        let read = store.get_artifact(CLUSTER, ABC).await;
        assert!(matches!(read, Err(StorageError::Damaged { .. })));
        assert_eq!(store.verify_artifact(CLUSTER, ABC).await, Ok(None));
        store.put_artifact(CLUSTER, ABC, "abc".into()).await.unwrap();
        assert_eq!(store.verify_artifact(CLUSTER, ABC).await, Ok(Some(3)));
    }

    #[tokio::test]
    async fn only_a_body_with_its_digest_is_stored() {
        let directory = tempfile::tempdir().unwrap();
        let store = with_abc(directory.path()).await;
        let stored = store.put_artifact(CLUSTER, ABC, "ab".into()).await;
        assert!(matches!(stored, Err(StorageError::Invalid(_))));
        assert_eq!(store.get_artifact(CLUSTER, ABC).await.unwrap(), "abc");
        let read = store.get_artifact(CLUSTER, "../mark").await;
        assert!(matches!(read, Err(StorageError::Invalid(_))));
    }

    #[tokio::test]
    async fn a_retired_artifact_is_read_until_it_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let store = with_abc(directory.path()).await;
        store.retire_artifact(CLUSTER, ABC, 5).await.unwrap();
        assert_eq!(store.artifact_size(CLUSTER, ABC).await, Ok(None));
        assert_eq!(store.get_artifact(CLUSTER, ABC).await.unwrap(), "abc");
        let retired = layout::retired_artifact(CLUSTER, ABC, 5);
        store.delete(vec![retired]).await.unwrap();
        let read = store.get_artifact(CLUSTER, ABC).await;
        assert!(matches!(read, Err(StorageError::NotFound(_))));
    }
}
