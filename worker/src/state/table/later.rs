//! A table of another checkpoint than the restored one, which is read once from its first key to its last. It is never loaded:
//! one key group is in memory at a time.

use super::StateValue;
use super::scan::TableScan;
use crate::state::encoded::EncodedTable;
use crate::state::layouts::{self, Convert, Layouts};
use crate::state::restore::{self, TableKind};
use crate::state::{RestoredState, StateBackend, StateError};
use holdfast_dataflow::compatibility::StateHistory;
use holdfast_proto::snapshot::KeyGroupState;
use std::sync::Arc;

/// It replaces the stored name, since the reader may be another kind of operator.
const NAME: &str = "later";

/// One subtask's key groups of such a table.
pub struct LaterTable {
    scan: TableScan,
    version: u16,
}

impl LaterTable {
    /// Opens `state`, whose values have the layouts of `history`. `backend` is that of the subtask's own state.
    ///
    /// # Errors
    /// If the state is corrupt, or snapshot storage fails; so for all others.
    pub fn open(
        backend: &StateBackend,
        history: &StateHistory,
        state: RestoredState<'_>,
    ) -> Result<Self, StateError> {
        let kind = TableKind {
            name: NAME,
            ttl_ms: None,
            ttl_from_ms: None,
            formerly_expired_ms: i64::MIN,
            due_of: |_| Ok(None),
            logs_rows: false,
        };
        let detached = StateBackend {
            spill_stores: None,
            is_incremental: true,
            history: Arc::default(),
            edit: Arc::default(),
            checkpoints: Arc::default(),
            retained: None,
            ..backend.clone()
        };
        let mut stored = state.stored;
        for table in stored.iter_mut().flat_map(|stored| &mut stored.tables) {
            NAME.clone_into(&mut table.name);
        }
        let renamed = |chunk: KeyGroupState| KeyGroupState {
            table: NAME.to_owned(),
            ..chunk
        };
        let state = RestoredState {
            checkpoint: state.checkpoint,
            stored,
            check_cancelled: state.check_cancelled,
            keyed: &mut state.keyed.map(|chunk| chunk.map(renamed)),
            groups: state.groups,
            watermark_ms: state.watermark_ms,
            reached: state.reached,
        };
        let mut table = EncodedTable::new(kind, &detached)?;
        restore::restore(&mut table, state)?;
        let store = table.store.share()?;
        Ok(Self {
            scan: TableScan::new(table.capture_of(store)).without_ttl(),
            version: layouts::current_version(history)?,
        })
    }

    /// Whether every key has been read.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.scan.is_done()
    }

    /// The next key with its value. `convert` brings a value of an earlier layout to the current one.
    pub fn next_value<V: StateValue>(
        &mut self,
        convert: &Convert<V>,
    ) -> Result<Option<(&[u8], V)>, StateError> {
        let layouts = Layouts {
            version: self.version,
            convert: Some(Arc::clone(convert)),
        };
        self.scan.next_value(&layouts)
    }

    /// The next key, whatever its value is.
    pub fn next_key(&mut self) -> Result<Option<&[u8]>, StateError> {
        self.scan.next_key()
    }
}
