//! The format of a snapshot file, written and read as a stream. The state inside is opaque here.
//!
//! Layout, little-endian: magic (8 bytes), format version (u32), header length (u32), crc32c of the header (u32),
//! header (protobuf: cluster name, log position, membership, length and crc32c of the body), body.

use crate::codec::{meta_from, meta_to};
use crate::disk::{DiskFaults, UnfinishedFile};
use crate::error::FileFormatError;
use crate::snapshot_policy::FREE_BYTES_MIN;
use crate::types::SnapshotMeta;
use holdfast_proto::raft as pb;
use prost::Message;
use prost::bytes::{Buf, Bytes};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const MAGIC: &[u8; 8] = b"HFSNAP\0\0";
const VERSION: u32 = 1;
const PREFIX_BYTES: usize = 8 + 4 + 4 + 4;
/// The tag and the length of the header's field `padding`.
const PADDING_FIELD_BYTES: usize = 2;
/// The unit in which a snapshot is written, read and sent.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

pub(crate) enum SnapshotBody {
    Stored(StoredBody),
    /// In a complete file that is not the current snapshot yet.
    Received(Box<SnapshotFileWriter>),
    /// Of a coordinator whose disk has no space for it.
    Memory(Bytes),
}

impl SnapshotBody {
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Stored(body) => body.bytes,
            Self::Received(writer) => writer.body_bytes(),
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }

    /// A file's reader fails instead of returning the last bytes of a corrupt body.
    pub(crate) fn reader(&self) -> Box<dyn Read + Send> {
        match self {
            Self::Stored(body) => Box::new(body.reader()),
            Self::Received(writer) => Box::new(writer.body().reader()),
            Self::Memory(bytes) => Box::new(bytes.clone().reader()),
        }
    }
}

/// The body of an open file, which stays readable when the next snapshot has taken its place.
#[derive(Clone)]
pub(crate) struct StoredBody {
    pub(crate) path: PathBuf,
    file: Arc<File>,
    offset: u64,
    bytes: u64,
    crc: u32,
    /// Whether the last pass over the body has found it intact.
    is_verified: Arc<AtomicBool>,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid snapshot file {}: {source}", path.display())]
struct InvalidSnapshotFile {
    path: PathBuf,
    source: FileFormatError,
}

fn invalid(path: &Path, source: FileFormatError) -> io::Error {
    let path = path.to_owned();
    io::Error::new(io::ErrorKind::InvalidData, InvalidSnapshotFile { path, source })
}

impl StoredBody {
    /// Opens a file, and verifies all of it.
    pub(crate) fn open(path: &Path, cluster_name: &str) -> io::Result<(SnapshotMeta, Self)> {
        Self::verified(Arc::new(File::open(path)?), path, cluster_name)
    }

    fn verified(file: Arc<File>, path: &Path, cluster_name: &str) -> io::Result<(SnapshotMeta, Self)> {
        let file_bytes = file.metadata()?.len();
        let mut head =
            vec![0; usize::try_from(file_bytes).map_or(CHUNK_BYTES, |bytes| bytes.min(CHUNK_BYTES))];
        file.read_exact_at(&mut head, 0)?;
        let (header, offset) =
            decode_head(&head, file_bytes, cluster_name).map_err(|error| invalid(path, error))?;
        let meta = meta_from(header.meta).map_err(|error| invalid(path, error.into()))?;
        let body = Self {
            path: path.to_owned(),
            file,
            offset,
            bytes: header.body_bytes,
            crc: header.body_crc32c,
            is_verified: Arc::default(),
        };
        io::copy(&mut body.reader(), &mut io::sink())?;
        body.is_verified.store(true, Ordering::Relaxed);
        Ok((meta, body))
    }

