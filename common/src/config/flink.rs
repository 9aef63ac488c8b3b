//! Flink's keys that Holdfast does not define: deprecated names, keys without effect, and unsupported keys.

use super::{ConfigError, ConfigValue, OptionInfo, options};
use crate::location::Location;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// Names and what becomes of them.
const TABLE: &str = include_str!("flink-keys.txt");

/// Prefixes under which Flink's file systems read the settings of S3.
const S3_PREFIXES: [&str; 5] = ["s3.", "s3a.", "fs.s3a.", "presto.s3.", "hive.s3."];

/// The table by name: the present name of an old one, or nothing.
fn table() -> &'static BTreeMap<&'static str, Option<&'static str>> {
    static PARSED: OnceLock<BTreeMap<&'static str, Option<&'static str>>> = OnceLock::new();
    PARSED.get_or_init(|| {
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        let entry = |line: &'static str| match line.split_once(" = ") {
            Some((old, new)) => (old, Some(new)),
            None => (line, None),
        };
        let aliases = options::ALIASES
            .iter()
            .map(|(alias, info)| (*alias, Some(info.key)));
        lines.map(entry).chain(aliases).collect()
    })
}

/// All names, without the wildcard prefixes.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    table().keys().copied().filter(|name| !name.ends_with('*'))
}

/// The name that a key has now; its own unless it is deprecated.
#[must_use]
pub fn canonical_name(key: &str) -> &str {
    // Early versions of the Flink Kubernetes Operator need this prefix, and later ones still accept it.
    let key = key
        .strip_prefix("kubernetes.operator.")
        .filter(|rest| rest.starts_with(options::AUTOSCALER_PREFIX))
        .unwrap_or(key);
    table().get(key).copied().flatten().unwrap_or(key)
}

/// Whether Flink has exactly this key.
pub(super) fn has(key: &str) -> bool {
    table().contains_key(key)
}

/// Whether Flink takes any key below one of these.
pub(super) fn has_above(key: &str) -> bool {
    let dots = key.match_indices('.').map(|(at, _)| at);
    dots.filter_map(|at| key.get(..=at))
        .any(|above| table().contains_key(format!("{above}*").as_str()))
}

/// A key of Flink's that promises protection, or changes results, and does not work here.
struct UnsupportedKey {
    keys: &'static [&'static str],
    /// Values, in whatever case, that ask for nothing.
    harmless: &'static [&'static str],
    /// What is so here, and what to do.
    reason: &'static str,
}

const UNSUPPORTED_KEYS: &[UnsupportedKey] = &[
    UnsupportedKey {
        keys: &["security.ssl.enabled"],
        harmless: &["false"],
        reason: "set 'security.ssl.internal.enabled' and 'security.ssl.rest.enabled' instead, each with its own keystore and truststore",
    },
    UnsupportedKey {
        keys: &["fs.default-scheme"],
        harmless: &["", "file:", "file:/", "file://", "file:///"],
        reason: "paths without a scheme are always local; write the scheme in other paths, such as hdfs:///… or s3://bucket/…, and remove this key",
    },
    UnsupportedKey {
        keys: &["table.sql-dialect"],
        harmless: &["default"],
        reason: "only Flink's default SQL dialect is supported; remove this key",
    },
    UnsupportedKey {
        keys: &["table.exec.legacy-cast-behaviour"],
        harmless: &["disabled"],
        reason: "CAST fails on a value that it cannot convert; write TRY_CAST where NULL is wanted, and remove this key",
    },
    UnsupportedKey {
        keys: &["table.exec.sink.not-null-enforcer"],
        harmless: &["error"],
        reason: "rows with NULL in a NOT NULL column are never dropped; write WHERE … IS NOT NULL, and remove this key",
    },
    UnsupportedKey {
        keys: &[
            "table.exec.sink.type-length-enforcer",
            "table.exec.sink.nested-constraint-enforcer",
        ],
        harmless: &["ignore"],
        reason: "values are written at their full length; shorten them in the query, and remove this key",
    },
    UnsupportedKey {
        keys: &["table.exec.sort.default-limit"],
        harmless: &["-1"],
        reason: "every row is kept; write LIMIT in the query, and remove this key",
    },
    UnsupportedKey {
        keys: &["table.column-expansion-strategy"],
        harmless: &["", "[]"],
        reason: "SELECT * takes every column; name the columns in the query, and remove this key",
    },
];

