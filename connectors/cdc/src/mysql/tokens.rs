//! Splits a statement of MySQL or MariaDB into words, quotations and marks. Pure.

#[derive(Debug, PartialEq, Eq)]
pub(super) enum StatementToken {
    Word(String),
    QuotedName(String),
    Text(String),
    Mark(char),
}

pub(super) fn is_word(token: &StatementToken, word: &str) -> bool {
    matches!(token, StatementToken::Word(own) if own.eq_ignore_ascii_case(word))
}

pub(super) fn tokens(sql: &str) -> Vec<StatementToken> {
    let is_in_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$') || !c.is_ascii();
    let after = |rest: &str, end: &str| rest.find(end).map_or(rest.len(), |at| at + end.len());
    let mut tokens = Vec::new();
    let mut rest = sql.trim_start();
    while let Some(first) = rest.chars().next() {
        let length = if let Some(versioned) = rest.strip_prefix("/*!").or(rest.strip_prefix("/*M!")) {
            // The server runs what such a comment contains.
            rest.len() - versioned.trim_start_matches(|c: char| c.is_ascii_digit()).len()
        } else if rest.starts_with("*/") {
            2
        } else if let Some(comment) = rest.strip_prefix("/*") {
            2 + after(comment, "*/")
        } else if first == '#'
            || rest
                .strip_prefix("--")
                .is_some_and(|rest| rest.starts_with(char::is_whitespace))
        {
            after(rest, "\n")
        } else if matches!(first, '`' | '"' | '\'') {
            let (text, length) = quoted(rest, first);
            tokens.push(if first == '\'' {
                StatementToken::Text(text)
            } else {
                StatementToken::QuotedName(text)
            });
            length
        } else if is_in_word(first) {
            let length = rest.find(|c| !is_in_word(c)).unwrap_or(rest.len());
            tokens.push(StatementToken::Word(rest[..length].to_owned()));
            length
        } else {
            tokens.push(StatementToken::Mark(first));
            1
        };
        rest = rest[length..].trim_start();
    }
    tokens
}

/// The content of the quotation that `sql` begins with, and the quotation's length.
fn quoted(sql: &str, mark: char) -> (String, usize) {
    let mut text = String::new();
    let mut characters = sql.char_indices().skip(1).peekable();
    while let Some((at, character)) = characters.next() {
        if character == '\\' && mark != '`' {
            if matches!(characters.peek(), Some((_, '%' | '_'))) {
                text.push(character);
            }
            text.extend(characters.next().map(|(_, escaped)| match escaped {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'b' => '\x08',
                'Z' => '\x1a',
                '0' => '\0',
                other => other,
            }));
        } else if character != mark || characters.next_if(|(_, next)| *next == mark).is_some() {
            text.push(character);
        } else {
            return (text, at + 1);
        }
    }
    (text, sql.len())
}
