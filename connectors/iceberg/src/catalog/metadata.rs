//! A table's metadata as JSON: how the library gets to read it, and how a commit changes it. Pure.
//!
//! A commit edits the document that it has loaded, so everything else in it stays. The library's own builder would drop the
//! branches and tags of format version 1, and it refuses partition specs that other engines have evolved.

use crate::error::{IcebergError, Result};
use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, MAIN_BRANCH, SnapshotReference, SnapshotRetention, TableMetadata};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};
use std::io::Write;

/// Iceberg's default of `write.metadata.previous-versions-max`.
const PREVIOUS_VERSIONS_DEFAULT: usize = 100;

/// How the names of metadata files end. Readers tell by it whether a file is compressed.
pub(super) const PLAIN_SUFFIX: &str = ".metadata.json";
pub(super) const GZIP_SUFFIX: &str = ".gz.metadata.json";

/// The content of a metadata file.
#[derive(Clone, Deserialize)]
pub(crate) struct MetadataDocument(Value);

/// The objects in a list that may be missing.
fn objects<'a>(parent: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    let list = parent.get_mut(key).and_then(Value::as_array_mut);
    list.into_iter().flatten().filter(|item| item.is_object())
}

fn set_default(field: &mut Value, default: impl Into<Value>) {
    if field.is_null() {
        *field = default.into();
    }
}

impl MetadataDocument {
    /// Decodes a file, whose name says whether it is compressed.
    pub(super) fn decode(location: &str, content: &[u8]) -> Result<Self> {
        Ok(
            match location.ends_with(GZIP_SUFFIX) || location.ends_with(".metadata.json.gz") {
                true => {
                    serde_json::from_reader(std::io::BufReader::new(flate2::read::GzDecoder::new(content)))?
                }
                false => serde_json::from_slice(content)?,
            },
        )
    }

    /// The library's form. Its branches are incomplete: use [`Self::reference`].
    pub(super) fn parse(&self) -> Result<TableMetadata> {
        if !self.0.is_object() || !(self.0["refs"].is_object() || self.0["refs"].is_null()) {
            let text = "invalid metadata: the table or its 'refs' is not a JSON object";
            return Err(IcebergError::refused(text.to_owned()));
        }
        let mut readable = self.0.clone();
        // Snapshots from format version 1 outlive an upgrade.
        objects(&mut readable, "snapshots")
            .for_each(|snapshot| set_default(&mut snapshot["sequence-number"], 0));
        // Format version 1 keeps a dropped partition field as `void`, even when its column is dropped too. The library needs a
        // column for it. Any will do, since the value is always NULL.
        let column_ids = self.primitive_column_ids();
        for field in objects(&mut readable, "partition-specs").flat_map(|spec| objects(spec, "fields")) {
            if field["transform"] == "void"
                && !column_ids.contains(&&field["source-id"])
                && let Some(id) = column_ids.first()
            {
                field["source-id"] = (*id).clone();
            }
        }
        Ok(serde_json::from_value(readable)?)
    }

    /// Those of the current schema, with the fields of its structs.
    fn primitive_column_ids(&self) -> Vec<&Value> {
        let schemas = self.0["schemas"].as_array().into_iter().flatten();
        let mut structs: Vec<&Value> = schemas
            .filter(|schema| schema["schema-id"] == self.0["current-schema-id"])
            .collect();
        let mut ids = Vec::new();
        while let Some(parent) = structs.pop() {
            for field in parent["fields"].as_array().into_iter().flatten() {
                match &field["type"] {
                    Value::String(_) => ids.push(&field["id"]),
                    nested => structs.push(nested),
                }
            }
        }
        ids
    }

    /// A branch or a tag.
    pub(crate) fn reference(&self, name: &str) -> Result<Option<SnapshotReference>> {
        if let Some(reference) = self.0["refs"].get(name) {
            return Ok(Some(SnapshotReference::deserialize(reference)?));
        }
        let current = self.0["current-snapshot-id"]
            .as_i64()
            .filter(|id| *id != -1 && name == MAIN_BRANCH);
        Ok(current.map(|id| SnapshotReference::new(id, SnapshotRetention::branch(None, None, None))))
    }

    /// All branches and tags, by their names.
    pub(crate) fn references(&self) -> Result<BTreeMap<String, SnapshotReference>> {
        let stored = self.0["refs"]
            .as_object()
            .into_iter()
            .flat_map(|refs| refs.keys());
        let mut references = BTreeMap::new();
        for name in stored.map(String::as_str).chain([MAIN_BRANCH]) {
            references.extend(
                self.reference(name)?
                    .map(|reference| (name.to_owned(), reference)),
            );
        }
        Ok(references)
    }

    fn push(&mut self, list: &str, item: Value) {
        match &mut self.0[list] {
            Value::Array(items) => items.push(item),
            missing => *missing = json!([item]),
        }
    }

