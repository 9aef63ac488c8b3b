//! Writes a table's capture as runs: a delta of its changes, and new bases for some key groups.
//!
//! For each byte that has become obsolete, two bytes of the key groups with the oldest bases are rewritten from live state, and
//! half a byte for each new one. A checkpoint so writes between one and a half and three times its change. New pages of the row
//! log earn no rewrite, since they add next to nothing to the filters. Their rows do when they are collected.

use super::format::RunBuilder;
use super::listing::{ChangeSize, REWRITE_FACTOR, RunListing, run_of};
use super::read::RunSet;
use super::{DueOf, ObjectReader};
use crate::state::StateError;
use crate::state::capture::TableCapture;
use crate::state::crash_points;
use crate::state::row_log::page::visit_with_pages;
use crate::state::store::record::{RecordIter, StateRecord, position};
use bytes::Bytes;
use holdfast_common::inject::{self, bugs, points};
use holdfast_proto::snapshot::{KeyedObject, ObjectRef, Run};
use std::collections::BTreeSet;
use std::sync::Arc;

/// All bases are rewritten within this time even if nothing changes, so that an older checkpoint eventually shares nothing
/// with the newest.
const REWRITE_PERIOD_MS: u64 = 3_600_000;
/// A run ends with its key group from an eighth of the state on, within these bounds: it stays in storage until all of its
/// key groups are rewritten. It ends inside a key group at twice the upper bound.
const RUN_BYTES: (usize, usize) = (64 << 10, 4 << 20);

fn estimated_state_bytes(capture: &TableCapture) -> usize {
    let base_bytes = capture.listings.confirmed.base_bytes();
    usize::try_from(base_bytes.max(capture.store.changed_bytes)).unwrap_or(usize::MAX)
}

/// The upper bound. Several runs are in memory on their way to storage, so a table with little managed memory has a lower one,
/// unless its runs would become too many.
fn run_bytes_max(capture: &TableCapture) -> usize {
    let affordable_bytes = capture.store.memory_bytes_max.unwrap_or(usize::MAX) / 8;
    affordable_bytes
        .max(estimated_state_bytes(capture) / 512)
        .clamp(RUN_BYTES.1 / 4, RUN_BYTES.1)
}

fn run_bytes(capture: &TableCapture) -> usize {
    (estimated_state_bytes(capture) / 8).clamp(RUN_BYTES.0, run_bytes_max(capture))
}

pub trait RunSink {
    /// Stores a run, or begins to.
    ///
    /// # Errors
    /// If the checkpoint is over.
    fn put(&mut self, body: Bytes) -> Result<ObjectRef, StateError>;

    /// Whether a stored run may be named again: it is not known to be damaged, and checkpoints are incremental.
    fn may_reuse(&self, path: &str) -> bool;

    /// Whether the job's output waits for this checkpoint, so that compaction is left to a later one.
    fn is_urgent(&self) -> bool {
        false
    }

    /// Reads stored runs; `None` where blocking reads are not possible.
    fn reader(&self) -> Option<Arc<dyn ObjectReader>>;
}

/// Cuts records that come by key group into runs of one kind.
struct RunSplitter<'a> {
    sink: &'a mut dyn RunSink,
    run: Run,
    groups: u32,
    run_bytes: usize,
    /// The size at which a run ends inside a key group.
    cut_bytes: usize,
    /// About how large a run becomes.
    expected_bytes: usize,
    has_filter: bool,
    due_of: Option<DueOf>,
    builder: RunBuilder,
    /// The first and last key group of the run that is being built.
    open: Option<(u32, u32)>,
    done: Vec<KeyedObject>,
    done_bytes: u64,
}

impl<'a> RunSplitter<'a> {
    fn new(capture: &TableCapture, sink: &'a mut dyn RunSink, generation: u64, is_base: bool) -> Self {
        let changed_bytes = capture.store.changed_bytes;
        let state_bytes = capture.listings.confirmed.base_bytes() + changed_bytes;
        let all_bytes = if is_base { state_bytes } else { changed_bytes };
        let all_bytes = usize::try_from(all_bytes).unwrap_or(usize::MAX);
        let group_bytes = all_bytes / capture.key_groups().len().max(1);
        let cut_bytes = 2 * run_bytes_max(capture);
        Self {
            cut_bytes,
            expected_bytes: (run_bytes(capture) + group_bytes).min(cut_bytes).min(all_bytes),
            sink,
            run: Run {
                generation,
                is_base,
                ..Run::default()
            },
            groups: capture.groups,
            run_bytes: run_bytes(capture),
            // Most key groups have no blob of a small window, and blobs are so few that their filter costs nothing.
            has_filter: !is_base || capture.own.is_some(),
            due_of: capture.timers_from_ms.map(|_| capture.due_of),
            builder: RunBuilder::default(),
            open: None,
            done: Vec::new(),
            done_bytes: 0,
        }
    }

