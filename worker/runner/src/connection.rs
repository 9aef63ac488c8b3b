//! A connection to a runner: how it begins, how long the worker waits on it, and what its failure does to the runner.

use crate::artifacts::{ArtifactCache, FetchArtifact, RunnerFile, RunnerFiles};
use crate::frame::{RunnerFault, RunnerHeader, encode_frame, read_frame, write_frame};
use crate::process::RunnerProcess;
use arrow::datatypes::Schema;
use holdfast_common::config::format_duration;
use holdfast_common::config::options::USER_CODE_TIMEOUT;
use holdfast_common::limits::{RUNNER_OPEN_TIMEOUT_MIN, RUNNER_START_TIMEOUT};
use holdfast_dataflow::udf::{CallArgument, CallDescription, UdfError, UdfErrorKind, UdfIdentity};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const PROTOCOL_VERSION: u32 = 1;
/// The pause between two tries to connect to a runner that is starting.
const CONNECT_PAUSE: Duration = Duration::from_millis(10);
/// How long a runner that has closed a connection may take to exit. Its exit status is the better explanation.
const EXIT_WAIT: Duration = Duration::from_millis(100);
/// The longest step in which a timeout is counted.
const STEP_MAX: Duration = Duration::from_millis(250);

/// The result of `work`, or `None` after `limit`. The time is counted in steps, and a step that ends late counts as one. So a
/// worker that was stopped or starved does not blame the function.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let step = (limit / 10).clamp(Duration::from_millis(1), STEP_MAX);
    let waiting = async {
        let mut left = limit;
        while !left.is_zero() {
            sleep(step).await;
            left = left.saturating_sub(step);
        }
    };
    tokio::select! {
        biased;
        done = work => Some(done),
        () = waiting => None,
    }
}

/// The error with the function's name.
pub(crate) fn of_function(name: &str, error: &UdfError) -> UdfError {
    UdfError::new(error.kind, format!("function '{name}': {error}"))
}

pub(crate) struct RunnerConnection {
    pub reader: BufReader<OwnedReadHalf>,
    pub writer: OwnedWriteHalf,
    files: Vec<RunnerFile>,
    _counted: watch::Receiver<()>,
}

/// A call of a function, and the runner that serves it.
pub(crate) struct RunnerCall {
    pub process: Arc<RunnerProcess>,
    pub cache: Arc<ArtifactCache>,
    pub fetch: FetchArtifact,
    pub function: UdfIdentity,
    pub arguments: Vec<CallArgument>,
    pub settings: Arc<BTreeMap<String, String>>,
    /// Without progress on a row.
    pub timeout: Duration,
}

impl RunnerCall {
    /// The timeout of everything but rows. Loading classes and modules takes longer than a row.
    fn setup_timeout(&self) -> Duration {
        self.timeout.max(RUNNER_OPEN_TIMEOUT_MIN)
    }

    /// Puts the function's artifacts in place, and lists its files.
    pub(crate) async fn provide(&self, files: &RunnerFiles) -> Result<Vec<RunnerFile>, UdfError> {
        let mut listed = files.installed.clone();
        for artifact in &self.function.artifacts {
            listed.push(self.cache.provide(artifact, files, &self.fetch).await?);
        }
        Ok(listed)
    }

    pub(crate) async fn connect(&self) -> Result<RunnerConnection, RunnerFault> {
        let files = self.process.started().await?;
        let listed = match self.provide(&files).await {
            // The directory has gone with the runner.
            Err(_) if !self.process.is_usable() => return Err(self.process.ended().await.into()),
            listed => listed?,
        };
        let socket = files.directory.socket();
        let not_yet = [
            ErrorKind::NotFound,
            ErrorKind::ConnectionRefused,
            ErrorKind::WouldBlock,
        ];
        let connecting = async {
            loop {
                match UnixStream::connect(&socket).await {
                    Err(error) if not_yet.contains(&error.kind()) => sleep(CONNECT_PAUSE).await,
                    connected => return connected,
                }
            }
        };
        let connected = tokio::select! {
            biased;
            error = self.process.ended() => return Err(error.into()),
            connected = within(RUNNER_START_TIMEOUT, connecting) => connected,
        };
        let stream = connected
            .unwrap_or_else(|| Err(ErrorKind::TimedOut.into()))
            .map_err(|error| {
                let what = format!("does not accept connections at {}: {error}", socket.display());
                self.process.error(UdfErrorKind::Crashed, &what)
            })?;
        let (reader, writer) = stream.into_split();
        Ok(RunnerConnection {
            reader: BufReader::new(reader),
            writer,
            files: listed,
            _counted: self.process.count_connection(),
        })
    }

