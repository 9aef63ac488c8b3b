//! Maps a client's Kerberos principal to its `sasl` identity, as ZooKeeper does. Pure.
//!
//! The first matching rule of `auth_to_local` gives the user's name. The principal's host and realm are appended, unless they
//! are removed. A principal without a rule is its own identity, so a user of another realm never gets a local user's rights.

use holdfast_common::config::{ConfigError, Configuration, options};
use regex::Regex;

/// `s/pattern/replacement/`, with an optional `g`.
struct NameSubstitution {
    pattern: Regex,
    replacement: String,
    /// 0 for all matches.
    matches_max: usize,
}

enum NameRule {
    /// `DEFAULT`: the first component of a principal of the default realm.
    Default,
    /// `RULE:[components:format](filter)s/…/…/`. In the format, `$0` is the realm, and `$1` and `$2` are the components.
    Custom {
        components: usize,
        format: String,
        filter: Option<Regex>,
        substitution: Option<NameSubstitution>,
    },
}

/// `None` if the format refers to a part that does not exist.
fn expand(format: &str, parts: &[&str]) -> Option<String> {
    let mut pieces = format.split('$');
    let mut text = pieces.next()?.to_owned();
    for piece in pieces {
        let literal = piece.trim_start_matches(|next: char| next.is_ascii_digit());
        let index: usize = piece.strip_suffix(literal)?.parse().ok()?;
        text.push_str(parts.get(index)?);
        text.push_str(literal);
    }
    Some(text)
}

impl NameRule {
    /// The rule at the start of a text, and the rest.
    fn parse(text: &str) -> Option<(Self, &str)> {
        if let Some(rest) = text.strip_prefix("DEFAULT") {
            return Some((Self::Default, rest));
        }
        let (components, rest) = text.strip_prefix("RULE:[")?.split_once(':')?;
        let components = usize::from(components.parse::<u8>().ok()?);
        let (format, mut rest) = rest.split_once(']')?;
        expand(format, &vec![""; components + 1])?;
        let mut filter = None;
        if let Some(opened) = rest.strip_prefix('(') {
            let (pattern, behind) = opened.split_once(')')?;
            filter = Some(Regex::new(&format!("^(?:{pattern})$")).ok()?);
            rest = behind;
        }
        let mut substitution = None;
        if let Some(opened) = rest.strip_prefix("s/") {
            let (pattern, behind) = opened.split_once('/')?;
            let (replacement, behind) = behind.split_once('/')?;
            // Java reads `$1a` as the group 1 and a letter.
            let delimit =
                |text: String, group: u8| text.replace(&format!("${group}"), &format!("${{{group}}}"));
            substitution = Some(NameSubstitution {
                pattern: Regex::new(pattern).ok()?,
                replacement: (0..10).fold(replacement.to_owned(), delimit),
                matches_max: usize::from(!behind.starts_with('g')),
            });
            rest = behind.strip_prefix('g').unwrap_or(behind);
        }
        let rule = Self::Custom {
            components,
            format: format.to_owned(),
            filter,
            substitution,
        };
        Some((rule, rest))
    }

    /// `parts` are the realm and the components.
    fn apply(&self, parts: &[&str], default_realm: Option<&str>) -> Option<String> {
        match self {
            Self::Default => match parts {
                [realm, user, ..] if default_realm == Some(*realm) => Some((*user).to_owned()),
                _ => None,
            },
            Self::Custom {
                components,
                format,
                filter,
                substitution,
            } => {
                let name = expand(format, parts)?;
                if parts.len() != components + 1
                    || filter.as_ref().is_some_and(|filter| !filter.is_match(&name))
                {
                    return None;
                }
                Some(match substitution {
                    Some(by) => by
                        .pattern
                        .replacen(&name, by.matches_max, by.replacement.as_str())
                        .into_owned(),
                    None => name,
                })
            }
        }
    }
}

/// The `zookeeper.kerberos.*` settings.
pub(crate) struct PrincipalMapping {
    rules: Vec<NameRule>,
    default_realm: Option<String>,
    removes_host: bool,
    removes_realm: bool,
}

