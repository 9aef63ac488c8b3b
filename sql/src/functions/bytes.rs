//! Between texts and bytes: digests, base64, hexadecimal digits and character sets.

use super::Arg::{Bytes, Int, OnlyText};
use super::{Call, Def, Evaluated, Ret, collect_text, def, int_at, string_at, strings, try_text};
use arrow::array::{Array, AsArray, BinaryArray, Int32Array};
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};
use std::sync::Arc;

/// The functions of this file.
pub(crate) const DEFS: &[Def] = &[
    def("MD5", &[Bytes], 0, Ret::Text, digests::<md5::Md5>),
    def("SHA1", &[Bytes], 0, Ret::Text, digests::<sha1::Sha1>),
    def("SHA224", &[Bytes], 0, Ret::Text, digests::<Sha224>),
    def("SHA256", &[Bytes], 0, Ret::Text, digests::<Sha256>),
    def("SHA384", &[Bytes], 0, Ret::Text, digests::<Sha384>),
    def("SHA512", &[Bytes], 0, Ret::Text, digests::<Sha512>),
    def("SHA2", &[Bytes, Int], 0, Ret::Text, sha2).failing(),
    def("HASH_CODE", &[OnlyText], 0, Ret::Int, hash_code),
    def("TO_BASE64", &[Bytes], 0, Ret::Text, |c| {
        collect_text(c, |i| Some(BASE64.encode(bytes_at(c, i)?)))
    }),
    def("FROM_BASE64", &[Bytes], 0, Ret::Text, from_base64).failing(),
    def("UNHEX", &[OnlyText], 0, Ret::Bytes, unhex),
    def("ENCODE", &[OnlyText, OnlyText], 0, Ret::Bytes, encode).failing(),
    def("DECODE", &[Bytes, OnlyText], 0, Ret::Text, decode).failing(),
];

/// As Java's: padding is written, and need not be there.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

fn bytes_at<'a>(call: &Call<'a>, i: usize) -> Option<&'a [u8]> {
    let bytes = call.args[0].as_binary::<i32>();
    bytes.is_valid(i).then(|| bytes.value(i))
}

fn digest<D: Digest>(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    D::digest(bytes)
        .iter()
        .flat_map(|byte| [digit(byte >> 4), digit(byte & 15)])
        .collect()
}

fn digests<D: Digest>(call: &Call<'_>) -> Evaluated {
    collect_text(call, |i| bytes_at(call, i).map(digest::<D>))
}

/// The digest of `SHA2(…, bits)`.
pub(crate) fn sha2_of(bits: i32) -> Result<fn(&[u8]) -> String, String> {
    Ok(match bits {
        224 => digest::<Sha224>,
        256 => digest::<Sha256>,
        384 => digest::<Sha384>,
        512 => digest::<Sha512>,
        _ => return Err(format!("SHA2 has 224, 256, 384 or 512 bits, not {bits}")),
    })
}

fn sha2(call: &Call<'_>) -> Evaluated {
    try_text(call, |i| {
        let bytes = bytes_at(call, i)?;
        Some(sha2_of(int_at(&call.args[1], i)?).map(|digest| digest(bytes)))
    })
}

/// Java's hash of a string, without its sign.
fn hash_code(call: &Call<'_>) -> Evaluated {
    let hash = |text: &str| {
        text.encode_utf16()
            .fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
    };
    Ok(Arc::new(
        strings(&call.args[0])
            .iter()
            .map(|text| Some(hash(text?).wrapping_abs()))
            .collect::<Int32Array>(),
    ))
}

