//! The statuses of checkpoints and the reasons that block jobs are stored without loss, in the fields of release 0.5.0.
#![allow(clippy::unwrap_used)]

use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, NodeId};
use holdfast_machine::blocked::BlockReason;
use holdfast_machine::command::FailureCause;
use holdfast_machine::operations::{JobPlan, OperationKind, OperationRequest, OperationStep, SwitchPlan};
use holdfast_machine::recovery::JobRecord;
use holdfast_machine::state::{
    Checkpoint, CheckpointDefect, CheckpointStatus, Job, JobFailure, JobStatus, SlotAssignment,
};
use holdfast_machine::{Command, Proposal, Response, State};
use holdfast_proto::command as pb;
use proptest::prelude::*;
use prost::Message;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

const JOB: JobId = JobId(1);
const LEVEL_OF_0_5_0: u32 = 5;
/// The first level that stores a checkpoint's defect.
const LEVEL_OF_0_6_0: u32 = 6;
const SEEDS: u64 = 400;
const STEPS: u64 = 80;

/// A log, and the state after each of its entries.
#[derive(Default)]
struct History {
    state: State,
    entries: Vec<(Proposal, Response, State)>,
}

impl History {
    fn of_cluster(id: u128, feature_level: u32) -> Self {
        let mut history = Self::default();
        history.put(Command::InitCluster {
            cluster_id: ClusterId(id),
            name: "c".to_owned(),
            feature_level,
        });
        history.put(Command::ClaimLeader {
            node: NodeId(1),
            incarnation: Incarnation(1),
        });
        history
    }

    /// One job goes through a command for each of `choices`.
    fn of_job(feature_level: u32, choices: impl IntoIterator<Item = u64>) -> Self {
        let mut history = Self::of_cluster(1, feature_level);
        history.put(Command::SubmitJob {
            job: JOB,
            name: "n".to_owned(),
            sql: "SELECT 1".to_owned(),
            settings: Default::default(),
            fingerprint: "f".to_owned(),
            parallelism: 1,
            max_parallelism: 128,
            idempotency_key: None,
            options: Default::default(),
        });
        let epoch = history.state.epoch();
        history.put(Command::ReserveCheckpoints {
            epoch,
            job: JOB,
            count: STEPS,
        });
        for choice in choices {
            history.put(command(&history.state, choice));
        }
        history
    }

    fn seeded(feature_level: u32, seed: u64) -> Self {
        Self::of_job(
            feature_level,
            (0..STEPS).map(|step| xxh3_64_with_seed(&step.to_le_bytes(), seed)),
        )
    }

    fn put(&mut self, command: Command) {
        let index = self.state.applied + 1;
        let proposal = Proposal {
            proposed_ms: index * 1000,
            session: None,
            command,
        };
        let response = self.state.apply(index, &proposal);
        self.entries.push((proposal, response, self.state.clone()));
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.entries
            .iter()
            .filter_map(|(_, _, state)| state.jobs.get(&JOB).map(|job| &**job))
    }
}

/// A command that changes a checkpoint's status or a job's block, or is refused.
fn command(state: &State, choice: u64) -> Command {
    let (epoch, job, known) = (state.epoch(), JOB, &state.jobs[&JOB]);
    let (kind, variant) = (choice % 32, choice / 32);
    let attempt = known.attempt.as_ref().map(|attempt| attempt.id);
    let newest = known.checkpoint_stats.newest_completed.0;
    let recent = CheckpointId(newest.saturating_sub([0, 0, 1, 2][(variant % 4) as usize]));
    let is_odd = variant / 4 % 2 == 1;
    match kind {
        0..=3 => Command::StartAttempt {
            epoch,
            job,
            replaces: attempt,
            assignment: vec![SlotAssignment::default()],
            restore: known.latest_restorable().map(|c| c.id),
        },
        4 => Command::AttemptRunning {
            epoch,
            job,
            attempt: attempt.unwrap_or_default(),
        },
        5..=10 => Command::AttemptFailed {
            epoch,
            job,
            attempt,
            failure: JobFailure {
                at_ms: state.now_ms,
                attempt_number: known.attempts,
                task: "t".to_owned(),
                worker: "w".to_owned(),
                message: format!("error {}", u8::from(variant % 7 == 0)),
            },
            terminal: false,
            is_exempt: false,
            resets_failure_count: false,
            cause: match variant % 8 {
                0..=2 => FailureCause::Permanent,
                3..=4 => FailureCause::OutOfMemory { slot_bytes: variant },
                5 => FailureCause::Resolved,
                6 => FailureCause::WorkerDied { was_full: true },
                _ => FailureCause::Other,
            },
            restart_at_ms: 0,
            last_reports: Default::default(),
        },
        11..=14 => Command::CompleteCheckpoint {
            epoch,
            job,
            attempt: attempt.unwrap_or_default(),
            checkpoint: checkpoint(newest + 1, attempt.unwrap_or_default(), variant % 4 != 0),
            details: Default::default(),
        },
        15..=16 => Command::CommitDone {
            epoch,
            job,
            checkpoint: recent,
        },
        17..=18 => Command::CheckpointDamaged {
            epoch,
            job,
            checkpoint: recent,
            reason: "corrupt".to_owned(),
        },
        19..=21 => Command::TransactionLost {
            epoch,
            job,
            checkpoint: recent,
            reason: "aborted".to_owned(),
            obstacle: is_odd.then(|| "a part is committed".to_owned()),
        },
        22..=23 => Command::RecordDamage {
            epoch,
            job,
            damaged: is_odd.then_some(recent).into_iter().collect(),
            restorable: (!is_odd).then_some(recent).into_iter().collect(),
            objects: vec!["an object".to_owned()],
            obstacles: vec!["an obstacle".to_owned(); usize::from(variant % 3 != 0)],
        },
        24..=25 => Command::AcceptRestore {
            job,
            checkpoint: (variant % 3 != 0).then_some(recent),
        },
        // The leader collects no garbage while a fallback is pending.
        26..=28 if known.blocked.fallback().is_none() => Command::RetireCheckpoints {
            epoch,
            job,
            checkpoints: vec![recent],
        },
        31 if variant % 4 == 0 => Command::EndJob {
            epoch,
            job,
            status: JobStatus::Failed,
            reason: "why".to_owned(),
            last_reports: Default::default(),
        },
        _ => change_plan(state, variant),
    }
}

