//! Validated access to the WITH clause of a table. An unknown option is rejected with the most similar known one, unless it
//! belongs to the table's format: the planner warns of those. Pure.

use crate::connector::ConnectorError;
use crate::dead_letter::DEAD_LETTER_TABLE;
use crate::graph::{SCAN_PARALLELISM, SINK_PARALLELISM, TableSpec};
use crate::ineffective_options::{IneffectiveOption, NoEffectCause};
use crate::late_rows::LATE_ROWS_TABLE;
use crate::watermark_alignment;
use holdfast_common::config::ConfigValue;

/// Options that the planner reads.
pub(crate) const COMMON_KEYS: [&str; 8] = [
    "connector",
    DEAD_LETTER_TABLE,
    LATE_ROWS_TABLE,
    SCAN_PARALLELISM,
    SINK_PARALLELISM,
    watermark_alignment::GROUP,
    watermark_alignment::MAX_DRIFT,
    watermark_alignment::UPDATE_INTERVAL,
];

pub struct Options<'a> {
    table: &'a TableSpec,
    /// The prefix of every key that is looked up.
    prefix: &'a str,
    /// The name of a format whose options are looked up, and the name that replaces it in the keys.
    alias: Option<(&'static str, &'static str)>,
}

impl<'a> Options<'a> {
    /// Takes the table's options if all of them are known, or are options of its formats.
    pub fn new<S: AsRef<str>>(table: &'a TableSpec, known: &[S]) -> Result<Self, ConnectorError> {
        for key in table
            .options
            .keys()
            .filter(|key| !COMMON_KEYS.contains(&key.as_str()))
        {
            if known.iter().any(|k| k.as_ref() == key) || is_format_option(table, key) {
                continue;
            }
            let hint = nearest(key, known.iter().map(AsRef::as_ref)).map_or_else(
                || {
                    let mut all: Vec<&str> = known.iter().map(AsRef::as_ref).collect();
                    let mut seen = std::collections::HashSet::new();
                    all.retain(|key| seen.insert(*key));
                    format!("; it has {}", all.join(", "))
                },
                |name| format!("; did you mean '{name}'?"),
            );
            return Err(ConnectorError::definition(format!(
                "table '{}': connector '{}' has no option '{key}'{hint}",
                table.name, table.connector
            )));
        }
        Ok(Self::with_prefix(table, ""))
    }

    /// The options whose keys begin with `prefix`, by the rest of their keys. The caller has checked their names.
    pub fn with_prefix(table: &'a TableSpec, prefix: &'a str) -> Self {
        Self {
            table,
            prefix,
            alias: None,
        }
    }

    /// For a format that has the options of another under its own name: `json.x` then means `debezium-json.x`.
    pub fn with_alias(&self, requested: &'static str, own: &'static str) -> Self {
        Self {
            alias: Some((requested, own)),
            ..*self
        }
    }

    /// A key as the table spells it.
    pub fn key(&self, key: &str) -> String {
        match self
            .alias
            .and_then(|(requested, own)| Some((own, key.strip_prefix(requested)?)))
        {
            Some((own, rest)) => format!("{}{own}{rest}", self.prefix),
            None => format!("{}{key}", self.prefix),
        }
    }

