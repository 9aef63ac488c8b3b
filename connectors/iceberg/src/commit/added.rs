//! Writes the manifests of the files that a snapshot adds, for the table as it is at the commit. It holds few files at a time.
//!
//! Other engines change a table between a checkpoint and its commit:
//!
//! - An equality delete in a partition applies only to files of the same partition spec. When the partitioning evolves, a
//!   compaction or another writer puts rows into the new spec. So the job's deletes become global from then on.
//! - Expiry removes a spec that no file uses. Files that were written with it go into the spec without fields, which fits any.
//! - After an upgrade to format version 3, position deletes become deletion vectors.
//! - A rollback or another writer may bring keys that a writer took for new. Then every added row deletes its key.
//! - Files that no snapshot has are removed as orphans. A snapshot that named one would fail every scan.

use super::committable::{DESCRIPTIONS_WEIGHT_MAX, DataFileGroup, description_weight, with_avro_names};
use super::deletion_vector::to_deletion_vector;
use super::manifests::{ManifestKind, SnapshotFiles, edited};
use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::options::{IcebergOptions, SKIP_LOST};
use iceberg::spec::{
    DataContentType, DataFile, DataFileFormat, Datum, FormatVersion, ManifestContentType, ManifestFile,
    ManifestWriter, PrimitiveType, Struct, UNASSIGNED_SEQUENCE_NUMBER,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::BuildHasher;

/// What a commit does about a file that is gone.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LostFiles {
    Skip,
    /// With the checkpoint that the user can name to skip them.
    Fail(u64),
}

impl LostFiles {
    /// For the files of `checkpoint`, in the commit of `completed`.
    pub(crate) fn of(options: &IcebergOptions, checkpoint: u64, completed: u64) -> Self {
        match options.skips_lost(checkpoint) {
            true => Self::Skip,
            false => Self::Fail(completed),
        }
    }

    pub(crate) fn on_missing(self, location: &str) -> Result<()> {
        let Self::Fail(checkpoint) = self else {
            tracing::warn!(
                location,
                "a missing file is left out of an Iceberg commit, as the job's options ask"
            );
            return Ok(());
        };
        Err(IcebergError::lost(format!(
            "the uncommitted file '{location}' of checkpoint {checkpoint} does not exist, perhaps because maintenance has \
             removed it as an orphan: restore it, or restore a savepoint. To go on without the rows of missing files, update the \
             job with the option '{SKIP_LOST}' = '{checkpoint}'"
        )))
    }
}

#[derive(Default)]
pub(super) struct AddedFiles {
    pub manifests: Vec<ManifestFile>,
    /// Those of the manifests, by the id of the spec and the content.
    pub kinds: BTreeMap<(i32, u8), ManifestKind>,
    /// Files of the writers that the snapshot has in another form.
    pub replaced: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    partition_hashes: HashSet<u64>,
    /// The manifests that take further files, by the ids of schema and spec and the content.
    open: BTreeMap<(i32, i32, u8), ManifestWriter>,
    open_weight: usize,
}

