//! Reads the log for all tables of a session, and delivers what it brings.

use super::bugs::CdcBug;
use super::cascade::CascadeRun;
use super::database::{CdcDatabase, CdcHost, CdcScan};
use super::error::{CdcError, CdcResult, START_AGAIN};
use super::log::{ChangeLog, ChangeLogEvent, LogShortfall, LoggedTable, SnapshotView};
use super::lookup::{self, DeferredChange};
use super::merger::TableMerger;
use super::route::TableRoute;
use super::shape::{ChunkKey, SourceTableName, TableShape};
use holdfast_dataflow::connector::ConnectorErrorKind;
use holdfast_dataflow::resnapshot::SnapshotMarker;
use std::cmp::Ordering;
use std::rc::Rc;
use std::time::Duration;

/// How long changes wait for more of them to fill a batch.
const FLUSH_INTERVAL: Duration = Duration::from_millis(10);
/// How long the log is followed before the snapshots get their turn.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// How often a table without changes learns the log's position.
const IDLE_POSITION_INTERVAL: Duration = Duration::from_millis(100);
/// The servers send each event on its own. A pause after a short read lets the next read bring many.
const SHORT_READ_BYTES: usize = 32 << 10;
const READ_PAUSE: Duration = Duration::from_millis(1);
/// The servers send a heartbeat every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// How often the log's end is asked for, which tells an idle source from one that lags.
const PROBE_INTERVAL_MS: u64 = 1000;
/// A commit is in the log a moment before queries see it.
const VISIBILITY_PAUSE: Duration = Duration::from_millis(5);
/// Above the default checkpoint timeout. A job may also take no checkpoints at all.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(900);
const CHECKPOINT_POLL_PAUSE: Duration = Duration::from_millis(20);

pub(super) struct CdcFollower<'a, D: CdcDatabase, H> {
    pub database: D,
    pub host: &'a H,
    /// In the order of the host's readers.
    pub mergers: Vec<TableMerger<'a, D>>,
    /// The log, and its end when the session began; `None` if only snapshots are read.
    pub log: Option<(D::Log, D::Position)>,
    /// For the values that updates lack, once there are any.
    lookups: Option<D::Scan>,
    /// Whether no change was read since the log's position.
    is_at_boundary: bool,
    /// Since when the tables have had something to flush, in the host's elapsed time.
    unflushed_since: Option<Duration>,
    silence: Duration,
    /// The transactions that the last check of the tables has seen.
    checked: Option<D::View>,
    /// The time up to which the log is read; 0 if it is not known.
    read_to_ms: u64,
    /// When the log's end was last asked for.
    probed_ms: u64,
    /// The log's end at that time, until it is reached.
    probe: Option<D::Position>,
}

/// For each key, whether it is at most `bound`. The database is asked only for the keys that need its collations or types.
pub(super) async fn are_at_most(
    database: &mut impl CdcDatabase,
    shape: &TableShape,
    keys: &[&ChunkKey],
    bound: &ChunkKey,
) -> CdcResult<Vec<bool>> {
    let known: Vec<_> = keys.iter().map(|key| shape.compare(key, bound)).collect();
    let unknown = keys.iter().zip(&known).filter(|(_, order)| order.is_none());
    let unknown: Vec<_> = unknown.map(|(key, _)| *key).collect();
    let mut asked = database.are_at_most(shape, &unknown, bound).await?.into_iter();
    let answer = |order: Option<Ordering>| order.map_or_else(|| asked.next() == Some(true), Ordering::is_le);
    Ok(known.into_iter().map(answer).collect())
}

impl<'a, D: CdcDatabase, H: CdcHost<D::Position>> CdcFollower<'a, D, H> {
    pub(super) fn new(
        database: D,
        host: &'a H,
        mergers: Vec<TableMerger<'a, D>>,
        log: Option<(D::Log, D::Position)>,
    ) -> Self {
        Self {
            database,
            host,
            mergers,
            log,
            lookups: None,
            is_at_boundary: true,
            unflushed_since: None,
            silence: Duration::ZERO,
            checked: None,
            read_to_ms: 0,
            probed_ms: 0,
            probe: None,
        }
    }