/// Requests an update or a rescale, switches to it, or fails it.
fn change_plan(state: &State, variant: u64) -> Command {
    let job = &state.jobs[&JOB];
    let Some(open) = job.operations.iter().find(|operation| operation.is_open()) else {
        let kind = match variant % 3 {
            0 => OperationKind::Rescale {
                from: 2,
                to: 1,
                is_automatic: false,
                decision: None,
            },
            _ => OperationKind::Update {
                sql: "SELECT 2".to_owned(),
                settings: Default::default(),
                allows_loss: false,
                resets: Default::default(),
            },
        };
        let request = OperationRequest {
            id: state.applied.to_string(),
            kind,
            report: Default::default(),
        };
        return Command::RequestOperation { job: JOB, request };
    };
    let switch = SwitchPlan {
        revision: job.revision,
        is_mapped: false,
        plan: JobPlan {
            parallelism: 1,
            ..JobPlan::default()
        },
        mapping: None,
    };
    Command::AdvanceOperation {
        epoch: state.epoch(),
        job: JOB,
        operation: open.request.id.clone(),
        step: match open.is_pending() {
            true => OperationStep::Switch(switch),
            false => OperationStep::Fail("why".to_owned()),
        },
    }
}

fn checkpoint(id: u64, attempt: AttemptId, needs_commit: bool) -> Checkpoint {
    Checkpoint {
        id: CheckpointId(id),
        attempt,
        manifest_path: format!("m/{id}"),
        manifest_sha256: [1; 32],
        state_bytes: 5,
        triggered_ms: 1,
        completed_ms: 0,
        needs_commit,
        is_final: false,
        status: CheckpointStatus::initial(needs_commit),
        sharing: None,
    }
}

fn name_of(reason: &BlockReason) -> &'static str {
    match reason {
        BlockReason::CorruptCheckpoint(_) => "corrupt",
        BlockReason::LostTransaction(_) => "lost",
        BlockReason::OutOfMemory(_) => "memory",
        BlockReason::PermanentError(_) => "error",
        BlockReason::Loss(_) => "loss",
    }
}

fn has_lost_transaction(job: &Job) -> bool {
    job.checkpoints
        .values()
        .any(|c| c.defect() == Some(CheckpointDefect::LostTransaction))
}

#[test]
fn every_combination_of_the_stored_fields_keeps_its_meaning_and_its_bytes() {
    for bits in 0..1_u32 << 9 {
        let bit = |n: u32| bits >> n & 1 == 1;
        let stored = pb::Checkpoint {
            id: 1,
            manifest_sha256: vec![1; 32].into(),
            needs_commit: bit(0),
            committed: bit(1),
            is_final: bit(2),
            retired: bit(3),
            damaged: bit(4),
            ..Default::default()
        };
        let job = pb::Job {
            id: vec![1; 16].into(),
            status: pb::JobStatus::Restarting.into(),
            checkpoint_stats: Some(Default::default()),
            checkpoints: vec![stored],
            damage: bit(5).then(|| pb::Damage {
                is_transaction_lost: bit(6),
                ..Default::default()
            }),
            out_of_memory: bit(7).then(|| pb::OutOfMemory {
                failure: Some(Default::default()),
                slot_bytes: 1,
            }),
            standstill: bit(8).then(Default::default),
            ..Default::default()
        };
        let record = pb::JobRecord {
            job: Some(job),
            ..Default::default()
        };
        let mut bytes = [b"HFJ1", &record.encode_to_vec()[..]].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());

        let read = JobRecord::decode(&bytes).unwrap();
        assert_eq!(read.encode(), bytes, "{bits:#b}");
        let c = &read.job.checkpoints[&CheckpointId(1)];
        assert_eq!((c.is_committed(), c.is_retired()), (bit(1), bit(3)));
        assert_eq!(c.defect(), bit(4).then_some(CheckpointDefect::Corrupt));
        assert_eq!(c.is_restorable(), !bit(3) && !bit(4));
        let fallback = if bit(6) { "lost" } else { "corrupt" };
        let expected = [(bit(5), fallback), (bit(7), "memory"), (bit(8), "error")];
        let expected = expected
            .into_iter()
            .filter_map(|(is_set, name)| is_set.then_some(name));
        assert!(read.job.blocked.reasons().map(name_of).eq(expected), "{bits:#b}");
    }
}

