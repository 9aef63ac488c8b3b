//! Functions that are called with OVER. The query's binder turns them into plan nodes.

use crate::registry::{Category, FunctionBody, declare};

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Ranking functions",
    functions: &[
        declare("ROW_NUMBER", "ROW_NUMBER() OVER ([PARTITION BY key, ...] ORDER BY value, ...)", FunctionBody::Ranking)
            .doc("Numbers the rows of each partition from 1. With a bound on the number, it is a Top-N or a deduplication.")
            .example("SELECT n FROM (SELECT n, ROW_NUMBER() OVER (ORDER BY n DESC) AS r FROM t) WHERE r = 1", "7"),
        declare("RANK", "RANK() OVER (...)", FunctionBody::Ranking)
            .doc("Returns 1 plus the number of rows that sort before the row, so ties leave gaps.")
            .example("SELECT r FROM (SELECT n, RANK() OVER (ORDER BY s DESC) AS r FROM t) WHERE n = 1", "3"),
        declare("DENSE_RANK", "DENSE_RANK() OVER (...)", FunctionBody::Ranking)
            .doc("Returns the rank without gaps after ties.")
            .example("SELECT r FROM (SELECT n, DENSE_RANK() OVER (ORDER BY s DESC) AS r FROM t) WHERE n = 1", "2"),
        declare("LAG", "LAG(value [, offset [, default]]) OVER (...)", FunctionBody::Ranking)
            .doc("Returns the value of the row `offset` (default 1) rows earlier, or `default` if there is none.")
            .example("SELECT r FROM (SELECT n, LAG(n) OVER (ORDER BY n) AS r FROM t) WHERE n = 7", "4"),
        declare("LEAD", "LEAD(value [, offset [, default]]) OVER (...)", FunctionBody::Ranking)
            .doc("In batch mode, returns the value of the row `offset` (default 1) rows later, or `default` if there is none.")
            .example("SELECT r FROM (SELECT n, LEAD(n, 2) OVER (ORDER BY n) AS r FROM t) WHERE n = 1", "7"),
        declare("NTILE", "NTILE(buckets) OVER (...)", FunctionBody::Ranking)
            .doc("In batch mode, divides the rows evenly into buckets, and returns the row's bucket, counted from 1.")
            .example("SELECT r FROM (SELECT n, NTILE(2) OVER (ORDER BY n) AS r FROM t) WHERE n = 4", "1"),
        declare("PERCENT_RANK", "PERCENT_RANK() OVER (...)", FunctionBody::Ranking)
            .doc("In batch mode, returns `(rank - 1) / (rows - 1)`, or 0 in a partition of one row.")
            .example("SELECT r FROM (SELECT n, PERCENT_RANK() OVER (ORDER BY n) AS r FROM t) WHERE n = 4", "0.5"),
        declare("CUME_DIST", "CUME_DIST() OVER (...)", FunctionBody::Ranking)
            .doc("In batch mode, returns the share of the rows that do not sort after the row.")
            .example("SELECT r FROM (SELECT n, CUME_DIST() OVER (ORDER BY n) AS r FROM t) WHERE n = 7", "1.0"),
    ],
};
