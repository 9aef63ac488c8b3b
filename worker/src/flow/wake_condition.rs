//! Decides which signals wake a task. A watermark, a round or a barrier changes nothing before the last channel has delivered
//! it, so a task with many channels sleeps until then. Pure.

use super::event::Signal;
use holdfast_common::CheckpointId;

/// The channels that have yet to deliver a signal. It is collected from one flag for each channel.
#[derive(Debug)]
pub struct AwaitedChannels {
    is_awaited: Vec<bool>,
    count: usize,
}

impl FromIterator<bool> for AwaitedChannels {
    fn from_iter<I: IntoIterator<Item = bool>>(flags: I) -> Self {
        let is_awaited: Vec<bool> = flags.into_iter().collect();
        Self {
            count: is_awaited.iter().filter(|flag| **flag).count(),
            is_awaited,
        }
    }
}

impl AwaitedChannels {
    /// The signal has arrived on a channel. Returns whether all have delivered it.
    fn arrive(&mut self, channel: usize) -> bool {
        self.count -= usize::from(std::mem::take(&mut self.is_awaited[channel]));
        self.count == 0
    }
}

/// What an input gate waits for.
#[derive(Debug)]
pub struct WakeCondition {
    /// The least watermark that is worth a wake-up.
    pub watermark_ms: i64,
    /// The channels that hold the combined watermark below it.
    pub behind: AwaitedChannels,
    /// The oldest round that may still come.
    pub round: u64,
    /// The channels on which it may come.
    pub in_round: AwaitedChannels,
    /// The checkpoint that is being aligned.
    pub aligning: Option<CheckpointId>,
    /// The channels without its barrier.
    pub unaligned: AwaitedChannels,
}

impl WakeCondition {
    /// Counts a signal, and returns whether the task must be woken for it.
    pub(super) fn is_met_by(&mut self, channel: usize, signal: Signal) -> bool {
        match signal {
            Signal::Watermark(at_ms) => at_ms >= self.watermark_ms && self.behind.arrive(channel),
            // A newer round alone matters only to its rows, and those wake the task.
            Signal::Rounds(rounds) => rounds.oldest > self.round && self.in_round.arrive(channel),
            // The first barrier wakes the task too, which measures the alignment and may have to give it up.
            Signal::Barrier(barrier) => {
                self.aligning != Some(barrier.checkpoint) || self.unaligned.arrive(channel)
            }
            Signal::Idle | Signal::Marker(_) | Signal::CaughtUp | Signal::Exhausted | Signal::End => true,
        }
    }
}
