//! Loads a checkpoint's key groups behind a table that is already in use.

use super::read::{RunSet, StoredTimers};
use super::{DueOf, Loading};
use crate::state::StateError;
use crate::state::record::Records;
use crate::state::segment::Segment;
use crate::state::table::Short;
use crate::state::timers::Timer;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};

/// A key group's state at the checkpoint.
pub struct LoadedGroup {
    pub group: u32,
    pub segment: Segment,
    pub timers: Vec<Timer>,
}

type Loaded = Result<LoadedGroup, StateError>;

/// Reads the key groups one after the other.
struct Groups {
    runs: Arc<RunSet>,
    unread: VecDeque<u32>,
    read: VecDeque<(u32, Segment)>,
    expired_ms: i64,
    /// `None` if no key has a timer.
    due_of: Option<DueOf>,
}

impl Groups {
    fn read_span(&mut self) -> Result<(), StateError> {
        let span = self.runs.span(self.unread.make_contiguous());
        let expired_ms = self.expired_ms;
        let segments = self.runs.read_groups(span, |record| {
            !record.is_tombstone() && !record.is_expired(expired_ms)
        })?;
        self.read
            .extend(self.unread.drain(..segments.len()).zip(segments));
        Ok(())
    }

    fn with_timers(&self, group: u32, segment: Segment) -> Loaded {
        let mut timers = Vec::new();
        if let Some(due_of) = self.due_of {
            for record in Records(segment.data()) {
                timers.extend(due_of(record.value)?.map(|due_ms| (due_ms, Short::from_slice(record.key))));
            }
        }
        Ok(LoadedGroup {
            group,
            segment,
            timers,
        })
    }
}

impl Iterator for Groups {
    type Item = Loaded;

    fn next(&mut self) -> Option<Loaded> {
        if self.read.is_empty()
            && let Err(error) = self.read_span()
        {
            return Some(Err(error));
        }
        let (group, segment) = self.read.pop_front()?;
        Some(self.with_timers(group, segment))
    }
}

enum Source {
    Here(Groups),
    /// The thread ends when this is dropped.
    Thread(Receiver<Loaded>),
}

/// See the module.
pub struct Loader {
    /// Answers for the key groups that are not loaded yet.
    pub runs: Arc<RunSet>,
    /// Stand in for the timers of those.
    pub timers: StoredTimers,
    /// `None` until a thread is started.
    source: Option<Source>,
    wants_thread: bool,
    left: usize,
}

impl Loader {
    /// `timers` has the earliest time at which a key is due, if any is. Values that expired by `expired_ms` are left out.
    pub fn new(runs: RunSet, loading: Loading, expired_ms: i64, timers: Option<(i64, DueOf)>) -> Self {
        let runs = Arc::new(runs);
        let groups = Groups {
            unread: runs.groups().collect(),
            read: VecDeque::new(),
            runs: Arc::clone(&runs),
            expired_ms,
            due_of: timers.map(|(_, due_of)| due_of),
        };
        Self {
            timers: StoredTimers::new(&runs, timers.map(|(from_ms, _)| from_ms)),
            runs,
            left: groups.unread.len(),
            source: Some(Source::Here(groups)),
            wants_thread: loading == Loading::Background,
        }
    }

    pub fn is_done(&self) -> bool {
        self.left == 0
    }

    /// The next key group, if it is ready. A thread is started by the first call, when the task runs.
    ///
    /// # Errors
    /// If a run is missing or damaged, or the storage fails.
    pub fn poll(&mut self) -> Result<Option<LoadedGroup>, StateError> {
        if std::mem::take(&mut self.wants_thread)
            && let Some(Source::Here(groups)) = self.source.take()
        {
            self.source = Some(Source::Thread(spawn(groups)?));
        }
        let loaded = match &mut self.source {
            Some(Source::Here(groups)) => groups.next(),
            Some(Source::Thread(receiver)) => match receiver.try_recv() {
                Err(TryRecvError::Empty) => return Ok(None),
                received => received.ok(),
            },
            None => None,
        };
        let loaded =
            loaded.ok_or_else(|| StateError("the thread that loads state has ended".to_owned()))??;
        self.left -= 1;
        Ok(Some(loaded))
    }
}

fn spawn(groups: Groups) -> Result<Receiver<Loaded>, StateError> {
    let (sender, receiver) = sync_channel(2);
    let load = move || {
        // Tasks that catch up come first. Linux applies this to the calling thread.
        let _ = rustix::process::nice(10);
        for loaded in groups {
            let has_failed = loaded.is_err();
            if sender.send(loaded).is_err() || has_failed {
                return;
            }
        }
    };
    let spawned = std::thread::Builder::new()
        .name("state-loader".to_owned())
        .spawn(load);
    spawned.map_err(|error| StateError(format!("cannot start a thread to load state: {error}")))?;
    Ok(receiver)
}
