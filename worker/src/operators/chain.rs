//! An operator chain: the operators of one task. Rows pass by direct calls. A watermark waits until the output that it
//! triggers is emitted, so that a large window firing is spread over many steps. The first operator may pause between
//! batches, so that a barrier can pass.

use super::{
    Collector, END_WATERMARK, Operator, OperatorError, OperatorPoll, OperatorSnapshot, Recipients,
    RetractionGuard, SnapshotError, TaskNotice,
};
use crate::flow::meter::{Meters, Stopwatch};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::Committable;
use holdfast_dataflow::expr::CurrentWatermark;
use holdfast_dataflow::operator::EventTimeRole;
use holdfast_dataflow::rows::RowBatch;

/// An operator with the identity of its state.
pub struct ChainNode {
    /// See [`holdfast_dataflow::graph::OperatorNode::uid`].
    pub uid: String,
    /// How errors name it: see [`super::operator_label`].
    pub label: String,
    pub operator: Box<dyn Operator>,
    pub guard: RetractionGuard,
    /// Its [`holdfast_dataflow::compatibility::StateHistory`], as every checkpoint has it.
    pub history: Vec<u8>,
    /// What `CURRENT_WATERMARK` returns in its expressions.
    pub watermark: CurrentWatermark,
    /// As its specification declares it.
    pub event_time: EventTimeRole,
}

impl ChainNode {
    /// The watermark that goes on, once all is emitted that the inputs' one has made due.
    fn output_watermark(&self, input_ms: i64) -> i64 {
        match self.event_time {
            EventTimeRole::CleansUp { watermark_delay_ms } if input_ms != END_WATERMARK => {
                input_ms.saturating_sub(watermark_delay_ms)
            }
            _ => input_ms,
        }
    }

    fn notify(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        self.operator
            .on_notice(notice)
            .map_err(|e| e.in_operator(&self.label))
    }
}

/// The operators of one task, from first to last.
pub struct Chain {
    nodes: Vec<ChainNode>,
    /// A watermark on its way: the next node that gets it.
    advancing: Option<(usize, i64)>,
    may_pause: bool,
    /// The index of the first node among the vertex's operators; a source precedes it.
    first: usize,
    watch: Stopwatch,
}

/// The rest of a chain as a collector.
struct Downstream<'a> {
    rest: &'a mut [ChainNode],
    /// The index of its first node.
    index: usize,
    watch: &'a mut Stopwatch,
    last: &'a mut dyn Collector,
}

impl Collector for Downstream<'_> {
    fn emit(&mut self, rows: RowBatch) -> Result<(), OperatorError> {
        self.give(0, rows)
    }

    fn watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.last.watermark(watermark_ms)
    }

    fn address(&mut self, recipients: Recipients) {
        self.last.address(recipients);
    }
}

impl Downstream<'_> {
    fn give(&mut self, input: usize, rows: RowBatch) -> Result<(), OperatorError> {
        if rows.is_empty() {
            return Ok(());
        }
        match self.rest.split_first_mut() {
            None => self.last.emit(rows),
            Some((node, rest)) => {
                self.watch.rows(self.index, rows.len());
                let caller = self.watch.switch(self.index);
                let mut out = Downstream {
                    rest,
                    index: self.index + 1,
                    watch: &mut *self.watch,
                    last: &mut *self.last,
                };
                let done =
                    (node.guard.check(&rows)).and_then(|()| node.operator.on_rows(input, rows, &mut out));
                self.watch.switch(caller);
                done.map_err(|e| e.in_operator(&node.label))
            }
        }
    }
}

impl Chain {
    /// From first to last. `meters` are those of all operators of the vertex.
    #[must_use]
    pub fn new(nodes: Vec<ChainNode>, meters: Meters) -> Self {
        Self {
            first: meters.len() - nodes.len(),
            nodes,
            advancing: None,
            may_pause: true,
            watch: Stopwatch::new(meters),
        }
    }

    /// With `false`, all output that is due precedes a barrier. A muted job needs that, because it would write the rest after
    /// its takeover, although Flink has written it.
    #[must_use]
    pub fn pausing_if(mut self, may_pause: bool) -> Self {
        self.may_pause = may_pause;
        self
    }

