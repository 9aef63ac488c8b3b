//! Applies a log entry. Time, sessions and fencing are common to all commands and handled here; each command's logic is in
//! the module of its subject. A rejected command changes nothing but the state's time.

use crate::changes::StateChange;
use crate::command::{Command, Proposal, Rejection, Response};
use crate::state::State;
use crate::{checkpoints, fallback, invariants, jobs, kv, sessions, workers, zookeeper};
use holdfast_common::LeaderEpoch;
use holdfast_tree::BatchOutcome;

/// What carrying a command out gives: an answer, or the reason why nothing was done.
pub(crate) type ApplyResult = Result<Response, Rejection>;

impl State {
    /// Applies the entry at `index`. Pure: equal states and entries give equal states and answers, everywhere.
    ///
    /// `index` must be greater than that of the last entry; an older one changes nothing.
    pub fn apply(&mut self, index: u64, proposal: &Proposal) -> Response {
        self.apply_with_outcome(index, proposal).0
    }

    /// As [`Self::apply`]. Also returns what happened in ZooKeeper's data tree, if the entry reached it.
    pub fn apply_with_outcome(
        &mut self,
        index: u64,
        proposal: &Proposal,
    ) -> (Response, Option<BatchOutcome>) {
        let before = invariants::is_due(self, index).then(|| self.clone());
        let applied = self.apply_entry(index, proposal);
        if let Some(before) = before {
            invariants::assert_step(&before, self);
        }
        applied
    }

    fn apply_entry(&mut self, index: u64, proposal: &Proposal) -> (Response, Option<BatchOutcome>) {
        if index <= self.applied {
            let text = format!("entry {index} comes after entry {}", self.applied);
            return (Response::Rejected(Rejection::Conflict(text)), None);
        }
        self.applied = index;
        crate::time::advance(self, proposal.proposed_ms);
        let value = match &proposal.command {
            Command::ZooKeeper { epoch, batch } => {
                return match self.fence(*epoch).and_then(|()| zookeeper::apply(self, batch)) {
                    Ok(outcome) => (Response::Done, Some(outcome)),
                    Err(rejection) => (Response::Rejected(rejection), None),
                };
            }
            Command::KvBatch { writes } => {
                let result = kv::write_batch(self, index, writes);
                return (result.unwrap_or_else(Response::Rejected), None);
            }
            Command::KvPut { value, .. } => Some(value),
            _ => None,
        };
        let response = sessions::apply_once(self, index, proposal.session, value, |state| {
            state.fence(proposal.command.epoch())?;
            state.dispatch(index, &proposal.command)
        });
        (response, None)
    }

    /// Advances over an entry at `index` that has no command (a blank entry or a membership).
    pub fn skip(&mut self, index: u64) {
        self.applied = self.applied.max(index);
    }

    /// The epoch of the newest claim; 0 if there was none.
    #[must_use]
    pub fn epoch(&self) -> LeaderEpoch {
        self.leader.as_ref().map_or(LeaderEpoch(0), |l| l.epoch)
    }

    /// Refuses what an earlier leader has decided.
    fn fence(&self, epoch: Option<LeaderEpoch>) -> Result<(), Rejection> {
        match epoch {
            Some(given) if given != self.epoch() || given.0 == 0 => Err(Rejection::StaleEpoch {
                given,
                current: self.epoch(),
            }),
            _ => Ok(()),
        }
    }

    /// Refuses `what` below the feature level that introduces it.
    pub(crate) fn require_level(&self, level: u32, what: &str) -> Result<(), Rejection> {
        if self.feature_level >= level {
            return Ok(());
        }
        Err(Rejection::Conflict(format!(
            "{what} needs feature level {level}, and the cluster is at level {}: run `holdfast features enable`",
            self.feature_level
        )))
    }

