//! Fetches a subtask's partitions, on the threads for Kafka, and hands whole answers to its reader through a short queue. Finds
//! new partitions, and follows leaders when they move. Brokers may be away for as long as they like.

use super::position::{Place, Position};
use super::source::{Edge, Reading};
use super::start;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_dataflow::connector::SourceContext;
use holdfast_kafka::{At, Cluster, Cursor, Error, Fetched, ResponseError, Start, Topic};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Between two looks at who leads, while something is amiss.
const PAUSE: Duration = Duration::from_millis(200);
/// Between two looks for a topic that does not exist yet.
const ABSENT_PAUSE: Duration = Duration::from_secs(1);
/// Between two looks otherwise. A former leader that is cut off from the other brokers goes on answering "nothing new".
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// A fetch with fewer bytes takes at least this long: a request costs as much as hundreds of rows.
const SMALL_FETCH: (usize, Duration) = (64 << 10, Duration::from_millis(4));
/// Trouble that lasts so long is told, and again after the same time.
const TELL_AFTER: Duration = Duration::from_secs(10);
/// A position must lie behind a partition's end for so long before that is believed: a former leader has a shorter log.
const BEHIND_END_PATIENCE: Duration = Duration::from_secs(30);

/// What a fetch brought of one partition.
pub(super) struct Portion {
    pub(super) split: usize,
    pub(super) records: Cursor,
    /// The offset that was asked for, and the one that is asked for next.
    pub(super) from: i64,
    pub(super) to: i64,
    /// Whether the partition had nothing to read, and no open transaction either.
    pub(super) is_silent: bool,
    pub(super) at: Instant,
}

/// What the reader gets.
pub(super) enum Arrival {
    /// The table has partitions. These are the subtask's next splits.
    Partitions(Vec<(Place, Position)>),
    Portions(Vec<Portion>),
    /// Nothing more can be had.
    Failed(Error),
}

/// Positions of a complete checkpoint, by topic and partition.
pub(super) type Progress = BTreeMap<String, BTreeMap<i32, i64>>;

struct Followed {
    split: usize,
    position: Position,
    leader: Option<i32>,
    /// A fetch has it: another leader is not asked before the reader has that one's records.
    busy: bool,
    /// Nothing was read yet, and whatever is oldest is where reading begins.
    wants_oldest: bool,
    behind_end_since: Option<Instant>,
    /// Since when no leader has answered for it, or since that was last told.
    unheard_since: Instant,
}

/// The parts of [`Self::run`] share it on one thread; none holds a borrow while it waits.
pub(super) struct Fetcher {
    cluster: Cluster,
    reading: Arc<Reading>,
    context: SourceContext,
    arrivals: mpsc::Sender<Arrival>,
    partitions: RefCell<BTreeMap<Place, Followed>>,
    trouble: RefCell<Option<Error>>,
    turn: Cell<usize>,
    leader_lost: Notify,
    leaders_found: Notify,
}

impl Fetcher {
    pub(super) fn new(
        cluster: Cluster,
        reading: Arc<Reading>,
        context: SourceContext,
        arrivals: mpsc::Sender<Arrival>,
    ) -> Self {
        Self {
            cluster,
            reading,
            context,
            arrivals,
            partitions: RefCell::default(),
            trouble: RefCell::default(),
            turn: Cell::default(),
            leader_lost: Notify::new(),
            leaders_found: Notify::new(),
        }
    }

    /// Runs until the reader is gone. `splits` are those that the reader begins with.
    pub(super) async fn run(
        self,
        splits: Vec<(Place, Position)>,
        is_restored: bool,
        progress: watch::Receiver<Progress>,
    ) {
        self.follow(
            splits,
            !is_restored && self.reading.begin == Edge::At(At::Earliest),
        );
        let read = async {
            let error = tokio::select! {
                error = Box::pin(self.watch_cluster()) => error,
                error = self.fetch_all() => error,
                () = self.arrivals.closed() => return,
            };
            self.send(Arrival::Failed(error)).await;
        };
        // The positions of a job's last checkpoint are committed after its reader has gone.
        tokio::join!(read, Box::pin(self.show_progress(progress)));
    }

