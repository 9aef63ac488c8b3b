//! Ends transactions from any process: commits those of a complete checkpoint, and aborts those of earlier attempts.
//!
//! Each transaction carries a *mark*: its checkpoint id, stored in a consumer group that is named after the transactional id.
//! The mark becomes visible with the rows, so it distinguishes a committed transaction from an aborted one when the
//! transaction coordinator answers "fenced" for both.

use super::errors::wait;
use super::transactional_ids::{JobPrefix, with_successors};
use futures::stream::{self, StreamExt};
use holdfast_common::backoff::Backoff;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::{Committable, ConnectorError, ConnectorErrorKind};
use holdfast_kafka_client::{ClientSettings, Error, KafkaCluster, ProducerIdentity, ResponseError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const VERSION: u32 = 1;
/// For one transaction, and for all. The leader waits 30 s and then asks another worker, which may reach the brokers.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(25);
/// Transactions that are ended at the same time, each on a connection.
const CONCURRENT_REQUESTS: usize = 16;
/// How often, and how far apart, Kafka must call a transaction lost: a broker that has not heard yet that another one
/// coordinates now answers from what it knew before.
const LOSS_CONFIRMATIONS: u32 = 8;
const LOSS_CONFIRMATION_DELAY: Duration = Duration::from_millis(400);
/// Connections for commits are kept for so long. Then those of ended jobs go, and the bootstrap addresses are asked again.
const KEPT_FOR: Duration = Duration::from_secs(600);
/// The first and the longest pause between two searches for zombies' transactions.
const SWEEP_BACKOFF: Backoff = Backoff::from_millis(1_000, 10_000);

/// A transaction that waits for its checkpoint. Any process can commit it from this record.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PreparedTransaction {
    v: u32,
    transaction: String,
    producer: i64,
    epoch: i16,
    /// The group of its mark, unless Kafka allows none.
    group: Option<String>,
    checkpoint: u64,
    /// See [`Committable::deadline`].
    #[serde(skip)]
    deadline: Option<Instant>,
}

/// What a request to commit a transaction has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommitOutcome {
    Committed,
    Aborted,
    /// Kafka no longer has the transaction, and no mark shows how it ended.
    Unknown,
}

impl PreparedTransaction {
    pub(super) fn new(
        transaction: &str,
        producer_identity: ProducerIdentity,
        is_marked: bool,
        checkpoint: CheckpointId,
    ) -> Self {
        Self {
            v: VERSION,
            transaction: transaction.to_owned(),
            producer: producer_identity.id,
            epoch: producer_identity.epoch,
            group: is_marked.then(|| transaction.to_owned()),
            checkpoint: checkpoint.0,
            deadline: None,
        }
    }

    pub(super) fn with_deadline(self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self }
    }

    pub(super) fn checkpoint(&self) -> CheckpointId {
        CheckpointId(self.checkpoint)
    }

    pub(super) fn committable(&self, subtask: u32) -> Result<Committable, ConnectorError> {
        let data = serde_json::to_vec(self).map_err(|e| {
            ConnectorError::conflict(format!("failed to encode the committable of a transaction: {e}"))
                .caused_by(e)
        })?;
        Ok(Committable {
            checkpoint: self.checkpoint(),
            subtask,
            deadline: self.deadline.map(Instant::into_std),
            data,
        })
    }

    fn read(committable: &Committable) -> Result<Self, ConnectorError> {
        let reason = match serde_json::from_slice::<Self>(&committable.data) {
            Ok(prepared) if prepared.v == VERSION => return Ok(prepared),
            Ok(other) => format!("it has version {}, this build supports {VERSION}", other.v),
            Err(error) => error.to_string(),
        };
        Err(ConnectorError::conflict(format!(
            "a prepared Kafka transaction cannot be read: {reason}"
        )))
    }

    async fn commit(&self, cluster: &KafkaCluster) -> Result<CommitOutcome, Error> {
        use ResponseError as Code;
        let producer_identity = ProducerIdentity {
            id: self.producer,
            epoch: self.epoch,
        };
        let Err(error) = cluster.end(&self.transaction, producer_identity, true).await else {
            return Ok(CommitOutcome::Committed);
        };
        let is_id_known = match error.code() {
            Some(Code::ProducerFenced | Code::InvalidProducerEpoch | Code::InvalidTxnState) => true,
            Some(Code::InvalidProducerIdMapping | Code::UnknownProducerId) => false,
            _ => return Err(error),
        };
        let Some(group) = &self.group else {
            return Ok(CommitOutcome::Unknown);
        };
        Ok(match mark(cluster, group).await? {
            // An id is used again only after its commit, so a later mark proves this one as well.
            Some(marked) if marked >= self.checkpoint() => CommitOutcome::Committed,
            Some(_) => CommitOutcome::Aborted,
            // A missing mark proves nothing, because groups expire and can be deleted.
            None if is_id_known && cluster.is_aborted(&self.transaction).await? => CommitOutcome::Aborted,
            None => CommitOutcome::Unknown,
        })
    }
}

