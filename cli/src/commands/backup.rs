//! `backup`, and how other commands read a backup.

use crate::args::{BackupArgs, OutputFormat};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{bytes, counted};
use holdfast_coordinator::recovery::{Survivor, SurvivorError};
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{RestClient, RestDownload, RestRequest};
use holdfast_rest::model::{BACKUP_SUMMARY_HEADER, BackupSummary};
use serde_json::json;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// The route of a new backup.
pub const BACKUP_PATH: &str = "/v1/backup";
/// A file is synced after so many bytes. One sync of a whole backup would hold up a Raft log on the same disk.
const SYNC_BYTES: usize = 2 << 20;

pub async fn backup(args: &BackupArgs) -> Result<Exit, CliError> {
    let client = connect::connect(&args.target)?;
    let mut file = (args.file != Path::new("-"))
        .then(|| PendingFile::create(&args.file))
        .transpose()?;
    let query = if args.stale { "?stale=true" } else { "" };
    let mut download = client
        .download(&RestRequest::get(format!("{BACKUP_PATH}{query}")))
        .await?;
    let summary: BackupSummary =
        serde_json::from_str(download.header(BACKUP_SUMMARY_HEADER).unwrap_or_default())
            .map_err(|error| CliError::failed(error).context("unexpected response"))?;
    let size = match &mut file {
        Some(file) => copy_checked(&mut download, file).await?,
        None => copy_checked(&mut download, &mut io::stdout()).await?,
    };
    let text = format!(
        "backed up cluster {} at position {}: {}, {}; {}",
        summary.cluster,
        summary.position,
        counted(summary.jobs, "job"),
        data_of(&summary),
        bytes(size)
    );
    match (file.map(PendingFile::complete).transpose()?, args.target.output) {
        (None, _) => notify!("{text}"),
        (Some(()), OutputFormat::Table) => print(&format!("{text} in {}\n", args.file.display())),
        (Some(()), OutputFormat::Json) => print_json(&json!({ "backup": summary, "bytes": size }))?,
    }
    Ok(Exit::Ok)
}

/// Returns the size of the backup. It is not decoded, which would take as much memory as a coordinator has.
async fn copy_checked(download: &mut RestDownload, out: &mut dyn Write) -> Result<u64, CliError> {
    let (mut size, mut crc) = (0, 0);
    while let Some(piece) = download.next_bytes().await? {
        size += piece.len() as u64;
        crc = crc32c::crc32c_append(crc, &piece);
        out.write_all(&piece)
            .io_context(|| "failed to write the backup")?;
    }
    out.flush().io_context(|| "failed to write the backup")?;
    // All bytes that are followed by their own CRC have the same CRC.
    match crc == crc32c::crc32c(&[0; 4]) {
        true => Ok(size),
        false => Err(CliError::error(
            "the backup arrived corrupt or truncated (checksum mismatch); repeat the command",
        )),
    }
}

/// What a copy has besides its jobs.
pub fn data_of(summary: &BackupSummary) -> String {
    let definitions = counted(summary.definitions, "catalog definition");
    format!(
        "{definitions}, {} and {}",
        counted(summary.keys, "key"),
        counted(summary.znodes, "znode")
    )
}

/// A file that only its owner can read, and that appears under its name when it is complete and durable.
pub struct PendingFile {
    path: PathBuf,
    dir: PathBuf,
    temporary: NamedTempFile,
    unsynced_bytes: usize,
}

impl PendingFile {
    /// Begins the file beside its place, which is the target of a symbolic link.
    pub fn create(path: &Path) -> Result<Self, CliError> {
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        // A rename would replace a device or a pipe.
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(CliError::usage(format!(
                "{} exists and is not a regular file",
                path.display()
            )));
        }
        let dir = path
            .parent()
            .filter(|dir| !dir.as_os_str().is_empty())
            .unwrap_or(Path::new("."))
            .to_owned();
        // The next error would name the temporary file instead.
        dir.metadata()
            .io_context(|| format!("failed to access the directory {}", dir.display()))?;
        let temporary = NamedTempFile::with_prefix_in(".holdfast-", &dir);
        let temporary = temporary.io_context(|| format!("failed to create {}", path.display()))?;
        Ok(Self {
            path,
            dir,
            temporary,
            unsynced_bytes: 0,
        })
    }

    /// Gives the file its name.
    pub fn complete(self) -> Result<(), CliError> {
        let Self {
            path, dir, temporary, ..
        } = self;
        let completed = || {
            temporary.as_file().sync_all()?;
            temporary.persist(&path)?;
            File::open(dir)?.sync_all()
        };
        Ok(completed().io_context(|| format!("failed to write {}", path.display()))?)
    }
}

impl Write for PendingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= SYNC_BYTES {
            self.temporary.as_file().sync_data()?;
            self.unsynced_bytes = 0;
        }
        let written = self.temporary.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.temporary.flush()
    }
}

/// Reads the disk or the backup file that the user has named, if any.
pub fn read_local(disk: Option<&Path>, backup: Option<&Path>) -> Result<Option<Survivor>, CliError> {
    if let Some(dir) = disk {
        let context = format!(
            "cannot use the disk {}, and nothing on it was changed",
            dir.display()
        );
        // A coordinator that started from zoo.cfg keeps its files there.
        let below_data_dir = dir.join("myid").is_file().then(|| dir.join("holdfast"));
        let survivor = Survivor::read(below_data_dir.as_deref().unwrap_or(dir))
            .map_err(|error| CliError::invalid(error).context(context))?;
        if let Some(corruption) = &survivor.corruption {
            notify!(
                "warning: using the intact prefix of a corrupt Raft log, up to entry {}: {corruption}. Later changes to keys, \
                 znodes and the catalog are missing; another coordinator's disk may have them",
                survivor.state.applied
            );
        }
        return Ok(Some(survivor));
    }
    let Some(path) = backup else { return Ok(None) };
    let read = File::open(if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    })
    .map_err(CliError::invalid)
    .and_then(|file| Survivor::read_backup(&mut BufReader::new(file)).map_err(CliError::invalid));
    read.map(Some).map_err(|error| {
        error.context(format!(
            "the backup {} is refused, and nothing was changed",
            path.display()
        ))
    })
}

/// Downloads and decodes a backup. The inner error is that of a corrupt one.
pub async fn read_remote(
    client: &RestClient,
    path: &str,
) -> Result<Result<Survivor, SurvivorError>, CliError> {
    let mut download = client.download(&RestRequest::get(path).slow()).await?;
    let mut body = Vec::new();
    while let Some(piece) = download.next_bytes().await? {
        body.extend_from_slice(&piece);
    }
    Ok(Survivor::read_backup(&mut body.as_slice()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_error_names_a_missing_directory() {
        let home = tempfile::tempdir().unwrap();
        let missing = home.path().join("missing");
        let error = PendingFile::create(&missing.join("backup")).err().unwrap();
        let start = format!("failed to access the directory {}: ", missing.display());
        assert!(error.message.starts_with(&start), "{error}");
    }
}
