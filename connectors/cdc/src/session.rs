//! One set of connections to a database: it checks the tables, opens the log at the oldest of their positions, and then
//! alternates between the log and the chunks of their snapshots.

use super::database::{CdcDatabase, ChangeLog, ChangeLogEvent, LoggedTransaction, SnapshotView};
use super::error::{CdcError, CdcResult};
use super::feed::{TableFeed, missing_column};
use super::hub::CdcSubscription;
use super::position::{CdcPosition, CdcSnapshotProgress, ChangeLogPosition};
use super::postgres::DescribedRelation;
use super::resnapshot::ResnapshotPhase;
use super::shape::{TableShape, find_column};
use super::table::{CdcStartup, CdcTable, LogAccess};
use holdfast_dataflow::resnapshot::ResnapshotEffect;
use holdfast_sql_client::WireConnection;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How long changes wait for more of them to fill a batch.
const FLUSH_INTERVAL: Duration = Duration::from_millis(10);
/// How long the log is followed before the snapshots get their turn.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(100);
/// The servers send each event on its own. A pause after a short read lets the next read bring many.
const SHORT_READ_BYTES: usize = 32 << 10;
const READ_PAUSE: Duration = Duration::from_millis(1);
/// Both servers send a heartbeat every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(120);
/// How often the captured tables are compared with the database's.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the log's end is asked for, which tells an idle source from one that lags.
const PROBE_INTERVAL_MS: u64 = 1000;
/// The job warns of a snapshot that has waited this long for commits.
const COMMIT_WAIT_QUIET: Duration = Duration::from_secs(5);

pub(super) struct CaptureSession<'a, D: CdcDatabase> {
    pub database: D,
    pub feeds: Vec<TableFeed<'a>>,
    pub access: &'a LogAccess,
    pub label: &'a str,
    /// For unchanged TOAST values, once there are any.
    pub lookups: Option<WireConnection>,
    /// The log, and its end when the session began; `None` if only snapshots are read.
    log: Option<(D::Log, ChangeLogPosition)>,
    /// Whether no change was read since the log's position.
    is_at_boundary: bool,
    /// Since when the feeds have had something to flush.
    unflushed_since: Option<Instant>,
    silence: Duration,
    /// The transactions that the last check of the tables has seen.
    checked: Option<SnapshotView>,
    /// The time up to which the log is read; 0 if it is not known.
    read_to_ms: u64,
    /// When the log's end was last asked for.
    probed_ms: u64,
    /// The log's end at that time, until it is reached.
    probe: Option<ChangeLogPosition>,
}

/// The database's tables that a table of the script reads, each with the columns that it reads.
pub(super) async fn shapes(
    database: &mut impl CdcDatabase,
    table: &CdcTable,
    is_fresh: bool,
) -> CdcResult<Vec<TableShape>> {
    let mut shapes = Vec::new();
    for name in database.tables(table).await? {
        shapes.extend(database.describe(&name).await?);
    }
    if shapes.is_empty() && is_fresh {
        return Err(CdcError::permanent(format!(
            "table '{}': no table matches {}; check the names, and that the user may SELECT from the table",
            table.name,
            table.pattern()
        )));
    }
    for shape in &shapes {
        if let Some(column) = table
            .stored_columns()
            .find(|column| find_column(&shape.columns, column).is_none())
        {
            return Err(missing_column(table, &shape.name, column));
        }
    }
    Ok(shapes)
}

