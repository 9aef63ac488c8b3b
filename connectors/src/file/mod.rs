//! The `filesystem` connector: files and directories as sources, directories and object stores as sinks.
//!
//! A source without `source.monitor-interval` reads the files that are there when the job first starts, and ends.
//!
//! A sink closes its files at every checkpoint, so that files need not be closed by time (`rollover-interval`), and gives
//! them their names once the checkpoint is in the log. One worker does that for all: **workers on several machines need a
//! directory that all of them share**, or an object store. So do sources: any worker may have to read any file.

mod content;
mod cuts;
mod fingerprint;
mod head;
mod local_sink;
mod names;
mod object_commit;
mod object_sink;
mod part;
mod path;
mod pieces;
mod position;
mod reader;
#[cfg(test)]
mod s3_tests;
mod shares;
mod source;
mod split;
mod stream;
mod table;
mod utf16;
mod watch;

pub use names::is_result_of;
pub(crate) use source::FileSource;

use crate::format::Format;
use holdfast_dataflow::connector::{ConnectorError, Sink};
use holdfast_dataflow::graph::TableSpec;
use holdfast_storage::S3Settings;
use std::sync::Arc;
use table::TableOptions;

/// A checked sink table: local files, or an object store by the path's scheme.
pub(crate) fn sink(table: &TableSpec, s3: &S3Settings) -> Result<Arc<dyn Sink>, ConnectorError> {
    let (options, TableOptions { roll_bytes, .. }) = TableOptions::new(table)?;
    let path = options.required("path", "a directory, memory://… or s3://bucket/prefix")?;
    let format = Format::new(&options)?;
    if path.starts_with("memory://") || path.starts_with("s3://") {
        return Ok(Arc::new(object_sink::ObjectSink::open(
            &options, path, s3, format, roll_bytes,
        )?));
    }
    let directory = path::resolve(&options, path)?;
    Ok(Arc::new(local_sink::LocalSink::new(
        directory, format, roll_bytes,
    )))
}

#[cfg(test)]
mod coding_tests;
#[cfg(test)]
mod commit_tests;
#[cfg(test)]
mod growing_tests;
#[cfg(test)]
mod oddity_tests;
#[cfg(test)]
mod piece_tests;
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
