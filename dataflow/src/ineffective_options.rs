//! Finds the options that are accepted and have no effect, from their declarations. Pure.
//!
//! The planner warns of each. One that asks for encryption or authentication, or has a `${…}` reference that nothing
//! resolves, also keeps a new job from starting. A job that runs or is restored keeps working, so no connector rejects it.

use crate::connector::ConnectorRegistry;
use crate::graph::{JobGraph, TableSpec};
use crate::operator::OperatorSpec;
use crate::option_table::{OptionEffect, OptionTable, declaration_of};
use holdfast_common::config::options::{JOB_NAME, SAVEPOINT_DIR};
use holdfast_common::secrets::{self, REFERENCES, references};
use std::collections::BTreeMap;
use std::fmt;

/// How the words in the keys of options for encryption and authentication begin.
const SECURITY_WORDS: &str = "assume authenticat authoriz cipher credential crypto encrypt gss jaas kerberos keystore keytab kms \
                              krb oauth password sasl secret security signer signing sigv4 sse ssl tls truststore";
/// After these words, a key has the names of the user's columns or tables.
const NAME_MARKERS: [&str; 2] = ["column", "overrides"];

/// Why an option has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoEffectCause {
    /// The table's format does not have it.
    Unknown {
        /// The most similar key that the format has.
        nearest: Option<String>,
    },
    /// It is ignored, with this description.
    Ignored(&'static str),
    /// It needs another option to have one of some values.
    Needs {
        /// The other option.
        key: String,
        values: &'static [&'static str],
    },
    /// Nothing resolves a reference in its value, which would be taken as plain text.
    Unresolved {
        /// As it may be shown.
        reference: String,
    },
}

/// An option that is accepted and has no effect. It is displayed as its warning, which has no value of an option
/// apart from a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IneffectiveOption {
    pub key: String,
    /// If only a parameter of the URL in its value has no effect, the parameter's name.
    pub parameter: Option<String>,
    pub cause: NoEffectCause,
    /// It asks for encryption or authentication, or has an unresolved reference, so a new job is refused.
    pub is_refused: bool,
}

impl IneffectiveOption {
    /// An option that is refused if its key and value ask for encryption or authentication.
    #[must_use]
    pub fn new(key: &str, value: &str, cause: NoEffectCause) -> Self {
        let is_off = ["", "false", "none", "no", "disable", "disabled", "simple"]
            .contains(&value.trim().to_lowercase().as_str());
        Self {
            key: key.to_owned(),
            parameter: None,
            cause,
            is_refused: !is_off && is_security_key(key),
        }
    }

    /// The option if its value has a `${…}` that stays as it is. `is_resolved` says whether `${env:…}` and `${file:…}` are
    /// resolved in it. `$${` is no reference.
    #[must_use]
    pub fn unresolved(key: &str, value: &str, is_resolved: bool) -> Option<Self> {
        let is_known = |text: &&str| REFERENCES.iter().any(|start| text.starts_with(start));
        let shown = secrets::shown(key, value);
        // A password or the expression of a generated column may contain any text.
        let other = references(&shown).find(|text| !is_known(text) && !key.starts_with("fields."));
        let is_whole = |secret: &String| {
            references(secret).any(|text| text == secret.as_str() && text.ends_with('}') && !is_known(&text))
        };
        let has_whole = secrets::within(key, value).iter().any(is_whole);
        let known = references(value).find(|text| is_known(text) && !is_resolved);
        let reference = known.or(other).or(has_whole.then_some("${…}"))?;
        Some(Self {
            key: key.to_owned(),
            parameter: None,
            cause: NoEffectCause::Unresolved {
                reference: reference.to_owned(),
            },
            is_refused: true,
        })
    }

    /// Those of the `given` options that have no effect according to the tables. Keys that no table has are left out.
    #[must_use]
    pub fn among(given: &BTreeMap<String, String>, tables: &[OptionTable]) -> Vec<Self> {
        let judge = |(key, value): (&String, &String)| {
            let declared = declaration_of(tables, key)?;
            let (option, prefix) = (declared.option, declared.prefix);
            let other_keys: Vec<String> = option
                .needs_keys
                .iter()
                .map(|other| format!("{prefix}{other}"))
                .collect();
            let mut other_values = other_keys.iter().filter_map(|other| given.get(other));
            let is_met = other_values.any(|text| may_have(text, option.needs_values));
            if !is_met && let Some(other) = other_keys.first() {
                let cause = NoEffectCause::Needs {
                    key: other.clone(),
                    values: option.needs_values,
                };
                return Some(Self::new(key, value, cause));
            }
            let mut ignored = Self::new(key, value, NoEffectCause::Ignored(option.description));
            // Declaring a key as ignored by its full name says that nothing is less protected without it.
            ignored.is_refused &= declared.is_pattern;
            (option.effect == OptionEffect::Ignored).then_some(ignored)
        };
        given.iter().filter_map(judge).collect()
    }

