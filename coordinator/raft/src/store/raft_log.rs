//! The default log store: the `raft-log` crate, a chunked write-ahead log. One fdatasync serves many writers
//! ([`super::group`]). `raft-log`'s own batching would delay each sync, which slows down a single writer.
//!
//! Every encoded field begins with a tag and carries a checksum of its length, so that a flipped bit is detected as
//! corruption. Otherwise a corrupt length would look like the incomplete last record after a crash, and `raft-log` would drop
//! it and everything after it.
//!
//! `raft-log` syncs its directory inside consensus at every new file of 8 MiB, on all members at about the same entry. It
//! refuses a record with a missing sector, so [`super::repair`] drops a torn tail first.

use super::group::GroupCommit;
use super::repair::{self, OnCorruption};
use super::tail::{Decoded, WalRecord};
use super::{ByteBudget, Flushed, LogBackend, LogBounds, WRITER_GONE, WriteGuard, entry_bytes};
use crate::codec::{payload_from, payload_to};
use crate::types::{LeaderId, LogId, RaftEntry, RaftPayload, Vote};
use codeq::{Decode, Encode};
use holdfast_common::inject::{self, bugs};
use openraft::LogIdOptionExt;
use parking_lot::Mutex;
use prost::Message;
use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{Config, RaftLog, RaftLogAction, RaftLogRecord, WALRecord};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// `raft-log` would hold a writer up for as long as this much waits for its thread, and that thread asks for the next sync
/// itself. So it is never reached: [`GroupCommit`] holds writers up long before.
const QUEUE_BYTES_MAX: usize = 1 << 40;
/// A chunk is deleted as a whole once all of it is purged; the open one stays in memory.
/// Small in tests and under the fault harness, so that they see many.
const CHUNK_BYTES: usize = if cfg!(test) {
    64 << 10
} else if inject::COMPILED_IN {
    512 << 10
} else {
    8 << 20
};
/// The newest entries, which replication and the state machine read. A follower that is further behind is served from the
/// chunks, which the operating system caches.
const CACHE_BYTES: usize = 8 << 20;
/// A purge lets go of those that it covers one by one, while consensus waits: there must not be many.
const CACHE_ITEMS: usize = 16_384;
const READ_BUFFER_BYTES: usize = 1 << 20;

const TAG_LOG_ID: u8 = 0x4c;
const TAG_VOTE: u8 = 0x56;
const TAG_PAYLOAD: u8 = 0x50;
/// A record's type, as a big-endian `u32` below 6, and the first byte of its first field.
const HEADER_BYTES: usize = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct WalTypes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct DiskLogId(LogId);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
struct DiskVote(Vote);

#[derive(Debug, Clone)]
struct DiskPayload(RaftPayload);

impl raft_log::Callback for Flushed {
    fn send(self, result: io::Result<()>) {
        self.done(result);
    }
}

impl raft_log::Types for WalTypes {
    type LogId = DiskLogId;
    type LogPayload = DiskPayload;
    type Vote = DiskVote;
    type Callback = Flushed;
    type UserData = u64;

    fn log_index(log_id: &DiskLogId) -> u64 {
        log_id.0.index()
    }

    fn payload_size(payload: &DiskPayload) -> u64 {
        match &payload.0 {
            RaftPayload::Normal(command) => command.0.len() as u64,
            RaftPayload::Blank | RaftPayload::Membership(_) => 64,
        }
    }
}

fn write_numbers(mut w: impl Write, tag: u8, numbers: &[u64]) -> io::Result<usize> {
    w.write_all(&[tag])?;
    for number in numbers {
        w.write_all(&number.to_be_bytes())?;
    }
    Ok(1 + numbers.len() * 8)
}

fn read_tag(mut r: impl Read, tag: u8) -> io::Result<()> {
    let mut found = [0];
    r.read_exact(&mut found)?;
    if found[0] == tag {
        return Ok(());
    }
    Err(damaged(format!(
        "invalid tag {:#04x}; expected {tag:#04x}",
        found[0]
    )))
}

fn read_numbers<const N: usize>(mut r: impl Read, tag: u8) -> io::Result<[u64; N]> {
    read_tag(&mut r, tag)?;
    let mut numbers = [0; N];
    for number in &mut numbers {
        let mut bytes = [0; 8];
        r.read_exact(&mut bytes)?;
        *number = u64::from_be_bytes(bytes);
    }
    Ok(numbers)
}

