//! Which values are secret, and how they are hidden in what people read. Everything that shows a script, an option or a
//! setting goes through here.
//!
//! A script is searched for the shape `key = value` and not parsed, so that comments, hints and scripts with syntax errors
//! are covered too.
//!
//! ```
//! use holdfast_common::secrets::hide_script;
//!
//! assert_eq!(hide_script("-- 'password' = 'old'"), "-- 'password' = '******'");
//! assert_eq!(hide_script("'url' = 'https://me:pw@host'"), "'url' = 'https://me:******@host'");
//! assert_eq!(hide_script("'password' = '${env:PW}'"), "'password' = '${env:PW}'");
//! ```

use std::ops::Range;

/// What replaces a secret, as in Flink.
pub const HIDDEN: &str = "******";

/// Words that make a key secret, without punctuation: Flink's, then those of Kafka's, the databases' and Hadoop's clients.
const WORDS: &str = "password secret accountkey apikey authparams servicekey token basicauth jaasconfig httpheaders accesskey \
                     passwd pwd passphrase privatekey keystorekey keypem userinfo credential authorization \
                     azuresas providedkey providedencryptionkey gsencryptionkey";

/// Word processors and web pages put the curly ones into scripts.
const QUOTES: [char; 7] = ['\'', '"', '`', '‘', '’', '“', '”'];

/// How far comments between a key and its value, and the user and password of a URL, are followed. The limit keeps the
/// search linear.
const LOOK_BYTES_MAX: usize = 2048;

/// A key with the sign and the blanks behind it.
const KEY_BYTES_MAX: usize = 128;

/// A secret of this length is not part of another word by chance.
const DISTINCT_BYTES_MIN: usize = 8;

/// Whether the value of an option or a setting is secret.
#[must_use]
pub fn is_secret(key: &str) -> bool {
    let letters = key.chars().filter(char::is_ascii_alphanumeric);
    let letters: String = letters.map(|c| c.to_ascii_lowercase()).collect();
    // The options of `datagen` are named after columns.
    !key.starts_with("fields.") && WORDS.split(' ').any(|word| letters.contains(word))
}

/// The value of an option or a setting for people: hidden if its key is secret, otherwise without the passwords of URLs.
#[must_use]
pub fn shown(key: &str, value: &str) -> String {
    if is_secret(key) && !is_reference(value) {
        return HIDDEN.to_owned();
    }
    hide_script(&value.replace('\'', "''")).replace("''", "'")
}

/// The secrets in an option's value: all of it if its key is secret, and the passwords inside.
#[must_use]
pub fn within(key: &str, value: &str) -> Vec<String> {
    let mut found = values(&value.replace('\'', "''"));
    if is_secret(key) && !is_reference(value) {
        found.insert(0, value.to_owned());
    }
    found
}

/// A script with its secrets hidden. Every line keeps its number.
#[must_use]
pub fn hide_script(script: &str) -> String {
    let mut hidden = String::with_capacity(script.len());
    let mut copied = 0;
    for range in secret_ranges(script) {
        hidden.push_str(&script[copied..range.start]);
        hidden.push_str(HIDDEN);
        copied = range.end;
        hidden.extend(script[range].matches('\n'));
    }
    hidden + &script[copied..]
}

/// Whether a script has [`HIDDEN`] in the place of a secret.
#[must_use]
pub fn is_masked(script: &str) -> bool {
    script.contains(HIDDEN)
        && secret_ranges(script)
            .into_iter()
            .any(|range| script[range].starts_with(HIDDEN))
}

/// A message about a script, without the script's secrets.
#[must_use]
pub fn hide_in_error(script: &str, message: &str) -> String {
    let secrets = values(script);
    let public = hide_script(script);
    let mut message = message.to_owned();
    // A parser names the token at which it stops. After a stray quote that token is a piece of the secret.
    if let Some((_, rest)) = message.split_once("found: ").or(message.split_once("found ")) {
        let before = &message[..message.len() - rest.len()];
        let (token, advice) = rest.split_at(
            rest.find("; ")
                .filter(|_| !rest.starts_with(QUOTES))
                .unwrap_or(rest.len()),
        );
        let token = token.trim_matches(QUOTES).replace("''", "'");
        if !public.contains(&token) && secrets.iter().any(|secret| secret.contains(&token)) {
            message = format!("{before}{HIDDEN}{advice}");
        }
    }
    for secret in secrets {
        // A password that is also a table's name would be given away by hiding that name.
        if message.contains(&secret) && !public.contains(&secret) {
            message = replace(&message, &secret, HIDDEN);
        }
    }
    message
}

