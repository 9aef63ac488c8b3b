//! The `filesystem` sink: exactly-once output to a local directory, HDFS or an object store.
//!
//! `part` writes rows to temporary files. `local` and `object` make them durable at the barrier and visible at the commit.
//! `writeback` and `uploader` do most of the former between barriers.
//! `rolling` wraps either one, and merges small files before they become visible. `partition_commit` writes success files.

pub(crate) mod check;
mod commit_trigger;
mod local;
mod login;
pub(crate) mod names;
mod object;
mod object_commit;
mod object_recovery;
mod output;
mod part;
mod partition_commit;
mod rename_witness;
mod rolling;
mod store_witness;
#[cfg(test)]
pub(crate) mod tests;
mod uploader;
mod writeback;

use super::path::{self, TablePath};
use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::graph::TableSpec;
use holdfast_storage::StoreSettings;
use std::sync::Arc;

/// A checked sink table: local files, or a store by the path's scheme.
pub(crate) fn create(table: &TableSpec, stores: &StoreSettings) -> Result<Arc<dyn Sink>, ConnectorError> {
    let (options, output) = output::SinkOptions::new(table)?;
    let path = options.required("path", "a directory, or a URL such as s3://bucket/prefix")?;
    let success = output.success.clone();
    let (files, url) = match TablePath::parse(&options, path)? {
        TablePath::Remote(location) => {
            let (store, url) = (path::open(&options, &location, stores)?, location.to_string());
            let files = object::ObjectSink::new(store, url.clone(), output);
            (rolling::RollingSink::on_store(files), url)
        }
        TablePath::Local(directory) => {
            let url = format!("file://{}", directory.display());
            let files = local::LocalSink::new(directory, output);
            (rolling::RollingSink::on_directory(files), url)
        }
    };
    Ok(match success {
        Some(rule) => Arc::new(partition_commit::PartitionCommitSink {
            files,
            rule,
            url,
            stores: stores.clone(),
        }),
        None => Arc::new(files),
    })
}
