//! [`TableFiles`] in a local directory.

use super::ledger::Piece;
use super::staging::{Append, TableFiles};
use crate::io_error;
use crate::sink::local::{rename_noreplace, sync_directory, sync_error};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_formats::InputFile;
use holdfast_runtime::hung_calls;
use std::fs::File;
use std::io::{BufWriter, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The table's directory.
pub(super) struct LocalFiles(pub(super) PathBuf);

impl LocalFiles {
    /// Syncs all directories from a file's up to the table's: the process that has made them may have died before its sync.
    fn sync_names(&self, path: &Path) -> Result<(), ConnectorError> {
        let mut within = path
            .ancestors()
            .skip(1)
            .take_while(|above| above.starts_with(&self.0));
        within.try_for_each(|directory| sync_directory(File::sync_all, directory))
    }

    /// Returns `false` if the target exists.
    fn move_to(&self, from: &Path, to: &Path) -> Result<bool, ConnectorError> {
        let directory = to.parent().unwrap_or(&self.0);
        std::fs::create_dir_all(directory).map_err(|e| io_error("create the directory", directory, e))?;
        match rename_noreplace(from, to) {
            Ok(()) => self.sync_names(to).map(|()| true),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(e) => Err(io_error("rename", from, e)),
        }
    }
}

fn write_durably(
    path: &Path,
    fill: &dyn Fn(Append<'_>) -> Result<(), ConnectorError>,
) -> Result<(), ConnectorError> {
    let file = File::create_new(path).map_err(|e| io_error("create", path, e))?;
    let mut writer = BufWriter::new(&file);
    fill(&mut |bytes| {
        hung_calls::progress();
        writer.write_all(bytes).map_err(|e| io_error("write", path, e))
    })?;
    writer.flush().map_err(|e| io_error("write", path, e))?;
    file.sync_all().map_err(|e| sync_error(path, e))
}

impl TableFiles for LocalFiles {
    fn url(&self) -> String {
        self.0.display().to_string()
    }

    fn list(&self, folder: &str) -> Result<Vec<String>, ConnectorError> {
        let directory = self.0.join(folder);
        let failed = |e: std::io::Error| io_error("list", &directory, e);
        let entries = match std::fs::read_dir(&directory) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(Vec::new());
            }
            other => other.map_err(failed)?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(entry.map_err(failed)?.file_name().into_string());
        }
        Ok(names)
    }

    fn has(&self, name: &str) -> Result<bool, ConnectorError> {
        let path = self.0.join(name);
        let exists = path.try_exists().map_err(|e| io_error("read", &path, e))?;
        if exists {
            self.sync_names(&path)?;
        }
        Ok(exists)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, ConnectorError> {
        let path = self.0.join(name);
        std::fs::read(&path).map_err(|e| io_error("read", &path, e))
    }

    fn open(&self, pieces: &[Piece]) -> Result<Vec<InputFile>, ConnectorError> {
        let open = |piece: &Piece| {
            let path = self.0.join(&piece.name);
            let file = File::open(&path).map_err(|e| io_error("open", &path, e))?;
            Ok(InputFile::new(Arc::new(file)))
        };
        pieces.iter().map(open).collect()
    }

    fn create(
        &self,
        name: &str,
        temp: &str,
        fill: &dyn Fn(Append<'_>) -> Result<(), ConnectorError>,
    ) -> Result<bool, ConnectorError> {
        let temp = self.0.join(temp);
        let created = write_durably(&temp, fill).and_then(|()| self.move_to(&temp, &self.0.join(name)));
        if !matches!(created, Ok(true)) {
            // The next recovery removes what stays.
            let _ = std::fs::remove_file(&temp);
        }
        created
    }

    fn rename(&self, from: &str, to: &str) -> Result<bool, ConnectorError> {
        self.move_to(&self.0.join(from), &self.0.join(to))
    }

    fn delete(&self, names: &[String]) -> Result<(), ConnectorError> {
        for name in names {
            hung_calls::progress();
            let path = self.0.join(name);
            match std::fs::remove_file(&path) {
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(io_error("remove", &path, e)),
                // A hidden file that comes back after a power failure does no harm.
                _ if crate::partition::split_folder(name).1.starts_with('.') => {}
                _ => self.sync_names(&path)?,
            }
        }
        Ok(())
    }

    fn touch(&self, name: &str) -> Result<(), ConnectorError> {
        let path = self.0.join(name);
        File::create(&path)
            .map(drop)
            .map_err(|e| io_error("create", &path, e))
    }

    fn delete_folder(&self, folder: &str) -> Result<(), ConnectorError> {
        match std::fs::remove_dir(self.0.join(folder)) {
            // An outdated ledger must not come back.
            Ok(()) => sync_directory(File::sync_all, &self.0),
            Err(_) => Ok(()),
        }
    }
}
