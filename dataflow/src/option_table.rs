//! Declarations of the options of connectors and formats. They decide which keys are known, and the tables in `docs/reference/`
//! are generated from them.

/// An option, or several that are described together. The texts are Markdown.
#[derive(Debug, Clone, Copy)]
pub struct DeclaredOption {
    /// `COLUMN` and `NAME` in a key stand for a name that the user chooses.
    pub keys: &'static [&'static str],
    /// The default as the reference shows it, or nothing.
    pub default: &'static str,
    /// What it does, or why it does nothing.
    pub description: &'static str,
    /// What setting it causes.
    pub effect: OptionEffect,
}

/// What setting an option causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionEffect {
    /// It takes effect.
    Used,
    /// Nothing. It is accepted, so that scripts for Flink run.
    Ignored,
    /// An error with advice.
    Refused,
}

/// The options of one table in the reference.
#[derive(Debug, Clone, Copy)]
pub struct OptionTable {
    /// The table follows the line `<!-- Generated from the option table NAME -->`.
    pub name: &'static str,
    /// Its rows.
    pub options: &'static [DeclaredOption],
}

impl OptionTable {
    /// The keys of all its options.
    pub fn keys(self) -> impl Iterator<Item = &'static str> {
        self.options.iter().flat_map(|option| option.keys).copied()
    }
}

/// The keys of several tables.
pub fn keys_of(tables: &[OptionTable]) -> Vec<&'static str> {
    tables.iter().flat_map(|table| table.keys()).collect()
}

/// An `OptionTable`: its name, and then `EFFECT [KEYS] = DEFAULT, DESCRIPTION;` for each option. `= DEFAULT` is optional.
#[macro_export]
macro_rules! option_table {
    ($name:literal: $($effect:ident [$($key:expr),+] $(= $default:literal)?, $description:literal;)+) => {
        $crate::option_table::OptionTable {
            name: $name,
            options: &[$($crate::option_table::DeclaredOption {
                keys: &[$($key),+],
                default: concat!($($default)?),
                description: $description,
                effect: $crate::option_table::OptionEffect::$effect,
            }),+],
        }
    };
}
