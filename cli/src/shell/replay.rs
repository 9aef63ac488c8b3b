//! Keeps the output of a query right when its job restarts, and computes the rows since a checkpoint again. Pure.
//!
//! The changes of an updating result since that checkpoint are undone by their inverses. A printed row of an append-only
//! result cannot be taken back, so it is skipped when it comes again. `coordinator/web/changelog.js` has the same rule.

use holdfast_rest::model::{ResultPage, ResultRow};
use std::collections::HashMap;

/// For the rows that no checkpoint covers yet: about a million narrow ones.
const PENDING_BYTES_MAX: usize = 128 << 20;

/// The rows that a restart repeats are not known any more.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the query has restarted and would repeat rows; run it again, with a short 'execution.checkpointing.interval'"
)]
pub struct UnknownReplay;

#[derive(Debug)]
struct UncheckpointedRow {
    after_checkpoint: u64,
    row: ResultRow,
}

impl UncheckpointedRow {
    fn bytes(&self) -> usize {
        let texts: usize = self.row.fields.iter().flatten().map(String::len).sum();
        size_of::<Self>() + size_of_val(self.row.fields.as_slice()) + texts
    }
}

#[derive(Debug, Default)]
pub struct ReplayFilter {
    restarts: u32,
    completed_checkpoint: u64,
    /// The rows that no completed checkpoint covers, oldest first.
    pending: Vec<UncheckpointedRow>,
    pending_bytes: usize,
    /// A restart from an older checkpoint repeats rows that are forgotten.
    checkpoint_min: u64,
    /// How often each row of an append-only result was printed before a restart, and has not come again.
    printed: HashMap<Vec<Option<String>>, usize>,
}

impl ReplayFilter {
    /// Replaces the rows of a page with those to show.
    pub fn apply(&mut self, page: &mut ResultPage) -> Result<(), UnknownReplay> {
        let mut shown = Vec::new();
        if page.restarts > self.restarts {
            for row in self.rewind(page)?.into_iter().rev() {
                match page.is_changelog {
                    true => shown.push(inverse(row)),
                    false => *self.printed.entry(row.fields).or_default() += 1,
                }
            }
        }
        if page.completed_checkpoint > self.completed_checkpoint {
            self.completed_checkpoint = page.completed_checkpoint;
            self.forget_before(page.completed_checkpoint);
        }
        if page.after_checkpoints.len() < page.rows.len() {
            self.checkpoint_min = u64::MAX;
        }
        for (row, &after_checkpoint) in page.rows.iter().zip(&page.after_checkpoints) {
            let pending = UncheckpointedRow {
                after_checkpoint,
                row: row.clone(),
            };
            self.pending_bytes += pending.bytes();
            self.pending.push(pending);
        }
        if self.pending_bytes > PENDING_BYTES_MAX {
            self.forget_before(u64::MAX);
        }
        shown.extend(page.rows.drain(..).filter(|row| !self.take_printed(row)));
        page.rows = shown;
        Ok(())
    }

    /// The printed rows that a restart has voided, and that have not come again.
    pub fn unrepeated(&self) -> usize {
        self.printed.values().sum()
    }

    /// Removes the rows that the restart of this page has voided.
    fn rewind(&mut self, page: &ResultPage) -> Result<Vec<ResultRow>, UnknownReplay> {
        let restored = page.restored_checkpoint;
        // An attempt that no page has shown may have restored an older checkpoint, and then completed this one.
        let is_uncertain = page.restarts > self.restarts + 1
            && restored > self.completed_checkpoint
            && !self.pending.is_empty();
        if is_uncertain || restored < self.checkpoint_min {
            return Err(UnknownReplay);
        }
        self.restarts = page.restarts;
        self.forget_before(restored);
        self.pending_bytes = 0;
        Ok(self.pending.drain(..).map(|pending| pending.row).collect())
    }

    fn forget_before(&mut self, checkpoint: u64) {
        for covered in self
            .pending
            .extract_if(.., |pending| pending.after_checkpoint < checkpoint)
        {
            self.pending_bytes -= covered.bytes();
            self.checkpoint_min = self.checkpoint_min.max(covered.after_checkpoint + 1);
        }
    }