impl<'a, D: CdcDatabase> CaptureSession<'a, D> {
    pub(super) async fn open(
        access: &'a LogAccess,
        label: &'a str,
        subscriptions: &'a mut [CdcSubscription],
    ) -> CdcResult<Self> {
        let mut database = D::connect(access, label).await?;
        let has_log = subscriptions
            .iter()
            .all(|subscription| subscription.table.startup != CdcStartup::SnapshotOnly);
        let mut matching = Vec::new();
        for subscription in &*subscriptions {
            let shapes = shapes(
                &mut database,
                &subscription.table,
                subscription.position.is_none(),
            )
            .await?;
            if has_log {
                database.capture(subscription, &shapes).await?;
            }
            matching.push(shapes);
        }
        if has_log {
            database
                .prepare_log(
                    subscriptions
                        .iter()
                        .any(|subscription| subscription.position.is_some()),
                )
                .await?;
        }
        let mut positions = Vec::new();
        for (subscription, shapes) in subscriptions.iter().zip(&matching) {
            let startup = &subscription.table.startup;
            let position = match &subscription.position {
                Some(position) => database.adopt_position(subscription, position.clone()),
                None if subscription.has_skipped_log => CdcPosition {
                    log: Some(database.start_position(&CdcStartup::Initial).await?),
                    resnapshot: Some(ResnapshotPhase::Requested),
                    has_rows: true,
                    ..CdcPosition::default()
                },
                None => CdcPosition {
                    log: if has_log {
                        Some(database.start_position(startup).await?)
                    } else {
                        None
                    },
                    rows_skipped: if let CdcStartup::Offset { rows_skipped, .. } = startup {
                        *rows_skipped
                    } else {
                        0
                    },
                    snapshot: CdcSnapshotProgress {
                        tables: Arc::new(if startup.has_snapshot() {
                            shapes.iter().map(|shape| shape.name.clone()).collect()
                        } else {
                            Vec::new()
                        }),
                        last_key: None,
                    },
                    ..CdcPosition::default()
                },
            };
            if let Some(position) = &position.log {
                database.check_position(position).await?;
            }
            positions.push(position);
        }
        let starts = positions.iter().filter_map(|position| position.log.as_ref());
        let start = starts
            .reduce(|oldest, next| if next.includes(oldest) { oldest } else { next })
            .cloned();
        let log = match &start {
            Some(start) => Some((
                database.open_log(start, subscriptions).await?,
                database.high_watermark().await?,
            )),
            None => None,
        };
        let mut feeds = Vec::new();
        for ((subscription, position), shapes) in subscriptions.iter_mut().zip(positions).zip(matching) {
            subscription.position = Some(position);
            let mut feed = TableFeed::new(subscription, start.as_ref(), database.zone());
            feed.note_shapes(shapes);
            feed.begin_row_count();
            feed.open_cursor(&mut database).await?;
            feeds.push(feed);
        }
        Ok(Self {
            database,
            feeds,
            access,
            label,
            lookups: None,
            log,
            is_at_boundary: true,
            unflushed_since: None,
            silence: Duration::ZERO,
            checked: None,
            read_to_ms: 0,
            probed_ms: 0,
            probe: None,
        })
    }

    /// Returns when there is no log and the snapshots are complete.
    pub(super) async fn run(mut self) -> CdcResult<()> {
        self.check_captured().await?;
        for feed in &mut self.feeds {
            feed.deliver(true).await?;
        }
        let mut may_scan = self.log.is_none();
        let mut quiet_since = Some(Instant::now());
        let mut scan = None;
        let mut checked_at = Instant::now();
        let mut may_audit = true;
        while self.log.is_some() || self.has_snapshot() {
            if checked_at.elapsed() >= CHECK_INTERVAL {
                self.check_captured().await?;
                checked_at = Instant::now();
                may_audit = true;
            }
            self.probe_lag().await?;
            self.advance_resnapshots().await?;
            may_audit = may_audit && self.audit().await?;
            if self.has_snapshot() {
                may_scan = may_scan || self.database.sees_earlier_commits().await?;
            } else {
                quiet_since = Some(Instant::now());
            }
            if !may_scan
                && quiet_since
                    .take_if(|since| since.elapsed() >= COMMIT_WAIT_QUIET)
                    .is_some()
            {
                self.feeds.iter().for_each(TableFeed::warn_of_waiting_snapshot);
            }
            let mut ready = Vec::new();
            for (index, feed) in self.feeds.iter().enumerate() {
                if may_scan && feed.wants_chunk() && self.database.may_snapshot(feed).await? {
                    ready.push(index);
                }
            }
            if ready.is_empty() {
                scan = None;
                self.follow(None).await?;
            }
            for index in ready {
                let scan = match &mut scan {
                    Some(scan) => scan,
                    none => {
                        none.insert(WireConnection::open(&self.access.database, self.label, false).await?)
                    }
                };
                self.advance_snapshot(index, scan).await?;
            }
        }
        Ok(())
    }

