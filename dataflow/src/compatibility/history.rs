//! The history of an operator's state layouts. An update rewrites no stored value: each value names its layout and is
//! converted when it is read. Every checkpoint stores the history with the operator's state.

use super::{OperatorMapping, PartsMapping};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The earlier layouts of one operator's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateHistory {
    /// By version, how each input's parts of an earlier layout become those of the current one, which has the next version.
    pub layouts: Vec<Vec<PartsMapping>>,
    /// For each input: what was last changed at this time of the table's clock, or before, expired under an earlier TTL.
    /// Runs may still hold such values, and older ones of their keys.
    pub expired_ms: Vec<Option<i64>>,
    /// The time of the table's clock from which its TTL counts, if it was removed and added again. The clock stands still
    /// without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_from_ms: Option<i64>,
    /// An update or a restore has kept state that has [`crate::outdated_state::OutdatedState::has_former_values`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_former_values: bool,
    /// An update or a restore has left it without some rows: [`super::StateMapping::leaves_rows_missing`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub misses_rows: bool,
    /// The inputs that were exhausted, and whose further rows would need state that was not stored ([`crate::ended_inputs`]).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub ended_inputs: BTreeSet<usize>,
}

/// What was last changed at the returned time or before has expired by a TTL. See [`StateHistory::ttl_from_ms`].
#[must_use]
#[inline]
pub fn expired_by_ttl(ttl_ms: Option<i64>, ttl_from_ms: Option<i64>, clock_ms: i64) -> Option<i64> {
    let expired_ms = ttl_ms.map(|ttl_ms| clock_ms.saturating_sub(ttl_ms));
    expired_ms.filter(|expired_ms| Some(*expired_ms) >= ttl_from_ms)
}

impl StateHistory {
    /// Adds an edit of state whose furthest subtask had reached `clock_ms`.
    pub fn push(&mut self, edit: &OperatorMapping, clock_ms: i64) {
        self.has_former_values |= edit.has_former_values;
        if edit.reopens_inputs {
            self.ended_inputs.clear();
        }
        if edit.layout.iter().any(|input| input.is_swapped) {
            self.layouts.iter_mut().for_each(|layout| layout.reverse());
            self.expired_ms.reverse();
            self.ended_inputs = self.ended_inputs.iter().map(|input| input ^ 1).collect();
        }
        if !edit.layout.is_empty() {
            for layout in &mut self.layouts {
                for (earlier, step) in layout.iter_mut().zip(&edit.layout) {
                    earlier.compose(step);
                }
            }
            self.layouts.push(edit.layout.clone());
        }
        self.expired_ms
            .resize(self.expired_ms.len().max(edit.former_ttl_ms.len()), None);
        for (expired_ms, ttl_ms) in self.expired_ms.iter_mut().zip(&edit.former_ttl_ms) {
            *expired_ms = expired_by_ttl(*ttl_ms, self.ttl_from_ms, clock_ms).max(*expired_ms);
        }
        let is_added = !edit.former_ttl_ms.is_empty() && edit.former_ttl_ms.iter().all(Option::is_none);
        if is_added && clock_ms > 0 {
            self.ttl_from_ms = Some(clock_ms);
        }
    }

    /// [`Self::expired_ms`] of one input; the least time of all if nothing has expired.
    #[must_use]
    pub fn input_expired_ms(&self, input: usize) -> i64 {
        self.expired_ms.get(input).copied().flatten().unwrap_or(i64::MIN)
    }

    /// As a checkpoint holds it; nothing for an operator that was never edited.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match *self == Self::default() {
            true => Vec::new(),
            false => serde_json::to_vec(self).unwrap_or_default(),
        }
    }

    /// The reverse.
    ///
    /// # Errors
    /// If it is not the JSON of a history.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        match bytes {
            [] => Ok(Self::default()),
            json => serde_json::from_slice(json),
        }
    }
}
