//! Characters that a reader cannot see. The parser reports them, and error messages show them by their code points.

/// The name of a character that has no width.
pub fn invisible(c: char) -> Option<&'static str> {
    Some(match c {
        '\u{200b}' => "a zero-width space",
        '\u{200c}' | '\u{200d}' => "a zero-width joiner",
        '\u{2060}' => "a word joiner",
        '\u{feff}' => "a byte order mark",
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            "a text direction mark"
        }
        '\u{61c}' | '\u{180e}' | '\u{2061}'..='\u{2064}' | '\u{fe00}'..='\u{fe0f}' => {
            "an invisible character"
        }
        '\t' | '\n' | '\r' | '\u{b}' | '\u{c}' | '\u{85}' => return None,
        c if c.is_control() => "a control character",
        _ => return None,
    })
}

/// Whether this character is invisible in a message, or looks like a space.
pub fn hidden(c: char) -> bool {
    match c {
        // Parts of emoji.
        '\u{200d}' | '\u{fe0f}' => false,
        '\u{ad}' => true,
        c => invisible(c).is_some() || (c.is_whitespace() && !c.is_ascii()),
    }
}
