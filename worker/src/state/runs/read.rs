//! Reads a checkpoint's runs: single keys, whole key groups, and timers in their order.

use super::format::{self, BlockHandle, RunIndex};
use super::listing::{RunListing, groups_of, run_of};
use super::{CachedObject, Loading, ObjectReader, RangeRequest};
use crate::state::StateError;
use crate::state::store::record::{
    self, FoundRecord, MergedRecords, RecordIter, first_position, group_at, position,
};
use crate::state::store::segment::Segment;
use crate::state::store::timers::Timer;
use crate::state::table::SmallBytes;
use bytes::Bytes;
use holdfast_common::keygroup::key_group;
use holdfast_proto::snapshot::{KeyedObject, ObjectRef};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Bytes that are read at once to load key groups, unless one alone has more. Remote storage needs many requests at a time.
const SPAN_BYTES: u64 = 8 << 20;
const REMOTE_SPAN_BYTES: u64 = 32 << 20;
/// Blocks of timers that are read together from remote storage, due or not: each run has its own first one.
const REMOTE_TIMER_BLOCKS: usize = 128;

#[derive(Debug)]
struct OpenRun {
    object: ObjectRef,
    groups: Range<u32>,
    generation: u64,
    index: RunIndex,
    /// Opened by the first lookup in the run.
    cached: OnceLock<Option<Box<dyn CachedObject>>>,
}

impl OpenRun {
    /// A block of records, if it can be read without waiting and its checksum is right.
    fn read_cached<'a>(&self, block: usize, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let (cached, block) = (self.cached.get()?.as_ref()?, &self.index.records[block]);
        let len = usize::try_from(block.end - block.start).ok()?;
        if buffer.len() < len {
            buffer.resize(len, 0);
        }
        let bytes = &mut buffer[..len];
        let is_read = cached.read(block.start, bytes) && crc32c::crc32c(bytes) == block.crc32c;
        is_read.then_some(&*bytes)
    }
}

/// A key that is looked for in one block of a run.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BlockProbe {
    run: usize,
    block: usize,
    /// The key's index in the lookup.
    key: usize,
    /// How many runs of its key group are older.
    older: usize,
}

/// Some runs with their indexes.
#[derive(Debug)]
pub struct RunSet {
    reader: Arc<dyn ObjectReader>,
    /// The job's number of key groups.
    groups: u32,
    /// Oldest first.
    runs: Vec<OpenRun>,
    /// The runs that hold some of each key group's state, oldest first.
    live: BTreeMap<u32, Vec<usize>>,
}

/// Consecutive blocks of one object, to be read as one range.
struct BlockRange<'a> {
    object: &'a ObjectRef,
    blocks: &'a [BlockHandle],
}

impl BlockRange<'_> {
    fn range(&self) -> Range<u64> {
        self.blocks.first().map_or(0, |block| block.start)..self.blocks.last().map_or(0, |block| block.end)
    }

    /// The first block whose checksum is wrong.
    fn damaged_block(&self, bytes: &[u8]) -> Option<&BlockHandle> {
        let offset = self.range().start;
        self.blocks.iter().find(|block| {
            let found = bytes.get((block.start - offset) as usize..(block.end - offset) as usize);
            found.is_none_or(|found| crc32c::crc32c(found) != block.crc32c)
        })
    }
}