/// `text` with `with` in the place of `secret`. A short secret is replaced only where it is a word of its own.
#[must_use]
pub fn replace(text: &str, secret: &str, with: &str) -> String {
    let mut replaced = String::with_capacity(text.len());
    let mut copied = 0;
    for (at, _) in text.match_indices(secret) {
        let end = at + secret.len();
        let in_word =
            text[..at].ends_with(char::is_alphanumeric) || text[end..].starts_with(char::is_alphanumeric);
        if !secret.trim().is_empty() && (secret.len() >= DISTINCT_BYTES_MIN || !in_word) {
            replaced.push_str(&text[copied..at]);
            replaced.push_str(with);
            copied = end;
        }
    }
    replaced + &text[copied..]
}

/// How references to a variable and to a file begin; `}` ends them.
pub const REFERENCES: [&str; 2] = ["${env:", "${file:"];

/// Each `${…}` of a value. One that is not closed reaches to the value's end, and `$${` is none.
pub fn references(value: &str) -> impl Iterator<Item = &str> {
    let starts = value.match_indices("${").map(|(at, _)| value.split_at(at));
    let starts = starts.filter(|(before, _)| !before.ends_with('$'));
    starts.filter_map(|(_, rest)| rest.split_inclusive('}').next())
}

/// A reference says where a secret is kept, and is none itself.
fn is_reference(value: &str) -> bool {
    REFERENCES.iter().any(|start| value.starts_with(start)) && value.find('}') == Some(value.len() - 1)
}

/// The secrets of a script, as they are written and as they are meant.
fn values(script: &str) -> Vec<String> {
    let written = secret_ranges(script).into_iter().map(|range| &script[range]);
    let mut values: Vec<String> = written
        .flat_map(|text| [text.to_owned(), text.replace("''", "'")])
        .collect();
    values.dedup();
    values
}

/// Where the secrets of a text are, in order and without overlap.
fn secret_ranges(text: &str) -> Vec<Range<usize>> {
    let in_key = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let mut secret_ranges: Vec<Range<usize>> = Vec::new();
    let mut at = 0;
    while let Some(skipped) = text[at..].find(|c: char| c.is_ascii_alphanumeric()) {
        let start = at + skipped;
        at = start + length_until(&text[start..], |c| !in_key(c));
        let (before, key, after) = (&text[..start], &text[start..at], &text[at..]);
        let found = match after.starts_with("://") {
            true => password_of_url(after),
            false => is_secret(key).then(|| value_of_key(before, key, after)).flatten(),
        };
        if let Some(found) = found {
            let range = at + found.start..at + found.end;
            // A value whose closing quote is missing takes in the next key, so values are searched too: of long ones the end.
            if range.len() > LOOK_BYTES_MAX {
                let mut tail = range.end - KEY_BYTES_MAX..range.end;
                at = tail.find(|at| text.is_char_boundary(*at)).unwrap_or(range.end);
            }
            if !range.is_empty() && !is_reference(&text[range.clone()]) {
                secret_ranges.push(range);
            }
        }
    }
    secret_ranges.sort_by_key(|range| range.start);
    secret_ranges.dedup_by(|later, earlier| {
        let overlaps = later.start <= earlier.end;
        if overlaps {
            earlier.end = earlier.end.max(later.end);
        }
        overlaps
    });
    secret_ranges
}

/// The password in `://user:password@host`. People leave `@` and `/` in it unescaped.
fn password_of_url(url: &str) -> Option<Range<usize>> {
    let url = near(url);
    let url = &url[..length_in_literal(url, char::is_whitespace)];
    let mut colons = url.match_indices(':').skip(1).map(|(at, _)| at + 1);
    let start = colons.find(|at| !REFERENCES.iter().any(|name| url[..*at].ends_with(name)))?;
    let (user, rest) = (&url["://".len()..start], &url[start..]);
    let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_port = after_digits.len() < rest.len() && after_digits.starts_with(['/', '?', ',', ';']);
    if is_port || (user.contains(['/', '?', '[']) && !user.starts_with("${")) {
        return None;
    }
    let first = rest.find('@')?;
    let before_parameters = &rest[..first + length_until(&rest[first..], |c| c == '?')];
    Some(start..start + before_parameters.rfind('@')?)
}