    /// The keys of the options that start with the prefix, without it.
    pub fn keys(&self) -> impl Iterator<Item = &'a str> {
        let prefix = self.prefix;
        self.table
            .options
            .keys()
            .filter_map(move |key| key.strip_prefix(prefix))
    }

    /// The table that has these options.
    pub fn table(&self) -> &'a TableSpec {
        self.table
    }

    /// The `n` of a `CHAR(n)` or `VARCHAR(n)` column.
    pub fn declared_length(&self, column: &str) -> Option<u64> {
        self.table.lengths.get(column).copied()
    }

    pub fn text(&self, key: &str) -> Option<&'a str> {
        self.table.options.get(&self.key(key)).map(String::as_str)
    }

    /// A required option. `description` tells the user what to set.
    pub fn required(&self, key: &str, description: &str) -> Result<&'a str, ConnectorError> {
        match self.text(key).map(str::trim) {
            Some(text) if !text.is_empty() => Ok(text),
            _ => Err(ConnectorError::definition(format!(
                "table '{}': connector '{}' needs the option '{}': {description}",
                self.table.name,
                self.table.connector,
                self.key(key)
            ))),
        }
    }

    pub fn value<T: ConfigValue>(&self, key: &str) -> Result<Option<T>, ConnectorError> {
        self.text(key)
            .map(|text| T::parse(text).map_err(|e| self.invalid(key, &format!("is not a {}: {e}", T::NAME))))
            .transpose()
    }

    /// A boolean option that is false if absent.
    pub fn flag(&self, key: &str) -> Result<bool, ConnectorError> {
        Ok(self.value(key)?.unwrap_or(false))
    }

    /// An option with a fixed set of values, the first of which is the default.
    pub fn choice(&self, key: &str, values: &[&'static str]) -> Result<&'static str, ConnectorError> {
        Ok(values[self.choice_index(key, values)?])
    }

    /// Like [`Self::choice`], but returns the index of the value.
    pub fn choice_index(&self, key: &str, values: &[&str]) -> Result<usize, ConnectorError> {
        let text = self.text(key).map(str::trim);
        values
            .iter()
            .position(|value| text.is_none_or(|text| text.eq_ignore_ascii_case(value)))
            .ok_or_else(|| self.invalid(key, &format!("is not one of {}", values.join(", "))))
    }

    /// The error for an option whose value is invalid.
    pub fn invalid(&self, key: &str, reason: &str) -> ConnectorError {
        ConnectorError::definition(format!(
            "table '{}': option '{}' = '{}' {reason}",
            self.table.name,
            self.key(key),
            holdfast_common::secrets::shown(key, self.text(key).unwrap_or_default())
        ))
    }

    /// The error for a column that the connector does not support.
    pub fn invalid_column(&self, column: &str, reason: &str) -> ConnectorError {
        ConnectorError::definition(format!("table '{}': column '{column}' {reason}", self.table.name))
    }
}

/// What precedes `format`, and that format's options, in the keys of a table.
pub const FORMAT_PREFIXES: [&str; 3] = ["", "key.", "value."];

/// Whether a key begins with the name of one of the table's formats, as `value.json.…` does beside `'value.format' = 'json'`.
fn is_format_option(table: &TableSpec, key: &str) -> bool {
    FORMAT_PREFIXES.iter().any(|prefix| {
        let format = table.options.get(&format!("{prefix}format"));
        format.is_some_and(|format| key.starts_with(&format!("{prefix}{}.", format.trim().to_lowercase())))
    })
}

/// The options of a table's formats that are not among the `known` ones.
#[must_use]
pub fn unknown_format_options(table: &TableSpec, known: &[String]) -> Vec<IneffectiveOption> {
    let options = table.options.iter();
    let unknown = options.filter(|&(key, _)| is_format_option(table, key) && !known.contains(key));
    let option = |(key, value): (&String, &String)| {
        let nearest = nearest(key, known.iter().map(String::as_str)).map(str::to_owned);
        IneffectiveOption::new(key, value, NoEffectCause::Unknown { nearest })
    };
    unknown.map(option).collect()
}

/// The name that is most similar to `key`, if any is similar enough.
pub fn nearest<'n>(key: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    names
        .map(|name| (strsim::normalized_damerau_levenshtein(key, name), name))
        .filter(|(similarity, _)| *similarity > 0.5)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    #[test]
    fn options_are_checked_by_name_and_by_value() {
        let options = [("rate", "5 s"), ("mode", "B"), ("connector", "x")];
        let table = TableSpec {
            options: options
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..TableSpec::default()
        };
        let error = Options::new(&table, &["rates", "mode"]).err().unwrap();
        assert!(
            error
                .to_string()
                .contains("no option 'rate'; did you mean 'rates'?"),
            "{error}"
        );
        let error = Options::new(&table, &["mode"]).err().unwrap();
        assert!(error.to_string().contains("it has mode"), "{error}");
        let options = Options::new(&table, &["rate", "mode"]).unwrap();
        assert_eq!(
            options.value::<Duration>("rate").unwrap(),
            Some(Duration::from_secs(5))
        );
        assert!(options.value::<u64>("rate").is_err());
        assert_eq!(options.choice("mode", &["a", "b"]).unwrap(), "b");
        assert_eq!(options.choice("other", &["a", "b"]).unwrap(), "a");
        let error = options.choice("mode", &["a", "c"]).err().unwrap();
        assert!(
            error.to_string().contains("'mode' = 'B' is not one of a, c"),
            "{error}"
        );
        assert!(
            options
                .required("path", "where")
                .err()
                .unwrap()
                .to_string()
                .contains("'path'")
        );
    }
}