    /// Advances `read_to_ms` while no commit does, and bounds how far a commit can.
    async fn probe_lag(&mut self) -> CdcResult<()> {
        let (Some((log, _)), Some(feed)) = (&self.log, self.feeds.first()) else {
            return Ok(());
        };
        let now_ms = feed.subscription.clock.now_ms();
        if self.probe.is_none() && now_ms.abs_diff(self.probed_ms) >= PROBE_INTERVAL_MS {
            self.probed_ms = now_ms;
            self.probe = Some(self.database.log_end().await?);
        }
        if self.probe.take_if(|end| log.has_reached(end)).is_some() {
            self.read_to_ms = self.probed_ms;
            self.unflushed_since.get_or_insert_with(Instant::now);
        }
        Ok(())
    }

    fn has_snapshot(&self) -> bool {
        self.feeds.iter().any(|feed| feed.cursor.is_some())
    }

    pub(super) async fn check_captured(&mut self) -> CdcResult<()> {
        if self.log.is_some() {
            self.checked = self.database.check_tables(&mut self.feeds).await?;
            // Transaction ids wrap around, so they must not be kept for ever.
            if let Some(view) = &self.checked {
                for feed in &mut self.feeds {
                    feed.dropped
                        .retain(|transaction| view.sees(transaction) != Some(true));
                }
            }
            self.unflushed_since.get_or_insert_with(Instant::now);
        }
        Ok(())
    }

    /// The log describes a table anew after DDL, whose effects must be known before a row is emitted.
    async fn check_relation(
        &mut self,
        relation: &DescribedRelation,
        transaction: LoggedTransaction,
    ) -> CdcResult<()> {
        let is_unseen = |view: &SnapshotView| view.sees(&transaction) != Some(true);
        while !relation.table.readers.is_empty() && self.checked.as_ref().is_some_and(is_unseen) {
            self.check_captured().await?;
            if !self.feeds.iter().any(|feed| relation.is_unknown_to(feed)) {
                break;
            }
            // The transaction that has created it may not be visible yet.
            sleep(FOLLOW_INTERVAL).await;
        }
        self.feeds.iter_mut().try_for_each(|feed| relation.check(feed))
    }