fn damaged(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Encode for DiskLogId {
    fn encode<W: Write>(&self, w: W) -> io::Result<usize> {
        let leader = self.0.committed_leader_id();
        write_numbers(w, TAG_LOG_ID, &[leader.term, leader.node_id, self.0.index()])
    }
}

impl Decode for DiskLogId {
    fn decode<R: Read>(r: R) -> io::Result<Self> {
        let [term, node_id, index] = read_numbers(r, TAG_LOG_ID)?;
        Ok(Self(LogId::new(LeaderId { term, node_id }, index)))
    }
}

impl Encode for DiskVote {
    fn encode<W: Write>(&self, w: W) -> io::Result<usize> {
        let leader = self.0.leader_id;
        write_numbers(
            w,
            TAG_VOTE,
            &[leader.term, leader.node_id, u64::from(self.0.committed)],
        )
    }
}

impl Decode for DiskVote {
    fn decode<R: Read>(r: R) -> io::Result<Self> {
        let [term, node_id, committed] = read_numbers(r, TAG_VOTE)?;
        if committed > 1 {
            return Err(damaged(format!("invalid vote flag {committed}")));
        }
        Ok(Self(Vote {
            leader_id: LeaderId { term, node_id },
            committed: committed == 1,
        }))
    }
}

impl Encode for DiskPayload {
    fn encode<W: Write>(&self, mut w: W) -> io::Result<usize> {
        let body = payload_to(&self.0).encode_to_vec();
        let length = u32::try_from(body.len())
            .map_err(|_| damaged("entry over 4 GiB".to_owned()))?
            .to_be_bytes();
        w.write_all(&[TAG_PAYLOAD])?;
        w.write_all(&length)?;
        w.write_all(&crc32c::crc32c(&length).to_be_bytes())?;
        w.write_all(&body)?;
        Ok(1 + 4 + 4 + body.len())
    }
}

impl Decode for DiskPayload {
    fn decode<R: Read>(mut r: R) -> io::Result<Self> {
        read_tag(&mut r, TAG_PAYLOAD)?;
        let (mut length, mut crc) = ([0; 4], [0; 4]);
        r.read_exact(&mut length)?;
        r.read_exact(&mut crc)?;
        if crc32c::crc32c(&length) != u32::from_be_bytes(crc) {
            return Err(damaged("checksum mismatch in an entry's length".to_owned()));
        }
        let mut body = vec![0; u32::from_be_bytes(length) as usize];
        r.read_exact(&mut body)?;
        let wire =
            holdfast_proto::raft::Payload::decode(body.as_slice()).map_err(|e| damaged(e.to_string()))?;
        Ok(Self(payload_from(wire).map_err(|e| damaged(e.to_string()))?))
    }
}

/// Decodes the record at `offset`. It checks the header first, because [`super::tail`] tries every offset of a damaged file.
pub(super) fn decode(file: &[u8], offset: usize) -> Decoded {
    let header_end = offset + HEADER_BYTES;
    let invalid = |end, leading_zeros| Decoded::Invalid { end, leading_zeros };
    let leading_zeros = match file.get(offset..header_end) {
        None => return Decoded::Cut,
        Some([0, 0, 0, 0, TAG_VOTE]) => 4,
        Some([0, 0, 0, 1 | 2 | 4, TAG_LOG_ID] | [0, 0, 0, 3, 0 | 1] | [0, 0, 0, 5, 1]) => 3,
        Some([0, 0, ..] | [0, _, 0, ..] | [_, 0, 0, ..]) => return invalid(header_end, 3),
        Some(_) => return Decoded::Garbage { end: header_end },
    };
    let mut rest = &file[offset..];
    let decoded = RaftLogRecord::<WalTypes>::decode(&mut rest);
    let end = file.len() - rest.len();
    let record = match decoded {
        Ok(WALRecord::Action(RaftLogAction::Append(id, _))) => WalRecord::Entry(id.0.index()),
        Ok(WALRecord::Action(RaftLogAction::Commit(id))) => WalRecord::Committed(id.0.index()),
        Ok(_) => WalRecord::Other,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Decoded::Cut,
        Err(_) => return invalid(end, leading_zeros),
    };
    Decoded::Intact { end, record }
}

/// The bytes that this store would append for a simulated write.
#[cfg(any(test, feature = "testing"))]
pub(super) fn encode(write: &super::simulated::DiskWrite) -> io::Result<Vec<u8>> {
    use super::simulated::DiskWrite;
    let action: RaftLogAction<WalTypes> = match write.clone() {
        DiskWrite::Vote(vote) => RaftLogAction::SaveVote(DiskVote(vote)),
        DiskWrite::Entry(entry) => RaftLogAction::Append(DiskLogId(entry.log_id), DiskPayload(entry.payload)),
        DiskWrite::Committed(id) => RaftLogAction::Commit(DiskLogId(id)),
        DiskWrite::Truncate(last) => RaftLogAction::TruncateAfter(last.map(DiskLogId)),
        DiskWrite::Purge(upto) => RaftLogAction::PurgeUpto(DiskLogId(upto)),
    };
    let mut bytes = Vec::new();
    action.encode(&mut bytes)?;
    Ok(bytes)
}

pub(super) struct RaftLogBackend(Arc<SharedWal>);

struct SharedWal {
    /// `None` once it is being closed.
    log: Mutex<Option<RaftLog<WalTypes>>>,
    /// Never locked during a call to the log.
    group: GroupCommit,
    attempts: WriteGuard,
    has_dropped_tail: bool,
}

impl RaftLogBackend {
    pub(super) fn open(dir: &Path, on_corruption: OnCorruption) -> io::Result<Self> {
        let path = dir.to_str().ok_or_else(|| {
            let text = format!("the path {} is not UTF-8, which raft-log needs", dir.display());
            io::Error::new(io::ErrorKind::InvalidInput, text)
        })?;
        let mut config = Config::new(path);
        config.wal.flush_batch_wait = Some(Duration::ZERO);
        config.wal.flush_queue_max_bytes = Some(QUEUE_BYTES_MAX);
        config.wal.chunk_max_size = Some(CHUNK_BYTES);
        config.wal.read_buffer_size = Some(READ_BUFFER_BYTES);
        config.log_cache_capacity = Some(CACHE_BYTES);
        config.log_cache_max_items = Some(CACHE_ITEMS);
        let config = Arc::new(config);
        let (log, has_dropped_tail) = match open_whole(&config, dir) {
            Err(_) if on_corruption == OnCorruption::KeepPrefix || inject::bug(bugs::LOST_TAIL_ACCEPTED) => {
                (open_prefix(&config, dir)?, true)
            }
            opened => opened?,
        };
        Ok(Self(Arc::new(SharedWal {
            log: Mutex::new(Some(log)),
            has_dropped_tail,
            group: GroupCommit::default(),
            attempts: WriteGuard::default(),
        })))
    }
}

impl Drop for RaftLogBackend {
    fn drop(&mut self) {
        // Waiting callers are notified first, so that no callback runs after the close.
        self.0.group.ask_for_deferred();
        while self.0.group.is_busy() {
            self.0.sync_if_due();
            self.0.group.wait_for_end();
        }
        // Closing waits for the writer's thread, which must not be the one that closes.
        let log = self.0.log.lock().take();
        drop(log);
    }
}

impl SharedWal {
    /// Does something with the log, begins a sync that it asked for, and afterwards what others asked for meanwhile.
    fn with<T>(self: &Arc<Self>, act: impl FnOnce(&mut RaftLog<WalTypes>) -> io::Result<T>) -> io::Result<T> {
        let result = {
            let mut log = self.log.lock();
            let result = match log.as_mut() {
                Some(log) => act(log),
                None => Err(io::Error::other(WRITER_GONE)),
            };
            self.begin_sync(log.as_mut());
            result
        };
        self.sync_if_due();
        result
    }

    /// Writes to the log. Opening and closing files happens on this thread, and `raft-log` would continue after a failure
    /// there.
    fn write(
        self: &Arc<Self>,
        flushed: Option<Flushed>,
        sync: bool,
        bytes: usize,
        act: impl FnOnce(&mut RaftLog<WalTypes>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.group.wait_for_capacity();
        self.with(|log| {
            self.attempts.attempt(|| act(log))?;
            self.group.ask(flushed, sync, bytes);
            Ok(())
        })
    }

    /// Begins a sync if one is due and the log is not locked. Otherwise the lock's holder does so afterwards. This never
    /// blocks, because it also runs on the writer's thread, which others may be waiting for.
    fn sync_if_due(self: &Arc<Self>) {
        while self.group.is_due() {
            let Some(mut log) = self.log.try_lock() else {
                return;
            };
            self.begin_sync(log.as_mut());
        }
    }

    fn begin_sync(self: &Arc<Self>, log: Option<&mut RaftLog<WalTypes>>) {
        let Some(batch) = self.group.begin() else { return };
        let Some(log) = log else {
            return self.group.ended();
        };
        let sync = batch.sync;
        let shared = Arc::downgrade(self);
        let flushed = Flushed::new(move |result| {
            if sync && result.is_ok() {
                crate::sync_delay::wait();
            }
            batch.complete(&result);
            if let Some(shared) = shared.upgrade() {
                shared.group.ended();
                shared.sync_if_due();
            }
        });
        // Dropping the callback reports the failure to all waiting callers.
        let _ = self.attempts.attempt(|| log.flush(sync, Some(flushed)));
    }
}

fn chunks_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    repair::files_in(dir, |name| name.starts_with("r-") && name.ends_with(".wal"))
}

/// Returns the log, and whether a torn tail was dropped.
///
/// A chunk is created early, but written only after its predecessor is synced. So only the last one that has bytes can be torn.
fn open_whole(config: &Arc<Config>, dir: &Path) -> io::Result<(RaftLog<WalTypes>, bool)> {
    let mut has_dropped_tail = false;
    for chunk in chunks_in(dir)?.into_iter().rev() {
        if chunk.metadata()?.len() > 0 {
            has_dropped_tail = repair::drop_torn_tail(&[chunk], decode)?;
            break;
        }
    }
    Ok((RaftLog::open(Arc::clone(config))?, has_dropped_tail))
}

/// Opens the records before the first invalid one, or before a missing chunk.
fn open_prefix(config: &Arc<Config>, dir: &Path) -> io::Result<RaftLog<WalTypes>> {
    repair::keep_prefix(&chunks_in(dir)?, decode)?;
    loop {
        match (RaftLog::open(Arc::clone(config)), chunks_in(dir)?.pop()) {
            (Err(error), Some(last)) if error.kind() == io::ErrorKind::InvalidData => {
                std::fs::remove_file(last)?
            }
            (opened, _) => return opened,
        }
    }
}

/// Whether appended entries are synced: always, but for a seeded bug.
fn sync_appended() -> bool {
    !inject::bug(bugs::ACK_BEFORE_FSYNC)
}

fn append_to(log: &mut RaftLog<WalTypes>, entries: Vec<RaftEntry>) -> io::Result<()> {
    let entries = entries
        .into_iter()
        .map(|e| (DiskLogId(e.log_id), DiskPayload(e.payload)));
    log.append(entries).map(drop)
}

impl LogBackend for RaftLogBackend {
    fn bounds(&self) -> io::Result<LogBounds> {
        self.0.with(|log| {
            let state = log.log_state();
            Ok(LogBounds {
                purged: state.purged().map(|id| id.0),
                last: state.last().map(|id| id.0),
            })
        })
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        self.0.with(|log| Ok(log.log_state().vote().map(|vote| vote.0)))
    }

    fn committed(&self) -> io::Result<Option<LogId>> {
        self.0.with(|log| Ok(log.log_state().committed().map(|id| id.0)))
    }

    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        self.0.with(|log| {
            let mut budget = ByteBudget::new(bytes_max);
            let mut entries = Vec::new();
            for read in log.read(range.start, range.end) {
                let (id, payload) = read?;
                let entry = RaftEntry {
                    log_id: id.0,
                    payload: payload.0,
                };
                if !budget.take(entry_bytes(&entry)) {
                    break;
                }
                entries.push(entry);
            }
            Ok(entries)
        })
    }

    fn append(&self, entries: Vec<RaftEntry>, flushed: Flushed) -> io::Result<()> {
        let bytes = entries.iter().map(entry_bytes).sum();
        self.0.write(Some(flushed), sync_appended(), bytes, |log| {
            append_to(log, entries)
        })
    }

    fn append_deferred(&self, entries: Vec<RaftEntry>, flushed: Flushed) -> io::Result<()> {
        let bytes = entries.iter().map(entry_bytes).sum();
        self.0.group.wait_for_capacity();
        self.0.with(|log| {
            self.0.attempts.attempt(|| append_to(log, entries))?;
            self.0.group.defer(flushed, sync_appended(), bytes);
            Ok(())
        })
    }

    fn sync_deferred(&self) {
        self.0.group.ask_for_deferred();
        self.0.sync_if_due();
    }

    fn save_vote(&self, vote: Vote, flushed: Flushed) -> io::Result<()> {
        self.0.write(Some(flushed), true, 0, |log| {
            log.save_vote(DiskVote(vote)).map(drop)
        })
    }

    fn save_committed(&self, committed: LogId) -> io::Result<()> {
        // It is flushed with the next write. No caller waits for it, and a separate write would wake the writer and delay
        // entries that callers do wait for.
        self.0.with(|log| {
            self.0
                .attempts
                .attempt(|| log.commit(DiskLogId(committed)).map(drop))
        })
    }

    fn truncate_after(&self, last: Option<LogId>, flushed: Flushed) -> io::Result<()> {
        self.0.write(Some(flushed), true, 0, |log| {
            log.truncate(last.next_index()).map(drop)
        })
    }

    fn purge(&self, upto: LogId) -> io::Result<()> {
        // Only a synced purge deletes chunks. No caller waits for it.
        self.0.write(None, sync_appended(), 0, |log| {
            log.purge(DiskLogId(upto)).map(drop)
        })
    }

    fn has_dropped_tail(&self) -> bool {
        self.0.has_dropped_tail
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::store::tests::id;
    use crate::types::LogCommand;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc::channel;
    use std::time::Instant;

    const ENTRY_BYTES: usize = 1 << 20;
    const ENTRIES: u64 = 70;
    const DEADLINE: Duration = Duration::from_secs(60);

    fn large(index: u64) -> RaftEntry {
        RaftEntry {
            log_id: id(1, index),
            payload: RaftPayload::Normal(LogCommand(vec![index as u8; ENTRY_BYTES].into())),
        }
    }

    /// The disk stalls at the first entry's sync: 64 MiB may queue up, and further writers block. When it recovers, all
    /// entries are in order and every callback runs once.
    #[test]
    fn a_stalled_disk_blocks_writers_and_loses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let backend = Arc::new(RaftLogBackend::open(dir.path(), OnCorruption::Refuse).unwrap());
        let (reported, notified_callers) = channel();
        let (go_on, is_in_standstill) = channel();
        let (synced, first_synced) = channel();
        // On the writer's own thread: nothing is written or synced while it waits here.
        let first = Flushed::new(move |result| {
            synced.send(result.is_ok()).unwrap();
            is_in_standstill.recv().unwrap();
        });
        backend.append(vec![large(0)], first).unwrap();
        assert!(first_synced.recv_timeout(DEADLINE).unwrap());

        let appended = Arc::new(AtomicU64::new(0));
        let writer = {
            let (backend, appended) = (Arc::clone(&backend), Arc::clone(&appended));
            std::thread::spawn(move || {
                for index in 1..ENTRIES {
                    let reported = reported.clone();
                    let flushed = Flushed::new(move |result| reported.send((index, result.is_ok())).unwrap());
                    backend.append(vec![large(index)], flushed).unwrap();
                    appended.fetch_add(1, Ordering::SeqCst);
                }
            })
        };
        let until = Instant::now() + DEADLINE;
        while !backend.0.group.is_full() {
            assert!(
                Instant::now() < until && !writer.is_finished(),
                "nothing held it up"
            );
            std::thread::yield_now();
        }
        // 64 entries and their frames are 64 MiB. The log is read while the next one waits.
        assert_eq!(backend.bounds().unwrap().last.next_index(), 64);
        assert!(appended.load(Ordering::SeqCst) < 64 && notified_callers.try_recv().is_err());

        go_on.send(()).unwrap();
        writer.join().unwrap();
        for index in 1..ENTRIES {
            assert_eq!(notified_callers.recv_timeout(DEADLINE).unwrap(), (index, true));
        }
        drop(backend);
        let again = RaftLogBackend::open(dir.path(), OnCorruption::Refuse).unwrap();
        let entries = again.read(0..ENTRIES, usize::MAX).unwrap();
        assert!(entries.into_iter().eq((0..ENTRIES).map(large)));
    }
}