    fn note_unflushed(&mut self) {
        self.unflushed_since.get_or_insert_with(|| self.host.elapsed());
    }

    /// Advances `read_to_ms` while no commit does, and bounds how far a commit can.
    pub(super) async fn probe_lag(&mut self) -> CdcResult<()> {
        let Some((log, _)) = &self.log else { return Ok(()) };
        let now_ms = self.host.now_ms();
        if self.probe.is_none() && now_ms.abs_diff(self.probed_ms) >= PROBE_INTERVAL_MS {
            self.probed_ms = now_ms;
            self.probe = Some(self.database.log_end().await?);
        }
        if self.probe.take_if(|end| log.has_reached(end)).is_some() {
            self.read_to_ms = self.probed_ms;
            self.note_unflushed();
        }
        Ok(())
    }

    /// Gives each snapshot that is between two tables the cursor of its next one.
    pub(super) async fn open_cursors(&mut self) -> CdcResult<()> {
        for merger in &mut self.mergers {
            while merger.cursor.is_none()
                && let Some(name) = merger.feed.position.snapshot.tables.first().cloned()
            {
                merger.open_cursor(&name, self.database.describe(&name).await?)?;
            }
        }
        Ok(())
    }

    /// Lets the database look for changes that its log lacks, and add new tables to the snapshots.
    pub(super) async fn check_captured(&mut self) -> CdcResult<()> {
        if self.log.is_none() {
            return Ok(());
        }
        let mut feeds: Vec<_> = self.mergers.iter_mut().map(|merger| &mut merger.feed).collect();
        self.checked = self.database.check_tables(&mut feeds).await?;
        // Transaction ids wrap around, so they must not be kept for ever.
        if let Some(view) = &self.checked {
            for merger in &mut self.mergers {
                merger.dropped.retain(|dropped| view.sees(dropped) != Some(true));
            }
        }
        self.note_unflushed();
        self.open_cursors().await
    }

    /// The log describes a table anew after DDL, whose effects must be known before a row is emitted.
    async fn check_relation(
        &mut self,
        table: &LoggedTable,
        relation: &D::Relation,
        transaction: D::Transaction,
    ) -> CdcResult<()> {
        let is_unseen = |view: &D::View| view.sees(&transaction) != Some(true);
        while !table.readers.is_empty() && self.checked.as_ref().is_some_and(is_unseen) {
            self.check_captured().await?;
            let mut feeds = self.mergers.iter().map(|merger| &merger.feed);
            if !feeds.any(|feed| D::is_unchecked(relation, feed)) {
                break;
            }
            // The transaction that has created it may not be visible yet.
            self.host.sleep(FOLLOW_INTERVAL).await;
        }
        let mut feeds = self.mergers.iter_mut().map(|merger| &mut merger.feed);
        feeds.try_for_each(|feed| D::check_relation(relation, feed))
    }

    /// Reads the log past every transaction that queries have seen so far, and flushes the tables at that boundary.
    pub(super) async fn catch_up(&mut self) -> CdcResult<()> {
        if self.log.is_some() {
            let end = self.database.high_watermark().await?;
            self.follow(Some(&end)).await?;
            self.flush().await?;
        }
        Ok(())
    }

