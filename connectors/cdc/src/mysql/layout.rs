//! The columns of a table at a point of the binlog. Pure.
//!
//! By default the binlog has neither the names of columns, nor their signs, character sets or `ENUM` labels. The catalog has
//! them only for the present. So a position stores them, and each `ALTER TABLE` in the binlog is applied to them. That includes
//! the shadow tables of online schema changes, which a `RENAME` puts in a captured table's place.

use crate::core::shape::{SourceTableName, SourceValueKind};
use crate::declared::SourceColumnType;
use holdfast_sql_client::SqlDialect;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;

/// The character set of a text before the statement that may have converted it.
pub(super) const UNKNOWN_CHARSET: &str = "unknown";
/// A label with this character is not known. Bytes that are not UTF-8 become it too.
pub(super) const UNKNOWN_LABEL: char = char::REPLACEMENT_CHARACTER;
/// Every checkpoint has their layouts. One that is forgotten is taken from the catalog when it is needed.
const SHADOW_TABLES_MAX: usize = 64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BinlogColumn {
    pub name: String,
    /// As in `information_schema.COLUMNS`, like `int unsigned` or `enum('a','b')`; empty until the catalog was asked.
    pub column_type: String,
    /// Empty for bytes and other types.
    pub charset: String,
    /// By the last statement that defined it; `None` if that is not known. The catalog may be several statements ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared: Option<SourceColumnType>,
}

impl BinlogColumn {
    pub(super) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn defined(name: &str, declared: Option<SourceColumnType>) -> Self {
        Self {
            declared,
            ..Self::named(name)
        }
    }

    pub(super) fn is_named(&self, name: &str) -> bool {
        self.name.to_lowercase() == name.to_lowercase()
    }

    pub(super) fn base_type(&self) -> &str {
        match &self.declared {
            Some(declared) if !declared.base.is_empty() => &declared.base,
            _ => self.column_type.split(['(', ' ']).next().unwrap_or_default(),
        }
    }

    /// Whether `CONVERT TO CHARACTER SET` applies to it.
    pub(super) fn is_text(&self) -> bool {
        let base = self.base_type();
        let has_text_type =
            base.ends_with("text") || matches!(base, "char" | "character" | "varchar" | "enum" | "set");
        self.charset != "binary" && (has_text_type || !self.charset.is_empty())
    }

    pub(super) fn kind(&self) -> SourceValueKind {
        match self.base_type() {
            "float" => SourceValueKind::Float,
            "double" => SourceValueKind::Double,
            "date" => SourceValueKind::Date,
            "datetime" => SourceValueKind::DateTime,
            "timestamp" => SourceValueKind::Instant,
            "bit" => SourceValueKind::Bits,
            "set" => SourceValueKind::Set,
            _ if self.column_type.ends_with("zerofill") => SourceValueKind::Padded,
            _ => SourceValueKind::Plain,
        }
    }

    fn arguments(&self) -> &[String] {
        self.declared.as_ref().map_or(&[], |declared| &declared.arguments)
    }

    /// Those of an `ENUM` or a `SET`; `None` for one that is not known.
    pub(super) fn labels(&self) -> Vec<Option<String>> {
        let known = |label: &String| (!label.contains(UNKNOWN_LABEL)).then(|| label.clone());
        self.arguments().iter().map(known).collect()
    }

    /// Those of a time's seconds.
    pub(super) fn fraction_digits(&self) -> usize {
        let digits = self.arguments().first().and_then(|digits| digits.parse().ok());
        digits.unwrap_or(0).min(6)
    }

    /// Takes from the catalog what the column's statement has not told.
    fn complete(&mut self, now: &Self) {
        self.name.clone_from(&now.name);
        self.column_type.clone_from(&now.column_type);
        if self.charset.is_empty() || self.charset == "utf8" && now.charset == "utf8mb3" {
            self.charset.clone_from(&now.charset);
        }
        if let Some(declared) = self.declared.as_mut().filter(|own| own.base == now.base_type()) {
            reconcile_labels(&mut declared.arguments, now.arguments());
        }
    }
}

/// Corrects a statement's labels, which are in its client's character set, by the catalog's, which may be newer.
fn reconcile_labels(stated: &mut [String], current: &[String]) {
    let is_doubtful = |label: &String| !label.is_ascii() && !current.contains(label);
    let is_in_place = |(label, now)| label == now || is_doubtful(label);
    if stated.len() <= current.len() && stated.iter().zip(current).all(is_in_place) {
        for (label, now) in stated
            .iter_mut()
            .zip(current)
            .filter(|(_, now)| !now.contains(UNKNOWN_LABEL))
        {
            label.clone_from(now);
        }
    }
}

