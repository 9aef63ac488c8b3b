//! The record of the local files that a job's latest commit has renamed. A commit is repeated until the Raft log has it, and a
//! loader may take a file meanwhile. The record distinguishes that file from one that is lost, or on a disk that is not shared.
//!
//! The file has the checkpoint's number in its first line, and then a name in each line. A missing line only makes the repeated
//! commit fail, so the file is not synced, and its errors are ignored.

use super::names;
use holdfast_dataflow::connector::CommitScope;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// One commit's access to the record.
pub(super) struct RenameWitness<'a> {
    directory: &'a Path,
    scope: &'a CommitScope,
    /// Opened for the first name.
    file: Option<File>,
    /// Read for the first missing file.
    renamed: Option<BTreeSet<String>>,
}

impl<'a> RenameWitness<'a> {
    pub(super) fn new(directory: &'a Path, scope: &'a CommitScope) -> Self {
        Self {
            directory,
            scope,
            file: None,
            renamed: None,
        }
    }

    /// Records that a file has got this visible name.
    pub(super) fn record(&mut self, name: &str) {
        if self.file.is_none() {
            self.file = self.open().ok();
        }
        if let Some(file) = &mut self.file {
            let _ = file.write_all(format!("{name}\n").as_bytes());
        }
    }

    /// Empties the record if it is of an earlier checkpoint. Other slices and sinks of the same checkpoint share it.
    fn open(&self) -> std::io::Result<File> {
        let path = self.directory.join(names::rename_witness(self.scope.job));
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        let header = format!("{:020}\n", self.scope.checkpoint.unwrap_or_default().0).into_bytes();
        let mut found = vec![0; header.len()];
        if file.read_exact_at(&mut found, 0).is_err() || found < header {
            file.set_len(0)?;
            file.write_all(&header)?;
        }
        Ok(file)
    }

    /// Whether this job, or one whose checkpoint it continues, has made a file of this name visible.
    pub(super) fn has(&mut self, name: &str) -> bool {
        let renamed = self.renamed.get_or_insert_with(|| {
            let mut renamed = BTreeSet::new();
            for job in self.scope.ancestors.iter().chain([&self.scope.job]) {
                let text = std::fs::read_to_string(self.directory.join(names::rename_witness(*job)));
                renamed.extend(text.unwrap_or_default().lines().map(str::to_owned));
            }
            renamed
        });
        renamed.contains(name)
    }

    /// Deletes the record at the job's end.
    pub(super) fn remove(self) {
        let _ = std::fs::remove_file(self.directory.join(names::rename_witness(self.scope.job)));
    }
}