    /// Reads the log up to `end`, or else for a while.
    pub(super) async fn follow(&mut self, end: Option<&D::Position>) -> CdcResult<()> {
        let began = self.host.elapsed();
        while let Some((log, _)) = &mut self.log {
            if self.is_at_boundary && end.is_some_and(|end| log.has_reached(end)) {
                break;
            }
            match log.next_event()? {
                ChangeLogEvent::Change(table) => {
                    self.is_at_boundary = false;
                    let must_wait = |index: &usize| {
                        let merger = &self.mergers[*index];
                        merger.cascades.is_some() || merger.feed.needs_muting()
                    };
                    if table.readers.iter().any(must_wait) {
                        Box::pin(self.prepare_change(&table)).await?;
                    }
                    if self.take_change(&table)? {
                        self.flush().await?;
                    }
                }
                ChangeLogEvent::Boundary => {
                    self.is_at_boundary = true;
                    self.mergers.iter_mut().for_each(|merger| merger.on_boundary(log));
                    self.note_unflushed();
                }
                ChangeLogEvent::Unlogged(name, effect, how) => {
                    self.is_at_boundary = false;
                    let transaction = log.change().transaction;
                    self.flush().await?;
                    for merger in &mut self.mergers {
                        merger.on_unlogged(&name, &effect, &how, transaction)?;
                    }
                    self.flush_truncations(&name).await?;
                }
                ChangeLogEvent::Cascade(cascade) => {
                    self.is_at_boundary = false;
                    let transaction = log.change().transaction;
                    for index in 0..self.mergers.len() {
                        let run = CascadeRun {
                            follower: self,
                            index,
                        };
                        Box::pin(run.take(&cascade, transaction)).await?;
                    }
                    self.note_unflushed();
                }
                ChangeLogEvent::Described(table, relation) => {
                    self.is_at_boundary = false;
                    let transaction = log.change().transaction;
                    self.check_relation(&table, &relation, transaction).await?;
                }
                ChangeLogEvent::Unreadable(name, error) => {
                    let mut feeds = self.mergers.iter().map(|merger| &merger.feed);
                    if feeds.any(|feed| !feed.is_ahead && feed.table.matches(&name)) {
                        return Err(error);
                    }
                }
                ChangeLogEvent::NeedsColumns(name) => self.database.explain(log, &name).await?,
                ChangeLogEvent::NeedsCatalog => self.database.consult_catalog(log).await?,
                ChangeLogEvent::NeedsRewind => self.database.rewind(log).await?,
                ChangeLogEvent::NeedsInput => {
                    let is_due = |since: Duration| self.host.elapsed() >= since + FLUSH_INTERVAL;
                    if self.unflushed_since.is_some_and(is_due) {
                        self.flush().await?;
                    }
                    if end.is_none() && self.host.elapsed() >= began + FOLLOW_INTERVAL {
                        break;
                    }
                    self.await_input(end.is_some()).await?;
                }
            }
        }
        Ok(())
    }

    /// Delivers what precedes a change of a table: its cascades, or the position from which the change is read again.
    async fn prepare_change(&mut self, table: &LoggedTable) -> CdcResult<()> {
        self.flush().await?;
        for index in table.readers.iter().copied() {
            if self.mergers[index].feed.needs_muting() {
                self.deliver(index, true).await?;
                self.mergers[index].feed.is_muted = true;
            }
        }
        Ok(())
    }

    /// Gives the log's change to the table's readers. Returns whether one of them has a full batch.
    fn take_change(&mut self, table: &Rc<LoggedTable>) -> CdcResult<bool> {
        let Some((log, opened_at)) = &self.log else {
            return Ok(false);
        };
        let commit_ms: u64 = log.change().commit_ms.try_into().unwrap_or_default();
        if commit_ms > self.read_to_ms {
            // The server's clock may be ahead, and a client may be able to set any time.
            self.read_to_ms = commit_ms.min(match &self.probe {
                Some(end) if !log.has_reached(end) => self.probed_ms,
                _ => self.host.now_ms(),
            });
        }
        let mut is_full = false;
        for index in &table.readers {
            let merger = &mut self.mergers[*index];
            merger.on_change(table, log.change(), || !log.has_reached(opened_at))?;
            is_full |= merger.is_full();
        }
        self.note_unflushed();
        Ok(is_full)
    }

    async fn await_input(&mut self, is_urgent: bool) -> CdcResult<()> {
        let Some((log, _)) = &mut self.log else {
            return Ok(());
        };
        let wait = match is_urgent || self.unflushed_since.is_some() {
            true => FLUSH_INTERVAL,
            false => FOLLOW_INTERVAL,
        };
        let Some(bytes) = log.receive(wait).await? else {
            self.silence += wait;
            if self.silence >= SILENCE_MAX {
                let message = format!("the server has sent nothing for {SILENCE_MAX:?}");
                return Err(CdcError::transient(message));
            }
            if is_urgent {
                log.request_progress();
            }
            return Ok(());
        };
        self.silence = Duration::ZERO;
        if bytes < SHORT_READ_BYTES && !is_urgent {
            self.host.sleep(READ_PAUSE).await;
        }
        Ok(())
    }

