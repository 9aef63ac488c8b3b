//! The id of one occurrence of data loss.
//!
//! A loss reaches the leader as the message of a failed task, deployment or commit, often wrapped in other errors. The id is
//! therefore a code within that message, which users also pass to `holdfast accept`.

use std::fmt;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;

/// What precedes an id in a message.
const CODE_PREFIX: &str = "data loss ";
const HEX_DIGITS: usize = 12;
/// See [`LossId::is_past`].
const PAST_BIT: u64 = 1 << (4 * HEX_DIGITS - 1);
/// See [`LossId::may_recur`].
const RECURRING_BIT: u64 = PAST_BIT >> 1;

/// Names one occurrence of a loss within a job. Every attempt that meets the occurrence computes the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LossId(pub u64);

/// Text that is not the id of a loss.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid loss id '{0}': expected the {HEX_DIGITS} hexadecimal digits that follow 'data loss' in the job's error"
)]
pub struct InvalidLossId(String);

impl LossId {
    /// The id of the loss of this kind at this occurrence. Ids are stored, so the hash never changes.
    #[must_use]
    pub fn of(kind: &str, occurrence: &str) -> Self {
        Self(xxh3_64(format!("{kind}\0{occurrence}").as_bytes()) & (RECURRING_BIT - 1))
    }

    /// The same occurrence as one that [is past](Self::is_past).
    #[must_use]
    pub fn past(self) -> Self {
        Self(self.0 | PAST_BIT)
    }

    /// Whether only the attempt that has met the loss has the evidence, so that no later one would block at it.
    #[must_use]
    pub fn is_past(self) -> bool {
        self.0 & PAST_BIT != 0
    }

    /// The same occurrence as one that [may recur](Self::may_recur).
    #[must_use]
    pub fn recurring(self) -> Self {
        Self(self.0 | RECURRING_BIT)
    }

    /// Whether a later event can have the same id, because the loss is a condition that an attempt finds when it starts, such
    /// as a missing file. Its acceptance therefore ends with the first checkpoint of an attempt.
    #[must_use]
    pub fn may_recur(self) -> bool {
        self.0 & RECURRING_BIT != 0
    }

    /// The words by which a message names the loss.
    #[must_use]
    pub fn code(self) -> String {
        format!("{CODE_PREFIX}{self}")
    }

    /// A text that may quote a user's data, changed so that it names no loss.
    #[must_use]
    pub fn escaped_in(text: &str) -> String {
        match Self::named_in(text) {
            Some(_) => text.replace(CODE_PREFIX, "data loss\\x20"),
            None => text.to_owned(),
        }
    }

    /// The first loss whose [`Self::code`] is in a message.
    #[must_use]
    pub fn named_in(message: &str) -> Option<Self> {
        let mut candidates = message.split(CODE_PREFIX).skip(1);
        candidates.find_map(|rest| rest.get(..HEX_DIGITS)?.parse().ok())
    }
}

impl fmt::Display for LossId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0HEX_DIGITS$x}", self.0)
    }
}

impl FromStr for LossId {
    type Err = InvalidLossId;

    fn from_str(text: &str) -> Result<Self, InvalidLossId> {
        let is_id = text.len() == HEX_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = u64::from_str_radix(text, 16).ok().filter(|_| is_id);
        id.map(Self).ok_or_else(|| InvalidLossId(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_wrapped_message_names_its_loss(occurrence in ".*", before in "[^d]*", after in ".*") {
            let id = LossId::of("kind", &occurrence);
            prop_assert!(!id.is_past() && !id.may_recur());
            prop_assert!(LossId::named_in(&id.past().code()).is_some_and(LossId::is_past));
            prop_assert_eq!(LossId::named_in(&format!("{before}{}: {after}", id.code())), Some(id));
        }
    }

    #[test]
    fn other_text_names_no_loss() {
        for text in [
            "",
            "data loss ",
            "data loss is possible here",
            "data loss +123456789ab",
            "0123456789ab",
        ] {
            assert_eq!(LossId::named_in(text), None, "{text}");
        }
    }
}
