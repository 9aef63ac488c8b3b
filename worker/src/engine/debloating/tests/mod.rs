//! Puts every kind of slow operator and sink behind a shuffle, and times the job's checkpoints on a simulated clock.
#![allow(clippy::unwrap_used)]

mod slow_parts;

use crate::engine::EngineEvent;
use crate::engine::stepped::{SteppedAttempt, SteppedServices};
use crate::flow::cell::Mail;
use crate::state::table::ChunkSizes;
use crate::testing::functions::resolve_functions;
use holdfast_common::CheckpointId;
use holdfast_common::clock::Clock;
use holdfast_common::config::Configuration;
use holdfast_common::limits::TASK_POLLS_PER_STEP;
use holdfast_dataflow::connector::SinkPace;
use holdfast_dataflow::expr::RuntimeContext;
use slow_parts::{Simulation, SinkModel, SlowParts};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const INTERVAL_MS: u64 = 1000;
/// Simulating a checkpoint of hours would take minutes.
const HUNG_MS: u64 = 200 * INTERVAL_MS;
const CHECKPOINTS: u64 = 10;

/// `DISTINCT` and `GROUP BY` shuffle the rows.
const TABLES: &str = "SET 'execution.checkpointing.interval' = '1 s';
    CREATE FUNCTION twice AS 'test.Twice';
    CREATE FUNCTION total AS 'test.Sum';
    CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'rows');
    CREATE TABLE dim (n BIGINT, s STRING) WITH ('connector' = 'jdbc');
    CREATE TABLE appended (n BIGINT, v STRING) WITH ('connector' = 'print');
    CREATE TABLE keyed (n BIGINT PRIMARY KEY NOT ENFORCED, v BIGINT) WITH ('connector' = 'jdbc');
    CREATE VIEW shuffled AS SELECT DISTINCT n FROM numbers;
    CREATE VIEW pairs AS SELECT n / 2 AS k, COUNT(*) AS v FROM numbers GROUP BY n / 2;";

const COPY: &str = "INSERT INTO appended SELECT n, 'x' FROM shuffled";
/// The second row of each pair retracts the first, and nothing replaces that retraction.
const DELETE: &str = "INSERT INTO keyed SELECT k, v FROM pairs WHERE v < 2";
const CALL: &str = "INSERT INTO appended SELECT twice(n), 'x' FROM shuffled";
const AGGREGATE: &str = "INSERT INTO keyed SELECT n, total(n) FROM numbers GROUP BY n";
const COMPUTE: &str = "INSERT INTO appended SELECT n, UUID() FROM shuffled";
const LOOK_UP: &str =
    "INSERT INTO appended SELECT x.n, dim.s FROM (SELECT n, PROCTIME() AS now FROM shuffled) x
    LEFT JOIN dim FOR SYSTEM_TIME AS OF x.now ON x.n = dim.n";

const BLACKHOLE: SinkModel = SinkModel::Fast(SinkPace::Unlimited);

/// A job whose source is faster than its slow part.
struct SlowJob {
    simulation: Arc<Simulation>,
    attempt: SteppedAttempt,
    /// The time that each slot's thread has reached.
    slots_us: Vec<u64>,
    held_sinks: usize,
    last: CheckpointId,
    triggered_ms: u64,
}