    fn dispatch(&mut self, index: u64, command: &Command) -> ApplyResult {
        if let Some(change) = cluster_change(command) {
            self.changes.record(change);
        }
        match command {
            Command::InitCluster { .. }
            | Command::ClaimLeader { .. }
            | Command::SetFeatureLevel { .. }
            | Command::RegisterWorker { .. }
            | Command::RemoveWorker { .. } => workers::dispatch(self, index, command),
            Command::BlockWorker { block, .. } => crate::blocklist::block(self, block),
            Command::UnblockWorker {
                resource_id,
                if_since_ms,
                ..
            } => crate::blocklist::unblock(self, resource_id, *if_since_ms),
            Command::OpenSession { client } => Ok(sessions::open(self, index, client)),
            Command::SubmitJob { .. }
            | Command::CancelJob { .. }
            | Command::StartAttempt { .. }
            | Command::AttemptRunning { .. }
            | Command::RecordDirectories { .. }
            | Command::AttemptFailed { .. }
            | Command::EndJob { .. } => jobs::dispatch(self, index, command),
            Command::ReserveCheckpoints { .. }
            | Command::CompleteCheckpoint { .. }
            | Command::CommitDone { .. }
            | Command::CheckpointFailed { .. }
            | Command::RetireCheckpoints { .. }
            | Command::ForgetCheckpoints { .. }
            | Command::CheckpointDamaged { .. } => checkpoints::dispatch(self, command),
            Command::RecordDamage { .. }
            | Command::TransactionLost { .. }
            | Command::AcceptRestore { .. } => fallback::dispatch(self, command),
            Command::AcceptLoss { job, loss } => crate::losses::accept(self, *job, *loss),
            Command::RequestOperation { .. }
            | Command::AdvanceOperation { .. }
            | Command::SetParallelismBounds { .. } => crate::operations::transitions::dispatch(self, command),
            Command::KvPut {
                key,
                value,
                if_revision,
            } => kv::put(self, index, key, value, *if_revision),
            Command::TakeOver { .. } | Command::RecoverJob { .. } => crate::recovery::dispatch(self, command),
            Command::CheckForLostCluster { lost } => crate::recovery_wait::decide(self, *lost),
            Command::EndRecoveryWait => crate::recovery_wait::end(self),
            Command::SetCleanedUp {
                job, is_cleaned_up, ..
            } => crate::ended::set_cleaned_up(self, *job, *is_cleaned_up),
            Command::SettleCommit {
                job,
                is_last,
                failure,
                ..
            } => crate::ended::settle_commit(self, *job, *is_last, failure.as_deref()),
            Command::SummarizeJob { job, summary } => crate::ended::summarize(self, *job, *summary),
            Command::DiscardCheckpoints { job } => crate::ended::discard_checkpoints(self, *job),
            Command::Restore(step) => crate::restore::apply(self, index, step),
            Command::ChangeCatalog {
                if_revision,
                writes,
                request,
            } => crate::catalog::change(self, index, *if_revision, writes, request.as_ref()),
            Command::KvDelete { key } => kv::delete(self, key),
            Command::RecordTimeline { entries, .. } => crate::timeline::record(self, entries),
            Command::KvBatch { .. } | Command::ZooKeeper { .. } => {
                unreachable!("batches are applied outside of the proposal's session")
            }
        }
    }
}

/// What a command changes beyond single jobs. Those are recorded where they are borrowed, added or removed.
fn cluster_change(command: &Command) -> Option<StateChange> {
    match command {
        Command::RegisterWorker { .. } | Command::RemoveWorker { .. } => Some(StateChange::Workers),
        Command::BlockWorker { .. } | Command::UnblockWorker { .. } => Some(StateChange::Blocks),
        Command::InitCluster { .. }
        | Command::ClaimLeader { .. }
        | Command::SetFeatureLevel { .. }
        | Command::TakeOver { .. } => Some(StateChange::Everything),
        _ => None,
    }
}

/// At most `bytes_max` bytes of `text`, cut between characters: stored texts are bounded.
pub(crate) fn bounded(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let mut end = bytes_max;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}
