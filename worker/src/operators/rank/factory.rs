//! Creates a Top-N or deduplication, and reads its state from a savepoint.

use super::{Rank, RankState};
use crate::operators::Operator;
use crate::operators::inspector::{CheckpointTable, StateInspector, StoredRows, input_fields};
use crate::operators::registry::{BuildError, OperatorContext, OperatorFactory};
use crate::state::StateError;
use holdfast_dataflow::operator::RankSpec;

impl OperatorFactory for RankSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["rank"],
        input_count: 1,
        fields: input_fields,
        rows: ranked_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        Ok(Box::new(
            Rank::new(
                self,
                context.input(0)?,
                context.output.clone(),
                context.backend,
                context.unknown_retractions(self.ttl_ms.is_some()),
            )?
            .with_rule(context.retractions)
            .rewinding(context.later)?,
        ))
    }
}

fn ranked_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = table.row_conversions(0)?;
    let mut decoder = table.row_decoder(0)?;
    let convert = move |ranking: &mut RankState, version: usize| ranking.convert(&conversions[version]);
    let keys = table.read("ranks", convert, |_, ranking| {
        let mut rows = ranking.rows.iter();
        rows.try_for_each(|ranked| decoder.push(ranked.row().inlined()?))
    })?;
    Ok(StoredRows::new(keys, decoder.finish()?))
}
