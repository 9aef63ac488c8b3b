//! The jobs of a run: which queries write to which stores, and with which settings.

use super::query::{QueryStep, RandomQuery};
use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};

/// How many jobs a run has, which one processor can carry. The last two look up changing tables.
pub const JOBS: u32 = 7;
const QUERIES_PER_JOB: usize = 2;
/// With the longer intervals, a job often meets several faults between two checkpoints.
const CHECKPOINT_MS: [u64; 6] = [500, 700, 1000, 1000, 3000, 5000];

/// A system that keyed sinks write to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SinkStore {
    /// PostgreSQL, which also has the lookup tables.
    Postgres,
    /// MariaDB with an odd seed, and MySQL with an even one.
    Mysql,
    /// The broker of `upsert-kafka`, which also has the input.
    Kafka,
    /// OpenSearch.
    Opensearch,
    /// Redis.
    Redis,
}

impl SinkStore {
    /// All stores.
    pub const ALL: [Self; 5] = [
        Self::Postgres,
        Self::Mysql,
        Self::Kafka,
        Self::Opensearch,
        Self::Redis,
    ];

    /// Its name in faults and reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
            Self::Kafka => "kafka",
            Self::Opensearch => "opensearch",
            Self::Redis => "redis",
        }
    }
}

/// A query with its sink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SinkTable {
    /// Unique in a run.
    pub number: usize,
    /// Where the table is.
    pub store: SinkStore,
    /// What it must hold.
    pub query: RandomQuery,
    /// Whether the sink flushes only once a second, and not nearly at once.
    pub is_buffered: bool,
    /// Whether the sink's requests time out while its store is stalled.
    pub is_impatient: bool,
}

impl SinkTable {
    /// The name of the table, topic or index.
    #[must_use]
    pub fn name(&self) -> String {
        format!("q{:02}", self.number)
    }
}

/// A job with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SinkJob {
    /// Unique in a run.
    pub name: String,
    /// Its parallelism until the first rescale.
    pub parallelism: u64,
    /// Its checkpoint interval.
    pub checkpoint_ms: u64,
    /// Whether its aggregates use mini-batches.
    pub has_mini_batches: bool,
    /// Its sinks.
    pub tables: Vec<SinkTable>,
}

/// Draws the jobs. Each step is in at least one query.
#[must_use]
pub fn draw(seed: u64) -> Vec<SinkJob> {
    let mut random = Stream::new(seed, "sink jobs");
    let mut queries = Vec::new();
    for step in QueryStep::ALL {
        let further = if random.per_mille(400) {
            0
        } else {
            random.between(1, 2)
        };
        queries.push(RandomQuery::draw(step, further, &mut random));
    }
    random.shuffle(&mut queries);
    for has_several_matches in [false, true] {
        for declares_key in [false, true] {
            queries.push(RandomQuery::draw_changing_lookup(
                has_several_matches,
                declares_key,
                &mut random,
            ));
        }
    }
    let mut stores = SinkStore::ALL;
    random.shuffle(&mut stores);
    let table = |(number, query)| SinkTable {
        number,
        store: stores[number % stores.len()],
        query,
        is_buffered: random.per_mille(300),
        is_impatient: random.per_mille(500),
    };
    let tables: Vec<SinkTable> = queries.into_iter().enumerate().map(table).collect();
    let job = |(number, tables): (usize, &[SinkTable])| SinkJob {
        name: format!("job{number:02}"),
        parallelism: random.between(1, 3),
        checkpoint_ms: CHECKPOINT_MS[random.below(CHECKPOINT_MS.len() as u64) as usize],
        has_mini_batches: random.per_mille(500),
        tables: tables.to_vec(),
    };
    tables.chunks(QUERIES_PER_JOB).enumerate().map(job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_has_every_step_and_store_and_keeps_changing_lookups_apart() {
        for seed in 0..50 {
            let jobs = draw(seed);
            assert_eq!(jobs, draw(seed));
            assert_ne!(jobs, draw(seed + 1));
            assert_eq!(jobs.len(), JOBS as usize);
            let (still, changing) = jobs.split_at(jobs.len() - 2);
            let tables = || still.iter().flat_map(|job| &job.tables);
            for step in QueryStep::ALL {
                let name = format!("> {step:?}");
                assert!(tables().any(|table| table.query.shape.contains(&name)), "{name}");
            }
            for store in SinkStore::ALL {
                assert_eq!(tables().filter(|table| table.store == store).count(), 2);
            }
            assert!(tables().all(|table| !table.query.sql.contains("changing_")));
            let mut apart = changing.iter().flat_map(|job| &job.tables);
            assert!(apart.all(|table| table.query.invariant.is_some()));
        }
    }
}
