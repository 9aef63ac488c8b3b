//! The `csv.*` options. Pure.

use super::ambiguity::Ambiguities;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;

pub(crate) const OPTIONS: OptionTable = option_table! { "csv":
    Used ["csv.field-delimiter"] = "`,`",
        "One character, which you can also write as `\\t` or `\\u0001`. If the delimiter is not ASCII, a single subtask \
        reads each file, one record at a time. Without the option, a [header](#header-lines) can show another delimiter.";
    Used ["csv.quote-character"] = "`\"`", "The character that encloses a field";
    Used ["csv.disable-quote-character"] = "`false`", "With `true`, quotes have no special meaning.";
    Used ["csv.escape-character"] = "None",
        "The character that escapes the next character. With `\\`, the field `\\N` is NULL unless `csv.null-literal` is set.";
    Used ["csv.null-literal"] = "None",
        "The text that represents [NULL](#null-and-empty-fields) when reading and writing. It is also recognised inside \
        quotes.";
    Used ["csv.empty-string-as-null"] = "`false`", "Reads an empty string as NULL.";
    Used ["csv.skip-header"] = "None",
        "With `true`, each file starts with a [header](#header-lines): sources read it, and sinks write it. With `false`, the \
        first line is a row. Without the option, a first line that names the columns is the header.";
    Used ["csv.ignore-first-line"] = "`false`",
        "Sources skip the first record of each file, whatever it contains, and match columns by position.";
    Used ["csv.allow-comments"] = "`false`", "Skips lines whose first non-blank character is `#`.";
    Used ["csv.trim-spaces"] = "`false`", "Removes leading and trailing blanks from unquoted fields.";
    Used ["csv.array-element-delimiter"] = "`;`",
        "The separator between the elements of an `ARRAY` or the fields of a `ROW`. As in Flink, it is not escaped inside \
        them.";
    Used ["csv.ignore-parse-errors"] = "`false`", "Continues after [parse errors](#parse-errors).";
    Used ["csv.fail-on-missing-columns"] = "`false`",
        "Together with `csv.ignore-parse-errors`, skips a row that has too few fields.";
    Used ["csv.ignore-trailing-unmappable"] = "`false`", "Ignores fields after the last column.";
    Used ["csv.allow-trailing-comma"] = "`true`", "Allows a delimiter at the end of a line.";
    Ignored ["csv.write-bigdecimal-in-scientific-notation"], "Ignored. Decimals are always written as plain numbers.";
};

/// NULL in the exports of MySQL, PostgreSQL and Hive.
pub(crate) const DATABASE_NULL: &[u8] = b"\\N";

/// The delimiters that a header can show, each with its spelling in `csv.field-delimiter`.
pub(crate) const COMMON_DELIMITERS: [(u8, &str); 4] = [(b';', ";"), (b'\t', "\\t"), (b'|', "|"), (b',', ",")];

/// What the first line of a file is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstLine {
    /// No option says it: the header if it names all columns, and otherwise a row.
    Detected,
    /// `csv.skip-header`: column names, perhaps below a title.
    Header,
    /// Flink's `csv.ignore-first-line`: skipped, whatever it holds.
    Ignored,
    /// One of these two options is `false`.
    Row,
}

#[derive(Debug, Clone)]
pub(crate) struct CsvOptions {
    /// The first of `delimiter_bytes`, and mostly the only one.
    pub(crate) delimiter: u8,
    pub(crate) delimiter_bytes: Vec<u8>,
    /// The table sets the delimiter, so no file can show another.
    pub(crate) has_fixed_delimiter: bool,
    pub(crate) quote: Option<u8>,
    pub(crate) escape: Option<u8>,
    pub(crate) comments: bool,
    pub(crate) ignore_errors: bool,
    pub(crate) null_literal: Option<Vec<u8>>,
    /// A spelling of NULL that contains the escape character. Fields are compared with it before they are unescaped.
    pub(crate) escaped_null: Option<Vec<u8>>,
    /// Separates the members of an `ARRAY` or `ROW`.
    pub(crate) element_delimiter: Vec<u8>,
    /// The table sets `element_delimiter`, so no array has another notation.
    pub(crate) has_fixed_element_delimiter: bool,
    pub(crate) trim: bool,
    pub(crate) empty_is_null: bool,
    /// Fields after the last column are skipped.
    pub(crate) ignore_trailing: bool,
    pub(crate) allow_trailing_delimiter: bool,
    /// A record with too few fields is dropped instead of filled with NULLs when errors are ignored.
    pub(crate) fail_on_missing: bool,
    pub(crate) first_line: FirstLine,
    /// Set per file: its header shows that spaces follow the delimiters, and they are not part of the fields.
    pub(crate) has_padding: bool,
    /// Set per file.
    pub(crate) ambiguities: Ambiguities,
}