impl SlowJob {
    fn start(query: &str, sink: SinkModel, latency_us: u64, row_us: u64, parallelism: u64) -> Self {
        crate::state::admit_backends();
        let simulation = Arc::new(Simulation {
            sink,
            latency_us,
            row_us,
            now_us: 0.into(),
            durable_us: 0.into(),
            written_rows: 0.into(),
            deleted_rows: 0.into(),
        });
        let parts = Arc::new(SlowParts(simulation.clone()));
        let script = format!("SET 'parallelism.default' = '{parallelism}'; {TABLES} {query}");
        let script = resolve_functions(&script, &*parts).unwrap();
        let graph = holdfast_sql::plan(&script, &Configuration::default(), &*parts).unwrap();
        assert!(graph.vertices.len() > 1, "{}", graph.canonical_text());
        let services = SteppedServices {
            errors: crate::engine::ErrorHandling::default(),
            registry: parts.clone(),
            functions: Some(parts),
            runtime: RuntimeContext {
                clock: simulation.clone(),
                random: simulation.clone(),
                watermark: Default::default(),
                functions: None,
            },
        };
        Self {
            simulation,
            slots_us: vec![0; parallelism as usize],
            held_sinks: graph.held_sinks(),
            attempt: SteppedAttempt::start(graph, services, None, ChunkSizes::USUAL, None, Arc::default())
                .unwrap(),
            last: CheckpointId(0),
            triggered_ms: 0,
        }
    }

    /// Steps the tasks of the slot that is furthest behind. Afterwards the clock shows the time that all slots have reached.
    fn step(&mut self) {
        let (now_us, slots) = (&self.simulation.now_us, self.slots_us.len());
        let slot = (0..slots).min_by_key(|slot| self.slots_us[*slot]).unwrap();
        for task in (slot..self.attempt.tasks()).step_by(slots) {
            self.attempt.step(task, TASK_POLLS_PER_STEP);
        }
        self.slots_us[slot] = now_us.load(Relaxed) + 1000;
        now_us.store(*self.slots_us.iter().min().unwrap(), Relaxed);
    }

    /// Takes the next checkpoint as the leader would. Returns its duration, from the time when it was due.
    fn checkpoint_ms(&mut self) -> u64 {
        self.triggered_ms = self.simulation.now_ms().max(self.triggered_ms + INTERVAL_MS);
        while self.simulation.now_ms() < self.triggered_ms {
            self.step();
        }
        let checkpoint = CheckpointId(self.last.0 + 1);
        self.last = checkpoint;
        self.attempt.broadcast(|| Mail::Trigger(checkpoint));
        let (mut captured, mut jobs) = (0, Vec::new());
        while captured < self.attempt.tasks()
            || self.simulation.now_us() < self.simulation.durable_us.load(Relaxed)
        {
            self.step();
            let time_ms = self.simulation.now_ms() - self.triggered_ms;
            assert!(
                time_ms < HUNG_MS,
                "checkpoint {checkpoint} has not ended after {time_ms} ms"
            );
            while let Some(event) = self.attempt.event() {
                match event {
                    EngineEvent::Snapshot { prepares, .. } => {
                        captured += 1;
                        jobs.extend(prepares);
                    }
                    EngineEvent::TaskStatus { error: None, .. } => {}
                    EngineEvent::TaskStatus {
                        error: Some(error), ..
                    } => panic!("{error}"),
                    _ => panic!("checkpoint {checkpoint} was declined"),
                }
            }
        }
        let mut sinks = BTreeSet::new();
        for (uid, job) in jobs {
            job().unwrap();
            sinks.insert(uid);
        }
        for uid in sinks {
            self.attempt.broadcast(|| Mail::Prepared {
                checkpoint,
                sink_uid: uid.clone(),
                committables: Vec::new(),
            });
        }
        self.attempt.broadcast(|| Mail::CheckpointComplete(checkpoint));
        self.simulation.now_ms() - self.triggered_ms
    }

    fn checkpoints_ms(&mut self) -> Vec<u64> {
        (0..CHECKPOINTS).map(|_| self.checkpoint_ms()).collect()
    }

    /// The rows that were written during some more checkpoints, as a share of what the slow part could do without a latency.
    fn efficiency(&mut self) -> f64 {
        let simulation = self.simulation.clone();
        let (since_us, rows_before) = (simulation.now_us(), simulation.written_rows.load(Relaxed));
        self.checkpoints_ms();
        let busy_us = (simulation.written_rows.load(Relaxed) - rows_before) * simulation.row_us;
        busy_us as f64 / ((simulation.now_us() - since_us) * self.slots_us.len() as u64) as f64
    }
}

