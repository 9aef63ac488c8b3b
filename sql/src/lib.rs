//! SQL in Flink's dialect: from a script's text to a [`JobGraph`].
//!
//! The road: `parse` (statements with positions) → `catalog` and `bind` (names and types resolved, DataFusion's logical
//! plans) → `lower` (DataFusion's optimizer, operators, vertices) → a graph whose expressions `physical` evaluates.
//! Planning is a pure function of its arguments: the same script gives the same graph on every process.
//!
//! Binding is our own rather than `datafusion-sql`'s: every error has a place, constants and decimals have Flink's types,
//! functions have Flink's names and results, and the build is spared five crates. From the logical plan on it is
//! DataFusion: its expressions, its optimizer rules, its evaluation.
//!
//! What is not supported is refused by its name and place; nothing is ignored silently. This crate knows no process,
//! no network and no clock.

mod bind;
mod catalog;
mod error;
mod explain;
mod functions;
mod lookup;
mod lower;
mod nodes;
mod parse;
mod physical;
mod settings;
mod sqltext;
mod stack;
#[doc(hidden)]
pub mod testing;
mod types;

#[cfg(test)]
mod tests;

pub use error::{PlanError, Pos};
pub use explain::explain;
pub use parse::encoding::decode;
pub use types::name as type_name;

use bind::insert::{self, BoundInsert};
use bind::query::{Binder, rename};
use bind::size;
use catalog::Catalog;
use error::Result;
use holdfast_common::config::Configuration;
use holdfast_common::limits::SQL_TEXT_BYTES_MAX;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use parse::script::{self, StatementKind};

/// Plans the one job of a script. `SET` statements lie over `base`; the graph's settings are all explicit job settings
/// of both.
///
/// # Errors
/// If the script is wrong, or asks for what is not supported: with line and column wherever there are some.
pub fn plan(
    sql: &str,
    base: &Configuration,
    registry: &dyn ConnectorRegistry,
) -> std::result::Result<JobGraph, PlanError> {
    if sql.len() > SQL_TEXT_BYTES_MAX {
        return Err(PlanError::new(
            Pos::default(),
            format!(
                "the script has {} bytes, the limit is {SQL_TEXT_BYTES_MAX}",
                sql.len()
            ),
        ));
    }
    stack::deep(|| {
        let mut job = Script::new(base.clone());
        let planned = job.plan(sql, registry);
        planned.map_err(|error| job.first_of_all(sql, registry, error))
    })?
}

/// What the statements so far have made.
struct Script {
    config: Configuration,
    catalog: Catalog,
    inserts: Vec<BoundInsert>,
    /// Columns, constants and operators of all inserts.
    parts: usize,
}

impl Script {
    fn new(config: Configuration) -> Self {
        Script {
            config,
            catalog: Catalog::default(),
            inserts: Vec::new(),
            parts: 0,
        }
    }

    fn plan(&mut self, sql: &str, registry: &dyn ConnectorRegistry) -> Result<JobGraph> {
        self.read(sql)?;
        self.finish(registry)
    }

    /// Takes all statements of a text, up to the first that is wrong.
    fn read(&mut self, sql: &str) -> Result<()> {
        let (statements, end) = script::parse(sql);
        statements.into_iter().try_for_each(|s| self.statement(s))?;
        end
    }

    /// Why a script is refused: `error`, unless a table before it is used that no connector can read or write. Whoever has
    /// no such connector need not mend what comes behind it.
    fn first_of_all(&self, sql: &str, registry: &dyn ConnectorRegistry, error: PlanError) -> PlanError {
        let place = |error: &PlanError| (error.line == 0, error.line, error.column);
        let is_used = |name: &str| {
            let words = sql.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$'));
            words.filter(|word| *word == name).nth(1).is_some()
        };
        let refused = self.catalog.tables().filter_map(|table| {
            let reason = registry.source(&table.spec).err()?.to_string();
            registry.sink(&table.spec).err()?;
            Some(PlanError::new(table.error_pos(&reason), reason)).filter(|_| is_used(&table.name))
        });
        let first = refused.min_by_key(place);
        first
            .filter(|first| place(first) < place(&error))
            .unwrap_or(error)
    }

    fn statement(&mut self, statement: script::Statement) -> Result<()> {
        let pos = statement.pos;
        match statement.kind {
            StatementKind::Set { key, key_pos, value } => {
                settings::apply(&mut self.config, &key, &value, key_pos)
            }
            StatementKind::CreateTable(table) => self.catalog.add_table(&table, pos),
            StatementKind::CreateView(view) => {
                let plan = Binder::new(&self.catalog).query(&view.query, pos)?;
                let plan = rename(plan, &view.columns, pos)?;
                self.catalog.add_view(&view.name, view.if_not_exists, plan, pos)
            }
            StatementKind::Drop { name, if_exists } => self.catalog.drop(&name, if_exists, pos),
            StatementKind::Insert(insert) => self.insert(pos, std::slice::from_ref(&*insert)),
            StatementKind::StatementSet(inserts) => self.insert(pos, &inserts),
        }
    }

    fn finish(&mut self, registry: &dyn ConnectorRegistry) -> Result<JobGraph> {
        if self.inserts.is_empty() {
            return Err(PlanError::new(
                Pos::default(),
                "the script has no INSERT INTO, so there is nothing to run",
            ));
        }
        lower::lower(std::mem::take(&mut self.inserts), &self.config, registry).map(testing::as_planned)
    }

    fn insert(&mut self, pos: Pos, inserts: &[script::Insert]) -> Result<()> {
        if !self.inserts.is_empty() {
            return Err(PlanError::new(
                pos,
                "a script is one job: put its INSERTs between EXECUTE STATEMENT SET BEGIN and END",
            ));
        }
        for insert in inserts {
            let bound = insert::bind(&self.catalog, insert)?;
            let parts = size::check_query(&bound.plan, bound.pos)?;
            self.parts = self.parts.saturating_add(parts);
            size::check_parts(self.parts, bound.pos)?;
            self.inserts.push(bound);
        }
        Ok(())
    }
}
