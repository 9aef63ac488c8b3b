//! The table that the changes of a query come to. Pure.

use holdfast_rest::model::ResultRow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Flink's `sql-client.execution.max-table-result.rows`. Beyond that the oldest rows are forgotten.
const ROWS_MAX: usize = 1_000_000;

type RowFields = Arc<[Option<String>]>;

/// Rows in the order in which they came. An update stays where its row was.
#[derive(Debug, Default)]
pub struct MaterializedTable {
    rows: BTreeMap<u64, RowFields>,
    /// The positions of equal rows.
    positions: HashMap<RowFields, Vec<u64>>,
    next_position: u64,
    /// The place of the last `-U`, for the `+U` behind it.
    vacated: Option<u64>,
    /// Whether the table has exceeded its limit.
    pub has_dropped_rows: bool,
}

impl MaterializedTable {
    pub fn apply(&mut self, row: &ResultRow) {
        let vacated = self.vacated.take();
        if row.kind.starts_with('-') {
            let position = self.remove(&row.fields, Vec::pop);
            self.vacated = position.filter(|_| row.kind == "-U");
            return;
        }
        self.next_position += 1;
        let position = vacated.filter(|_| row.kind == "+U").unwrap_or(self.next_position);
        let fields = RowFields::from(row.fields.as_slice());
        self.positions.entry(fields.clone()).or_default().push(position);
        self.rows.insert(position, fields);
        if self.rows.len() > ROWS_MAX
            && let Some(oldest) = self.rows.values().next().cloned()
        {
            self.has_dropped_rows = true;
            self.remove(&oldest, |positions| Some(positions.swap_remove(0)));
        }
    }

    fn remove(&mut self, fields: &[Option<String>], which: fn(&mut Vec<u64>) -> Option<u64>) -> Option<u64> {
        let positions = self.positions.get_mut(fields)?;
        let position = which(positions)?;
        if positions.is_empty() {
            self.positions.remove(fields);
        }
        self.rows.remove(&position);
        Some(position)
    }

    pub fn rows(&self) -> impl ExactSizeIterator<Item = &[Option<String>]> {
        self.rows.values().map(|fields| &**fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_stays_in_its_place_and_equal_rows_go_one_by_one() {
        for (changes, wanted) in [
            ("+Ia +Ib -Ua +Uc", "cb"),
            ("+Ia +Ib -Da +Ic", "bc"),
            ("+Ia +Ib +Ia -Da", "ab"),
            ("+Ia -Dx -Ua +Ib +Uc", "bc"),
        ] {
            let mut table = MaterializedTable::default();
            for (kind, value) in changes.split(' ').map(|change| change.split_at(2)) {
                table.apply(&ResultRow {
                    kind: kind.to_owned(),
                    fields: vec![Some(value.to_owned())],
                    nested: Vec::new(),
                });
            }
            assert_eq!(
                table.rows().flatten().flatten().cloned().collect::<String>(),
                wanted,
                "{changes}"
            );
        }
    }
}