    async fn send(&self, arrival: Arrival) {
        // A reader that is gone ends this task.
        let _ = self.arrivals.send(arrival).await;
        self.context.wake.wake();
    }

    fn follow(&self, splits: Vec<(Place, Position)>, wants_oldest: bool) {
        let mut partitions = self.partitions.borrow_mut();
        for (place, position) in splits {
            let followed = Followed {
                split: partitions.len(),
                position,
                leader: None,
                busy: false,
                wants_oldest,
                behind_end_since: None,
                unheard_since: Instant::now(),
            };
            partitions.insert(place, followed);
        }
    }

    /// Keeps the leaders up to date, and looks for new partitions.
    async fn watch_cluster(&self) -> Error {
        let mut discovered: Option<Instant> = None;
        let mut was_absent = false;
        loop {
            let interval = self.reading.discovery;
            let is_due =
                discovered.is_none_or(|at| interval.is_some_and(|interval| at.elapsed() >= interval));
            let mut rest = interval.map_or(LOOK_INTERVAL, |interval| interval.min(LOOK_INTERVAL));
            if is_due && self.reading.end.is_none() {
                match self.discover().await {
                    Ok(None) => discovered = Some(Instant::now()),
                    Ok(Some(absent)) => {
                        if !std::mem::replace(&mut was_absent, true) && self.context.subtask == 0 {
                            tracing::warn!("{absent}; the job waits for it");
                            self.context
                                .notes
                                .tell("topics that the job had to wait for", 1, || absent);
                        }
                        rest = ABSENT_PAUSE;
                    }
                    Err(error) if error.is_passing() => rest = ABSENT_PAUSE,
                    Err(error) => return error,
                }
            }
            let names: BTreeSet<String> = self
                .partitions
                .borrow()
                .keys()
                .map(|place| place.topic.clone())
                .collect();
            match self.cluster.topics(Some(&Vec::from_iter(names)), false).await {
                Ok(topics) => self.learn(&topics),
                Err(error) if error.is_passing() => *self.trouble.borrow_mut() = Some(error),
                Err(error) => return error,
            }
            let all_led = self.check_leaders();
            sleep(PAUSE).await;
            if all_led {
                let _ = timeout(rest.saturating_sub(PAUSE), self.leader_lost.notified()).await;
            }
        }
    }

    /// Takes up partitions that have appeared; all of their records are new. Says which topic is still missing.
    async fn discover(&self) -> Result<Option<String>, Error> {
        let topics = start::discover(&self.cluster, &self.reading.topics).await?;
        let mut fresh = Vec::new();
        for topic in &topics {
            let mut places = start::own_places(topic, &self.context);
            places.retain(|place| !self.partitions.borrow().contains_key(place));
            if places.is_empty() {
                continue;
            }
            let numbers: Vec<i32> = places.iter().map(|place| place.partition).collect();
            let oldest = self
                .cluster
                .offsets(&topic.name, &numbers, At::Earliest, false)
                .await?;
            for place in places {
                let next = oldest.get(&place.partition).copied().unwrap_or(0);
                fresh.push((place, Position { next, stop: i64::MAX }));
            }
        }
        if !topics.is_empty() {
            self.send(Arrival::Partitions(fresh.clone())).await;
            self.follow(fresh, true);
        }
        Ok(start::missing(&self.reading.topics, &topics))
    }

    fn learn(&self, topics: &[Topic]) {
        for (place, followed) in self.partitions.borrow_mut().iter_mut() {
            let topic = topics.iter().find(|topic| topic.name == place.topic);
            let partition =
                topic.and_then(|topic| topic.partitions.iter().find(|p| p.index == place.partition));
            followed.leader = partition.map(|p| p.leader).filter(|leader| *leader >= 0);
        }
        self.leaders_found.notify_one();
    }

