//! For clients: reads the files that a script names, and describes calls with runners on this machine.

use crate::artifacts::{FetchArtifact, file_name, sha256_of};
use crate::config::RunnerConfig;
use crate::host::{JobCode, RunnerHost};
use crate::zip::zip_directory;
use bytes::Bytes;
use holdfast_common::limits::RUNNER_START_TIMEOUT;
use holdfast_dataflow::udf::{
    Artifact, ArtifactKind, CallDescription, DescribeRequest, FunctionResolver, FunctionRuntime, UdfError,
    UdfErrorKind,
};
use holdfast_runtime::{BoxFuture, io_pool};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Reads a file, or a directory of `python.files` as a zip file of its contents.
///
/// # Errors
/// [`UdfErrorKind::MissingArtifact`] if it cannot be read.
pub fn read_artifact(kind: ArtifactKind, path: &Path) -> Result<(Artifact, Vec<u8>), UdfError> {
    let (name, bytes) = read_named(kind, path).map_err(|error| {
        UdfError::new(
            UdfErrorKind::MissingArtifact,
            format!("cannot read '{}': {error}", path.display()),
        )
    })?;
    let artifact = Artifact {
        kind,
        name,
        sha256: sha256_of(&bytes),
        bytes: bytes.len() as u64,
    };
    Ok((artifact, bytes))
}

fn read_named(kind: ArtifactKind, path: &Path) -> io::Result<(String, Vec<u8>)> {
    let name_of = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let metadata = path.metadata()?;
    if metadata.is_dir() && kind == ArtifactKind::PythonFile {
        return Ok((name_of(&path.canonicalize()?) + ".zip", zip_directory(path)?));
    }
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok((name_of(path), std::fs::read(path)?))
}

/// Reads what a script names by a path or a `file:` URI. After an archive, `#` may name the directory that it is extracted into.
///
/// # Errors
/// [`UdfErrorKind::MissingArtifact`] if it cannot be read, and [`UdfErrorKind::Invalid`] for a directory outside the runner's.
pub fn read_location(kind: ArtifactKind, location: &str) -> Result<(Artifact, Vec<u8>), UdfError> {
    let location = location.trim();
    let (file, target) = match location.split_once('#') {
        Some(parts) if kind == ArtifactKind::PythonArchive => parts,
        _ => (location, ""),
    };
    let (mut artifact, bytes) = read_artifact(kind, &local_path(file)?)?;
    if !target.is_empty() {
        artifact.name = format!("{}#{target}", artifact.name);
    }
    file_name(&artifact)?;
    Ok((artifact, bytes))
}

fn local_path(location: &str) -> Result<PathBuf, UdfError> {
    let remote = || {
        let message = format!(
            "cannot read '{location}': only local files are supported; download it, and name its path"
        );
        UdfError::new(UdfErrorKind::MissingArtifact, message)
    };
    let path = match location.split_once(':') {
        // Flink's `local:` names a file in the image of a container.
        Some(("file" | "local", rest)) => match rest.strip_prefix("//") {
            Some(rest) => Some(rest.strip_prefix("localhost").unwrap_or(rest))
                .filter(|path| path.starts_with('/'))
                .ok_or_else(remote)?,
            None => rest,
        },
        Some((_, rest)) if rest.starts_with("//") => return Err(remote()),
        _ => return Ok(location.into()),
    };
    // Flink decodes the URLs of `pipeline.jars`, and not the paths of `ADD JAR`.
    Ok(match Path::new(path).exists() {
        true => path.into(),
        false => percent_decode_str(path).decode_utf8_lossy().into_owned().into(),
    })
}

/// Resolves a script's functions without a cluster. The user runs their own files, so `user-code.mode` does not apply. Dropping
/// it ends its runners.
#[derive(Debug)]
pub struct LocalResolver {
    host: RunnerHost,
    /// What was read, by digest.
    contents: Arc<Mutex<BTreeMap<String, Bytes>>>,
    has_runners: AtomicBool,
}

impl LocalResolver {
    /// It starts no runner before the first call is described.
    #[must_use]
    pub fn new(config: RunnerConfig) -> Self {
        Self {
            host: RunnerHost::new(config.with_uploads()),
            contents: Arc::default(),
            has_runners: AtomicBool::new(false),
        }
    }

    /// The functions of a job that runs in this process; `None` if it calls none.
    #[must_use]
    pub fn deploy(&self, code: JobCode) -> Option<Arc<dyn FunctionRuntime>> {
        self.has_runners
            .fetch_or(!code.calls.is_empty(), Ordering::Relaxed);
        self.host.deploy(code, self.fetch())
    }

    /// The content of a file that it has read.
    #[must_use]
    pub fn content(&self, artifact: &Artifact) -> Option<Bytes> {
        self.contents.lock().get(&artifact.sha256).cloned()
    }

    fn fetch(&self) -> FetchArtifact {
        let contents = Arc::clone(&self.contents);
        Arc::new(
            move |artifact: Artifact| -> BoxFuture<'static, Result<Bytes, UdfError>> {
                let bytes = contents.lock().get(&artifact.sha256).cloned().ok_or_else(|| {
                    let message = format!(
                        "artifact '{}' is stored in a cluster; name its local file in the script",
                        artifact.name
                    );
                    UdfError::new(UdfErrorKind::MissingArtifact, message)
                });
                Box::pin(std::future::ready(bytes))
            },
        )
    }
}

impl FunctionResolver for LocalResolver {
    fn artifact(&self, kind: ArtifactKind, location: &str) -> Result<Artifact, UdfError> {
        let (artifact, bytes) = read_location(kind, location)?;
        self.contents.lock().insert(artifact.sha256.clone(), bytes.into());
        Ok(artifact)
    }

    fn descriptor_file(&self, location: &str) -> Result<Vec<u8>, UdfError> {
        Ok(read_location(ArtifactKind::Jar, location)?.1)
    }

    fn describe(&self, request: &DescribeRequest) -> Result<CallDescription, UdfError> {
        let fetch = self.fetch();
        self.has_runners.store(true, Ordering::Relaxed);
        let (host, request) = (self.host.clone(), request.clone());
        // Each step of a description has a timeout of its own.
        let described = io_pool::block_on(Duration::MAX, move || async move {
            host.describe(request, fetch).await
        });
        described.map_err(|error| UdfError::new(UdfErrorKind::Crashed, error.to_string()))?
    }
}

impl Drop for LocalResolver {
    fn drop(&mut self) {
        if *self.has_runners.get_mut() {
            let host = self.host.clone();
            // A runner ends with this process anyway.
            let _ = io_pool::block_on(
                RUNNER_START_TIMEOUT,
                move || async move { host.shut_down().await },
            );
        }
    }
}
