//! State queries: a `SELECT` over the latest checkpoint of another job, by the names of that job's script
//! (docs/internals/adr/0132).
//!
//! The planner turns each name into tables of the `savepoint` connector. This file has what the planner, the leader, the
//! connector and the clients share.

use crate::compatibility::ColumnType;
use crate::graph::{JobGraph, TableSpec};
use crate::operator::OperatorSpec;
use holdfast_common::config::options::{QUERIED_CHECKPOINT, QUERIED_PLAN};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The connector that reads stored state.
pub const SAVEPOINT_CONNECTOR: &str = "savepoint";
/// Its option for the location of the savepoint or the checkpoint.
pub const PATH_OPTION: &str = "state.path";
pub const UID_OPTION: &str = "operator.uid";
/// Marks a table of a state query, which gets its path last. The value is the id of the queried job.
pub const JOB_OPTION: &str = "state.job";
/// For each column of such a table, its position among the operator's columns.
pub const COLUMNS_OPTION: &str = "state.columns";
/// The indexes of the table's columns that are the operator's key, in the key's order.
pub const KEY_COLUMNS_OPTION: &str = "state.key-columns";

/// Ends the name of a table whose stored rows differ from the rows that the script defines.
pub const STATE_SUFFIX: &str = "$state";

/// What can be queried of one job. It is the response of `/v1/jobs/:id/state-tables`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryableState {
    /// In the order of their names.
    pub tables: Vec<QueryableTable>,
    /// The script's other names, each with the reason why it cannot be queried.
    pub unavailable: BTreeMap<String, String>,
}

/// A table or a view of a job's script, as far as the job's state has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryableTable {
    /// It ends with [`STATE_SUFFIX`] exactly if the table has [`Self::differences`].
    pub name: String,
    pub columns: Vec<QueryableColumn>,
    /// The script's columns that the state does not have.
    pub omitted_columns: Vec<String>,
    /// How the stored rows differ from those that the script defines, such as "only the open windows".
    pub differences: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryableColumn {
    pub name: String,
    #[serde(rename = "type")]
    pub ty: ColumnType,
    /// Whether it is part of a key by which the rows are stored.
    pub is_key: bool,
}

impl QueryableTable {
    /// Its name in the job's script.
    #[must_use]
    pub fn script_name(&self) -> &str {
        match self.differences.is_empty() {
            true => &self.name,
            false => self.name.strip_suffix(STATE_SUFFIX).unwrap_or(&self.name),
        }
    }
}

/// All that planning a state query needs of the queried job. The leader stores it as a setting of the query, so that every
/// process plans the query alike, whatever becomes of that job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueriedJob {
    /// The value of `state.query.job`: a name, an id or the beginning of one.
    pub reference: String,
    pub id: String,
    /// The revision of the job that has this script and these settings.
    pub revision: u64,
    /// With its secrets.
    pub sql: String,
    pub settings: BTreeMap<String, String>,
    /// From a planned uid to the one in the job's checkpoints, where they differ ([`crate::adopt`]).
    pub stored_uids: BTreeMap<String, String>,
    pub state: QueryableState,
}

/// The setting of a state query cannot be decoded. The cause is left out, because it may quote a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid setting '{}'; only the cluster sets it, so remove it and run the query again", QUERIED_PLAN.info.key)]
pub struct InvalidQueriedJob;

impl QueriedJob {
    /// The value of the setting.
    #[must_use]
    pub fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The reverse of [`Self::encode`].
    ///
    /// # Errors
    /// If the text is not such a value.
    pub fn decode(text: &str) -> Result<Self, InvalidQueriedJob> {
        serde_json::from_str(text).map_err(|_| InvalidQueriedJob)
    }
}

/// A job's settings for people. Those of a state query have the script of another job, with its secrets.
#[must_use]
pub fn shown_settings(settings: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let shown = settings.iter().filter(|(key, _)| *key != QUERIED_PLAN.info.key);
    shown.map(|(key, value)| (key.clone(), value.clone())).collect()
}

fn is_of_state_query(table: &TableSpec) -> bool {
    table.connector == SAVEPOINT_CONNECTOR && table.options.contains_key(JOB_OPTION)
}

impl JobGraph {
    /// Whether the job reads the state of another job.
    #[must_use]
    pub fn is_state_query(&self) -> bool {
        self.sources().any(|(_, source)| is_of_state_query(&source.table))
    }

    /// Gives all tables of a state query the checkpoint that its settings name. No uid depends on the checkpoint, so the leader
    /// can choose a later one without planning again.
    pub fn attach_queried_checkpoint(&mut self) {
        let Some(location) = self.settings.get(QUERIED_CHECKPOINT.info.key) else {
            return;
        };
        for node in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            if let OperatorSpec::Source(source) = &mut node.spec
                && is_of_state_query(&source.table)
            {
                source
                    .table
                    .options
                    .insert(PATH_OPTION.to_owned(), location.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::secrets;

    #[test]
    fn the_script_of_a_queried_job_is_never_shown() {
        let job = QueriedJob {
            sql: "CREATE TABLE t (n INT) WITH ('password' =\n'sesame')".to_owned(),
            ..QueriedJob::default()
        };
        let key = QUERIED_PLAN.info.key;
        assert_eq!(QueriedJob::decode(&job.encode()), Ok(job.clone()));
        // Savepoints and job records mask a setting by its key.
        assert_eq!(secrets::shown(key, &job.encode()), secrets::HIDDEN);
        let name = ("pipeline.name".to_owned(), "collect".to_owned());
        let settings = BTreeMap::from([(key.to_owned(), job.encode()), name.clone()]);
        assert_eq!(shown_settings(&settings), BTreeMap::from([name]));
    }
}