    fn take_printed(&mut self, row: &ResultRow) -> bool {
        let Some(count) = self.printed.get_mut(&row.fields) else {
            return false;
        };
        *count -= 1;
        if *count == 0 {
            self.printed.remove(&row.fields);
        }
        true
    }
}

/// The change that undoes another.
fn inverse(row: ResultRow) -> ResultRow {
    let kind = match row.kind.as_str() {
        "+I" => "-D",
        "+U" => "-U",
        "-U" => "+U",
        _ => "+I",
    };
    ResultRow {
        kind: kind.to_owned(),
        ..row
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A page as its restarts, its restored and completed checkpoints, and rows such as `+Ia@3`, which follows checkpoint 3.
    type PageText = (u32, u64, u64, &'static str);

    fn page(is_changelog: bool, (restarts, restored, completed, rows): PageText) -> ResultPage {
        let rows = rows.split_whitespace().map(|text| {
            let (change, after) = text.split_once('@').unwrap();
            let (kind, value) = change.split_at(2);
            let row = ResultRow {
                kind: kind.to_owned(),
                fields: vec![Some(value.to_owned())],
                nested: Vec::new(),
            };
            (row, after.parse::<u64>().unwrap())
        });
        let (rows, after_checkpoints) = rows.unzip();
        ResultPage {
            columns: Vec::new(),
            is_changelog,
            bounded: false,
            rows,
            after_checkpoints,
            restored_checkpoint: restored,
            completed_checkpoint: completed,
            cursor: String::new(),
            status: "RUNNING".to_owned(),
            restarts,
            error: None,
            done: false,
        }
    }

    /// The rows to show, and how many printed ones have not come again.
    fn shown(is_changelog: bool, pages: &[PageText]) -> Result<(String, usize), UnknownReplay> {
        let (mut filter, mut shown) = (ReplayFilter::default(), Vec::new());
        for text in pages {
            let mut page = page(is_changelog, *text);
            filter.apply(&mut page)?;
            let rows = page.rows.iter();
            shown.extend(rows.map(|row| format!("{}{}", row.kind, row.fields[0].as_deref().unwrap())));
        }
        Ok((shown.join(" "), filter.unrepeated()))
    }

    #[test]
    fn the_changes_since_the_restored_checkpoint_are_undone() {
        // The subtask of `x` gets its barrier later. Checkpoint 2 is never completed.
        let pages = [
            (0, 0, 0, "+Ia@0 -Ua@1 +Ub@1 +Ix@0"),
            (0, 0, 1, "-Dx@2 +Iy@2"),
            (1, 1, 1, "-Ua@1 +Uc@1"),
        ];
        let expected = "+Ia -Ua +Ub +Ix -Dx +Iy -Dy +Ix -Ub +Ua -Ua +Uc";
        assert_eq!(shown(true, &pages), Ok((expected.to_owned(), 0)));
    }

    #[test]
    fn a_printed_row_is_skipped_as_often_as_it_was_printed() {
        let pages = [
            (0, 0, 0, "+Ia@0 +Ia@1 +Ib@1 +Iz@1"),
            (1, 1, 1, "+Ib@1"),
            (3, 1, 1, "+Ia@1 +Ia@1 +Ib@1 +Ic@1"),
        ];
        assert_eq!(
            shown(false, &pages),
            Ok(("+Ia +Ia +Ib +Iz +Ia +Ic".to_owned(), 1))
        );
    }

    #[test]
    fn a_restart_that_cannot_be_undone_is_an_error() {
        let fallback = [(0, 0, 1, "+Ia@1"), (0, 0, 2, ""), (1, 1, 2, "")];
        assert_eq!(shown(true, &fallback), Err(UnknownReplay));
        let unseen_attempt = [(0, 0, 1, "+Ia@1"), (2, 5, 5, "")];
        assert_eq!(shown(true, &unseen_attempt), Err(UnknownReplay));
        assert_eq!(shown(true, &[(2, 5, 5, "+Ia@5")]), Ok(("+Ia".to_owned(), 0)));
    }
}
