//! A node's disk: a sparse image with ext4 on a loop device, whose power can be taken away.

use super::{command, sys};
use anyhow::{Context, Result, bail};
use holdfast_drill::seed::Stream;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// Shorter than any record of a log.
const TORN_HEAD: u64 = 12;
const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: u64 = 4096;
const KIB: u64 = 1024;

/// In what `stat` counts the space that a file takes, in bytes.
const STAT_BLOCK: u64 = 512;

/// Longest that an unmount is tried for: a holder that was just killed takes a moment to go.
const UNMOUNT: Duration = Duration::from_secs(5);

/// An image and where it is mounted.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    mount: PathBuf,
    mounted: bool,
}

impl Disk {
    /// Makes an image of so many MiB and mounts it.
    ///
    /// # Errors
    /// If a tool fails.
    pub fn create(image: &Path, mount: &Path, mib: u64) -> Result<Self> {
        let file = File::create(image).with_context(|| image.display().to_string())?;
        file.set_len(mib * 1024 * 1024)?;
        std::fs::create_dir_all(mount)?;
        let path = image.display().to_string();
        let options = "lazy_itable_init=1,lazy_journal_init=1";
        command::run(
            "mkfs.ext4",
            &["-q", "-F", "-m", "0", "-J", "size=8", "-E", options, &path],
        )?;
        let mut disk = Self {
            image: image.to_owned(),
            mount: mount.to_owned(),
            mounted: false,
        };
        disk.mount()?;
        Ok(disk)
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Mounts it; the journal is replayed.
    ///
    /// # Errors
    /// If the image cannot be mounted.
    pub fn mount(&mut self) -> Result<()> {
        if !self.mounted {
            let (image, at) = (self.image.display().to_string(), self.mount.display().to_string());
            command::run("mount", &["-o", "loop,noatime,errors=remount-ro", &image, &at])?;
            self.mounted = true;
        }
        Ok(())
    }

    /// Unmounts it, waiting a while for holders that are going away.
    ///
    /// # Errors
    /// If it is still held after that.
    pub fn unmount(&mut self) -> Result<()> {
        let end = Instant::now() + UNMOUNT;
        while self.mounted {
            match nix::mount::umount(&self.mount) {
                Ok(()) | Err(nix::errno::Errno::EINVAL | nix::errno::Errno::ENOENT) => self.mounted = false,
                Err(error) if Instant::now() > end => {
                    return Err(error).with_context(|| format!("umount {}", self.mount.display()));
                }
                Err(_) => std::thread::sleep(Duration::from_millis(5)),
            }
        }
        Ok(())
    }

    /// Takes the power away: what was not synced is gone, every access fails until [`Self::power_on`].
    ///
    /// # Errors
    /// If the file system cannot be shut down.
    pub fn power_off(&self) -> Result<()> {
        sys::shut_down_ext4(&self.mount)
    }

    /// Leaves the last whole page of a file as a failed writeback does: it is clean in the page cache, and the device does not
    /// have all of it. False if the file has no whole page.
    ///
    /// # Errors
    /// If the page's place on the device is not found.
    pub fn unwrite_page(&self, path: &Path) -> Result<bool> {
        File::open(path)?.sync_all()?;
        // Reading puts the file into the page cache.
        let Some(page) = (std::fs::read(path)?.len() as u64 / PAGE_BYTES).checked_sub(1) else {
            return Ok(false);
        };
        let extents = command::run("filefrag", &["-e", "-b1024", &path.to_string_lossy()])?;
        let physical = physical_kib(&extents, page * PAGE_BYTES / KIB);
        let physical = physical.with_context(|| format!("no extent has page {page}: {extents}"))?;
        let image = File::options().write(true).open(&self.image)?;
        image.write_all_at(&[0; KIB as usize], physical * KIB)?;
        Ok(true)
    }

    /// Gives the power back. Processes that held files here must have been killed.
    ///
    /// # Errors
    /// If it cannot be mounted again.
    pub fn power_on(&mut self) -> Result<()> {
        self.unmount()?;
        let stray = self.clear_bare()?;
        self.mount()?;
        if let Some(stray) = stray {
            bail!(
                "{} was written where no disk was: it is lost, and that is the harness's doing",
                stray.display()
            );
        }
        // A process that still holds the old mount keeps the file system that is shut down: that would be the harness's fault,
        // and must not be taken for the product's.
        let probe = self.mount.join(".powered");
        let written = File::create(&probe).and_then(|file| file.sync_all());
        written.with_context(|| format!("{} is dead after its power came back", self.mount.display()))?;
        Ok(std::fs::remove_file(&probe)?)
    }

    /// Removes what was written below the mount point while nothing was mounted there; answers a file, if there was any.
    fn clear_bare(&self) -> Result<Option<PathBuf>> {
        let parent = self
            .mount
            .parent()
            .context("a disk is mounted below a directory")?;
        if std::fs::metadata(&self.mount)?.dev() != std::fs::metadata(parent)?.dev() {
            // Something is mounted still.
            return Ok(None);
        }
        let (mut stray, mut folders) = (None, vec![self.mount.clone()]);
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder)? {
                let entry = entry?;
                match entry.file_type()?.is_dir() {
                    true => folders.push(entry.path()),
                    false => stray = Some(entry.path()),
                }
            }
        }
        for entry in std::fs::read_dir(&self.mount)? {
            let path = entry?.path();
            match path.is_dir() {
                true => std::fs::remove_dir_all(&path)?,
                false => std::fs::remove_file(&path)?,
            }
        }
        Ok(stray)
    }

    /// Fills it up with one file, leaving about `leave` bytes, or less if others write at the same time. Answers what it took.
    ///
    /// # Errors
    /// If the file cannot be made.
    pub fn fill(&self, leave: u64) -> Result<u64> {
        let free = nix::sys::statvfs::statvfs(&self.mount).context("statvfs")?;
        let bytes = (free.blocks_available() * free.fragment_size()).saturating_sub(leave);
        let path = self.ballast();
        let file = File::create(&path).with_context(|| path.display().to_string())?;
        match nix::fcntl::posix_fallocate(&file, 0, i64::try_from(bytes.max(1))?) {
            // Another process took the rest meanwhile: it is full all the same.
            Ok(()) | Err(nix::errno::Errno::ENOSPC) => Ok(file.metadata()?.blocks() * STAT_BLOCK),
            Err(error) => {
                self.empty()?;
                Err(error).context("fallocate")
            }
        }
    }

    /// Removes what [`Self::fill`] wrote.
    ///
    /// # Errors
    /// If it is there and cannot be removed.
    pub fn empty(&self) -> Result<()> {
        match std::fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error).context("ballast"),
            _ => Ok(()),
        }
    }

    fn ballast(&self) -> PathBuf {
        self.mount.join(".ballast")
    }

    /// Freezes it until the answer is dropped, or for `longest` at most: processes that wait for a frozen disk cannot
    /// be killed, so the thaw is armed before the freeze.
    ///
    /// # Errors
    /// If it cannot be frozen.
    pub fn stall(&self, longest: Duration) -> Result<Stall> {
        let dir = File::open(&self.mount).with_context(|| self.mount.display().to_string())?;
        let watched = dir.try_clone()?;
        let (release, released): (Sender<()>, Receiver<()>) = channel();
        let watchdog = std::thread::Builder::new().name("thaw".into()).spawn(move || {
            // Whether the stall is over or the time: thaw.
            let _ = released.recv_timeout(longest);
            sys::thaw(&watched)
        })?;
        if let Err(error) = sys::freeze(&dir) {
            drop(release);
            let _ = watchdog.join();
            return Err(error);
        }
        Ok(Stall {
            dir,
            release: Some(release),
            watchdog: Some(watchdog),
        })
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(error) = self.unmount() {
            eprintln!("jepsen: {error:#}");
            let _ = nix::mount::umount2(&self.mount, nix::mount::MntFlags::MNT_DETACH);
        }
    }
}

