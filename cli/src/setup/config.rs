//! Loads a process's configuration from file, environment and flags. All errors are reported at once, each with its origin.

use super::logging::log_filter;
use super::zoo_cfg;
use crate::args::CoordinatorArgs;
use crate::error::CliError;
use holdfast_common::config::file::{ParsedFile, decode, parse};
use holdfast_common::config::load::{
    Entry, LoadError, Loaded, assemble, from_environment, from_flag, in_order,
};
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_raft::{LogStoreKind, StartError};
use holdfast_runtime::kerberos::KerberosLogin;
use std::path::Path;

/// The settings of a process: file, then environment, then flags.
///
/// # Errors
/// With exit code 2 and every invalid setting.
pub fn load(file: Option<&Path>, flags: &[String]) -> Result<Loaded, CliError> {
    load_over(ParsedFile::default(), file, flags)
}

/// As [`load`], on top of the settings of another file.
///
/// # Errors
/// As [`load`].
pub fn load_over(mut base: ParsedFile, file: Option<&Path>, flags: &[String]) -> Result<Loaded, CliError> {
    let ParsedFile { entries, errors } = sources(file, flags)?;
    base.entries.extend(entries);
    base.errors.extend(errors);
    validated(&base.entries, base.errors)
}

/// The settings of a coordinator, and the warnings about them and its `zoo.cfg`.
///
/// # Errors
/// As [`load`].
pub fn load_coordinator(args: &CoordinatorArgs) -> Result<(Loaded, Vec<String>), CliError> {
    let (loaded, mut warnings) = match &args.zoo_cfg {
        Some(path) => zoo_cfg::load(path, &args.process)?,
        None => (
            load(args.process.config.as_deref(), &args.process.define)?,
            Vec::new(),
        ),
    };
    warnings.extend(rpc_port_warning(&loaded.config));
    if loaded
        .unused
        .iter()
        .any(|key| key.starts_with("metrics.reporter"))
    {
        warnings.push(
            "no metrics reporter is needed: Prometheus scrapes /metrics on each coordinator's REST port"
                .to_owned(),
        );
    }
    Ok((loaded, warnings))
}

/// Warns if the coordinator binds the default port while its peers connect to another. A port that is set may be forwarded.
fn rpc_port_warning(config: &Configuration) -> Option<String> {
    let port_key = options::JOBMANAGER_PORT.info.key;
    let binds_default = config.is_set(options::JOBMANAGER_ADDRESS.info.key)
        && !config.is_set(port_key)
        && !config.is_set(options::JOBMANAGER_BIND_PORT.info.key);
    let bound = config.get(&options::JOBMANAGER_PORT).ok()?;
    let (_, address) = validation::own_entry(config).ok()?;
    let advertised: u16 = address.rsplit_once(':')?.1.parse().ok()?;
    (binds_default && advertised != bound).then(|| {
        format!("this coordinator listens on port {bound}, but its peers connect to {address}; set {port_key}: {advertised}")
    })
}

/// What the file, the environment and the flags say, not checked yet.
pub(crate) fn sources(file: Option<&Path>, flags: &[String]) -> Result<ParsedFile, CliError> {
    let ParsedFile {
        mut entries,
        mut errors,
    } = file.map(read).transpose()?.unwrap_or_default();
    let (variables, unknown) = from_environment(variables());
    entries.extend(variables);
    errors.extend(unknown);
    for flag in flags {
        match from_flag(flag) {
            Ok(mut entry) => {
                zoo_cfg::rename_max_buffer(&mut entry);
                entries.push(entry);
            }
            Err(error) => errors.push(error),
        }
    }
    Ok(ParsedFile { entries, errors })
}

/// The settings of a file alone.
///
/// # Errors
/// As [`load`].
pub fn load_file(path: &Path) -> Result<Loaded, CliError> {
    let parsed = read(path)?;
    validated(&parsed.entries, parsed.errors)
}

pub(crate) fn validated(entries: &[Entry], mut errors: Vec<LoadError>) -> Result<Loaded, CliError> {
    let (loaded, invalid) = assemble(entries);
    // What is rejected counts as not set, and what belongs to it may only seem wrong then.
    let family = |key: &str| key.split('.').next().unwrap_or_default().to_owned();
    let invalid_families: Vec<String> = invalid.iter().filter_map(LoadError::key).map(family).collect();
    let found = validation_errors(&loaded.config).into_iter();
    let found = found.filter(|error| !invalid_families.contains(&family(error.key())));
    errors.extend(invalid);
    errors.extend(found.map(|error| loaded.locate(error)));
    match errors.is_empty() {
        true => Ok(loaded),
        false => Err(CliError::invalid(in_order(errors))),
    }
}

/// Everything for which a start would refuse these settings, if nothing else is added.
fn validation_errors(config: &Configuration) -> Vec<ConfigError> {
    let mut validation_errors = validation::errors(config);
    validation_errors.extend(holdfast_storage::check(config).err());
    validation_errors.extend(KerberosLogin::from_config(config).err());
    validation_errors.extend(log_filter(config).err());
    let store = config.get(&options::RAFT_LOG_STORE).unwrap_or_default();
    let refusal = match store.parse::<LogStoreKind>() {
        Ok(kind) => (!kind.is_built_in()).then(|| StartError::LogStore(kind).to_string()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(reason) = refusal {
        validation_errors.push(ConfigError::Invalid {
            key: options::RAFT_LOG_STORE.info.key,
            value: store,
            reason,
        });
    }
    validation_errors
}

fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// What a file says, not checked yet.
///
/// # Errors
/// If it cannot be read or is not YAML.
pub fn read(path: &Path) -> Result<ParsedFile, CliError> {
    let shown = path.display().to_string();
    let unread =
        |reason: String| CliError::usage(format!("failed to read configuration file {shown}: {reason}"));
    let bytes = std::fs::read(path).map_err(|e| unread(e.to_string()))?;
    let text = decode(&bytes).map_err(|e| unread(e.to_string()))?;
    parse(&shown, &text).map_err(CliError::invalid)
}

#[cfg(test)]
mod tests;