    /// Sends the first frame, whose `header` gets the fields that `describe` and `open` share. Returns the answer.
    pub(crate) async fn begin(
        &self,
        connection: &mut RunnerConnection,
        mut header: Value,
        schema: Option<&Schema>,
    ) -> Result<RunnerHeader, RunnerFault> {
        header["version"] = json!(PROTOCOL_VERSION);
        header["function"] = json!(self.function);
        header["files"] = json!(connection.files);
        header["arguments"] = json!(self.arguments);
        header["settings"] = json!(*self.settings);
        let frame = encode_frame(&header, schema, None)?;
        let answering = async {
            // A runner that has closed the connection may have said why.
            let _ = write_frame(&mut connection.writer, &frame).await;
            read_frame(&mut connection.reader).await
        };
        let limit = self.setup_timeout();
        let (answer, _) = within(limit, answering)
            .await
            .ok_or(RunnerFault::Silent(limit))??;
        Ok(answer)
    }

    /// Has the runner infer the call's types.
    pub(crate) async fn describe(&self) -> Result<CallDescription, UdfError> {
        match self.ask_description().await {
            Ok(description) => Ok(description),
            Err(fault) => Err(self.fail(fault).await),
        }
    }

    async fn ask_description(&self) -> Result<CallDescription, RunnerFault> {
        let mut connection = self.connect().await?;
        match self
            .begin(&mut connection, json!({"type": "describe"}), None)
            .await?
        {
            RunnerHeader::Described { description } => Ok(description),
            other => Err(other.into_fault()),
        }
    }

    /// Closes a function that has answered all requests, and reports its failure.
    pub(crate) async fn close(&self, connection: &mut RunnerConnection) -> Result<(), RunnerFault> {
        let _ = connection.writer.shutdown().await;
        let limit = self.setup_timeout();
        let answer = within(limit, read_frame(&mut connection.reader)).await;
        match answer.ok_or(RunnerFault::Silent(limit))??.0 {
            RunnerHeader::Closed {} => Ok(()),
            other => Err(other.into_fault()),
        }
    }

    /// Closes the function of an attempt that has ended. One that does not return would hold a thread for ever, so its runner
    /// is killed.
    pub(crate) async fn cancel(&self, mut connection: RunnerConnection) {
        let _closing = self.process.count_closing();
        let _ = connection.writer.shutdown().await;
        let mut discarded = tokio::io::sink();
        let limit = self.setup_timeout();
        if within(limit, tokio::io::copy(&mut connection.reader, &mut discarded))
            .await
            .is_none()
        {
            self.process
                .kill(self.timeout_error("has not closed within", limit));
        }
    }

    fn timeout_error(&self, what: &str, limit: Duration) -> UdfError {
        let message = format!(
            "timeout: function '{}' {what} {}, so the {} runner was killed; fix the function, or raise '{}'",
            self.function.name,
            format_duration(limit),
            self.process.language.name(),
            USER_CODE_TIMEOUT.info.key
        );
        UdfError::new(UdfErrorKind::Timeout, message)
    }

    /// The error for a fault. Unless the runner has merely refused the function, it is killed first.
    pub(crate) async fn fail(&self, fault: RunnerFault) -> UdfError {
        let name = &self.function.name;
        let reason = match fault {
            RunnerFault::Known(error) if error.kind == UdfErrorKind::Crashed => error,
            RunnerFault::Known(error) => return self.named(error),
            RunnerFault::Silent(limit) => self.timeout_error("has made no progress for", limit),
            RunnerFault::Violation(violation) => {
                let what = format!("was killed after a protocol error in function '{name}': {violation}");
                self.process.error(UdfErrorKind::Crashed, &what)
            }
            RunnerFault::Closed => {
                let _ = timeout(EXIT_WAIT, self.process.ended()).await;
                let what = format!("has crashed: it has closed the connection of function '{name}'");
                self.process.error(UdfErrorKind::Crashed, &what)
            }
        };
        self.process.kill(reason);
        self.named(self.process.ended().await)
    }

    /// A timeout already names the function that hangs, which may be another one.
    fn named(&self, error: UdfError) -> UdfError {
        match error.kind {
            UdfErrorKind::Timeout => error,
            _ => of_function(&self.function.name, &error),
        }
    }
}
