//! A column as the database defines it, and how it coerces the values that are stored in it. Pure.

use crate::{DeclaredType, SqlDialect};

/// What PostgreSQL keeps of a `name`.
const NAME_BYTES_MAX: usize = 63;

/// The types whose limits and coercions matter to keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum StoredType {
    Integer {
        min: i128,
        max: i128,
    },
    Decimal {
        precision: usize,
        scale: usize,
    },
    Float,
    Double,
    Text {
        chars_max: Option<usize>,
        /// `CHAR(n)`, which does not keep trailing blanks.
        is_padded: bool,
    },
    Date,
    /// With this many fractional digits.
    Time(usize),
    /// With this many fractional digits.
    Timestamp(usize),
    Uuid,
    /// PostgreSQL's, which has two decimals in most locales.
    Money,
    /// PostgreSQL's identifier, which is cut without an error.
    Name,
    /// MySQL's, which adds a century to a number below 100.
    Year,
    #[default]
    Other,
}

/// The default is a column of which nothing is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoredColumn {
    /// As the database spells it.
    pub type_name: String,
    pub data_type: StoredType,
    /// The name of a collation under which different strings are equal.
    pub loose_collation: Option<String>,
    pub is_auto_increment: bool,
}

/// What a column makes of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueFit {
    /// The column holds its value, as far as is known.
    Exact,
    /// It loses digits, so that different values can become one.
    Rounded,
    /// No row can hold it.
    Impossible,
}

impl StoredType {
    /// Reads a name of PostgreSQL's `format_type` or of MySQL's `SHOW COLUMNS`.
    fn parse(name: &str, dialect: SqlDialect) -> Self {
        let (head, rest) = name.split_once('(').unwrap_or((name, ""));
        let arguments = rest.split(')').next().unwrap_or_default().split(',');
        let arguments: Vec<usize> = arguments.map_while(|number| number.parse().ok()).collect();
        let first = arguments.first().copied();
        let integer = |bits: u32| match name.contains("unsigned") {
            true => Self::Integer {
                min: 0,
                max: (1 << bits) - 1,
            },
            false => Self::Integer {
                min: -(1 << (bits - 1)),
                max: (1 << (bits - 1)) - 1,
            },
        };
        let digits = first.unwrap_or(if dialect == SqlDialect::Postgres { 6 } else { 0 });
        match (head.split(' ').next().unwrap_or_default(), &arguments[..]) {
            _ if name.ends_with("[]") => Self::Other,
            ("tinyint", _) => integer(8),
            ("smallint", _) => integer(16),
            ("mediumint", _) => integer(24),
            ("int" | "integer", _) => integer(32),
            ("bigint", _) => integer(64),
            ("numeric" | "decimal", &[precision, scale]) => Self::Decimal { precision, scale },
            ("real" | "float", _) => Self::Float,
            ("double", _) => Self::Double,
            ("char" | "character" | "bpchar", _) => Self::Text {
                chars_max: first,
                is_padded: !head.contains("varying"),
            },
            ("varchar" | "tinytext" | "text" | "mediumtext" | "longtext" | "citext", _) => Self::Text {
                chars_max: first,
                is_padded: false,
            },
            ("date", _) => Self::Date,
            ("time", _) => Self::Time(digits),
            ("timestamp" | "datetime", _) => Self::Timestamp(digits),
            ("uuid", _) => Self::Uuid,
            ("money", _) => Self::Money,
            ("name", _) => Self::Name,
            ("year", _) => Self::Year,
            _ => Self::Other,
        }
    }

    pub(crate) fn is_text(self) -> bool {
        matches!(self, Self::Text { .. })
    }

