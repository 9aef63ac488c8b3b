//! The backend `rocksdb`: a database for each spill store, in a directory that ends with it. It has no write-ahead log and is
//! never opened again, since a restore reads snapshot storage.
//!
//! All spill stores of a process share `taskmanager.memory.managed.size`:
//!
//! | share | holds | divided |
//! |---|---|---|
//! | a half | the working sets of the spill stores' owners | evenly among the open spill stores |
//! | a quarter | write buffers, two a spill store | evenly among the open spill stores |
//! | a quarter | filters, indexes and blocks | by use, in one cache |

use super::{EntryVisitor, LookupVisitor, SpillFile, SpillSnapshot, SpillStore, SpillStoreFactory};
use super::{bundle, scratch};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use ::rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompactionStyle, DBCompressionType, DBRawIterator,
    DEFAULT_COLUMN_FAMILY_NAME, Env, LogLevel, MergeOperands, Options, ReadOptions, WriteBatch, WriteOptions,
};
use holdfast_common::config::{Configuration, options};
use holdfast_runtime::locked_directory::LockedDirectory;
use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, channel, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

/// Flink's files have 0 where no job uses RocksDB.
const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// Unless it is set, managed memory is at most one part in so many of the worker's limit.
const DEFAULT_PART_OF_LIMIT: u64 = 4;
/// RocksDB takes no smaller write buffer. A larger one is slower to search than the file that it would become.
const BUFFER_BYTES: (usize, usize) = (64 << 10, 64 << 20);
/// Compaction starts at so many files. A lookup asks the filter of each, which costs less than merging them earlier.
const FILES_BEFORE_COMPACTION: i32 = 12;
/// Each flush and compaction appends to RocksDB's `MANIFEST`, which by default is rewritten only at 1 GB. The list of a
/// terabyte's files still fits.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Keys that are read together. RocksDB divides more into such batches, and their values would leave the processor's cache.
const KEYS_AT_ONCE: usize = 32;
/// One read in so many fills the cache. That keeps filters and indexes there; values are cached by the spill store's owner, and
/// their blocks would only displace those.
const FILLS_CACHE_EVERY: u64 = 64;
/// Bytes of frozen content that are read ahead at a time.
const SCAN_BATCH_BYTES: usize = 1 << 20;
/// Bytes of each file that a scan reads with one system call.
const READAHEAD_BYTES: usize = 64 << 10;

/// What a process has configured.
#[derive(Clone, PartialEq)]
struct RocksBudget {
    root: PathBuf,
    working_bytes: usize,
    buffer_bytes: usize,
    cache_bytes: usize,
    threads: i32,
}

impl RocksBudget {
    fn read(settings: &Configuration) -> Result<Self, StateError> {
        let mut bytes = settings.get(&options::TM_MANAGED_MEMORY)?.0;
        let limit_bytes = crate::memory::limit_bytes(settings);
        if limit_bytes > 0 && !settings.is_set(options::TM_MANAGED_MEMORY.info.key) {
            bytes = bytes.min(limit_bytes / DEFAULT_PART_OF_LIMIT);
        }
        let bytes = bytes.max(MEMORY_BYTES_MIN);
        let half = usize::try_from(bytes / 2).unwrap_or(usize::MAX);
        let ratio = settings
            .get(&options::ROCKSDB_WRITE_BUFFER_RATIO)?
            .clamp(0.1, 0.9);
        let buffer_bytes = (half as f64 * ratio) as usize;
        Ok(Self {
            root: scratch::root(settings)?,
            working_bytes: half,
            buffer_bytes,
            cache_bytes: half - buffer_bytes,
            threads: settings
                .get(&options::ROCKSDB_THREADS)?
                .clamp(2, 256)
                .cast_signed(),
        })
    }
}

/// What the spill stores of a process share.
struct RocksResources {
    budget: RocksBudget,
    cache: Cache,
    open: AtomicUsize,
}

