//! Moves a job away from blocked workers, as a graceful stop does. The worker stays, so the move is optional: it begins only if
//! the job is sure to get other slots, and a job that keeps moving does so less and less often.

use super::failures::DetectedFailure;
use super::isolation::separate;
use super::phase::{JobPhase, candidates};
use super::{Ctx, JobSupervisor};
use crate::leader::blocklist::KnownBlock;
use crate::leader::input::LogLevel;
use crate::leader::placement::PlacementCandidate;
use crate::leader::tracker::{CheckpointPhase, StopProgress};
use holdfast_common::backoff::Backoff;
use holdfast_machine::blocklist::{BlockKind, WorkerBlock};
use holdfast_machine::state::{Attempt, Job, SlotAssignment};
use std::cmp::Reverse;

/// Between two moves of a job. If it is on a blocked worker again so soon, the job may be the cause.
const MOVE_BACKOFF: Backoff = Backoff::from_millis(10_000, 600_000).with_multiplier(3.0);
/// Between two searches for free slots, which visit every worker.
const SEARCH_PAUSE_MS: u64 = 500;
/// A checkpoint that takes longer on a worker without storage is not waited for.
const STUCK_CHECKPOINT_MS: u64 = 2_000;

/// A move that has begun. It is finished even if the block is lifted meanwhile, since the sources may be paused.
#[derive(Debug)]
pub(super) struct PlannedMove {
    block: WorkerBlock,
    /// The job's slots on blocked workers.
    slots: u32,
    began_ms: u64,
}

impl PlannedMove {
    /// The end of the attempt.
    pub(super) fn failure(&self, how: &str) -> DetectedFailure {
        let WorkerBlock {
            resource_id, cause, ..
        } = &self.block;
        DetectedFailure {
            worker: resource_id.clone(),
            message: format!("worker '{resource_id}' is blocked ({cause}), and the job moves: {how}"),
            immediate: true,
            is_move: true,
            ..DetectedFailure::default()
        }
    }
}

/// The moves of one job under this leader.
#[derive(Debug, Default)]
pub(super) struct Relocation {
    planned: Option<PlannedMove>,
    search_at_ms: u64,
    /// When the last move began, and how many came shortly before it.
    last: Option<(u64, u32)>,
}

impl Relocation {
    /// The free slots that the move counts on.
    pub(super) fn slots_owed(&self) -> u32 {
        self.planned.as_ref().map_or(0, |planned| planned.slots)
    }

    pub(super) fn attempt_ended(&mut self) {
        self.planned = None;
    }

    /// A new block moves a job at once if that costs no progress, or if an operator has asked for it.
    fn is_due(&self, now_ms: u64, known: &KnownBlock, is_running: bool) -> bool {
        let is_urgent = !is_running || matches!(known.block.kind, BlockKind::Manual | BlockKind::Storage);
        self.last.is_none_or(|(moved_ms, before)| {
            (is_urgent && known.seen_ms > moved_ms) || now_ms >= moved_ms + MOVE_BACKOFF.delay_ms(before)
        })
    }

    fn begin(&mut self, now_ms: u64, planned: PlannedMove) {
        let recent = self
            .last
            .filter(|(moved_ms, _)| now_ms < moved_ms + 2 * MOVE_BACKOFF.max_ms());
        self.last = Some((now_ms, recent.map_or(0, |(_, before)| before + 1)));
        self.planned = Some(planned);
    }
}

impl JobSupervisor {
    /// The attempt's move, which begins now if one is due and possible.
    pub(super) fn planned_move(
        &mut self,
        ctx: &Ctx<'_>,
        job: &Job,
        attempt: &Attempt,
    ) -> Option<&PlannedMove> {
        let now_ms = ctx.now.mono_ms;
        if self.relocation.planned.is_none() && now_ms >= self.relocation.search_at_ms {
            let is_running = matches!(self.phase, JobPhase::Running(_));
            let blocks = || attempt.assignment.iter().filter_map(|slot| block_of(ctx, slot));
            let due = blocks().filter(|known| self.relocation.is_due(now_ms, known, is_running));
            let worst =
                due.min_by_key(|known| (Reverse(known.penalty()), known.block.kind != BlockKind::Storage))?;
            self.relocation.search_at_ms = now_ms + SEARCH_PAUSE_MS;
            if has_better_slots(ctx, job, worst) {
                let planned = PlannedMove {
                    block: worst.block.clone(),
                    slots: u32::try_from(blocks().count()).unwrap_or(u32::MAX),
                    began_ms: now_ms,
                };
                self.relocation.begin(now_ms, planned);
            }
        }
        self.relocation.planned.as_ref()
    }

