//! The queries. Those named q0 to q22 compute what the Nexmark benchmark for Flink does (<https://github.com/nexmark/nexmark>,
//! Apache-2.0), with all its columns and aggregates. Three differ: q12 uses event time, so that its results can be compared, q13
//! is a regular join, and q14 calls built-in functions. The others measure `OVER` and `MATCH_RECOGNIZE` on the same bids.

use super::input::NexmarkTable::{Auction, Bid, Person, Side};
use super::input::{NexmarkInput, NexmarkTable};

/// A measured query.
#[derive(Clone, Copy)]
pub struct NexmarkQuery {
    /// A query whose name ends in `-ttl` has a state TTL.
    pub name: &'static str,
    pub tables: &'static [NexmarkTable],
    /// The types of its columns.
    pub results: &'static [&'static str],
    /// It may call the test kit's user-defined functions.
    pub select: &'static str,
}

impl NexmarkQuery {
    /// Whether it is one of Nexmark's, and so counts for the mean.
    pub fn is_nexmark(&self) -> bool {
        self.name.starts_with('q')
    }

    /// The key columns of a Top-N's or a deduplication's results, whose updates Flink may print without `-U`.
    pub fn upsert_key(&self) -> Option<&'static [usize]> {
        match self.name {
            "q9" => Some(&[0]),
            "q18" => Some(&[0, 1]),
            "q19" => Some(&[0, 7]),
            _ => None,
        }
    }

    /// The rows that it reads.
    pub fn rows(&self, input: &NexmarkInput) -> u64 {
        self.tables.iter().map(|table| input.rows(*table)).sum()
    }

    /// Its script, in one line. Results are dropped unless it `prints` them, with its name as the identifier.
    pub fn script(&self, input: &NexmarkInput, prints: bool) -> String {
        let mut statements: Vec<String> = self
            .tables
            .iter()
            .map(|table| input.create_table(*table))
            .collect();
        let columns: Vec<String> = self
            .results
            .iter()
            .enumerate()
            .map(|(n, ty)| format!("c{n} {ty}"))
            .collect();
        let sink = match prints {
            true => format!("'print', 'print-identifier' = '{}'", self.name),
            false => "'blackhole'".to_owned(),
        };
        statements.push(format!(
            "CREATE TABLE results ({}) WITH ('connector' = {sink})",
            columns.join(", ")
        ));
        if self.name.ends_with("-ttl") {
            // No row expires within a run, so the work does not depend on the machine's speed.
            statements.insert(0, "SET 'table.exec.state.ttl' = '1 d'".to_owned());
        }
        statements.push(format!("INSERT INTO results {}", self.select));
        test_kit::functions::declarations(self.select).replace('\n', " ") + &statements.join("; ")
    }
}

pub const LONG: &str = "BIGINT";
pub const TEXT: &str = "STRING";
const TIME: &str = "TIMESTAMP(3)";
pub const EURO: &str = "DECIMAL(24, 3)";

