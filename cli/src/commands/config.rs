//! `config check`: validates the settings as a start would, and prints them.

use crate::error::CliError;
use crate::output::console::print;
use crate::setup::config::load;
use holdfast_common::config::{options, validation};
use holdfast_common::secrets;
use holdfast_local::exit::Exit;
use std::path::Path;

/// `config check`: what a start would refuse, then what is set, and what is missing.
///
/// # Errors
/// As [`load`].
pub fn check(file: Option<&Path>, flags: &[String]) -> Result<Exit, CliError> {
    let loaded = load(file, flags)?;
    for (key, value) in loaded.config.shown() {
        print(&format!("{key}: {value}\n"));
    }
    for (key, value) in &loaded.for_launcher {
        print(&format!("{key}: {}\n", secrets::shown(key, value)));
    }
    if let Some(warning) = loaded.news() {
        notify!("{warning}");
    }
    let missing = validation::missing(&loaded.config);
    if !missing.is_empty() {
        notify!(
            "required for a coordinator but not set here (a worker needs no {}): {}. They can also come from -D, \
             HOLDFAST_… variables or `holdfast up`",
            options::RAFT_ID.info.key,
            missing.join(", ")
        );
    }
    Ok(Exit::Ok)
}
