//! Where a partition goes on. Pure.

use holdfast_dataflow::connector::ConnectorError;

const VERSION: u8 = 1;

/// A topic's partition, as split and in messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) topic: String,
    pub(super) partition: i32,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "topic '{}', partition {}", self.topic, self.partition)
    }
}

impl Place {
    /// The split's name: Kafka's own way to write a partition.
    pub(super) fn id(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    pub(super) fn parse(id: &str) -> Option<Self> {
        let (topic, partition) = id.rsplit_once('-')?;
        Some(Self {
            topic: topic.to_owned(),
            partition: partition.parse().ok()?,
        })
    }

    /// The subtask that reads it, as in Flink: partitions of a topic go round, and topics begin at different subtasks.
    pub(super) fn owner(&self, parallelism: u32) -> u32 {
        let java_hash = self.topic.encode_utf16().fold(0i32, |hash, unit| {
            hash.wrapping_mul(31).wrapping_add(i32::from(unit))
        });
        let first = (java_hash.wrapping_mul(31) & 0x7fff_ffff).cast_unsigned();
        let partition = self.partition.cast_unsigned();
        (first % parallelism.max(1) + partition % parallelism.max(1)) % parallelism.max(1)
    }
}

/// The next offset to emit, and the first that is not read any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) next: i64,
    /// `i64::MAX` if reading never ends.
    pub(super) stop: i64,
}

impl Position {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut out = vec![VERSION];
        out.extend_from_slice(&self.next.to_le_bytes());
        out.extend_from_slice(&self.stop.to_le_bytes());
        out
    }

    pub(super) fn decode(split: &str, bytes: &[u8]) -> Result<Self, ConnectorError> {
        let number = |at: usize| bytes.get(at..)?.first_chunk().map(|b| i64::from_le_bytes(*b));
        match (bytes.first(), number(1), number(9)) {
            (Some(&VERSION), Some(next), Some(stop)) if bytes.len() == 17 => Ok(Self { next, stop }),
            _ => Err(ConnectorError::Conflict(format!(
                "position of split '{split}': written by another version, or damaged"
            ))),
        }
    }

    pub(super) fn is_at_end(self) -> bool {
        self.next >= self.stop
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn partitions_go_round_and_read_back() {
        let place = |partition| Place {
            topic: "a-b.c".to_owned(),
            partition,
        };
        assert_eq!(Place::parse(&place(7).id()).unwrap(), place(7));
        let owners: Vec<u32> = (0..6).map(|p| place(p).owner(3)).collect();
        assert_eq!(owners[..3], owners[3..]);
        let mut three = owners[..3].to_vec();
        three.sort_unstable();
        assert_eq!(three, [0, 1, 2]);
        let position = Position {
            next: 5,
            stop: i64::MAX,
        };
        assert_eq!(Position::decode("x", &position.encode()).unwrap(), position);
        assert!(Position::decode("x", &position.encode()[1..]).is_err());
    }
}
