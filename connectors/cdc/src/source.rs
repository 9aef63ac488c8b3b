//! The source and its reader, which hands the hub's batches to the job and tells the hub about checkpoints.

use crate::core::subscription::{CdcSubscription, CheckpointTrail};
use crate::core::table::{CdcStartup, CdcTable};
use crate::hub::{self, CdcDeliveries, CdcHub, CdcReaderLink};
use crate::options::LogAccess;
use crate::position::ServerPosition;
use crate::postgres::leftover;
use holdfast_common::CheckpointId;
use holdfast_common::clock::SharedClock;
use holdfast_dataflow::cascade::{CascadeTargets, RowCascade};
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, ServerLeftover, Source, SourceBatch, SourceContext, SourceLag,
    SourcePoll, SourceProperties, SourceReader, SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker, SnapshotSupport, TruncateSinks};
use holdfast_sql_client::SqlDialect;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc::error::TryRecvError;

const SPLIT: &str = "log";
/// The reader is woken when something arrives; this is for a hub that has died.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct CdcSource(Arc<CdcTable>, LogAccess);

impl CdcSource {
    pub(super) fn new(spec: &TableSpec, dialect: SqlDialect) -> Result<Self, ConnectorError> {
        let (table, access) = CdcTable::parse(spec, dialect)?;
        Ok(Self(Arc::new(table), access))
    }

    fn conflict(&self, reason: &str) -> ConnectorError {
        ConnectorError::conflict(format!("table '{}': {reason}", self.0.name))
    }

    fn decode(&self, state: &SplitState) -> Result<ServerPosition, ConnectorError> {
        ServerPosition::decode(&state.position)
            .ok_or_else(|| self.conflict("its position was written by a newer version"))
    }
}

fn encode(table: &CdcTable, position: &ServerPosition) -> Result<Vec<u8>, ConnectorError> {
    let failed = |error: serde_json::Error| {
        ConnectorError::data(format!("table '{}': {error}", table.name)).caused_by(error)
    };
    position.encode().map_err(failed)
}

impl Source for CdcSource {
    fn properties(&self) -> SourceProperties {
        let access = &self.1;
        let is_bounded = self.0.startup == CdcStartup::SnapshotOnly;
        let has_slot = access.database.dialect == SqlDialect::Postgres && !is_bounded;
        SourceProperties {
            is_bounded,
            changelog: self.0.changelog,
            snapshots: match (self.0.changelog, &self.0.startup) {
                (Changelog::Append, _) => SnapshotSupport::None,
                (_, CdcStartup::Initial) => SnapshotSupport::Initial,
                _ => SnapshotSupport::OnRequest,
            },
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: (has_slot && !access.drops_slot && !access.has_temporary_slot).then(|| {
                format!(
                    "the replication slot '{0}' makes PostgreSQL keep its WAL; unless a job will continue from this one, run SELECT \
                     pg_drop_replication_slot('{0}')",
                    access.slot
                )
            }),
            has_lookup: Ok(false),
        }
    }

    fn check(&self) -> CheckResult {
        crate::check::check(&self.0, &self.1)
    }

    fn find_leftover(&self) -> Result<Option<ServerLeftover>, ConnectorError> {
        match self.properties().leftover {
            Some(_) => leftover::find_slot(&self.1),
            None => Ok(None),
        }
    }

    fn delete_leftover(&self) -> Result<(), ConnectorError> {
        match self.properties().leftover {
            Some(_) => leftover::drop_slot(&self.1),
            None => Ok(()),
        }
    }

    fn adapt_splits(
        &self,
        _: &SourceContext,
        mut restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        let table = &self.0;
        for state in restored.iter_mut().filter(|_| edits.resnapshots) {
            let mut position = self.decode(state)?;
            let is_other_data =
                !position.tables.is_empty() && !position.tables.iter().any(|name| table.matches(name));
            if is_other_data && table.resnapshot != ResnapshotEffect::Differences {
                return Err(self.conflict(&format!(
                    "{} matches none of the tables that the job has read, whose rows would stay in the sink; to accept \
                     that, pass --reset-source {}",
                    table.pattern(),
                    table.name
                )));
            }
            position.request_resnapshot();
            state.position = encode(table, &position)?;
        }
        Ok(restored)
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let table = &self.0;
        // The first subtasks of all tables run in the job's first slot, so they can share a hub.
        if context.subtask > 0 {
            return Ok(Box::new(UnassignedCdcReader {
                is_bounded: self.properties().is_bounded,
            }));
        }
        let position = restored
            .iter()
            .find(|state| state.split_id == SPLIT)
            .map(|state| self.decode(state));
        let position = position.transpose()?;
        if position
            .as_ref()
            .is_some_and(|position| position.log.is_none() != self.properties().is_bounded)
        {
            return Err(
                self.conflict("'scan.startup.mode' cannot change to or from 'snapshot' in a job with state")
            );
        }
        let warnings = context.warnings.clone();
        let subscription = CdcSubscription::new(table.clone(), position.clone(), warnings);
        let (hub, link, deliveries) = hub::subscribe(subscription, &self.1, &context);
        Ok(Box::new(CdcReader {
            table: table.clone(),
            database: self.1.database.to_string(),
            hub,
            link,
            deliveries,
            position,
            cascades: None,
            created_ms: context.clock.now_ms(),
            clock: context.clock,
            checkpoints: CheckpointTrail::default(),
        }))
    }
}

/// A delivery's cascades for state, each of which is a marker.
struct CascadeMarkers {
    left: Vec<RowCascade>,
    /// After the last one. A restart from before it repeats them all.
    position: Option<ServerPosition>,
}

