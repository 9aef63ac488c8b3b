//! Rounds show an upsert sink when all rows that follow from a source change have arrived.
//!
//! Sources read in rounds of [`ROUND_MS`], numbered by the clock, and announce each new round to all channels. A change in a
//! source table belongs to one round, and so do the rows that operators derive from it. Every task passes on the oldest and the
//! newest round of its inputs. A retraction that arrived while `newest` was n has no replacement on its way once `oldest`
//! exceeds n.
//!
//! Unlike a barrier, a round blocks no channel. Clocks that differ delay deletions, and never let one pass early.

/// The length of a round. It is what a deletion waits at an upsert sink when the channels are empty, and each round costs every
/// channel up to two small events.
pub const ROUND_MS: u64 = 100;

/// The rounds to which the next rows of a channel may belong.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rounds {
    /// All rows of earlier rounds were sent.
    pub oldest: u64,
    /// No row of a later round is sent before the next announcement.
    pub newest: u64,
}

impl Rounds {
    /// The rounds of a source at the time `now_ms`, given those that it has announced. They never go back.
    #[must_use]
    pub fn of_source(self, now_ms: u64) -> Self {
        // Round 0 marks a channel that has announced nothing.
        let round = self.newest.max(now_ms / ROUND_MS + 1);
        Self {
            oldest: round,
            newest: round,
        }
    }

    /// Milliseconds until a source begins its next round.
    #[must_use]
    pub fn next_in_ms(now_ms: u64) -> u64 {
        ROUND_MS - now_ms % ROUND_MS
    }
}