    /// Verifies the file, unless that was done: while a member is down, consensus asks for it several times a second.
    pub(crate) fn verify(&self, cluster_name: &str) -> io::Result<()> {
        if !self.is_verified.load(Ordering::Relaxed) {
            Self::verified(Arc::clone(&self.file), &self.path, cluster_name)?;
            self.is_verified.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(crate) fn reader(&self) -> impl Read + Send + use<> {
        let reader = BodyReader {
            body: self.clone(),
            position: 0,
            crc: 0,
        };
        BufReader::with_capacity(CHUNK_BYTES, reader)
    }
}

struct BodyReader {
    body: StoredBody,
    position: u64,
    crc: u32,
}

impl BodyReader {
    fn read_checked(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = usize::try_from(self.body.bytes - self.position).unwrap_or(usize::MAX);
        let length = left.min(buffer.len());
        let piece = &mut buffer[..length];
        self.body
            .file
            .read_exact_at(piece, self.body.offset + self.position)?;
        self.position += length as u64;
        self.crc = crc32c::crc32c_append(self.crc, piece);
        if length == left && self.crc != self.body.crc {
            return Err(invalid(
                &self.body.path,
                FileFormatError::ChecksumMismatch("body"),
            ));
        }
        Ok(length)
    }
}

impl Read for BodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_checked(buffer)
            .inspect_err(|_| self.body.is_verified.store(false, Ordering::Relaxed))
    }
}

/// Writes a snapshot into a temporary file, which is removed unless [`Self::rename`] succeeds.
pub(crate) struct SnapshotFileWriter {
    file: UnfinishedFile,
    faults: Arc<dyn DiskFaults>,
    header: pb::SnapshotFileHeader,
    /// The room for the header.
    header_bytes: usize,
}

impl SnapshotFileWriter {
    pub(crate) fn create(
        path: PathBuf,
        cluster_name: &str,
        meta: &SnapshotMeta,
        faults: Arc<dyn DiskFaults>,
    ) -> io::Result<Self> {
        let header = pb::SnapshotFileHeader {
            cluster_name: cluster_name.to_owned(),
            meta: Some(meta_to(meta)),
            ..pb::SnapshotFileHeader::default()
        };
        let longest = pb::SnapshotFileHeader {
            body_bytes: u64::MAX,
            body_crc32c: u32::MAX,
            padding: Bytes::from_static(&[0]),
            ..header.clone()
        };
        let header_bytes = longest.encoded_len();
        let mut file = UnfinishedFile::create(path, faults.as_ref())?;
        file.append(&vec![0; PREFIX_BYTES + header_bytes], faults.as_ref())?;
        Ok(Self {
            file,
            faults,
            header,
            header_bytes,
        })
    }

    /// The bytes that were written, and those for which there was no space.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.header.body_bytes
    }

    /// Fails unless so many more bytes leave space for the log, whose writes must never fail.
    pub(crate) fn require_space(&self, bytes: u64) -> io::Result<()> {
        let wanted = FREE_BYTES_MIN.saturating_add(bytes);
        match self.faults.free(self.file.path()) {
            Some(free) if free < wanted => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the Raft snapshot needs {wanted} more bytes, and its disk has {free} free"),
            )),
            _ => Ok(()),
        }
    }

    fn body(&self) -> StoredBody {
        StoredBody {
            path: self.file.path().to_owned(),
            file: Arc::clone(self.file.file()),
            offset: (PREFIX_BYTES + self.header_bytes) as u64,
            bytes: self.header.body_bytes,
            crc: self.header.body_crc32c,
            is_verified: Arc::default(),
        }
    }

    /// Completes the file, and makes it durable under its final name.
    pub(crate) fn rename(mut self, path: PathBuf) -> io::Result<StoredBody> {
        let padding = self.header_bytes - self.header.encoded_len() - PADDING_FIELD_BYTES;
        self.header.padding = vec![0; padding].into();
        let header = self.header.encode_to_vec();
        assert_eq!(
            header.len(),
            self.header_bytes,
            "the header must end where the body begins"
        );
        let length = u32::try_from(header.len()).map_err(io::Error::other)?;
        let numbers = [VERSION, length, crc32c::crc32c(&header)].map(u32::to_le_bytes);
        let head = [MAGIC.as_slice(), numbers.as_flattened(), &header].concat();
        self.file.file().write_all_at(&head, 0)?;
        let body = self.body();
        self.file.rename(&path, self.faults.as_ref())?;
        Ok(StoredBody { path, ..body })
    }
}

impl Write for SnapshotFileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.header.body_bytes += bytes.len() as u64;
        self.require_space(bytes.len() as u64)?;
        self.file.append(bytes, self.faults.as_ref())?;
        self.header.body_crc32c = crc32c::crc32c_append(self.header.body_crc32c, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The header, and where the body begins.
fn decode_head(
    head: &[u8],
    file_bytes: u64,
    cluster_name: &str,
) -> Result<(pb::SnapshotFileHeader, u64), FileFormatError> {
    let Some(mut rest) = head.strip_prefix(MAGIC).filter(|_| head.len() >= PREFIX_BYTES) else {
        return Err(FileFormatError::WrongMagic("snapshot"));
    };
    let [version, length, crc] = [(); 3].map(|()| rest.get_u32_le());
    if version != VERSION {
        return Err(FileFormatError::UnsupportedVersion {
            found: version,
            supported: VERSION,
        });
    }
    let header = rest
        .get(..length as usize)
        .ok_or(FileFormatError::TruncatedHeader)?;
    if crc32c::crc32c(header) != crc {
        return Err(FileFormatError::ChecksumMismatch("header"));
    }
    let offset = (PREFIX_BYTES + header.len()) as u64;
    let header = pb::SnapshotFileHeader::decode(header)?;
    if header.cluster_name != cluster_name {
        return Err(FileFormatError::WrongCluster {
            found: header.cluster_name,
            expected: cluster_name.to_owned(),
        });
    }
    if file_bytes - offset != header.body_bytes {
        return Err(FileFormatError::WrongLength {
            found: file_bytes - offset,
            expected: header.body_bytes,
        });
    }
    Ok((header, offset))
}