    /// Delivers what the log has brought.
    pub(super) async fn flush(&mut self) -> CdcResult<()> {
        for index in 0..self.mergers.len() {
            self.apply_deferred(index).await?;
        }
        let mut is_left = false;
        for index in 0..self.mergers.len() {
            is_left |= self.flush_table(index).await?;
        }
        self.unflushed_since = is_left.then(|| self.host.elapsed());
        Ok(())
    }

    /// Returns whether a newer position is left for a later call.
    async fn flush_table(&mut self, index: usize) -> CdcResult<bool> {
        if self.mergers[index].cascades.is_some() {
            Box::pin(
                CascadeRun {
                    follower: self,
                    index,
                }
                .apply(),
            )
            .await?;
        }
        let merger = &mut self.mergers[index];
        merger.settle_resnapshot();
        let Some((log, _)) = self.log.as_ref().filter(|_| !merger.feed.is_ahead) else {
            return Ok(false);
        };
        let keys: Vec<_> = merger.undecided.iter().map(|row| &row.half.key).collect();
        let are_passed = match (&merger.cursor, &merger.feed.position.snapshot.last_key) {
            (Some(cursor), Some((_, last_key))) => {
                are_at_most(&mut self.database, &cursor.query.shape, &keys, last_key).await?
            }
            _ => vec![false; keys.len()],
        };
        merger.decide(&are_passed);
        merger.advance(log.position());
        merger.complete_to_ms = self.read_to_ms.min(self.host.now_ms());
        let feed = &mut merger.feed;
        feed.reader = self.host.status(index);
        feed.subscription.recent.expire(feed.reader);
        if merger.marker.is_none() && merger.pending.kinds.iter().all(Option::is_none) {
            merger.pending.take_batch(&feed.table)?;
            if feed.reader.is_drained && !feed.is_muted {
                self.host.report_emitted(index, merger.complete_to_ms);
            }
            if feed.subscription.position.as_ref() == Some(&feed.position) {
                return Ok(false);
            }
            let is_recent = self.host.elapsed() < merger.delivered_at + IDLE_POSITION_INTERVAL;
            if is_recent || feed.reader.is_backpressured {
                return Ok(true);
            }
        }
        self.deliver(index, true).await.map(|()| false)
    }

    /// Sends a table's pending rows to its reader, and waits while that is backpressured.
    pub(super) async fn deliver(&mut self, index: usize, is_resumable: bool) -> CdcResult<()> {
        let merger = &mut self.mergers[index];
        let delivery = merger.take_delivery(is_resumable)?;
        if !merger.feed.is_muted {
            self.host.deliver(index, delivery).await;
            merger.feed.subscription.recent.count_delivery();
        }
        merger.delivered_at = self.host.elapsed();
        merger.feed.reader = self.host.status(index);
        merger.feed.subscription.recent.expire(merger.feed.reader);
        Ok(())
    }

    /// Completes a table's deferred changes, and applies them in their order.
    async fn apply_deferred(&mut self, index: usize) -> CdcResult<()> {
        let mut deferred = std::mem::take(&mut self.mergers[index].deferred);
        for changes in deferred.chunk_by_mut(|one, other| Rc::ptr_eq(&one.route, &other.route)) {
            let route = changes[0].route.clone();
            if changes.iter().any(|deferred| deferred.key.is_some()) {
                self.look_up(index, &route, changes).await?;
            }
            for DeferredChange { change, key, .. } in changes {
                let is_gone = key.is_some();
                let absent: Vec<_> = route.absent_columns(&change.after).filter(|_| is_gone).collect();
                absent
                    .into_iter()
                    .for_each(|column| change.after.set(column, None));
                self.mergers[index].apply_change(&route, change, is_gone)?;
            }
        }
        Ok(())
    }

