//! Looks at where a sink would write, without creating a directory or a file.

use super::object::{ObjectTarget, wait};
use crate::{access_denied, io_error};
use futures::TryStreamExt as _;
use holdfast_dataflow::table_check::{CHECK_REQUEST_TIMEOUT, CheckResult, TableFinding};
use holdfast_runtime::security::cluster_files;
use rustix::fs::Access;
use std::io::ErrorKind;
use std::path::Path;

/// Checks that this process may write to a directory, or may create it.
pub(super) fn directory(directory: &Path) -> CheckResult {
    cluster_files::check(directory).map_err(access_denied)?;
    // A dangling link is in the way of a new directory.
    let mut existing = directory
        .ancestors()
        .filter(|path| path.symlink_metadata().is_ok());
    let nearest = existing.next().unwrap_or(directory);
    let failed = |error| io_error("write to", nearest, error);
    if !nearest.metadata().map_err(failed)?.is_dir() {
        return Err(failed(ErrorKind::NotADirectory.into()));
    }
    rustix::fs::access(nearest, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| failed(error.into()))?;
    let new = || {
        TableFinding::warning(format!(
            "'{}' does not exist; the job would create it",
            directory.display()
        ))
    };
    Ok(Vec::from_iter((nearest != directory).then(new)))
}

/// Lists the first object, which needs the bucket and a login, as a recovery does.
pub(super) fn store(target: &ObjectTarget) -> CheckResult {
    let mut objects = target.location.list(|_, _| false);
    let first = wait(2 * CHECK_REQUEST_TIMEOUT, async move { objects.try_next().await })?;
    first.map_err(|error| target.failed("list", "", &error))?;
    Ok(Vec::new())
}
