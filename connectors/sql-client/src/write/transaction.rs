//! Applies the statements of some changes, all or none where the table allows it.

use super::bulk::{array_text, copy_text, is_bulk};
use super::plan::{ChangeBuffer, StatementBatch};
use super::target::TargetTable;
use super::{POLL_INTERVAL, WriterContext};
use crate::connection::{SqlConnection, with_timeout};
use crate::mysql::MySql;
use crate::postgres::Postgres;
use crate::table::Parameter;
use crate::{Error, JdbcErrorKind, TableDefinition, WriterFence};
use futures::{StreamExt, stream};
use holdfast_runtime::outages::awaiting;
use std::time::Duration;
use tokio::time::sleep;

/// Statements that are sent to PostgreSQL ahead of their answers. It hides the round trips of small statements.
const PIPELINED_MAX: usize = 256;
/// More than MySQL's protocol adds to each value of a packet, and to the packet.
const PACKET_OVERHEAD_BYTES: usize = 16;

pub(super) struct WriteTransaction<'a> {
    pub table: &'a TableDefinition,
    pub target: &'a TargetTable,
    pub changes: &'a ChangeBuffer,
    pub batches: &'a [StatementBatch],
    /// For each statement.
    pub deadline: Duration,
    pub context: &'a dyn WriterContext,
}

/// How a transaction ends that the database has not refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TransactionEnd {
    Committed,
    /// [`WriterContext::may_write`] has forbidden the commit.
    RolledBack,
}

