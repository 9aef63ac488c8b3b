//! Joins, Top-Ns and aggregates that Nexmark lacks, over its events: with text keys, with retractions, and with a state TTL.

use crate::nexmark::input::NexmarkTable::{Auction, Bid, Person, Side};
use crate::nexmark::queries::{LONG, NexmarkQuery, QUERIES, TEXT};

/// A bidder's last bid for each auction. A new bid retracts the one before it.
macro_rules! last_bids {
    () => {
        "(SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY ts DESC) AS r FROM bid) \
         WHERE r <= 1)"
    };
}

pub const OTHERS: [NexmarkQuery; 9] = [
    NexmarkQuery {
        name: "join-text",
        tables: &[Bid, Auction],
        results: &[TEXT, LONG, TEXT, TEXT],
        select: "SELECT b.url, b.price, b.extra, a.item FROM bid b JOIN auction a \
                 ON 'auction-' || CAST(b.auction AS STRING) = 'auction-' || CAST(a.id AS STRING)",
    },
    NexmarkQuery {
        name: "join-retract",
        tables: &[Bid, Auction],
        results: &[LONG, LONG, TEXT, TEXT, TEXT],
        select: concat!(
            "SELECT b.bidder, b.price, b.url, b.extra, a.description FROM ",
            last_bids!(),
            " b LEFT JOIN auction a ON b.auction = a.id"
        ),
    },
    NexmarkQuery {
        name: "join-ttl",
        tables: &[Bid, Person],
        results: &[LONG, LONG, TEXT, TEXT, TEXT],
        select: "SELECT b.auction, b.price, b.extra, p.name, p.email FROM bid b JOIN person p ON b.bidder = p.id",
    },
    NexmarkQuery {
        name: "top-n-text",
        tables: &[Bid],
        results: &[TEXT, LONG, LONG, TEXT],
        select: "SELECT url, auction, price, extra \
                 FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY url ORDER BY extra) AS r FROM bid) WHERE r <= 20",
    },
    NexmarkQuery {
        name: "top-n-retract",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT],
        select: concat!(
            "SELECT auction, bidder, price, url, extra FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction \
             ORDER BY price DESC, bidder) AS place FROM ",
            last_bids!(),
            ") WHERE place <= 3"
        ),
    },
    NexmarkQuery {
        name: "top-n-ttl",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT],
        select: "SELECT auction, bidder, price, url, extra \
                 FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price, ts) AS r FROM bid) WHERE r <= 5",
    },
    NexmarkQuery {
        name: "aggregate-text",
        tables: &[Bid],
        results: &[TEXT, LONG, LONG, TEXT],
        select: "SELECT url, COUNT(*), COUNT(DISTINCT SUBSTRING(extra, 1, 4)), MAX(extra) FROM bid GROUP BY url",
    },
    NexmarkQuery {
        name: "aggregate-retract",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, LONG, LONG],
        select: concat!(
            "SELECT auction, COUNT(*), SUM(price), MAX(price), COUNT(DISTINCT channel) FROM ",
            last_bids!(),
            " GROUP BY auction"
        ),
    },
    NexmarkQuery {
        name: "aggregate-ttl",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, LONG, LONG],
        select: "SELECT bidder, COUNT(*), SUM(price), MAX(price), COUNT(DISTINCT auction) FROM bid GROUP BY bidder",
    },
];

/// The queries whose tables come in slices.
pub fn all() -> impl Iterator<Item = NexmarkQuery> {
    let sliced = QUERIES.into_iter().filter(|query| !query.tables.contains(&Side));
    sliced.chain(OTHERS)
}

/// Whether the rows of one key come from several subtasks, and their order decides how many updates the query emits.
pub fn depends_on_order(query: &NexmarkQuery) -> bool {
    matches!(
        query.name,
        "q4" | "top-n-text" | "top-n-retract" | "aggregate-retract"
    )
}
