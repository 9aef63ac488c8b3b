//! The task that sends a subtask's commands, one pipeline at a time, and deals with those that fail.
//!
//! A server goes on after a failed command. Repeating only that one would put an old value over a newer one, so the later
//! upserts of its key are repeated with it. An increment or a push that has succeeded is not repeated.

use super::client::{RedisClient, RedisOutcome};
use super::layout::{CommandLayout, RedisWrite};
use super::options::RedisTable;
use holdfast_common::backoff::Backoff;
use holdfast_dataflow::connector::{Changelog, ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin, Rejected, RejectionAction};
use std::collections::{HashSet, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use tokio::sync::mpsc::UnboundedReceiver;

/// Enough to hide the round trip. It also bounds what a lost connection repeats.
const PIPELINE_COMMANDS_MAX: usize = 1000;
const RETRIED: &str = "pipelines that were retried because Redis was busy or unreachable";

pub(super) struct RedisFlush {
    pub writes: Vec<RedisWrite>,
    /// Answered when these commands and all before them are applied or dead-lettered.
    pub barrier: Option<Sender<()>>,
}

/// What the task reports to the slot.
#[derive(Default)]
pub(super) struct RedisProgress {
    /// Of the commands that are queued or in flight.
    pub pending_bytes: AtomicUsize,
    pub failure: OnceLock<ConnectorError>,
}

/// Runs until the writer is dropped or the attempt has to fail, which it reports in `progress`.
pub(super) async fn run(
    table: &RedisTable,
    context: &SinkContext,
    mut flushes: UnboundedReceiver<RedisFlush>,
    progress: &RedisProgress,
) {
    let mut flusher = RedisFlusher {
        table,
        context,
        client: RedisClient::new(&table.endpoint),
    };
    while let Some(RedisFlush {
        mut writes,
        mut barrier,
    }) = flushes.recv().await
    {
        while barrier.is_none()
            && writes.len() < PIPELINE_COMMANDS_MAX
            && let Ok(next) = flushes.try_recv()
        {
            writes.extend(next.writes);
            barrier = next.barrier;
        }
        let bytes = writes.iter().map(RedisWrite::bytes).sum();
        let mut written = flusher.write(writes.into()).await;
        if written.is_ok() && barrier.is_some() {
            written = flusher.confirm_master().await;
        }
        if let Err(error) = written {
            // The failure is set before a barrier is dropped, whose receiver then reads it.
            progress.failure.get_or_init(|| error);
            context.wake.wake();
            return;
        }
        if let Some(barrier) = barrier {
            // The receiver is gone if the checkpoint was aborted.
            let _ = barrier.send(());
        }
        progress.pending_bytes.fetch_sub(bytes, Ordering::SeqCst);
        context.wake.wake();
    }
}

struct RedisFlusher<'a> {
    table: &'a RedisTable,
    context: &'a SinkContext,
    client: RedisClient<'a>,
}

