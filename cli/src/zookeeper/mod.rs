//! `zookeeper`: the commands for ZooKeeper's clients and data. Their arguments are in `args/zookeeper.rs`.

mod export;
mod files;
mod gateway;
mod import;

use crate::args::ZooKeeperCommand;
use crate::error::CliError;
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;

/// Runs one of the commands. The caller has started neither the log nor a runtime.
///
/// # Errors
/// See [`crate::exit`].
pub fn run(command: &ZooKeeperCommand) -> Result<Exit, CliError> {
    match command {
        ZooKeeperCommand::Gateway(args) => gateway::gateway(args),
        ZooKeeperCommand::Import(args) => block_on(import::import(args)),
        ZooKeeperCommand::Export(args) => block_on(export::export(args)),
    }
}

fn block_on(command: impl Future<Output = Result<Exit, CliError>>) -> Result<Exit, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .io_context(|| "failed to start the runtime")?
        .block_on(command)
}
