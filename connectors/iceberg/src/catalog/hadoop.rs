//! The Hadoop catalog: a database is a directory, and a table's versions are the files `metadata/vN.metadata.json`.
//!
//! A commit creates the next version's file if it does not exist. That excludes another writer only if both choose the same name,
//! which the table's compression decides. `version-hint.text` only says where to begin looking.

use super::metadata::{GZIP_SUFFIX, MetadataDocument, PLAIN_SUFFIX};
use super::{IcebergCatalog, LoadedTable, NewIcebergTable};
use crate::error::{IcebergError, Result};
use crate::options::{IcebergOptions, store_of};
use crate::warehouse::Warehouse;
use bytes::Bytes;
use holdfast_common::location::StoreKind;
use iceberg::TableUpdate;
use std::collections::BTreeMap;

const HINT: &str = "version-hint.text";
/// An object store has no empty directories, so a database is a directory with this file.
const DATABASE_MARKER: &str = ".database";

pub(super) struct HadoopCatalog<'a> {
    options: &'a IcebergOptions,
    /// The directory of the databases.
    root: String,
    files: Warehouse,
}

/// The `N` of `vN.metadata.json` and `vN.gz.metadata.json`.
fn version_of(file: &str) -> Option<u64> {
    let name = file
        .rsplit('/')
        .next()?
        .strip_prefix('v')?
        .strip_suffix(".metadata.json")?;
    name.trim_end_matches(".gz").parse().ok()
}

impl<'a> HadoopCatalog<'a> {
    pub(super) fn new(options: &'a IcebergOptions, warehouse: &str) -> Self {
        let base = options.base_namespace.iter();
        Self {
            options,
            root: base.fold(warehouse.to_owned(), |path, name| format!("{path}/{name}")),
            files: Warehouse::new(options, &BTreeMap::new(), &BTreeMap::new()),
        }
    }

    fn database_directory(&self) -> String {
        format!("{}/{}", self.root, self.options.database)
    }

    fn metadata_file(&self, name: &str) -> String {
        format!("{}/metadata/{name}", self.options.location())
    }

    fn directories(&self, parent: &str) -> Result<Vec<String>> {
        let names = self.files.list(parent)?;
        Ok(names
            .iter()
            .filter_map(|name| name.strip_suffix('/'))
            .map(str::to_owned)
            .collect())
    }

    /// The newest version in a table's directory.
    fn listed_version(&self, table: &str) -> Result<Option<u64>> {
        let names = self.files.list(&format!("{table}/metadata"))?;
        Ok(names.iter().filter_map(|name| version_of(name)).max())
    }

    /// The location and content of the newest version, if the version `first` exists.
    fn newest_from(&self, first: Option<u64>) -> Result<Option<(String, Bytes)>> {
        let mut newest = None;
        'versions: for version in first.into_iter().flat_map(|first| first..) {
            for suffix in [PLAIN_SUFFIX, GZIP_SUFFIX] {
                let location = self.metadata_file(&format!("v{version}{suffix}"));
                if let Some(content) = self.files.read(&location)? {
                    newest = Some((location, content));
                    continue 'versions;
                }
            }
            break;
        }
        Ok(newest)
    }

    /// `expiring_base` is the previous version's file, if the table deletes its old versions.
    fn write_version(
        &self,
        version: u64,
        document: &MetadataDocument,
        expiring_base: Option<&str>,
    ) -> Result<bool> {
        let location = self.metadata_file(&format!("v{version}{}", document.suffix()));
        let other_suffix = if document.suffix() == PLAIN_SUFFIX {
            GZIP_SUFFIX
        } else {
            PLAIN_SUFFIX
        };
        // A writer that changes the table's compression takes the version under the other name.
        if self
            .files
            .exists(&self.metadata_file(&format!("v{version}{other_suffix}")))?
            || !self.files.create(&location, document.to_bytes().into())?
        {
            return Ok(false);
        }
        // The name may have been free only because the table is far ahead. The hint would then hide all newer versions.
        if let Some(base) = expiring_base
            && !self.files.exists(base)?
        {
            self.files.discard(&location);
            return Ok(false);
        }
        if store_of(&location) == Some(StoreKind::Local) {
            // Hadoop's local file system would compare the new hint with its checksum of an older one.
            self.files.discard(&self.metadata_file(&format!(".{HINT}.crc")));
        }
        if let Err(error) = self
            .files
            .write(&self.metadata_file(HINT), version.to_string().into())
        {
            tracing::warn!(%error, "the version hint of an Iceberg table is out of date");
        }
        Ok(true)
    }
}

