//! The sink of a bare `SELECT`: each subtask keeps its rows and offers them to the leader until the client has confirmed them.
//!
//! A checkpoint waits until the client has the rows before its barrier. So a restart loses no row, and a bounded query, which
//! ends with a checkpoint, finishes only after its last row has arrived. To keep that wait short, a subtask holds only the rows
//! that the client reads in a short time. Each row names the last barrier before it, so that the client can undo the rows
//! that a restart repeats.

use super::source_pause::SourcePauses;
use super::{discovery, nested_results};
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_common::limits::{
    RESULT_OFFER_WAIT, RESULT_PAGE_BYTES, RESULT_ROW_BYTES_MAX, RESULT_WAITING_BYTES_MAX, RPC_DEADLINE,
};
use holdfast_dataflow::buffer_limit::BufferLimit;
use holdfast_dataflow::connector::{
    COLLECT, Changelog, Committable, ConnectorError, ConnectorRegistry, PrepareJob, Readiness, RowKind, Sink,
    SinkContext, SinkPace, SinkProperties, SinkWriter, Source,
};
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::graph::TableSpec;
use holdfast_proto::control::results_client::ResultsClient;
use holdfast_proto::control::{OfferedRows, QueryCell, QueryRow};
use prost::Message;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Pause after an offer that the leader did not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a checkpoint waits for a slow client before it is declined. At the deadline itself the task would fail.
const CHECKPOINT_WAIT: Duration = Duration::from_secs(super::checkpoints::PREPARE_DEADLINE.as_secs() / 2);
/// The first page of all subtasks together, and their smallest.
const PAGE_ROWS_MIN: usize = 32;
/// One page is with the client while the next one fills.
const PAGES_HELD: usize = 2;

/// The RPC address of the leader that this worker last attached to.
type LeaderAddress = watch::Receiver<Option<String>>;

/// A worker's connectors: those of the build, with a [`COLLECT`] sink that reaches the leader, and sources
/// that can be held.
#[derive(Clone)]
pub(super) struct WorkerConnectors {
    pub(super) connectors: Arc<dyn ConnectorRegistry>,
    pub(super) leader: LeaderAddress,
    pub(super) source_pauses: SourcePauses,
    pub(super) runtime: Handle,
}

impl ConnectorRegistry for WorkerConnectors {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        self.connectors.descriptors()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(self.source_pauses.around(self.connectors.source(table)?))
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        let checked = self.connectors.sink(table)?;
        Ok(if table.connector == COLLECT {
            Arc::new(self.clone())
        } else {
            checked
        })
    }
}

impl Sink for WorkerConnectors {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: Changelog::Retract,
            own_key: None,
            commits: false,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: SinkPace::Server,
            shared_directory: None,
            location: None,
        }
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let outbox = Arc::<ResultBuffer>::default();
        let parallelism = context.parallelism;
        let delivery = self
            .runtime
            .spawn(deliver(Arc::clone(&outbox), context, self.leader.clone()));
        Ok(Box::new(CollectWriter {
            connectors: Arc::clone(&self.connectors),
            outbox,
            delivery,
            parallelism,
        }))
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}

/// The rows of a subtask's page. The sink makes no probes: they would also measure the pages of other subtasks, which the client
/// reads in the same response, and all pages would grow without bound.
fn page_limit(target: Duration, parallelism: u32) -> BufferLimit {
    let least = PAGE_ROWS_MIN.div_ceil(parallelism.max(1) as usize);
    BufferLimit::new(target, least, least..=usize::MAX / PAGES_HELD)
}

/// The rows that are offered until the client has confirmed them all.
#[derive(Clone, Copy)]
struct OfferedPage {
    since: Instant,
    rows: usize,
    /// How many rows came before the next page.
    end: u64,
}