impl AddedFiles {
    /// `None` if the table first needs [`LoadedTable::global_spec`]. With the column ids of `deleted_key`, each data file
    /// also deletes its keys from earlier snapshots.
    pub(super) fn write<'a>(
        table: &LoadedTable,
        output: &mut SnapshotFiles,
        groups: impl Iterator<Item = &'a DataFileGroup>,
        deleted_key: Option<&[i32]>,
        lost: LostFiles,
    ) -> Result<Option<Self>> {
        let has_evolved = table.metadata.partition_specs_iter().len() > 1;
        let global_spec = table
            .global_spec()
            .map(|spec| with_avro_names(spec))
            .transpose()?;
        let mut added = Self::default();
        for group in groups {
            let Some(own_spec) = group.spec(&table.metadata).or(table.global_spec()) else {
                return Ok(None);
            };
            let Some(files) = group.read(table, own_spec)? else {
                lost.on_missing(group.staged.as_deref().unwrap_or_default())?;
                continue;
            };
            let own_spec = with_avro_names(own_spec)?;
            let locations: Vec<&str> = files.iter().map(DataFile::file_path).collect();
            let exist = table.files.exist(&locations)?;
            let mut present = Vec::new();
            for (file, exists) in files.into_iter().zip(exist) {
                if !exists {
                    lost.on_missing(file.file_path())?;
                    continue;
                }
                if let Some(key) = deleted_key.filter(|_| file.content_type() == DataContentType::Data) {
                    present.push(copy_as_deletes(table, output, &file, key)?);
                }
                present.push(file);
            }
            let fields = own_spec.fields();
            let needs_global = has_evolved
                || deleted_key.is_some_and(|key| fields.iter().any(|field| !key.contains(&field.source_id)));
            for mut file in present {
                let mut spec = &own_spec;
                match file.content_type() {
                    DataContentType::EqualityDeletes if needs_global && !spec.fields().is_empty() => {
                        let Some(global) = &global_spec else {
                            return Ok(None);
                        };
                        spec = global;
                        file = edited(&file, |copy| _ = copy.partition(Struct::empty()))?;
                    }
                    DataContentType::PositionDeletes
                        if table.metadata.format_version() == FormatVersion::V3 =>
                    {
                        added.replaced.push(file.file_path().to_owned());
                        file = to_deletion_vector(table, output, &file)?;
                    }
                    DataContentType::Data => file = without_unsafe_bounds(file)?,
                    _ => {}
                }
                let kind = ManifestKind {
                    schema: group.schema(&table.metadata).clone(),
                    spec: spec.clone(),
                    content: match file.content_type() {
                        DataContentType::Data => ManifestContentType::Data,
                        _ => ManifestContentType::Deletes,
                    },
                };
                added.add(table, output, kind, file)?;
            }
        }
        added.finish_manifests(table, output)?;
        Ok(Some(added))
    }

    fn add(
        &mut self,
        table: &LoadedTable,
        output: &mut SnapshotFiles,
        kind: ManifestKind,
        file: DataFile,
    ) -> Result<()> {
        self.count(&file);
        self.open_weight += description_weight(&file);
        let (spec_id, content) = (kind.spec.spec_id(), kind.content as u8);
        let writer = match self.open.entry((kind.schema.schema_id(), spec_id, content)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(output.manifest_writer(table, &kind)?),
        };
        writer.add_file(file, UNASSIGNED_SEQUENCE_NUMBER)?;
        self.kinds.insert((spec_id, content), kind);
        if self.open_weight >= DESCRIPTIONS_WEIGHT_MAX {
            self.finish_manifests(table, output)?;
        }
        Ok(())
    }

    fn finish_manifests(&mut self, table: &LoadedTable, output: &mut SnapshotFiles) -> Result<()> {
        self.open_weight = 0;
        for writer in std::mem::take(&mut self.open).into_values() {
            self.manifests.push(output.finish_manifest(table, writer)?);
        }
        Ok(())
    }

    /// The library's collector formats each partition, and panics at some.
    fn count(&mut self, file: &DataFile) {
        let (files_key, rows_key) = match (file.content_type(), file.file_format()) {
            (DataContentType::Data, _) => ("added-data-files", "added-records"),
            (DataContentType::EqualityDeletes, _) => {
                ("added-equality-delete-files", "added-equality-deletes")
            }
            (DataContentType::PositionDeletes, DataFileFormat::Puffin) => {
                ("added-dvs", "added-position-deletes")
            }
            (DataContentType::PositionDeletes, _) => {
                ("added-position-delete-files", "added-position-deletes")
            }
        };
        let hash = self.partition_hashes.hasher().hash_one(file.partition());
        let is_new_partition = !file.partition().fields().is_empty() && self.partition_hashes.insert(hash);
        // A deletion vector counts without the rest of its Puffin file.
        let bytes = file
            .content_size_in_bytes()
            .map_or(file.file_size_in_bytes(), i64::cast_unsigned);
        for (key, count) in [
            (files_key, 1),
            (rows_key, file.record_count()),
            ("added-files-size", bytes),
            (
                "added-delete-files",
                u64::from(file.content_type() != DataContentType::Data),
            ),
            ("changed-partition-count", u64::from(is_new_partition)),
        ] {
            *self.counts.entry(key).or_default() += count;
        }
    }

    /// Its part of the snapshot's summary.
    pub(super) fn summary(&self) -> impl Iterator<Item = (String, String)> {
        let counts = self.counts.iter().filter(|(_, count)| **count > 0);
        counts.map(|(key, count)| ((*key).to_owned(), count.to_string()))
    }
}

/// An equality delete file may have more columns than its key. It is a copy, since maintenance removes each on its own.
fn copy_as_deletes(
    table: &LoadedTable,
    output: &mut SnapshotFiles,
    data: &DataFile,
    key: &[i32],
) -> Result<DataFile> {
    let stem = data.file_path().trim_end_matches(".parquet");
    let location = format!("{stem}-{:016x}-deletes.parquet", output.snapshot_id);
    output.write(table, &location, table.files.read_existing(data.file_path())?)?;
    edited(data, |copy| {
        copy.content(DataContentType::EqualityDeletes)
            .file_path(location)
            .equality_ids(Some(key.to_vec()));
    })
}

/// Release 0.3.0 has not counted NaN. By its bounds of floats, an engine would delete a whole file with the NaN in it.
fn without_unsafe_bounds(file: DataFile) -> Result<DataFile> {
    let is_safe = |id: &i32, bound: &Datum| {
        !matches!(bound.data_type(), PrimitiveType::Float | PrimitiveType::Double)
            || file.nan_value_counts().contains_key(id)
    };
    if file.lower_bounds().iter().all(|(id, bound)| is_safe(id, bound)) {
        return Ok(file);
    }
    let safe = |bounds: &HashMap<i32, Datum>| {
        let mut bounds = bounds.clone();
        bounds.retain(|id, bound| is_safe(id, bound));
        bounds
    };
    edited(&file, |copy| {
        copy.lower_bounds(safe(file.lower_bounds()))
            .upper_bounds(safe(file.upper_bounds()));
    })
}
