//! The SQL shell, which also runs the scripts of `run` and `up --job`.
//!
//! `runner` executes the steps of a script. `follow` shows the progress of its jobs, and `preview` their results. `query`
//! fetches the rows of a SELECT, and `tableau` formats them. `changelog` materializes an updating result, and `screen` draws
//! it. `replay` keeps a restart from repeating rows. `prompt` reads statements from a terminal.

pub mod alternate_screen;
mod changelog;
pub mod follow;
mod preview;
pub mod prompt;
mod query;
mod replay;
mod runner;
mod screen;
pub mod tableau;

pub use runner::{AfterSubmit, RunningJobs, ScriptRunner};
