//! The change sets of a group's aggregate. Only a state that keeps its values writes less than its whole encoding.

use super::RetractableAccumulator;
use super::distinct::DistinctGroup;
use super::list::ArrivalList;
use super::pick::SortedValues;
use super::registry::unknown_tag;
use crate::state::StateError;
use crate::state::bytes::StateReader;
use crate::state::values::changes::{ChangeWriter, Incremental};

/// The first byte of a change set. These numbers are stored in checkpoints.
const WHOLE: u8 = 0;
const SORTED: u8 = 1;
const LIST: u8 = 2;
pub(super) const DISTINCT: u8 = 3;
/// Of a group's set, which is no aggregate.
pub(super) const SET: u8 = 4;

impl RetractableAccumulator {
    /// The tag and the state, if that keeps its values.
    fn container(&mut self) -> Option<(u8, &mut dyn Incremental)> {
        match self {
            Self::Sorted(values) => Some((SORTED, values as &mut dyn Incremental)),
            Self::List(list) => Some((LIST, list as &mut dyn Incremental)),
            Self::Distinct(group) => Some((DISTINCT, &mut **group as &mut dyn Incremental)),
            _ => None,
        }
    }

    /// Applies what follows the tag of a change set.
    pub(super) fn apply_tagged_changes(
        &mut self,
        tag: u8,
        from: &mut StateReader<'_>,
    ) -> Result<(), StateError> {
        if self.container().is_none_or(|(own_tag, _)| own_tag != tag) {
            *self = match tag {
                WHOLE => Self::decode(from)?,
                SORTED => Self::Sorted(SortedValues::default()),
                LIST => Self::List(ArrivalList::default()),
                DISTINCT => Self::Distinct(Box::new(DistinctGroup::new(Self::default()))),
                _ => return Err(unknown_tag(tag)),
            };
        }
        match self.container() {
            Some((_, container)) if tag != WHOLE => container.apply_changes(from),
            _ => Ok(()),
        }
    }
}

impl Incremental for RetractableAccumulator {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        if let Some((tag, container)) = self.container() {
            out.u8(tag);
            container.encode_changes(out);
            return;
        }
        out.u8(WHOLE);
        self.encode(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        let tag = from.u8()?;
        self.apply_tagged_changes(tag, from)
    }
}