/// Reads and checks some stretches, of which those of one object follow each other. A wrong checksum is read once more: a bit
/// may have flipped on the way, or in a local copy.
fn read_checked(reader: &dyn ObjectReader, stretches: &[BlockRange<'_>]) -> Result<Vec<Bytes>, StateError> {
    let by_object = stretches.chunk_by(|a, b| std::ptr::eq(a.object, b.object));
    let requests: Vec<RangeRequest<'_>> = by_object
        .map(|same| (same[0].object, same.iter().map(BlockRange::range).collect()))
        .collect();
    let mut answers: Vec<Bytes> = reader.read_ranges(&requests)?.into_iter().flatten().collect();
    let wrong: Vec<usize> = (0..stretches.len())
        .filter(|at| stretches[*at].damaged_block(&answers[*at]).is_some())
        .collect();
    if wrong.is_empty() {
        return Ok(answers);
    }
    let requests = wrong.iter().map(|at| {
        let stretch = &stretches[*at];
        reader.discard_copy(stretch.object);
        (stretch.object, vec![stretch.range()])
    });
    let again = reader.read_ranges(&requests.collect::<Vec<_>>())?;
    for (at, bytes) in wrong.into_iter().zip(again.into_iter().flatten()) {
        if let Some(block) = stretches[at].damaged_block(&bytes) {
            let reason = format!("wrong checksum of bytes {} to {}", block.start, block.end);
            return Err(reader.damaged(stretches[at].object, &reason));
        }
        answers[at] = bytes;
    }
    Ok(answers)
}

impl RunSet {
    /// Reads the indexes of those runs of a listing that are `wanted`.
    ///
    /// # Errors
    /// If a run is missing or damaged, or the storage fails; so for all others.
    pub fn open(
        reader: Arc<dyn ObjectReader>,
        groups: u32,
        listing: &RunListing,
        wanted: impl Fn(&KeyedObject) -> bool,
    ) -> Result<Self, StateError> {
        let mut listed: Vec<&KeyedObject> = listing.runs.iter().filter(|keyed| wanted(keyed)).collect();
        listed.sort_by_key(|keyed| run_of(keyed).generation);
        let objects: Vec<ObjectRef> = listed
            .iter()
            .map(|keyed| keyed.object.clone().unwrap_or_default())
            .collect();
        let index_block = |(keyed, object): (&&KeyedObject, &ObjectRef)| {
            [BlockHandle {
                first: 0,
                start: run_of(keyed).index_offset,
                end: object.size,
                crc32c: run_of(keyed).index_crc32c,
            }]
        };
        let blocks: Vec<[BlockHandle; 1]> = listed.iter().zip(&objects).map(index_block).collect();
        let stretches = objects
            .iter()
            .zip(&blocks)
            .map(|(object, blocks)| BlockRange { object, blocks });
        let indexes = read_checked(reader.as_ref(), &stretches.collect::<Vec<_>>())?;
        let (bases, mut live, mut runs) = (listing.bases(), BTreeMap::<u32, Vec<usize>>::new(), Vec::new());
        for ((keyed, object), index) in listed.into_iter().zip(objects).zip(indexes) {
            for group in groups_of(keyed).filter(|group| bases.is_live(keyed, *group)) {
                live.entry(group).or_default().push(runs.len());
            }
            let index = RunIndex::parse(&index).ok_or_else(|| {
                StateError::Incompatible(format!(
                    "object '{}' has a later format; use the release that wrote it",
                    object.path
                ))
            })?;
            let groups = groups_of(keyed);
            runs.push(OpenRun {
                object,
                groups,
                generation: run_of(keyed).generation,
                index,
                cached: OnceLock::new(),
            });
        }
        Ok(Self {
            reader,
            groups,
            runs,
            live,
        })
    }

    /// From now on a run counts for a key group only if `keep` accepts the key group and the run's generation.
    pub fn retain(&mut self, keep: impl Fn(u32, u64) -> bool) {
        self.live.retain(|group, runs| {
            runs.retain(|run| keep(*group, self.runs[*run].generation));
            !runs.is_empty()
        });
    }

    /// Reads all timers from a time on at once, in no order.
    pub fn read_timers(&self, from_ms: i64, mut take: impl FnMut(Timer)) -> Result<(), StateError> {
        let with_timers = || (0..self.runs.len()).filter(|run| !self.runs[*run].index.timers.is_empty());
        let stretches = with_timers().map(|run| BlockRange {
            object: &self.runs[run].object,
            blocks: &self.runs[run].index.timers,
        });
        let blocks = read_checked(self.reader.as_ref(), &stretches.collect::<Vec<_>>())?;
        for (run, bytes) in with_timers().zip(blocks) {
            for (due_ms, key) in format::timers(&bytes).filter(|(due_ms, _)| *due_ms >= from_ms) {
                let group = key_group(record::hash_of(key), self.groups);
                if self.live(group).contains(&run) {
                    take((due_ms, SmallBytes::from_slice(key)));
                }
            }
        }
        Ok(())
    }

    /// Whether a read has failed for damage, as opposed to an outage of the storage.
    pub fn has_found_damage(&self) -> bool {
        self.reader.has_found_damage()
    }

    fn live(&self, group: u32) -> &[usize] {
        self.live.get(&group).map_or(&[], Vec::as_slice)
    }

    /// The job's number of key groups.
    pub fn group_count(&self) -> u32 {
        self.groups
    }

    /// The key groups that have runs.
    pub fn groups(&self) -> impl Iterator<Item = u32> {
        self.live.keys().copied()
    }

    /// Reports the values of those keys, each given with its hash, that have one.
    pub fn get(&self, keys: &[(u64, &[u8])], found: FoundRecord<'_>) -> Result<(), StateError> {
        // Each key with the runs that it has not been looked for in.
        let mut missing: Vec<(usize, &[usize])> = (0..)
            .zip(keys)
            .map(|(at, (hash, _))| (at, self.live(key_group(*hash, self.groups))))
            .collect();
        // One buffer for all cached blocks stays in the processor's cache.
        let mut buffer = Vec::new();
        while !missing.is_empty() {
            let probe = |(key, runs): (usize, &'_ [usize])| {
                let (hash, position) = (keys[key].0, position(keys[key].0, self.groups));
                runs.iter().enumerate().rev().find_map(|(older, run)| {
                    let block = self.runs[*run].index.block_of(position, hash)?;
                    Some(BlockProbe {
                        run: *run,
                        block,
                        key,
                        older,
                    })
                })
            };
            let mut probes: Vec<BlockProbe> = missing.drain(..).filter_map(probe).collect();
            probes.sort_unstable();
            self.open_cached(&probes);
            let mut search = |same: &[BlockProbe], block: &[u8]| {
                for probe in same {
                    let (hash, key) = keys[probe.key];
                    match record::find(block, key) {
                        Some([]) => {}
                        Some(value) => found(probe.key, value, block)?,
                        None => {
                            let runs = self.live(key_group(hash, self.groups));
                            missing.push((probe.key, &runs[..probe.older]));
                        }
                    }
                }
                Ok::<_, StateError>(())
            };
            let mut uncached = Vec::new();
            for same in probes.chunk_by(|a, b| (a.run, a.block) == (b.run, b.block)) {
                match self.runs[same[0].run].read_cached(same[0].block, &mut buffer) {
                    Some(block) => search(same, block)?,
                    None => uncached.push(same),
                }
            }
            let stretches = uncached
                .iter()
                .map(|same| self.record_blocks(same[0].run, same[0].block..same[0].block + 1));
            let blocks = read_checked(self.reader.as_ref(), &stretches.collect::<Vec<_>>())?;
            for (same, block) in uncached.into_iter().zip(blocks) {
                search(same, &block[..])?;
            }
        }
        Ok(())
    }

    /// Opens the runs of some sorted probes, unless that was tried before. They stay open as long as this set lives.
    fn open_cached(&self, probes: &[BlockProbe]) {
        let by_run = probes.chunk_by(|a, b| a.run == b.run);
        let runs = by_run.map(|same| &self.runs[same[0].run]);
        let untried: Vec<&OpenRun> = runs.filter(|run| run.cached.get().is_none()).collect();
        if untried.is_empty() {
            return;
        }
        let objects: Vec<&ObjectRef> = untried.iter().map(|run| &run.object).collect();
        let mut opened = self.reader.open_cached(&objects).into_iter();
        for run in untried {
            let cached = opened.next().flatten();
            run.cached.get_or_init(|| cached);
        }
    }

    /// The size of its runs in storage.
    pub fn bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.object.size).sum()
    }

    fn record_blocks(&self, run: usize, blocks: Range<usize>) -> BlockRange<'_> {
        let OpenRun { object, index, .. } = &self.runs[run];
        let blocks = &index.records[blocks];
        BlockRange { object, blocks }
    }

    fn blocks_of(&self, run: usize, group: u32) -> Range<usize> {
        self.runs[run]
            .index
            .blocks_within(&(first_position(group)..first_position(group + 1)))
    }

    /// The first of these key groups that are worth reading together: at least one.
    pub fn span<'a>(&self, groups: &'a [u32]) -> &'a [u32] {
        let bytes_max = match self.reader.loading() {
            Loading::Remote => REMOTE_SPAN_BYTES,
            _ => SPAN_BYTES,
        };
        let mut bytes = 0;
        let fits = |group: &&u32| {
            let stretches = self
                .live(**group)
                .iter()
                .map(|run| self.record_blocks(*run, self.blocks_of(*run, **group)));
            bytes += stretches
                .map(|stretch| stretch.range().end - stretch.range().start)
                .sum::<u64>();
            bytes <= bytes_max
        };
        &groups[..groups.iter().take_while(fits).count().max(1).min(groups.len())]
    }

    /// The newest records of some key groups, which are sorted, as far as `keep` wants them. Each run is read once.
    pub fn read_groups(
        &self,
        groups: &[u32],
        keep: impl Fn(&record::StateRecord<'_>) -> bool,
    ) -> Result<Vec<Segment>, StateError> {
        self.merge_groups(groups, &self.fetch_groups(groups)?, keep)
    }

    /// The first half of [`Self::read_groups`], which needs the storage: by run, the blocks of the key groups.
    pub fn fetch_groups(&self, groups: &[u32]) -> Result<BTreeMap<usize, Bytes>, StateError> {
        let mut needed: BTreeMap<usize, Range<usize>> = BTreeMap::new();
        for group in groups {
            for run in self.live(*group) {
                let blocks = self.blocks_of(*run, *group);
                needed.entry(*run).or_insert(blocks.clone()).end = blocks.end;
            }
        }
        needed.retain(|_, blocks| !Range::is_empty(blocks));
        let stretches = needed
            .iter()
            .map(|(run, blocks)| self.record_blocks(*run, blocks.clone()));
        let bytes = read_checked(self.reader.as_ref(), &stretches.collect::<Vec<_>>())?;
        Ok(needed.into_keys().zip(bytes).collect())
    }

    /// The second half.
    pub fn merge_groups(
        &self,
        groups: &[u32],
        fetched: &BTreeMap<usize, Bytes>,
        keep: impl Fn(&record::StateRecord<'_>) -> bool,
    ) -> Result<Vec<Segment>, StateError> {
        let mut unread: BTreeMap<usize, RecordIter<'_>> = fetched
            .iter()
            .map(|(run, bytes)| (*run, RecordIter(bytes)))
            .collect();
        let read_group = |group: &u32| {
            let (mut inputs, mut count) = (Vec::new(), 0);
            for run in self.live(*group) {
                if let Some(records) = unread.get_mut(run) {
                    self.take_groups_before(records, *group);
                    let (taken, records) = self.take_groups_before(records, group + 1);
                    inputs.push(taken);
                    count += records;
                }
            }
            let bytes = inputs.iter().map(|input| input.len()).sum();
            Segment::build(MergedRecords::new(inputs.into_iter()).filter(&keep), count, bytes)
        };
        groups.iter().map(read_group).collect()
    }

    /// Takes the records of the key groups before `end` off the front. Returns their bytes and their number.
    fn take_groups_before<'a>(&self, records: &mut RecordIter<'a>, end: u32) -> (&'a [u8], usize) {
        let (all, mut count) = (records.0, 0);
        let mut ahead = records.clone();
        while ahead
            .next()
            .is_some_and(|record| group_at(position(record.hash, self.groups)) < end)
        {
            *records = ahead.clone();
            count += 1;
        }
        (&all[..all.len() - records.0.len()], count)
    }
}