impl<'a> WriteTransaction<'a> {
    fn values(&self, rows: &[usize], columns: &[usize]) -> Vec<Parameter<'a>> {
        let (table, changes) = (self.table, self.changes);
        let of_row = |row: usize| {
            let value = move |column: &usize| (&table.columns[*column], changes.rows.value(row, *column));
            columns.iter().map(value)
        };
        rows.iter().copied().flat_map(of_row).collect()
    }

    fn keys(&self, rows: &[usize]) -> Vec<Parameter<'a>> {
        let repeats = self.target.sql(self.table).key_repeats();
        self.values(rows, &self.table.key).repeat(repeats)
    }

    fn statement(&self, batch: &StatementBatch) -> (String, Vec<Parameter<'a>>) {
        let sql = self.target.sql(self.table);
        match batch.deletes {
            true => (sql.delete(batch.rows.len()), self.keys(&batch.rows)),
            false => (
                sql.put(batch.rows.len()),
                self.values(&batch.rows, &self.table.all()),
            ),
        }
    }

    /// Whether one `COPY` writes all rows. A table that allows it has no key, and so no deletes.
    fn uses_copy(&self) -> bool {
        let rows = self.batches.iter().map(|batch| batch.rows.len()).sum();
        self.target.has_copy() && is_bulk(rows, self.table.columns.len())
    }

    /// The types of a batch's arrays, if it is sent as such.
    fn array_types(&self, batch: &StatementBatch) -> Option<&'a [u32]> {
        let has_many_rows = !batch.deletes && is_bulk(batch.rows.len(), self.table.columns.len());
        self.target.array_types().filter(|_| has_many_rows)
    }

    /// Whether it uses `COPY` or arrays.
    pub(super) fn uses_bulk(&self) -> bool {
        self.uses_copy() || self.batches.iter().any(|batch| self.array_types(batch).is_some())
    }

    /// Whether the delete at `row` would change other rows of the table through a foreign key.
    pub(super) async fn cascades(&self, connection: &mut SqlConnection, row: usize) -> Result<bool, Error> {
        let key = self.keys(&[row]);
        let mut has_child = false;
        for reference in &self.target.self_references {
            let sql = self.target.sql(self.table).child_exists(reference);
            match connection {
                SqlConnection::Postgres(postgres) => {
                    let found = |_| {
                        has_child = true;
                        Ok(())
                    };
                    with_timeout(self.deadline, postgres.read(&sql, &key, found)).await?;
                }
                SqlConnection::MySql(mysql) => {
                    has_child |= with_timeout(self.deadline, mysql.has_row(&sql, &key)).await?;
                }
            }
        }
        Ok(has_child)
    }

    /// Commits it once the attempt may write. It holds no locks while it waits, because that may last as long as a lost quorum.
    pub(super) async fn commit(
        &self,
        connection: &mut SqlConnection,
        fence: Option<WriterFence>,
    ) -> Result<(), Error> {
        loop {
            while !self.context.may_write() {
                sleep(POLL_INTERVAL).await;
            }
            let end = match connection {
                SqlConnection::Postgres(postgres) => {
                    postgres.watched(self.on_postgres(postgres, fence)).await?
                }
                SqlConnection::MySql(mysql) => {
                    awaiting(|| self.table.database.addresses(), Box::pin(self.on_mysql(mysql))).await?
                }
            };
            if end == TransactionEnd::Committed {
                return Ok(());
            }
        }
    }

    /// With a fence id, the transaction first checks that no newer attempt is connected.
    async fn on_postgres(
        &self,
        postgres: &Postgres,
        fence: Option<WriterFence>,
    ) -> Result<TransactionEnd, Error> {
        let Err(error) = self.before_commit(postgres, fence).await else {
            let (statement, end) = self.end();
            let ended = with_timeout(self.deadline, postgres.batch(statement)).await;
            return ended.map(|()| end).map_err(|error| match error.kind {
                JdbcErrorKind::Constraint | JdbcErrorKind::Conflict => {
                    error.with_kind(JdbcErrorKind::DeferredConstraint)
                }
                _ => error,
            });
        };
        if error.kind == JdbcErrorKind::Transient {
            return Err(error);
        }
        with_timeout(self.deadline, postgres.batch("ROLLBACK")).await?;
        let is_undeclared = |name: &String| self.table.index_of(name).is_none();
        // Every row fails for a column that the job does not write, unless a trigger or a cascade is the cause.
        if !self.target.has_side_effects && error.null_column.as_ref().is_some_and(is_undeclared) {
            let text = format!("{error}; declare the column in the script, or give it a default");
            return Err(Error::new(JdbcErrorKind::Schema, text));
        }
        match self.batches {
            [batch] if batch.rows.len() == 1 && error.kind == JdbcErrorKind::Value => {
                let columns = if batch.deletes {
                    self.table.key.clone()
                } else {
                    self.table.all()
                };
                let values = columns.iter().copied().zip(self.values(&batch.rows, &columns));
                let named = postgres.name_column(self.target.sql(self.table), values.collect());
                Err(with_timeout(self.deadline, named).await?.unwrap_or(error))
            }
            _ => Err(error),
        }
    }

    /// The statement that ends a transaction whose other statements have succeeded.
    fn end(&self) -> (&'static str, TransactionEnd) {
        match self.context.may_write() {
            true => ("COMMIT", TransactionEnd::Committed),
            false => ("ROLLBACK", TransactionEnd::RolledBack),
        }
    }

    async fn before_commit(&self, postgres: &Postgres, fence: Option<WriterFence>) -> Result<(), Error> {
        let mut begin = postgres.begin().to_owned();
        if self.target.has_deferrable_constraints {
            // Values that are swapped violate a constraint until both rows are written.
            begin.push_str("; SET CONSTRAINTS ALL DEFERRED");
        }
        match fence {
            Some(fence) => with_timeout(self.deadline, fence.begin(postgres, &begin)).await?,
            None => with_timeout(self.deadline, postgres.batch(&begin)).await?,
        }
        if self.uses_copy() {
            let pieces = self
                .batches
                .iter()
                .map(|batch| copy_text(&self.changes.rows, &batch.rows));
            let sql = self.target.sql(self.table).copy();
            postgres.copy(&sql, pieces, self.deadline).await?;
        } else {
            self.execute_batches(postgres).await?;
        }
        match self.target.bulk.as_ref().filter(|_| self.uses_bulk()) {
            Some(bulk) => with_timeout(self.deadline, postgres.require_version(self.table, bulk)).await,
            None => Ok(()),
        }
    }

    async fn execute_batch(&self, postgres: &Postgres, batch: &StatementBatch) -> Result<(), Error> {
        let Some(types) = self.array_types(batch) else {
            let (sql, parameters) = self.statement(batch);
            return postgres.execute(&sql, &parameters).await;
        };
        let array = |column| array_text(&self.changes.rows, &batch.rows, column);
        let arrays: Vec<_> = (0..self.table.columns.len()).map(array).collect();
        let sql = self.target.sql(self.table).put_arrays();
        postgres.execute_arrays(&sql, self.table, types, &arrays).await
    }

    async fn execute_batches(&self, postgres: &Postgres) -> Result<(), Error> {
        // A statement is sent when its future is first polled, which `buffered` does in order.
        let statements = stream::iter(self.batches).map(|batch| self.execute_batch(postgres, batch));
        let mut answers = std::pin::pin!(statements.buffered(PIPELINED_MAX));
        while with_timeout(self.deadline, async { answers.next().await.transpose() })
            .await?
            .is_some()
        {}
        Ok(())
    }

    async fn on_mysql(&self, mysql: &mut MySql) -> Result<TransactionEnd, Error> {
        let lacks_key_index = self.target.lacks_key_index(self.table);
        let needs_transaction = match lacks_key_index {
            // A search without an index locks the whole table, so transactions of subtasks would deadlock. Where the order
            // is not observed, changes can be repeated instead.
            true => {
                self.target.observes_order(self.table)
                    && self.batches.iter().flat_map(|batch| &batch.rows).count() > 1
            }
            false => self.batches.len() > 1,
        };
        if !needs_transaction {
            self.apply(mysql, lacks_key_index).await?;
            return Ok(TransactionEnd::Committed);
        }
        with_timeout(self.deadline, mysql.number("START TRANSACTION")).await?;
        let applied = self.apply(mysql, lacks_key_index).await;
        let (statement, end) = match &applied {
            Ok(()) => self.end(),
            Err(error) if error.kind == JdbcErrorKind::Transient => return Err(error.clone()),
            Err(_) => ("ROLLBACK", TransactionEnd::RolledBack),
        };
        with_timeout(self.deadline, mysql.number(statement)).await?;
        applied.map(|()| end)
    }

    async fn apply(&self, mysql: &mut MySql, lacks_key_index: bool) -> Result<(), Error> {
        for batch in self.batches {
            let (sql, parameters) = self.statement(batch);
            self.check_packet(&parameters)?;
            match lacks_key_index && !batch.deletes {
                true => self.update_or_insert(mysql, &batch.rows).await?,
                false => drop(with_timeout(self.deadline, mysql.execute(&sql, &parameters)).await?),
            }
        }
        Ok(())
    }

    /// The server answers a packet that is too large by closing the connection, which would look retriable.
    fn check_packet(&self, parameters: &[Parameter<'_>]) -> Result<(), Error> {
        let lengths = parameters.iter().map(|(_, value)| value.map_or(0, <[u8]>::len));
        let bytes = lengths.sum::<usize>() + (parameters.len() + 1) * PACKET_OVERHEAD_BYTES;
        let limit = self.target.packet_bytes_max;
        if bytes <= limit {
            return Ok(());
        }
        let text = format!(
            "the row needs {bytes} bytes, and the server's max_allowed_packet is {limit}; raise that setting"
        );
        Err(Error::new(JdbcErrorKind::Value, text))
    }

    /// An upsert without a unique index. The rows have different keys.
    async fn update_or_insert(&self, mysql: &mut MySql, rows: &[usize]) -> Result<(), Error> {
        let sql = self.target.sql(self.table);
        let all = self.table.all();
        if !with_timeout(
            self.deadline,
            mysql.has_row(&sql.exists(rows.len()), &self.keys(rows)),
        )
        .await?
        {
            let insert = sql.insert(&all, rows.len());
            with_timeout(self.deadline, mysql.execute(&insert, &self.values(rows, &all))).await?;
            return Ok(());
        }
        let update = sql.update();
        let insert = sql.insert(&all, 1);
        for row in rows.chunks(1) {
            let values = self.values(row, &all);
            let with_key = [values.clone(), self.keys(row)].concat();
            if with_timeout(self.deadline, mysql.execute(&update, &with_key)).await? == 0 {
                with_timeout(self.deadline, mysql.execute(&insert, &values)).await?;
            }
        }
        Ok(())
    }
}
