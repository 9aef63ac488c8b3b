//! The hash of a key for [`holdfast_dataflow::resnapshot::KeyChecksum`]. A source computes it from its database's text, and a
//! sink from that of another database, so it ignores what columns commonly change. Checkpoints store its sums. Pure.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Hashes the texts of a key's columns.
pub fn of<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> u64 {
    values.fold(0, |hash, value| {
        let text = value.unwrap_or_default();
        if !text.iter().any(|byte| byte.is_ascii_uppercase() || *byte == b'-') {
            return xxh3_64_with_seed(significant(text), hash);
        }
        // A `uuid` column adds hyphens.
        let mut plain = text.to_ascii_lowercase();
        plain.retain(|byte| *byte != b'-');
        xxh3_64_with_seed(significant(&plain), hash)
    })
}

/// Without the padding of `CHAR(n)` and `ZEROFILL`, and without a fraction of zeros.
fn significant(text: &[u8]) -> &[u8] {
    let text = text.trim_ascii_end();
    let text = &text[text.iter().take_while(|byte| **byte == b'0').count()..];
    match text.iter().rposition(|byte| *byte != b'0') {
        Some(last) if text[last] == b'.' => &text[..last],
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(values: &[&str]) -> u64 {
        of(values.iter().map(|value| Some(value.as_bytes())))
    }

    #[test]
    fn keys_differ_by_their_values_and_not_by_their_spelling() {
        for (source, sink) in [
            ("10", "10.00"),
            ("0010", "10"),
            ("0", "0.0"),
            ("aB", "ab  "),
            ("00A1", "00-a1"),
        ] {
            assert_eq!(hash(&[source]), hash(&[sink]), "{source}");
        }
        for (own, other) in [
            (["1", "2"], ["2", "1"]),
            (["10", ""], ["1", ""]),
            (["ab", "c"], ["a", "bc"]),
        ] {
            assert_ne!(hash(&own), hash(&other), "{own:?}");
        }
        assert_eq!(hash(&["7"]), xxhash_rust::xxh3::xxh3_64(b"7"));
    }
}