struct CdcReader {
    table: Arc<CdcTable>,
    /// Its address, for errors.
    database: String,
    hub: Arc<CdcHub>,
    clock: SharedClock,
    /// The lag counts from here until the log tells a time.
    created_ms: u64,
    link: Arc<CdcReaderLink>,
    deliveries: CdcDeliveries,
    /// After the emitted rows; `None` while there is none from which the table could continue.
    position: Option<ServerPosition>,
    cascades: Option<CascadeMarkers>,
    checkpoints: CheckpointTrail,
}

impl CdcReader {
    fn is_reading_snapshot(&self) -> bool {
        self.position
            .as_ref()
            .is_none_or(|position| !position.snapshot.tables.is_empty())
    }

    fn is_finished(&self) -> bool {
        self.table.startup == CdcStartup::SnapshotOnly && !self.is_reading_snapshot()
    }

    fn next_cascade(&mut self) -> Option<SnapshotMarker> {
        let cascade = self.cascades.as_mut()?.left.pop()?;
        let ended = self.cascades.take_if(|markers| markers.left.is_empty());
        let is_last = ended.is_some();
        if let Some(markers) = ended {
            self.position = markers.position;
        }
        Some(SnapshotMarker::Cascade { cascade, is_last })
    }

    /// The text is the same for all tables of the hub, since any of them may be the first to fail.
    fn failure(&self) -> ConnectorError {
        let prefix = format!("change data capture from {}", self.database);
        let prefix = prefix.trim_end_matches('/');
        let Some(error) = self.link.failure.get().cloned() else {
            return ConnectorError::io(format!("{prefix} ended unexpectedly"));
        };
        error.about(prefix)
    }
}

impl SourceReader for CdcReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.link.batch_rows.store(max_rows, Relaxed);
        self.hub.start();
        while !self.is_finished() {
            if let Some(marker) = self.next_cascade() {
                return Ok(SourcePoll::Marker(marker));
            }
            let delivery = match self.deliveries.try_recv() {
                Ok(delivery) => delivery,
                Err(TryRecvError::Empty) => return Ok(SourcePoll::Pending(FALLBACK_POLL_INTERVAL)),
                Err(TryRecvError::Disconnected) => return Err(self.failure()),
            };
            if let Some(batch) = delivery.cascades {
                self.cascades = Some(CascadeMarkers {
                    left: batch.cascades().collect(),
                    position: delivery.position,
                });
                continue;
            }
            self.position = delivery.position;
            self.link
                .emitted_to_ms
                .fetch_max(delivery.complete_to_ms, Relaxed);
            if let Some(marker) = delivery.marker {
                return Ok(SourcePoll::Marker(marker));
            }
            if let Some((rows, kinds)) = delivery.rows {
                let batch = SourceBatch { split: 0, rows };
                return Ok(match self.table.changelog {
                    Changelog::Append => SourcePoll::Batch(batch),
                    _ => SourcePoll::Changes(batch, kinds),
                });
            }
        }
        Ok(SourcePoll::End)
    }

    fn shared_connection(&self) -> Option<usize> {
        Some(Arc::as_ptr(&self.hub).addr())
    }

    fn splits(&self) -> Vec<String> {
        vec![SPLIT.to_owned()]
    }

    fn truncate_sinks_with(&mut self, truncate: TruncateSinks) {
        self.link.truncate_sinks.get_or_init(|| truncate);
    }

    fn apply_cascades_with(&mut self, targets: CascadeTargets) {
        self.link.cascade_targets.get_or_init(|| targets);
    }

    fn idle_time(&self, _split: usize) -> Option<Duration> {
        self.is_reading_snapshot().then_some(Duration::ZERO)
    }

    fn has_caught_up(&self, _is_waiting: bool) -> bool {
        !self.is_reading_snapshot() && self.link.emitted_to_ms.load(Relaxed) >= self.created_ms
    }

    fn lag(&self) -> SourceLag {
        if self.table.startup == CdcStartup::SnapshotOnly {
            return SourceLag::Unknown;
        }
        let link = self.link.clone();
        let clock = self.clock.clone();
        let created_ms = self.created_ms;
        SourceLag::EmitLag(Arc::new(move || {
            let since_ms = match link.emitted_to_ms.load(Relaxed) {
                0 => created_ms,
                emitted_to_ms => emitted_to_ms,
            };
            clock.now_ms().saturating_sub(since_ms)
        }))
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let name = &self.table.name;
        let Some(position) = &self.position else {
            return Err(ConnectorError::postponed(format!(
                "table '{name}' is connecting, or reading the snapshot of a table without a key"
            )));
        };
        self.checkpoints.save(position);
        Ok(vec![SplitState {
            split_id: SPLIT.to_owned(),
            position: encode(&self.table, position)?,
            finished: self.is_finished(),
        }])
    }

    fn notify_checkpoint_complete(&mut self, _: CheckpointId) {
        let checkpoints = &mut self.checkpoints;
        checkpoints.complete(self.table.checkpoints_delay);
        self.link
            .completed_checkpoints
            .store(checkpoints.completed, Relaxed);
        self.link.confirmed_lsn.store(checkpoints.released, Relaxed);
    }
}

/// The reader of every subtask but the first.
struct UnassignedCdcReader {
    is_bounded: bool,
}

impl SourceReader for UnassignedCdcReader {
    fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        Ok(match self.is_bounded {
            true => SourcePoll::End,
            false => SourcePoll::Pending(Duration::from_secs(1)),
        })
    }

    fn splits(&self) -> Vec<String> {
        Vec::new()
    }

    fn has_no_assigned_splits(&self) -> bool {
        true
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(Vec::new())
    }
}
