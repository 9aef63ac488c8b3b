//! The files of profiles: `~/.aws/config` and `~/.aws/credentials`.

use crate::{AwsEnvironment, AwsError};
use aws_config::profile::ProfileSet;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_types::os_shim_internal::{Env, Fs};
use std::io::ErrorKind;

/// A setting with one of these in its name is about credentials, also if the rest is misspelt.
const CREDENTIAL_WORDS: [&str; 10] = [
    "access_key",
    "accesskey",
    "secret",
    "session_token",
    "role_arn",
    "source_profile",
    "credential",
    "web_identity",
    "sso_",
    "login_session",
];

/// The contents of both files. The library would read them on the caller's thread, and skip one that it cannot read.
pub(crate) struct AwsProfiles {
    texts: Vec<(EnvConfigFileKind, String)>,
    /// The files that were looked for.
    pub paths: Vec<String>,
    /// Whether the files have anything but comments. The library drops sections whose headers it does not accept.
    pub has_content: bool,
}

impl AwsProfiles {
    /// Blocks. If the user has named a profile, a file that may hold it must be readable.
    pub(crate) fn read(environment: &AwsEnvironment, is_profile_named: bool) -> Result<Self, AwsError> {
        let mut texts = Vec::new();
        let mut paths = Vec::new();
        let mut has_content = false;
        for (variable, name, kind) in [
            ("AWS_CONFIG_FILE", "config", EnvConfigFileKind::Config),
            (
                "AWS_SHARED_CREDENTIALS_FILE",
                "credentials",
                EnvConfigFileKind::Credentials,
            ),
        ] {
            let named = environment.get(variable);
            let path = named.map_or_else(|| format!("~/.aws/{name}"), str::to_owned);
            let path = match (path.strip_prefix("~/"), environment.get("HOME")) {
                (Some(rest), Some(home)) => format!("{home}/{rest}"),
                (Some(_), None) => continue,
                (None, _) => path.clone(),
            };
            match std::fs::read(&path) {
                Ok(bytes) => {
                    let text = without_comments(&encoding_rs::UTF_8.decode(&bytes).0);
                    has_content |= !text.trim().is_empty();
                    texts.push((kind, text));
                }
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                // A service can inherit the home of another user.
                Err(error) if named.is_none() && !is_profile_named => {
                    tracing::warn!(%error, path, "cannot read AWS profiles")
                }
                Err(error) => {
                    return Err(AwsError::Settings(format!(
                        "cannot read {path} ({variable}): {error}"
                    )));
                }
            }
            paths.push(path);
        }
        Ok(Self {
            texts,
            paths,
            has_content,
        })
    }

    pub(crate) fn files(&self) -> EnvConfigFiles {
        let mut files = EnvConfigFiles::builder().with_contents(EnvConfigFileKind::Config, "");
        for (kind, text) in &self.texts {
            files = files.with_contents(*kind, text.clone());
        }
        files.build()
    }

    /// The names of the settings about credentials that a person would read in a profile's sections.
    pub(crate) fn credential_settings<'a>(&'a self, profile: &'a str) -> impl Iterator<Item = String> + 'a {
        let lines = self
            .texts
            .iter()
            .flat_map(move |(_, text)| settings_of(text, profile));
        let names = lines.filter_map(|(_, name)| name);
        names.filter(|name| {
            CREDENTIAL_WORDS
                .iter()
                .any(|word| name.replace('-', "_").contains(word))
        })
    }

    /// Refuses a profile if the library has dropped a credential setting of it, or of a profile that it takes its keys from.
    pub(crate) fn require_all_credential_settings(
        &self,
        parsed: &ProfileSet,
        name: &str,
    ) -> Result<(), AwsError> {
        let chain = std::iter::successors(Some(name), |name| parsed.get_profile(name)?.get("source_profile"));
        // The chain may be a loop.
        for name in chain.take(parsed.profiles().count() + 1) {
            let has = |setting: &str| {
                parsed
                    .get_profile(name)
                    .is_some_and(|own| own.get(setting).is_some())
            };
            if let Some(setting) = self.credential_settings(name).find(|setting| !has(setting)) {
                return Err(AwsError::Settings(format!(
                    "cannot read the setting '{setting}' of the AWS profile '{name}' in [{}]; write it as `name = value`, remove \
                     the indentation, and give the profile one section without quotes: `[default]` or `[profile NAME]` in the \
                     config file, or `[NAME]` in the credentials file",
                    self.paths.join(", ")
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn remove_setting(&mut self, profile: &str, setting: &str) {
        for (_, text) in &mut self.texts {
            let others = settings_of(text, profile).filter(|(_, name)| name.as_deref() != Some(setting));
            *text = others.map(|(line, _)| line).collect::<Vec<_>>().join("\n");
        }
    }

    pub(crate) async fn parse(&self) -> Result<ProfileSet, AwsError> {
        let parsed = aws_config::profile::load(&Fs::real(), &Env::real(), &self.files(), None).await;
        parsed.map_err(|error| {
            let paths = self.paths.join(", ");
            AwsError::of_library(&error).within(&format!(
                "invalid AWS profiles in [{paths}]; write `[NAME]` or `name = value` on each line, without indentation"
            ))
        })
    }
}

/// Each line of a file, with the name of its setting if it belongs to `profile`. Unlike the library, this ignores indentation,
/// quotes and the prefix `profile`, and ends a name at a colon.
fn settings_of<'a>(text: &'a str, profile: &'a str) -> impl Iterator<Item = (&'a str, Option<String>)> {
    let mut is_inside = false;
    text.lines().map(move |line| {
        let Some(header) = line.trim_start().strip_prefix('[') else {
            let name = line.trim_start().split(['=', ':', ' ', '\t']).next();
            return (line, name.filter(|_| is_inside).map(str::to_ascii_lowercase));
        };
        let header = header.split(']').next().unwrap_or_default().trim();
        let name = match header.split_once([' ', '\t']) {
            Some(("profile", name)) => name,
            _ => header,
        };
        is_inside = name.trim().trim_matches(['"', '\'']) == profile;
        (line, None)
    })
}

/// The library takes an indented comment for the continuation of a value. Lines keep their numbers.
fn without_comments(text: &str) -> String {
    let is_comment = |line: &str| line.trim_start().starts_with(['#', ';']);
    let lines = text.lines().map(|line| if is_comment(line) { "" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}