#[test]
fn histories_reach_every_status_and_every_combination_of_reasons() {
    let (mut statuses, mut blocks) = (BTreeSet::new(), BTreeSet::new());
    for seed in 0..SEEDS {
        for job in History::seeded(LEVEL_OF_0_6_0, seed).jobs() {
            statuses.extend(job.checkpoints.values().map(|c| format!("{:?}", c.status)));
            blocks.insert(job.blocked.reasons().map(name_of).collect::<Vec<_>>());
        }
    }
    // Committed or not, retired or not, with either defect or none.
    assert_eq!(statuses.len(), 2 * 2 * 3, "{statuses:#?}");
    // Out of memory or not, with a permanent error or without, with either fallback or none.
    assert_eq!(blocks.len(), 2 * 2 * 3, "{blocks:?}");
}

/// The expected value is the result of the state machine of release 0.5.0 for the same entries.
#[test]
fn release_0_5_0_has_the_same_digest_after_every_entry() {
    let mut digests = Xxh3::new();
    for seed in 0..SEEDS {
        for (_, _, state) in History::seeded(LEVEL_OF_0_5_0, seed).entries {
            digests.update(&state.digest().0);
        }
    }
    assert_eq!(digests.digest(), 0x6a1e_52a1_2f7c_3586);
}

#[test]
fn a_recovered_job_keeps_a_lost_transaction_only_at_a_level_that_stores_it() {
    let mut histories = (0..SEEDS).map(|seed| History::seeded(LEVEL_OF_0_6_0, seed));
    let lost = histories.find_map(|history| history.jobs().find(|job| has_lost_transaction(job)).cloned());
    let lost = lost.unwrap();
    for level in [LEVEL_OF_0_5_0, LEVEL_OF_0_6_0] {
        let mut new = History::of_cluster(2, level);
        new.put(Command::TakeOver {
            cluster: ClusterId(1),
            generation: 1,
        });
        new.put(Command::RecoverJob {
            job: lost.clone().into(),
        });
        let recovered = &new.state.jobs[&JOB];
        assert_eq!(has_lost_transaction(recovered), level == LEVEL_OF_0_6_0);
        let defects = |job: &Job| {
            job.checkpoints
                .values()
                .map(Checkpoint::has_defect)
                .collect::<Vec<_>>()
        };
        assert_eq!(defects(recovered), defects(&lost));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_reachable_state_is_stored_without_loss(
        level in 1..=LEVEL_OF_0_6_0,
        choices in prop::collection::vec(any::<u64>(), 1..STEPS as usize),
    ) {
        for (proposal, _, state) in History::of_job(level, choices).entries {
            prop_assert_eq!(&Proposal::decode(&proposal.encode()).unwrap(), &proposal);
            prop_assert_eq!(&State::from_snapshot_bytes(&state.snapshot_bytes()).unwrap(), &state);
            for job in state.jobs.values() {
                let record = JobRecord::new(&state, job);
                prop_assert_eq!(JobRecord::decode(&record.encode()).unwrap(), record);
            }
        }
    }

    /// So it is safe to read a lost transaction that release 0.5.0 has stored as corruption.
    #[test]
    fn the_kind_of_a_defect_changes_no_answer(choices in prop::collection::vec(any::<u64>(), 1..STEPS as usize)) {
        let [without, with] = [LEVEL_OF_0_5_0, LEVEL_OF_0_6_0].map(|level| History::of_job(level, choices.clone()));
        for (a, b) in without.entries.iter().zip(&with.entries) {
            prop_assert_eq!(&a.1, &b.1);
        }
        for (a, b) in without.jobs().zip(with.jobs()) {
            prop_assert!(!has_lost_transaction(a));
            prop_assert_eq!(&a.blocked, &b.blocked);
            prop_assert_eq!(a.latest_restorable(), b.latest_restorable());
        }
    }
}