/// The rows that the client has not confirmed.
#[derive(Default)]
struct UnconfirmedRows {
    /// How many rows came before them.
    first: u64,
    rows: VecDeque<QueryRow>,
    bytes: usize,
    /// Only the newest checkpoint holds a thread while it waits, and none once the task is gone.
    checkpoint: Option<CheckpointId>,
    page: Option<OfferedPage>,
    /// `None` without buffer debloating.
    pace: Option<BufferLimit>,
}

impl UnconfirmedRows {
    fn is_full(&self) -> bool {
        let holds_its_pages = |pace: &BufferLimit| self.rows.len() >= PAGES_HELD * pace.get();
        self.bytes >= RESULT_WAITING_BYTES_MAX || self.pace.as_ref().is_some_and(holds_its_pages)
    }

    /// A page of the oldest rows, if there are any.
    fn next_page(&self, now: Instant) -> Option<OfferedPage> {
        let rows_max = self.pace.as_ref().map_or(usize::MAX, BufferLimit::get);
        let mut bytes = 0;
        let fitting = self.rows.iter().take(rows_max).take_while(|row| {
            let has_space = bytes < RESULT_PAGE_BYTES;
            bytes += bytes_of(row);
            has_space
        });
        let rows = fitting.count();
        (rows > 0).then_some(OfferedPage {
            since: now,
            rows,
            end: self.first + rows as u64,
        })
    }
}

/// What a row takes in memory, which is more than on the wire.
fn bytes_of(row: &QueryRow) -> usize {
    size_of::<QueryRow>()
        + size_of_val(row.cells.as_slice())
        + size_of_val(row.nested.as_slice())
        + row.encoded_len()
}

#[derive(Default)]
struct ResultBuffer {
    waiting: Mutex<UnconfirmedRows>,
    filled: Notify,
    /// Rows were confirmed, or another checkpoint waits.
    changed: Condvar,
}

impl ResultBuffer {
    fn lock(&self) -> MutexGuard<'_, UnconfirmedRows> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, mut row: QueryRow) -> Result<(), ConnectorError> {
        if !row.nested.is_empty() && bytes_of(&row) > RESULT_ROW_BYTES_MAX {
            // A client that reads only the text still gets the row.
            row.nested = Vec::new();
        }
        let bytes = bytes_of(&row);
        if bytes > RESULT_ROW_BYTES_MAX {
            return Err(ConnectorError::data(format!(
                "a row of the query has {bytes} bytes, and at most {RESULT_ROW_BYTES_MAX} can be shown: select fewer \
                 columns, or a SUBSTRING"
            )));
        }
        let mut waiting = self.lock();
        waiting.bytes += bytes;
        waiting.rows.push_back(row);
        Ok(())
    }

    /// The unconfirmed rows of the current page, and how many came before them.
    fn page(&self, now: Instant) -> (u64, Vec<QueryRow>) {
        let mut waiting = self.lock();
        if waiting.page.is_none() {
            waiting.page = waiting.next_page(now);
        }
        let left = waiting.page.map_or(0, |page| page.end - waiting.first);
        let rows = waiting.rows.iter().take(left as usize);
        (waiting.first, rows.cloned().collect())
    }

    /// The client has this many rows.
    fn confirm(&self, count: u64, now: Instant) {
        let mut waiting = self.lock();
        while waiting.first < count
            && let Some(row) = waiting.rows.pop_front()
        {
            waiting.first += 1;
            waiting.bytes -= bytes_of(&row);
        }
        let confirmed = waiting.first;
        let read = waiting.page.take_if(|page| page.end <= confirmed);
        if let (Some(page), Some(pace)) = (read, &mut waiting.pace) {
            pace.on_unprobed_write(page.rows, now.saturating_duration_since(page.since));
        }
        self.changed.notify_all();
    }

    fn prepare(self: Arc<Self>, checkpoint: CheckpointId) -> PrepareJob {
        let end = {
            let mut waiting = self.lock();
            waiting.checkpoint = Some(checkpoint);
            waiting.first + waiting.rows.len() as u64
        };
        self.changed.notify_all();
        Box::new(move || {
            let waits =
                |waiting: &mut UnconfirmedRows| waiting.first < end && waiting.checkpoint == Some(checkpoint);
            let waited = self
                .changed
                .wait_timeout_while(self.lock(), CHECKPOINT_WAIT, waits);
            match end.saturating_sub(waited.unwrap_or_else(PoisonError::into_inner).0.first) {
                0 => Ok(Vec::new()),
                rows => Err(ConnectorError::postponed(format!(
                    "the query's client has yet to read {rows} rows"
                ))),
            }
        })
    }
}

