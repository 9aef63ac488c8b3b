//! The arguments that all commands with a script share.

use clap::Args;
use std::path::PathBuf;

/// What a script gets from outside its file.
#[derive(Debug, Clone, Default, Args)]
pub struct ScriptInputs {
    /// A file with DDL and SET statements that is read before each script; may be repeated
    #[arg(long, short, value_name = "FILE.sql")]
    pub init: Vec<PathBuf>,
    /// The value of ${var:NAME} in the scripts and init files; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub var: Vec<String>,
}