impl IcebergCatalog for HadoopCatalog<'_> {
    fn databases(&self) -> Result<Vec<String>> {
        self.directories(&self.root)
    }

    fn create_database(&self) -> Result<bool> {
        if self.databases()?.contains(&self.options.database) {
            return Ok(false);
        }
        let marker = format!("{}/{DATABASE_MARKER}", self.database_directory());
        match store_of(&marker) {
            // Iceberg's own catalog drops only a directory that is empty.
            Some(StoreKind::Local | StoreKind::Hdfs) => self
                .files
                .write(&marker, Bytes::new())
                .map(|()| self.files.discard(&marker))?,
            _ => self.files.write(&marker, Bytes::new())?,
        }
        Ok(true)
    }

    fn drop_database(&self) -> Result<bool> {
        if !self.databases()?.contains(&self.options.database) {
            return Ok(false);
        }
        let directory = self.database_directory();
        if let Some(name) = self
            .files
            .list(&directory)?
            .iter()
            .find(|name| *name != DATABASE_MARKER)
        {
            return Err(IcebergError::refused(format!(
                "the database is not empty: '{directory}' has '{name}'"
            )));
        }
        self.files.delete_directory(&directory).map(|()| true)
    }

    fn tables(&self) -> Result<Vec<String>> {
        let database = self.database_directory();
        let mut tables = Vec::new();
        for name in self.directories(&database)? {
            tables.extend(self.listed_version(&format!("{database}/{name}"))?.map(|_| name));
        }
        Ok(tables)
    }

    fn create_table(&self, table: NewIcebergTable) -> Result<bool> {
        let location = self.options.location();
        if table
            .location
            .as_ref()
            .is_some_and(|own| own.trim_end_matches('/') != location)
        {
            let text = format!(
                "a table of a Hadoop catalog cannot have its own 'location'; it is stored in '{location}'"
            );
            return Err(IcebergError::refused(text));
        }
        // Its first version may have been deleted.
        if self.load()?.is_some() {
            return Ok(false);
        }
        self.write_version(1, &table.first_version(location)?, None)
    }

    fn drop_table(&self) -> Result<bool> {
        let location = self.options.location();
        // A directory that is not a table stays.
        if self.listed_version(&location)?.is_none() {
            return Ok(false);
        }
        self.files.delete_directory(&location).map(|()| true)
    }

    fn load(&self) -> Result<Option<LoadedTable>> {
        let hint = self.files.read(&self.metadata_file(HINT))?;
        let mut newest =
            self.newest_from(hint.and_then(|text| str::from_utf8(&text).ok()?.trim().parse().ok()))?;
        if newest.is_none() {
            newest = self.newest_from(self.listed_version(&self.options.location())?)?;
        }
        let Some((location, content)) = newest else {
            return Ok(None);
        };
        let document = MetadataDocument::decode(&location, &content)?;
        Ok(Some(LoadedTable {
            metadata: document.parse()?,
            document,
            metadata_location: Some(location),
            files: self.files.clone(),
            login: BTreeMap::new(),
        }))
    }

    fn commit(&self, base: &LoadedTable, updates: &[TableUpdate]) -> Result<bool> {
        let location = base.metadata_location.as_deref().unwrap_or_default();
        let version = version_of(location).expect("this catalog has loaded the table from a version's file");
        let mut document = base.document.clone();
        let expired = document.begin_version(location, base.next_timestamp_ms(self.options));
        updates.iter().try_for_each(|update| document.apply(update))?;
        let deletes_versions = base.deletes_old_versions();
        // The catalog's own access to files is not pinned.
        base.files.require_mounted()?;
        let is_written = self.write_version(version + 1, &document, deletes_versions.then_some(location))?;
        base.files.require_mounted()?;
        if !is_written {
            return Ok(false);
        }
        if deletes_versions {
            expired.iter().for_each(|file| self.files.discard(file));
        }
        Ok(true)
    }
}