struct CollectWriter {
    connectors: Arc<dyn ConnectorRegistry>,
    outbox: Arc<ResultBuffer>,
    delivery: JoinHandle<()>,
    parallelism: u32,
}

impl SinkWriter for CollectWriter {
    fn debloat(&mut self, target: Duration) {
        self.outbox.lock().pace = Some(page_limit(target, self.parallelism));
    }

    fn poll(&mut self, _now_ms: u64) -> Result<Readiness, ConnectorError> {
        Ok(match self.outbox.lock().is_full() {
            true => Readiness::Full,
            false => Readiness::Ready(None),
        })
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &vec![RowKind::Insert; rows.num_rows()])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let nested = nested_results::of_batch(rows, self.connectors.as_ref())?;
        let after_checkpoint = self.outbox.lock().checkpoint.map_or(0, |checkpoint| checkpoint.0);
        for ((cells, nested), kind) in self.connectors.cells(rows)?.into_iter().zip(nested).zip(kinds) {
            let cells = cells.into_iter().map(|text| QueryCell { text }).collect();
            self.outbox.push(QueryRow {
                kind: kind.short().to_owned(),
                cells,
                nested,
                after_checkpoint,
            })?;
        }
        self.outbox.filled.notify_one();
        Ok(())
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        Ok(Arc::clone(&self.outbox).prepare(checkpoint))
    }
}

impl Drop for CollectWriter {
    fn drop(&mut self) {
        self.delivery.abort();
        self.outbox.lock().checkpoint = None;
        self.outbox.changed.notify_all();
    }
}

/// Offers the rows to one leader after another.
async fn deliver(outbox: Arc<ResultBuffer>, context: SinkContext, mut leader: LeaderAddress) {
    loop {
        let addr = leader.borrow_and_update().clone();
        tokio::select! {
            biased;
            changed = leader.changed() => if changed.is_err() {
                return;
            },
            () = offer_with_retries(&outbox, &context, addr) => {}
        }
    }
}