/// What a layout has beside its columns. Release 0.3.0 stored only the name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BinlogLayoutHeader {
    #[serde(flatten)]
    pub name: SourceTableName,
    /// That of a column whose definition names none; empty if it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub charset: String,
    /// Whether the table may have had other columns, or another order. They can then be used only by their names.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guessed: bool,
    /// For a table that is not captured. The one that was changed last has the highest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shadow_number: Option<u64>,
}

/// Stored as a pair.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct BinlogLayout {
    pub header: BinlogLayoutHeader,
    pub columns: Vec<BinlogColumn>,
}

impl Serialize for BinlogLayout {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.header, &self.columns).serialize(serializer)
    }
}

impl BinlogLayout {
    pub(super) fn new(name: SourceTableName, charset: String, columns: Vec<BinlogColumn>) -> Self {
        Self {
            header: BinlogLayoutHeader {
                name,
                charset,
                is_guessed: columns.is_empty(),
                shadow_number: None,
            },
            columns,
        }
    }

    pub(super) fn column(&self, name: &str) -> Option<&BinlogColumn> {
        self.columns.iter().find(|column| column.is_named(name))
    }

    /// Fills in from the table's current layout what the statements have not told of their columns.
    pub(super) fn complete(&mut self, current: &Self) {
        let is_stated =
            |column: &&mut BinlogColumn| column.column_type.is_empty() && column.declared.is_some();
        for column in self.columns.iter_mut().filter(is_stated) {
            if let Some(now) = current.column(&column.name) {
                column.complete(now);
            }
        }
    }

    /// Applies one statement.
    pub(super) fn alter(&mut self, alterations: &[ColumnAlteration]) {
        for alteration in alterations {
            if let ColumnAlteration::ConvertAll(charset) | ColumnAlteration::DefaultCharset(charset) =
                alteration
            {
                self.header.charset.clone_from(charset);
            }
        }
        self.columns = alter(&self.columns, alterations, &self.header.charset);
    }

    /// The alterations that give its columns the definitions of their namesakes in `new`.
    pub(super) fn differences(&self, new: &Self) -> Vec<ColumnAlteration> {
        let difference = |old: &BinlogColumn| match new.column(&old.name) {
            None => ColumnAlteration::Drop(old.name.clone()),
            Some(column) => ColumnAlteration::Change {
                old: old.name.clone(),
                name: column.name.clone(),
                definition: BinlogColumnDefinition {
                    declared: column.declared.clone(),
                    ..BinlogColumnDefinition::default()
                },
                placement: ColumnPlacement::Default,
            },
        };
        self.columns.iter().map(difference).collect()
    }
}

/// The layouts by their tables' qualified names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BinlogLayouts(BTreeMap<String, BinlogLayout>);

impl BinlogLayouts {
    pub(super) fn get(&self, name: &SourceTableName) -> Option<&BinlogLayout> {
        self.0.get(&name.sql(SqlDialect::MySql))
    }

    pub(super) fn insert_captured(&mut self, mut layout: BinlogLayout) {
        layout.header.shadow_number = None;
        self.0.insert(layout.header.name.sql(SqlDialect::MySql), layout);
    }

    pub(super) fn insert_shadow(&mut self, mut layout: BinlogLayout) {
        let mut numbers: Vec<u64> = self
            .0
            .values()
            .filter_map(|own| own.header.shadow_number)
            .collect();
        numbers.sort_unstable();
        if numbers.len() >= SHADOW_TABLES_MAX {
            self.0
                .retain(|_, own| own.header.shadow_number != Some(numbers[0]));
        }
        layout.header.shadow_number = Some(numbers.last().map_or(0, |last| last + 1));
        self.0.insert(layout.header.name.sql(SqlDialect::MySql), layout);
    }

