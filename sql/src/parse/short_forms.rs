//! Rewrites forms of Flink's expressions that the parser does not know into ones that it does.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};

/// The indexes of all tokens but whitespace and comments.
pub(super) fn significant(tokens: &[TokenWithSpan]) -> Vec<usize> {
    let is_significant = |at: &usize| !matches!(tokens[*at].token, Token::Whitespace(_));
    (0..tokens.len()).filter(is_significant).collect()
}

pub(super) fn keyword(token: &TokenWithSpan) -> Keyword {
    match &token.token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

/// Words that begin a clause in other dialects, and are ordinary names in Flink's.
const FOREIGN_KEYWORDS: &[Keyword] = {
    use Keyword::*;
    &[
        ANALYZE, CLUSTER, DISTRIBUTE, EXCLUDE, FORMAT, OPERATOR, OUTPUT, RETURNING, SAMPLE, SETTINGS, SORT,
        TOP, VIEW,
    ]
};

/// Makes them names, unless their clause follows: the binder rejects that with a better message.
fn free_foreign_keywords(tokens: &mut [TokenWithSpan], significant: &[usize]) {
    for (index, &at) in significant.iter().enumerate() {
        let next = significant.get(index + 1).map(|next| &tokens[*next]);
        let is_clause = next
            .is_some_and(|next| keyword(next) == Keyword::BY || matches!(next.token, Token::Number(..)))
            || index > 0 && keyword(&tokens[significant[index - 1]]) == Keyword::LATERAL;
        if let Token::Word(word) = &mut tokens[at].token
            && !is_clause
            && FOREIGN_KEYWORDS.contains(&word.keyword)
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
}

/// Brackets or a CASE around a token.
enum Open {
    Brackets,
    Case,
    /// After the WHEN at this index, before its THEN.
    When {
        at: usize,
        has_comma: bool,
    },
}

/// Writes `TRIM(LEADING FROM s)` as `TRIM(LEADING ' ' FROM s)`, and `WHEN 1, 2 THEN` as `WHEN [1, 2] THEN`.
pub(super) fn rewrite(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let significant = significant(&tokens);
    free_foreign_keywords(&mut tokens, &significant);
    let mut inserted = Vec::new();
    let mut open = Vec::new();
    for (index, &at) in significant.iter().enumerate() {
        match (&tokens[at].token, keyword(&tokens[at]), open.last_mut()) {
            (Token::LParen | Token::LBracket, ..) => open.push(Open::Brackets),
            (Token::RParen | Token::RBracket, ..) => {
                while let Some(Open::Case | Open::When { .. }) = open.pop() {}
            }
            (Token::SemiColon, ..) => open.clear(),
            (Token::Comma, _, Some(Open::When { has_comma, .. })) => *has_comma = true,
            (_, Keyword::CASE, _) => open.push(Open::Case),
            (_, Keyword::WHEN, Some(last @ Open::Case)) => *last = Open::When { at, has_comma: false },
            (_, Keyword::THEN, Some(last @ Open::When { .. })) => {
                if let Open::When {
                    at: when,
                    has_comma: true,
                } = std::mem::replace(last, Open::Case)
                {
                    inserted.extend([(when + 1, Token::LBracket), (at, Token::RBracket)]);
                }
            }
            (_, Keyword::END, Some(Open::Case)) => drop(open.pop()),
            (_, Keyword::FROM, _) => {
                let before = |n: usize| index.checked_sub(n).map(|index| &tokens[significant[index]]);
                let has_side = matches!(
                    before(1).map(keyword),
                    Some(Keyword::LEADING | Keyword::TRAILING | Keyword::BOTH)
                );
                let bracket = 1 + usize::from(has_side);
                if before(bracket).is_some_and(|token| token.token == Token::LParen)
                    && before(bracket + 1).map(keyword) == Some(Keyword::TRIM)
                {
                    inserted.push((at, Token::SingleQuotedString(" ".into())));
                }
            }
            _ => {}
        }
    }
    insert(tokens, inserted)
}

/// Puts each new token before the one at its index, whose position it gets.
pub(super) fn insert(tokens: Vec<TokenWithSpan>, mut inserted: Vec<(usize, Token)>) -> Vec<TokenWithSpan> {
    if inserted.is_empty() {
        return tokens;
    }
    inserted.sort_by_key(|(at, _)| *at);
    let mut inserted = inserted.into_iter().peekable();
    let mut out = Vec::with_capacity(tokens.len() + inserted.len());
    for (at, token) in tokens.into_iter().enumerate() {
        while let Some((_, new)) = inserted.next_if(|(before, _)| *before == at) {
            out.push(TokenWithSpan::new(new, token.span));
        }
        out.push(token);
    }
    out
}

/// Applies the clause of `U&'#263A' UESCAPE '#'`. It is left for the parser to reject if an escape is invalid, or if the
/// tokenizer has already taken a backslash for one.
pub(super) fn apply_unicode_escapes(tokens: &mut [TokenWithSpan]) {
    for window in significant(tokens).windows(3) {
        let [string, clause, escape] = [0, 1, 2].map(|n| &tokens[window[n]]);
        if let (Token::UnicodeStringLiteral(text), Keyword::UESCAPE, Token::SingleQuotedString(escape)) =
            (&string.token, keyword(clause), &escape.token)
            && let written = text.chars().count() + text.matches('\'').count() + "U&''".len()
            && string.span.start.column + written as u64 == string.span.end.column
            && let Some(text) = escape.parse().ok().and_then(|escape| unescaped(text, escape))
        {
            tokens[window[0]].token = Token::SingleQuotedString(text);
            for at in &window[1..] {
                tokens[*at].token = Token::Whitespace(Whitespace::Space);
            }
        }
    }
}

fn unescaped(mut text: &str, escape: char) -> Option<String> {
    let mut out = String::new();
    while let Some((plain, rest)) = text.split_once(escape) {
        out += plain;
        let (character, length) = match rest.chars().next()? {
            doubled if doubled == escape => (escape, escape.len_utf8()),
            '+' => (char::from_u32(u32::from_str_radix(rest.get(1..7)?, 16).ok()?)?, 7),
            _ => (char::from_u32(u32::from_str_radix(rest.get(..4)?, 16).ok()?)?, 4),
        };
        out.push(character);
        text = &rest[length..];
    }
    Some(out + text)
}