    /// The same for the options of a table. A declaration can depend on its `connector`.
    #[must_use]
    pub fn of_table(table: &TableSpec, tables: &[OptionTable]) -> Vec<Self> {
        let mut given = table.options.clone();
        given.insert("connector".to_owned(), table.connector.clone());
        let mut found = Self::among(&given, tables);
        found.retain(|option| !crate::options::COMMON_KEYS.contains(&option.key.as_str()));
        found
    }
}

impl fmt::Display for IneffectiveOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        match (&self.parameter, &self.cause) {
            (_, NoEffectCause::Unresolved { reference }) => {
                return write!(
                    f,
                    "the reference {reference} in '{key}' is not resolved, so a new job that uses it is refused: write the \
                     value out; only secrets, users and addresses take ${{env:NAME}} or ${{file:/path}}"
                );
            }
            (Some(name), _) => write!(f, "the parameter '{name}' in '{key}' has no effect")?,
            (None, NoEffectCause::Unknown { .. }) => {
                write!(f, "the unknown format option '{key}' has no effect")?
            }
            (None, _) => write!(f, "the option '{key}' has no effect")?,
        }
        match &self.cause {
            NoEffectCause::Unknown { .. } | NoEffectCause::Unresolved { .. } => {}
            NoEffectCause::Ignored(description) => {
                let reason = description.strip_prefix("Ignored").unwrap_or_default();
                f.write_str(&reason.trim_end_matches('.').replace('`', "'"))?;
            }
            NoEffectCause::Needs { key, values } => write!(f, " unless '{key}' is {}", values.join(" or "))?,
        }
        if self.is_refused {
            f.write_str("; it asks for encryption or authentication, so a new job that uses it is refused: correct or remove it")?;
        }
        match &self.cause {
            NoEffectCause::Unknown {
                nearest: Some(nearest),
            } => write!(f, "; did you mean '{nearest}'?"),
            _ => Ok(()),
        }
    }
}

/// Whether a value contains one of these, or is a reference that only a worker resolves.
fn may_have(text: &str, values: &[&str]) -> bool {
    let lower = text.to_lowercase();
    let is_contained = |value: &&str| lower.contains(&value.trim_end_matches('…').to_lowercase());
    values.iter().any(is_contained) || REFERENCES.iter().any(|start| text.contains(start))
}

fn is_security_key(key: &str) -> bool {
    // The parameters of JDBC drivers are in camel case.
    let mut spaced = String::new();
    let mut follows_lower = false;
    for c in key.chars() {
        if follows_lower && c.is_ascii_uppercase() {
            spaced.push('.');
        }
        follows_lower = c.is_ascii_lowercase();
        spaced.push(c.to_ascii_lowercase());
    }
    let spaced = spaced
        .replace("key.store", "keystore")
        .replace("trust.store", "truststore");
    let words = spaced.split(|c: char| !c.is_ascii_alphanumeric());
    let mut words = words.take_while(|word| !NAME_MARKERS.contains(word));
    words.any(|word| word == "auth" || SECURITY_WORDS.split(' ').any(|start| word.starts_with(start)))
}

impl JobGraph {
    /// The settings that would take a reference as a name. They keep this job from starting as a new one.
    #[must_use]
    pub fn refused_settings(&self) -> Vec<IneffectiveOption> {
        let names = [JOB_NAME.info.key, SAVEPOINT_DIR.info.key].into_iter();
        names
            .filter_map(|key| IneffectiveOption::unresolved(key, self.settings.get(key)?, false))
            .collect()
    }

    /// The options that keep this job from starting as a new one, each after its table's name.
    #[must_use]
    pub fn refused_options(&self, registry: &dyn ConnectorRegistry) -> Vec<(&str, IneffectiveOption)> {
        let mut refused = Vec::new();
        for operator in self.vertices.iter().flat_map(|vertex| &vertex.chain) {
            let table: &TableSpec = match &operator.spec {
                OperatorSpec::Source(source) => &source.table,
                OperatorSpec::LookupJoin(lookup) => &lookup.table,
                OperatorSpec::Sink(table) => table,
                _ => continue,
            };
            for table in std::iter::once(table).chain(table.side_tables()) {
                let options = registry.ineffective_options(table).into_iter();
                let options = options.filter(|option| option.is_refused);
                refused.extend(options.map(|option| (table.name.as_str(), option)));
            }
        }
        refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_for_encryption_and_authentication_are_known_by_their_words() {
        for key in [
            "s3.sse.type",
            "fs.s3a.server-side-encryption-algorithm",
            "properties.sasl.kerberos.service.name",
            "client.assume-role.arn",
            "enabledTLSProtocols",
            "clientCertificateKeyStoreUrl",
            "gssEncMode",
            "requireAuth",
            "parquet.encryption.column.keys",
        ] {
            assert!(is_security_key(key), "{key}");
        }
        for key in [
            "author",
            "classloader.order",
            "properties.session.timeout.ms",
            "allowPublicKeyRetrieval",
            "write.metadata.metrics.column.password",
        ] {
            assert!(!is_security_key(key), "{key}");
        }
    }
}