    /// Whether all partitions have a leader. Tells of those that have been out of reach for long.
    fn check_leaders(&self) -> bool {
        let mut partitions = self.partitions.borrow_mut();
        let (mut all_led, mut unheard) = (true, None);
        for (place, followed) in partitions.iter_mut().filter(|(_, f)| !f.position.is_at_end()) {
            all_led &= followed.leader.is_some();
            if !followed.busy && followed.unheard_since.elapsed() >= TELL_AFTER {
                followed.unheard_since = Instant::now();
                unheard = Some(place);
            }
        }
        if let Some(place) = unheard {
            let why = self.trouble.take().map_or_else(
                || "it has no leader, or was deleted".to_owned(),
                |e| e.to_string(),
            );
            tracing::warn!("{place} cannot be read, the job waits: {why}");
            self.context
                .notes
                .tell("times that Kafka could not be read for 10 s", 1, || {
                    format!("{place}: {why}")
                });
        }
        all_led
    }

    /// Keeps one fetch under way at each leader.
    async fn fetch_all(&self) -> Error {
        let mut running = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        loop {
            for (leader, starts) in self.due(&asked) {
                asked.insert(leader);
                running.push(async move { self.fetch(leader, starts).await.map(|()| leader) });
            }
            tokio::select! {
                Some(done) = running.next() => match done {
                    Ok(leader) => _ = asked.remove(&leader),
                    Err(error) => return error,
                },
                () = self.leaders_found.notified() => {}
            }
        }
    }

    /// The next question for each leader that has none.
    fn due(&self, asked: &BTreeSet<i32>) -> BTreeMap<i32, Vec<Start>> {
        let mut due: BTreeMap<i32, Vec<Start>> = BTreeMap::new();
        for (place, followed) in self.partitions.borrow_mut().iter_mut() {
            let is_free = !followed.busy && !followed.position.is_at_end();
            if let Some(leader) = followed
                .leader
                .filter(|leader| is_free && !asked.contains(leader))
            {
                followed.busy = true;
                let start = Start {
                    topic: place.topic.clone(),
                    partition: place.partition,
                    offset: followed.position.next,
                };
                due.entry(leader).or_default().push(start);
            }
        }
        for starts in due.values_mut() {
            // Only the first partition with records is sure to get any. A hash keeps brokers that take turns out of step.
            let turn = self.turn.replace(self.turn.get().wrapping_add(1));
            let first = xxhash_rust::xxh3::xxh3_64(&turn.to_le_bytes()) as usize % starts.len();
            starts.rotate_left(first);
        }
        due
    }

    async fn fetch(&self, leader: i32, starts: Vec<Start>) -> Result<(), Error> {
        let began = Instant::now();
        let answer = self
            .cluster
            .fetch(leader, &starts, self.reading.committed_only, self.reading.limits)
            .await;
        let mut portions = Vec::new();
        for fetched in self.bear(answer)?.into_iter().flatten() {
            portions.extend(self.bear(self.portion(fetched).await)?);
        }
        let heard: BTreeSet<usize> = portions.iter().map(|portion| portion.split).collect();
        let bytes: usize = portions.iter().map(|portion| portion.records.bytes()).sum();
        self.send(Arrival::Portions(portions)).await;
        if bytes < SMALL_FETCH.0 {
            sleep_until(began + SMALL_FETCH.1).await;
        }
        for Start { topic, partition, .. } in starts {
            self.change(&Place { topic, partition }, |followed| {
                followed.busy = false;
                if heard.contains(&followed.split) {
                    followed.unheard_since = Instant::now();
                } else {
                    followed.leader = None;
                    self.leader_lost.notify_one();
                }
            })?;
        }
        Ok(())
    }

