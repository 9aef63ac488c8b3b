//! Reading a process's configuration: file, environment, flags. Everything that is wrong is told at once, each with its place.

use crate::commands::print;
use crate::exit::{Exit, Failure};
use crate::process::log_filter;
use holdfast_common::config::file::{ParsedFile, decode, parse};
use holdfast_common::config::load::{
    Entry, LoadError, Loaded, assemble, from_environment, from_flag, in_order,
};
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_common::secrets;
use holdfast_raft::LogStoreKind;
use std::path::Path;

/// The settings of a process: file, then environment, then flags.
///
/// # Errors
/// With exit code 2 and the places of all that is refused.
pub fn load(file: Option<&Path>, flags: &[String]) -> Result<Loaded, Failure> {
    let ParsedFile {
        mut entries,
        errors: mut refused,
    } = file.map(read).transpose()?.unwrap_or_default();
    let (variables, unknown) = from_environment(variables());
    entries.extend(variables);
    refused.extend(unknown);
    for flag in flags {
        match from_flag(flag) {
            Ok(entry) => entries.push(entry),
            Err(error) => refused.push(error),
        }
    }
    checked(&entries, refused)
}

/// The settings of a file alone.
///
/// # Errors
/// As [`load`].
pub fn load_file(path: &Path) -> Result<Loaded, Failure> {
    let parsed = read(path)?;
    checked(&parsed.entries, parsed.errors)
}

/// `config check`: what a start would refuse, then what is set, and what is missing.
///
/// # Errors
/// As [`load`].
pub fn check(file: Option<&Path>, flags: &[String]) -> Result<Exit, Failure> {
    let loaded = load(file, flags)?;
    for (key, value) in loaded.config.shown() {
        print(&format!("{key}: {value}\n"));
    }
    for (key, value) in &loaded.for_launcher {
        print(&format!("{key}: {}\n", secrets::shown(key, value)));
    }
    if let Some(news) = loaded.news() {
        say!("{news}");
    }
    let missing = validation::missing(&loaded.config);
    if !missing.is_empty() {
        say!(
            "not set here, and needed by a coordinator (a worker has no {}): {}. -D, HOLDFAST_… variables and `holdfast up` can \
             set them, too",
            options::RAFT_ID.info.key,
            missing.join(", ")
        );
    }
    Ok(Exit::Ok)
}

fn checked(entries: &[Entry], mut refused: Vec<LoadError>) -> Result<Loaded, Failure> {
    let (loaded, wrong) = assemble(entries);
    // What is refused counts as not set, and what belongs to it may only seem wrong then.
    let family = |key: &str| key.split('.').next().unwrap_or_default().to_owned();
    let doubtful: Vec<String> = wrong.iter().filter_map(LoadError::key).map(family).collect();
    let faults = faults(&loaded.config).into_iter();
    let faults = faults.filter(|fault| !doubtful.contains(&family(fault.key())));
    refused.extend(wrong);
    refused.extend(faults.map(|fault| loaded.place(fault)));
    match refused.is_empty() {
        true => Ok(loaded),
        false => Err(Failure::usage(in_order(refused).to_string())),
    }
}

/// Everything for which a start would refuse these settings, if nothing else is added.
fn faults(config: &Configuration) -> Vec<ConfigError> {
    let mut faults = validation::errors(config);
    faults.extend(holdfast_storage::check(config).err());
    faults.extend(log_filter(config).err());
    let store = config.get(&options::RAFT_LOG_STORE).unwrap_or_default();
    if let Err(error) = store.parse::<LogStoreKind>() {
        faults.push(ConfigError::Invalid {
            key: options::RAFT_LOG_STORE.info.key,
            value: store,
            reason: error.to_string(),
        });
    }
    faults
}

fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn read(path: &Path) -> Result<ParsedFile, Failure> {
    let shown = path.display().to_string();
    let unread = |reason: String| Failure::usage(format!("cannot read configuration file {shown}: {reason}"));
    let bytes = std::fs::read(path).map_err(|e| unread(e.to_string()))?;
    let text = decode(&bytes).map_err(|e| unread(e.to_string()))?;
    parse(&shown, &text).map_err(|e| Failure::usage(e.to_string()))
}

#[cfg(test)]
mod tests;
