//! `holdfast`: the one binary. Reads the command line and hands over to the command.

/// `eprintln!` for news: it would end the process if nobody takes them any more, and with it whatever is looked after.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write;
        let _ = writeln!(std::io::stderr(), $($text)*);
    }};
}

mod args;
mod certificates;
mod commands;
mod config_file;
mod connect;
mod drill;
mod example;
mod exit;
mod files;
mod follow;
mod links;
mod news;
mod output;
mod pids;
mod process;
mod random;
mod results;
mod sql;
mod up;
mod whereabouts;
mod yarn;

use args::{Cli, Command, ConfigCommand};
use clap::Parser;
use commands::lifecycle;
use exit::{Exit, Failure};
use holdfast_common::config::Configuration;
use process::Role;
use std::process::ExitCode;

fn main() -> ExitCode {
    holdfast_worker::state::admit_backends();
    let cli = Cli::parse();
    let outcome = match &cli.command {
        Command::Coordinator(args) => process::run(Role::Coordinator, args),
        Command::Worker(args) => process::run(Role::Worker, args),
        Command::Config(ConfigCommand::Docs) => {
            commands::print(&holdfast_common::config::docs::markdown());
            Ok(Exit::Ok)
        }
        Command::Config(ConfigCommand::Check(args)) => {
            config_file::check(args.config.as_deref(), &args.define)
        }
        Command::Example { dir } => example::example(dir),
        Command::Certificates(args) => certificates::certificates(args),
        Command::Drill(args) => drill::drill(args),
        Command::Version => {
            commands::print(concat!("holdfast ", env!("CARGO_PKG_VERSION"), "\n"));
            Ok(Exit::Ok)
        }
        command => with_runtime(command),
    };
    match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => {
            say!("holdfast: {}", failure.message);
            failure.exit.into()
        }
    }
}

/// The commands of a client and of the supervisor: one thread is enough.
fn with_runtime(command: &Command) -> Result<Exit, Failure> {
    let mut quiet = Configuration::new();
    // The supervisor's log is a file; the others talk to people and only warn.
    if !matches!(command, Command::Supervise(_)) {
        quiet
            .set("env.log.level", "error")
            .map_err(|e| Failure::error(e.to_string()))?;
    }
    process::init_log(&quiet)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Failure::error(format!("cannot start the runtime: {e}")))?;
    runtime.block_on(run(command))
}

async fn run(command: &Command) -> Result<Exit, Failure> {
    match command {
        Command::Up(args) => up::up(args).await,
        Command::Down(args) => up::down(args).await,
        Command::Supervise(args) => up::supervise(args).await,
        Command::Run(args) => commands::run(args).await,
        Command::Sql(args) => sql::sql(args).await,
        Command::Jobs(target) => commands::jobs(target).await,
        Command::Job(args) => commands::job(args).await,
        Command::Cancel(args) => lifecycle::cancel(args).await,
        Command::Update(args) => lifecycle::update(args).await,
        Command::Apply(args) => lifecycle::apply(args).await,
        Command::Rescale(args) => lifecycle::rescale(args).await,
        Command::Savepoint(args) => lifecycle::savepoint(args).await,
        Command::Stop(args) => lifecycle::stop(args).await,
        Command::Checkpoint(args) => lifecycle::checkpoint(args).await,
        Command::Checkpoints(args) => commands::checkpoints(args).await,
        Command::Exceptions(args) => commands::exceptions(args).await,
        Command::Explain(args) => commands::explain(args).await,
        Command::State(command) => commands::state(command).await,
        Command::Status(target) => commands::status(target).await,
        Command::Members(command) => commands::members(command).await,
        Command::Recover(args) => commands::recover(args).await,
        Command::Features(command) => commands::features(command).await,
        Command::Coordinator(_)
        | Command::Worker(_)
        | Command::Config(_)
        | Command::Certificates(_)
        | Command::Drill(_)
        | Command::Example { .. }
        | Command::Version => Err(Failure::error(
            "this command needs no runtime; it was handled before",
        )),
    }
}
