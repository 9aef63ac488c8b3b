//! Rows between lines, as Flink's client lays them out in its tableau mode. Pure.

use crate::output::{plural, printable};
use holdfast_rest::model::{ResultColumn, ResultRow};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

const NULL: &str = "<NULL>";
const MORE: &str = "...";

/// Columns whose widths are fixed before the first row comes.
#[derive(Debug)]
pub struct Tableau {
    names: Vec<String>,
    widths: Vec<usize>,
    /// A cell that is wider than this and than its column is cut.
    cut_at: usize,
}

impl Tableau {
    /// For a query's rows. Texts get `text_width`; longer ones are cut if it `cuts`, and otherwise stick out.
    pub fn of_query(columns: &[ResultColumn], text_width: usize, cuts: bool) -> Self {
        let (mut names, mut widths) = (vec!["op".to_owned()], vec![2]);
        for column in columns {
            let name = printable(&column.name);
            widths.push(
                type_width(&column.type_name)
                    .unwrap_or(text_width)
                    .max(name.width())
                    .max(NULL.len()),
            );
            names.push(name);
        }
        Tableau {
            names,
            widths,
            cut_at: if cuts { text_width } else { usize::MAX },
        }
    }

    pub fn border(&self) -> String {
        let parts: Vec<String> = self.widths.iter().map(|width| "-".repeat(width + 2)).collect();
        format!("+{}+\n", parts.join("+"))
    }

    pub fn header(&self) -> String {
        let border = self.border();
        format!(
            "{border}{}{border}",
            self.line(self.names.iter().map(String::as_str))
        )
    }

    pub fn row(&self, row: &ResultRow) -> String {
        let cells = row.fields.iter().map(|cell| cell.as_deref().unwrap_or(NULL));
        self.line(std::iter::once(row.kind.as_str()).chain(cells))
    }

    fn line<'a>(&self, cells: impl Iterator<Item = &'a str>) -> String {
        let mut line = String::from("|");
        for (cell, width) in cells.zip(&self.widths) {
            let cell = cut(printable(cell), self.cut_at.max(*width));
            line.extend(std::iter::repeat_n(' ', 1 + width.saturating_sub(cell.width())));
            line.push_str(&cell);
            line.push_str(" |");
        }
        line + "\n"
    }
}

/// At most `width` columns of a terminal.
pub fn cut(text: String, width: usize) -> String {
    if text.width() <= width {
        return text;
    }
    let mut used = MORE.len();
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used <= width
    };
    text.chars().take_while(fits).chain(MORE.chars()).collect()
}

/// The widest value of a type, if there is one.
pub fn type_width(name: &str) -> Option<usize> {
    let mut parts = name.split(['(', ',', ')']);
    let (kind, digits) = (
        parts.next()?,
        parts.next().and_then(|digits| digits.parse::<usize>().ok()),
    );
    Some(match kind {
        "BOOLEAN" | "TINYINT" | "SMALLINT" => 6,
        "INT" => 11,
        "BIGINT" => 20,
        "FLOAT" => 15,
        "DOUBLE" => 24,
        "DECIMAL" => digits? + 3,
        "DATE" => 10,
        "TIME" => 9 + digits.unwrap_or(3),
        "TIMESTAMP" => 20 + digits?,
        _ => return None,
    })
}

/// Rows without their kinds, in columns as wide as these rows need. Cells are cut at `widths_max`.
pub fn fitted<'r, R: Iterator<Item = &'r [Option<String>]>>(
    names: &[String],
    rows: impl Fn() -> R,
    widths_max: &[usize],
) -> String {
    let cells = |row: &'r [Option<String>]| row.iter().map(|cell| cell.as_deref().unwrap_or(NULL));
    let names: Vec<String> = names.iter().map(|name| printable(name)).collect();
    let mut widths: Vec<usize> = names.iter().map(|name| name.width()).collect();
    for row in rows() {
        for ((width, max), cell) in widths.iter_mut().zip(widths_max).zip(cells(row)) {
            *width = printable(cell).width().min(*max).max(*width);
        }
    }
    let tableau = Tableau {
        names,
        widths,
        cut_at: 0,
    };
    let lines: String = rows().map(|row| tableau.line(cells(row))).collect();
    format!("{}{lines}{}", tableau.header(), tableau.border())
}

/// A table whose rows are all known.
pub fn complete_table(columns: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return "Empty set\n".to_owned();
    }
    let widest = |(index, name): (usize, &&str)| {
        let cells = rows.iter().filter_map(|row| row.get(index));
        cells
            .map(|cell| printable(cell).width())
            .fold(name.width(), usize::max)
    };
    let tableau = Tableau {
        names: columns.iter().map(|name| (*name).to_owned()).collect(),
        widths: columns.iter().enumerate().map(widest).collect(),
        cut_at: usize::MAX,
    };
    let lines: String = rows
        .iter()
        .map(|row| tableau.line(row.iter().map(String::as_str)))
        .collect();
    format!(
        "{}{lines}{}{} in set\n",
        tableau.header(),
        tableau.border(),
        plural(rows.len(), "row")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_keep_to_their_columns_and_steer_no_terminal() {
        let columns = [ResultColumn {
            name: "s".into(),
            type_name: "STRING".into(),
            nullable: true,
        }];
        for (cell, cuts, line) in [
            (None, true, "| +I |     <NULL> |\n"),
            (Some("東京"), true, "| +I |       東京 |\n"),
            (Some("東京東京東京"), true, "| +I |  東京東... |\n"),
            (Some("東京東京東京"), false, "| +I | 東京東京東京 |\n"),
            (Some("\x1bc\n"), true, "| +I |  \\u{1b}c\\n |\n"),
        ] {
            let row = ResultRow {
                kind: "+I".into(),
                fields: vec![cell.map(str::to_owned)],
                nested: Vec::new(),
            };
            assert_eq!(Tableau::of_query(&columns, 10, cuts).row(&row), line);
        }
    }
}
