//! Splits an operator's state chunks into objects of bounded size. Pure.
//!
//! A cut falls where the last snapshot had one if it can, so that a key group that grows changes its own object only.

use holdfast_proto::snapshot::{KeyGroupState, KeyedObject};
use prost::Message;
use std::collections::BTreeSet;

/// Bytes from which on an object ends with its key group: large enough for an object store's speed, and small enough to hold
/// several in memory. Within a key group an object ends at twice as many, and at a former cut from a quarter on.
pub(super) const OBJECT_BYTES: usize = 4 << 20;

/// Collects state chunks until they fill an object.
pub(super) struct ObjectSplitter {
    object_bytes: usize,
    /// Key groups that began an object.
    former: BTreeSet<u32>,
    chunks: Vec<KeyGroupState>,
    bytes: usize,
    has_cut: bool,
}

impl ObjectSplitter {
    /// `former` are the operator's objects of the last snapshot, in their order.
    pub(super) fn new(object_bytes: usize, former: &[&KeyedObject]) -> Self {
        let between_groups = former
            .windows(2)
            .filter(|pair| pair[0].last_group < pair[1].first_group);
        Self {
            object_bytes,
            former: between_groups.map(|pair| pair[1].first_group).collect(),
            chunks: Vec::new(),
            bytes: 0,
            has_cut: false,
        }
    }

    /// Takes the next chunk. Returns the object that ends before it.
    pub(super) fn push(&mut self, chunk: KeyGroupState) -> Option<Vec<KeyGroupState>> {
        let bytes_min = match self.chunks.last() {
            None => usize::MAX,
            Some(last) if last.key_group == chunk.key_group => 2 * self.object_bytes,
            Some(_) if self.former.contains(&chunk.key_group) => self.object_bytes / 4,
            Some(_) => self.object_bytes,
        };
        let ended = (self.bytes >= bytes_min).then(|| {
            (self.bytes, self.has_cut) = (0, true);
            std::mem::take(&mut self.chunks)
        });
        self.bytes += chunk.encoded_len();
        self.chunks.push(chunk);
        ended
    }

    /// Whether it has got no more than this.
    pub(super) fn is_within(&self, bytes: usize) -> bool {
        !self.has_cut && self.bytes <= bytes
    }

    /// The chunks behind the last cut.
    pub(super) fn rest(self) -> Vec<KeyGroupState> {
        self.chunks
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BYTES: usize = 1000;

    /// Chunks of these lengths, by key group.
    fn cut(groups: &[Vec<usize>], former: &[Vec<KeyGroupState>]) -> Vec<Vec<KeyGroupState>> {
        let named = former.iter().map(|chunks| KeyedObject {
            first_group: chunks[0].key_group,
            last_group: chunks[chunks.len() - 1].key_group,
            ..KeyedObject::default()
        });
        let named: Vec<KeyedObject> = named.collect();
        let mut cutter = ObjectSplitter::new(BYTES, &named.iter().collect::<Vec<_>>());
        let mut objects = Vec::new();
        for (key_group, lengths) in (0..).zip(groups) {
            objects.extend(lengths.iter().filter_map(|length| {
                cutter.push(KeyGroupState {
                    table: String::new(),
                    key_group,
                    data: vec![7; *length].into(),
                })
            }));
        }
        objects.push(cutter.rest());
        objects
    }

    #[test]
    fn a_key_group_that_grows_changes_one_object() {
        let mut groups = vec![vec![100]; 100];
        let before = cut(&groups, &[]);
        groups[3][0] = 500;
        let changed = |former| {
            cut(&groups, former)
                .iter()
                .filter(|object| !before.contains(object))
                .count()
        };
        assert_eq!(before.len(), 10);
        // It is cut in two. Without the former cuts all behind it shift.
        assert_eq!((changed(&before), changed(&[])), (2, 11));
    }

    proptest! {
        #[test]
        fn objects_are_bounded_and_the_same_state_is_cut_alike(
            groups in prop::collection::vec(prop::collection::vec(1..300_usize, 1..20), 1..30)
        ) {
            let objects = cut(&groups, &[]);
            let lengths: Vec<usize> = objects.iter().flatten().map(|chunk| chunk.data.len()).collect();
            prop_assert_eq!(lengths, groups.concat());
            for object in &objects {
                prop_assert!((1..2 * BYTES + 310).contains(&object.iter().map(Message::encoded_len).sum()));
            }
            prop_assert_eq!(cut(&groups, &objects), objects);
        }
    }
}
