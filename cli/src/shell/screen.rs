//! A result that changes, on a terminal. The table fills the terminal's second screen while the query runs, and is printed
//! like any other when it ends.

use super::alternate_screen::AlternateScreen;
use super::changelog::MaterializedTable;
use super::tableau::{self, type_width};
use crate::output::console::print;
use crate::output::plural;
use holdfast_rest::model::{ResultColumn, ResultRow};
use std::time::{Duration, Instant};

/// Between two drawings, and before the first: a query that ends at once needs none.
pub const PAUSE: Duration = Duration::from_millis(200);
/// Three borders, the names, and the line below the table.
const FRAME_LINES: usize = 5;

/// Dropping it gives the terminal back.
#[derive(Debug)]
pub struct Screen {
    names: Vec<String>,
    table: MaterializedTable,
    /// The query's `LIMIT`.
    limit: usize,
    widths_max: Vec<usize>,
    /// Since when the table has changes that are not drawn.
    changed: Option<Instant>,
    terminal: AlternateScreen,
}

impl Screen {
    pub fn new(columns: &[ResultColumn], limit: usize, text_width: usize) -> Self {
        Self {
            names: columns.iter().map(|column| column.name.clone()).collect(),
            table: MaterializedTable::default(),
            limit,
            widths_max: columns
                .iter()
                .map(|column| type_width(&column.type_name).unwrap_or(text_width))
                .collect(),
            changed: None,
            terminal: AlternateScreen::default(),
        }
    }

    /// Whether a drawing is to come even without further rows.
    pub fn is_behind(&self) -> bool {
        self.changed.is_some()
    }

    /// Takes changes, and returns what draws the table if that is due.
    pub fn apply(&mut self, rows: &[ResultRow]) -> String {
        for row in rows {
            self.table.apply(row);
            self.changed.get_or_insert_with(Instant::now);
        }
        if self.changed.take_if(|since| since.elapsed() >= PAUSE).is_none() {
            return String::new();
        }
        let (width, height) = AlternateScreen::size();
        let (count, rows_max_on_screen) = (self.count(), height.saturating_sub(FRAME_LINES));
        let status = match count > rows_max_on_screen {
            true => format!(
                "the first {rows_max_on_screen} of {count} rows; Ctrl-C ends the query and prints all"
            ),
            false => format!("{}; Ctrl-C ends the query", plural(count, "row")),
        };
        let text = self.lines(rows_max_on_screen) + &status;
        self.terminal.frame(&text, (width, height))
    }

    /// Whether the table has as many rows as the `LIMIT` asks for.
    pub fn is_full(&self) -> bool {
        self.count() == self.limit
    }

    fn count(&self) -> usize {
        self.table.rows().len().min(self.limit)
    }

    fn lines(&self, rows_max: usize) -> String {
        tableau::fitted(
            &self.names,
            || self.table.rows().take(rows_max.min(self.limit)),
            &self.widths_max,
        )
    }

    /// Gives the terminal back, and prints the table as it is.
    pub fn close(self) {
        let text = match self.count() {
            0 => "Empty set\n".to_owned(),
            count => format!("{}{} in set\n", self.lines(count), plural(count, "row")),
        };
        let has_dropped_rows = self.table.has_dropped_rows;
        drop(self);
        print(&text);
        if has_dropped_rows {
            notify!(
                "warning: the result is too large for a table, whose oldest rows are left out; write it to a file or a pipe"
            );
        }
    }
}
