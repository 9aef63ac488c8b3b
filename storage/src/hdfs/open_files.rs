//! Files that a writer still has open.
//!
//! A NameNode knows only roughly how long such a file is, so its length may end within a record. The library cannot read the
//! last block at all, and its adapter panics if it is asked to.

use super::read::{HedgedFile, hedged};
use super::threads::{CallThread, without_panics};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use hdfs_native::file::FileReader;
use hdfs_native::{Client, HdfsError};
use hdfs_native_object_store::HdfsObjectStore;
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetResult, GetResultPayload, ObjectMeta, ObjectStore, ObjectStoreExt, Result,
};
use std::ops::Range;

/// Block sizes are multiples of it.
const BLOCK_UNIT_BYTES: u64 = 1 << 20;

/// A store that shows files before their writers have closed them.
#[async_trait::async_trait]
pub trait OpenFiles: Send + Sync {
    /// Whether a writer has begun the file's last block, and has not finished it. `false` for a missing file.
    ///
    /// # Errors
    /// If the store does not answer.
    async fn is_being_written(&self, path: &Path) -> Result<bool>;
}

pub(super) async fn is_being_written(client: &Client, path: &Path) -> Result<bool> {
    let file = format!("/{path}");
    let found = futures::future::try_join(client.get_file_info(&file), client.get_content_summary(&file));
    match found.await.map_err(|error| store_error(path, error)) {
        Ok((status, summary)) => Ok(has_unfinished_block(
            summary.length,
            status.blocksize.unwrap_or(0),
            status.replication.unwrap_or(0),
            summary.space_consumed,
        )),
        Err(Error::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The library has no `isFileClosed`. But a NameNode charges an unfinished block to the quota at its full size.
fn has_unfinished_block(length: u64, block_bytes: u64, replicas: u32, charged_bytes: u64) -> bool {
    let with_full_block = length
        .checked_div(block_bytes)
        .map(|blocks| (blocks + 1) * block_bytes * u64::from(replicas));
    charged_bytes > 0 && with_full_block == Some(charged_bytes)
}

/// Reads as the adapter does, but refuses the end of a file that is being written.
pub(super) async fn get(
    client: Client,
    hedging: Client,
    thread: CallThread,
    path: &Path,
    options: GetOptions,
) -> Result<GetResult> {
    let (is_head, wanted) = (options.head, options.range.clone());
    let objects = HdfsObjectStore::new(client.clone());
    let mut result = objects.get_opts(path, options.with_head(true)).await?;
    if is_head {
        return Ok(result);
    }
    let size = result.meta.size;
    result.range = match wanted {
        Some(range) => range.as_range(size).map_err(failed)?,
        None => 0..size,
    };
    let reader = client.read(&format!("/{path}")).await;
    let reader = reader.map_err(|error| store_error(path, error))?;
    let start = usize::try_from(result.range.start).map_err(failed)?;
    let end = usize::try_from(result.range.end).map_err(failed)?;
    // Until its writer flushes, an unfinished block adds nothing to the length.
    let ends_with_block = size > 0 && result.range.end == size && size.is_multiple_of(BLOCK_UNIT_BYTES);
    if end > reader.file_length() || (ends_with_block && is_being_written(&client, path).await?) {
        return Err(failed(
            "the file is still being written, and can be read when its writer has closed it",
        ));
    }
    let file = OpenedHdfsFile {
        reader,
        hedging,
        thread,
        path: path.clone(),
        version: result.meta.clone(),
    };
    result.payload = GetResultPayload::Stream(hedged(file, start..end));
    Ok(result)
}

struct OpenedHdfsFile {
    reader: FileReader,
    hedging: Client,
    thread: CallThread,
    path: Path,
    version: ObjectMeta,
}

#[async_trait::async_trait]
impl HedgedFile for OpenedHdfsFile {
    fn stream(&self, range: Range<usize>) -> BoxStream<'static, Result<Bytes>> {
        let bytes = self.reader.read_range_stream(range.start, range.len());
        without_panics(bytes.map_err(failed).boxed())
    }

    async fn hedge(&self, range: Range<usize>) -> Option<Bytes> {
        let (client, path, version) = (self.hedging.clone(), self.path.clone(), self.version.clone());
        let read = async move {
            let reader = client.read(&format!("/{path}")).await.map_err(failed)?;
            // After the opening, so that the reader is of this version too.
            let objects = HdfsObjectStore::new(client);
            if objects.head(&path).await? != version || reader.file_length() < range.end {
                return Ok(None);
            }
            let bytes = reader
                .read_range(range.start, range.len())
                .await
                .map_err(failed)?;
            Ok((bytes.len() == range.len()).then_some(bytes))
        };
        self.thread.run(read).await.ok()?
    }
}

pub(super) fn failed(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Generic {
        store: "HDFS",
        source: source.into(),
    }
}

fn store_error(path: &Path, error: HdfsError) -> Error {
    let is_missing = match &error {
        HdfsError::RPCError(class, _) => class == "java.io.FileNotFoundException",
        other => matches!(other, HdfsError::FileNotFound(_)),
    };
    match is_missing {
        true => Error::NotFound {
            path: path.to_string(),
            source: Box::new(HdfsError::FileNotFound(format!("/{path}"))),
        },
        false => failed(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_block_shows_in_the_quota() {
        const BLOCK: u64 = 1 << 20;
        for (length, replicas, charged, is_unfinished) in [
            (0, 1, 0, false),
            (290, 1, 290, false),
            (290, 1, BLOCK, true),
            (BLOCK, 1, BLOCK, false),
            (BLOCK, 1, 2 * BLOCK, true),
            (BLOCK + 1, 3, 3 * BLOCK + 3, false),
            (BLOCK + 1, 3, 6 * BLOCK, true),
            (0, 0, 0, false),
        ] {
            let found = has_unfinished_block(length, BLOCK, replicas, charged);
            assert_eq!(found, is_unfinished, "{length} bytes, {charged} charged");
        }
        assert!(!has_unfinished_block(0, 0, 0, 7), "a directory has no blocks");
    }
}
