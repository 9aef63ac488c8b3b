//! Where the scan of one split continues, and how checkpoints store that. Pure.

use holdfast_sql_client::TableLocation;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Only [`RowChecksum`]. Release 0.5.0 reads no other version.
const CHECKSUM_VERSION: u8 = 1;
const KEY_VERSION: u8 = 2;
/// As [`KEY_VERSION`], with a condition before the other fields.
const CONDITION_VERSION: u8 = 3;
/// In place of a field's length.
const NULL_LENGTH: u32 = u32::MAX;

/// Identifies the first rows of a scan.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RowChecksum {
    pub rows: u64,
    /// The sum of the rows' hashes, which does not depend on their order.
    sum: u64,
}

impl RowChecksum {
    pub(super) fn add<'a>(&mut self, row: impl IntoIterator<Item = Option<&'a [u8]>>) {
        let hash = row.into_iter().fold(0, |hash: u64, value| match value {
            Some(text) => xxh3_64_with_seed(text, hash),
            None => xxh3_64_with_seed(b"", !hash),
        });
        self.rows += 1;
        self.sum = self.sum.wrapping_add(hash);
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ScanPosition {
    pub emitted: RowChecksum,
    /// The `WHERE` clause of the scan whose rows `emitted` counts.
    pub condition: Option<Arc<str>>,
    /// The database's names of the columns that order the rows. Empty for the order in which they are stored.
    pub key: Vec<String>,
    /// Their values in the last emitted row.
    pub last_key: Vec<Option<Vec<u8>>>,
    /// The table that the rows are from, if its name depends on a search path.
    pub location: Option<TableLocation>,
    /// How many accepted losses the table's scan had met when this split last began again.
    pub losses: u32,
}

fn put_field(bytes: &mut Vec<u8>, field: Option<&[u8]>) {
    bytes.extend(
        field
            .map_or(NULL_LENGTH, |field| field.len() as u32)
            .to_le_bytes(),
    );
    bytes.extend(field.unwrap_or_default());
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// The fields up to the end of `bytes`.
fn fields(mut bytes: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        fields.push(match u32::from_le_bytes(take(&mut bytes)?) {
            NULL_LENGTH => None,
            length => Some(bytes.split_off(..length as usize)?),
        });
    }
    Some(fields)
}

impl ScanPosition {
    pub(super) fn encode(&self) -> Vec<u8> {
        let is_checksum = self.key.is_empty() && self.location.is_none() && self.losses == 0;
        let version = match self.condition {
            Some(_) => CONDITION_VERSION,
            None if is_checksum => CHECKSUM_VERSION,
            None => KEY_VERSION,
        };
        let mut bytes = vec![version];
        bytes.extend(self.emitted.rows.to_le_bytes());
        bytes.extend(self.emitted.sum.to_le_bytes());
        if version == CHECKSUM_VERSION {
            return bytes;
        }
        bytes.extend(self.losses.to_le_bytes());
        if let Some(condition) = &self.condition {
            put_field(&mut bytes, Some(condition.as_bytes()));
        }
        put_field(
            &mut bytes,
            self.location.as_ref().map(TableLocation::encode).as_deref(),
        );
        for (name, value) in self.key.iter().zip(&self.last_key) {
            put_field(&mut bytes, Some(name.as_bytes()));
            put_field(&mut bytes, value.as_deref());
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let [version] = take(&mut bytes)?;
        let mut position = Self {
            emitted: RowChecksum {
                rows: u64::from_le_bytes(take(&mut bytes)?),
                sum: u64::from_le_bytes(take(&mut bytes)?),
            },
            ..Self::default()
        };
        if version != KEY_VERSION && version != CONDITION_VERSION {
            return (version == CHECKSUM_VERSION && bytes.is_empty()).then_some(position);
        }
        position.losses = u32::from_le_bytes(take(&mut bytes)?);
        let fields = fields(bytes)?;
        let (condition, fields) = fields.split_at_checked(usize::from(version == CONDITION_VERSION))?;
        if let [condition] = condition {
            position.condition = Some(str::from_utf8((*condition)?).ok()?.into());
        }
        let (location, key) = fields.split_first()?;
        position.location = location.and_then(TableLocation::decode);
        for column in key.chunks(2) {
            let [Some(name), value] = column else {
                return None;
            };
            position.key.push(str::from_utf8(name).ok()?.to_owned());
            position.last_key.push(value.map(Vec::from));
        }
        Some(position)
    }
}
