//! The `filesystem` connector: files and directories as sources, directories and object stores as sinks.
//!
//! A source without `source.monitor-interval` reads the files that are there when the job first starts, and ends.
//!
//! A sink closes its files at every checkpoint, so that files need not be closed by time (`rollover-interval`), and gives
//! them their names once the checkpoint is in the log. One worker does that for all: **workers on several machines need a
//! directory that all of them share**, or an object store. So do sources: any worker may have to read any file.

mod bad_input;
mod binary;
mod cuts;
mod factory;
mod fingerprint;
mod former;
mod head;
mod in_order;
mod local_sink;
mod location;
mod names;
mod object_commit;
mod object_sink;
mod origin;
mod output;
mod part;
mod partition;
mod path;
mod pieces;
mod position;
mod reader;
mod replay;
#[cfg(test)]
mod s3_tests;
mod shares;
mod source;
mod split;
mod stream;
mod success;
mod success_rule;
mod table;
mod utf16;
mod watch;

pub(crate) use factory::FileSystemFactory;
pub use names::is_result_of;
pub(crate) use source::FileSource;

use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::graph::TableSpec;
use holdfast_storage::S3Settings;
use std::sync::Arc;

/// A checked sink table: local files, or an object store by the path's scheme.
pub(crate) fn sink(table: &TableSpec, s3: &S3Settings) -> Result<Arc<dyn Sink>, ConnectorError> {
    let (options, output) = output::Output::new(table)?;
    let path = options.required("path", "a directory, memory://… or s3://bucket/prefix")?;
    let success = output.success.clone();
    let (files, url): (Arc<dyn Sink>, _) = match path::object_url(path) {
        Some(url) => (
            Arc::new(object_sink::ObjectSink::open(&options, &url, s3, output)?),
            url,
        ),
        None => {
            let directory = path::resolve(&options, path)?;
            let url = format!("file://{}", directory.display());
            (Arc::new(local_sink::LocalSink::new(directory, output)), url)
        }
    };
    Ok(match success {
        Some(rule) => Arc::new(success::MarkingSink {
            files,
            rule,
            url,
            s3: s3.clone(),
        }),
        None => files,
    })
}

#[cfg(test)]
mod binary_tests;
#[cfg(test)]
mod change_tests;
#[cfg(test)]
mod coding_tests;
#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod growing_tests;
#[cfg(test)]
mod oddity_tests;
#[cfg(test)]
mod partition_tests;
#[cfg(test)]
mod piece_tests;
#[cfg(test)]
mod rejection_tests;
#[cfg(test)]
mod released_tests;
#[cfg(test)]
mod rename_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod return_tests;
#[cfg(test)]
mod sink_tests;
#[cfg(test)]
mod source_tests;
#[cfg(test)]
mod world_tests;
