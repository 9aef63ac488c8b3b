//! Reads files although a DataNode is silent.
//!
//! The library waits for such a node for `dfs.client.socket-timeout`, a minute, which is longer than a checkpoint waits for a
//! read. A shorter timeout would fail reads when all of HDFS is slow. So a read that stalls is hedged: a client with a short
//! timeout reads the next bytes too, and the first result counts.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The wait before a hedged read, and that read's wait for each DataNode. It is Hadoop's default threshold for hedged reads.
pub(super) const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// A hedged read keeps its bytes in memory.
const HEDGE_BYTES_MAX: usize = 16 << 20;

/// Two ways to read one version of a file.
#[async_trait::async_trait]
pub(super) trait HedgedFile: Send + Sync + 'static {
    /// Reads with the configured timeout.
    fn stream(&self, range: Range<usize>) -> BoxStream<'static, object_store::Result<Bytes>>;

    /// Reads the whole range with the short timeout. `None` if that fails, or if the file has changed.
    async fn hedge(&self, range: Range<usize>) -> Option<Bytes>;
}

/// The bytes of a range. Only the errors of [`HedgedFile::stream`] count.
pub(super) fn hedged<F: HedgedFile>(
    file: F,
    range: Range<usize>,
) -> BoxStream<'static, object_store::Result<Bytes>> {
    let (file, end) = (Arc::new(file), range.end);
    let start = (range.start, file.stream(range));
    let chunks = futures::stream::try_unfold(start, move |(offset, stream)| {
        next_chunk(Arc::clone(&file), offset..end, stream)
    });
    chunks.boxed()
}

/// The offset of the next byte, and the stream that begins there.
type ReadPosition = (usize, BoxStream<'static, object_store::Result<Bytes>>);

async fn next_chunk<F: HedgedFile>(
    file: Arc<F>,
    rest: Range<usize>,
    mut stream: BoxStream<'static, object_store::Result<Bytes>>,
) -> object_store::Result<Option<(Bytes, ReadPosition)>> {
    if rest.is_empty() {
        return Ok(None);
    }
    let hedge = async {
        tokio::time::sleep(HEDGE_DELAY).await;
        file.hedge(rest.start..rest.end.min(rest.start + HEDGE_BYTES_MAX))
            .await
    };
    let (chunk, is_hedged) = tokio::select! {
        biased;
        chunk = stream.next() => (chunk.transpose()?, false),
        Some(chunk) = hedge => (Some(chunk), true),
    };
    let Some(chunk) = chunk else { return Ok(None) };
    let offset = rest.start + chunk.len();
    if is_hedged && offset < rest.end {
        stream = file.stream(offset..rest.end);
    }
    Ok(Some((chunk, (offset, stream))))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::TryStreamExt;
    use tokio::time::{Instant, sleep};

    const CHUNK_BYTES: usize = 1 << 20;
    const SOCKET_TIMEOUT: Duration = Duration::from_secs(60);

    /// The first DataNode of the second chunk does not answer.
    struct StallingFile {
        content: Bytes,
        can_hedge: bool,
    }

    #[async_trait::async_trait]
    impl HedgedFile for StallingFile {
        fn stream(&self, range: Range<usize>) -> BoxStream<'static, object_store::Result<Bytes>> {
            let (content, end) = (self.content.clone(), range.end);
            let chunks = futures::stream::iter(range.step_by(CHUNK_BYTES)).then(move |start| {
                let chunk = content.slice(start..end.min(start + CHUNK_BYTES));
                async move {
                    if start / CHUNK_BYTES == 1 {
                        sleep(SOCKET_TIMEOUT).await;
                    }
                    Ok(chunk)
                }
            });
            chunks.boxed()
        }

        async fn hedge(&self, range: Range<usize>) -> Option<Bytes> {
            self.can_hedge.then(|| self.content.slice(range))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_read_goes_on_with_its_hedge_or_waits() {
        let content = Bytes::from(Vec::from_iter(0..251_u8).repeat(80_000));
        for (range, can_hedge, took) in [
            (7..7, true, Duration::ZERO),
            (7..CHUNK_BYTES, true, Duration::ZERO),
            (7..3 * CHUNK_BYTES, true, HEDGE_DELAY),
            (7..content.len(), true, HEDGE_DELAY),
            (7..content.len(), false, SOCKET_TIMEOUT),
        ] {
            let began = Instant::now();
            let file = StallingFile {
                content: content.clone(),
                can_hedge,
            };
            let chunks: Vec<Bytes> = hedged(file, range.clone()).try_collect().await.unwrap();
            assert!(chunks.concat() == content[range.clone()], "{range:?}");
            assert_eq!(began.elapsed(), took, "{range:?}");
        }
    }
}
