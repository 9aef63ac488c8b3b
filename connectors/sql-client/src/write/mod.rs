//! Writes changes to a table. It retries after retriable errors, and narrows a permanent one down to its row: a transaction
//! that fails is rolled back and tried with half of its changes, so no change is committed twice.

pub(crate) mod bulk;
mod plan;
mod spellings;
pub(crate) mod target;
mod transaction;

pub use plan::ChangeBuffer;
pub use spellings::KeyStyles;
pub use target::TableWarning;

use crate::connection::{SqlConnection, with_timeout};
use crate::stored::ValueFit;
use crate::{Error, JdbcErrorKind, TableDefinition, TableLocation, TableLoss, WriterFence};
use holdfast_runtime::outages::{OutageReport, awaiting};
use plan::{StatementBatch, StatementPlanner};
use std::ops::Range;
use std::time::Duration;
use target::TargetTable;
use tokio::time::{Instant, sleep};
use transaction::WriteTransaction;

/// Longer than InnoDB waits for a lock, so that its own error comes first.
const STATEMENT_DEADLINE: Duration = Duration::from_secs(60);
/// How long the table's definition counts. A new connection reads it again, too.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(10);
/// PostgreSQL keeps each version of a row until the commit, and each update of that row goes through all of them.
const ORDERED_STATEMENTS_MAX: usize = 1000;
/// Up to this many changes, every length is tried for a transaction that satisfies a deferred constraint.
const DEFERRED_STEPS_MAX: usize = 16;
/// Longer ones are not tried: each row that is rejected in the end costs twice as many writes.
const DEFERRED_CHANGES_MAX: usize = 16_384;
/// How long a delete that would cascade waits for other subtasks to move or delete its children: five default flush intervals.
const CHILDREN_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const OTHER_TABLE: &str = "table names that lead to another schema than when the job began";
const MERGED_KEYS: &str = "tables in which two spellings of a key would share one row";
const UNORDERED_CASCADES: &str = "tables whose deletes cascade although several subtasks write them";

/// The subtask that a [`TableWriter`] works for.
pub trait WriterContext {
    /// Something is amiss with the table. Each warning comes once.
    fn warn(&self, warning: &TableWarning);
    /// Lets the writer go past a loss.
    ///
    /// # Errors
    /// If no user has accepted it.
    fn accept(&self, loss: TableLoss) -> Result<(), Error>;
    /// Whether a transaction may begin or commit now.
    fn may_write(&self) -> bool;
    /// The table that the job has found first, in any attempt.
    fn first_location(&self) -> Option<TableLocation>;
    /// Records a table as the first one, unless the job has one.
    fn record_location(&self, location: &TableLocation);
    /// The styles of the keys that the job has written, in any attempt.
    fn key_styles(&self) -> &KeyStyles;
}

struct WriteSession {
    /// Its name has the schema in which the table was found.
    table: TableDefinition,
    connection: SqlConnection,
    /// Whether the database can keep older attempts out.
    is_fenced: bool,
    target: TargetTable,
    inspected: Option<Instant>,
}

/// One subtask's connection for writing.
pub struct TableWriter<'a> {
    table: &'a TableDefinition,
    fence: WriterFence,
    /// The sink's number of subtasks.
    parallelism: u32,
    retries_max: u32,
    deadline: Duration,
    context: &'a dyn WriterContext,
    warned: Vec<TableWarning>,
    /// The kinds of accepted losses that hold for all rows of the table.
    accepted: Vec<&'static str>,
    /// The table that a user has accepted in place of the first one.
    accepted_location: Option<TableLocation>,
    /// `None` at first, and after a lost connection.
    session: Option<WriteSession>,
    /// A server that was reached once is waited for. A wrong address is reported at once.
    was_connected: bool,
    /// The most changes in the next transaction. It halves with each refusal and doubles with each commit.
    window: usize,
    merged_changes: u64,
    /// A transaction in bulk has failed, and no row is at fault. The next session uses plain statements until it reads the
    /// table's definition a second time.
    has_bulk_failed: bool,
}

