//! The frames on a runner's socket.

use arrow::buffer::Buffer;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use arrow::ipc::writer::StreamEncoder;
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::{RUNNER_BODY_BYTES_MAX, RUNNER_HEADER_BYTES_MAX};
use holdfast_dataflow::udf::{CallDescription, RowFailure, UdfError, UdfErrorKind};
use serde::Deserialize;
use std::io::{self, IoSlice};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// How a runner has broken the protocol.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunnerViolation {
    #[error("a frame announces {0} bytes, which exceeds the limit")]
    TooLarge(usize),
    #[error("invalid header: {0}")]
    Header(#[from] serde_json::Error),
    #[error("invalid rows: {0}")]
    Rows(#[from] ArrowError),
    #[error("{0}")]
    Rule(&'static str),
}

/// Why a connection to a runner is of no use any more.
#[derive(Debug)]
pub(crate) enum RunnerFault {
    /// The error is known: the runner has reported it, or it is the worker's own.
    Known(UdfError),
    /// The runner has closed the connection without a reason.
    Closed,
    Violation(RunnerViolation),
    /// There was no progress for this long.
    Silent(std::time::Duration),
}

impl From<UdfError> for RunnerFault {
    fn from(error: UdfError) -> Self {
        Self::Known(error)
    }
}

impl From<RunnerViolation> for RunnerFault {
    fn from(violation: RunnerViolation) -> Self {
        Self::Violation(violation)
    }
}

impl From<io::Error> for RunnerFault {
    fn from(_: io::Error) -> Self {
        Self::Closed
    }
}

/// The header of a runner's frame.
#[derive(Debug, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum RunnerHeader {
    Described {
        description: CallDescription,
    },
    Opened {},
    Closed {},
    Result {
        rows_done: usize,
        #[serde(default)]
        failures: Vec<RowFailure>,
    },
    Error {
        kind: UdfErrorKind,
        message: String,
    },
}

impl RunnerHeader {
    /// What it means if this is not the frame that was due.
    pub(crate) fn into_fault(self) -> RunnerFault {
        match self {
            Self::Error { kind, message } => UdfError::new(kind, message).into(),
            _ => RunnerViolation::Rule("a frame does not answer the request").into(),
        }
    }
}

/// A frame in parts, which share the memory of the columns.
pub(crate) fn encode_frame(
    header: &serde_json::Value,
    schema: Option<&Schema>,
    batch: Option<&RecordBatch>,
) -> Result<Vec<Buffer>, UdfError> {
    let invalid = |reason: String| {
        UdfError::new(
            UdfErrorKind::Invalid,
            format!("cannot send rows to the runner: {reason}"),
        )
    };
    let body = schema.map(|schema| encode_stream(schema, batch)).transpose();
    let mut parts = body
        .map_err(|error| invalid(error.to_string()))?
        .unwrap_or_default();
    parts.retain(|part| !part.is_empty());
    let body_bytes: usize = parts.iter().map(Buffer::len).sum();
    let header = header.to_string();
    if body_bytes > RUNNER_BODY_BYTES_MAX || header.len() > RUNNER_HEADER_BYTES_MAX {
        let bytes = body_bytes + header.len();
        return Err(invalid(format!(
            "a request of {bytes} bytes exceeds the limit; pass smaller arguments"
        )));
    }
    let mut head = Vec::with_capacity(8 + header.len());
    head.extend_from_slice(&(header.len() as u32).to_le_bytes());
    head.extend_from_slice(&(body_bytes as u32).to_le_bytes());
    head.extend_from_slice(header.as_bytes());
    parts.insert(0, Buffer::from_vec(head));
    Ok(parts)
}

fn encode_stream(schema: &Schema, batch: Option<&RecordBatch>) -> Result<Vec<Buffer>, ArrowError> {
    let mut encoder = StreamEncoder::try_new(schema)?;
    let mut parts = match batch {
        Some(batch) => encoder.encode(batch)?,
        None => Vec::new(),
    };
    parts.extend(encoder.finish()?);
    Ok(parts)
}

pub(crate) async fn write_frame(writer: &mut (impl AsyncWrite + Unpin), parts: &[Buffer]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part.as_slice())).collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let written = writer.write_vectored(rest).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut rest, written);
    }
    Ok(())
}

/// The next frame's header and body.
pub(crate) async fn read_frame(
    reader: &mut (impl AsyncRead + Unpin),
) -> Result<(RunnerHeader, Buffer), RunnerFault> {
    let header_bytes = reader.read_u32_le().await? as usize;
    let body_bytes = reader.read_u32_le().await? as usize;
    if header_bytes > RUNNER_HEADER_BYTES_MAX || body_bytes > RUNNER_BODY_BYTES_MAX {
        return Err(RunnerViolation::TooLarge(header_bytes + body_bytes).into());
    }
    let header = read_bytes(reader, header_bytes).await?;
    let header: RunnerHeader = serde_json::from_slice(&header).map_err(RunnerViolation::Header)?;
    Ok((header, Buffer::from_vec(read_bytes(reader, body_bytes).await?)))
}

/// Unlike `read_exact`, it does not fill the memory with zeros first.
async fn read_bytes(reader: &mut (impl AsyncRead + Unpin), count: usize) -> io::Result<Vec<u8>> {
    let mut bytes: Vec<u8> = Vec::with_capacity(count);
    let mut limited = reader.take(count as u64);
    while bytes.len() < count {
        if limited.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes)
}
