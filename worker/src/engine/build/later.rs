//! Opens the later state that an operator compares with the restored one.

use super::TaskBuilder;
use crate::engine::error::EngineError;
use crate::engine::restore::VertexState;
use crate::flow::cell::TaskCell;
use crate::operators::{LaterState, LaterStateLoss, NO_WATERMARK, operator_label};
use crate::state::runs::ObjectReader;
use crate::state::table::later::LaterTable;
use crate::state::{RestoredState, StateBackend};
use holdfast_dataflow::compatibility::{LaterMapping, OperatorMapping};
use holdfast_dataflow::graph::OperatorNode;
use std::collections::BTreeMap;
use std::sync::Arc;

impl TaskBuilder<'_> {
    pub(super) fn later_mapping(&self, uid: &str) -> Option<&LaterMapping> {
        self.state_mapping()?.operators.get(uid)?.later.as_ref()
    }

    /// `None` if the operator reads none. So it is after an accepted loss of that state.
    pub(super) fn later_state(
        &self,
        node: &OperatorNode,
        cell: &TaskCell,
        backend: &StateBackend,
    ) -> Result<Option<LaterState>, EngineError> {
        let Some(mapping) = self.later_mapping(&node.uid) else {
            return Ok(None);
        };
        let restore = self.deployment.restore.as_ref();
        let later = restore.and_then(|restore| restore.later.get(&node.uid));
        let objects = later.and_then(|later| later.objects.clone());
        let loss = LaterStateLoss {
            reader: objects.map(|objects| objects as Arc<dyn ObjectReader>),
            label: operator_label(&node.name, &node.lines),
            promised_url: mapping.location.as_ref().map(|location| location.url.clone()),
            warnings: cell.counters.warnings.clone(),
        };
        let state = later.and_then(|later| Some(VertexState::of(later, later.vertices.values().next()?)));
        let Some(state) = state else {
            loss.report(&"it is missing or corrupt")
                .map_err(EngineError::Restore)?;
            return Ok(None);
        };
        let edit = OperatorMapping {
            layout: mapping.layout.clone(),
            ..OperatorMapping::default()
        };
        // The layouts of another kind of operator mean nothing to this one.
        let history = match mapping.key_columns {
            Some(_) => Default::default(),
            None => state.history(&mapping.from, &edit)?,
        };
        let groups = backend.owner.groups.clone();
        let stored = RestoredState {
            checkpoint: state.checkpoint,
            stored: state.stored_table(&mapping.from, &groups)?,
            check_cancelled: &|| Ok(()),
            keyed: &mut state.keyed(&mapping.from, groups.clone()),
            groups,
            watermark_ms: NO_WATERMARK,
            reached: BTreeMap::new(),
        };
        let table = loss.tolerate(LaterTable::open(backend, &history, stored));
        let table = table.map_err(EngineError::Restore)?;
        Ok(table.map(|table| LaterState {
            table,
            mapping: mapping.clone(),
            history,
            schema: Arc::clone(&node.schema),
            loss,
        }))
    }
}