impl<'a> TableWriter<'a> {
    /// Does not connect yet. A transaction is repeated `retries_max` times at most.
    #[must_use]
    pub fn new(
        table: &'a TableDefinition,
        fence: WriterFence,
        parallelism: u32,
        retries_max: u32,
        context: &'a dyn WriterContext,
    ) -> Self {
        Self {
            table,
            fence,
            parallelism,
            retries_max,
            deadline: table.database.socket_timeout.unwrap_or(STATEMENT_DEADLINE),
            context,
            warned: Vec::new(),
            accepted: Vec::new(),
            accepted_location: None,
            session: None,
            was_connected: false,
            window: usize::MAX,
            merged_changes: 0,
            has_bulk_failed: false,
        }
    }

    /// Connects, shuts older attempts out and checks the table.
    ///
    /// # Errors
    /// If the server is absent, or refuses the login or the table. It may be called again.
    pub async fn open(&mut self) -> Result<(), Error> {
        self.session = Some(self.inspected_session().await?);
        Ok(())
    }

    /// Gives up the connection. The next one sees the server's settings as they are then.
    pub fn disconnect(&mut self) {
        self.session = None;
    }

    /// Commits the changes from the index `next` on, and moves `next` past those that are committed.
    ///
    /// # Errors
    /// If the database refuses or stays away. If [`JdbcErrorKind::is_of_row`], the change at `next` is the one that it refuses.
    /// It may be called again.
    pub async fn write(&mut self, changes: &ChangeBuffer, next: &mut usize) -> Result<(), Error> {
        self.write_until(changes, next, changes.rows.count()).await
    }

    /// Committed changes that were never sent, because a later change of the same key replaced them.
    #[must_use]
    pub fn merged_changes(&self) -> u64 {
        self.merged_changes
    }

