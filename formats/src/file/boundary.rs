//! Where the first record of a piece begins, when a file is cut somewhere in its middle. Pure.
//!
//! A line end within quotes ends no record, and nothing in the middle of a file says whether the place lies within quotes.
//! So all that the place can be is followed side by side: within quotes, outside, behind an escape. Two of them that come to
//! the same place are one from there on. As soon as every one that is left stands at a record's beginning, that is where the
//! piece begins, whatever the file's earlier part holds.
//!
//! Usually that takes a line or two. In text without any quote "within quotes" stays possible until the record would be
//! longer than any may be. The answer depends on nothing but the bytes behind the cut, so that the reader of the piece before
//! finds the same one, and reads on to there.

use crate::csv::options::CsvOptions;
use memchr::{memchr, memchr2, memrchr};

/// What a byte can be preceded by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// A record begins.
    Start,
    /// Blanks stand where a record begins: a comment may follow.
    Indent,
    /// A field begins that is not the record's first.
    Field,
    /// Within an unquoted field, or behind a quoted one.
    Text,
    /// Within quotes.
    Quoted,
    /// Behind a quote that ends a field, unless another one follows.
    Quote,
    /// Behind an escape character outside of quotes.
    Escaped,
    /// Behind an escape character within quotes.
    QuotedEscaped,
    /// In a line that ends with the next line end, whatever it holds: a comment, or one that is left out since the quote in
    /// it is never closed.
    Line,
}

/// One of the things that the place can be.
#[derive(Debug, Clone, Copy)]
struct Guess {
    place: Place,
    /// If it is right, a record has begun since the cut.
    has_begun: bool,
}

/// The search for the first record that begins behind a cut.
#[derive(Debug)]
pub struct BoundaryFinder {
    quote: Option<u8>,
    escape: Option<u8>,
    delimiter: Option<u8>,
    comments: bool,
    guesses: Vec<Guess>,
    seen: u64,
    /// Here a record begins by all guesses but those by which none has begun since the cut.
    likely: Option<u64>,
}

impl BoundaryFinder {
    /// For a format whose records contain no line breaks.
    pub(crate) fn for_lines() -> Self {
        Self::starting_in(vec![Place::Text])
    }

    pub(crate) fn for_csv(csv: &CsvOptions) -> Self {
        let mut places = vec![Place::Text, Place::Start, Place::Field];
        if csv.quote.is_some() {
            places.extend([Place::Quoted, Place::Quote]);
        }
        if csv.escape.is_some() {
            places.push(Place::Escaped);
        }
        if csv.quote.is_some() && csv.escape.is_some() {
            places.push(Place::QuotedEscaped);
        }
        if csv.comments {
            places.push(Place::Indent);
        }
        if csv.comments || csv.ignore_errors {
            places.push(Place::Line);
        }
        Self {
            quote: csv.quote,
            escape: csv.escape,
            delimiter: Some(csv.delimiter),
            comments: csv.comments,
            ..Self::starting_in(places)
        }
    }

    fn starting_in(places: Vec<Place>) -> Self {
        let guess = |place| Guess {
            place,
            has_begun: false,
        };
        Self {
            quote: None,
            escape: None,
            delimiter: None,
            comments: false,
            guesses: places.into_iter().map(guess).collect(),
            seen: 0,
            likely: None,
        }
    }

    /// Looks at what follows; returns how far behind the cut the piece's first record begins, once that is certain.
    pub fn feed(&mut self, bytes: &[u8]) -> Option<u64> {
        let mut at = 0;
        while at < bytes.len() {
            if self.waits_for_a_quote() {
                at += self.plain_lines(&bytes[at..]);
            }
            let Some(byte) = bytes.get(at) else {
                break;
            };
            at += 1;
            if self.step(*byte, self.seen + at as u64) {
                return Some(self.seen + at as u64);
            }
        }
        self.seen += bytes.len() as u64;
        None
    }

    /// The answer if nothing follows, or if as much was seen as a record may have. Without one the piece has no records of
    /// its own.
    pub fn finish(self, at_end: bool) -> Option<u64> {
        // The record of a guess by which none has begun is too long, or not closed, unless the input's end is its end.
        let is_closed = |guess: &Guess| !matches!(guess.place, Place::Quoted | Place::QuotedEscaped);
        let open = |guess: &Guess| guess.has_begun || !(at_end && is_closed(guess));
        self.likely.filter(|_| self.guesses.iter().all(open))
    }

    /// Follows all guesses over one byte. Whether a record begins behind it by all of them.
    fn step(&mut self, byte: u8, behind: u64) -> bool {
        let mut guesses = std::mem::take(&mut self.guesses);
        for guess in &mut guesses {
            guess.place = self.next(guess.place, byte);
            if guess.place == Place::Start && !guess.has_begun {
                guess.has_begun = true;
                self.likely = None;
            }
        }
        for mut guess in guesses.drain(..) {
            match self.guesses.iter_mut().find(|known| known.place == guess.place) {
                Some(known) => {
                    if known.has_begun != guess.has_begun {
                        guess.has_begun = true;
                        self.likely = None;
                    }
                    *known = guess;
                }
                None => self.guesses.push(guess),
            }
        }
        let is_start = |guess: &Guess| guess.place == Place::Start;
        if self.likely.is_none()
            && self.guesses.iter().any(is_start)
            && self.guesses.iter().all(|g| is_start(g) || !g.has_begun)
        {
            self.likely = Some(behind);
        }
        self.guesses.iter().all(is_start)
    }

    /// As the decoder has it.
    fn next(&self, place: Place, byte: u8) -> Place {
        let known = Some(byte);
        match place {
            Place::Line if byte == b'\n' => Place::Start,
            Place::Line => Place::Line,
            Place::Escaped => Place::Text,
            Place::QuotedEscaped => Place::Quoted,
            Place::Quoted if known == self.escape => Place::QuotedEscaped,
            Place::Quoted if known == self.quote => Place::Quote,
            Place::Quoted => Place::Quoted,
            Place::Quote if known == self.quote => Place::Quoted,
            Place::Start | Place::Indent if self.comments && byte == b'#' => Place::Line,
            Place::Start | Place::Indent if self.comments && byte == b' ' => Place::Indent,
            Place::Start | Place::Field if known == self.quote => Place::Quoted,
            Place::Indent if known == self.quote && self.delimiter == Some(b' ') => Place::Quoted,
            _ if known == self.escape => Place::Escaped,
            _ if byte == b'\n' => Place::Start,
            _ if known == self.delimiter => Place::Field,
            _ => Place::Text,
        }
    }

    /// What is left is a record's beginning, or quotes that are still to be closed.
    fn waits_for_a_quote(&self) -> bool {
        match self.guesses.as_slice() {
            [a, b] => matches!(
                (a.place, b.place),
                (Place::Start, Place::Quoted) | (Place::Quoted, Place::Start)
            ),
            _ => false,
        }
    }

    /// Whole lines that change nothing then.
    fn plain_lines(&self, bytes: &[u8]) -> usize {
        let special = match (self.quote, self.escape) {
            (Some(quote), Some(escape)) => memchr2(quote, escape, bytes),
            (Some(only), None) | (None, Some(only)) => memchr(only, bytes),
            (None, None) => None,
        };
        memrchr(b'\n', &bytes[..special.unwrap_or(bytes.len())]).map_or(0, |newline| newline + 1)
    }
}

#[cfg(test)]
mod tests;
