//! `jdbc`: tables of PostgreSQL and MySQL/MariaDB. A slot thread converts values and never waits for a server: each
//! subtask has a task with a connection, on threads that all such tables of the process share.

mod array;
mod cache;
mod decode;
mod encode;
mod fetcher;
mod flusher;
mod json;
mod lookup;
mod sink;
mod source;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use sink::JdbcSink;
pub(crate) use source::JdbcSource;

use std::sync::LazyLock;
use tokio_util::task::{AbortOnDropHandle, LocalPoolHandle};

/// Runs a task until it ends or its handle is dropped.
fn spawn<F: Future<Output = ()> + 'static>(
    task: impl FnOnce() -> F + Send + 'static,
) -> AbortOnDropHandle<()> {
    static POOL: LazyLock<LocalPoolHandle> = LazyLock::new(|| LocalPoolHandle::new(2));
    AbortOnDropHandle::new(POOL.spawn_pinned(task))
}
