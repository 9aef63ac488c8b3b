//! `JOIN … FOR SYSTEM_TIME AS OF` processing time: each row asks a table as it is now. A row keeps its kind.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{ExplainContext, OperatorProperties, StateShape, StateSignature, names, numbers};
use crate::compatibility::lineage::TracedStream;
use crate::compatibility::table::TableIdentity;
use crate::compatibility::values::{ValueLineage, derive, digest, evaluate};
use crate::expr::ExprRef;
use crate::graph::TableSpec;
use arrow::datatypes::{Schema, SchemaRef};

/// A lookup join. The output has the input's columns, then the table's physical ones.
#[derive(Debug, Clone)]
pub struct LookupJoinSpec {
    /// The table that is asked.
    pub table: TableSpec,
    /// Columns of the input; a row with NULL in one finds nothing.
    pub keys: Vec<usize>,
    /// The table's columns that they equal, of the same types.
    pub table_keys: Vec<usize>,
    /// What a pair must meet beside equal keys; a boolean over the output's columns.
    pub condition: Option<ExprRef>,
    /// `LEFT JOIN`: a row without a pair stays.
    pub outer: bool,
    /// Each row goes on once, with one more column: an `ARRAY` of the table's rows that it has found. A `Recall` can then give
    /// its retraction all of them. Implies `outer`.
    pub collects: bool,
}

impl LookupJoinSpec {
    /// The beginning of the uids of lookup joins.
    pub const KIND: &str = "lookup-join";

    /// A digest that is equal for lookups of the same table, also in another script.
    #[must_use]
    pub fn table_id(&self) -> String {
        let identity = TableIdentity::of(&self.table);
        digest((identity.locations.iter().chain(&identity.search_path)).map(String::as_str))
    }

    fn line(&self, table: &str, keys: &str, table_keys: &str) -> String {
        let kind = match (self.collects, self.outer) {
            (true, _) => "collect",
            (false, true) => "left",
            (false, false) => "inner",
        };
        let condition = self.condition.as_ref();
        let condition = condition.map_or_else(String::new, |c| format!(" where({})", c.describe()));
        format!("LookupJoin {kind} {table} on({keys} = {table_keys}){condition}")
    }
}

impl OperatorProperties for LookupJoinSpec {
    fn kind(&self) -> &'static str {
        Self::KIND
    }

    fn name(&self) -> String {
        format!("LookupJoin: {}", self.table.name)
    }

    fn text(&self) -> String {
        self.line(
            &self.table.identity(),
            &numbers(&self.keys),
            &numbers(&self.table_keys),
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let table_keys = names(std::slice::from_ref(&self.table.schema), &self.table_keys);
        self.line(
            &context.table(&self.table, ""),
            &names(context.inputs, &self.keys),
            &table_keys,
        )
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        let name = |index: &usize| self.table.schema.field(*index).name().as_str();
        let identity = TableIdentity::of(&self.table);
        let search_path = identity
            .search_path
            .as_ref()
            .filter(|path| stream.rules.has_search_paths && !path.is_empty());
        let locations = identity.locations.iter().chain(search_path).map(String::as_str);
        let lookup_id = digest(locations.chain(self.table_keys.iter().map(name)));
        let keys: Vec<ValueLineage> = self.keys.iter().map(|index| stream.column(*index)).collect();
        let found = [derive(&format!("LOOKUP {lookup_id} {}", self.outer), &keys)];
        let (fields, width) = (self.table.schema.fields().iter(), stream.columns.len());
        stream
            .columns
            .extend(fields.map(|field| derive(field.name(), &found)));
        let condition = self
            .condition
            .iter()
            .map(|condition| evaluate(condition, &stream.columns, stream.rules));
        let mut conditions: Vec<ValueLineage> = found.into_iter().chain(condition).collect();
        if self.collects {
            conditions.extend(stream.columns.drain(width..));
            stream.columns.push(derive("COLLECT", &conditions));
        } else {
            stream.conditions.extend(conditions);
        }
    }

    fn state_signature(&self, _inputs: &[SchemaRef]) -> Option<StateSignature> {
        None
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        None
    }

    fn changes(&self, input_changes: bool) -> bool {
        input_changes
    }

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: EventTimeRole::Ignores,
            changelog: ChangelogRole::Enriches { is_outer: self.outer },
            depends_on: DependsOn::ExternalTable,
            reuse: StateReuse::ByShape,
            expressions: self.condition.iter().collect(),
        }
    }
}