/// A frozen disk; thawed when dropped.
#[derive(Debug)]
pub struct Stall {
    dir: File,
    release: Option<Sender<()>>,
    watchdog: Option<std::thread::JoinHandle<Result<()>>>,
}

impl Drop for Stall {
    fn drop(&mut self) {
        drop(self.release.take());
        let thawed = self.watchdog.take().map(std::thread::JoinHandle::join);
        if !matches!(thawed, Some(Ok(Ok(())))) {
            // It had much to write out, and was frozen only after the time for which it was to stand still.
            let _ = sys::thaw(&self.dir);
        }
    }
}

/// A bit that was flipped: enough to flip it back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flipped {
    /// The file.
    pub file: PathBuf,
    /// The byte.
    pub offset: u64,
    /// The bit.
    pub bit: u8,
}

/// All files below a directory with their sizes, in the order of their names.
///
/// # Errors
/// If it cannot be read.
pub fn files_below(dir: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    collect(dir, &mut files)?;
    files.sort();
    Ok(files)
}

/// Flips a bit of one of the files below `dir` that hold at least one byte, chosen by `random`.
///
/// # Errors
/// If there is no such file.
pub fn flip_a_bit(dir: &Path, random: &mut Stream) -> Result<Flipped> {
    let mut files = files_below(dir)?;
    files.retain(|(path, size)| *size > 0 && !path.ends_with(".ballast"));
    let Some((file, size)) = random.pick(&files).cloned() else {
        bail!("{} holds no file", dir.display());
    };
    flip_in(file, size, random)
}

/// Flips a bit of a file of so many bytes, chosen by `random`.
///
/// # Errors
/// As [`flip`].
pub fn flip_in(file: PathBuf, size: u64, random: &mut Stream) -> Result<Flipped> {
    let flipped = Flipped {
        file,
        offset: random.below(size),
        bit: random.below(8) as u8,
    };
    flip(&flipped)?;
    Ok(flipped)
}