async fn offer_with_retries(outbox: &ResultBuffer, context: &SinkContext, addr: Option<String>) {
    let Some(mut client) = addr
        .as_deref()
        .and_then(discovery::channel)
        .map(ResultsClient::new)
    else {
        return std::future::pending().await;
    };
    loop {
        let (first, rows) = outbox.page(Instant::now());
        if rows.is_empty() {
            outbox.filled.notified().await;
            continue;
        }
        let offer = OfferedRows {
            job_id: context.job.to_bytes().to_vec().into(),
            attempt: context.attempt.0,
            subtask: context.subtask,
            first,
            rows,
        };
        match tokio::time::timeout(RESULT_OFFER_WAIT + RPC_DEADLINE, client.offer(offer)).await {
            Ok(Ok(reply)) => {
                outbox.confirm(reply.into_inner().count, Instant::now());
                context.wake.wake();
            }
            failure => {
                tracing::debug!(job = %context.job, ?failure, "failed to send a query's rows to the leader; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_dataflow::connector::ConnectorErrorKind;

    fn row(bytes: usize) -> QueryRow {
        QueryRow {
            kind: "+I".to_owned(),
            nested: Vec::new(),
            after_checkpoint: 0,
            cells: vec![QueryCell {
                text: Some("x".repeat(bytes)),
            }],
        }
    }

    #[test]
    fn rows_are_offered_until_they_are_confirmed() {
        let outbox = ResultBuffer::default();
        (0..3).for_each(|_| outbox.push(row(RESULT_PAGE_BYTES / 2)).unwrap());
        // A new leader knows of fewer rows than the old one.
        for (confirmed, offered) in [(0, (0, 2)), (2, (2, 1)), (0, (2, 1)), (9, (3, 0))] {
            outbox.confirm(confirmed, Instant::now());
            let (first, rows) = outbox.page(Instant::now());
            assert_eq!((first, rows.len()), offered);
        }
        assert_eq!(outbox.lock().bytes, 0);
        assert!(outbox.push(row(RESULT_ROW_BYTES_MAX)).is_err());
    }

    /// The outbox of the only subtask, at the default interval of a second.
    fn paced() -> ResultBuffer {
        let outbox = ResultBuffer::default();
        outbox.lock().pace = Some(page_limit(Duration::from_millis(100), 1));
        outbox
    }

    /// Fills the outbox, and has a client read one page. Returns the rows that the outbox held, and the page.
    fn read_page(outbox: &ResultBuffer, round_trip_ms: u64, rows_per_second: u32) -> (usize, Vec<QueryRow>) {
        while !outbox.lock().is_full() {
            outbox.push(row(1)).unwrap();
        }
        let (held, since) = (outbox.lock().rows.len(), Instant::now());
        let (first, rows) = outbox.page(since);
        let took =
            Duration::from_millis(round_trip_ms) + Duration::from_secs(rows.len() as u64) / rows_per_second;
        // The offer is repeated when it times out, or for a new leader. The page's time goes on.
        outbox.confirm(first + 1, since + took);
        assert_eq!(outbox.page(since + took).1.len(), rows.len() - 1);
        outbox.confirm(first + rows.len() as u64, since + took);
        (held, rows)
    }

    /// A megabyte was some ten thousand rows, behind which every checkpoint waited.
    #[test]
    fn a_slow_client_has_less_than_half_an_interval_of_rows_before_it_from_the_start() {
        let outbox = paced();
        for _ in 0..30 {
            let (held, _) = read_page(&outbox, 1, 2000);
            assert!(held <= 1000, "{held} rows");
        }
    }

    #[test]
    fn the_outbox_shrinks_when_its_client_slows_down() {
        let outbox = paced();
        for _ in 0..10 {
            read_page(&outbox, 1, 1_000_000);
        }
        assert!(read_page(&outbox, 1, 2000).0 > 4000);
        let backlog = outbox.lock().rows.len();
        let mut read = 0;
        while read < backlog {
            read += read_page(&outbox, 1, 2000).1.len();
        }
        let (held, _) = read_page(&outbox, 1, 2000);
        assert!(held <= 1000, "{held} rows");
    }

    #[test]
    fn a_fast_client_gets_full_pages_however_far_away_it_is() {
        for round_trip_ms in [1, 250, 5000] {
            let outbox = paced();
            for _ in 0..10 {
                read_page(&outbox, round_trip_ms, 1_000_000);
            }
            let (_, page) = read_page(&outbox, round_trip_ms, 1_000_000);
            assert!(
                page.iter().map(bytes_of).sum::<usize>() >= RESULT_PAGE_BYTES,
                "{round_trip_ms} ms"
            );
        }
    }

    #[test]
    fn a_checkpoint_needs_the_rows_before_its_barrier_and_no_others() {
        let outbox = Arc::<ResultBuffer>::default();
        outbox.push(row(1)).unwrap();
        let [older, newer] = [1, 2].map(|id| Arc::clone(&outbox).prepare(CheckpointId(id)));
        assert!(matches!(older(), Err(ref e) if e.kind == ConnectorErrorKind::Postponed));
        let waiting = std::thread::spawn(newer);
        outbox.push(row(1)).unwrap();
        outbox.confirm(1, Instant::now());
        assert_eq!(waiting.join().unwrap(), Ok(Vec::new()));
    }
}