const ENCRYPTION: &str = "objects are written without a request for encryption; let the bucket encrypt by default, and remove this key";

/// Refuses a key that would seem to protect and does not.
///
/// # Errors
/// With what is so here instead, and what to do.
pub(super) fn check_supported(key: &str, value: &str) -> Result<(), ConfigError> {
    let refuse = |reason: &'static str| {
        Err(ConfigError::Unsupported {
            key: key.to_owned(),
            value: value.to_owned(),
            reason,
        })
    };
    let is_harmless = |harmless: &[&str]| harmless.iter().any(|word| word.eq_ignore_ascii_case(value));
    let unsupported = UNSUPPORTED_KEYS
        .iter()
        .find(|unsupported| unsupported.keys.contains(&key));
    if let Some(unsupported) = unsupported.filter(|unsupported| !is_harmless(unsupported.harmless)) {
        return refuse(unsupported.reason);
    }
    let of_s3 = S3_PREFIXES.iter().find_map(|prefix| key.strip_prefix(prefix));
    if of_s3.is_some_and(|name| name.contains("encryption") || name.starts_with("sse."))
        && !is_harmless(&["", "false", "none"])
    {
        return refuse(ENCRYPTION);
    }
    Ok(())
}

/// Values of Flink's for keys that both have, where Holdfast has one way only and results are the same: how checkpoints are
/// made, who elects the leader. They change nothing.
const WITHOUT_EFFECT: &[(&str, &[&str])] = &[
    ("high-availability.type", &["none", "zookeeper", "filesystem"]),
    ("execution.checkpointing.incremental", &["true"]),
    ("execution.checkpointing.mode", &["at_least_once"]),
    ("execution.checkpointing.storage", &["jobmanager"]),
    ("execution.checkpointing.unaligned.enabled", &["true"]),
    ("execution.state-recovery.path", &[""]),
    ("parallelism.default", &["-1"]),
    ("pipeline.max-parallelism", &["-1"]),
];

/// Flink's other words for a value.
const SYNONYMS: &[(&str, &[&str], &str)] = &[
    (
        "state.backend.type",
        &["filesystem", "jobmanager", "memory", "heap"],
        "hashmap",
    ),
    (
        "high-availability.type",
        &["org.apache.flink.kubernetes.highavailability.KubernetesHaServicesFactory"],
        "kubernetes",
    ),
    // The values of its former name, `cluster.evenly-spread-out-slots`.
    ("taskmanager.load-balance.mode", &["true"], "SLOTS"),
    ("taskmanager.load-balance.mode", &["false"], "NONE"),
];