    pub(super) fn remove(&mut self, name: &SourceTableName) -> Option<BinlogLayout> {
        self.0.remove(&name.sql(SqlDialect::MySql))
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &SourceTableName> {
        self.0.values().map(|layout| &layout.header.name)
    }
}

/// Where `ALTER TABLE` puts a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ColumnPlacement {
    /// Where it is, or last.
    Default,
    First,
    After(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ColumnAlteration {
    Add {
        name: String,
        definition: BinlogColumnDefinition,
        placement: ColumnPlacement,
    },
    Change {
        old: String,
        name: String,
        definition: BinlogColumnDefinition,
        placement: ColumnPlacement,
    },
    Rename {
        old: String,
        name: String,
    },
    Drop(String),
    /// `CONVERT TO CHARACTER SET`. The name is empty for the database's default, here and below.
    ConvertAll(String),
    DefaultCharset(String),
}

/// What follows a column's name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct BinlogColumnDefinition {
    pub declared: Option<SourceColumnType>,
    pub charset: Option<String>,
    pub is_generated: bool,
}

impl BinlogColumnDefinition {
    pub(super) fn column(&self, name: &str, table_charset: &str) -> BinlogColumn {
        let column = BinlogColumn::defined(name, self.declared.clone());
        let inherited = if column.is_text() { table_charset } else { "" };
        BinlogColumn {
            charset: self.charset.as_deref().unwrap_or(inherited).to_owned(),
            ..column
        }
    }
}

impl ColumnAlteration {
    fn is_about(&self, column: &BinlogColumn) -> bool {
        matches!(self, Self::Change { old, .. } | Self::Rename { old, .. } | Self::Drop(old) if column.is_named(old))
    }

    /// Whether the column has lost its name.
    pub(super) fn removes(&self, column: &BinlogColumn) -> bool {
        self.is_about(column)
            && !matches!(self, Self::Change { name, .. } | Self::Rename { name, .. } if column.is_named(name))
    }

    /// Whether the column's values are printed differently afterwards.
    pub(super) fn reformats(&self, column: &BinlogColumn) -> bool {
        let Self::Change { definition, .. } = self else {
            return false;
        };
        let types = column.declared.as_ref().zip(definition.declared.as_ref());
        self.is_about(column) && types.is_some_and(|(old, new)| old.is_reformatted_by(new, SqlDialect::MySql))
    }

    /// Whether values of the column may have changed. A strict session fails where another replaces a value that does not fit.
    pub(super) fn rewrites(&self, column: &BinlogColumn, is_strict: bool, is_mariadb: bool) -> bool {
        let loses_characters = |charset: &str| {
            let is_kept = charset == "utf8mb4"
                || column.charset.is_empty()
                || !charset.is_empty() && column.charset.starts_with(charset);
            !is_strict && !is_kept
        };
        // MariaDB's JSON is another name for LONGTEXT.
        let stored = |declared: &SourceColumnType| match declared.base.as_str() {
            "json" if is_mariadb => SourceColumnType {
                base: "longtext".to_owned(),
                ..declared.clone()
            },
            _ => declared.clone(),
        };
        match self {
            Self::ConvertAll(charset) => loses_characters(charset),
            Self::Change { definition, .. } if self.is_about(column) => {
                let types = column.declared.as_ref().zip(definition.declared.as_ref());
                definition.is_generated
                    || definition.charset.as_deref().is_some_and(loses_characters)
                    || types.is_some_and(|(old, new)| !stored(old).is_kept_by(&stored(new), is_strict))
            }
            _ => false,
        }
    }
}

/// A statement's clauses name the columns from before it, so they can swap two names. A statement that the columns already
/// reflect changes nothing.
pub(super) fn alter(
    before: &[BinlogColumn],
    alterations: &[ColumnAlteration],
    table_charset: &str,
) -> Vec<BinlogColumn> {
    use ColumnAlteration::{Add, Change, ConvertAll, Drop, Rename};
    let altered =
        |column: &BinlogColumn| match alterations.iter().find(|alteration| alteration.is_about(column)) {
            Some(Drop(_)) => None,
            Some(Change { name, definition, .. }) => Some(definition.column(name, table_charset)),
            Some(Rename { name, .. }) => Some(BinlogColumn {
                name: name.clone(),
                ..column.clone()
            }),
            _ => Some(column.clone()),
        };
    let mut columns: Vec<_> = before.iter().filter_map(altered).collect();
    for alteration in alterations {
        let (Add { name, placement, .. } | Change { name, placement, .. }) = alteration else {
            continue;
        };
        let column = match (
            alteration,
            columns.iter().position(|column| column.is_named(name)),
        ) {
            (Add { definition, .. }, None) => definition.column(name, table_charset),
            (Change { .. }, Some(index)) if *placement != ColumnPlacement::Default => columns.remove(index),
            _ => continue,
        };
        let index = match placement {
            ColumnPlacement::Default => None,
            ColumnPlacement::First => Some(0),
            ColumnPlacement::After(other) => columns
                .iter()
                .position(|column| column.is_named(other))
                .map(|index| index + 1),
        };
        columns.insert(index.unwrap_or(columns.len()), column);
    }
    for alteration in alterations {
        let ConvertAll(charset) = alteration else { continue };
        for column in columns.iter_mut().filter(|column| column.is_text()) {
            column.column_type.clear();
            column.charset.clone_from(charset);
        }
    }
    columns
}
