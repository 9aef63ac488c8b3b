//! Parses the option `path` into a local path or the URL of an object store. Does no IO.

use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use std::path::PathBuf;

/// The URL of a path on an object store. Flink has a scheme for each of its S3 clients.
pub(super) fn object_url(text: &str) -> Option<String> {
    match text.split_once("://")? {
        ("s3" | "s3a" | "s3p" | "s3n", rest) => Some(format!("s3://{rest}")),
        ("memory", _) => Some(text.to_owned()),
        _ => None,
    }
}

/// An absolute path: `file://` is taken off, a relative path begins at the process's working directory.
pub(super) fn resolve(options: &Options<'_>, text: &str) -> Result<PathBuf, ConnectorError> {
    let path = match text.strip_prefix("file:") {
        Some(rest) => {
            let rest = rest.strip_prefix("//").unwrap_or(rest);
            if !rest.starts_with('/') {
                return Err(options.invalid("path", "is not an absolute file URL; write file:///path"));
            }
            rest
        }
        None if text.contains("://") => {
            return Err(options.invalid(
                "path",
                "has a scheme that is not supported here: sources read local files, sinks also write memory:// and s3://",
            ));
        }
        None => text,
    };
    std::path::absolute(path).map_err(|e| options.invalid("path", &format!("cannot be resolved: {e}")))
}