impl RedisFlusher<'_> {
    async fn write(&mut self, mut pending: VecDeque<RedisWrite>) -> Result<(), ConnectorError> {
        let table = self.table;
        let mut retries = 0;
        while !pending.is_empty() {
            let count = pending.len().min(PIPELINE_COMMANDS_MAX);
            let sent: Vec<RedisWrite> = pending.drain(..count).collect();
            let outcomes = self.client.send(&sent).await;
            let remainder = sort_out(&table.layout, sent.into_iter().zip(outcomes), |record| {
                self.reject(record)
            })?;
            if remainder.repeated.len() < count {
                retries = 0;
            }
            let next = remainder.expiries.into_iter().chain(remainder.repeated);
            next.rev().for_each(|write| pending.push_front(write));
            if remainder.is_blocked {
                self.client.reset();
                tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                continue;
            }
            self.context.rejections.resume();
            let Some(reason) = remainder.last_error else {
                continue;
            };
            if retries >= table.retries_max {
                return Err(ConnectorError::io(format!(
                    "{table}: writing to Redis failed after {retries} retries: {reason}; check the server, or raise 'max.retries'"
                )));
            }
            self.context
                .warnings
                .report(RETRIED, 1, || format!("{table}: {reason}"));
            self.client.reset();
            tokio::time::sleep(Backoff::from_millis(50, 5_000).delay(retries)).await;
            retries += 1;
        }
        Ok(())
    }

    /// Fails the attempt after a failover, so that the rows since the last checkpoint are written again.
    async fn confirm_master(&mut self) -> Result<(), ConnectorError> {
        let Some((host, port)) = self.client.replaced_master().await else {
            return Ok(());
        };
        Err(ConnectorError::io(format!(
            "{}: a sentinel failover has replaced the master {host}:{port}; a restart writes its latest rows again",
            self.table
        )))
    }

    /// Returns whether the sink is blocked on the record.
    fn reject(&self, record: Rejected) -> Result<bool, ConnectorError> {
        let reason = format!("{}: {}", self.table, record.reason);
        let verdict = self.context.rejections.reject(Rejected {
            reason: reason.clone(),
            ..record
        });
        self.context.wake.wake();
        match verdict {
            RejectionAction::Fail => Err(ConnectorError::data(reason)),
            RejectionAction::DeadLettered => Ok(false),
            RejectionAction::Block => Ok(true),
        }
    }
}

/// What is left to do after a pipeline.
#[derive(Default)]
pub(super) struct PipelineRemainder {
    pub repeated: Vec<RedisWrite>,
    /// One for each key that was written.
    pub expiries: Vec<RedisWrite>,
    last_error: Option<String>,
    is_blocked: bool,
}

/// Passes the commands that can never succeed to `reject`, which returns whether the sink is blocked on one.
pub(super) fn sort_out(
    layout: &CommandLayout,
    results: impl Iterator<Item = (RedisWrite, RedisOutcome)>,
    reject: impl Fn(Rejected) -> Result<bool, ConnectorError>,
) -> Result<PipelineRemainder, ConnectorError> {
    let upserts = layout.changelog() == Changelog::Upsert;
    let mut remainder = PipelineRemainder::default();
    let mut repeated_keys: HashSet<Vec<u8>> = HashSet::new();
    let mut expiring_keys = HashSet::new();
    for (write, outcome) in results {
        let is_repeated = match outcome {
            RedisOutcome::Retriable(reason) => {
                remainder.last_error = Some(reason);
                true
            }
            _ if repeated_keys.contains(write.key()) => true,
            RedisOutcome::Written => {
                remainder.expiries.extend(
                    layout
                        .expiry(&write)
                        .filter(|_| expiring_keys.insert(write.key().to_vec())),
                );
                false
            }
            // The sink reports the first row on which it is blocked.
            _ if remainder.is_blocked => true,
            RedisOutcome::BadRow(reason) => {
                remainder.is_blocked = reject(bad_row(&write, &reason))?;
                remainder.is_blocked
            }
            RedisOutcome::BadTable(reason) => {
                let reason = format!("Redis does not accept writes: {reason}");
                remainder.is_blocked = reject(Rejected {
                    reason,
                    origin: RecordOrigin::Table,
                    key: None,
                    value: None,
                })?;
                true
            }
        };
        if is_repeated {
            repeated_keys.extend(upserts.then(|| write.key().to_vec()));
            remainder.repeated.push(write);
        }
    }
    Ok(remainder)
}

fn bad_row(write: &RedisWrite, reason: &str) -> Rejected {
    let key: String = String::from_utf8_lossy(write.key()).chars().take(200).collect();
    Rejected {
        reason: format!(
            "cannot {} the key '{key}': {reason}; correct or filter out the row in the query",
            write.name
        ),
        origin: write.ordinal.map_or(RecordOrigin::Table, RecordOrigin::Row),
        key: Some(write.key().to_vec()),
        value: Some(write.text()),
    }
}
