//! The character sets of the option `raw.charset`. Pure.

use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use std::borrow::Cow;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RawCharset {
    Utf8,
    /// A byte is a character, up to this one.
    Narrow(u8),
    /// A `marked` text may begin with a byte order mark, and is written with one.
    Utf16 {
        big_endian: bool,
        marked: bool,
    },
}

impl RawCharset {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let name = options.text("raw.charset").unwrap_or("UTF-8");
        let utf16 = |big_endian, marked| Ok(Self::Utf16 { big_endian, marked });
        match name.to_ascii_uppercase().replace(['-', '_', ' '], "").as_str() {
            "UTF8" => Ok(Self::Utf8),
            "USASCII" | "ASCII" => Ok(Self::Narrow(0x7f)),
            "ISO88591" | "LATIN1" => Ok(Self::Narrow(0xff)),
            "UTF16" => utf16(true, true),
            "UTF16BE" => utf16(true, false),
            "UTF16LE" => utf16(false, false),
            _ => Err(options.invalid(
                "raw.charset",
                "is not one of UTF-8, US-ASCII, ISO-8859-1, UTF-16, UTF-16BE, UTF-16LE",
            )),
        }
    }

    /// The text, and whether invalid bytes were replaced by U+FFFD.
    pub(super) fn decode(self, bytes: &[u8]) -> (Cow<'_, str>, bool) {
        let mut replaced = false;
        let or_replacement = |character: Option<char>| {
            replaced |= character.is_none();
            character.unwrap_or(char::REPLACEMENT_CHARACTER)
        };
        let text = match self {
            Self::Utf8 => match std::str::from_utf8(bytes) {
                Ok(text) => Cow::Borrowed(text),
                Err(_) => return (String::from_utf8_lossy(bytes), true),
            },
            Self::Narrow(last) => {
                let characters = bytes
                    .iter()
                    .map(|byte| (*byte <= last).then_some(char::from(*byte)));
                characters.map(or_replacement).collect()
            }
            Self::Utf16 { big_endian, marked } => {
                let (big_endian, bytes) = match bytes {
                    [0xfe, 0xff, rest @ ..] if marked => (true, rest),
                    [0xff, 0xfe, rest @ ..] if marked => (false, rest),
                    _ => (big_endian, bytes),
                };
                let unit = if big_endian {
                    u16::from_be_bytes
                } else {
                    u16::from_le_bytes
                };
                let (pairs, odd) = bytes.as_chunks();
                let characters = char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok);
                characters
                    .chain(odd.iter().map(|_| None))
                    .map(or_replacement)
                    .collect()
            }
        };
        (text, replaced)
    }

    pub(super) fn encode(self, out: &mut Vec<u8>, text: &str) -> Result<(), ConnectorError> {
        match self {
            Self::Utf8 => out.extend_from_slice(text.as_bytes()),
            Self::Narrow(last) => {
                for character in text.chars() {
                    let byte = u8::try_from(character).ok().filter(|byte| *byte <= last);
                    out.push(byte.ok_or_else(|| {
                        ConnectorError::data(format!(
                            "character {character:?} cannot be encoded in the table's 'raw.charset'; use UTF-8"
                        ))
                    })?);
                }
            }
            Self::Utf16 { big_endian, .. } => {
                let bytes = if big_endian {
                    u16::to_be_bytes
                } else {
                    u16::to_le_bytes
                };
                out.extend(text.encode_utf16().flat_map(bytes));
            }
        }
        Ok(())
    }
}