    fn bytes(&self) -> u64 {
        self.done_bytes + self.builder.bytes() as u64
    }

    /// A base covers every key group of its range, so it ends at a gap.
    fn begin_group(&mut self, group: u32) -> Result<(), StateError> {
        let has_gap = self.run.is_base && self.open.is_some_and(|(_, last)| last + 1 != group);
        if has_gap || self.builder.bytes() >= self.run_bytes {
            self.end_run()?;
        }
        self.open = Some((self.open.map_or(group, |(first, _)| first), group));
        Ok(())
    }

    fn push(&mut self, record: &StateRecord<'_>) -> Result<(), StateError> {
        let position = position(record.hash, self.groups);
        if self.builder.bytes() >= self.cut_bytes && self.builder.may_end_before(position) {
            let group = self.open.map(|(_, last)| (last, last));
            self.end_run()?;
            self.open = group;
        }
        let due_ms = match self.due_of {
            Some(due_of) if !record.is_tombstone() => due_of(record.value)?,
            _ => None,
        };
        if self.builder.bytes() == 0 {
            self.builder.reserve(self.expected_bytes);
        }
        self.builder.push(position, record, due_ms);
        Ok(())
    }

    fn end_run(&mut self) -> Result<(), StateError> {
        let builder = std::mem::take(&mut self.builder);
        // An empty base records that its key groups are empty.
        let Some((first_group, last_group)) = self
            .open
            .take()
            .filter(|_| self.run.is_base || builder.bytes() > 0)
        else {
            return Ok(());
        };
        let built = builder.finish(self.has_filter);
        self.done_bytes += built.body.len() as u64;
        self.done.push(KeyedObject {
            object: Some(self.sink.put(built.body)?),
            uid: String::new(),
            first_group,
            last_group,
            run: Some(Run {
                index_offset: built.index_offset,
                index_crc32c: built.index_crc32c,
                ..self.run
            }),
        });
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<KeyedObject>, StateError> {
        self.end_run()?;
        Ok(self.done)
    }
}

/// Writes what has changed since the last complete checkpoint. Returns all runs that this checkpoint names.
///
/// # Errors
/// If the state backend or the storage fails.
pub fn write_runs(mut capture: TableCapture, sink: &mut dyn RunSink) -> Result<Vec<KeyedObject>, StateError> {
    let mut listing = capture.listings.confirmed.clone();
    let changed_bytes = capture.store.changed_bytes - capture.store.rows.new_bytes();
    // Compaction merges blobs, so all their additions make something obsolete.
    let (state_bytes, size) = match capture.own {
        Some(_) => (
            listing.base_bytes(),
            ChangeSize::new(changed_bytes, changed_bytes),
        ),
        None => (
            listing.bytes(),
            ChangeSize::new(changed_bytes, capture.store.obsolete_bytes),
        ),
    };
    // Deltas and rewrites would be larger than the state. A table that is loading would have to read it all for that.
    let is_mostly_changed = size.outweighs(state_bytes) && !capture.is_loading();
    let kept = capture.listings.kept();
    let mut rewritten = match is_mostly_changed && changed_bytes > 0 {
        true => capture.key_groups().collect(),
        false => listing.broken_groups(capture.key_groups(), |path| {
            kept.contains(path) && sink.may_reuse(path)
        }),
    };
    rewritten.extend(
        capture
            .key_groups()
            .filter(|group| capture.must_be_rewritten(*group)),
    );
    let by_time = state_bytes.saturating_mul(capture.elapsed_ms) / REWRITE_PERIOD_MS;
    let earned = match capture.own {
        Some(_) => by_time,
        None => {
            // One key may grow by what another loses, so only the whole table's loss counts.
            let lost_bytes = capture.store.obsolete_bytes.saturating_sub(changed_bytes);
            size.earned_bytes() + REWRITE_FACTOR * (lost_bytes + capture.store.expired_bytes) + by_time
        }
    };
    listing.credit = listing
        .credit
        .saturating_add_unsigned(earned)
        .min(state_bytes.cast_signed());

    let unusable = listing.unusable(|path| kept.contains(path) && sink.may_reuse(path));
    let bases = write_bases(&mut capture, sink, &mut listing, &mut rewritten)?;
    let mut delta = RunSplitter::new(&capture, sink, capture.checkpoint.0, false);
    for group in capture.key_groups().filter(|group| !rewritten.contains(group)) {
        if capture.has_changes(group) {
            delta.begin_group(group)?;
            capture.visit_changes(group, &mut |record| delta.push(record))?;
        }
        capture.release(group);
    }
    if delta.bytes() > 0 {
        crash_points::pass(points::STATE_DELTA, capture.name)?;
    }
    listing.runs.retain(|keyed| !unusable.contains(keyed));
    listing.runs.extend(bases.into_iter().chain(delta.finish()?));
    // A table that is loading still reads the runs that it was restored from, so the collector must keep them.
    if !capture.is_loading() {
        listing.drop_replaced();
        merge_deltas(&capture, sink, &mut listing)?;
    }
    let runs = listing.runs.clone();
    capture.written(listing);
    Ok(runs)
}

/// Rewrites the key groups in `rewritten`, and as many of the oldest others as the credit pays for; those are added.
fn write_bases(
    capture: &mut TableCapture,
    sink: &mut dyn RunSink,
    listing: &mut RunListing,
    rewritten: &mut BTreeSet<u32>,
) -> Result<Vec<KeyedObject>, StateError> {
    let may_compact = !sink.is_urgent() && !capture.is_loading();
    let mut bases = RunSplitter::new(capture, sink, capture.checkpoint.0, true);
    // Small credit is saved up, or there would be a run for each key group. A table that is loading still reads the old runs.
    let worth_a_run = (bases.run_bytes as u64).min(listing.base_bytes()).max(1);
    let compacts = listing.credit >= worth_a_run.cast_signed() && may_compact;
    let required: Vec<u32> = rewritten.iter().copied().collect();
    let optional = if compacts {
        listing.bases().oldest_first()
    } else {
        Vec::new()
    };
    let mut rewrite = |group: u32| {
        bases.begin_group(group)?;
        let mut loses_key = compacts && inject::bug(bugs::COMPACTION_LOSES_KEY);
        capture.visit_state(group, &mut |record| match std::mem::take(&mut loses_key) {
            true => Ok(()),
            false => bases.push(record),
        })?;
        capture.release(group);
        Ok::<_, StateError>(bases.bytes().cast_signed())
    };
    let mut spent = 0;
    for group in &required {
        spent = rewrite(*group)?;
    }
    // Required work uses the credit up, but leaves no debt.
    listing.credit = listing.credit.max(spent + listing.credit.min(0));
    for group in optional {
        if spent < listing.credit && rewritten.insert(group) {
            spent = rewrite(group)?;
            crash_points::pass_often(points::STATE_COMPACT_BETWEEN)?;
        }
    }
    listing.credit = match capture.key_groups().len() {
        all if all == required.len() => 0,
        // The last key group may have most of the state, as that of a hot key does, and must be paid for too.
        all if all == rewritten.len() => (listing.credit - spent).min(0),
        _ => listing.credit - spent,
    };
    let bases = bases.finish()?;
    if rewritten.len() > required.len() {
        crash_points::pass(points::STATE_COMPACT_AFTER, capture.name)?;
    }
    Ok(bases)
}

/// Replaces some small deltas by one, if the listing has too many.
fn merge_deltas(
    capture: &TableCapture,
    sink: &mut dyn RunSink,
    listing: &mut RunListing,
) -> Result<(), StateError> {
    let Some((generations, reader)) = listing.deltas_to_merge().zip(sink.reader()) else {
        return Ok(());
    };
    let is_merged =
        |keyed: &KeyedObject| !run_of(keyed).is_base && generations.contains(&run_of(keyed).generation);
    let deltas = RunSet::open(reader, capture.groups, listing, is_merged)?;
    let mut merged = RunSplitter::new(capture, sink, generations.end - 1, false);
    let groups: Vec<u32> = deltas.groups().collect();
    let mut unread = groups.as_slice();
    while !unread.is_empty() {
        let span = deltas.span(unread);
        unread = &unread[span.len()..];
        let segments = deltas.read_groups(span, |record| {
            capture.store.may_outlive || !record.is_expired(capture.expired_ms)
        })?;
        for (group, segment) in span.iter().zip(segments) {
            merged.begin_group(*group)?;
            let mut push = |record: &StateRecord<'_>| merged.push(record);
            visit_with_pages(&segment.pages, (*group, capture.groups), &mut push, |visit| {
                RecordIter(segment.data()).try_for_each(|record| visit(&record))
            })?;
        }
    }
    let merged = merged.finish()?;
    listing.runs.retain(|keyed| !is_merged(keyed));
    listing.runs.extend(merged);
    listing.drop_replaced();
    Ok(())
}