impl RocksResources {
    fn share_of(&self, bytes: usize) -> usize {
        bytes / self.open.load(Ordering::Relaxed).max(1)
    }

    /// The size of each of a spill store's two write buffers: one fills while the other is written.
    fn buffer_bytes(&self) -> usize {
        (self.share_of(self.budget.buffer_bytes) / 2).clamp(BUFFER_BYTES.0, BUFFER_BYTES.1)
    }

    fn failed(&self, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> StateError {
        let source: Box<dyn std::error::Error + Send + Sync> = error.into();
        StateError::RocksDb {
            directory: self.budget.root.as_path().into(),
            source: Arc::from(source),
        }
    }

    fn options(&self, buffer_bytes: usize) -> Result<Options, ::rocksdb::Error> {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_bloom_filter(10.0, false);
        // Filters and indexes grow with the state, so they count against the cache, in parts that are read one by one.
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
        blocks.set_pin_top_level_index_and_filter(true);
        let mut options = Options::default().get_options_from_string(
            "avoid_flush_during_shutdown=true;compaction_options_universal={min_merge_width=4;}",
        )?;
        options.set_block_based_table_factory(&blocks);
        options.create_if_missing(true);
        options.set_merge_operator("bundles", merge_with_oldest, merge_without_oldest);
        options.set_write_buffer_size(buffer_bytes);
        options.set_max_write_buffer_number(2);
        options.set_arena_block_size(BUFFER_BYTES.0 / 4);
        options.set_memtable_whole_key_filtering(true);
        options.set_memtable_prefix_bloom_ratio(0.02);
        // Each write buffer spans all keys: merging by level would rewrite a whole level for a few of them.
        options.set_compaction_style(DBCompactionStyle::Universal);
        options.set_level_zero_file_num_compaction_trigger(FILES_BEFORE_COMPACTION);
        options.set_level_zero_slowdown_writes_trigger(3 * FILES_BEFORE_COMPACTION);
        options.set_level_zero_stop_writes_trigger(5 * FILES_BEFORE_COMPACTION);
        options.set_compression_type(DBCompressionType::None);
        options.set_max_background_jobs(self.budget.threads);
        options.set_max_file_opening_threads(1);
        options.set_manifest_preallocation_size(0);
        options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
        options.set_log_level(LogLevel::Warn);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        // A merge of a whole table takes minutes, and must not hold up the small merges of other tables.
        let mut env = Env::new()?;
        env.set_bottom_priority_background_threads(1);
        options.set_env(&env);
        Ok(options)
    }
}

fn merge_with_oldest(key: &[u8], oldest: Option<&[u8]>, newer: &MergeOperands) -> Option<Vec<u8>> {
    Some(bundle::merge(key, oldest.into_iter().chain(newer), true))
}

fn merge_without_oldest(key: &[u8], _oldest: Option<&[u8]>, newer: &MergeOperands) -> Option<Vec<u8>> {
    Some(bundle::merge(key, newer.iter(), false))
}

/// Opens one RocksDB database for each state table.
pub(in crate::state) struct RocksStoreFactory(Arc<RocksResources>);

impl RocksStoreFactory {
    /// Joins the attempts that run with the same settings, which in a worker are all. The cache ends with the last one.
    pub(in crate::state) fn of(settings: &Configuration) -> Result<Self, StateError> {
        static IN_USE: Mutex<Vec<Weak<RocksResources>>> = Mutex::new(Vec::new());
        let budget = RocksBudget::read(settings)?;
        // A worker beside this one may have died, and this attempt replaces its tasks.
        scratch::sweep(&budget.root);
        let mut in_use = IN_USE.lock();
        in_use.retain(|shared| shared.strong_count() > 0);
        let known = in_use
            .iter()
            .filter_map(Weak::upgrade)
            .find(|shared| shared.budget == budget);
        Ok(Self(known.unwrap_or_else(|| {
            let shared = Arc::new(RocksResources {
                cache: Cache::new_hyper_clock_cache(budget.cache_bytes, 0),
                budget,
                open: AtomicUsize::new(0),
            });
            in_use.push(Arc::downgrade(&shared));
            shared
        })))
    }
}

impl SpillStoreFactory for RocksStoreFactory {
    fn open(&self) -> Result<Box<dyn SpillStore>, StateError> {
        let shared = self.0.clone();
        let directory = scratch::create(&shared.budget.root).map_err(|e| shared.failed(e))?;
        let mut writing = WriteOptions::default();
        writing.disable_wal(true);
        // Keys come sorted.
        writing.set_memtable_insert_hint_per_batch(true);
        shared.open.fetch_add(1, Ordering::Relaxed);
        Ok(Box::new(RocksStore {
            opening: None,
            database: None,
            directory: Arc::new(directory),
            shared,
            writing,
            buffer_bytes: 0,
            reads: 0,
        }))
    }

