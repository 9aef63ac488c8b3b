//! The profiles in `~/.aws/config` and `~/.aws/credentials`.

use crate::{AwsEnvironment, AwsError};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

/// Far more than thousands of profiles take.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The settings of one profile by their names in lower case. None is empty.
pub(crate) type AwsProfile = BTreeMap<String, String>;

#[derive(Default)]
pub(crate) struct AwsProfiles {
    by_name: BTreeMap<String, AwsProfile>,
    /// The files that were looked for.
    pub paths: Vec<String>,
}

impl AwsProfiles {
    /// Reads both files. A setting in the credentials file overrides the same one in the config file.
    pub(crate) fn read(environment: &AwsEnvironment) -> Result<Self, AwsError> {
        let mut profiles = Self::default();
        for (variable, name) in [
            ("AWS_CONFIG_FILE", "config"),
            ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        ] {
            let named = environment.get(variable);
            let path = named.map_or_else(|| format!("~/.aws/{name}"), str::to_owned);
            let path = match (path.strip_prefix("~/"), environment.get("HOME")) {
                (Some(rest), Some(home)) => format!("{home}/{rest}"),
                (Some(_), None) => continue,
                (None, _) => path.clone(),
            };
            match read_text(&path) {
                Ok(text) => profiles.add(&text, name == "config"),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                // A service can inherit the home of another user.
                Err(error) if named.is_none() => tracing::warn!(%error, path, "cannot read AWS profiles"),
                Err(error) => {
                    return Err(AwsError::Settings(format!(
                        "cannot read {path} ({variable}): {error}"
                    )));
                }
            }
            profiles.paths.push(path);
        }
        Ok(profiles)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&AwsProfile> {
        self.by_name.get(name)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Adds the profiles of a file. The config file has `[profile NAME]` and other kinds of sections.
    pub(crate) fn add(&mut self, text: &str, is_config: bool) {
        let mut section: Option<String> = None;
        // Lines that are indented further than a setting belong to its value, like the settings of one service.
        let mut setting_indent = usize::MAX;
        for line in text.trim_start_matches('\u{feff}').lines() {
            let indent = line.len() - line.trim_start().len();
            let line = line.trim();
            if line.is_empty() || line.starts_with(['#', ';']) || indent > setting_indent {
                continue;
            }
            if let Some((header, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                let name = match header.trim() {
                    name if !is_config || name == "default" => Some(name),
                    header => header
                        .strip_prefix("profile ")
                        .map(|name| name.trim().trim_matches('"')),
                };
                section = name.map(str::to_owned);
                setting_indent = usize::MAX;
                if let Some(name) = &section {
                    self.by_name.entry(name.clone()).or_default();
                }
            } else if let Some((key, value)) = line.split_once(['=', ':']) {
                setting_indent = indent;
                let profile = section.as_ref().and_then(|name| self.by_name.get_mut(name));
                if let Some(profile) = profile.filter(|_| !value.trim().is_empty()) {
                    profile.insert(key.trim().to_lowercase(), value.trim().to_owned());
                }
            }
        }
    }
}

/// A file of profiles, or one with a token. Blocks.
pub(crate) fn read_text(path: &str) -> io::Result<String> {
    if std::fs::metadata(path)?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it is larger than {FILE_BYTES_MAX} bytes"
        )));
    }
    std::fs::read_to_string(path)
}