/// Commits transactions, and returns those that Kafka refuses in every round.
async fn commit_all(
    cluster: &KafkaCluster,
    prepared: Vec<PreparedTransaction>,
) -> Result<Vec<(PreparedTransaction, CommitOutcome)>, Error> {
    let mut refused: Vec<_> = prepared
        .into_iter()
        .map(|one| (one, CommitOutcome::Unknown))
        .collect();
    for round in 1..=LOSS_CONFIRMATIONS {
        let outcomes = all(refused.iter().map(|(one, _)| one.commit(cluster))).await?;
        let asked = refused.into_iter().map(|(one, _)| one).zip(outcomes);
        refused = asked
            .filter(|(_, outcome)| *outcome != CommitOutcome::Committed)
            .collect();
        if refused.is_empty() || round == LOSS_CONFIRMATIONS {
            break;
        }
        sleep(LOSS_CONFIRMATION_DELAY).await;
    }
    Ok(refused)
}

async fn mark(cluster: &KafkaCluster, group: &str) -> Result<Option<CheckpointId>, Error> {
    Ok(cluster
        .greatest_mark(group)
        .await?
        .map(|offset| CheckpointId(offset.cast_unsigned())))
}

/// The process's connections for commits: a sink is built again for each, and a login takes longer than the commit.
async fn kept(settings: &Arc<ClientSettings>) -> KafkaCluster {
    let cluster = kept_or_new(settings);
    cluster.join_known_cluster().await;
    cluster
}

fn kept_or_new(settings: &Arc<ClientSettings>) -> KafkaCluster {
    static KEPT: Mutex<Vec<(Instant, KafkaCluster)>> = Mutex::new(Vec::new());
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    kept.retain(|(since, _)| since.elapsed() < KEPT_FOR);
    if let Some((_, cluster)) = kept.iter().find(|(_, cluster)| *cluster.settings() == **settings) {
        return cluster.clone();
    }
    let cluster = KafkaCluster::new(settings.clone(), RETRY_TIMEOUT);
    kept.push((Instant::now(), cluster.clone()));
    cluster
}

/// Runs all calls to their end, also if one fails.
async fn all<T>(
    calls: impl Iterator<Item = impl Future<Output = Result<T, Error>>>,
) -> Result<Vec<T>, Error> {
    let results: Vec<_> = stream::iter(calls).buffered(CONCURRENT_REQUESTS).collect().await;
    results.into_iter().collect()
}

/// Commits all that can be committed; a lost transaction is a [`ConnectorErrorKind::TransactionLost`].
pub(super) fn commit(
    settings: &Arc<ClientSettings>,
    committables: &[Committable],
    timeout: Duration,
) -> Result<(), ConnectorError> {
    let prepared = committables
        .iter()
        .map(PreparedTransaction::read)
        .collect::<Result<Vec<_>, _>>()?;
    let settings = Arc::clone(settings);
    let lost = wait(DEADLINE, move || async move {
        commit_all(&kept(&settings).await, prepared).await
    })?;
    let Some((first, outcome)) = lost.first() else {
        return Ok(());
    };
    let aborted = lost
        .iter()
        .filter(|(_, outcome)| *outcome == CommitOutcome::Aborted);
    let is_partial = aborted.count() < committables.len();
    let what = match outcome {
        CommitOutcome::Aborted => "has aborted",
        _ => "has aborted or forgotten",
    };
    let message = format!(
        "Kafka {what} transaction '{}' of checkpoint {} ({} of {} in all) before its commit, as it does after \
         'properties.transaction.timeout.ms' ({} s); raise that above the longest outage",
        first.transaction,
        first.checkpoint,
        lost.len(),
        committables.len(),
        timeout.as_secs()
    );
    Err(ConnectorError::new(
        ConnectorErrorKind::TransactionLost { is_partial },
        message,
    ))
}

/// Aborts what attempts before `attempt` have open. What their checkpoints list is committed by then.
async fn abort_older(
    cluster: &KafkaCluster,
    brokers: &[i32],
    job: &JobPrefix,
    attempt: AttemptId,
) -> Result<(), Error> {
    let (open, complete) = cluster.transactions(brokers, true).await;
    let older = open
        .iter()
        .filter(|name| job.attempt_of(name).is_some_and(|of| of < attempt));
    all(older.map(|name| cluster.fence(name))).await?;
    complete
}

