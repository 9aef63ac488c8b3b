//! The line that each row of a batch came from. Pure.

/// Records in the order of their rows.
#[derive(Debug, Default)]
pub struct RowLines {
    marks: Vec<LineMark>,
}

/// Holds for the rows from `row` up to the next mark.
#[derive(Debug, Clone, Copy)]
struct LineMark {
    row: usize,
    line: u64,
    /// Each row has a line of its own. Otherwise all rows are of one record.
    is_run: bool,
}

impl RowLines {
    /// The record at `line` has the rows from `row` on, if it has any.
    #[inline]
    pub(crate) fn record(&mut self, row: usize, line: u64) {
        self.push(LineMark {
            row,
            line,
            is_run: false,
        });
    }

    /// The rows from `row` on are on consecutive lines.
    pub(crate) fn run(&mut self, row: usize, line: u64) {
        self.push(LineMark {
            row,
            line,
            is_run: true,
        });
    }

    #[inline]
    fn push(&mut self, mark: LineMark) {
        match self.marks.last_mut() {
            Some(last) if last.row == mark.row => *last = mark,
            _ => self.marks.push(mark),
        }
    }

    /// Takes all marks, and keeps capacity for as many.
    pub(crate) fn take(&mut self) -> Self {
        let capacity = Vec::with_capacity(self.marks.len());
        Self {
            marks: std::mem::replace(&mut self.marks, capacity),
        }
    }

    /// The line on which a row's record starts.
    pub fn line_of(&self, row: usize) -> Option<u64> {
        let mark = self.marks[..self.marks.partition_point(|mark| mark.row <= row)].last()?;
        Some(mark.line + if mark.is_run { (row - mark.row) as u64 } else { 0 })
    }
}