    /// Makes this the successor of the file at `location`. Returns the files that leave the log of previous versions.
    pub(super) fn begin_version(&mut self, location: &str, now_ms: i64) -> Vec<String> {
        let previous_ms = std::mem::replace(&mut self.0["last-updated-ms"], now_ms.into());
        self.push(
            "metadata-log",
            json!({ "metadata-file": location, "timestamp-ms": previous_ms }),
        );
        let kept = self.0["properties"]["write.metadata.previous-versions-max"].as_str();
        let kept = kept
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(PREVIOUS_VERSIONS_DEFAULT)
            .max(1);
        let log = self.0["metadata-log"]
            .as_array_mut()
            .expect("an entry was just added");
        let expired = log.drain(..log.len().saturating_sub(kept));
        expired
            .filter_map(|entry| Some(entry["metadata-file"].as_str()?.to_owned()))
            .collect()
    }

    /// Does what a REST catalog does with an update.
    pub(super) fn apply(&mut self, update: &TableUpdate) -> Result<()> {
        match update {
            TableUpdate::AddSnapshot { snapshot } => {
                let mut added = serde_json::to_value(update)?["snapshot"].take();
                if self.0["format-version"] != 1 {
                    self.0["last-sequence-number"] = snapshot.sequence_number().into();
                } else if let Some(fields) = added.as_object_mut() {
                    fields.remove("sequence-number");
                }
                if let Some((first, count)) = snapshot.row_range() {
                    self.0["next-row-id"] = (first + count).into();
                }
                self.0["last-updated-ms"] = snapshot.timestamp_ms().into();
                self.push("snapshots", added);
            }
            TableUpdate::SetSnapshotRef { ref_name, reference } => {
                // An old table has only its current snapshot, and `refs` must not lack that.
                if let Some(main) = self.reference(MAIN_BRANCH)? {
                    set_default(&mut self.0["refs"][MAIN_BRANCH], serde_json::to_value(main)?);
                }
                self.0["refs"][ref_name] = serde_json::to_value(reference)?;
                if ref_name == MAIN_BRANCH {
                    self.0["current-snapshot-id"] = reference.snapshot_id.into();
                    let entry = json!({ "snapshot-id": reference.snapshot_id, "timestamp-ms": self.0["last-updated-ms"] });
                    self.push("snapshot-log", entry);
                }
            }
            TableUpdate::RemoveSnapshots { snapshot_ids } => {
                self.remove_snapshots(&snapshot_ids.iter().copied().collect());
            }
            TableUpdate::SetProperties { updates } => {
                for (key, value) in updates {
                    self.0["properties"][key] = value.as_str().into();
                }
            }
            TableUpdate::RemoveProperties { removals } => {
                if let Some(Value::Object(properties)) = self.0.get_mut("properties") {
                    properties.retain(|key, _| !removals.contains(key));
                }
            }
            TableUpdate::AddSpec { spec } if spec.fields().is_empty() => {
                self.push("partition-specs", serde_json::to_value(spec)?);
            }
            TableUpdate::UpgradeFormatVersion { format_version } => self.upgrade(*format_version)?,
            other => {
                return Err(IcebergError::refused(format!(
                    "this catalog cannot apply the update {other:?}"
                )));
            }
        }
        Ok(())
    }

    fn remove_snapshots(&mut self, ids: &HashSet<i64>) {
        let is_removed = |item: &Value| item["snapshot-id"].as_i64().is_some_and(|id| ids.contains(&id));
        for list in ["snapshots", "statistics", "partition-statistics"] {
            if let Some(Value::Array(items)) = self.0.get_mut(list) {
                items.retain(|item| !is_removed(item));
            }
        }
        // With a gap in the log, time travel would answer with the snapshot before the gap.
        if let Some(Value::Array(log)) = self.0.get_mut("snapshot-log")
            && let Some(last) = log.iter().rposition(is_removed)
        {
            log.drain(..=last);
        }
    }

    /// Adds the fields that were optional before this version.
    fn upgrade(&mut self, version: FormatVersion) -> Result<()> {
        let metadata = self.parse()?;
        let partition_ids = metadata
            .partition_specs_iter()
            .filter_map(|spec| spec.highest_field_id());
        // The ids of partition fields begin at 1000.
        set_default(
            &mut self.0["last-partition-id"],
            partition_ids.max().unwrap_or(999),
        );
        set_default(&mut self.0["last-sequence-number"], 0);
        if version == FormatVersion::V3 {
            set_default(&mut self.0["next-row-id"], 0);
        }
        let mut complete = serde_json::to_value(metadata)?;
        for key in [
            "table-uuid",
            "schemas",
            "current-schema-id",
            "partition-specs",
            "default-spec-id",
            "sort-orders",
            "default-sort-order-id",
        ] {
            set_default(&mut self.0[key], complete[key].take());
        }
        if let Some(fields) = self.0.as_object_mut() {
            fields.retain(|key, _| key != "schema" && key != "partition-spec");
        }
        self.0["format-version"] = (version as u8).into();
        Ok(())
    }

    /// How the name of its file must end.
    pub(super) fn suffix(&self) -> &'static str {
        match self.0["properties"]["write.metadata.compression-codec"].as_str() {
            Some(codec) if codec.trim().eq_ignore_ascii_case("gzip") => GZIP_SUFFIX,
            _ => PLAIN_SUFFIX,
        }
    }

    /// The content of its file.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let json = self.0.to_string().into_bytes();
        if self.suffix() == PLAIN_SUFFIX {
            return json;
        }
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        let written = encoder.write_all(&json);
        written
            .and_then(|()| encoder.finish())
            .expect("writing into memory cannot fail")
    }
}
