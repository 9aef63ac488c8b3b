//! Parses the option `path` into a local path or a location in a store.

use holdfast_common::location::{Location, LocationError, StoreKind};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use holdfast_storage::{ObjectLocation, StorageError, StoreSettings};
use std::path::PathBuf;

/// The folder in which `holdfast-yarn` keeps the cluster key and the keytab, and HDFS's way to any file by its number.
const DENIED_FOLDERS: [&str; 2] = [".holdfast", ".inodes"];

/// Where a table's files are.
pub(super) enum TablePath {
    Local(PathBuf),
    Remote(Location),
}

impl TablePath {
    /// A relative path begins at the process's working directory.
    pub(super) fn parse(options: &Options<'_>, text: &str) -> Result<Self, ConnectorError> {
        // Listings skip hidden folders, so only the table's own path can lead there.
        let mut folders = text.trim().split('/');
        if let Some(folder) = folders.find(|folder| DENIED_FOLDERS.contains(folder)) {
            let reason = format!("cannot be used: access denied, '{folder}' can lead to a cluster's keys");
            return Err(options.invalid("path", &reason));
        }
        match Location::parse(text) {
            Ok(location) if location.kind() != StoreKind::Local => return Ok(Self::Remote(location)),
            Ok(_) | Err(LocationError::Relative(_)) => {}
            Err(error) => return Err(options.invalid("path", &format!("cannot be used: {error}"))),
        }
        // A local path keeps its spaces and slashes, which a location would lose.
        let path = text
            .strip_prefix("file:")
            .map_or(text, |rest| rest.strip_prefix("//").unwrap_or(rest));
        std::path::absolute(path)
            .map(Self::Local)
            .map_err(|e| options.invalid("path", &format!("cannot be resolved: {e}")))
    }
}

/// A table's store, or why this process cannot use it. One that only plans the table may have no credentials.
pub(super) type TableStore = Result<ObjectLocation, ConnectorError>;

/// Opens the store of a table, and refuses settings that are wrong everywhere. It sends no request.
pub(super) fn open(
    options: &Options<'_>,
    location: &Location,
    stores: &StoreSettings,
) -> Result<TableStore, ConnectorError> {
    match ObjectLocation::at(location, stores) {
        Err(StorageError::Invalid(reason)) => Err(options.invalid("path", &format!("is invalid: {reason}"))),
        opened => Ok(opened.map_err(|e| ConnectorError::io(e.to_string()).caused_by(e))),
    }
}
