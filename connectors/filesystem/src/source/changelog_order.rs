//! The order of a changelog matters, so the first subtask reads all files of such a table, whole and one after the other.

use crate::sink::names::chronological;
use holdfast_dataflow::connector::{ConnectorError, SourcePoll, SourceReader, SplitState};
use std::borrow::Cow;
use std::cmp::Ordering;

/// Sorts the indexes of files into the order in which they are read.
pub(super) fn sort_files<'n>(indexes: &mut [usize], name_of: impl Fn(usize) -> &'n str) {
    let key = |index: &usize| {
        let name = name_of(*index);
        (
            chronological(name).map_or(Cow::Borrowed(name), Cow::Owned),
            *index,
        )
    };
    let mut keyed: Vec<(Cow<'_, str>, usize)> = indexes.iter().map(key).collect();
    keyed.sort_by(|(one, _), (other, _)| by_name(one, other));
    for (place, (_, index)) in indexes.iter_mut().zip(keyed) {
        *place = index;
    }
}

/// The order of two names, in which `part-9` comes before `part-10`.
fn by_name(one: &str, other: &str) -> Ordering {
    parts(one).cmp(parts(other)).then_with(|| one.cmp(other))
}

/// The numbers in a name with their digit counts, and the text between them.
fn parts(name: &str) -> impl Iterator<Item = (usize, &[u8])> {
    let runs = name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    runs.map(|run| {
        let zeros = run.iter().take_while(|byte| **byte == b'0').count();
        let digits = if run[0].is_ascii_digit() {
            run.len() - zeros
        } else {
            usize::MAX
        };
        (digits, &run[zeros..])
    })
}

/// The reader of every other subtask.
pub(super) struct EmptyReader;

impl SourceReader for EmptyReader {
    fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        Ok(SourcePoll::End)
    }

    fn splits(&self) -> Vec<String> {
        Vec::new()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(Vec::new())
    }
}
