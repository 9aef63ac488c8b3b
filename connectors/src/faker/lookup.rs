//! A `faker` table in a lookup join: every key has one row. The row is a function of the key, so a retraction finds what its
//! row has found.

use super::Faker;
use arrow::array::{ArrayRef, BooleanArray};
use holdfast_dataflow::connector::{ConnectorError, Lookup, LookupContext, LookupResult};
use holdfast_formats::{TextColumn, TextStyle};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(super) struct FakerLookup {
    faker: Arc<Faker>,
    key_columns: Vec<usize>,
    context: LookupContext,
    result: Option<LookupResult>,
}

impl FakerLookup {
    pub(super) fn new(faker: Arc<Faker>, key_columns: &[usize], context: LookupContext) -> Self {
        Self {
            faker,
            key_columns: key_columns.to_vec(),
            context,
            result: None,
        }
    }
}

impl Lookup for FakerLookup {
    fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError> {
        let columns: Vec<TextColumn<'_>> = keys.iter().map(TextColumn::new).collect::<Result<_, _>>()?;
        let mut positions = Vec::new();
        let mut ranges = Vec::new();
        let mut text = Vec::new();
        for row in 0..keys.first().map_or(0, |key| key.len()) {
            let start = positions.len();
            if !columns.iter().any(|column| column.is_null(row)) {
                text.clear();
                for column in &columns {
                    column.write(&mut text, row, TextStyle::Sql);
                    text.push(0);
                }
                positions.push(Some(xxh3_64(&text)));
            }
            ranges.push(start..positions.len());
        }
        let is_found: BooleanArray = ranges.iter().map(|range| Some(!range.is_empty())).collect();
        let found_keys: Vec<ArrayRef> = keys
            .iter()
            .map(|key| arrow::compute::filter(key, &is_found))
            .collect::<Result<_, _>>()
            .map_err(|error| {
                ConnectorError::data(format!("table '{}': {error}", self.faker.name)).caused_by(error)
            })?;
        let key_of = |column: usize| {
            let index = self.key_columns.iter().position(|key| *key == column)?;
            found_keys.get(index).cloned()
        };
        let rows = self
            .faker
            .rows_at(&positions, self.context.clock.now_ms(), key_of)?;
        self.result = Some(LookupResult { rows, ranges });
        self.context.wake.wake();
        Ok(())
    }

    fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError> {
        Ok(self.result.take())
    }
}
