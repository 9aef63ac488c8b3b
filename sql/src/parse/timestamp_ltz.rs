//! Rewrites `TIMESTAMP WITH LOCAL TIME ZONE`, the long name of TIMESTAMP_LTZ.

use sqlparser::tokenizer::{Token, TokenWithSpan, Whitespace};

/// Writes `TIMESTAMP(p) WITH LOCAL TIME ZONE`, which the parser does not know in an expression, as `TIMESTAMP_LTZ(p)`.
pub(super) fn rewrite(tokens: &mut [TokenWithSpan]) {
    let significant: Vec<usize> = (0..tokens.len())
        .filter(|at| !matches!(tokens[*at].token, Token::Whitespace(_)))
        .collect();
    let is = |tokens: &[TokenWithSpan], index: usize, word: &str| {
        let token = significant.get(index).map(|at| &tokens[*at].token);
        matches!(token, Some(Token::Word(w)) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(word))
    };
    for index in 0..significant.len() {
        if !is(tokens, index, "TIMESTAMP") {
            continue;
        }
        let has_precision = significant
            .get(index + 1)
            .is_some_and(|at| tokens[*at].token == Token::LParen);
        let zone = index + if has_precision { 4 } else { 1 };
        let words = ["WITH", "LOCAL", "TIME", "ZONE"];
        if !words
            .iter()
            .enumerate()
            .all(|(i, word)| is(tokens, zone + i, word))
        {
            continue;
        }
        tokens[significant[index]].token = Token::make_word("TIMESTAMP_LTZ", None);
        for at in &significant[zone..zone + words.len()] {
            tokens[*at].token = Token::Whitespace(Whitespace::Space);
        }
    }
}
