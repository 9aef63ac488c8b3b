//! Kafka JSON → query → Kafka, on Holdfast and on Flink: the scripts and the report.

pub mod report;

/// A measured query. `peers/KafkaLoad.java` writes its input, and reads its results' last two columns by place.
pub struct Query {
    /// Its name.
    pub name: &'static str,
    event_time: &'static str,
    results: &'static str,
    select: &'static str,
}

/// The name of the query whose latency is measured too.
pub const PROJECTION: &str = "projection";

/// The queries.
pub const QUERIES: [Query; 2] = [
    Query {
        name: PROJECTION,
        event_time: "",
        results: "auction BIGINT, bidder BIGINT, channel STRING, ms BIGINT, cents BIGINT",
        select: "SELECT auction, bidder, channel, ms, price * 100 FROM bids",
    },
    Query {
        name: "tumble",
        event_time: ", ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND",
        results: "window_start TIMESTAMP(3), auction BIGINT, bids BIGINT, cents BIGINT",
        select: "SELECT window_start, auction, COUNT(*), SUM(price) * 100 \
                 FROM TABLE(TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '2' SECOND)) \
                 GROUP BY window_start, window_end, auction",
    },
];

impl Query {
    /// The script for either system, in one line. It reads `TOPICS-in` and writes `TOPICS-out`.
    #[must_use]
    pub fn script(&self, broker: &str, topics: &str) -> String {
        let Self {
            event_time,
            results,
            select,
            ..
        } = self;
        let kafka =
            format!("'connector' = 'kafka', 'properties.bootstrap.servers' = '{broker}', 'format' = 'json'");
        // Kafka's defaults for batches and polls are small, and would cost Flink alone.
        format!(
            "CREATE TABLE bids (auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, ms BIGINT{event_time}) \
             WITH ({kafka}, 'topic' = '{topics}-in', 'scan.startup.mode' = 'earliest-offset', \
             'properties.isolation.level' = 'read_committed', 'properties.max.poll.records' = '5000'); \
             CREATE TABLE results ({results}) WITH ({kafka}, 'topic' = '{topics}-out', 'sink.partitioner' = 'fixed', \
             'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = '{topics}', \
             'properties.transaction.timeout.ms' = '600000', 'properties.batch.size' = '524288', 'properties.linger.ms' = '5'); \
             INSERT INTO results {select};"
        )
    }
}
