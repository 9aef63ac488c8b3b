//! The leader's buffer of one query's rows: the page that each subtask offers, and the client's cursor. Pure.

use holdfast_common::limits::RESULT_PAGE_BYTES;
use holdfast_proto::control::{OfferedRows, QueryRow};
use prost::Message;
use std::collections::BTreeMap;
use std::fmt;

/// How many rows of each subtask of one attempt a client has. Its text is `ATTEMPT_SUBTASK.ROWS_SUBTASK.ROWS`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResultCursor {
    attempt: u64,
    counts: BTreeMap<u32, u64>,
}

impl ResultCursor {
    /// `None` if no answer about a job of this parallelism has such a cursor.
    pub fn parse(text: &str, parallelism: u32) -> Option<Self> {
        let mut parts = text.split('_');
        let attempt = parts.next()?.parse().ok()?;
        let counts = parts.map(|part| {
            let (subtask, count) = part.split_once('.')?;
            Some((
                subtask.parse().ok().filter(|s| *s < parallelism)?,
                count.parse().ok()?,
            ))
        });
        let counts = counts.collect::<Option<_>>()?;
        Some(Self { attempt, counts })
    }

    /// The attempt whose rows it counts.
    #[must_use]
    pub fn attempt(&self) -> u64 {
        self.attempt
    }

    fn count(&self, subtask: u32) -> u64 {
        self.counts.get(&subtask).copied().unwrap_or(0)
    }

    fn raise(&mut self, subtask: u32, count: u64) {
        if count > self.count(subtask) {
            self.counts.insert(subtask, count);
        }
    }

    /// Every attempt counts its rows from nothing.
    fn enter(&mut self, attempt: u64) {
        if attempt > self.attempt {
            self.attempt = attempt;
            self.counts.clear();
        }
    }
}

impl fmt::Display for ResultCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.attempt)?;
        self.counts
            .iter()
            .try_for_each(|(subtask, count)| write!(f, "_{subtask}.{count}"))
    }
}

/// A later cursor has confirmed rows behind this one, and they are gone.
#[derive(Debug, PartialEq, Eq)]
pub struct StaleCursor;

#[derive(Debug, Default)]
pub(super) struct QueryBuffer {
    /// Of the newest attempt that is known.
    confirmed: ResultCursor,
    offers: BTreeMap<u32, OfferedRows>,
    /// The subtask that is read first next time, so that a busy one starves no other.
    turn: u32,
}

impl QueryBuffer {
    /// Earlier attempts are over.
    pub(super) fn enter(&mut self, attempt: u64) {
        if attempt > self.confirmed.attempt {
            self.confirmed.enter(attempt);
            self.offers.clear();
        }
    }

    pub(super) fn offer(&mut self, offer: OfferedRows) {
        self.enter(offer.attempt);
        if offer.attempt == self.confirmed.attempt {
            self.confirmed.raise(offer.subtask, offer.first);
            self.offers.insert(offer.subtask, offer);
        }
    }

    pub(super) fn confirm(&mut self, cursor: &ResultCursor) {
        if cursor.attempt == self.confirmed.attempt {
            for (subtask, count) in &cursor.counts {
                self.confirmed.raise(*subtask, *count);
            }
        }
    }

    /// How many rows a subtask may forget.
    pub(super) fn confirmed(&self, attempt: u64, subtask: u32) -> u64 {
        match attempt == self.confirmed.attempt {
            true => self.confirmed.count(subtask),
            false => 0,
        }
    }