/// The value of a secret key within `after`, if the key is written as an option, a setting or a parameter of a URL.
fn value_of_key(before: &str, key: &str, after: &str) -> Option<Range<usize>> {
    if before.ends_with(['?', '&', ';']) && after.starts_with('=') {
        let separator = if before.ends_with(';') { ';' } else { '&' };
        return Some(1..length_in_literal(after, |c| c == separator || c == '\n'));
    }
    let word_before = before.trim_end().as_bytes().last_chunk::<3>();
    let is_set = word_before.is_some_and(|word| word.eq_ignore_ascii_case(b"set"));
    let is_quoted = before.ends_with(QUOTES) || after.starts_with(QUOTES);
    let is_option = is_set || (is_quoted && !before.ends_with('`'));
    // `WHERE token = 'ETH'` compares a column.
    let lower = key.to_ascii_lowercase();
    if !is_option
        && !["passw", "secret", "jaas"]
            .iter()
            .any(|word| lower.contains(word))
    {
        return None;
    }
    let sign = skip_gap(after.strip_prefix(QUOTES).unwrap_or(after));
    let assigned = sign.trim_start_matches(['=', ':', '>']).trim_start();
    // In `SET key = value` without quotes, slashes begin no comment.
    let is_bare = is_set && !is_quoted && assigned.starts_with("//");
    let value = if is_bare { assigned } else { skip_gap(assigned) };
    // The quotes of `U&'…'` count as those of any other string.
    let is_unicode = value.starts_with("U&'") || value.starts_with("u&'");
    let value = if is_unicode { &value[2..] } else { value };
    let start = after.len() - value.len();
    let assigns = sign.starts_with('=');
    let first = value.chars().next()?;
    if QUOTES.contains(&first) && (assigns || (is_option && after.starts_with(QUOTES))) {
        let start = start + first.len_utf8();
        return Some(start..start + length_quoted(&after[start..], first));
    }
    let end = if is_set { ';' } else { ',' };
    (assigns && is_option).then(|| start..start + length_until(value, |c| c == end || c == '\n'))
}

/// The text behind blanks and comments. A comment that goes on with an option is part of a commented-out one.
fn skip_gap(text: &str) -> &str {
    let looked_at = near(text);
    let mut rest = looked_at.trim_start();
    loop {
        let behind = match rest
            .strip_prefix("--")
            .or(rest.strip_prefix("//"))
            .map(str::trim_start)
        {
            Some(comment) if comment.starts_with(['\'', '=']) => Some(comment),
            Some(_) => rest.split_once('\n').map(|(_, behind)| behind),
            None if rest.starts_with("/*") => rest.split_once("*/").map(|(_, behind)| behind),
            None => None,
        };
        match behind {
            Some(behind) => rest = behind.trim_start(),
            None => return &text[looked_at.len() - rest.len()..],
        }
    }
}

/// The length of a value that `opening` has begun. A quote ends it only where a value can end, so a stray one does not.
/// Literals that follow with only blanks and comments between count too: one of them may be a commented-out old value.
fn length_quoted(text: &str, opening: char) -> usize {
    let closes = |c: char| {
        if opening.is_ascii() {
            c == opening
        } else {
            QUOTES.contains(&c)
        }
    };
    let mut at = 0;
    while let Some((skipped, quote)) = text[at..].match_indices(closes).next() {
        let end = at + skipped;
        at = end + quote.len();
        let (rest, next) = (&text[at..], skip_gap(&text[at..]));
        let is_key = |literal: &str| {
            literal
                .split_once(quote)
                .is_some_and(|(_, r)| skip_gap(r).starts_with('='))
        };
        if rest.starts_with(quote) || next.strip_prefix(quote).is_some_and(|literal| !is_key(literal)) {
            at = text.len() - next.len() + quote.len();
        } else if rest.is_empty() || next.len() < rest.len() || rest.starts_with([',', ')', ';', '*']) {
            return end;
        }
    }
    text.len()
}

/// The length up to a character that `ends`, or up to the quote that closes the SQL literal around the text.
fn length_in_literal(text: &str, ends: impl Fn(char) -> bool) -> usize {
    let mut at = 0;
    loop {
        at += length_until(&text[at..], |c| c == '\'' || ends(c));
        if !text[at..].starts_with("''") {
            return at;
        }
        at += 2;
    }
}

