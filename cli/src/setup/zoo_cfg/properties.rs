//! Java's properties files, by the rules of `java.util.Properties.load`.
//!
//! The crate `java-properties` rejects escaped surrogate pairs, and would add the tables of every legacy encoding.

use holdfast_common::config::file::decode;
use holdfast_common::config::load::{Entry, Origin};

const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// The settings of a file in the order of their lines. Of a repeated key only the last one is kept. Values are trimmed, as
/// ZooKeeper trims them.
pub(super) fn parse(path: &str, bytes: &[u8]) -> Vec<Entry> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    // Java's own encoding is Latin-1, in which all bytes are valid.
    let text = decode(bytes).unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect());
    let text = text.replace("\r\n", "\n");
    let mut lines = text
        .split(['\n', '\r'])
        .map(|line| line.trim_start_matches(BLANKS))
        .zip(1..);
    let mut entries: Vec<Entry> = Vec::new();
    while let Some((first, line)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut joined = first.to_owned();
        while (joined.len() - joined.trim_end_matches('\\').len()) % 2 == 1 {
            joined.pop();
            joined.extend(lines.next().map(|(next, _)| next));
        }
        let (key, value) = split(&joined);
        let (key, value) = (unescaped(key), unescaped(value).trim().to_owned());
        entries.retain(|earlier| earlier.key != key);
        let path = path.to_owned();
        let origin = Origin::File { path, line };
        entries.push(Entry { key, value, origin });
    }
    entries
}

/// The key ends at the first `=`, `:` or blank that is not escaped.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let end = line.find(|character: char| {
        let is_end = !is_escaped && (matches!(character, '=' | ':') || BLANKS.contains(&character));
        is_escaped = !is_escaped && character == '\\';
        is_end
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest))
}

fn unescaped(text: &str) -> String {
    let mut units: Vec<u16> = Vec::new();
    let mut characters = text.chars();
    while let Some(mut character) = characters.next() {
        if character == '\\' {
            let digits = characters
                .as_str()
                .strip_prefix('u')
                .and_then(|rest| rest.get(..4));
            if let Some(unit) = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()) {
                units.push(unit);
                characters.nth(4);
                continue;
            }
            character = match characters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\u{c}',
                Some(other) => other,
                None => break,
            };
        }
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Vec<String> {
        let shown = |entry: Entry| format!("{} {}={}", entry.origin, entry.key, entry.value);
        parse("f", bytes).into_iter().map(shown).collect()
    }

    #[test]
    fn every_form_of_a_line_is_read() {
        let text = "\u{feff}a=1\r\n# b=2 \\\r\n  c : 3 \r\n\r\n! d\re\t4 # kept\nf=x, \\\n    y\ng\nh\\ i\\=\\\\=\\u00fc\\ud83d\\ude00\\:\na=5\\";
        assert_eq!(
            read(text.as_bytes()),
            [
                "f:3 c=3",
                "f:6 e=4 # kept",
                "f:7 f=x, y",
                "f:9 g=",
                "f:10 h i=\\=ü😀:",
                "f:11 a=5"
            ]
        );
    }

    #[test]
    fn other_encodings_are_read() {
        assert_eq!(read(b"# M\xfcller\na=\xfc"), ["f:2 a=ü"]);
        assert_eq!(read(b"\xff\xfea\0=\x001\0"), ["f:1 a=1"]);
    }
}