/// The timers of a checkpoint that have not been read yet, a block at a time in the order of their times.
pub struct StoredTimers {
    /// The next block of each run, by the time of its first timer that counts.
    next: BinaryHeap<Reverse<(i64, usize, usize)>>,
    /// Earlier timers had fired or were stale at the checkpoint.
    from_ms: i64,
}

impl StoredTimers {
    /// `from_ms` is the earliest time at which a key was due at the checkpoint, if any was.
    pub fn new(set: &RunSet, from_ms: Option<i64>) -> Self {
        let first_block = |(run, open): (usize, &OpenRun)| {
            let (blocks, from_ms) = (&open.index.timers, from_ms?);
            let block = blocks
                .partition_point(|block| block.first.cast_signed() < from_ms)
                .saturating_sub(1);
            Some(Reverse((
                blocks.get(block)?.first.cast_signed().max(from_ms),
                run,
                block,
            )))
        };
        Self {
            next: set.runs.iter().enumerate().filter_map(first_block).collect(),
            from_ms: from_ms.unwrap_or(i64::MAX),
        }
    }

    /// No unread timer is earlier.
    pub fn next_due_ms(&self) -> Option<i64> {
        self.next.peek().map(|Reverse((due_ms, ..))| *due_ms)
    }

    /// Reads the blocks that may have timers up to `until_ms`, one of each run at most.
    pub fn read(
        &mut self,
        set: &RunSet,
        until_ms: i64,
        mut take: impl FnMut(Timer),
    ) -> Result<(), StateError> {
        let mut due = Vec::new();
        let blocks_min = match set.reader.loading() {
            Loading::Remote => REMOTE_TIMER_BLOCKS,
            _ => 0,
        };
        while self
            .next_due_ms()
            .is_some_and(|due_ms| due_ms <= until_ms || due.len() < blocks_min)
        {
            due.extend(self.next.pop().map(|Reverse((_, run, block))| (run, block)));
        }
        let stretches = due.iter().map(|(run, block)| BlockRange {
            object: &set.runs[*run].object,
            blocks: &set.runs[*run].index.timers[*block..=*block],
        });
        let blocks = read_checked(set.reader.as_ref(), &stretches.collect::<Vec<_>>())?;
        for ((run, block), bytes) in due.into_iter().zip(blocks) {
            let open = &set.runs[run];
            for (due_ms, key) in format::timers(&bytes).filter(|(due_ms, _)| *due_ms >= self.from_ms) {
                // After a rescale, a run has key groups of other subtasks too.
                if open
                    .groups
                    .contains(&key_group(holdfast_common::keygroup::key_hash(key), set.groups))
                {
                    take((due_ms, SmallBytes::from_slice(key)));
                }
            }
            let next = open.index.timers.get(block + 1);
            self.next
                .extend(next.map(|next| Reverse((next.first.cast_signed(), run, block + 1))));
        }
        Ok(())
    }
}
