//! What a subtask of the sink gives the client's writer: its warnings, its lease, and the state that outlives a connection.

use super::table::JdbcTable;
use holdfast_common::features::KEY_STYLES;
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::connector::SinkContext;
use holdfast_sql_client::{Error, KeyStyles, TableLocation, TableLoss, TableWarning, WriterContext};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

/// A sink's uid in one attempt.
type SinkId = (JobId, AttemptId, String);

/// Two spellings of a key are different keys to the job, so they can reach different subtasks.
static STYLES: Mutex<Vec<(SinkId, Weak<KeyStyles>)>> = Mutex::new(Vec::new());

/// The styles that the sink's subtasks in this process share.
fn shared_styles(context: &SinkContext) -> Arc<KeyStyles> {
    let id = (context.job, context.attempt, context.uid.clone());
    let mut all = STYLES.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(_, styles)| styles.strong_count() > 0);
    let mut own = all.iter().filter(|(known, _)| *known == id);
    if let Some(styles) = own.find_map(|(_, styles)| styles.upgrade()) {
        return styles;
    }
    let styles = Arc::default();
    all.push((id, Arc::downgrade(&styles)));
    styles
}

pub(super) struct SubtaskContext<'a> {
    table: &'a JdbcTable,
    context: &'a SinkContext,
    /// The table that the sink has found first, in any attempt.
    first_location: Arc<OnceLock<TableLocation>>,
    key_styles: Arc<KeyStyles>,
}

impl<'a> SubtaskContext<'a> {
    pub(super) fn new(table: &'a JdbcTable, context: &'a SinkContext) -> Self {
        let subtask = Self {
            table,
            context,
            first_location: Arc::default(),
            key_styles: shared_styles(context),
        };
        for state in context.restored.iter().flat_map(|restored| &*restored.states) {
            if let Some(location) = TableLocation::decode(subtask.key_styles.restore(state)) {
                subtask.record_location(&location);
            }
        }
        subtask
    }

    /// Encodes the subtask's state as it is then: the styles of its keys, followed by its table's location.
    pub(super) fn state_encoder(&self) -> impl Fn() -> Vec<u8> + Send + Sync + use<> {
        let location = self.first_location.clone();
        let styles = (self.context.feature_level >= KEY_STYLES).then(|| self.key_styles.clone());
        move || {
            let mut state = styles.as_deref().map(KeyStyles::encode).unwrap_or_default();
            state.extend(location.get().into_iter().flat_map(TableLocation::encode));
            state
        }
    }
}

impl WriterContext for SubtaskContext<'_> {
    fn warn(&self, warning: &TableWarning) {
        // All subtasks see the same table, and their warnings are added up.
        if self.context.subtask == 0 {
            tracing::warn!(table = %self.table, example = warning.example, "{}", warning.what);
            let example = || format!("{}: {}", self.table, warning.example);
            self.context.warnings.report(warning.what, 1, example);
        }
    }

    fn accept(&self, loss: TableLoss) -> Result<(), Error> {
        super::table::accept(&self.context.warnings, &self.table.name, loss)
    }

    fn may_write(&self) -> bool {
        self.table.remote.key.is_empty() || self.context.lease.is_confirmed()
    }

    fn first_location(&self) -> Option<TableLocation> {
        self.first_location.get().cloned()
    }

    fn record_location(&self, location: &TableLocation) {
        self.first_location.get_or_init(|| location.clone());
    }

    fn key_styles(&self) -> &KeyStyles {
        &self.key_styles
    }
}