    /// Whether some values of the declared kind are rejected or rounded.
    pub(crate) fn is_narrower_than(self, declared: DeclaredType) -> bool {
        match (self, declared) {
            (Self::Integer { max, .. }, DeclaredType::Integer { bits }) => max < (1 << (bits - 1)) - 1,
            (Self::Integer { max, .. }, DeclaredType::Decimal { precision, scale }) => {
                scale > 0 || u32::from(precision) > max.ilog10() + 1
            }
            (Self::Integer { .. }, DeclaredType::Float | DeclaredType::Double)
            | (Self::Float, DeclaredType::Double) => true,
            (
                Self::Decimal { precision, scale },
                DeclaredType::Decimal {
                    precision: declared_precision,
                    scale: declared_scale,
                },
            ) => {
                scale < declared_scale.into()
                    || precision.saturating_sub(scale)
                        < declared_precision.saturating_sub(declared_scale).into()
            }
            (Self::Text { chars_max, .. }, DeclaredType::Text) => chars_max.is_some(),
            // A declared precision is known only in steps of three digits.
            (Self::Timestamp(stored), DeclaredType::Timestamp { digits, .. }) => {
                stored.next_multiple_of(3) < digits.into()
            }
            (Self::Date, DeclaredType::Timestamp { .. }) => true,
            _ => false,
        }
    }

    /// What becomes of the text of a value.
    pub(crate) fn fit(self, value: &[u8], dialect: SqlDialect) -> ValueFit {
        if dialect == SqlDialect::Postgres && value.contains(&0) {
            return ValueFit::Impossible;
        }
        let Ok(text) = str::from_utf8(value) else {
            return ValueFit::Exact;
        };
        let rounded_if = |is_rounded| {
            if is_rounded {
                ValueFit::Rounded
            } else {
                ValueFit::Exact
            }
        };
        // A float may be written with an exponent.
        let decimals = || match text.parse::<f64>() {
            Ok(number) if text.contains(char::is_alphabetic) => fraction_digits(&number.to_string()),
            _ => fraction_digits(text),
        };
        match self {
            Self::Integer { min, max } => match text.parse::<i128>() {
                Ok(number) if !(min..=max).contains(&number) => ValueFit::Impossible,
                Ok(_) => ValueFit::Exact,
                Err(_) if !is_number(text) => ValueFit::Impossible,
                Err(_) => rounded_if(decimals() > 0),
            },
            Self::Decimal { precision, scale } => {
                let whole = text.split('.').next().unwrap_or_default();
                let whole_digits = whole.trim_start_matches([' ', '-', '+', '0']).len();
                let is_plain = !text.contains(char::is_alphabetic);
                match !is_number(text) || (is_plain && whole_digits > precision.saturating_sub(scale)) {
                    true => ValueFit::Impossible,
                    false => rounded_if(decimals() > scale),
                }
            }
            Self::Float => {
                let stored = text
                    .parse::<f32>()
                    .map(|number| number.to_string().parse::<f64>());
                rounded_if(stored != Ok(text.parse()) && text != "NaN")
            }
            Self::Date => {
                let time = text.split_once([' ', 'T']).unwrap_or_default().1;
                let without_offset = time.split(['+', '-']).next().unwrap_or_default();
                let has_time = time.contains(':') && without_offset.contains(|c| matches!(c, '1'..='9'));
                rounded_if(has_time)
            }
            Self::Time(digits) | Self::Timestamp(digits) => rounded_if(fraction_digits(text) > digits),
            Self::Uuid => uuid_fit(value),
            Self::Money => rounded_if(is_number(text) && decimals() > 2),
            Self::Name => rounded_if(value.len() > NAME_BYTES_MAX),
            Self::Year => {
                let is_short = text
                    .trim()
                    .parse::<u8>()
                    .is_ok_and(|year| (1..100).contains(&year));
                rounded_if(is_short || decimals() > 0)
            }
            Self::Text { .. } | Self::Double | Self::Other => ValueFit::Exact,
        }
    }
}

impl StoredColumn {
    pub(crate) fn new(type_name: &str, dialect: SqlDialect) -> Self {
        Self {
            type_name: type_name.to_owned(),
            data_type: StoredType::parse(type_name, dialect),
            ..Self::default()
        }
    }
}

fn is_number(text: &str) -> bool {
    text.trim().parse::<f64>().is_ok()
}

/// Without trailing zeros.
fn fraction_digits(text: &str) -> usize {
    let fraction = text.split_once('.').unwrap_or_default().1;
    let digits = fraction.split(|c: char| !c.is_ascii_digit()).next();
    digits.unwrap_or_default().trim_end_matches('0').len()
}

