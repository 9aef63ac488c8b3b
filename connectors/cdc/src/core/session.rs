//! A session is one set of connections to a database. It checks the tables, opens the log at the oldest of their positions,
//! and then alternates between the log and the chunks of their snapshots. The next session continues after its last deliveries.

use super::audit::{self, CountOutcome, TableSuspicion};
use super::bugs::CdcBug;
use super::checksum::ValueChecksum;
use super::comparison::ChecksumRead;
use super::database::{CdcDatabase, CdcHost};
use super::error::{CdcError, CdcResult};
use super::feed::{TableFeed, missing_column};
use super::follower::CdcFollower;
use super::log::LogShortfall;
use super::merger::TableMerger;
use super::position::{CdcPosition, LogPosition, ResnapshotPhase, SuspectedEffect};
use super::shape::{SourceTableName, TableShape, find_column};
use super::snapshot::ChunkRead;
use super::subscription::CdcSubscription;
use super::table::{CdcStartup, CdcTable};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use std::sync::Arc;
use std::time::Duration;

const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// A session that lasts this long has ended an outage.
const STABLE_SESSION: Duration = Duration::from_secs(10);
/// How often the captured tables are compared with the database's.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The job warns of a snapshot that has waited this long for commits.
const COMMIT_WAIT_QUIET: Duration = Duration::from_secs(5);

/// How the sessions of an attempt reach their database.
pub(crate) struct CaptureSettings<'a> {
    /// The database and the job, for log messages.
    pub database: &'a str,
    pub label: &'a str,
    /// For how long a lost connection is tried again.
    pub reconnect_timeout: Duration,
}

enum CaptureEnd {
    /// There is no log, and the snapshots are complete.
    Finished,
    /// A muted table must read the log again from its last delivery.
    Rewinds,
}

enum AuditProgress {
    Decided,
    /// It must wait.
    Postponed,
    /// A muted table was compared.
    Rewinds,
}

/// Runs one session after another. A failure of the first connection is reported at once, so that a wrong address shows.
/// It succeeds only if there is no log, when the snapshots are complete.
pub(crate) async fn capture<D: CdcDatabase>(
    connect: impl AsyncFn() -> CdcResult<D>,
    host: &impl CdcHost<D::Position>,
    subscriptions: &mut [CdcSubscription<D::Position>],
    settings: &CaptureSettings<'_>,
) -> CdcResult<()> {
    let mut failing_since = None;
    loop {
        let outcome = async {
            let session = CaptureSession::open(connect().await?, host, subscriptions, settings.label).await?;
            host.report_outage(None);
            let opened_at = host.elapsed();
            let outcome = session.run().await;
            if failing_since.is_none() || host.elapsed() >= opened_at + STABLE_SESSION {
                failing_since = Some(host.elapsed());
            }
            outcome
        };
        let error = match outcome.await {
            Ok(CaptureEnd::Finished) => return Ok(()),
            Ok(CaptureEnd::Rewinds) => continue,
            Err(error) => error,
        };
        // A new session would repeat the rows that were delivered without a position.
        if subscriptions.iter().any(|own| !own.is_resumable) {
            return Err(error);
        }
        let may_retry =
            failing_since.is_some_and(|since| host.elapsed() - since < settings.reconnect_timeout);
        if may_retry && error.is_transient() {
            tracing::warn!(database = %settings.database, %error, "reconnecting to continue change data capture");
            host.report_outage(Some(&error));
            host.sleep(RECONNECT_PAUSE).await;
            continue;
        }
        let mut has_skipped = false;
        for subscription in &mut *subscriptions {
            has_skipped |= subscription.skip_log(&error);
        }
        if !has_skipped {
            return Err(error);
        }
    }
}

/// The database's tables that a table of the script reads.
pub(crate) async fn matching_shapes(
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
    Ok(shapes)
}