fn length_until(text: &str, ends: impl Fn(char) -> bool) -> usize {
    text.find(ends).unwrap_or(text.len())
}

fn near(text: &str) -> &str {
    let mut ends = (0..=LOOK_BYTES_MAX.min(text.len())).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_wherever_they_stand() {
        // What stands between « and » is secret.
        for case in [
            "WITH ('username' = 'me', 'PassWord'='«it''s, (ü)»', 'a' = 'b')",
            "'password' // it's\n = // new\n '«new»'// last\n)",
            "SET s3.secret-key = «//abc»;\nSELECT 1",
            "-- don't use\n-- 'password' =\n--   '«old»'\n'password' /* now */ = -- new\n '«new»')",
            "t /*+ OPTIONS('properties.sasl.jaas.config' = '«M required password=\"x\";»') */",
            "'properties.ssl.keystore.key' = '«k»', 'avro-confluent.basic-auth.user-info' = '«a:b»'",
            "SET 's3.secret-key' = '«k»'; set s3.access.key=«a/b,c»;",
            "'url' = 'jdbc:mysql://h:3306/d?user=a@b&password=«p w''x»&ssl=true'",
            "'url' = 'postgresql://me:«p@s/s»@h:1/d?sslpassword=«a@b»', 'u' = 'x://h;pwd=«a&b»;c=d'",
            "'url' = 'https://${env:USER}:«123»@h', 'u' = 'https://${file:/u}:${env:PW}@h'",
            "'password' = '${file:/run/pw}', 'token' = '«${env:A}b»', 'password' = '', 'a' = 'b'",
            "'password' '«a»', 'password': \"«b»\", 'password' = «c», ‘password’ = ‘«d»’, 'password' = '«e»",
            "SELECT password, `token` FROM user_info WHERE token = 'ETH' AND k IN ('token', 'b')",
            "'key.format' = 'json', 'fields.token.length' = '8', 'path' = 'file:///a:b@c'",
        ] {
            let parts = case.split(['«', '»']).step_by(2).collect::<Vec<_>>();
            assert_eq!(hide_script(&case.replace(['«', '»'], "")), parts.join(HIDDEN));
        }
        assert_eq!(
            hide_script("'password' = -- 'old'\n 'new')"),
            "'password' = -- '******\n')"
        );
    }

    #[test]
    fn options_are_shown_without_secrets() {
        assert_eq!(shown("password", "x"), HIDDEN);
        assert_eq!(shown("url", "x://it's?password=a'b"), "x://it's?password=******");
        assert_eq!(
            within("sasl.jaas.config", "M password=\"x\";"),
            ["M password=\"x\";", "x"]
        );
    }

    #[test]
    fn errors_quote_no_secret_and_no_piece_of_one() {
        for (script, message, expected) in [
            ("'password' 'hunter2'", "found: 'hunter2'", "found: ******"),
            ("'password' = 'hun'ter2')", "found: ter2", "found: ******"),
            ("'password = 'hunter2')", "found: hunter2", "found: ******"),
            (
                "'password' = hunter2);",
                "found hunter2; quote it",
                "found ******; quote it",
            ),
            ("SET 'token' = 'ab'", "'ab' is no table", "'******' is no table"),
            ("shop WITH ('password' = 'shop')", "table 'shop'", "table 'shop'"),
        ] {
            assert_eq!(hide_in_error(script, message), expected);
        }
    }

    #[test]
    fn any_password_is_hidden_and_any_text_keeps_its_lines() {
        let pieces: Vec<&str> = "'|\"|’|--|/*|*/|\n| |=|,|)|;|?|@|:|a://|ü|password|SET |${env:|}"
            .split('|')
            .collect();
        for seed in 0..5000_u64 {
            let draws = xxhash_rust::xxh3::xxh3_64(&seed.to_le_bytes()).to_le_bytes();
            let text = draws
                .map(|draw| pieces[usize::from(draw) % pieces.len()])
                .concat();
            assert_eq!(
                hide_script(&text).matches('\n').count(),
                text.matches('\n').count()
            );
            let script = format!("-- {text}\n('password' = 'Z{}Z')", text.replace('\'', "''"));
            assert!(!hide_script(&script).contains('Z'), "{script}");
        }
    }
}