fn uuid_fit(text: &[u8]) -> ValueFit {
    let mut digits = text.iter().filter(|byte| !b"{-}".contains(byte));
    match digits.clone().count() == 32 && digits.all(u8::is_ascii_hexdigit) {
        true => ValueFit::Exact,
        false => ValueFit::Impossible,
    }
}

#[cfg(test)]
mod tests {
    use super::ValueFit::{Exact, Impossible, Rounded};
    use super::*;
    use SqlDialect::{MySql, Postgres};

    const BIGINT: DeclaredType = DeclaredType::Integer { bits: 64 };
    const MONEY: DeclaredType = DeclaredType::Decimal {
        precision: 6,
        scale: 3,
    };
    const MILLIS: DeclaredType = DeclaredType::Timestamp {
        digits: 3,
        is_instant: false,
    };

    #[test]
    fn values_are_stored_rounded_or_impossible() {
        let long_name = "a".repeat(64);
        #[rustfmt::skip]
        let cases = [
            (Postgres, "integer", "-2147483648", Exact),
            (Postgres, "integer", "2147483648", Impossible),
            (MySql, "int(10) unsigned", "4294967295", Exact),
            (MySql, "int unsigned", "-1", Impossible),
            (MySql, "int(11)", "07", Exact),
            (MySql, "int(11)", "7abc", Impossible),
            (MySql, "int(11)", "7.000", Exact),
            (Postgres, "numeric(4,2)", "-12.340", Exact),
            (Postgres, "numeric(4,2)", "12.345", Rounded),
            (Postgres, "numeric(4,2)", "1.5E-7", Rounded),
            (MySql, "date", "2024-01-01 00:00:00.5", Rounded),
            (Postgres, "numeric(4,2)", "123.000", Impossible),
            (Postgres, "numeric", "123.456", Exact),
            (Postgres, "real", "1.1", Exact),
            (Postgres, "real", "1.100000001", Rounded),
            (Postgres, "text", "a\0", Impossible),
            (MySql, "text", "a\0", Exact),
            (Postgres, "character varying(3)", "ä ", Exact),
            (Postgres, "character(3)", "ä ", Exact),
            (Postgres, "character varying(1)[]", "{a}", Exact),
            (Postgres, "timestamp without time zone", "2024-01-01 00:00:00.5", Exact),
            (Postgres, "timestamp(0) with time zone", "2024-01-01 00:00:00.5", Rounded),
            (MySql, "datetime", "2024-01-01 00:00:00.5", Rounded),
            (MySql, "date", "2024-01-01 00:00:00", Exact),
            (Postgres, "uuid", "123e4567-e89b-12d3-a456-426614174000", Exact),
            (Postgres, "uuid", "123E4567E89B12D3A456426614174000", Exact),
            (Postgres, "uuid", "", Impossible),
            (Postgres, "money", "1.010", Exact),
            (Postgres, "money", "1.001", Rounded),
            (Postgres, "name", &long_name[1..], Exact),
            (Postgres, "name", long_name.as_str(), Rounded),
            (MySql, "year(4)", "2024", Exact),
            (MySql, "year", "0", Exact),
            (MySql, "year", "24", Rounded),
        ];
        for (dialect, name, value, expected) in cases {
            let fit = StoredType::parse(name, dialect).fit(value.as_bytes(), dialect);
            assert_eq!(fit, expected, "{value:?} in {name}");
        }
    }

    #[test]
    fn narrower_columns_are_recognised() {
        for (name, kind, expected) in [
            ("int(11)", BIGINT, true),
            ("bigint(20)", BIGINT, false),
            ("decimal(7,2)", MONEY, true),
            ("decimal(5,3)", MONEY, true),
            ("decimal(6,3)", MONEY, false),
            ("datetime", MILLIS, true),
            ("datetime(3)", MILLIS, false),
            ("varchar(9)", DeclaredType::Text, true),
            ("text", DeclaredType::Text, false),
        ] {
            assert_eq!(
                StoredType::parse(name, MySql).is_narrower_than(kind),
                expected,
                "{name}"
            );
        }
    }
}
