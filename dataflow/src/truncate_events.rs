//! What the decoder of a change format, such as `debezium-json`, shares with the reader that applies its truncate events.
//!
//! Neither state nor a sink knows from which of several database tables a row is. So an event is applied only if all messages
//! so far were about its table, and the decoder notes the tables that they name.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

/// Two names prove that the input has several tables.
const TABLES_MAX: usize = 2;

/// The truncate events of one source table.
#[derive(Debug, Default)]
pub struct TruncateEvents {
    is_enabled: AtomicBool,
    tables: Mutex<Vec<String>>,
}

impl TruncateEvents {
    /// Declares, before the first poll, that the job can apply a `TRUNCATE`. Otherwise the event is a bad record.
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::enable`] was called.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Notes a database table that a message has named. Returns whether it is the only one so far.
    pub fn note_table(&self, name: &str) -> bool {
        let mut tables = self.tables.lock().unwrap_or_else(PoisonError::into_inner);
        if tables.len() < TABLES_MAX && tables.iter().all(|known| known != name) {
            tables.push(name.to_owned());
        }
        tables.len() == 1
    }

    /// The first two tables that were noted.
    #[must_use]
    pub fn tables(&self) -> Vec<String> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
