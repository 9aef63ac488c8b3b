//! Everything around the core for one seed: the model's writers, the job's readers and checkpoints, and faults.
//!
//! Each time the core awaits something, the world takes some random steps.

use super::model::{Dice, Model, TABLES};
use super::reader::{Offset, Reader, ReaderState, Verdict};
use crate::core::error::CdcError;
use crate::core::position::CdcPosition;
use crate::core::subscription::{CdcSubscription, CheckpointTrail};
use holdfast_common::loss::LossId;
use holdfast_dataflow::resnapshot::ResnapshotEffect::{Differences, Duplicates, Overwrites};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::warnings::Warnings;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A run that takes this many steps after the last write and fault is stuck.
const QUIET_STEPS_MAX: usize = 20_000;
/// One of so many seeds has cascades.
const CASCADE_SEED_PERIOD: u64 = 5;
/// An error of the database that counts as permanent, and is gone at the next call.
pub(super) const REFUSAL: &str = "the server refuses the query";

/// What a seed decides about its database, and how often things happen: once in so many steps.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    /// Whether the bodies are a foreign key whose actions are not logged.
    pub has_cascades: bool,
    /// Whether a query tells exactly which transactions it sees, or only some of them.
    pub has_exact_views: bool,
    /// Whether the log has only the key of an old row.
    pub logs_only_keys: bool,
    pub omits_unchanged_bodies: bool,
    pub keyless_table: Option<i64>,
    pub batch_rows: usize,
    /// Writes and faults end after this step.
    busy_steps: usize,
    write_period: usize,
    reveal_period: usize,
    poll_period: usize,
    checkpoint_period: usize,
    truncate_period: usize,
    crash_period: usize,
    disconnect_period: usize,
}

impl Scenario {
    fn new(dice: &mut Dice, has_cascades: bool) -> Self {
        let logs_only_keys = dice.one_in(3) && !has_cascades;
        Self {
            has_cascades,
            has_exact_views: dice.one_in(2),
            logs_only_keys,
            omits_unchanged_bodies: logs_only_keys && dice.one_in(2),
            keyless_table: dice.pick(&[None, None, None, Some(0), Some(1)]),
            batch_rows: dice.pick(&[1, 2, 3, 5, 20]),
            busy_steps: dice.pick(&[150, 300, 600]),
            write_period: dice.pick(&[1, 3, 8]),
            reveal_period: dice.pick(&[2, 6, 20]),
            poll_period: dice.pick(&[1, 4]),
            checkpoint_period: dice.pick(&[3, 10, 25]),
            truncate_period: dice.pick(&[15, 60, usize::MAX]),
            crash_period: dice.pick(&[60, 200, usize::MAX]),
            disconnect_period: dice.pick(&[30, 150, usize::MAX]),
        }
    }
}

/// Why the core's future is dropped.
pub(super) enum Halt {
    Crash,
    End(Verdict),
}

