//! `zookeeper`: the commands for ZooKeeper's clients and data. Their arguments are in `args/zookeeper.rs`.

mod gateway;
mod import;

use crate::args::ZooKeeperCommand;
use crate::error::CliError;
use holdfast_local::exit::Exit;

/// Runs one of the commands. The caller has started neither the log nor a runtime.
///
/// # Errors
/// See [`crate::exit`].
pub fn run(command: &ZooKeeperCommand) -> Result<Exit, CliError> {
    match command {
        ZooKeeperCommand::Gateway(args) => gateway::gateway(args),
        ZooKeeperCommand::Import(args) => import::import(args),
    }
}
