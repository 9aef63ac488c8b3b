//! Navigates DER by position.

use super::KeyStoreError;
use der::asn1::AnyRef;
use der::{Decode, Reader, SliceReader};

pub(super) fn children(parent: AnyRef<'_>) -> Result<Vec<AnyRef<'_>>, KeyStoreError> {
    let mut reader = SliceReader::new(parent.value())?;
    let mut children = Vec::new();
    while !reader.is_finished() {
        children.push(AnyRef::decode(&mut reader)?);
    }
    Ok(children)
}

pub(super) fn descend<'a>(from: AnyRef<'a>, path: &[usize]) -> Result<AnyRef<'a>, KeyStoreError> {
    path.iter().try_fold(from, |parent, index| {
        children(parent)?
            .get(*index)
            .copied()
            .ok_or(KeyStoreError::Damaged)
    })
}