/// The newest checkpoint that attempts before `attempt` have committed. Fences the ids that it has looked at, so that a zombie
/// between two transactions opens no other. Brokers before 3.0 do not list transactions: there the ids are found by their
/// marks' groups, and fencing them is what aborts.
async fn newest_commit(
    cluster: &KafkaCluster,
    brokers: &[i32],
    job: &JobPrefix,
    attempt: AttemptId,
    lists_transactions: bool,
) -> Result<Option<CheckpointId>, Error> {
    let names = if lists_transactions {
        let (names, complete) = cluster.transactions(brokers, false).await;
        complete.map(|()| names)?
    } else {
        cluster.groups().await?
    };
    let mut by_attempt: BTreeMap<AttemptId, Vec<&str>> = BTreeMap::new();
    for name in &names {
        if let Some(of) = job.attempt_of(name).filter(|of| *of < attempt) {
            by_attempt.entry(of).or_default().push(name);
        }
    }
    for names in by_attempt.values().rev() {
        let newest = match all(names.iter().map(|name| mark(cluster, name))).await {
            Err(error) if error.code() == Some(ResponseError::GroupAuthorizationFailed) => break,
            marks => marks?.into_iter().flatten().max(),
        };
        if !lists_transactions {
            all(with_successors(names).iter().map(|name| cluster.fence(name))).await?;
        }
        // Without marks a committed id must keep its epoch: the commit may be repeated.
        if newest.is_some() {
            all(names.iter().map(|name| cluster.fence(name))).await?;
            return Ok(newest);
        }
    }
    Ok(None)
}

/// See [`holdfast_dataflow::connector::Sink::recover`].
pub(super) fn recover(
    settings: &Arc<ClientSettings>,
    job: JobPrefix,
    attempt: AttemptId,
    restored: Option<CheckpointId>,
) -> Result<(), ConnectorError> {
    let settings = Arc::clone(settings);
    let newest = wait(DEADLINE, move || async move {
        let cluster = kept(&settings).await;
        let brokers = cluster.transaction_coordinators(job.as_str()).await?;
        let lists_transactions = cluster.lists_transactions(&brokers).await;
        if lists_transactions {
            abort_older(&cluster, &brokers, &job, attempt).await?;
        }
        newest_commit(&cluster, &brokers, &job, attempt, lists_transactions).await
    })?;
    match newest.filter(|_| newest > restored) {
        None => Ok(()),
        Some(newest) => Err(ConnectorError::conflict(format!(
            "Kafka has the rows of checkpoint {newest}, which cannot be restored, and they cannot be retracted: \
             restoring an earlier checkpoint would write them twice. Submit the job again with 'scan.startup.mode' \
             = 'group-offsets'"
        ))),
    }
}

/// Runs beside an attempt. A zombie may open a transaction after the recovery and die, and readers of committed rows would wait
/// for that one until it times out.
pub(super) async fn sweep(settings: Arc<ClientSettings>, job: JobPrefix, attempt: AttemptId) {
    let mut sweeps = 0u32;
    loop {
        sleep(SWEEP_BACKOFF.delay(sweeps)).await;
        sweeps = sweeps.saturating_add(1);
        let cluster = kept(&settings).await;
        let swept = async {
            cluster.topics(Some(&[]), false).await?;
            abort_older(&cluster, &cluster.brokers(), &job, attempt).await
        };
        if let Err(error) = swept.await {
            tracing::debug!(%error, "failed to search for transactions of earlier attempts; retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// From a manifest of release c9aec77.
    const RELEASED: &str = r#"{"v":1,"transaction":"fix-be1bc4106bec3f98c2235dfd50c5849d-7-sink-8c5736da9370-2-0","producer":2,"epoch":0,"group":"fix-be1bc4106bec3f98c2235dfd50c5849d-7-sink-8c5736da9370-2-0","checkpoint":1}"#;

    #[test]
    fn released_committables_open_and_are_still_written() {
        let name = "fix-be1bc4106bec3f98c2235dfd50c5849d-7-sink-8c5736da9370-2-0";
        let prepared =
            PreparedTransaction::new(name, ProducerIdentity { id: 2, epoch: 0 }, true, CheckpointId(1));
        let released = Committable {
            checkpoint: CheckpointId(1),
            subtask: 2,
            deadline: None,
            data: RELEASED.into(),
        };
        assert_eq!(PreparedTransaction::read(&released).unwrap(), prepared);
        assert_eq!(prepared.committable(2).unwrap(), released);
    }
}
