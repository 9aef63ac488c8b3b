//! Why a script cannot be run on its input files.

use crate::client::script::SqlScript;
use crate::error::CliError;
use holdfast_fixtures::FixtureError;
use holdfast_local::exit::Exit;
use holdfast_worker::engine::stepped::SteppedError;
use std::error::Error;

/// Why a run has no result.
#[derive(Debug, thiserror::Error)]
pub enum ScriptRunError {
    #[error(transparent)]
    Files(#[from] FixtureError),
    /// The text names the files that the test could have.
    #[error("the test expects nothing: create {0}, or write the script's rows there with --record")]
    NothingExpected(String),
    /// A reader or a lookup has found its file missing or wrong when its job started.
    #[error("{message}")]
    JobInput {
        message: String,
        source: Box<SteppedError>,
    },
    /// `reason` is the text of `source`, with the lines of the user's files.
    #[error("job '{name}' has failed: {reason}")]
    Job {
        name: String,
        reason: String,
        source: Box<SteppedError>,
    },
    #[error("cannot use a temporary directory: {0}")]
    Scratch(#[source] std::io::Error),
}

impl ScriptRunError {
    /// Of a job with this name.
    pub(super) fn of_job(script: &SqlScript, name: &str, error: SteppedError) -> Self {
        let first: &(dyn Error + 'static) = &error;
        let mut causes = std::iter::successors(Some(first), |cause| (*cause).source());
        let of_files = causes.find_map(|cause| cause.downcast_ref::<FixtureError>());
        let message = of_files
            .filter(|error| is_users_mistake(error))
            .map(ToString::to_string);
        let source = Box::new(error);
        match message {
            Some(message) => Self::JobInput { message, source },
            None => Self::Job {
                name: name.to_owned(),
                reason: script.with_file_lines(&source.to_string()),
                source,
            },
        }
    }

    /// [`Exit::Usage`] if the files of the test are wrong.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Files(FixtureError::CorruptRun { .. }) | Self::Job { .. } | Self::Scratch(_) => Exit::Error,
            Self::Files(_) | Self::NothingExpected(_) | Self::JobInput { .. } => Exit::Usage,
        }
    }
}

/// While a job runs, an I/O error is most likely one of the temporary directory.
fn is_users_mistake(error: &FixtureError) -> bool {
    !matches!(error, FixtureError::Io { .. } | FixtureError::CorruptRun { .. })
}

impl From<ScriptRunError> for CliError {
    fn from(error: ScriptRunError) -> Self {
        Self::caused_by(error.exit(), error)
    }
}