    fn free_disk_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.0.budget.root).ok()?;
        // Some file systems report no size at all.
        (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

/// Lives until its spill store and all that was frozen of it are gone. The database closes before its directory is removed.
struct RocksDatabase {
    db: DB,
    _directory: Arc<LockedDirectory>,
    shared: Arc<RocksResources>,
}

impl RocksDatabase {
    fn open(
        directory: Arc<LockedDirectory>,
        shared: Arc<RocksResources>,
        buffer_bytes: usize,
    ) -> Result<Self, StateError> {
        let options = shared.options(buffer_bytes).map_err(|e| shared.failed(e))?;
        let families = [(DEFAULT_COLUMN_FAMILY_NAME, options.clone())];
        let db = DB::open_cf_with_opts(&options, directory.path(), families).map_err(|e| shared.failed(e))?;
        Ok(Self {
            db,
            _directory: directory,
            shared,
        })
    }

    /// Visits the keys from `first` on. Returns whether there are no more.
    fn visit(
        &self,
        mut entries: DBRawIterator<'_>,
        first: &[u8],
        visit: EntryVisitor<'_>,
    ) -> Result<bool, StateError> {
        entries.seek(first);
        while let Some((key, value)) = entries.item() {
            if !visit(key, value)? {
                return Ok(false);
            }
            entries.next();
        }
        entries.status().map(|()| true).map_err(|e| self.shared.failed(e))
    }

    /// Takes a snapshot, signals that with an empty reply, and answers requests for its content until there are no more.
    fn serve_frozen(
        &self,
        requests: &Receiver<KeyRange>,
        to: &SyncSender<Result<ScannedEntries, StateError>>,
    ) {
        let snapshot = self.db.snapshot();
        let read = |KeyRange { first, end }| {
            let mut reading = ReadOptions::default();
            reading.fill_cache(false);
            reading.set_readahead_size(READAHEAD_BYTES);
            if let Some(end) = end {
                reading.set_iterate_upper_bound(end);
            }
            let mut stretch = ScannedEntries::default();
            // An iterator keeps write buffers and files that were merged, so none lives while snapshot storage is waited for.
            self.visit(snapshot.raw_iterator_opt(reading), &first, &mut |key, value| {
                if stretch.entries.out.len() >= SCAN_BATCH_BYTES {
                    stretch.next = Some(key.to_vec());
                    return Ok(false);
                }
                stretch.entries.bytes(key);
                stretch.entries.bytes(value);
                Ok(true)
            })?;
            Ok(stretch)
        };
        let mut stretches = std::iter::once(Ok(ScannedEntries::default())).chain(requests.iter().map(read));
        let _closed = stretches.try_for_each(|stretch| to.send(stretch).map_err(drop));
    }
}

/// The keys from `first` on and before `end`.
struct KeyRange {
    first: Vec<u8>,
    end: Option<Vec<u8>>,
}

/// Some keys of frozen content, each followed by its value.
#[derive(Default)]
struct ScannedEntries {
    entries: StateWriter,
    /// The key after them, if the range has more.
    next: Option<Vec<u8>>,
}

/// Opening a database syncs several files, which takes hundreds of milliseconds on a busy disk. A restart must not wait for
/// that, so a thread opens it when it is about to be needed.
struct RocksStore {
    opening: Option<JoinHandle<Result<RocksDatabase, StateError>>>,
    /// `None` until the first write.
    database: Option<Arc<RocksDatabase>>,
    directory: Arc<LockedDirectory>,
    shared: Arc<RocksResources>,
    writing: WriteOptions,
    /// The size that was last set in RocksDB.
    buffer_bytes: usize,
    reads: u64,
}

impl Drop for RocksStore {
    fn drop(&mut self) {
        self.shared.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RocksStore {
    /// Waits until the database is open.
    fn opened(&mut self) -> Result<Arc<RocksDatabase>, StateError> {
        self.prepare()?;
        if let Some(opening) = self.opening.take() {
            let opened = opening
                .join()
                .map_err(|_| self.shared.failed("opening the database panicked"))?;
            self.database = Some(Arc::new(opened?));
        }
        self.database
            .clone()
            .ok_or_else(|| self.shared.failed("the database is not open"))
    }

    /// A number that RocksDB reports; 0 before it is open.
    fn property(&self, name: &str) -> u64 {
        let value = |database: &Arc<RocksDatabase>| database.db.property_int_value(name).ok()?;
        self.database.as_ref().and_then(value).unwrap_or(0)
    }

    /// Follows the spill store's share, which changes as others open and close.
    fn resize(&mut self, db: &DB) -> Result<(), StateError> {
        let wanted = self.shared.buffer_bytes();
        if std::mem::replace(&mut self.buffer_bytes, wanted) == wanted {
            return Ok(());
        }
        let resized = db.set_options(&[("write_buffer_size", &wanted.to_string())]);
        resized.map_err(|e| self.shared.failed(e))
    }

    /// Writes what `add` adds to a batch for each change.
    fn write_each<T>(&mut self, changes: &[T], add: impl Fn(&mut WriteBatch, &T)) -> Result<(), StateError> {
        if changes.is_empty() {
            return Ok(());
        }
        let database = self.opened()?;
        let RocksDatabase { db, shared, .. } = &*database;
        self.resize(db)?;
        let mut batch = WriteBatch::default();
        for (at, change) in changes.iter().enumerate() {
            add(&mut batch, change);
            // A batch goes into one write buffer, however large it is.
            if at + 1 == changes.len() || batch.size_in_bytes() >= self.buffer_bytes / 4 {
                db.write_opt(std::mem::take(&mut batch), &self.writing)
                    .map_err(|e| shared.failed(e))?;
            }
        }
        Ok(())
    }
}

impl SpillStore for RocksStore {
    fn prepare(&mut self) -> Result<(), StateError> {
        if self.database.is_some() || self.opening.is_some() {
            return Ok(());
        }
        self.buffer_bytes = self.shared.buffer_bytes();
        let (directory, shared, buffer_bytes) =
            (self.directory.clone(), self.shared.clone(), self.buffer_bytes);
        let thread = std::thread::Builder::new().name("rocksdb-open".to_owned());
        let opening = thread.spawn(move || RocksDatabase::open(directory, shared, buffer_bytes));
        self.opening = Some(opening.map_err(|e| self.shared.failed(e))?);
        Ok(())
    }

    fn is_behind(&self) -> bool {
        let is_opening = self
            .opening
            .as_ref()
            .is_some_and(|opening| !opening.is_finished());
        let is_flushing = self.property("rocksdb.num-immutable-mem-table") > 0;
        let is_half_full = self.property("rocksdb.cur-size-active-mem-table") > self.buffer_bytes as u64 / 2;
        // After an error nothing is flushed any more, and only a write reports it.
        let has_failed = self.property("rocksdb.background-errors") > 0;
        is_opening || (is_flushing && is_half_full && !has_failed)
    }

    fn file_bytes(&self) -> u64 {
        self.property("rocksdb.total-sst-files-size")
    }

    fn memory_bytes_max(&self) -> usize {
        self.shared.share_of(self.shared.budget.working_bytes)
    }

    fn get(&mut self, keys: &[&[u8]], found: LookupVisitor<'_>) -> Result<(), StateError> {
        let Some(RocksDatabase { db, shared, .. }) = self.database.as_deref() else {
            return Ok(());
        };
        let family = db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME);
        let family = family.ok_or_else(|| shared.failed("the database has no column family"))?;
        let mut reading = ReadOptions::default();
        for (first, some) in (0..).step_by(KEYS_AT_ONCE).zip(keys.chunks(KEYS_AT_ONCE)) {
            self.reads += 1;
            reading.fill_cache(self.reads.is_multiple_of(FILLS_CACHE_EVERY));
            let values = db.batched_multi_get_cf_opt(family, some, true, &reading);
            for (at, value) in (first..).zip(values) {
                if let Some(value) = value.map_err(|e| shared.failed(e))? {
                    found(at, &value)?;
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), StateError> {
        self.write_each(changes, |batch, (key, value)| match value {
            Some(value) => batch.put(key, value),
            None => batch.delete(key),
        })
    }

    fn merge(&mut self, bundles: &[(&[u8], &[u8])]) -> Result<(), StateError> {
        self.write_each(bundles, |batch, (key, bundle)| batch.merge(key, bundle))
    }

    fn scan(&mut self, first: &[u8], visit: EntryVisitor<'_>) -> Result<(), StateError> {
        match &self.database {
            Some(database) => database.visit(database.db.raw_iterator(), first, visit).map(drop),
            None => Ok(()),
        }
    }

    /// RocksDB's snapshot borrows its database, so a thread holds both.
    fn freeze(&mut self) -> Result<SpillSnapshot, StateError> {
        let (database, shared) = (self.opened()?, self.shared.clone());
        let (sender, stretches) = sync_channel(0);
        let (ask, requests) = channel();
        let thread = std::thread::Builder::new().name("rocksdb-frozen".to_owned());
        thread
            .spawn(move || database.serve_frozen(&requests, &sender))
            .map_err(|e| shared.failed(e))?;
        let next = move || {
            stretches
                .recv()
                .map_err(|_| shared.failed("the database's reader thread has stopped"))?
        };
        next()?;
        Ok(Box::new(move |first, end, visit| {
            let mut unread = Some(first.to_vec());
            while let Some(first) = unread {
                // If the thread has ended, the missing reply shows it.
                let _ = ask.send(KeyRange {
                    first,
                    end: end.map(<[u8]>::to_vec),
                });
                let stretch = next()?;
                let mut from = StateReader::new(&stretch.entries.out);
                while from.remaining() > 0 {
                    if !visit(from.bytes()?, from.bytes()?)? {
                        return Ok(());
                    }
                }
                unread = stretch.next;
            }
            Ok(())
        }))
    }

    fn spill_file(&self) -> Result<Arc<dyn SpillFile>, StateError> {
        let Self {
            directory, shared, ..
        } = self;
        let path = directory.path().join("spilled");
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&path);
        let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file));
        Ok(Arc::new(UnlinkedFile {
            file: file.map_err(|e| shared.failed(e))?,
            len: AtomicU64::new(0),
            shared: shared.clone(),
        }))
    }
}

/// In the database these bytes would pass through a write buffer and compactions. Here they seldom leave the page cache.
struct UnlinkedFile {
    file: File,
    len: AtomicU64,
    shared: Arc<RocksResources>,
}

impl std::fmt::Debug for UnlinkedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
    }
}

impl SpillFile for UnlinkedFile {
    fn append(&self, bytes: &[u8]) -> Result<u64, StateError> {
        let offset = self.len.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        let written = self.file.write_all_at(bytes, offset);
        written.map(|()| offset).map_err(|e| self.shared.failed(e))
    }

    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, StateError> {
        let mut bytes = vec![0; len];
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map(|()| bytes).map_err(|e| self.shared.failed(e))
    }
}

#[cfg(test)]
mod tests;
