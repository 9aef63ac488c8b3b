//! What a task knows of the ends of its inputs, and which state it therefore does without
//! ([`holdfast_dataflow::ended_inputs`]).
//!
//! Its checkpoints record the inputs whose further rows would meet incomplete state. Such a row is a loss, whatever brings it.

use super::read_order::InputLatch;
use crate::operators::{OperatorError, operator_label};
use holdfast_dataflow::compatibility::StateHistory;
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;

/// The ends of one task's inputs. Only the first operator of a chain has keyed state.
#[derive(Default)]
pub struct InputEnds {
    /// Whether the task sends [`crate::flow::event::Signal::Exhausted`] if that is so.
    announces: bool,
    /// Its source or all its inputs are exhausted.
    is_exhausted: bool,
    /// See [`JobGraph::closing_inputs`].
    closing: Vec<usize>,
    has_keyed_state: bool,
    input_count: usize,
    /// Of the first operator.
    uid: String,
    label: String,
    history: StateHistory,
    /// Those of [`StateHistory::ended_inputs`] that were restored, until a row of theirs has passed as an accepted loss.
    guarded: Vec<usize>,
    /// With their inputs.
    latches: Vec<(usize, Arc<InputLatch>)>,
}

impl InputEnds {
    /// `history` is that of the vertex's first operator.
    pub fn new(graph: &JobGraph, vertex: &Vertex, announces: bool, history: StateHistory) -> Self {
        let Some(first) = vertex.chain.first() else {
            return Self::default();
        };
        Self {
            announces,
            is_exhausted: false,
            closing: graph.closing_inputs(vertex),
            has_keyed_state: first.has_keyed_state(),
            input_count: graph.input_schemas(vertex.id).len(),
            uid: first.uid.clone(),
            label: operator_label(&first.name, &first.lines),
            guarded: history.ended_inputs.iter().copied().collect(),
            history,
            latches: Vec::new(),
        }
    }

    /// Counts each latch down when its input has ended.
    #[must_use]
    pub fn releasing(self, latches: Vec<(usize, Arc<InputLatch>)>) -> Self {
        Self { latches, ..self }
    }

    /// Rows have come.
    ///
    /// # Errors
    /// If their input had ended, unless a user has accepted that.
    pub fn on_rows(&mut self, input: usize, warnings: &Warnings) -> Result<(), OperatorError> {
        if !self.guarded.contains(&input) {
            return Ok(());
        }
        let message = format!(
            "{} has got rows after the end of their input, and has not kept the state that they need, so its results will be \
             incomplete; update the job with `--reset-state`, which reads all input again. \
             'table.exec.state.keep-after-end' prevents this only if it is set before the input ends",
            self.label
        );
        let occurrence = format!("{} input {input}", self.uid);
        let loss = Loss::new("inputs that went on after their end", &occurrence, message);
        warnings
            .block_unless_accepted(&loss)
            .map_err(OperatorError::loss)?;
        self.guarded.retain(|guarded| *guarded != input);
        Ok(())
    }

    /// All channels of an input have ended. Returns whether the first operator now stops storing its other input.
    pub fn on_input_end(&mut self, input: usize, is_exhausted: bool) -> bool {
        let latches = self.latches.iter().filter(|(of, _)| *of == input);
        latches.for_each(|(_, latch)| latch.count_down());
        let closes = is_exhausted && self.closing.contains(&input);
        self.history.ended_inputs.extend(closes.then_some(input));
        closes
    }

    /// The task has emitted everything. Returns whether it announces that its output is exhausted.
    pub fn on_end(&mut self, is_exhausted: bool) -> bool {
        self.is_exhausted = self.announces && is_exhausted;
        self.is_exhausted
    }

    /// Whether a final checkpoint can omit the first operator's state.
    #[must_use]
    pub fn can_omit_state(&self) -> bool {
        self.is_exhausted && self.has_keyed_state
    }

    /// An operator's encoded history, if it may differ from the one that the task was built with.
    #[must_use]
    pub fn history_of(&self, uid: &str, omits_state: bool) -> Option<Vec<u8>> {
        if uid != self.uid || !omits_state && self.history.ended_inputs.is_empty() {
            return None;
        }
        let mut history = self.history.clone();
        if omits_state {
            history.ended_inputs.extend(0..self.input_count);
        }
        Some(history.encode())
    }
}
