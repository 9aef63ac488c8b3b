//! The `filesystem` connector: a source and a sink for files in a local directory, on HDFS or in an object store.
//!
//! A source without `source.monitor-interval` reads the files that exist when the job first starts, and ends.
//!
//! A sink closes its files at every checkpoint. Once that is complete, it renames them, or stages them to be merged if the table
//! has a rolling interval or `auto-compaction`. One worker commits for all subtasks, so **workers on several machines need a
//! shared directory** or a store. Sources need one too: any worker may have to read any file.

mod factory;
mod option_tables;
mod options;
mod partition;
mod path;
mod rolling_policy;
mod sink;
mod source;

#[cfg(feature = "fuzzing")]
pub use source::file_position;
#[cfg(test)]
mod tests;

pub use factory::FileSystemFactory;
pub use option_tables::OPTION_TABLES;
pub use sink::names::is_result_of;

use holdfast_dataflow::connector::ConnectorError;
use holdfast_runtime::security::cluster_files::ClusterFileError;
use std::path::Path;

/// The error for a table whose path leads to a file of the cluster.
fn access_denied(error: ClusterFileError) -> ConnectorError {
    ConnectorError::definition(error.to_string()).caused_by(error)
}

/// The error of an operation on a file.
fn io_error(action: &str, path: &Path, error: std::io::Error) -> ConnectorError {
    ConnectorError::io(format!("cannot {action} '{}': {error}", path.display())).caused_by(error)
}