impl PrincipalMapping {
    pub(crate) fn read(config: &Configuration, default_realm: Option<String>) -> Result<Self, ConfigError> {
        let text = config.get(&options::ZOOKEEPER_AUTH_TO_LOCAL)?;
        let mut rules = Vec::new();
        let mut rest = text.trim();
        while !rest.is_empty() {
            let (rule, behind) = NameRule::parse(rest).ok_or_else(|| ConfigError::Invalid {
                key: options::ZOOKEEPER_AUTH_TO_LOCAL.info.key,
                value: text.clone(),
                reason: format!(
                    "expected DEFAULT or a rule like RULE:[2:$1@$0](.*@REALM)s/@.*// at '{rest}'"
                ),
            })?;
            rules.push(rule);
            rest = behind.trim_start();
        }
        Ok(Self {
            rules,
            default_realm,
            removes_host: config.get(&options::ZOOKEEPER_REMOVE_HOST)?,
            removes_realm: config.get(&options::ZOOKEEPER_REMOVE_REALM)?,
        })
    }

    pub(crate) fn identity(&self, principal: &str) -> String {
        self.shorten(principal).unwrap_or_else(|| principal.to_owned())
    }

    fn shorten(&self, principal: &str) -> Option<String> {
        let (name, realm) = principal.split_once('@')?;
        let parts = Vec::from_iter(std::iter::once(realm).chain(name.split('/')));
        // A backslash escapes a separator, which then separates nothing.
        if parts.len() > 3 || principal.contains('\\') {
            return None;
        }
        let default_realm = self.default_realm.as_deref();
        let user = self
            .rules
            .iter()
            .find_map(|rule| rule.apply(&parts, default_realm));
        let mut identity = user.filter(|user| !user.contains(['/', '@']))?;
        if let Some(host) = parts.get(2).filter(|_| !self.removes_host) {
            identity.push('/');
            identity.push_str(host);
        }
        if !self.removes_realm {
            identity.push('@');
            identity.push_str(realm);
        }
        Some(identity)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn mapping(rules: &str, removed: &[&str]) -> Result<PrincipalMapping, ConfigError> {
        let mut config = Configuration::new();
        config.set("zookeeper.kerberos.auth-to-local", rules)?;
        for part in removed {
            config.set(
                &format!("zookeeper.kerberos.remove-{part}-from-principal"),
                "true",
            )?;
        }
        PrincipalMapping::read(&config, Some("HOME".to_owned()))
    }

    #[test]
    fn host_and_realm_are_removed_only_from_principals_with_a_rule() {
        let identity =
            |removed: &[&str], principal: &str| mapping("DEFAULT", removed).unwrap().identity(principal);
        assert_eq!(identity(&[], "hbase/n1@HOME"), "hbase/n1@HOME");
        assert_eq!(identity(&["host"], "hbase/n1@HOME"), "hbase@HOME");
        assert_eq!(identity(&["realm"], "hbase/n1@HOME"), "hbase/n1");
        assert_eq!(identity(&["host", "realm"], "hbase/n1@HOME"), "hbase");
        assert_eq!(identity(&["host", "realm"], "ann@HOME"), "ann");
        for unchanged in [
            "hbase/n1@OTHER",
            "hbase/a/b@HOME",
            "hbase\\/n1@HOME",
            "ann\\@HOME@OTHER",
        ] {
            assert_eq!(identity(&["host", "realm"], unchanged), unchanged);
        }
    }

    #[test]
    fn the_first_matching_rule_gives_the_name() {
        let rules =
            "RULE:[1:$1@$0](.*@OTHER)s/@.*// RULE:[2:$1](h.*)s/(b)/$1x/g\nRULE:[2:$1@$0](kafka@HOME) DEFAULT";
        let mapping = mapping(rules, &["host", "realm"]).unwrap();
        for (principal, identity) in [
            ("ann@OTHER", "ann"),
            ("ann@OTHER.ORG", "ann@OTHER.ORG"),
            ("ann/n1@OTHER", "ann/n1@OTHER"),
            ("hbb/n1@ANY", "hbxbx"),
            ("hbb@HOME", "hbb"),
            ("$0@OTHER", "$0"),
            // The rule's result is not a plain name.
            ("kafka/n1@HOME", "kafka/n1@HOME"),
        ] {
            assert_eq!(mapping.identity(principal), identity, "{principal}");
        }
    }

    #[test]
    fn an_invalid_rule_is_quoted() {
        for rule in [
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1]([)",
            "RULE:[1:$1]s/a",
            "default",
        ] {
            let error = mapping(&format!("DEFAULT {rule}"), &[])
                .err()
                .unwrap()
                .to_string();
            assert!(error.contains(&format!("at '{rule}'")), "{error}");
        }
    }
}