    async fn look_up(
        &mut self,
        index: usize,
        route: &TableRoute,
        changes: &mut [DeferredChange<D::Transaction>],
    ) -> CdcResult<()> {
        let (feed, name) = (&mut self.mergers[index].feed, &route.logged.name);
        if !feed.shapes.contains_key(name) {
            feed.note_shapes(Vec::from_iter(self.database.describe(name).await?));
        }
        let Some(shape) = feed.shapes.get(name) else {
            return Ok(());
        };
        let count = changes.iter().filter(|deferred| deferred.key.is_some()).count();
        let what =
            "updates whose unchanged TOAST values were read from the table, which may be ahead of the log";
        feed.subscription.warnings.report(what, count as u64, || {
            let advice = D::advice(LogShortfall::LookedUpValue, name);
            format!("table '{}': {advice}", feed.table.name)
        });
        let scan = match &mut self.lookups {
            Some(scan) => scan,
            none => none.insert(self.database.open_scan().await?),
        };
        loop {
            let view = self.database.begin_snapshot(scan, shape).await?;
            let mut transactions = changes.iter().map(|deferred| &deferred.change.transaction);
            if transactions.all(|own| view.sees(own) == Some(true)) || CdcBug::LookupBeforeVisible.is_seeded()
            {
                break;
            }
            scan.commit().await?;
            self.host.sleep(VISIBILITY_PAUSE).await;
        }
        lookup::complete(scan, shape, route, changes).await?;
        scan.commit().await
    }

    /// Flushes the tables after a statement about `name`, and empties the sinks of those that have a `TRUNCATE` marker.
    ///
    /// A sink without state before it is emptied between two checkpoints, while the source emits nothing. The first shows that
    /// the earlier rows are written. Until the second, a restart comes back to the `TRUNCATE`, and finds no later row there.
    async fn flush_truncations(&mut self, name: &SourceTableName) -> CdcResult<()> {
        let event = format!("{name} was emptied by TRUNCATE");
        let mut emptied = Vec::new();
        for index in 0..self.mergers.len() {
            let merger = &mut self.mergers[index];
            let is_truncated = merger.marker == Some(SnapshotMarker::Truncate);
            let Some(rows) = is_truncated.then(|| merger.feed.take_written_rows()).flatten() else {
                continue;
            };
            if merger.feed.subscription.has_delivered_rows {
                self.await_checkpoint(index, &event).await?;
            }
            let (feed, count) = (&self.mergers[index].feed, rows.count);
            self.host.truncate_sinks(index, rows).await.map_err(|error| {
                let cause = format!(
                    "table '{}': {event}, and the sink cannot apply that: {error}",
                    feed.table.name
                );
                match error.kind {
                    ConnectorErrorKind::Io => CdcError::transient(cause),
                    _ => CdcError::permanent(format!(
                        "{cause}; to apply it by hand, delete the job's rows there; then, {START_AGAIN}"
                    )),
                }
            })?;
            let what = "TRUNCATE statements that have emptied a sink's table";
            feed.warn(what, || format!("{name} had {count} rows"));
            emptied.push(index);
        }
        self.flush().await?;
        for index in emptied {
            self.await_checkpoint(index, &event).await?;
        }
        Ok(())
    }

    /// Waits until a completed checkpoint has all that was delivered to a reader. `event` is the reason, as a sentence.
    pub(super) async fn await_checkpoint(&mut self, index: usize, event: &str) -> CdcResult<()> {
        // The first one to complete may have been taken before.
        for _ in (0..2).filter(|_| !CdcBug::TruncateWithoutCheckpoint.is_seeded()) {
            let deadline = self.host.elapsed() + CHECKPOINT_WAIT_MAX;
            let mut completed_when_drained = None;
            loop {
                let reader = self.host.status(index);
                let completed = reader.completed_checkpoints;
                if reader.is_drained && *completed_when_drained.get_or_insert(completed) != completed {
                    break;
                }
                if self.host.elapsed() >= deadline {
                    return Err(CdcError::permanent(format!(
                        "table '{}': {event}, which the sink applies between checkpoints, and none has \
                         completed for {} min; check 'execution.checkpointing.interval' and `holdfast checkpoints`",
                        self.mergers[index].feed.table.name,
                        CHECKPOINT_WAIT_MAX.as_secs() / 60
                    )));
                }
                self.host.sleep(CHECKPOINT_POLL_PAUSE).await;
            }
        }
        self.mergers[index].feed.subscription.recent.clear();
        Ok(())
    }
}
