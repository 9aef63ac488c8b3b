//! The arguments of `key`.

use clap::Subcommand;
use std::path::PathBuf;

/// The arguments of `key`.
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Write a cluster key, unless there is one, and the tokens and the certificate that follow from it
    Create {
        /// Target directory; created if it is missing
        #[arg(required_unless_present = "kubernetes_secret")]
        dir: Option<PathBuf>,
        /// In a pod: write into this Secret of its namespace instead
        #[arg(long, value_name = "NAME", conflicts_with = "dir")]
        kubernetes_secret: Option<String>,
    },
    /// First step of a rotation, on every machine: accept a new key beside the old one
    Add {
        /// Directory of the key files [default: that of this machine's `init` or `join`]
        dir: Option<PathBuf>,
        /// The join.token or worker.token with the new key [default: generate the key, on the first machine]
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Second step of a rotation, on every machine: drop the old key, if all processes have the new one
    Retire {
        /// Directory of the key files [default: that of this machine's `init` or `join`]
        dir: Option<PathBuf>,
        /// REST addresses of coordinators, separated by commas [default: HOLDFAST_REST, or those that this machine knows]
        #[arg(long, value_name = "HOST:PORT[,…]")]
        rest: Option<String>,
        /// Do not ask the cluster. Processes that only have the old key are locked out
        #[arg(long)]
        force: bool,
    },
}
