//! The SQL client: the command `sql`, and what it shares with `run`, `explain` and `up --job`.
//!
//! `script` reads statements into steps, `runner` carries the steps out, `query` fetches a SELECT's rows, `tableau` lays
//! them out, `screen` shows the `table` that their changes come to, and `prompt` takes statements from a terminal.

mod prompt;
mod query;
mod runner;
mod screen;
mod script;
mod table;
mod tableau;

pub use runner::{Afterwards, Runner};
pub use script::Script;

use crate::args::SqlArgs;
use crate::commands::STANDARD_INPUT;
use crate::exit::{Exit, Failure};
use std::io::IsTerminal;
use std::path::Path;

/// `sql`.
pub async fn sql(args: &SqlArgs) -> Result<Exit, Failure> {
    let mut runner = Runner::new(args.target.clone(), Afterwards::Leave).with_settings(&args.define)?;
    let mut init = Script::default();
    if let Some(file) = &args.init {
        init = init.then_file(file)?;
        if let Some(job) = init.agenda.jobs().next() {
            let text = format!(
                "line {}: an init file only defines and sets: give jobs with -f",
                job.pos.line
            );
            return Err(Failure::usage(text).in_file(file));
        }
    }
    let piped = (!std::io::stdin().is_terminal()).then_some(Path::new(STANDARD_INPUT));
    let script = args
        .file
        .as_deref()
        .or(piped)
        .map(|file| init.then_file(file))
        .transpose()?;
    match (runner.run_until_interrupted(&init).await?, script) {
        (Exit::Ok, Some(script)) => runner.run_until_interrupted(&script).await,
        (Exit::Ok, None) => prompt::converse(init, runner).await,
        (exit, _) => Ok(exit),
    }
}
