//! The command line of `holdfast`. It parses the arguments and dispatches to a command or a server.
//!
//! A module imports only those below it: `zookeeper`, `commands` and `server`, `script_test`, `shell`, `client`, `machine`,
//! `setup`, `output`, `args`, `error`.

/// `eprintln!` that ignores a closed standard error. A panic would end the supervisor, and leave its cluster unsupervised.
/// In a server, the line goes through the log's queue.
macro_rules! notify {
    ($($text:tt)*) => {{
        use std::io::Write;
        let line = format!($($text)*) + "\n";
        let _ = holdfast_runtime::log_queue::QueuedStderr.write_all(line.as_bytes());
    }};
}

mod args;
mod client;
mod commands;
mod error;
mod machine;
mod output;
mod script_test;
mod server;
mod setup;
mod shell;
mod zookeeper;

use args::{Cli, CliCommand, ConfigCommand};
use clap::FromArgMatches;
use commands::{jobs, lifecycle, up};
use error::CliError;
use holdfast_common::config::Configuration;
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use output::console::print;
use setup::logging::{init_log, init_quiet_log};
use std::process::ExitCode;

/// Runs the command that the arguments of the process name, and returns its exit code.
pub fn main() -> ExitCode {
    holdfast_worker::state::admit_backends();
    let matches = args::definition().get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let outcome = match &cli.command {
        CliCommand::Coordinator(args) => server::coordinator(args),
        CliCommand::Worker(args) => server::worker(args),
        CliCommand::ZooKeeper(command) => zookeeper::run(command),
        CliCommand::Config(ConfigCommand::Docs) => {
            print(&holdfast_common::config::docs::markdown());
            Ok(Exit::Ok)
        }
        CliCommand::Config(ConfigCommand::Check(args)) => commands::config::check(args),
        CliCommand::Example { dir } => commands::example::example(dir),
        CliCommand::Certificates(args) => commands::certificates::certificates(args),
        CliCommand::Drill(args) => commands::drill::drill(args),
        CliCommand::Completions { shell } => Ok(commands::shell_help::completions(*shell)),
        CliCommand::Man { dir } => commands::shell_help::man(dir),
        CliCommand::ProbeStorage(args) => machine::probe_storage(args),
        CliCommand::Version => {
            print(&commands::version::line());
            Ok(Exit::Ok)
        }
        command => with_runtime(command),
    };
    let code = match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => {
            notify!("holdfast: {}", failure.message);
            failure.exit.into()
        }
    };
    holdfast_runtime::log_queue::flush();
    code
}

/// The commands of a client and of the supervisor: one thread is enough.
fn with_runtime(command: &CliCommand) -> Result<Exit, CliError> {
    match command {
        // The supervisor's output is a log file.
        CliCommand::Supervise(_) => init_log(&Configuration::new())?,
        _ => init_quiet_log()?,
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .io_context(|| "failed to start the runtime")?;
    runtime.block_on(run(command))
}

async fn run(command: &CliCommand) -> Result<Exit, CliError> {
    match command {
        CliCommand::Up(args) => up::up(args).await,
        CliCommand::Down(args) => up::down(args).await,
        CliCommand::Supervise(args) => up::supervise(args).await,
        CliCommand::Init(args) => machine::init(args).await,
        CliCommand::Join(args) => machine::join(args).await,
        CliCommand::Connect(args) => machine::connect(args).await,
        CliCommand::Key(command) => commands::key::key(command).await,
        CliCommand::Run(args) => commands::run::run(args).await,
        CliCommand::Sql(args) => commands::sql::sql(args).await,
        CliCommand::Jobs(args) => jobs::jobs(args).await,
        CliCommand::Job(args) => jobs::job(args).await,
        CliCommand::Cancel(args) => lifecycle::cancel(args).await,
        CliCommand::Update(args) => lifecycle::update(args).await,
        CliCommand::Apply(args) => lifecycle::apply(args).await,
        CliCommand::Rescale(args) => lifecycle::rescale(args).await,
        CliCommand::Accept(args) => lifecycle::accept(args).await,
        CliCommand::Resnapshot(args) => lifecycle::resnapshot(args).await,
        CliCommand::Takeover(args) => commands::takeover::takeover(args).await,
        CliCommand::Savepoint(args) => lifecycle::savepoint(args).await,
        CliCommand::Stop(args) => lifecycle::stop(args).await,
        CliCommand::Checkpoint(args) => lifecycle::checkpoint(args).await,
        CliCommand::Checkpoints(args) => jobs::checkpoints(args).await,
        CliCommand::Exceptions(args) => jobs::exceptions(args).await,
        CliCommand::Explain(args) => commands::explain::explain(args).await,
        CliCommand::Test(args) => commands::test::test(args).await,
        CliCommand::State(command) => commands::state::state(command).await,
        CliCommand::Status(args) => commands::status::status(args).await,
        CliCommand::Top(args) => commands::top::top(args).await,
        CliCommand::Logs(args) => commands::logs::logs(args).await,
        CliCommand::Members(command) => commands::members::members(command).await,
        CliCommand::Blocklist(command) => commands::blocklist::blocklist(command).await,
        CliCommand::Backup(args) => commands::backup::backup(args).await,
        CliCommand::Recover(args) => commands::recover::recover(args).await,
        CliCommand::Features(command) => commands::features::features(command).await,
        CliCommand::Coordinator(_)
        | CliCommand::Worker(_)
        | CliCommand::ZooKeeper(_)
        | CliCommand::Config(_)
        | CliCommand::Certificates(_)
        | CliCommand::Drill(_)
        | CliCommand::Example { .. }
        | CliCommand::Completions { .. }
        | CliCommand::Man { .. }
        | CliCommand::ProbeStorage(_)
        | CliCommand::Version => Err(CliError::error(
            "internal error: this command is dispatched without a runtime",
        )),
    }
}
