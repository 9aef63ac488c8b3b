//! Keeps one fetch under way at each leader, and finds where to go on when a position is no longer in the log.
//!
//! A fetch names the topic id and the leader epoch, so the broker refuses it after a recreation or an election. After an
//! election the position is validated against the new leader's log before the next fetch (KIP-320).

use super::followed::{Followed, LastFetch};
use super::{Arrival, Fetcher, Portion};
use crate::kafka::position::Place;
use crate::kafka::threads::report_throttle;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_kafka::{At, Error, Fetched, ResponseError, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// A fetch with fewer bytes takes at least this long: a request costs as much as hundreds of rows.
const SMALL_FETCH: (usize, Duration) = (64 << 10, Duration::from_millis(4));

fn place_of(start: &Start) -> Place {
    Place {
        topic: start.topic.clone(),
        partition: start.partition,
    }
}

impl Fetcher {
    pub(super) async fn fetch_all(&self) -> Error {
        let mut running = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        loop {
            for (leader, due) in self.due(&asked) {
                asked.insert(leader);
                running.push(async move { self.fetch(leader, due).await.map(|()| leader) });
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

    /// The next request for each leader that has none.
    fn due(&self, asked: &BTreeSet<i32>) -> BTreeMap<i32, Due> {
        let mut due: BTreeMap<i32, Due> = BTreeMap::new();
        for (place, followed) in self.partitions.borrow_mut().iter_mut() {
            let is_free = !followed.busy && followed.is_live();
            let Some(leader) = followed
                .leader
                .filter(|leader| is_free && !asked.contains(leader))
            else {
                continue;
            };
            followed.busy = true;
            let start = Start {
                topic: place.topic.clone(),
                topic_id: followed.position.topic_id,
                partition: place.partition,
                leader_epoch: followed.leader_epoch,
                offset: followed.position.next,
            };
            let due = due.entry(leader).or_default();
            match followed.epoch_to_validate() {
                Some(epoch) => due.unvalidated.push((start, epoch)),
                None => due.starts.push(start),
            }
        }
        due
    }

    async fn fetch(
        &self,
        leader: i32,
        Due {
            mut starts,
            unvalidated,
        }: Due,
    ) -> Result<(), Error> {
        let began = Instant::now();
        let all = starts.iter().chain(unvalidated.iter().map(|(start, _)| start));
        let places: Vec<Place> = all.map(place_of).collect();
        if !unvalidated.is_empty() {
            starts.extend(Box::pin(self.validate(leader, unvalidated)).await?);
            starts.sort_by(|a, b| a.topic.cmp(&b.topic));
        }
        let (portions, throttle) = self.fetch_portions(leader, starts).await?;
        let heard: BTreeSet<usize> = portions.iter().map(|portion| portion.split).collect();
        let bytes: usize = portions.iter().map(|portion| portion.records.bytes()).sum();
        self.send(Arrival::Portions(portions)).await;
        if !throttle.is_zero() {
            report_throttle(&self.context.notes, leader, "consumer_byte_rate");
            sleep(throttle).await;
        }
        if bytes < SMALL_FETCH.0 {
            sleep_until(began + SMALL_FETCH.1).await;
        }
        for place in places {
            self.update(&place, |followed| {
                followed.busy = false;
                // The answer to a throttled fetch is empty.
                if heard.contains(&followed.split) || (heard.is_empty() && !throttle.is_zero()) {
                    followed.unheard_since = Instant::now();
                } else {
                    followed.leader = None;
                    self.leader_lost.notify_one();
                }
            })?;
        }
        Ok(())
    }

    /// Also returns for how long the broker throttles this client.
    async fn fetch_portions(
        &self,
        leader: i32,
        mut starts: Vec<Start>,
    ) -> Result<(Vec<Portion>, Duration), Error> {
        let mut portions = Vec::new();
        if starts.is_empty() {
            return Ok((portions, Duration::ZERO));
        }
        // Only the first partition with records is sure to get any. A hash keeps brokers that take turns out of step.
        let rotation = self.rotation.replace(self.rotation.get().wrapping_add(1));
        let first = xxhash_rust::xxh3::xxh3_64(&rotation.to_le_bytes()) as usize % starts.len();
        starts.rotate_left(first);
        let reading = &self.reading;
        let answer = self
            .cluster
            .fetch(leader, &starts, reading.committed_only, reading.limits)
            .await;
        let Some(answer) = self.tolerate(answer)? else {
            for start in &starts {
                self.update(&place_of(start), |followed| {
                    followed.last_fetch = LastFetch::Unanswered
                })?;
            }
            return Ok((portions, Duration::ZERO));
        };
        for fetched in answer.partitions {
            portions.extend(self.tolerate(self.portion(fetched).await)?);
        }
        Ok((portions, answer.throttle))
    }

    /// Moves positions back to where the leader's log differs from what was read. Returns those that can be fetched.
    async fn validate(&self, leader: i32, positions: Vec<(Start, i32)>) -> Result<Vec<Start>, Error> {
        let ends = self.tolerate(self.cluster.epoch_ends(leader, &positions).await)?;
        let mut valid = Vec::new();
        for ((mut start, _), end) in positions.into_iter().zip(ends.unwrap_or_default()) {
            let Some(end) = self.tolerate(end)? else { continue };
            let place = place_of(&start);
            let position = self.update(&place, |followed| followed.position)?;
            if let Some((epoch, end)) = end.and_then(|end| Some((end.epoch, position.divergence(end)?))) {
                let mut stop = position.stop;
                if self.reading.end.is_some() {
                    // The log may never grow to its former end again.
                    let Some(latest) = self.tolerate(self.offset(&place, At::Latest).await)? else {
                        continue;
                    };
                    stop = stop.min(latest);
                }
                self.warn(
                    "truncated logs, read again from where they differ",
                    format!(
                        "{place} has lost the offsets {end} to {} after the job had read them, as after an unclean leader \
                         election; their rows stay in the result, and reading goes on at offset {end}",
                        start.offset - 1
                    ),
                );
                start.offset = end;
                self.update(&place, |followed| {
                    followed.position.next = end;
                    followed.position.stop = stop;
                    followed.position.assume_epoch(Some(epoch));
                })?;
            }
            self.update(&place, |followed| followed.validated_in = start.leader_epoch)?;
            valid.push(start);
        }
        Ok(valid)
    }

    pub(super) fn update<T>(
        &self,
        place: &Place,
        update: impl FnOnce(&mut Followed) -> T,
    ) -> Result<T, Error> {
        let updated = self.partitions.borrow_mut().get_mut(place).map(update);
        updated.ok_or_else(|| Error::Damaged(format!("Kafka sends {place}, which was not asked for")))
    }

    async fn portion(&self, fetched: Fetched) -> Result<Portion, Error> {
        let place = Place {
            topic: fetched.topic,
            partition: fetched.partition,
        };
        let reset = match fetched.error {
            None => None,
            Some(ResponseError::OffsetOutOfRange) => Some(Box::pin(self.reset(&place)).await?),
            Some(code) => {
                self.update(&place, |followed| {
                    if followed.last_fetch == LastFetch::Served {
                        followed.last_fetch = LastFetch::Refused;
                    }
                })?;
                let what = format!("{place} cannot be read");
                return Err(Error::Refused { what, code });
            }
        };
        self.update(&place, |followed| {
            let position = &mut followed.position;
            if let Some(offset) = reset {
                position.next = offset;
                position.assume_epoch(None);
            }
            let from = *position;
            position.next = fetched
                .records
                .end_offset()
                .map_or(from.next, |end| end.max(from.next));
            if let Some((epoch, first)) = fetched.records.end_epoch() {
                position.read_in_epoch(epoch, first.max(from.next), fetched.leader_epoch);
            } else if from.epoch.is_none() || fetched.leader_epoch.is_none() {
                // Before the first record the epoch of the leader that has accepted the position stands in.
                position.assume_epoch(fetched.leader_epoch);
            }
            followed.validated_in = fetched.leader_epoch;
            followed.last_fetch = LastFetch::Served;
            followed.wants_oldest &= reset.is_some();
            Portion {
                split: followed.split,
                records: fetched.records,
                from,
                to: *position,
                is_silent: reset.is_none() && from.next >= fetched.high_watermark,
                at: Instant::now(),
            }
        })
    }

    async fn offset(&self, place: &Place, at: At) -> Result<i64, Error> {
        let offsets = self
            .cluster
            .offsets(&place.topic, &[place.partition], at, false)
            .await?;
        Ok(offsets.into_values().next().unwrap_or(0))
    }

    /// Where a partition goes on whose position the leader has called out of range. That stands even if the log has grown
    /// past the position since. Records are skipped only if the table says so.
    async fn reset(&self, place: &Place) -> Result<i64, Error> {
        let oldest = self.offset(place, At::Earliest).await?;
        let (next, wants_oldest) =
            self.update(place, |followed| (followed.position.next, followed.wants_oldest))?;
        if wants_oldest {
            return Ok(oldest);
        }
        let found = match next < oldest {
            true => format!(
                "{place} no longer has offset {next}: retention has deleted records that were not read"
            ),
            false => {
                format!("{place} ends before offset {next}: the topic was recreated or its log truncated")
            }
        };
        let to = match self.reading.reset {
            Some(At::Earliest) => oldest,
            Some(at) => self.offset(place, at).await?,
            None => {
                let retry = match next < oldest {
                    true => "",
                    false => {
                        ", and a restart skips the records before that offset once the log has reached it"
                    }
                };
                return Err(Error::DataLoss(format!(
                    "{found}{retry}; submit the job again, with 'properties.auto.offset.reset' = 'earliest' to go on in such a case"
                )));
            }
        };
        self.warn(
            "jumps by 'properties.auto.offset.reset'",
            format!("{found}; it went on at offset {to}"),
        );
        Ok(to)
    }
}

/// The partitions of one request.
#[derive(Default)]
struct Due {
    starts: Vec<Start>,
    /// Each with the epoch of its last record.
    unvalidated: Vec<(Start, i32)>,
}