#[test]
fn checkpoints_stay_within_three_intervals_behind_every_slow_operator_and_sink() {
    let server = SinkModel::Server { commits: true };
    let holding_server = SinkModel::Server { commits: false };
    // The name, the job, and the milliseconds that its slow part needs for a request and for each row.
    let cases = [
        ("server", COPY, server, 5, 5),
        ("very slow server", COPY, server, 5, 50),
        ("distant server", COPY, server, 100, 1),
        ("client of a SELECT", COPY, SinkModel::Client, 5, 5),
        ("print", COPY, SinkModel::Pipe, 0, 5),
        ("local files", COPY, SinkModel::Files, 5, 2),
        ("uploads", COPY, SinkModel::Files, 50, 1),
        ("upsert buffer", DELETE, server, 5, 5),
        ("upsert buffer of a quick server", DELETE, server, 5, 1),
        ("held changes", DELETE, holding_server, 5, 5),
        ("held changes of a quick server", DELETE, holding_server, 5, 1),
        (
            "held changes of a very slow server",
            DELETE,
            holding_server,
            5,
            10,
        ),
        ("scalar function", CALL, BLACKHOLE, 1, 10),
        ("aggregate function", AGGREGATE, BLACKHOLE, 1, 10),
        ("lookup", LOOK_UP, BLACKHOLE, 1, 5),
        ("distant lookup", LOOK_UP, BLACKHOLE, 40, 1),
        ("CPU", COMPUTE, SinkModel::Fast(SinkPace::Writes), 0, 5),
        (
            "CPU before a server",
            COMPUTE,
            SinkModel::Fast(SinkPace::Server),
            0,
            5,
        ),
    ];
    let mut failures = Vec::new();
    for (name, query, sink, latency_ms, row_ms) in cases {
        for parallelism in [1, 2, 4] {
            let mut job = SlowJob::start(query, sink, latency_ms * 1000, row_ms * 1000, parallelism);
            let (times_ms, efficiency) = (job.checkpoints_ms(), job.efficiency());
            assert_eq!(job.held_sinks > 0, sink == holding_server, "{name}");
            assert_eq!(
                job.simulation.deleted_rows.load(Relaxed) > 0,
                query == DELETE,
                "{name}"
            );
            let outcome = format!("{name} x{parallelism}: efficiency {efficiency:.2}, {times_ms:?} ms");
            println!("{outcome}");
            if efficiency < 0.5 || times_ms.iter().any(|time_ms| *time_ms > 3 * INTERVAL_MS) {
                failures.push(outcome);
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// The buffers of such a job start with their full size.
#[test]
fn a_slow_operator_before_a_blackhole_delays_only_the_first_checkpoints() {
    let times_ms = SlowJob::start(COMPUTE, BLACKHOLE, 0, 1000, 2).checkpoints_ms();
    assert!(times_ms[0] > 3 * INTERVAL_MS, "{times_ms:?}");
    assert!(
        times_ms[2..].iter().all(|time_ms| *time_ms <= INTERVAL_MS),
        "{times_ms:?}"
    );
}

/// Each channel holds two batches. Close to 100 % of their share of the target time, a latency would leave no time for rows.
#[test]
fn a_latency_leaves_batches_large_enough_for_their_rows_to_outweigh_it() {
    let mut failures = Vec::new();
    for (query, sink) in [(LOOK_UP, BLACKHOLE), (COPY, SinkModel::Pipe)] {
        for parallelism in [1, 2, 8] {
            for percent in [25, 50, 95, 150, 290] {
                let latency_us = 1000 * percent / (2 * parallelism);
                let mut job = SlowJob::start(query, sink, latency_us, 1000, parallelism);
                job.checkpoints_ms();
                let efficiency = job.efficiency();
                let outcome = format!("{sink:?} x{parallelism}, {latency_us} us: efficiency {efficiency:.2}");
                println!("{outcome}");
                if efficiency < 0.4 {
                    failures.push(outcome);
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