/// Flips a bit; twice is not at all.
///
/// # Errors
/// If the file is not there any more or is shorter.
pub fn flip(at: &Flipped) -> Result<()> {
    let mut file = File::options()
        .read(true)
        .write(true)
        .open(&at.file)
        .with_context(|| at.file.display().to_string())?;
    let mut byte = [0u8];
    file.seek(SeekFrom::Start(at.offset))?;
    file.read_exact(&mut byte)?;
    byte[0] ^= 1 << at.bit;
    file.seek(SeekFrom::Start(at.offset))?;
    file.write_all(&byte)?;
    Ok(file.sync_all()?)
}

/// The last file of the Raft log below `dir` that has bytes.
///
/// # Errors
/// If there is no log file (`.wal`).
pub fn newest_log(dir: &Path) -> Result<PathBuf> {
    let is_log = |(path, size): &(PathBuf, u64)| *size > 0 && path.extension().is_some_and(|e| e == "wal");
    let newest = files_below(dir)?.into_iter().rfind(is_log);
    Ok(newest
        .with_context(|| format!("{} holds no log file", dir.display()))?
        .0)
}

/// Adds to the log what a torn write leaves: the beginning of a record, zeroes where the file had grown already, the one and
/// then the other, or a later sector without the earlier ones. What was synced is before it and stays whole.
///
/// A log that is still as the last tear has left it stays so: its process was not started, and has had no write to tear.
///
/// # Errors
/// As [`newest_log`].
pub fn tear_log(dir: &Path, bytes: u64, random: &mut Stream) -> Result<PathBuf> {
    let path = newest_log(dir)?;
    let last_tear = dir.join("last-torn-log");
    if std::fs::read(&last_tear).ok() == Some(std::fs::read(&path)?) {
        return Ok(path);
    }
    // The beginning of the file is the beginning of a record: what arrived of one that was on its way looks like it.
    let mut head = Vec::new();
    File::open(&path)?
        .take(1 + random.below(TORN_HEAD))
        .read_to_end(&mut head)?;
    let zeroes = vec![0; usize::try_from(bytes)?];
    let tail = match random.below(4) {
        0 => head,
        1 => zeroes,
        2 => [head, zeroes].concat(),
        _ => [vec![0; 2 * SECTOR_BYTES], vec![b'x'; zeroes.len()]].concat(),
    };
    let mut file = File::options().append(true).open(&path)?;
    file.write_all(&tail)?;
    file.sync_all()?;
    std::fs::copy(&path, &last_tear)?;
    File::open(&last_tear)?.sync_all()?;
    File::open(dir)?.sync_all()?;
    Ok(path)
}

/// Where a file's KiB of this number is on its device, by the output of `filefrag -e -b1024`.
fn physical_kib(extents: &str, logical: u64) -> Option<u64> {
    extents.lines().find_map(|line| {
        let numbers = line.split([':', '.', ' ']).filter(|word| !word.is_empty());
        let numbers: Vec<u64> = numbers.map_while(|word| word.parse().ok()).collect();
        let [_, first, last, physical, ..] = numbers[..] else {
            return None;
        };
        (first..=last)
            .contains(&logical)
            .then(|| physical + logical - first)
    })
}

fn collect(dir: &Path, files: &mut Vec<(PathBuf, u64)>) -> Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() && entry.file_name() != "lost+found" {
            collect(&entry.path(), files)?;
        } else if kind.is_file() {
            files.push((entry.path(), entry.metadata()?.len()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_bit_flipped_twice_is_as_before() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, b"holdfast").unwrap();
        let flipped = flip_a_bit(dir.path(), &mut Stream::new(3, "test")).unwrap();
        assert_ne!(std::fs::read(&path).unwrap(), b"holdfast");
        flip(&flipped).unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"holdfast");
    }

    #[test]
    fn a_tear_leaves_what_was_synced_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r-0.wal");
        for seed in 0..16 {
            std::fs::write(&path, vec![7u8; 5000]).unwrap();
            tear_log(dir.path(), 100, &mut Stream::new(seed, "test")).unwrap();
            let bytes = std::fs::read(&path).unwrap();
            assert!(bytes.len() > 5000 && bytes.len() <= 5100 + 2 * SECTOR_BYTES);
            assert!(bytes[..5000].iter().all(|b| *b == 7));
            tear_log(dir.path(), 100, &mut Stream::new(seed, "again")).unwrap();
            assert!(
                std::fs::read(&path).unwrap() == bytes,
                "a second tear needs a start in between"
            );
        }
    }

    #[test]
    fn a_place_in_a_file_is_found_in_its_extents() {
        let extents = "File size of r-0.wal is 20000 (20 blocks of 1024 bytes)
 ext:     logical_offset:        physical_offset: length:   expected: flags:
   0:        0..       7:       8705..      8712:      8:
   1:        8..      19:       9000..      9011:     12:       8713: last,eof
r-0.wal: 2 extents found";
        let found = [7, 12, 20].map(|logical| physical_kib(extents, logical));
        assert_eq!(found, [Some(8712), Some(9004), None]);
    }
}
