//! The windows of one key under early or late firing, as a state table stores them.

use crate::aggregates::RetractableAccumulator;
use crate::operators::conversions::{AggregateConversions, RowConversion};
use crate::operators::window::bounds::WindowBounds;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::StateValue;
use crate::state::values::sorted::CountedTree;

/// Windows of a key whose memory is added up; that of more is extrapolated.
const WINDOWS_MEASURED: usize = 64;

/// One window of one key.
#[derive(Clone, Default)]
pub struct FiringWindow {
    pub start_ms: i64,
    pub end_ms: i64,
    /// How many rows it has.
    pub count: i64,
    /// One for each aggregate.
    pub running: Box<[RetractableAccumulator]>,
    /// The results that were emitted last, as a row.
    pub emitted: Option<Vec<u8>>,
    /// The processing time of its first row, or of its first late one. It fires whole delays after that.
    pub first_row_ms: Option<i64>,
    /// The processing time at which it fires next, if it has changed.
    pub fires_ms: Option<i64>,
}

impl FiringWindow {
    /// Sets the next firing after a change at `now_ms`. Returns its time, unless one was set already.
    pub fn schedule(&mut self, now_ms: i64, delay_ms: i64) -> Option<i64> {
        if self.fires_ms.is_some() {
            return None;
        }
        let since_ms = now_ms.saturating_sub(*self.first_row_ms.get_or_insert(now_ms));
        self.fires_ms = Some(now_ms.saturating_add(delay_ms - since_ms.rem_euclid(delay_ms)));
        self.fires_ms
    }
}

/// The state of one key.
#[derive(Clone, Default)]
pub struct FiringKey {
    /// In the order of their ends.
    pub windows: CountedTree<FiringWindow>,
    /// The windows that end by this watermark have emitted their on-time results.
    pub fired_ms: i64,
    /// The watermark at which the next window ends or expires.
    due_ms: i64,
}

impl FiringKey {
    /// The index that a window with this end has, or would have.
    pub fn index_of(&self, end_ms: i64) -> usize {
        self.windows.partition_point(|window| window.end_ms < end_ms)
    }

    /// The window with this end.
    pub fn ending_at(&mut self, end_ms: i64) -> Option<&mut FiringWindow> {
        let index = self.index_of(end_ms);
        self.windows
            .get_mut(index)
            .filter(|window| window.end_ms == end_ms)
    }

    /// How many windows a watermark has ended.
    pub fn ended_by(&self, bounds: &WindowBounds, watermark_ms: i64) -> usize {
        self.windows
            .partition_point(|window| bounds.rowtime(window.end_ms) <= watermark_ms)
    }

    /// Sets the key's timer after a change of its windows.
    pub fn set_timer(&mut self, bounds: &WindowBounds, allowed_lateness_ms: i64) {
        let end_of = |index| {
            self.windows
                .get(index)
                .map(|window| bounds.rowtime(window.end_ms))
        };
        let expires_ms = end_of(0).map(|end_ms| end_ms.saturating_add(allowed_lateness_ms));
        let ends_ms = end_of(self.ended_by(bounds, self.fired_ms));
        self.due_ms = expires_ms.into_iter().chain(ends_ms).min().unwrap_or_default();
    }

    /// Gives the windows the aggregates of the current layout.
    pub fn convert(
        &mut self,
        aggregates: &AggregateConversions,
        results: &RowConversion,
        version: usize,
    ) -> Result<(), StateError> {
        for index in 0..self.windows.len() {
            if let Some(window) = self.windows.get_mut(index) {
                aggregates.convert(&mut window.running, version)?;
                window.emitted = window
                    .emitted
                    .as_deref()
                    .map(|row| results.convert(row))
                    .transpose()?;
            }
        }
        Ok(())
    }
}

impl StateValue for FiringKey {
    fn is_empty(&self) -> bool {
        self.windows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let bytes = |window: &FiringWindow| {
            let running = window.running.iter();
            let running = running.map(|running| size_of::<RetractableAccumulator>() + running.heap_bytes());
            size_of::<FiringWindow>()
                + window.emitted.as_ref().map_or(0, Vec::capacity)
                + running.sum::<usize>()
        };
        let stride = self.windows.len().div_ceil(WINDOWS_MEASURED).max(1);
        let measured = (0..self.windows.len())
            .step_by(stride)
            .filter_map(|index| self.windows.get(index));
        stride * measured.map(bytes).sum::<usize>()
    }

    fn due_ms(&self) -> Option<i64> {
        (!self.windows.is_empty()).then_some(self.due_ms)
    }

    fn encode(&self, out: &mut StateWriter) {
        out.u32(self.windows.len() as u32);
        out.i64(self.fired_ms);
        out.i64(self.due_ms);
        for window in self.windows.iter() {
            out.i64(window.start_ms);
            out.i64(window.end_ms);
            out.i64(window.count);
            out.u32(window.running.len() as u32);
            window.running.iter().for_each(|running| running.encode(out));
            out.u8(u8::from(window.emitted.is_some()));
            window.emitted.iter().for_each(|row| out.bytes(row));
            out.time(window.first_row_ms);
            out.time(window.fires_ms);
        }
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let len = from.u32()?;
        let mut key = Self {
            fired_ms: from.i64()?,
            due_ms: from.i64()?,
            ..Self::default()
        };
        for _ in 0..len {
            key.windows.push(FiringWindow {
                start_ms: from.i64()?,
                end_ms: from.i64()?,
                count: from.i64()?,
                running: (0..from.u32()?)
                    .map(|_| RetractableAccumulator::decode(from))
                    .collect::<Result<_, _>>()?,
                emitted: (from.u8()? != 0)
                    .then(|| from.bytes().map(<[u8]>::to_vec))
                    .transpose()?,
                first_row_ms: from.time()?,
                fires_ms: from.time()?,
            });
        }
        Ok(key)
    }
}
