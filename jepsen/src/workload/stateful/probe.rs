//! Looks for a workload's state in the files that RocksDB writes on the workers' disks. They are not compressed. Wide
//! rows of joins and Top-Ns are in the row log's file beside the database, which has only references to them.

use crate::history::Event;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How the name of a worker's RocksDB directory begins.
const DATABASE_PREFIX: &str = "holdfast-rocksdb-";
const PERIOD: Duration = Duration::from_millis(500);

pub(super) struct Probe {
    marker: String,
    next_look: Instant,
    /// Table files that were searched, with their sizes then.
    searched: BTreeSet<(PathBuf, u64)>,
    has_databases: bool,
    has_marker: bool,
}

/// Directories come and go with their tasks, so one that cannot be read is empty.
fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn is_database(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().starts_with(DATABASE_PREFIX)
}

/// The files without a name that a process has open in a database's directory.
fn unlinked_files(database: &Path) -> impl Iterator<Item = PathBuf> {
    let name = database.file_name();
    let is_there = move |target: PathBuf| {
        target.parent().and_then(Path::file_name) == name && target.to_string_lossy().ends_with(" (deleted)")
    };
    let descriptors = entries("/proc").flat_map(|process| entries(process.join("fd")));
    descriptors.filter(move |descriptor| descriptor.read_link().is_ok_and(is_there))
}

impl Probe {
    pub(super) fn new(marker: String) -> Self {
        Self {
            marker,
            next_look: Instant::now(),
            searched: BTreeSet::new(),
            has_databases: false,
            has_marker: false,
        }
    }

    /// Searches the new table files, if it is time for that and the marker was not found yet.
    pub(super) fn look(&mut self, worker_dirs: &[PathBuf]) {
        if self.has_marker || Instant::now() < self.next_look {
            return;
        }
        for database in worker_dirs
            .iter()
            .flat_map(entries)
            .filter(|dir| is_database(dir))
        {
            self.has_databases = true;
            let is_table = |file: &PathBuf| file.extension().is_some_and(|e| e == "sst");
            let mut files: Vec<PathBuf> = entries(&database).filter(is_table).collect();
            // Logged rows count only if their references have reached a table file.
            if !files.is_empty() {
                files.extend(unlinked_files(&database));
            }
            for file in files {
                let size = file.metadata().map_or(0, |metadata| metadata.len());
                if !self.has_marker && self.searched.insert((file.clone(), size)) {
                    let bytes = std::fs::read(file).unwrap_or_default();
                    self.has_marker = String::from_utf8_lossy(&bytes).contains(&self.marker);
                }
            }
        }
        self.next_look = Instant::now() + PERIOD;
    }

    /// Adds what it has seen to the note of [`crate::check::backend`].
    pub(super) fn describe(&self, note: Event) -> Event {
        note.with("databases", self.has_databases)
            .with("found", self.has_marker)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_its_own_rows_in_a_table_file_count() {
        let worker = tempfile::tempdir().unwrap();
        let look = || {
            let mut probe = Probe::new("join~".to_owned());
            probe.look(&[worker.path().to_owned()]);
            (probe.has_databases, probe.has_marker)
        };
        assert_eq!(look(), (false, false));
        let database = worker.path().join("holdfast-rocksdb-7-0");
        std::fs::create_dir(&database).unwrap();
        std::fs::write(database.join("LOG"), "join~").unwrap();
        std::fs::write(database.join("000008.sst"), b"\xffsess~1").unwrap();
        assert_eq!(look(), (true, false));
        std::fs::write(database.join("000009.sst"), b"\xffjoin~1").unwrap();
        assert_eq!(look(), (true, true));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn logged_rows_count_beside_a_table_file() {
        let worker = tempfile::tempdir().unwrap();
        let finds = || {
            let mut probe = Probe::new("join~".to_owned());
            probe.look(&[worker.path().to_owned()]);
            probe.has_marker
        };
        let database = worker.path().join("holdfast-rocksdb-8-0");
        std::fs::create_dir(&database).unwrap();
        let pages = database.join("spilled");
        std::fs::write(&pages, "join~").unwrap();
        let _open = std::fs::File::open(&pages).unwrap();
        std::fs::remove_file(&pages).unwrap();
        assert!(!finds());
        std::fs::write(database.join("000008.sst"), "references").unwrap();
        assert!(finds());
    }
}