    /// At most `limit` rows behind the cursor, which moves over them.
    pub(super) fn read(
        &mut self,
        cursor: &mut ResultCursor,
        limit: usize,
    ) -> Result<Vec<QueryRow>, StaleCursor> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        cursor.enter(self.confirmed.attempt);
        if cursor.attempt != self.confirmed.attempt {
            return Ok(rows);
        }
        if self
            .confirmed
            .counts
            .iter()
            .any(|(subtask, count)| cursor.count(*subtask) < *count)
        {
            return Err(StaleCursor);
        }
        for (subtask, offer) in self
            .offers
            .range(self.turn..)
            .chain(self.offers.range(..self.turn))
        {
            if rows.len() >= limit || bytes >= RESULT_PAGE_BYTES {
                break;
            }
            let count = cursor.count(*subtask);
            let known = usize::try_from(count - offer.first).unwrap_or(usize::MAX);
            let unread = offer.rows.get(known..).unwrap_or_default();
            let taken = &unread[..unread.len().min(limit - rows.len())];
            bytes += taken.iter().map(Message::encoded_len).sum::<usize>();
            rows.extend_from_slice(taken);
            cursor.raise(*subtask, count.saturating_add(taken.len() as u64));
            self.turn = subtask.wrapping_add(1);
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::ops::Range;

    /// Each row names its subtask and its index.
    fn offer(attempt: u64, subtask: u32, rows: Range<u64>) -> OfferedRows {
        let row = |number| QueryRow {
            kind: format!("{subtask}:{attempt}:{number}"),
            ..QueryRow::default()
        };
        OfferedRows {
            attempt,
            subtask,
            first: rows.start,
            rows: rows.map(row).collect(),
            ..OfferedRows::default()
        }
    }

    #[test]
    fn every_row_comes_once_and_in_order_whatever_is_lost() {
        const ROWS: u64 = 20;
        for seed in 0..200_u64 {
            let mut state = seed;
            let mut draw = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };
            let (mut leader, mut cursor) = (QueryBuffer::default(), ResultCursor::default());
            let (mut forgotten, mut got) = ([0; 3], Vec::new());
            for _ in 0..2000 {
                let subtask = draw(3) as u32;
                let first = &mut forgotten[subtask as usize];
                leader.enter(7);
                match draw(12) {
                    0 => leader = QueryBuffer::default(),
                    1 => leader.offer(offer(6, subtask, 0..ROWS)),
                    2 => leader.offer(offer(7, subtask, 0..draw(*first + 1))),
                    3..6 => leader.offer(offer(7, subtask, *first..ROWS.min(*first + 1 + draw(5)))),
                    6..8 => *first = leader.confirmed(7, subtask).max(*first),
                    step => {
                        let mut next = ResultCursor::parse(&cursor.to_string(), 3).unwrap();
                        leader.confirm(&next);
                        let rows = leader.read(&mut next, 1 + draw(6) as usize).unwrap();
                        let answer_arrives = step != 8;
                        if answer_arrives {
                            got.extend(rows);
                            cursor = next;
                        }
                    }
                }
            }
            got.sort_by_key(|row| row.kind.as_bytes()[0]);
            let all: Vec<_> = (0..3)
                .flat_map(|subtask| offer(7, subtask, 0..ROWS).rows)
                .collect();
            assert_eq!((got, forgotten), (all, [ROWS; 3]), "seed {seed}");
        }
    }

    #[test]
    fn a_cursor_confirms_nothing_of_a_later_attempt() {
        let (mut leader, mut cursor) = (QueryBuffer::default(), ResultCursor::parse("7_0.5", 1).unwrap());
        leader.offer(offer(9, 0, 0..2));
        leader.confirm(&cursor);
        assert_eq!(leader.confirmed(9, 0), 0);
        assert_eq!(leader.read(&mut cursor, 10), Ok(offer(9, 0, 0..2).rows));
    }

    #[test]
    fn lost_rows_are_not_skipped() {
        let mut leader = QueryBuffer::default();
        leader.offer(offer(7, 0, 5..9));
        assert_eq!(leader.read(&mut ResultCursor::default(), 10), Err(StaleCursor));
    }

    #[test]
    fn subtasks_are_read_round_robin() {
        let (mut leader, mut cursor) = (QueryBuffer::default(), ResultCursor::default());
        (0..3).for_each(|subtask| leader.offer(offer(7, subtask, 0..9)));
        (0..3).for_each(|_| drop(leader.read(&mut cursor, 2)));
        assert_eq!(cursor.to_string(), "7_0.2_1.2_2.2");
    }
}
