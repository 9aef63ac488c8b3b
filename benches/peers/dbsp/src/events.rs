//! The rows of Nexmark's tables, as `bench` writes them to CSV files. Other input makes the program panic.

use dbsp::utils::{Tup6, Tup9};

pub const PERSON: &str = "person";
pub const AUCTION: &str = "auction";
pub const BID: &str = "bid";
/// In milliseconds.
pub const DAY: i64 = 86_400_000;

/// Price, time, bidder, channel, url, extra.
pub type Bid = Tup6<i64, i64, i64, String, String, String>;
/// Time, expiry, first bid, reserve, seller, category, item, description, extra.
pub type Auction = Tup9<i64, i64, i64, i64, i64, i64, String, String, String>;

/// The fields of a line.
pub struct EventRow<'a>(Vec<&'a str>);

impl<'a> EventRow<'a> {
    pub fn new(line: &'a str) -> Self {
        Self(line.split(',').collect())
    }

    pub fn field(&self, at: usize) -> &'a str {
        self.0[at]
    }

    pub fn int(&self, at: usize) -> i64 {
        number(self.0[at])
    }

    pub fn text(&self, at: usize) -> String {
        self.0[at].to_owned()
    }

    /// Milliseconds since the day before the month's first. The events of a run span hours at most.
    pub fn time(&self, at: usize) -> i64 {
        let text = self.0[at];
        let part = |from: usize| number(&text[from..from + 2]);
        let ms = number(&format!("{:0<3}", text.get(20..).unwrap_or_default()));
        part(8) * DAY + ((part(11) * 60 + part(14)) * 60 + part(17)) * 1000 + ms
    }

    pub fn bid(&self) -> Bid {
        Tup6(
            self.int(2),
            self.time(5),
            self.int(1),
            self.text(3),
            self.text(4),
            self.text(6),
        )
    }

    /// Without the channel and the url.
    pub fn short_bid(&self) -> Bid {
        Tup6(
            self.int(2),
            self.time(5),
            self.int(1),
            String::new(),
            String::new(),
            self.text(6),
        )
    }

    pub fn auction(&self) -> Auction {
        let int = |at| self.int(at);
        Tup9(
            self.time(5),
            self.time(6),
            int(3),
            int(4),
            int(7),
            int(8),
            self.text(1),
            self.text(2),
            self.text(9),
        )
    }

    /// One bit for the class of a bid's price.
    pub fn class(&self) -> i64 {
        1 << (i64::from(self.int(2) >= 10_000) + i64::from(self.int(2) >= 1_000_000))
    }
}

fn number(text: &str) -> i64 {
    text.parse()
        .unwrap_or_else(|error| panic!("invalid number '{text}': {error}"))
}