    /// Triggers a checkpoint if the running attempt leaves a blocked worker. Returns why the attempt ends, once there is nothing
    /// more to wait for.
    pub(super) fn leave_blocked(
        &mut self,
        ctx: &mut Ctx<'_>,
        job: &Job,
        attempt: &Attempt,
        all_finished: bool,
    ) -> Option<DetectedFailure> {
        let is_slow = |triggered_ms: u64| ctx.now.wall_ms.saturating_sub(triggered_ms) >= STUCK_CHECKPOINT_MS;
        let is_stuck = self.tracker.consecutive_failures() > 0
            || self.tracker.in_flight().is_some_and(|c| is_slow(c.triggered_ms));
        let has_block = |kind: BlockKind| {
            let mut blocks = attempt.assignment.iter().filter_map(|slot| block_of(ctx, slot));
            blocks.any(|known| known.block.kind == kind)
        };
        let has_no_checkpoint = is_stuck && has_block(BlockKind::Storage);
        // The attempt's next checkpoint ends it anyway.
        let is_ending = all_finished || self.is_draining(job) || self.tracker.stop_so_far().is_some();
        if self.relocation.planned.is_none() && is_ending && !has_no_checkpoint {
            return None;
        }
        let planned = self.planned_move(ctx, job, attempt)?;
        let is_by_hand = planned.block.kind == BlockKind::Manual || has_block(BlockKind::Manual);
        let is_overdue = ctx.now.mono_ms.saturating_sub(planned.began_ms) >= ctx.blocklist.move_timeout_ms();
        let must_go = has_no_checkpoint
            || self.tracker.consecutive_failures() > self.settings.tolerable
            || (is_overdue && (is_by_hand || self.is_restart_cheaper(ctx, job, attempt)));
        let how = match self.tracker.stop(ctx.now.mono_ms) {
            StopProgress::Taken(checkpoint) => format!("checkpoint {checkpoint} was taken for it"),
            StopProgress::Due { .. } if !must_go => return None,
            // The job works where it is, and a restart would lose its progress, or find no storage to restore from.
            StopProgress::GivenUp if !must_go && !is_by_hand => {
                let text = "the job stays on a blocked worker for now, because no checkpoint could be taken for its move";
                ctx.log(LogLevel::Warn, job.id, text.to_owned());
                self.tracker.resume(ctx.now.mono_ms);
                self.relocation.planned = None;
                return None;
            }
            StopProgress::Due { .. } | StopProgress::GivenUp => {
                "no checkpoint could be taken for it".to_owned()
            }
        };
        Some(self.relocation.planned.as_ref()?.failure(&how))
    }

    /// Whether the checkpoint in flight has taken longer than the work that it would save. An acknowledgement shows that there
    /// is storage to restore from.
    fn is_restart_cheaper(&self, ctx: &Ctx<'_>, job: &Job, attempt: &Attempt) -> bool {
        let saved_ms = job
            .latest_restorable()
            .map_or(0, |c| c.triggered_ms)
            .max(attempt.started_ms);
        self.tracker.in_flight().is_some_and(|c| {
            c.phase == CheckpointPhase::Triggered
                && !c.acks.is_empty()
                && ctx.now.wall_ms.saturating_sub(c.triggered_ms) >= c.triggered_ms.saturating_sub(saved_ms)
        })
    }
}

fn block_of<'c>(ctx: &'c Ctx<'_>, slot: &SlotAssignment) -> Option<&'c KnownBlock> {
    ctx.blocklist.get(&slot.resource_id, slot.incarnation)
}

/// Whether the next attempt would start at once on workers that have no block, or a milder one than the worker that it leaves.
/// A job with parallelism bounds scales down for that.
fn has_better_slots(ctx: &Ctx<'_>, job: &Job, left: &KnownBlock) -> bool {
    let least = job
        .parallelism_bounds()
        .map_or(job.parallelism, |bounds| bounds.lower.min(job.parallelism));
    let needed = least.saturating_add(ctx.slots_owed());
    let workers = ctx.blocklist.healthiest(job.id, &candidates(ctx, job), needed);
    let free: u64 = workers.iter().map(|worker| u64::from(worker.free_slots)).sum();
    let is_better = |worker: &PlacementCandidate| {
        ctx.blocklist
            .block_penalty(&worker.resource_id, worker.incarnation)
            < left.penalty()
    };
    free >= u64::from(needed) && workers.iter().all(is_better) && separate(ctx, job, workers, 0).is_some()
}