pub(super) struct World {
    pub dice: Dice,
    pub scenario: Scenario,
    pub model: Model,
    /// Those of the running attempt come first.
    pub readers: Vec<Reader>,
    running: usize,
    pub halt: Option<Halt>,
    pub now_ms: u64,
    steps: usize,
    pending_checkpoint: Option<Vec<ReaderState>>,
    completed_checkpoint: Vec<ReaderState>,
    /// Whether the readers have yet to hear of the completed checkpoint.
    owes_notification: bool,
    /// Whether the last notification came after the next checkpoint had begun.
    was_overtaken: bool,
    /// The kinds of events that have happened.
    pub reached: BTreeSet<&'static str>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let scenario = Scenario::new(&mut dice, seed % CASCADE_SEED_PERIOD == 4);
        let effects: &[_] = match scenario.logs_only_keys || scenario.has_cascades {
            true => &[Differences, Overwrites],
            false => &[Duplicates, Differences, Overwrites],
        };
        let reader = |index| Reader::new(index, dice.pick(effects), scenario, &mut dice);
        let readers = (0..1 + seed as usize % 3).map(reader).collect();
        Self {
            scenario,
            model: Model::new(&mut dice, scenario.has_cascades),
            dice,
            readers,
            running: 1,
            halt: None,
            now_ms: 0,
            steps: 0,
            pending_checkpoint: None,
            completed_checkpoint: Vec::new(),
            owes_notification: false,
            was_overtaken: false,
            reached: BTreeSet::new(),
        }
    }

    fn is_busy(&self) -> bool {
        self.steps < self.scenario.busy_steps
    }

    pub(super) fn disconnects(&mut self) -> bool {
        self.is_busy() && self.dice.one_in(self.scenario.disconnect_period)
    }

    pub(super) fn step(&mut self) {
        if self.halt.is_none() {
            self.halt = self
                .try_step()
                .unwrap_or_else(|wrong| Some(Halt::End(Err(wrong))));
        }
    }

    fn try_step(&mut self) -> Result<Option<Halt>, String> {
        self.steps += 1;
        self.now_ms += 3;
        let (scenario, is_busy) = (self.scenario, self.is_busy());
        let (model, dice) = (&mut self.model, &mut self.dice);
        if is_busy && dice.one_in(scenario.write_period) {
            model.write(dice);
        }
        if dice.one_in(2 * scenario.write_period) {
            model.commit(dice);
        }
        if !is_busy || dice.one_in(scenario.reveal_period) {
            model.reveal(dice);
        }
        if scenario.has_cascades {
            if is_busy && dice.one_in(3) {
                model.change_parents(dice);
            }
        } else if is_busy && dice.one_in(scenario.truncate_period) {
            let table = dice.below(TABLES as usize) as i64;
            // Such a job could only start again without its state.
            let stops =
                |reader: &Reader| reader.table.resnapshot == Duplicates && reader.tables.contains(&table);
            if !self.readers.iter().any(stops) {
                model.truncate(table);
            }
        }
        for reader in &mut self.readers[..self.running] {
            if dice.one_in(scenario.poll_period) {
                let marker = reader
                    .poll(model)
                    .map_err(|wrong| format!("{}: {wrong}", reader.table.name))?;
                self.reached.extend(marker.map(|marker| match marker {
                    SnapshotMarker::Truncate => "a TRUNCATE marker",
                    _ => "a resnapshot",
                }));
            }
        }
        if self.dice.one_in(scenario.checkpoint_period) {
            self.advance_checkpoint();
        }
        if is_busy {
            return Ok(self.dice.one_in(scenario.crash_period).then_some(Halt::Crash));
        }
        let (model, readers) = (&self.model, &self.readers[..self.running]);
        if model.open.is_empty()
            && model.invisible.is_empty()
            && readers.iter().all(|own| own.has_read_all(model))
        {
            return Ok(Some(Halt::End(
                readers.iter().try_for_each(|own| own.check_result(model)),
            )));
        }
        match self.steps < scenario.busy_steps + QUIET_STEPS_MAX {
            true => Ok(None),
            false => Err("the readers do not reach the end of the log".to_owned()),
        }
    }

    /// One checkpoint runs at a time, and some fail. The next one can overtake a notification, but not twice in a row.
    fn advance_checkpoint(&mut self) {
        let readers = &mut self.readers[..self.running];
        let is_pending = self.pending_checkpoint.is_some();
        if self.owes_notification && (is_pending || self.was_overtaken || !self.dice.one_in(3)) {
            self.owes_notification = false;
            self.was_overtaken = is_pending;
            for reader in &mut *readers {
                reader.checkpoints.complete(reader.table.checkpoints_delay);
            }
            let released = readers.iter().map(|reader| reader.checkpoints.released).min();
            self.model.purged_to = self.model.purged_to.max(released.unwrap() as usize);
        } else if let Some(states) = self.pending_checkpoint.take() {
            if !self.dice.one_in(6) {
                self.completed_checkpoint = states;
                self.owes_notification = true;
            }
        } else if readers.iter().all(|reader| reader.state.position.is_some()) {
            for reader in &mut *readers {
                reader.checkpoints.save(reader.state.position.as_ref().unwrap());
            }
            self.pending_checkpoint = Some(readers.iter().map(|reader| reader.state.clone()).collect());
        }
    }

    fn request_resnapshot(&mut self, index: usize) {
        let position = self.completed_checkpoint[index].position.as_mut();
        position.unwrap().request_resnapshot();
    }

    /// Does what the error advises, if the job had a reason to stop.
    pub(super) fn on_failure(&mut self, error: &CdcError) -> Verdict {
        let text = error.to_string();
        if error.is_transient() || text == REFUSAL {
            return Ok(());
        }
        let is_named =
            |reader: &Reader| reader.is_plain_copy() && text.contains(&format!("'{}'", reader.table.name));
        let stopped = self.readers.iter().position(is_named);
        let loss = LossId::named_in(&text);
        if let Some((index, loss)) = stopped.zip(loss) {
            let reader = &mut self.readers[index];
            let causes = [
                "emptied by TRUNCATE",
                "must skip a part of the log",
                "was suspected",
                "when a parent",
            ];
            let has_cause = causes.iter().any(|cause| text.contains(cause));
            if !(has_cause || reader.may_keep_rows()) || !reader.accepted_losses.insert(loss) {
                return Err(text);
            }
            self.reached.insert("a loss that blocks a plain copy");
            return Ok(());
        }
        let index = stopped
            .filter(|index| text.contains("emptied by TRUNCATE") && *index < self.completed_checkpoint.len());
        self.request_resnapshot(index.ok_or(text)?);
        Ok(())
    }

    /// Restores the last completed checkpoint. Meanwhile a user may add tables, ask for resnapshots, or lose the log.
    pub(super) fn start_attempt(&mut self) -> Vec<CdcSubscription<Offset>> {
        self.pending_checkpoint = None;
        self.owes_notification = false;
        self.running += self.dice.below(self.readers.len() - self.running + 1);
        let restored = 0..self.completed_checkpoint.len();
        let can_repeat = |index: &usize| self.readers[*index].table.resnapshot != Duplicates;
        let repeatable: Vec<_> = restored.clone().filter(can_repeat).collect();
        let loses_log = !restored.is_empty() && repeatable.len() == restored.len() && self.dice.one_in(8);
        if loses_log {
            self.model.purged_to = self.model.log.len();
            self.reached.insert("a lost log");
        }
        for index in repeatable {
            if loses_log || self.dice.one_in(5) {
                self.request_resnapshot(index);
            }
        }
        let mut subscriptions = Vec::new();
        for (index, reader) in self.readers[..self.running].iter_mut().enumerate() {
            reader.queue.clear();
            reader.checkpoints = CheckpointTrail::default();
            reader.state = self.completed_checkpoint.get(index).cloned().unwrap_or_default();
            let stored = reader.state.position.as_ref().map(|own| own.encode().unwrap());
            let position = stored.map(|bytes| CdcPosition::<Offset>::decode(&bytes).unwrap());
            self.reached.extend(match &position {
                Some(own) if own.rows_skipped > 0 => Some("a restore amid a transaction"),
                Some(own) if own.snapshot.last_key.is_some() => Some("a restore amid a snapshot"),
                None if !restored.is_empty() => Some("an added table"),
                _ => None,
            });
            let warnings = Arc::new(Warnings::accepting(reader.accepted_losses.clone()));
            let mut subscription = CdcSubscription::new(reader.table.clone(), position, warnings);
            subscription.cascade_routes = self.scenario.has_cascades.then(|| reader.cascade_routes());
            subscriptions.push(subscription);
        }
        subscriptions
    }
}
