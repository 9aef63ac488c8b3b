//! What happened to a job's rows besides being read and written, in lines that stand below the job's own.

use crate::output::{count, for_terminal};
use holdfast_rest::model::RowWarning;

/// Kinds that the end of a run shows.
pub const KINDS_SHOWN: usize = 5;

/// The lines for the first so many kinds, and for how many more there are.
#[must_use]
pub fn lines(notes: &[RowWarning], limit: usize) -> String {
    let shown = notes.iter().take(limit).map(|note| for_terminal(&line(note)));
    let mut text: String = shown.collect();
    match notes.len().saturating_sub(limit) {
        0 => {}
        1 => text.push_str("note: … and 1 more kind\n"),
        more => text.push_str(&format!("note: … and {more} more kinds\n")),
    }
    text
}

fn line(note: &RowWarning) -> String {
    let mut text = format!("note: {}: {}", note.message, count(note.count));
    match (note.first_example.as_str(), note.advice.as_str()) {
        ("", "") => {}
        ("", advice) => text.push_str(&format!(" ({advice})")),
        // It names the option that avoids it.
        (first, _) => text.push_str(&format!(" (first: {first})")),
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(what: &str, first: &str, advice: &str) -> RowWarning {
        RowWarning {
            message: what.into(),
            count: 1_200,
            first_example: first.into(),
            advice: advice.into(),
        }
    }

    #[test]
    fn each_kind_has_its_line() {
        let bad = note("rows left out", "a.csv, line 3: 'x' is no INT", "");
        let late = note("rows that came late", "", "a larger delay keeps them");
        assert_eq!(
            lines(&[bad, late], KINDS_SHOWN),
            "note: rows left out: 1,200 (first: a.csv, line 3: 'x' is no INT)\nnote: rows that came late: 1,200 (a larger delay \
             keeps them)\n"
        );
    }

    #[test]
    fn only_a_handful_is_shown() {
        let many = vec![note("rows", "", ""); 8];
        assert!(lines(&many, KINDS_SHOWN).ends_with("note: … and 3 more kinds\n"));
        assert_eq!(lines(&many, usize::MAX).lines().count(), 8);
        assert_eq!(lines(&[], KINDS_SHOWN), "");
    }
}
