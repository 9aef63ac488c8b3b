//! A certificate's subject as Java's `X500Principal.getName()` writes it, which is the name in ZooKeeper's `x509` ACLs.
//!
//! The `Display` of `x509_cert` follows RFC 4514: it knows more keywords and escapes fewer characters, so that its names
//! would not match the ACLs that ZooKeeper has stored.

use crate::NetStream;
use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Any, Decode, Encode, Tag, Tagged};
use x509_cert::name::Name;

/// The keywords of RFC 2253. Other attributes are written as their object identifier.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

impl NetStream {
    /// The subject of the peer's verified certificate, in RFC 2253's form as Java writes it: `CN=flink,O=Example`.
    /// `None` without TLS, or if the peer was not asked for a certificate.
    #[must_use]
    pub fn peer_subject(&self) -> Option<String> {
        let Self::Tls(stream) = self.ungated() else {
            return None;
        };
        let certificate = Certificate::from_der(stream.get_ref().1.peer_certificates()?.first()?).ok()?;
        rfc_2253(&certificate.tbs_certificate.subject)
    }
}

fn rfc_2253(name: &Name) -> Option<String> {
    let mut parts = Vec::new();
    for part in name.0.iter().rev() {
        let attributes: Option<Vec<String>> = part.0.iter().map(attribute).collect();
        parts.push(attributes?.join("+"));
    }
    Some(parts.join(","))
}

fn attribute(attribute: &AttributeTypeAndValue) -> Option<String> {
    let oid = attribute.oid.to_string();
    let keyword = KEYWORDS.iter().find(|(of, _)| *of == oid).map(|(_, word)| *word);
    if let Some((keyword, text)) = keyword.zip(text(&attribute.value)) {
        return Some(format!("{keyword}={}", escaped(&text)));
    }
    let encoded = attribute.value.to_der().ok()?;
    let digits: Vec<String> = encoded.iter().map(|byte| format!("{byte:02x}")).collect();
    Some(format!("{}=#{}", keyword.unwrap_or(&oid), digits.concat()))
}

/// `None` for a value that is not valid text, so that two different subjects never get the same name.
fn text(value: &Any) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let units = bytes
                .chunks(2)
                .map(|pair| pair.try_into().ok().map(u16::from_be_bytes));
            String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
        }
        _ => None,
    }
}

fn escaped(text: &str) -> String {
    let blanks = [' ', '\r'];
    let inner = text.len() - text.trim_start_matches(blanks).len()..text.trim_end_matches(blanks).len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        match character {
            '\0' => escaped.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) => {
                escaped.extend(['\\', character])
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn subjects_are_written_as_java_writes_them() {
        for (given, expected) in [
            (
                "CN=flink,OU=Data,O=Example,C=DE",
                "CN=flink,OU=Data,O=Example,C=DE",
            ),
            ("UID=7,DC=example,DC=com", "UID=7,DC=example,DC=com"),
            ("CN=a+OU=b,O=Müller", "CN=a+OU=b,O=Müller"),
            (r"CN=a\,b\=c\#d", r"CN=a\,b\=c\#d"),
            (r"CN=\ \ a b\ ", r"CN=\ \ a b\ "),
            (
                "1.2.840.113549.1.9.1=#1603614062,CN=x",
                "1.2.840.113549.1.9.1=#1603614062,CN=x",
            ),
            ("CN=#1e0400610062", "CN=ab"),
            ("CN=#0c01ff", "CN=#0c01ff"),
        ] {
            assert_eq!(rfc_2253(&given.parse().unwrap()).unwrap(), expected);
        }
    }
}
