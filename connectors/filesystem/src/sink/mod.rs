//! The `filesystem` sink: exactly-once output to a local directory or an object store.
//!
//! `part` writes rows to temporary files. `local` and `object` make them durable at the barrier and visible at the commit.
//! `partition_commit` wraps either one and writes success files.

pub(crate) mod commit_trigger;
mod local;
mod multipart_commit;
pub(crate) mod names;
mod object;
mod output;
mod part;
mod partition_commit;
#[cfg(test)]
pub(crate) mod tests;

use super::path;
use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::graph::TableSpec;
use holdfast_storage::S3Settings;
use std::sync::Arc;

/// A checked sink table: local files, or an object store by the path's scheme.
pub(crate) fn create(table: &TableSpec, s3: &S3Settings) -> Result<Arc<dyn Sink>, ConnectorError> {
    let (options, output) = output::SinkOptions::new(table)?;
    let path = options.required("path", "a directory, memory://… or s3://bucket/prefix")?;
    let success = output.success.clone();
    let (files, url): (Arc<dyn Sink>, _) = match path::object_url(path) {
        Some(url) => (
            Arc::new(object::ObjectSink::open(&options, &url, s3, output)?),
            url,
        ),
        None => {
            let directory = path::resolve(&options, path)?;
            let url = format!("file://{}", directory.display());
            (Arc::new(local::LocalSink::new(directory, output)), url)
        }
    };
    Ok(match success {
        Some(rule) => Arc::new(partition_commit::PartitionCommitSink {
            files,
            rule,
            url,
            s3: s3.clone(),
        }),
        None => files,
    })
}