/// The value of one of Holdfast's keys as Holdfast writes it; `None` if it changes nothing.
pub(super) fn translate<'v>(info: &OptionInfo, value: &'v str) -> Option<Cow<'v, str>> {
    let (key, is) = (info.key, |word: &&str| word.eq_ignore_ascii_case(value));
    if let Some((_, _, word)) = SYNONYMS
        .iter()
        .find(|(of, words, _)| *of == key && words.iter().any(is))
    {
        return Some(Cow::Borrowed(word));
    }
    let is_other = WITHOUT_EFFECT
        .iter()
        .any(|(of, words)| *of == key && words.iter().any(is));
    // Flink's is storage that all coordinators share; here the log of each is on its own disk.
    let is_shared =
        key == options::STORAGE_DIR.info.key && value.contains("://") && !value.starts_with("file:");
    let is_many = key == options::CHECKPOINT_CONCURRENT.info.key && value.parse::<u32>().is_ok_and(|n| n > 1);
    // Earlier releases take these keys with any value.
    let strategy = &options::AGG_PHASE_STRATEGY.info;
    let was_ignored = key.starts_with(options::EMIT_PREFIX) || key.starts_with(options::AUTOSCALER_PREFIX);
    let is_unusable = (was_ignored && (info.check)(value).is_err())
        || (key == strategy.key && strategy.allowed.check(strategy.key, value).is_err());
    if is_other || is_shared || is_many || is_unusable {
        return None;
    }
    if [&options::JAVA_OPTS_ALL, &options::JAVA_OPTS_WORKER]
        .iter()
        .any(|option| option.info.key == key)
    {
        return jvm_defaults(value).map(Cow::Owned);
    }
    let directories = [
        &options::TM_TMP_DIR,
        &options::ROCKSDB_DIR,
        &options::LOCAL_BACKUP_DIR,
    ];
    Some(if key == options::CHECKPOINT_DIR.info.key {
        // The storage reports what is no location.
        Location::parse(value).map_or(Cow::Borrowed(value), |location| Cow::Owned(location.to_string()))
    } else if directories.iter().any(|option| option.info.key == key) {
        Cow::Borrowed(first_directory(value))
    } else if info.type_name == <u16 as ConfigValue>::NAME {
        // A range or a list of ports; the first one does.
        Cow::Borrowed(value.split(['-', ',']).next().map_or(value, str::trim))
    } else {
        Cow::Borrowed(value)
    })
}

/// The options of a JVM that set its time zone, locale and encoding, if there are any. The others are meant for Flink's
/// processes, and may hold passwords.
fn jvm_defaults(options: &str) -> Option<String> {
    const PROPERTIES: [&str; 8] = [
        "file.encoding",
        "java.locale.providers",
        "user.country",
        "user.language",
        "user.region",
        "user.script",
        "user.timezone",
        "user.variant",
    ];
    let is_default = |option: &&str| {
        let property = option.strip_prefix("-D").and_then(|rest| rest.split_once('='));
        property.is_some_and(|(name, _)| {
            PROPERTIES.contains(&name.trim_end_matches(".display").trim_end_matches(".format"))
        })
    };
    let unquoted = options.replace(['"', '\''], "");
    let kept: Vec<&str> = unquoted.split_whitespace().filter(is_default).collect();
    (!kept.is_empty()).then(|| kept.join(" "))
}

/// The first of several directories.
fn first_directory(value: &str) -> &str {
    let lists = [",", ";", "|", ":/"];
    let path = value.strip_prefix("file://").unwrap_or(value);
    let end = lists.iter().filter_map(|mark| path.find(mark)).min();
    match end {
        Some(end) if path.starts_with('/') => path.get(..end).map_or(value, str::trim),
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_sorted_and_leads_to_keys_that_exist() {
        let names: Vec<&str> = TABLE.lines().skip_while(|line| line.starts_with('#')).collect();
        assert!(
            names.len() > 1000 && names.len() + options::ALIASES.len() == table().len(),
            "{}",
            names.len()
        );
        let promised = |key: &str| {
            UNSUPPORTED_KEYS
                .iter()
                .any(|unsupported| unsupported.keys.contains(&key))
        };
        for (old, new) in table() {
            assert!(options::lookup(old).is_none(), "{old} is a key of Holdfast's own");
            if let Some(new) = new {
                assert!(options::lookup(new).is_some() || promised(new), "{old} = {new}");
            }
        }
        for key in UNSUPPORTED_KEYS.iter().flat_map(|unsupported| unsupported.keys) {
            assert!(has(key), "{key}");
        }
        for (key, _) in WITHOUT_EFFECT {
            assert!(options::lookup(key).is_some(), "{key}");
        }
    }
}