    /// As [`Self::write`], of the first `count` changes. It goes beyond them where a deferred constraint needs that.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn write_until(
        &mut self,
        changes: &ChangeBuffer,
        next: &mut usize,
        count: usize,
    ) -> Result<(), Error> {
        while *next < count {
            let end = count.min(next.saturating_add(self.window));
            let mut range = *next..end;
            let error = match self.commit(changes, &mut range).await {
                Ok(()) => {
                    *next = range.end;
                    let taken = if range.end < end { range.len() } else { self.window };
                    self.window = taken.saturating_mul(2);
                    continue;
                }
                Err(error) => error,
            };
            if range.len() > 1 && (error.kind.is_of_row() || error.kind == JdbcErrorKind::Deadlock) {
                self.window = range.len() / 2;
                continue;
            }
            if error.kind == JdbcErrorKind::DeferredConstraint
                && let Some(end) = self.commit_with_successors(changes, *next).await?
            {
                *next = end;
                continue;
            }
            if error.kind == JdbcErrorKind::SameKey && self.collisions().is_empty() {
                // An index may have been added since the last inspection.
                self.disconnect();
                self.open().await?;
            }
            return Err(self.explained(error));
        }
        Ok(())
    }

    /// Deletes the keys of all `changes` and then applies them, in one transaction, so that rows can exchange their unique
    /// values. Returns false if the database refuses that, or if the deletions would have an effect of their own.
    ///
    /// # Errors
    /// If the database refuses the table, or stays away.
    pub async fn replace(&mut self, changes: &ChangeBuffer) -> Result<bool, Error> {
        if !(self.session.as_ref()).is_some_and(|session| session.target.may_replace_rows()) {
            return Ok(false);
        }
        let mut replacements = ChangeBuffer::new(self.table.columns.len());
        (0..changes.rows.count()).for_each(|row| replacements.push(changes.rows.row(row), true));
        replacements.extend(changes, 0);
        let mut range = 0..replacements.rows.count();
        match self.commit(&replacements, &mut range).await {
            Ok(()) => Ok(range.end == replacements.rows.count()),
            Err(error) if error.kind.is_of_row() || error.kind == JdbcErrorKind::Deadlock => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// A change that violates a deferred constraint by itself may be completed by those that follow. Returns the end of the
    /// changes that were committed together.
    async fn commit_with_successors(
        &mut self,
        changes: &ChangeBuffer,
        first: usize,
    ) -> Result<Option<usize>, Error> {
        let available = DEFERRED_CHANGES_MAX.min(changes.rows.count() - first);
        let mut length = 1;
        while length < available {
            length = available.min(if length < DEFERRED_STEPS_MAX {
                length + 1
            } else {
                length * 2
            });
            let mut range = first..first + length;
            match self.commit(changes, &mut range).await {
                Ok(()) => return Ok(Some(range.end)),
                Err(error) if error.kind == JdbcErrorKind::DeferredConstraint => {}
                Err(error) if error.kind.is_of_row() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn collisions(&self) -> Vec<String> {
        let warnings = self
            .session
            .iter()
            .flat_map(|session| session.target.collisions(self.table));
        warnings.map(|warning| warning.example).collect()
    }

    /// The database's own message for a collision of keys names no cause.
    fn explained(&self, error: Error) -> Error {
        let collisions = self.collisions().join("; ");
        if error.kind != JdbcErrorKind::SameKey || collisions.is_empty() {
            return error;
        }
        let text = format!(
            "the row would overwrite a row with another key, which a unique index treats as a duplicate: \
             {collisions}"
        );
        Error::new(error.kind, text)
    }

    /// Commits the changes of `range`, which it may shorten, with retries.
    async fn commit(&mut self, changes: &ChangeBuffer, range: &mut Range<usize>) -> Result<(), Error> {
        let mut retries = 0;
        let outage = OutageReport::of_first_try();
        loop {
            let is_plain = self.has_bulk_failed;
            let Err(error) = self.try_commit(changes, range).await else {
                return Ok(());
            };
            if self.has_bulk_failed && !is_plain && error.kind.is_permanent() {
                tracing::info!(table = self.table.name, %error, "repeating a write with plain statements");
                continue;
            }
            let is_repeated = match error.kind {
                JdbcErrorKind::Transient => true,
                // The caller tries fewer changes, which take fewer locks.
                JdbcErrorKind::Deadlock => range.len() == 1,
                _ => false,
            };
            if !is_repeated || retries >= self.retries_max {
                return Err(error);
            }
            retries += 1;
            outage.failed(self.table.database.addresses(), &error);
            tracing::warn!(table = self.table.name, %error, retries, "retrying a write");
        }
    }

    async fn try_commit(&mut self, changes: &ChangeBuffer, range: &mut Range<usize>) -> Result<(), Error> {
        let mut session = self.inspected_session().await?;
        let result = self.commit_in(&mut session, changes, range).await;
        let kind = result.as_ref().err().map(|error| error.kind);
        if kind.is_none_or(|kind| kind.is_of_row() || kind == JdbcErrorKind::Deadlock) {
            self.session = Some(session);
        }
        result
    }

    async fn commit_in(
        &mut self,
        session: &mut WriteSession,
        changes: &ChangeBuffer,
        range: &mut Range<usize>,
    ) -> Result<(), Error> {
        let planner = StatementPlanner {
            table: &session.table,
            target: &session.target,
            changes,
        };
        if session.target.needs_single_rows(&session.table) {
            range.end = range.start + 1;
        }
        end_before_rounded_key(&planner, range)?;
        self.end_before_cascade(&planner, &mut session.connection, range)
            .await?;
        self.end_before_other_style(&planner, range)?;
        // Keys that differ here and are equal there must not be reordered.
        let keeps_order =
            session.target.observes_order(&session.table) || self.accepted.contains(&MERGED_KEYS);
        let mut batches = planner.batches(range.clone(), keeps_order);
        if keeps_order && let Some(first_left) = batches.get(ORDERED_STATEMENTS_MAX) {
            range.end = first_left.rows[0];
            batches.truncate(ORDERED_STATEMENTS_MAX);
        }
        let transaction = self.transaction(&planner, &batches);
        let fence = session.is_fenced.then_some(self.fence);
        if let Err(error) = transaction.commit(&mut session.connection, fence).await {
            let may_be_of_bulk = matches!(
                error.kind,
                JdbcErrorKind::Transient | JdbcErrorKind::Schema | JdbcErrorKind::Refused
            );
            self.has_bulk_failed = may_be_of_bulk && transaction.uses_bulk();
            return Err(error);
        }
        let sent: usize = batches.iter().map(|batch| batch.rows.len()).sum();
        self.merged_changes += range.len().saturating_sub(sent) as u64;
        Ok(())
    }

    fn transaction<'t>(
        &self,
        planner: &StatementPlanner<'t>,
        batches: &'t [StatementBatch],
    ) -> WriteTransaction<'t>
    where
        'a: 't,
    {
        WriteTransaction {
            table: planner.table,
            target: planner.target,
            changes: planner.changes,
            batches,
            deadline: self.deadline,
            context: self.context,
        }
    }

    fn accept(&mut self, kind: &'static str, message: String) -> Result<(), Error> {
        let occurrence = String::new();
        self.context.accept(TableLoss {
            kind,
            occurrence,
            message,
        })?;
        self.accepted.push(kind);
        Ok(())
    }

    /// Ends `range` before a key that is spelled in another style than the earlier ones. Such a key at its start is a loss.
    fn end_before_other_style(
        &mut self,
        planner: &StatementPlanner<'_>,
        range: &mut Range<usize>,
    ) -> Result<(), Error> {
        if self.accepted.contains(&MERGED_KEYS) {
            return Ok(());
        }
        let Some(other) = self.context.key_styles().narrow(planner, range.clone()) else {
            return Ok(());
        };
        if other.row > range.start {
            range.end = other.row;
            return Ok(());
        }
        let message = format!(
            "{} is spelled with other {} than the job's earlier keys, and the column keeps no spelling, so it can change the row \
             of another key; normalise the key in the query, as with LOWER or RTRIM, or make the column text; if the job goes \
             on, all spellings of a key share one row, which is right if each key has only one",
            planner.describe(other.row, other.column),
            other.aspect
        );
        self.accept(MERGED_KEYS, message)
    }

    /// With several subtasks, a delete can overtake the change that moves a child row away, and then cascade to that row. So
    /// each delete begins a transaction, once its row has no children.
    async fn end_before_cascade(
        &mut self,
        planner: &StatementPlanner<'_>,
        connection: &mut SqlConnection,
        range: &mut Range<usize>,
    ) -> Result<(), Error> {
        let is_unordered = self.parallelism > 1 && !planner.target.self_references.is_empty();
        if !is_unordered || self.accepted.contains(&UNORDERED_CASCADES) {
            return Ok(());
        }
        let first = range.start;
        let is_delete = |row: &usize| {
            planner.changes.deletes[*row] && planner.key_column_with(ValueFit::Impossible, *row).is_none()
        };
        range.end = (first + 1..range.end).find(is_delete).unwrap_or(range.end);
        let transaction = self.transaction(planner, &[]);
        let mut began = Instant::now();
        while is_delete(&first) && transaction.cascades(connection, first).await? {
            // The other subtasks move no children while the cluster has no leader.
            if !self.context.may_write() {
                began = Instant::now();
            }
            if began.elapsed() >= CHILDREN_WAIT {
                let message = format!(
                    "the delete of {} would cascade to other rows of the table, whose earlier changes another subtask may \
                     still have; SET 'parallelism.default' = '1' keeps the order of all changes; if the job goes on, this and \
                     later deletes can remove rows that were moved to another parent",
                    planner.describe(first, planner.table.key[0])
                );
                return self.accept(UNORDERED_CASCADES, message);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The table with the schema in which the job has found it first.
    async fn located_table(&mut self, connection: &SqlConnection) -> Result<TableDefinition, Error> {
        let first = self.context.first_location();
        let locating = Box::pin(with_timeout(
            self.deadline,
            self.table.locate(connection, first.as_ref()),
        ));
        let location = awaiting(|| self.table.database.addresses(), locating).await?;
        match (&first, &location) {
            (None, Some(location)) => self.context.record_location(location),
            (Some(first), Some(other))
                if !first.is_same_table(other) && location != self.accepted_location =>
            {
                let loss = TableLoss {
                    kind: OTHER_TABLE,
                    occurrence: other.schema.clone(),
                    message: format!(
                        "the search path leads to schema {}, and the table with the job's earlier rows is gone from schema {}; \
                         put the schema into 'table-name' with `holdfast update`, which backfills the table where it can; if the \
                         job goes on, the table gets only the rows that change from now on",
                        other.schema, first.schema
                    ),
                };
                self.context.accept(loss)?;
                self.accepted_location.clone_from(&location);
            }
            _ => {}
        }
        Ok(self.table.at(location.as_ref()))
    }

    /// Takes the session out of `self`, so that one that fails is dropped.
    async fn inspected_session(&mut self) -> Result<WriteSession, Error> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        if session
            .inspected
            .is_some_and(|at| at.elapsed() < INSPECTION_INTERVAL)
        {
            return Ok(session);
        }
        session.table = self.located_table(&session.connection).await?;
        let table = &session.table;
        session.target = match &mut session.connection {
            SqlConnection::Postgres(postgres) => {
                with_timeout(self.deadline, postgres.watched(postgres.inspect(table))).await?
            }
            SqlConnection::MySql(mysql) => {
                let inspection = awaiting(|| table.database.addresses(), Box::pin(mysql.inspect(table)));
                with_timeout(self.deadline, inspection).await?
            }
        };
        if std::mem::take(&mut self.has_bulk_failed) {
            session.target.bulk = None;
        }
        session.inspected = Some(Instant::now());
        for warning in session.target.warnings(self.table, self.parallelism) {
            self.warn_once(warning);
        }
        Ok(session)
    }

    fn warn_once(&mut self, warning: TableWarning) {
        if !self.warned.contains(&warning) {
            self.context.warn(&warning);
            self.warned.push(warning);
        }
    }

    async fn connect(&mut self) -> Result<WriteSession, Error> {
        let label = self.fence.label();
        let mut connection = match self.was_connected {
            true => SqlConnection::reopen(self.table, &label).await?,
            false => SqlConnection::open(self.table, &label).await?,
        };
        self.was_connected = true;
        let refusal = with_timeout(self.deadline, self.fence.take(&mut connection)).await?;
        if let Some(error) = &refusal {
            self.warn_once(TableWarning {
                what: "databases that refuse fencing; a replaced worker's transaction can block the sink or overwrite its rows",
                example: format!("{error}; allow the login to terminate its own connections"),
            });
        }
        Ok(WriteSession {
            table: self.table.clone(),
            is_fenced: refusal.is_none(),
            connection,
            target: TargetTable::unknown(self.table),
            inspected: None,
        })
    }
}

/// Ends `range` before a key that its column would round, and refuses such a key at its start.
fn end_before_rounded_key(planner: &StatementPlanner<'_>, range: &mut Range<usize>) -> Result<(), Error> {
    let rounded_key = |row| Some((row, planner.key_column_with(ValueFit::Rounded, row)?));
    let Some((row, column)) = range.clone().find_map(rounded_key) else {
        return Ok(());
    };
    range.end = row.max(range.start + 1);
    if row > range.start {
        return Ok(());
    }
    let text = format!(
        "{} would be rounded, and could overwrite the row of another key; widen the column, or round the key in the query",
        planner.describe(row, column)
    );
    Err(Error::new(JdbcErrorKind::Value, text))
}