    /// Remembers trouble that may pass, and fails with any other.
    fn bear<T>(&self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.is_passing() => {
                *self.trouble.borrow_mut() = Some(error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn change<T>(&self, place: &Place, change: impl FnOnce(&mut Followed) -> T) -> Result<T, Error> {
        let changed = self.partitions.borrow_mut().get_mut(place).map(change);
        changed.ok_or_else(|| Error::Damaged(format!("Kafka sends {place}, which was not asked for")))
    }

    async fn portion(&self, fetched: Fetched) -> Result<Portion, Error> {
        let place = Place {
            topic: fetched.topic,
            partition: fetched.partition,
        };
        let moved = match fetched.error {
            None => None,
            Some(ResponseError::OffsetOutOfRange) => Some(Box::pin(self.back_in_range(&place)).await?),
            Some(code) => {
                return Err(Error::Refused {
                    what: format!("{place} cannot be read"),
                    code,
                });
            }
        };
        self.change(&place, |followed| {
            let from = moved.unwrap_or(followed.position.next);
            let to = fetched.records.end_offset().map_or(from, |end| end.max(from));
            followed.position.next = to;
            followed.wants_oldest &= moved.is_some();
            followed.behind_end_since = None;
            Portion {
                split: followed.split,
                records: fetched.records,
                from,
                to,
                is_silent: moved.is_none() && from >= fetched.high_watermark,
                at: Instant::now(),
            }
        })
    }

    /// Where a partition goes on whose position is not in its log. Records are passed over only if the table says so.
    async fn back_in_range(&self, place: &Place) -> Result<i64, Error> {
        let offset = async |at| -> Result<i64, Error> {
            let offsets = self
                .cluster
                .offsets(&place.topic, &[place.partition], at, false)
                .await?;
            Ok(offsets.into_values().next().unwrap_or(0))
        };
        let (oldest, end) = (offset(At::Earliest).await?, offset(At::Latest).await?);
        let (next, wants_oldest, since) = self.change(place, |followed| {
            (
                followed.position.next,
                followed.wants_oldest,
                *followed.behind_end_since.get_or_insert_with(Instant::now),
            )
        })?;
        let found = format!("{place} has the offsets {oldest} to {end}, but the job needs {next}");
        if wants_oldest {
            return Ok(oldest);
        }
        if next >= oldest && (next <= end || since.elapsed() < BEHIND_END_PATIENCE) {
            return Err(Error::Unreachable(found));
        }
        let Some(reset) = self.reading.reset else {
            let cause = if next < oldest {
                "retention has deleted records that were not read"
            } else {
                "was the topic made anew?"
            };
            return Err(Error::Settings(format!(
                "{found} ({cause}); submit the job again, with 'properties.auto.offset.reset' = 'earliest' to go on in such a case"
            )));
        };
        let to = if reset == At::Latest { end } else { oldest };
        tracing::warn!("{found}; it goes on at {to}");
        self.context
            .notes
            .tell("jumps by 'properties.auto.offset.reset'", 1, || {
                format!("{found}; it went on at {to}")
            });
        Ok(to)
    }

    /// Commits checkpoints' positions to the table's group, for people to see. A restart uses the checkpoint.
    async fn show_progress(&self, mut progress: watch::Receiver<Progress>) {
        let mut keeper = start::keeper(&self.reading, &self.context).filter(|_| self.context.subtask == 0);
        while progress.changed().await.is_ok() {
            let topics = progress.borrow_and_update().clone();
            if let Some(group) = self
                .reading
                .group
                .as_ref()
                .filter(|_| self.reading.commits_offsets)
            {
                for (topic, offsets) in topics {
                    if let Err(error) = self.cluster.commit(group, &topic, &offsets).await {
                        self.context
                            .notes
                            .tell("offsets that Kafka did not take for the group", 1, || {
                                error.to_string()
                            });
                    }
                }
            }
            if let Some(group) = keeper.take() {
                // If it stays, the broker forgets it after a week.
                let _ = self.cluster.delete_group(&group).await;
            }
        }
    }
}