    /// Reads the log past every transaction that queries have seen so far, and flushes the feeds at that boundary.
    pub(super) async fn catch_up(&mut self) -> CdcResult<()> {
        if self.log.is_some() {
            let end = self.database.high_watermark().await?;
            self.follow(Some(&end)).await?;
            self.flush().await?;
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self) -> CdcResult<()> {
        for index in 0..self.feeds.len() {
            self.apply_deferred(index).await?;
        }
        let mut is_left = false;
        if let Some((log, _)) = &self.log {
            for feed in &mut self.feeds {
                is_left |= feed.flush(log, self.read_to_ms, self.database.control()).await?;
            }
        }
        self.unflushed_since = is_left.then(Instant::now);
        Ok(())
    }

    /// Reads the log up to `end`, or else for a while.
    async fn follow(&mut self, end: Option<&ChangeLogPosition>) -> CdcResult<()> {
        let began = Instant::now();
        while let Some((log, opened_at)) = &mut self.log {
            if self.is_at_boundary && end.is_some_and(|end| log.has_reached(end)) {
                break;
            }
            match log.next_event()? {
                ChangeLogEvent::Change(table) => {
                    self.is_at_boundary = false;
                    let commit_ms: u64 = log.change().commit_ms.try_into().unwrap_or_default();
                    if commit_ms > self.read_to_ms {
                        // The server's clock may be ahead, and a MySQL session can set any time.
                        self.read_to_ms = commit_ms.min(match &self.probe {
                            Some(end) if !log.has_reached(end) => self.probed_ms,
                            _ => self.feeds[0].subscription.clock.now_ms(),
                        });
                    }
                    let mut is_full = false;
                    for index in &table.readers {
                        let feed = &mut self.feeds[*index];
                        feed.on_change(&table, log.change(), || !log.has_reached(opened_at))?;
                        is_full |= feed.is_full();
                    }
                    self.unflushed_since.get_or_insert_with(Instant::now);
                    if is_full {
                        self.flush().await?;
                    }
                }
                ChangeLogEvent::Boundary => {
                    self.is_at_boundary = true;
                    self.feeds.iter_mut().for_each(|feed| feed.on_boundary(log));
                    self.unflushed_since.get_or_insert_with(Instant::now);
                }
                ChangeLogEvent::Unlogged(name, effect, how) => {
                    self.is_at_boundary = false;
                    let transaction = log.change().transaction;
                    self.flush().await?;
                    for feed in &mut self.feeds {
                        feed.on_unlogged(&name, &effect, &how, transaction)?;
                    }
                    self.flush_truncations(&name).await?;
                }
                ChangeLogEvent::Described(relation) => {
                    self.is_at_boundary = false;
                    let transaction = log.change().transaction;
                    self.check_relation(&relation, transaction).await?;
                }
                ChangeLogEvent::Replaced(name) => {
                    for feed in self
                        .feeds
                        .iter()
                        .filter(|feed| !feed.is_ahead && feed.table.matches(&name))
                    {
                        let has_old_rows = feed.resnapshot_effect() == ResnapshotEffect::Differences;
                        if has_old_rows && feed.repairs(&name, "was replaced by RENAME") {
                            continue;
                        }
                        let what = "tables that a RENAME put in place; their rows are taken to be those already read";
                        feed.warn(what, || {
                            format!("{name}; if they differ, run `holdfast resnapshot`")
                        });
                    }
                }
                ChangeLogEvent::Unreadable(name, error) => {
                    if self
                        .feeds
                        .iter()
                        .any(|feed| !feed.is_ahead && feed.table.matches(&name))
                    {
                        return Err(error);
                    }
                }
                ChangeLogEvent::NeedsColumns(name) => self.database.explain(log, &name).await?,
                ChangeLogEvent::NeedsRewind => self.database.rewind(log).await?,
                ChangeLogEvent::NeedsInput => {
                    if self
                        .unflushed_since
                        .is_some_and(|since| since.elapsed() >= FLUSH_INTERVAL)
                    {
                        self.flush().await?;
                    }
                    if end.is_none() && began.elapsed() >= FOLLOW_INTERVAL {
                        break;
                    }
                    self.await_input(end.is_some()).await?;
                }
            }
        }
        Ok(())
    }

    async fn await_input(&mut self, is_urgent: bool) -> CdcResult<()> {
        let Some((log, _)) = &mut self.log else {
            return Ok(());
        };
        let wait = if is_urgent || self.unflushed_since.is_some() {
            FLUSH_INTERVAL
        } else {
            FOLLOW_INTERVAL
        };
        let Ok(read) = timeout(wait, log.connection().fill()).await else {
            self.silence += wait;
            if self.silence >= SILENCE_MAX {
                return Err(CdcError::transient(format!(
                    "the server has sent nothing for {SILENCE_MAX:?}"
                )));
            }
            if is_urgent {
                log.request_progress();
            }
            return Ok(());
        };
        self.silence = Duration::ZERO;
        if read? < SHORT_READ_BYTES && !is_urgent {
            sleep(READ_PAUSE).await;
        }
        Ok(())
    }
}
