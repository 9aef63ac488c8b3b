//! Values of several layouts in one table. An update that moves, adds or removes aggregates or columns begins a new layout and
//! rewrites nothing: a value of an earlier one is converted when it is read. This is a stored format:
//!
//! ```text
//! value = time of the last change  [tag]  the operator's own encoding
//! tag   = ff ff ff ff  version (u16)  00 80         absent for version 0
//! ```
//!
//! No operator's encoding begins like a tag: a tag is not a valid length, flag, count or time.

use super::StateError;
use super::bytes::{StateReader, StateWriter};
use holdfast_dataflow::compatibility::StateHistory;
use std::sync::Arc;

/// The version of an operator's current layout.
///
/// # Errors
/// If the operator has had more layouts than a tag can name.
pub fn current_version(history: &StateHistory) -> Result<u16, StateError> {
    u16::try_from(history.layouts.len()).map_err(|_| {
        StateError::LimitExceeded(
            "the operator's aggregates or columns were changed more than 65,535 times".to_owned(),
        )
    })
}

/// Appends the tag of a version.
#[inline]
pub fn put_version(version: u16, out: &mut StateWriter) {
    if version != 0 {
        let [low, high] = version.to_le_bytes();
        out.out
            .extend_from_slice(&[0xff, 0xff, 0xff, 0xff, low, high, 0x00, 0x80]);
    }
}

/// The version of an encoding, and what follows its tag.
#[inline]
#[must_use]
pub fn take_version(bytes: &[u8]) -> (u16, &[u8]) {
    match bytes {
        [0xff, 0xff, 0xff, 0xff, low, high, 0x00, 0x80, rest @ ..] => {
            (u16::from_le_bytes([*low, *high]), rest)
        }
        _ => (0, bytes),
    }
}

/// A stored value as the time of its last change, its version and its encoding.
pub(super) fn split(value: &[u8]) -> Result<(i64, u16, StateReader<'_>), StateError> {
    let changed_ms = StateReader::new(value).i64()?;
    let (version, encoding) = take_version(&value[size_of::<i64>()..]);
    Ok((changed_ms, version, StateReader::new(encoding)))
}

/// Brings a value from the layout of a version to the current one.
pub type Convert<V> = Arc<dyn Fn(&mut V, usize) -> Result<(), StateError> + Send + Sync>;

/// The layouts of one table.
pub(super) struct Layouts<V> {
    pub version: u16,
    pub convert: Option<Convert<V>>,
}

impl<V> Default for Layouts<V> {
    fn default() -> Self {
        Self {
            version: 0,
            convert: None,
        }
    }
}

impl<V> Layouts<V> {
    /// Converts a value that was stored with this version, unless that is the current one.
    #[inline]
    pub fn upgrade(&self, value: &mut V, version: u16) -> Result<(), StateError> {
        match &self.convert {
            _ if version == self.version => Ok(()),
            Some(convert) if version < self.version => convert(value, version.into()),
            _ => Err(unknown(version)),
        }
    }
}

/// The error for a value whose layout the operator's history lacks.
#[must_use]
pub fn unknown(version: u16) -> StateError {
    StateError::Corrupt(format!("a stored value has the unknown layout {version}"))
}