/// All of them.
pub const QUERIES: [NexmarkQuery; 24] = [
    NexmarkQuery {
        name: "q0",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TIME, TEXT],
        select: "SELECT auction, bidder, price, ts, extra FROM bid",
    },
    NexmarkQuery {
        name: "q1",
        tables: &[Bid],
        results: &[LONG, LONG, EURO, TIME, TEXT],
        select: "SELECT auction, bidder, 0.908 * price AS euro, ts, extra FROM bid",
    },
    NexmarkQuery {
        name: "q2",
        tables: &[Bid],
        results: &[LONG, LONG],
        select: "SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0",
    },
    NexmarkQuery {
        name: "q3",
        tables: &[Auction, Person],
        results: &[TEXT, TEXT, TEXT, LONG],
        select: "SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id WHERE a.category = 10 \
                 AND p.state IN ('OR', 'ID', 'CA')",
    },
    NexmarkQuery {
        name: "q4",
        tables: &[Auction, Bid],
        results: &[LONG, LONG],
        select: "SELECT category, AVG(best) AS mean_best FROM (SELECT a.id, a.category, MAX(b.price) AS best FROM auction a \
                 JOIN bid b ON a.id = b.auction WHERE b.ts BETWEEN a.ts AND a.expires GROUP BY a.id, a.category) GROUP BY \
                 category",
    },
    NexmarkQuery {
        name: "q5",
        tables: &[Bid],
        results: &[LONG, LONG],
        select: "SELECT c.auction, c.n FROM (SELECT window_start, window_end, auction, COUNT(*) AS n FROM TABLE(HOP(TABLE \
                 bid, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND)) GROUP BY window_start, window_end, \
                 auction) c JOIN (SELECT window_start, window_end, MAX(n) AS most FROM (SELECT window_start, window_end, \
                 COUNT(*) AS n FROM TABLE(HOP(TABLE bid, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND)) GROUP \
                 BY window_start, window_end, auction) GROUP BY window_start, window_end) m ON c.window_start = \
                 m.window_start AND c.window_end = m.window_end AND c.n >= m.most",
    },
    NexmarkQuery {
        name: "q7",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TIME, TEXT],
        select: "SELECT b.auction, b.price, b.bidder, b.ts, b.extra FROM bid b JOIN (SELECT window_end AS e, MAX(price) AS \
                 p FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end) w \
                 ON b.price = w.p WHERE b.ts BETWEEN w.e - INTERVAL '10' SECOND AND w.e",
    },
    NexmarkQuery {
        name: "q8",
        tables: &[Person, Auction],
        results: &[LONG, TEXT, TIME],
        select: "SELECT p.id, p.name, p.window_start FROM (SELECT id, name, window_start, window_end FROM \
                 TABLE(TUMBLE(TABLE person, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY id, name, window_start, \
                 window_end) p JOIN (SELECT seller, window_start, window_end FROM TABLE(TUMBLE(TABLE auction, \
                 DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY seller, window_start, window_end) a ON p.id = a.seller AND \
                 p.window_start = a.window_start AND p.window_end = a.window_end",
    },
    NexmarkQuery {
        name: "q9",
        tables: &[Auction, Bid],
        results: &[
            LONG, TEXT, TEXT, LONG, LONG, TIME, TIME, LONG, LONG, TEXT, LONG, LONG, LONG, TIME, TEXT,
        ],
        select: "SELECT id, item, description, first_bid, reserve, ts, expires, seller, category, extra, auction, bidder, \
                 price, bid_ts, bid_extra FROM (SELECT a.*, b.auction, b.bidder, b.price, b.ts AS bid_ts, b.extra AS \
                 bid_extra, ROW_NUMBER() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.ts) AS r FROM auction a JOIN bid \
                 b ON a.id = b.auction WHERE b.ts BETWEEN a.ts AND a.expires) WHERE r <= 1",
    },
    NexmarkQuery {
        name: "q11",
        tables: &[Bid],
        results: &[LONG, LONG, TIME, TIME],
        select: "SELECT bidder, COUNT(*) AS n, SESSION_START(ts, INTERVAL '10' SECOND), SESSION_END(ts, INTERVAL '10' \
                 SECOND) FROM bid GROUP BY bidder, SESSION(ts, INTERVAL '10' SECOND)",
    },
    NexmarkQuery {
        name: "q12",
        tables: &[Bid],
        results: &[LONG, LONG, TIME, TIME],
        select: "SELECT bidder, COUNT(*) AS n, window_start, window_end FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(ts), \
                 INTERVAL '10' SECOND)) GROUP BY bidder, window_start, window_end",
    },
    NexmarkQuery {
        name: "q13",
        tables: &[Bid, Side],
        results: &[LONG, LONG, LONG, TIME, TEXT],
        select: "SELECT b.auction, b.bidder, b.price, CAST(b.ts AS TIMESTAMP(3)), t.b AS side FROM bid b JOIN texts t ON \
                 MOD(b.auction, 10000) = t.id",
    },
    NexmarkQuery {
        name: "q14",
        tables: &[Bid],
        results: &[LONG, LONG, EURO, TEXT, TIME, TEXT, "INT"],
        select: "SELECT auction, bidder, 0.908 * price AS euro, CASE WHEN HOUR(ts) BETWEEN 8 AND 18 THEN 'dayTime' WHEN \
                 HOUR(ts) <= 6 OR HOUR(ts) >= 20 THEN 'nightTime' ELSE 'otherTime' END AS part, ts, extra, \
                 CHAR_LENGTH(extra) - CHAR_LENGTH(REPLACE(extra, 'c', '')) AS cs FROM bid WHERE 0.908 * price > 1000000 AND \
                 0.908 * price < 50000000",
    },
    NexmarkQuery {
        name: "q15",
        tables: &[Bid],
        results: &[
            TEXT, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG,
        ],
        select: "SELECT DATE_FORMAT(ts, 'yyyy-MM-dd'), COUNT(*), COUNT(*) FILTER (WHERE price < 10000), COUNT(*) FILTER \
                 (WHERE price >= 10000 AND price < 1000000), COUNT(*) FILTER (WHERE price >= 1000000), COUNT(DISTINCT \
                 bidder), COUNT(DISTINCT bidder) FILTER (WHERE price < 10000), COUNT(DISTINCT bidder) FILTER (WHERE price \
                 >= 10000 AND price < 1000000), COUNT(DISTINCT bidder) FILTER (WHERE price >= 1000000), COUNT(DISTINCT \
                 auction), COUNT(DISTINCT auction) FILTER (WHERE price < 10000), COUNT(DISTINCT auction) FILTER (WHERE \
                 price >= 10000 AND price < 1000000), COUNT(DISTINCT auction) FILTER (WHERE price >= 1000000) FROM bid \
                 GROUP BY DATE_FORMAT(ts, 'yyyy-MM-dd')",
    },
    NexmarkQuery {
        name: "q16",
        tables: &[Bid],
        results: &[
            TEXT, TEXT, TEXT, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG,
        ],
        select: "SELECT channel, DATE_FORMAT(ts, 'yyyy-MM-dd'), MAX(DATE_FORMAT(ts, 'HH:mm')), COUNT(*), COUNT(*) FILTER \
                 (WHERE price < 10000), COUNT(*) FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(*) FILTER (WHERE \
                 price >= 1000000), COUNT(DISTINCT bidder), COUNT(DISTINCT bidder) FILTER (WHERE price < 10000), \
                 COUNT(DISTINCT bidder) FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(DISTINCT bidder) FILTER \
                 (WHERE price >= 1000000), COUNT(DISTINCT auction), COUNT(DISTINCT auction) FILTER (WHERE price < 10000), \
                 COUNT(DISTINCT auction) FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(DISTINCT auction) FILTER \
                 (WHERE price >= 1000000) FROM bid GROUP BY channel, DATE_FORMAT(ts, 'yyyy-MM-dd')",
    },
    NexmarkQuery {
        name: "q17",
        tables: &[Bid],
        results: &[LONG, TEXT, LONG, LONG, LONG, LONG, LONG, LONG, LONG, LONG],
        select: "SELECT auction, DATE_FORMAT(ts, 'yyyy-MM-dd'), COUNT(*), COUNT(*) FILTER (WHERE price < 10000), COUNT(*) \
                 FILTER (WHERE price >= 10000 AND price < 1000000), COUNT(*) FILTER (WHERE price >= 1000000), MIN(price), \
                 MAX(price), AVG(price), SUM(price) FROM bid GROUP BY auction, DATE_FORMAT(ts, 'yyyy-MM-dd')",
    },
    NexmarkQuery {
        name: "q18",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT, TIME, TEXT],
        select: "SELECT auction, bidder, price, channel, url, ts, extra FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY \
                 bidder, auction ORDER BY ts DESC) AS r FROM bid) WHERE r <= 1",
    },
    NexmarkQuery {
        name: "q19",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT, TIME, TEXT, LONG],
        select: "SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS r FROM bid) WHERE \
                 r <= 10",
    },
    NexmarkQuery {
        name: "q20",
        tables: &[Bid, Auction],
        results: &[
            LONG, LONG, LONG, TEXT, TEXT, TIME, TEXT, TEXT, TEXT, LONG, LONG, TIME, TIME, LONG, LONG, TEXT,
        ],
        select: "SELECT b.*, a.item, a.description, a.first_bid, a.reserve, a.ts, a.expires, a.seller, a.category, a.extra \
                 FROM bid b JOIN auction a ON b.auction = a.id WHERE a.category = 10",
    },
    NexmarkQuery {
        name: "q21",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT],
        select: "SELECT auction, bidder, price, channel, CASE LOWER(channel) WHEN 'apple' THEN '0' WHEN 'google' THEN '1' \
                 WHEN 'facebook' THEN '2' WHEN 'baidu' THEN '3' ELSE REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) END \
                 AS channel_id FROM bid WHERE REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) IS NOT NULL OR \
                 LOWER(channel) IN ('apple', 'google', 'facebook', 'baidu')",
    },
    NexmarkQuery {
        name: "q22",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, TEXT, TEXT, TEXT, TEXT],
        select: "SELECT auction, bidder, price, channel, SPLIT_INDEX(url, '/', 3) AS a, SPLIT_INDEX(url, '/', 4) AS b, \
                 SPLIT_INDEX(url, '/', 5) AS c FROM bid",
    },
    NexmarkQuery {
        name: "over-rows",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, LONG],
        select: "SELECT auction, price, SUM(price) OVER w, MAX(price) OVER w FROM bid WINDOW w AS (PARTITION BY auction \
                 ORDER BY ts ROWS BETWEEN 9 PRECEDING AND CURRENT ROW)",
    },
    NexmarkQuery {
        name: "over-range",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, LONG],
        select: "SELECT bidder, price, COUNT(*) OVER w, SUM(price) OVER w FROM bid WINDOW w AS (PARTITION BY bidder ORDER \
                 BY ts RANGE BETWEEN INTERVAL '10' SECOND PRECEDING AND CURRENT ROW)",
    },
    NexmarkQuery {
        name: "match-recognize",
        tables: &[Bid],
        results: &[LONG, LONG, LONG, LONG],
        select: "SELECT auction, opening, raises, closing FROM bid MATCH_RECOGNIZE (PARTITION BY auction ORDER BY ts \
                 MEASURES A.price AS opening, COUNT(B.price) AS raises, C.price AS closing ONE ROW PER MATCH AFTER MATCH \
                 SKIP PAST LAST ROW PATTERN (A B+ C) WITHIN INTERVAL '10' SECOND DEFINE B AS B.price > A.price, C AS \
                 C.price <= A.price)",
    },
];
