//! The result of a test, and its text for a terminal. Pure.

use crate::output::{counted, plural, printable};
use crate::shell::tableau;
use holdfast_fixtures::{Cells, RowDifference};
use std::fmt::Write;
use std::time::Duration;

/// The differing rows that are printed for one sink.
const ROWS_SHOWN: usize = 40;
/// Characters of a cell. A shorter limit might cut off the difference itself.
const CELL_WIDTH_MAX: usize = 500;

/// How a test has ended, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TestStatus {
    Passed,
    /// `--record` has changed its expected rows.
    Recorded,
    /// Rows differ, or a job has failed.
    Failed,
    /// Its files are wrong.
    Invalid,
}

impl TestStatus {
    const ALL: [Self; 4] = [Self::Passed, Self::Recorded, Self::Failed, Self::Invalid];

    fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Recorded => "recorded",
            Self::Failed => "failed",
            Self::Invalid => "invalid",
        }
    }
}

#[derive(Debug)]
pub(super) struct TestResult {
    /// Its folder.
    pub name: String,
    pub status: TestStatus,
    /// Why it has not passed. The first line is a summary.
    pub details: String,
    pub notes: Vec<String>,
    pub took: Duration,
}

impl TestResult {
    /// It has no duration, so that two runs print the same.
    pub(super) fn text(&self) -> String {
        let word = match self.status {
            TestStatus::Passed | TestStatus::Recorded => self.status.word().to_owned(),
            TestStatus::Failed | TestStatus::Invalid => self.status.word().to_uppercase(),
        };
        let mut text = format!("{word:<8} {}\n", printable(&self.name));
        for line in self.details.lines() {
            let _ = writeln!(text, "  {}", printable(&line.replace('\t', "    ")));
        }
        for note in &self.notes {
            let _ = writeln!(text, "  note: {}", printable(note));
        }
        text
    }
}

/// The last line of the output.
pub(super) fn summary(results: &[TestResult]) -> String {
    let counts = TestStatus::ALL.into_iter().filter_map(|status| {
        let count = results.iter().filter(|result| result.status == status).count();
        (count > 0).then(|| format!("{count} {}", status.word()))
    });
    format!(
        "{}: {}\n",
        plural(results.len(), "test"),
        Vec::from_iter(counts).join(", ")
    )
}

/// A sink's differing rows as a table. They are sorted together, so that a wrong row stands next to the one that it should be.
pub(super) fn difference_text(sink: &str, columns: &[String], difference: &RowDifference) -> String {
    let missing = difference.missing.iter().map(|row| (row, "missing"));
    let unexpected = difference.unexpected.iter().map(|row| (row, "unexpected"));
    let mut rows: Vec<(&Cells, &str)> = missing.chain(unexpected).collect();
    rows.sort();
    let labelled = |(row, label): &(&Cells, &str)| -> Cells {
        std::iter::once(Some((*label).to_owned()))
            .chain(row.iter().cloned())
            .collect()
    };
    let shown: Vec<Cells> = rows.iter().take(ROWS_SHOWN).map(labelled).collect();
    let names: Vec<String> = std::iter::once(String::new())
        .chain(columns.iter().cloned())
        .collect();
    let mut text = format!(
        "sink '{sink}': {} missing, {} unexpected\n{}",
        counted(difference.missing.len() as u64, "row"),
        counted(difference.unexpected.len() as u64, "row"),
        tableau::fitted(
            &names,
            || shown.iter().map(Vec::as_slice),
            &vec![CELL_WIDTH_MAX; names.len()]
        )
    );
    if rows.len() > shown.len() {
        let _ = writeln!(
            text,
            "… and {}",
            counted((rows.len() - shown.len()) as u64, "more row")
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &str, value: Option<&str>) -> Cells {
        vec![Some(key.to_owned()), value.map(str::to_owned)]
    }

    #[test]
    fn a_wrong_row_stands_next_to_the_expected_one() {
        let difference = RowDifference {
            missing: vec![row("a", Some("1")), row("b", None)],
            unexpected: vec![row("a", Some("2\x1b"))],
        };
        assert_eq!(
            difference_text("totals", &["k".to_owned(), "n".to_owned()], &difference),
            "sink 'totals': 2 rows missing, 1 row unexpected
+------------+---+---------+
|            | k |       n |
+------------+---+---------+
|    missing | a |       1 |
| unexpected | a | 2\\u{1b} |
|    missing | b |  <NULL> |
+------------+---+---------+
"
        );
    }

    #[test]
    fn a_long_difference_is_cut() {
        let difference = RowDifference {
            missing: vec![row("a", None); ROWS_SHOWN + 2],
            unexpected: Vec::new(),
        };
        let text = difference_text("totals", &["k".to_owned(), "n".to_owned()], &difference);
        assert!(text.ends_with("+\n… and 2 more rows\n"), "{text}");
        assert_eq!(text.matches("missing |").count(), ROWS_SHOWN);
    }
}
