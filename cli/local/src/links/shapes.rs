//! Turns the shape of a partition into the directions that it blocks, as pairs of sender and receiver. Pure.

/// Nothing passes from the first group to the second.
#[must_use]
pub fn one_way<T: Clone>(from: &[T], to: &[T]) -> Vec<(T, T)> {
    from.iter()
        .flat_map(|sender| to.iter().map(|receiver| (sender.clone(), receiver.clone())))
        .collect()
}

/// Nothing passes between two groups.
#[must_use]
pub fn split<T: Clone>(one: &[T], other: &[T]) -> Vec<(T, T)> {
    [one_way(one, other), one_way(other, one)].concat()
}

/// Two halves that only the node at the index `bridge` joins. The halves keep the order of `nodes`.
#[must_use]
pub fn bridge<T: Clone>(nodes: &[T], bridge: usize) -> Vec<(T, T)> {
    let others = nodes.iter().enumerate().filter(|(index, _)| *index != bridge);
    let others: Vec<T> = others.map(|(_, node)| node.clone()).collect();
    let (one, other) = others.split_at(others.len() / 2);
    split(one, other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shapes_block_only_their_directions() {
        assert_eq!(one_way(&[1], &[2, 3]), [(1, 2), (1, 3)]);
        assert_eq!(split(&[1], &[2, 3]), [(1, 2), (1, 3), (2, 1), (3, 1)]);
        assert_eq!(bridge(&[1, 2, 3], 0), [(2, 3), (3, 2)]);
        assert_eq!(bridge(&[1, 2, 3, 4, 5], 3), split(&[1, 2], &[3, 5]));
        assert_eq!(bridge(&[1, 2], 0), []);
    }
}
