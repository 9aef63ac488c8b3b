//! What a subtask of the sink gives the client's writer: its warnings, and the state that outlives a connection.

use super::table::JdbcTable;
use holdfast_common::{AttemptId, JobId};
use holdfast_dataflow::connector::SinkContext;
use holdfast_sql_client::{Error, KeySpellings, TableLocation, TableLoss, TableWarning, WriterContext};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

/// A sink's uid in one attempt.
type SinkId = (JobId, AttemptId, String);

/// Two spellings of a key are different keys to the job, so they can reach different subtasks.
static SPELLINGS: Mutex<Vec<(SinkId, Weak<KeySpellings>)>> = Mutex::new(Vec::new());

/// The spellings that the sink's subtasks in this process share.
fn shared_spellings(context: &SinkContext) -> Arc<KeySpellings> {
    let id = (context.job, context.attempt, context.uid.clone());
    let mut all = SPELLINGS.lock().unwrap_or_else(PoisonError::into_inner);
    all.retain(|(_, spellings)| spellings.strong_count() > 0);
    let mut own = all.iter().filter(|(known, _)| *known == id);
    if let Some(spellings) = own.find_map(|(_, spellings)| spellings.upgrade()) {
        return spellings;
    }
    let spellings = Arc::default();
    all.push((id, Arc::downgrade(&spellings)));
    spellings
}

pub(super) struct SubtaskContext<'a> {
    table: &'a JdbcTable,
    context: &'a SinkContext,
    /// The encoded [`TableLocation`] that the sink has found first, in any attempt.
    first_location: Arc<OnceLock<Vec<u8>>>,
    spellings: Arc<KeySpellings>,
}

impl<'a> SubtaskContext<'a> {
    pub(super) fn new(table: &'a JdbcTable, context: &'a SinkContext, state: Arc<OnceLock<Vec<u8>>>) -> Self {
        Self {
            table,
            context,
            first_location: state,
            spellings: shared_spellings(context),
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

    fn has_dead_letter_table(&self) -> bool {
        self.context.rejections.has_dead_letter_table()
    }

    fn first_location(&self) -> Option<TableLocation> {
        TableLocation::decode(self.first_location.get()?)
    }

    fn record_location(&self, location: &TableLocation) {
        self.first_location.get_or_init(|| location.encode());
    }

    fn spellings(&self) -> &KeySpellings {
        &self.spellings
    }
}