/// An error for each column that a table of the script reads, and that one of the database's tables lacks.
pub(crate) fn missing_columns(table: &CdcTable, shapes: &[TableShape]) -> Vec<CdcError> {
    let mut errors = Vec::new();
    for shape in shapes {
        let is_missing = |column: &&str| find_column(&shape.columns, column).is_none();
        let missing = table.stored_columns().filter(is_missing);
        errors.extend(missing.map(|column| missing_column(table, &shape.name, column)));
    }
    errors
}

/// As [`matching_shapes`], each with the columns that the table reads.
async fn shapes(
    database: &mut impl CdcDatabase,
    table: &CdcTable,
    is_fresh: bool,
) -> CdcResult<Vec<TableShape>> {
    let shapes = matching_shapes(database, table, is_fresh).await?;
    missing_columns(table, &shapes)
        .into_iter()
        .next()
        .map_or(Ok(shapes), Err)
}

/// Where a table begins or continues.
async fn start_position<D: CdcDatabase>(
    database: &mut D,
    subscription: &CdcSubscription<D::Position>,
    shapes: &[TableShape],
    has_log: bool,
) -> CdcResult<CdcPosition<D::Position>> {
    if let Some(position) = &subscription.position {
        return Ok(database.adopt_position(subscription, position.clone()));
    }
    let startup = &subscription.table.startup;
    let mut position = CdcPosition::at(None);
    if let Some(skipped) = &subscription.skipped_log {
        position.log = Some(database.start_position(&CdcStartup::Initial).await?);
        position.request_resnapshot();
        position.has_rows = true;
        position.losses = skipped.pass(subscription)?;
        return Ok(position);
    }
    if has_log {
        position.log = Some(database.start_position(startup).await?);
    }
    if let CdcStartup::Offset { rows_skipped } = startup {
        position.rows_skipped = *rows_skipped;
    }
    if startup.has_snapshot() {
        position.snapshot.tables = Arc::new(shapes.iter().map(|shape| shape.name.clone()).collect());
    }
    Ok(position)
}

struct CaptureSession<'a, D: CdcDatabase, H> {
    follower: CdcFollower<'a, D, H>,
    label: &'a str,
}

