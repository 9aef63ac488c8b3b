//! The table that the changes of a query come to. Pure.

use holdfast_rest::model::ResultRow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Flink's `sql-client.execution.max-table-result.rows`. Beyond that the oldest rows are forgotten.
const ROWS_MAX: usize = 1_000_000;

type Fields = Arc<[Option<String>]>;

/// Rows in the order in which they came. An update stays where its row was.
#[derive(Debug, Default)]
pub struct Table {
    rows: BTreeMap<u64, Fields>,
    /// Where equal rows stand.
    places: HashMap<Fields, Vec<u64>>,
    next_place: u64,
    /// The place of the last `-U`, for the `+U` behind it.
    vacated: Option<u64>,
}

impl Table {
    pub fn apply(&mut self, row: &ResultRow) {
        let vacated = self.vacated.take();
        if row.kind.starts_with('-') {
            let place = self.remove(&row.fields, Vec::pop);
            self.vacated = place.filter(|_| row.kind == "-U");
            return;
        }
        self.next_place += 1;
        let place = vacated.filter(|_| row.kind == "+U").unwrap_or(self.next_place);
        let fields = Fields::from(row.fields.as_slice());
        self.places.entry(fields.clone()).or_default().push(place);
        self.rows.insert(place, fields);
        if self.rows.len() > ROWS_MAX
            && let Some(oldest) = self.rows.values().next().cloned()
        {
            self.remove(&oldest, |places| Some(places.swap_remove(0)));
        }
    }

    fn remove(&mut self, fields: &[Option<String>], which: fn(&mut Vec<u64>) -> Option<u64>) -> Option<u64> {
        let places = self.places.get_mut(fields)?;
        let place = which(places)?;
        if places.is_empty() {
            self.places.remove(fields);
        }
        self.rows.remove(&place);
        Some(place)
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
            let mut table = Table::default();
            for (kind, value) in changes.split(' ').map(|change| change.split_at(2)) {
                table.apply(&ResultRow {
                    kind: kind.to_owned(),
                    fields: vec![Some(value.to_owned())],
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
