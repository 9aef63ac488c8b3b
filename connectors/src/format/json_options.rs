//! The options `json.*` of a table.

use super::connect::DecimalMode;
use super::envelope::{Envelope, EnvelopeOptions};
use super::time::Separator;
use crate::options::Options;
use holdfast_dataflow::connector::ConnectorError;

const DECIMAL_MODE: &str = "json.decimal.handling.mode";

pub(super) const KEYS: &[&str] = &[
    "json.ignore-parse-errors",
    "json.fail-on-missing-field",
    "json.timestamp-format.standard",
    "json.map-null-key.mode",
    "json.map-null-key.literal",
    "json.encode.ignore-null-fields",
    "json.encode.decimal-as-plain-number",
    "json.decode.json-parser.enabled",
    DECIMAL_MODE,
];

/// How JSON looks.
#[derive(Debug, Clone)]
pub(crate) struct JsonOptions {
    pub(super) ignore_errors: bool,
    pub(super) fail_on_missing: bool,
    pub(super) iso_8601: bool,
    pub(super) ignore_nulls: bool,
    /// `None` unless the table says.
    pub(super) decimals: Option<DecimalMode>,
    /// What stands around the rows, if they are changes.
    pub(super) changes: Option<EnvelopeOptions>,
}

impl JsonOptions {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        options.flag("json.encode.decimal-as-plain-number")?;
        options.flag("json.decode.json-parser.enabled")?;
        // No map has NULL as a key, so the modes do not differ.
        options.choice("json.map-null-key.mode", &["FAIL", "DROP", "LITERAL"])?;
        let json = Self {
            ignore_errors: options.flag("json.ignore-parse-errors")?,
            fail_on_missing: options.flag("json.fail-on-missing-field")?,
            iso_8601: options.choice("json.timestamp-format.standard", &["SQL", "ISO-8601"])? == "ISO-8601",
            ignore_nulls: options.flag("json.encode.ignore-null-fields")?,
            decimals: match options.choice(DECIMAL_MODE, &["auto", "precise", "string", "double"])? {
                "auto" => None,
                "precise" => Some(DecimalMode::Base64),
                _ => Some(DecimalMode::Digits),
            },
            changes: None,
        };
        if json.ignore_errors && json.fail_on_missing {
            return Err(options.wrong(
                "json.fail-on-missing-field",
                "contradicts 'json.ignore-parse-errors' = 'true'",
            ));
        }
        Ok(json)
    }

    /// Of a format that carries changes.
    pub(super) fn within(envelope: &'static Envelope, options: &Options<'_>) -> Result<Self, ConnectorError> {
        let options = options.renamed("json", envelope.name);
        Ok(Self {
            changes: Some(EnvelopeOptions::new(envelope, &options)?),
            ..Self::new(&options)?
        })
    }

    /// What stands between date and time.
    pub(super) fn separator(&self) -> Separator {
        if self.iso_8601 {
            Separator::T
        } else {
            Separator::Space
        }
    }
}