impl<'a, D: CdcDatabase, H: CdcHost<D::Position>> CaptureSession<'a, D, H> {
    async fn open(
        mut database: D,
        host: &'a H,
        subscriptions: &'a mut [CdcSubscription<D::Position>],
        label: &'a str,
    ) -> CdcResult<Self> {
        let mut startups = subscriptions.iter().map(|own| &own.table.startup);
        let has_log = startups.all(|startup| *startup != CdcStartup::SnapshotOnly);
        let mut matching = Vec::new();
        for subscription in &*subscriptions {
            let is_fresh = subscription.position.is_none();
            let shapes = shapes(&mut database, &subscription.table, is_fresh).await?;
            if has_log {
                database.capture(subscription, &shapes).await?;
            }
            matching.push(shapes);
        }
        if has_log {
            let has_position = subscriptions.iter().any(|own| own.position.is_some());
            database.prepare_log(has_position).await?;
        }
        let mut positions = Vec::new();
        for (subscription, shapes) in subscriptions.iter().zip(&matching) {
            let position = start_position(&mut database, subscription, shapes, has_log).await?;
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
        let mut mergers = Vec::new();
        for ((subscription, position), shapes) in subscriptions.iter_mut().zip(positions).zip(matching) {
            let mut feed = TableFeed::new(subscription, host.status(mergers.len()), position, start.as_ref());
            feed.note_shapes(shapes);
            mergers.push(TableMerger::new(feed, database.zone()));
        }
        let mut follower = CdcFollower::new(database, host, mergers, log);
        follower.open_cursors().await?;
        Ok(Self { follower, label })
    }

    fn has_snapshot(&self) -> bool {
        self.follower.mergers.iter().any(|merger| merger.cursor.is_some())
    }

    async fn run(mut self) -> CdcResult<CaptureEnd> {
        let host = self.follower.host;
        self.follower.check_captured().await?;
        for index in 0..self.follower.mergers.len() {
            self.follower.deliver(index, true).await?;
        }
        let mut may_scan = self.follower.log.is_none() || CdcBug::EarlierCommitsIgnored.is_seeded();
        let mut quiet_since = Some(host.elapsed());
        let mut scan = None;
        let mut checked_at = host.elapsed();
        let mut may_audit = true;
        while self.follower.log.is_some() || self.has_snapshot() {
            if host.elapsed() >= checked_at + CHECK_INTERVAL {
                self.follower.check_captured().await?;
                checked_at = host.elapsed();
                may_audit = true;
            }
            self.follower.probe_lag().await?;
            self.advance_resnapshots().await?;
            if may_audit {
                match Box::pin(self.audit()).await? {
                    AuditProgress::Decided => {}
                    AuditProgress::Postponed => may_audit = false,
                    AuditProgress::Rewinds => return Ok(CaptureEnd::Rewinds),
                }
            }
            if self.has_snapshot() {
                may_scan = may_scan || self.follower.database.sees_earlier_commits().await?;
            } else {
                quiet_since = Some(host.elapsed());
            }
            let follower = &mut self.follower;
            let is_long = |since: &mut Duration| host.elapsed() >= *since + COMMIT_WAIT_QUIET;
            if !may_scan && quiet_since.take_if(is_long).is_some() {
                follower
                    .mergers
                    .iter()
                    .for_each(TableMerger::warn_of_waiting_snapshot);
            }
            let mut ready = Vec::new();
            for (index, merger) in follower.mergers.iter_mut().enumerate() {
                merger.feed.reader = host.status(index);
                let is_wanted = may_scan && merger.wants_chunk(host.elapsed());
                if is_wanted && follower.database.may_snapshot(&merger.feed).await? {
                    ready.push(index);
                }
            }
            if ready.is_empty() {
                scan = None;
                follower.follow(None).await?;
            }
            for index in ready {
                let scan = match &mut scan {
                    Some(scan) => scan,
                    none => none.insert(follower.database.open_scan().await?),
                };
                ChunkRead {
                    follower,
                    index,
                    scan,
                }
                .run()
                .await?;
            }
        }
        Ok(CaptureEnd::Finished)
    }

    /// Begins the resnapshots that are requested, and ends those that are read.
    async fn advance_resnapshots(&mut self) -> CdcResult<()> {
        for index in 0..self.follower.mergers.len() {
            let merger = &self.follower.mergers[index];
            match merger.feed.resnapshot_phase() {
                Some(ResnapshotPhase::Requested) => self.begin_resnapshot(index).await?,
                Some(ResnapshotPhase::Reading) if merger.cursor.is_none() => {
                    let table = merger.feed.table.clone();
                    self.follower.flush().await?;
                    let merger = &mut self.follower.mergers[index];
                    merger.feed.end_resnapshot()?;
                    merger.marker = Some(SnapshotMarker::End);
                    self.follower.deliver(index, true).await?;
                    tracing::info!(reader = self.label, table = %table.name, "the resnapshot is complete");
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn begin_resnapshot(&mut self, index: usize) -> CdcResult<()> {
        let follower = &mut self.follower;
        follower.flush().await?;
        follower.deliver(index, true).await?;
        let feed = &follower.mergers[index].feed;
        let table = feed.table.clone();
        let matching = shapes(&mut follower.database, &table, true).await?;
        follower.database.capture(feed.subscription, &matching).await?;
        follower.check_captured().await?;
        follower.catch_up().await?;
        // The merger has dropped the rows of a table that was created meanwhile.
        let matching = shapes(&mut follower.database, &table, true).await?;
        let merger = &mut follower.mergers[index];
        // No count decides these any more.
        while let Some(change) = merger.feed.position.suspected.first() {
            let suspicion = TableSuspicion::of(&merger.feed, &change.table);
            suspicion.presume(&mut merger.feed, "a resnapshot deletes no rows from a sink")?;
            suspicion.settle(&mut merger.feed.position, ValueChecksum::default());
        }
        let names = matching.iter().map(|shape| shape.name.clone()).collect();
        merger.feed.position.begin_resnapshot(names);
        merger.feed.begin_key_sum();
        merger.feed.note_shapes(matching);
        merger.cursor = None;
        merger.marker = Some(SnapshotMarker::Begin);
        follower.open_cursors().await?;
        tracing::info!(reader = self.label, table = %table.name, "the resnapshot begins");
        follower.deliver(index, true).await
    }

    /// Decides the suspected changes of the tables whose snapshots are complete.
    async fn audit(&mut self) -> CdcResult<AuditProgress> {
        for index in 0..self.follower.mergers.len() {
            while let Some(name) = audit::next_table(&self.follower.mergers[index].feed) {
                let feed = &self.follower.mergers[index].feed;
                let may_have_checksum = feed.is_muted || feed.position.checksums.is_some();
                let progress =
                    match may_have_checksum && TableSuspicion::of(feed, &name).has(SuspectedEffect::Any) {
                        true => self.compare_checksums(index, &name).await?,
                        false => self.compare_counts(index, &name).await?,
                    };
                if !matches!(progress, AuditProgress::Decided) {
                    return Ok(progress);
                }
            }
        }
        Ok(AuditProgress::Decided)
    }

    async fn compare_counts(&mut self, index: usize, name: &SourceTableName) -> CdcResult<AuditProgress> {
        let follower = &mut self.follower;
        let feed = &mut follower.mergers[index].feed;
        // They stay in the position until they are decided, so that a restart counts again.
        let mut others = feed.position.suspected.clone();
        let earlier = ..others.len();
        others.retain(|change| change.table != *name);
        let counted = match feed.counted_id(name) {
            Some(id) => Some((id, follower.database.count_rows(name).await?)),
            None => None,
        };
        match counted {
            Some((_, CountOutcome::Postponed)) => return Ok(AuditProgress::Postponed),
            Some((id, CountOutcome::Counted(counted))) => {
                follower.mergers[index].audit = Some((id, counted));
                follower.catch_up().await?;
                let merger = &mut follower.mergers[index];
                if let Some((id, counted)) = merger.audit.take() {
                    // What the log has raised since the count may have made up for a difference.
                    TableSuspicion::of(&merger.feed, name).judge_count(&mut merger.feed, id, counted.rows)?;
                }
            }
            Some((_, CountOutcome::Unavailable(reason))) => {
                TableSuspicion::of(feed, name).presume(feed, &reason)?
            }
            _ if feed.position.checksums.is_some() => return self.compare_checksums(index, name).await,
            Some((_, CountOutcome::TimedOut)) => {
                TableSuspicion::of(feed, name).presume(feed, "counting its rows took too long")?;
            }
            None => TableSuspicion::of(feed, name)
                .presume(feed, "the job has not read all of its rows and changes")?,
        }
        let position = &mut follower.mergers[index].feed.position;
        position.suspected.splice(earlier, others);
        Ok(AuditProgress::Decided)
    }

    async fn compare_checksums(&mut self, index: usize, name: &SourceTableName) -> CdcResult<AuditProgress> {
        let follower = &mut self.follower;
        let suspicion = TableSuspicion::of(&follower.mergers[index].feed, name);
        let found = ChecksumRead { follower, index }.run(name).await?;
        let feed = &mut follower.mergers[index].feed;
        let Some(found) = found else {
            feed.warn("comparisons that wait for a table's commits", || {
                format!("{name}; {}", D::advice(LogShortfall::InvisibleCommit, name))
            });
            return Ok(AuditProgress::Postponed);
        };
        let losses_before = feed.position.losses.count;
        let difference = suspicion.judge_checksum(feed, found)?;
        suspicion.settle(&mut feed.position, difference);
        if let Some(delivered) = feed.subscription.position.as_mut().filter(|_| feed.is_muted) {
            suspicion.settle(delivered, difference);
            delivered.losses.count += feed.position.losses.count - losses_before;
            return Ok(AuditProgress::Rewinds);
        }
        // The server may have closed the idle log meanwhile.
        follower.deliver(index, true).await?;
        Ok(AuditProgress::Decided)
    }
}
