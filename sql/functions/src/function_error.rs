//! The errors of kernels, and of the patterns and names that they parse.

use crate::error::{PlanError, Pos};
use arrow::error::ArrowError;
use datafusion_common::DataFusionError;
use holdfast_dataflow::text::pattern::DatePatternError;
use holdfast_dataflow::zone::ZoneError;

/// Why a function cannot compute its result.
#[derive(Debug, thiserror::Error)]
pub enum FunctionError {
    /// The divisor of an exact number is 0.
    #[error("division by zero")]
    DivisionByZero,
    /// An argument has a value that the function does not accept.
    #[error("{0}")]
    InvalidArgument(String),
    /// A date pattern, LIKE pattern, format or JSON path is malformed or not supported.
    #[error("{0}")]
    InvalidPattern(String),
    /// A regular expression is malformed.
    #[error(
        "invalid regular expression '{pattern}' ({})",
        source.to_string().lines().last().unwrap_or_default()
    )]
    InvalidRegex {
        /// As it was written.
        pattern: String,
        /// What is wrong with it.
        source: regex::Error,
    },
    /// A text is not JSON.
    #[error("invalid JSON: {0}")]
    InvalidJson(#[from] serde_json::Error),
    /// A text is not Base64.
    #[error("invalid Base64: {0}")]
    InvalidBase64(#[from] base64::DecodeError),
    /// A time zone is unknown.
    #[error(transparent)]
    InvalidZone(#[from] ZoneError),
    /// A date pattern is malformed.
    #[error(transparent)]
    InvalidDatePattern(#[from] DatePatternError),
    /// The result does not fit its type.
    #[error("{0}")]
    OutOfRange(String),
    /// One row would need too much memory or stack.
    #[error("{0}")]
    LimitExceeded(String),
    /// A value violates a sink's NOT NULL or length, or a scalar subquery has several rows.
    #[error("{0}")]
    ConstraintViolation(String),
    /// The function was called where it has no value.
    #[error("{0}")]
    NotEvaluable(&'static str),
    /// The binder has given a kernel a type or a number of arguments that it cannot handle.
    #[error("{0}")]
    Internal(String),
    /// An expression that the function evaluates itself has failed.
    #[error("{}", crate::evaluate::reason(.0))]
    Operand(Box<DataFusionError>),
    /// One of Arrow's kernels failed.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

impl FunctionError {
    /// The error for a constant argument at `pos`, which is found while the job is planned.
    pub fn at(self, pos: Pos) -> PlanError {
        PlanError::new(pos, self.to_string()).caused_by(self)
    }
}

/// Only the text is passed on: DataFusion would show an external error by its innermost cause.
impl From<FunctionError> for DataFusionError {
    fn from(error: FunctionError) -> Self {
        DataFusionError::Execution(error.to_string())
    }
}