    /// For what the task does before the first node and behind the last.
    pub fn watch(&mut self) -> &mut Stopwatch {
        &mut self.watch
    }

    /// Whether output is due or a watermark on its way: no input may be given.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.advancing.is_some() || self.nodes.iter().any(|n| n.operator.has_more())
    }

    /// Whether nothing is due but the output of the first operator, and that may wait: input may be given all the same.
    #[must_use]
    pub fn can_pause(&self) -> bool {
        let Some((first, rest)) = self.nodes.split_first().filter(|_| self.may_pause) else {
            return false;
        };
        let is_due = |node: &ChainNode| node.operator.has_more();
        let has_watermark = matches!(self.advancing, None | Some((1, _)));
        has_watermark && is_due(first) && !rest.iter().any(is_due) && first.operator.properties().can_pause
    }

    /// The time that a restore continues from, given the inputs' watermark.
    #[must_use]
    pub fn time_reached(&self, input_ms: i64) -> i64 {
        let first = self.nodes.first();
        first
            .and_then(|first| first.operator.properties().reached_ms)
            .unwrap_or(input_ms)
    }

    /// Sets the watermark of the channel that brings the next rows, by which their lateness is measured.
    pub fn set_sender_watermark(&mut self, watermark_ms: i64) {
        if let Some(late_rows) = self
            .nodes
            .first_mut()
            .and_then(|first| first.operator.late_rows())
        {
            late_rows.set_sender_watermark(watermark_ms);
        }
    }

    /// Takes rows of one of the first operator's inputs.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn process(
        &mut self,
        input: usize,
        rows: RowBatch,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        Downstream {
            rest: &mut self.nodes,
            index: self.first,
            watch: &mut self.watch,
            last: out,
        }
        .give(input, rows)
    }

    /// A barrier comes: rows that wait in an operator become due. Later operators are flushed by the next call, when they have
    /// those rows.
    pub fn flush(&mut self) {
        for node in &mut self.nodes {
            node.operator.flush();
            if node.operator.has_more() && !node.operator.properties().can_pause {
                break;
            }
        }
    }

    /// The worker's clock was set to `now_ms`.
    ///
    /// # Errors
    /// If an operator would stall until the clock has caught up with it.
    pub fn on_clock_step(&mut self, now_ms: u64) -> Result<(), OperatorError> {
        for node in &mut self.nodes {
            if let Some(state) = node.operator.state() {
                state.on_clock_step();
            }
            if node.operator.properties().processing_time.is_far_ahead(now_ms) {
                return Err(
                    OperatorError::from(super::OperatorFailure::ClockSetBack).in_operator(&node.label)
                );
            }
        }
        Ok(())
    }

    /// See [`super::RuntimeProperties::is_buffering`].
    #[must_use]
    pub fn is_buffering(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.operator.properties().is_buffering)
    }

    /// See [`Operator::poll_close`]. As in Flink, the functions of one task close one after the other.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn poll_close(&mut self) -> Result<bool, OperatorError> {
        self.nodes.iter_mut().try_fold(true, |is_done, node| {
            Ok(is_done
                && node
                    .operator
                    .poll_close()
                    .map_err(|e| e.in_operator(&node.label))?)
        })
    }

    /// Tells every operator.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn notify(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        self.nodes.iter_mut().try_for_each(|node| node.notify(notice))
    }

    /// Gives the operator with this uid the result of its prepare job.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn prepared(
        &mut self,
        uid: &str,
        checkpoint: CheckpointId,
        committables: &[Committable],
    ) -> Result<(), OperatorError> {
        let node = self.nodes.iter_mut().find(|node| node.uid == uid);
        node.map_or(Ok(()), |node| {
            node.notify(TaskNotice::Prepared(checkpoint, committables))
        })
    }

    /// Event time has advanced; [`Self::resume`] does the rest.
    pub fn advance(&mut self, watermark_ms: i64) {
        debug_assert!(!self.is_busy() || self.can_pause());
        self.advancing = Some((0, watermark_ms));
    }

    /// Passes a watermark on after the output that is due, such as a backfill. False if a newer one is on its way already.
    pub fn repeat_watermark(&mut self, watermark_ms: i64) -> bool {
        let is_repeated = self.advancing.is_none();
        self.advancing.get_or_insert((0, watermark_ms));
        is_repeated
    }

    /// Emits one batch of pending output: the operator nearest to the end first.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn resume(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        // An operator that has paused gets a new watermark before it continues.
        let is_news = matches!(self.advancing, Some((0, _)))
            && self
                .nodes
                .first()
                .is_some_and(|n| n.operator.has_more() && n.operator.properties().can_pause);
        if let Some(at) = self
            .nodes
            .iter()
            .rposition(|n| n.operator.has_more())
            .filter(|_| !is_news)
        {
            let (head, rest) = self.nodes.split_at_mut(at + 1);
            let node = &mut head[at];
            self.watch.switch(self.first + at);
            let mut downstream = Downstream {
                rest,
                index: self.first + at + 1,
                watch: &mut self.watch,
                last: out,
            };
            return node
                .operator
                .drain(&mut downstream)
                .map_err(|e| e.in_operator(&node.label));
        }
        if let Some((at, watermark_ms)) = self.advancing {
            let before = at.checked_sub(1).map(|before| &self.nodes[before]);
            let watermark_ms = before.map_or(watermark_ms, |before| before.output_watermark(watermark_ms));
            self.advancing = match self.nodes.get_mut(at) {
                Some(node) => {
                    self.watch.switch(self.first + at);
                    self.watch.watermark(self.first + at, watermark_ms);
                    node.watermark.advance(watermark_ms);
                    node.operator
                        .on_watermark(watermark_ms)
                        .map_err(|e| e.in_operator(&node.label))?;
                    Some((at + 1, watermark_ms))
                }
                None => {
                    out.watermark(watermark_ms)?;
                    None
                }
            };
        }
        Ok(())
    }

    /// Polls the operators, up to the first one that waits.
    ///
    /// # Errors
    /// The attempt fails.
    pub fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        let mut all = OperatorPoll::default();
        for (index, node) in (self.first..).zip(&mut self.nodes) {
            self.watch.switch(index);
            all = all.and(
                node.operator
                    .poll(now_ms)
                    .map_err(|e| e.in_operator(&node.label))?,
            );
            if all.wait.is_some() {
                break;
            }
        }
        Ok(all)
    }

    /// Captures every operator's state, with its uid. With `omits_first`, that of the first one is empty.
    ///
    /// # Errors
    /// The first operator's refusal.
    pub fn snapshot(
        &mut self,
        checkpoint: CheckpointId,
        omits_first: bool,
    ) -> Result<Vec<(String, OperatorSnapshot)>, SnapshotError> {
        let mut all = Vec::with_capacity(self.nodes.len());
        for (index, node) in (self.first..).zip(&mut self.nodes) {
            if omits_first && index == self.first {
                all.push((node.uid.clone(), OperatorSnapshot::default()));
                continue;
            }
            self.watch.switch(index);
            let snapshot = node.operator.snapshot(checkpoint).map_err(|e| match e {
                SnapshotError::Declined(reason) => {
                    SnapshotError::Declined(format!("{}: {reason}", node.label))
                }
                SnapshotError::Busy(reason) => SnapshotError::Busy(format!("{}: {reason}", node.label)),
                SnapshotError::Failed(error) => SnapshotError::Failed(error.in_operator(&node.label)),
            })?;
            all.push((node.uid.clone(), snapshot));
        }
        Ok(all)
    }

    /// See [`ChainNode::history`].
    #[must_use]
    pub fn history_of(&self, uid: &str) -> Vec<u8> {
        let node = self.nodes.iter().find(|node| node.uid == uid);
        node.map(|node| node.history.clone()).unwrap_or_default()
    }

    /// Rows dropped because they came too late, since the last call.
    pub fn take_late_rows(&mut self) -> u64 {
        self.nodes.iter_mut().map(|n| n.operator.take_late_rows()).sum()
    }
}