fn from_base64(call: &Call<'_>) -> Evaluated {
    try_text(call, |i| {
        let bytes = BASE64
            .decode(bytes_at(call, i)?)
            .map_err(|e| format!("the text is no base64: {e}"));
        Some(bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    })
}

/// The byte of two hexadecimal digits.
pub(super) fn hex_byte(high: u8, low: u8) -> Option<u8> {
    u8::try_from(char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?).ok()
}

/// Of an odd number of digits the first stands for a zero byte, as in Flink.
fn unhex(call: &Call<'_>) -> Evaluated {
    let byte = |digits: &[u8]| match digits {
        [high, low] => hex_byte(*high, *low),
        odd => odd.iter().all(u8::is_ascii_hexdigit).then_some(0),
    };
    let bytes = |text: &str| {
        text.as_bytes()
            .rchunks(2)
            .rev()
            .map(byte)
            .collect::<Option<Vec<u8>>>()
    };
    Ok(Arc::new(
        strings(&call.args[0])
            .iter()
            .map(|text| bytes(text?))
            .collect::<BinaryArray>(),
    ))
}

/// The character sets that every Java has.
#[derive(Clone, Copy)]
pub(crate) enum Charset {
    Utf8,
    /// One byte for each character up to this one.
    Single(u8),
    /// With a byte order mark.
    Utf16,
    Utf16Big,
    Utf16Little,
}

impl Charset {
    pub(crate) fn parse(name: &str) -> Result<Charset, String> {
        Ok(match name.to_ascii_uppercase().replace(['-', '_'], "").as_str() {
            "UTF8" => Charset::Utf8,
            "USASCII" | "ASCII" => Charset::Single(127),
            "ISO88591" | "LATIN1" => Charset::Single(255),
            "UTF16" => Charset::Utf16,
            "UTF16BE" => Charset::Utf16Big,
            "UTF16LE" => Charset::Utf16Little,
            _ => {
                return Err(format!(
                    "the character set is US-ASCII, ISO-8859-1, UTF-8, UTF-16, UTF-16BE or UTF-16LE, not '{name}'"
                ));
            }
        })
    }

    fn encode(self, text: &str) -> Vec<u8> {
        match self {
            Charset::Utf8 => text.into(),
            Charset::Single(last) => text
                .chars()
                .map(|c| u8::try_from(c).ok().filter(|b| *b <= last).unwrap_or(b'?'))
                .collect(),
            Charset::Utf16 if !text.is_empty() => Charset::Utf16Big.encode(&format!("\u{feff}{text}")),
            Charset::Utf16 | Charset::Utf16Big => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            Charset::Utf16Little => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        }
    }

    fn decode(self, bytes: &[u8]) -> String {
        let units = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
            String::from_utf16_lossy(
                &bytes
                    .chunks(2)
                    .map(|pair| pair.try_into().map_or(0xfffd, unit))
                    .collect::<Vec<_>>(),
            )
        };
        match (self, bytes) {
            (Charset::Utf8, _) => String::from_utf8_lossy(bytes).into_owned(),
            (Charset::Single(last), _) => bytes
                .iter()
                .map(|b| if *b <= last { char::from(*b) } else { '\u{fffd}' })
                .collect(),
            (Charset::Utf16, [0xff, 0xfe, rest @ ..]) | (Charset::Utf16Little, rest) => {
                units(rest, u16::from_le_bytes)
            }
            (Charset::Utf16, [0xfe, 0xff, rest @ ..]) | (_, rest) => units(rest, u16::from_be_bytes),
        }
    }
}

fn encode(call: &Call<'_>) -> Evaluated {
    let row = |i| {
        let text = string_at(&call.args[0], i)?;
        Some(Charset::parse(string_at(&call.args[1], i)?).map(|charset| charset.encode(text)))
    };
    Ok(Arc::new(
        (0..call.rows)
            .map(|i| row(i).transpose())
            .collect::<Result<BinaryArray, _>>()?,
    ))
}

fn decode(call: &Call<'_>) -> Evaluated {
    try_text(call, |i| {
        let bytes = bytes_at(call, i)?;
        Some(Charset::parse(string_at(&call.args[1], i)?).map(|charset| charset.decode(bytes)))
    })
}
