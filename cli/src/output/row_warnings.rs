//! Formats a job's warnings about its rows, such as late or skipped ones.

use super::{count, for_terminal};
use holdfast_rest::model::RowWarning;

/// Kinds that the end of a run shows.
pub const KINDS_SHOWN: usize = 5;

/// One line for each of the first `limit` warnings, and one that counts the rest.
#[must_use]
pub fn lines(warnings: &[RowWarning], limit: usize) -> String {
    let shown = warnings
        .iter()
        .take(limit)
        .map(|warning| for_terminal(&line(warning)));
    let mut text: String = shown.collect();
    match warnings.len().saturating_sub(limit) {
        0 => {}
        1 => text.push_str("note: … and 1 more kind\n"),
        more => text.push_str(&format!("note: … and {more} more kinds\n")),
    }
    text
}

fn line(warning: &RowWarning) -> String {
    let mut text = format!("note: {}: {}", warning.message, count(warning.count));
    match (warning.first_example.as_str(), warning.advice.as_str()) {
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

    fn warning(what: &str, first: &str, advice: &str) -> RowWarning {
        RowWarning {
            message: what.into(),
            count: 1_200,
            first_example: first.into(),
            advice: advice.into(),
        }
    }

    #[test]
    fn each_kind_has_its_line() {
        let bad = warning("rows left out", "a.csv, line 3: 'x' is no INT", "");
        let late = warning("rows that came late", "", "a larger delay keeps them");
        assert_eq!(
            lines(&[bad, late], KINDS_SHOWN),
            "note: rows left out: 1,200 (first: a.csv, line 3: 'x' is no INT)\nnote: rows that came late: 1,200 (a larger delay \
             keeps them)\n"
        );
    }

    #[test]
    fn only_a_handful_is_shown() {
        let many = vec![warning("rows", "", ""); 8];
        assert!(lines(&many, KINDS_SHOWN).ends_with("note: … and 3 more kinds\n"));
        assert_eq!(lines(&many, usize::MAX).lines().count(), 8);
        assert_eq!(lines(&[], KINDS_SHOWN), "");
    }
}