impl CsvOptions {
    pub(crate) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let element_delimiter = options.text("csv.array-element-delimiter").unwrap_or(";");
        if element_delimiter.is_empty() {
            return Err(options.invalid("csv.array-element-delimiter", "must not be empty"));
        }
        let trim = options.flag("csv.trim-spaces")?;
        options.flag("csv.write-bigdecimal-in-scientific-notation")?;
        let disable_quote = options.flag("csv.disable-quote-character")?;
        let quote = character(options, "csv.quote-character")?;
        if disable_quote && quote.is_some() {
            return Err(options.invalid(
                "csv.quote-character",
                "cannot be set together with 'csv.disable-quote-character'",
            ));
        }
        let delimiter = any_character(options, "csv.field-delimiter")?.unwrap_or(',');
        let delimiter_bytes = delimiter.to_string().into_bytes();
        let escape = character(options, "csv.escape-character")?;
        let null_literal = options.text("csv.null-literal").map(str::as_bytes);
        let escaped_null = escape.and_then(|escape| {
            let null = null_literal.or((escape == b'\\').then_some(DATABASE_NULL))?;
            null.contains(&escape).then(|| null.to_vec())
        });
        let skip_header = options.value::<bool>("csv.skip-header")?;
        let first_line = match (skip_header, options.value::<bool>("csv.ignore-first-line")?) {
            (Some(true), _) => FirstLine::Header,
            (_, Some(true)) => FirstLine::Ignored,
            (None, None) => FirstLine::Detected,
            _ => FirstLine::Row,
        };
        let csv = Self {
            has_fixed_delimiter: options.text("csv.field-delimiter").is_some(),
            delimiter: delimiter_bytes[0],
            delimiter_bytes,
            quote: (!disable_quote).then_some(quote.unwrap_or(b'"')),
            escape,
            comments: options.flag("csv.allow-comments")?,
            ignore_errors: options.flag("csv.ignore-parse-errors")?,
            null_literal: null_literal.map(<[u8]>::to_vec),
            escaped_null,
            first_line,
            element_delimiter: element_delimiter.into(),
            has_fixed_element_delimiter: options.text("csv.array-element-delimiter").is_some(),
            trim,
            empty_is_null: options.flag("csv.empty-string-as-null")?,
            ignore_trailing: options.flag("csv.ignore-trailing-unmappable")?,
            allow_trailing_delimiter: options.value("csv.allow-trailing-comma")?.unwrap_or(true),
            fail_on_missing: options.flag("csv.fail-on-missing-columns")?,
            has_padding: trim,
            ambiguities: Ambiguities::default(),
        };
        if csv.quote == Some(csv.delimiter) || csv.escape == Some(csv.delimiter) {
            return Err(options.invalid("csv.field-delimiter", "is also the quote or escape character"));
        }
        if csv.escape.is_some() && csv.escape == csv.quote {
            return Err(options.invalid(
                "csv.escape-character",
                "is also the quote character: a doubled quote needs no option",
            ));
        }
        Ok(csv)
    }

    /// The same options with an ASCII delimiter.
    pub(crate) fn with_delimiter(&self, delimiter: u8) -> Self {
        Self {
            delimiter,
            delimiter_bytes: vec![delimiter],
            ..self.clone()
        }
    }

    /// Whether a file may show this delimiter instead of the table's.
    pub(crate) fn allows_delimiter(&self, delimiter: u8) -> bool {
        let is_mark = delimiter == b'\t' || delimiter.is_ascii_punctuation();
        let is_free = ![self.quote, self.escape].contains(&Some(delimiter));
        !self.has_fixed_delimiter && self.first_line != FirstLine::Row && is_mark && is_free
    }

    /// The spelling of NULL that a whole field is compared with after it is unescaped.
    #[inline]
    pub(crate) fn unescaped_null(&self) -> Option<&[u8]> {
        self.null_literal
            .as_deref()
            .filter(|_| self.escaped_null.is_none())
    }

    /// Whether a field, as the input has it, is [`Self::escaped_null`]. Like any NULL literal, that may be in quotes.
    #[inline]
    pub(crate) fn is_escaped_null(&self, written: &[u8], quoted: bool) -> bool {
        self.escaped_null.as_deref().is_some_and(|null| {
            let text = if quoted || self.trim {
                written.trim_ascii()
            } else {
                written
            };
            match text {
                [_, inner @ .., _] if quoted => inner == null,
                _ => text == null,
            }
        })
    }

    /// Whether an unquoted text may be a database's NULL, and no option decides that.
    #[inline]
    pub(crate) fn is_ambiguous_null(&self, text: &[u8]) -> bool {
        text == DATABASE_NULL && self.null_literal.is_none() && self.escape.is_none()
    }

    /// Whether the delimiter is not an ASCII character, so that records are read one by one.
    pub(crate) fn has_wide_delimiter(&self) -> bool {
        !self.delimiter.is_ascii()
    }

    #[inline]
    pub(crate) fn is_delimiter_at(&self, text: &[u8], at: usize) -> bool {
        text[at] == self.delimiter
            && (!self.has_wide_delimiter() || text[at..].starts_with(&self.delimiter_bytes))
    }

    #[inline]
    pub(crate) fn write_delimiter(&self, out: &mut Vec<u8>) {
        match self.has_wide_delimiter() {
            true => out.extend_from_slice(&self.delimiter_bytes),
            false => out.push(self.delimiter),
        }
    }
}

/// One character, or `\t`, `\u0001` and the like spelled out.
fn any_character(options: &Options<'_>, key: &str) -> Result<Option<char>, ConnectorError> {
    let Some(text) = options.text(key) else {
        return Ok(None);
    };
    let character = match (text, text.strip_prefix("\\u")) {
        ("\\t", _) => Some('\t'),
        ("\\\\", _) => Some('\\'),
        (_, Some(hex)) => u32::from_str_radix(hex, 16).ok().and_then(char::from_u32),
        _ => text.parse().ok(),
    };
    match character {
        Some('\n' | '\r') | None => {
            Err(options.invalid(key, "must be one character other than a line break"))
        }
        character => Ok(character),
    }
}

/// The same in ASCII.
fn character(options: &Options<'_>, key: &str) -> Result<Option<u8>, ConnectorError> {
    let ascii = |character: char| {
        let byte = u8::try_from(character).ok().filter(u8::is_ascii);
        byte.ok_or_else(|| options.invalid(key, "must be one ASCII character"))
    };
    any_character(options, key)?.map(ascii).transpose()
}
