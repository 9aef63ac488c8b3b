//! A source's file by its path, on a local file system or in a store. Only this and the listing tell the two apart.

use super::objects::{ObjectFiles, Prefetch, has_same_tag};
use holdfast_formats::InputFile;
use holdfast_storage::ObjectLocation;
use std::fs::{File, Metadata};
use std::io::ErrorKind;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a file system says of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileStat {
    pub size: u64,
    pub mtime_ns: i64,
    /// Hash of its inode and of when that was made: the same after a rename, and another for a new file that got the inode of
    /// a deleted one. Some network file systems give a new one at each mount. In a store, a hash of the object's version.
    pub object: u64,
}

pub(super) fn stat_of(metadata: &Metadata) -> FileStat {
    let made = metadata.created().ok();
    let made = made.and_then(|made| made.duration_since(std::time::UNIX_EPOCH).ok());
    let object = [u128::from(metadata.ino()), made.map_or(0, |made| made.as_nanos())];
    FileStat {
        size: metadata.size(),
        mtime_ns: metadata
            .mtime()
            .saturating_mul(1_000_000_000)
            .saturating_add(metadata.mtime_nsec()),
        object: xxhash_rust::xxh3::xxh3_64(&object.map(u128::to_le_bytes).concat()),
    }
}

/// A local path, or a URL with the store that has it. It dereferences to its text.
#[derive(Clone)]
pub(super) struct SourcePath {
    path: PathBuf,
    objects: Option<Arc<ObjectFiles>>,
}

impl Deref for SourcePath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl SourcePath {
    pub(super) fn local(path: PathBuf) -> Self {
        Self { path, objects: None }
    }

    /// The root of one reader's table.
    pub(super) fn remote(url: PathBuf, location: ObjectLocation, is_monitored: bool) -> Self {
        Self {
            objects: Some(Arc::new(ObjectFiles::new(url.clone(), location, is_monitored))),
            path: url,
        }
    }

    pub(super) fn join(&self, name: &str) -> Self {
        Self {
            path: self.path.join(name),
            objects: self.objects.clone(),
        }
    }

    pub(super) fn with_file_name(&self, name: &str) -> Self {
        Self {
            path: self.path.with_file_name(name),
            objects: self.objects.clone(),
        }
    }

    pub(super) fn objects(&self) -> Option<&ObjectFiles> {
        self.objects.as_deref()
    }

    pub(super) fn is_remote(&self) -> bool {
        self.objects.is_some()
    }

    /// Whether files here keep their names, and each change makes a new version. Those on HDFS are renamed.
    pub(super) fn is_immutable(&self) -> bool {
        self.objects().is_some_and(ObjectFiles::are_immutable)
    }

    /// Whether a monitored file may be incomplete when it appears.
    pub(super) fn may_grow(&self) -> bool {
        !self.is_immutable() || self.objects().is_some_and(ObjectFiles::may_grow)
    }

    /// Whether files here are renamed, and have nothing like an inode that a write leaves alone: on HDFS.
    pub(super) fn is_renamed_without_identity(&self) -> bool {
        self.is_remote() && !self.is_immutable()
    }

    /// Whether the last scan has found a writer at a monitored file on HDFS, which cannot be read until it is closed.
    pub(super) fn is_being_written(&self) -> bool {
        self.objects()
            .is_some_and(|objects| objects.is_being_written(&self.path))
    }

    /// Whether an immutable object has the entity tag that it had at `mtime_ns`, as when the same content is uploaded again.
    pub(super) fn has_same_tag(&self, stat: FileStat, mtime_ns: i64) -> bool {
        self.is_immutable() && has_same_tag(stat.mtime_ns, mtime_ns)
    }

    /// What a copy or a compressed copy of a file has in common with it: the size of an immutable object, and otherwise the
    /// modification time.
    pub(super) fn content_mark(&self, size: u64, mtime_ns: i64) -> i64 {
        match self.is_immutable() {
            true => size.cast_signed(),
            false => mtime_ns,
        }
    }

    /// Opens the file that is there now.
    pub(super) fn open(&self) -> std::io::Result<(InputFile, FileStat)> {
        if let Some(objects) = &self.objects {
            return objects.open(&self.path);
        }
        let file = File::open(&self.path)?;
        let stat = stat_of(&file.metadata()?);
        Ok((file.into(), stat))
    }

    /// Whether nothing is at the path any more. A store is not asked again.
    pub(super) fn is_gone(&self) -> bool {
        match &self.objects {
            Some(objects) => !objects.is_listed(&self.path),
            None => std::fs::metadata(&self.path).is_err_and(|error| error.kind() == ErrorKind::NotFound),
        }
    }

    /// Whether a file that is gone was removed, which updates the time of its directory. The mount point of a file system that
    /// is not mounted is older than the file.
    pub(super) fn was_removed(&self, file_mtime_ns: i64) -> bool {
        if self.is_remote() {
            return true;
        }
        let mut directories = self.path.ancestors().skip(1);
        let nearest = directories.find_map(|directory| std::fs::metadata(directory).ok());
        nearest.is_some_and(|directory| stat_of(&directory).mtime_ns >= file_mtime_ns)
    }

    /// Has a store fetch the files that are opened next, in this order.
    pub(super) fn prefetch<'a>(&self, files: impl Iterator<Item = (&'a Self, Prefetch)>) {
        if let Some(objects) = &self.objects {
            objects.prefetch(files.map(|(file, parts)| (file.path.as_path(), parts)));
        }
    }
}
