//! Decides from a deployment how its tasks debloat their buffers.

use super::api::Deployment;
use super::error::EngineError;
use crate::flow::debloat::Debloating;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{
    CHECKPOINT_INTERVAL, CHECKPOINT_MIN_PAUSE, DEBLOAT_ENABLED, DEBLOAT_TARGET, RUNTIME_MODE,
};
use holdfast_common::features::DEBLOATING;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::operator::OperatorSpec;
use std::time::Duration;

/// A barrier behind two shuffles passes buffers of some eight target times.
const TARGETS_PER_INTERVAL: u32 = 10;
/// A shorter default would shrink the batches of a fast database.
const DEFAULT_TARGET_MIN: Duration = Duration::from_millis(100);
/// A planned stop waits for up to two checkpoints, within 20 s by default.
const DEFAULT_TARGET_MAX: Duration = Duration::from_millis(500);
/// Keeps the arithmetic with milliseconds far from overflow.
const TARGET_MAX: Duration = Duration::from_secs(3600);

/// `None` if buffers are bounded by bytes alone.
pub(super) fn debloating(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Debloating>, EngineError> {
    let settings = &deployment.settings;
    // Both ends of a channel must agree, so a worker's own configuration is ignored.
    let of_job = Configuration::from_pairs(&deployment.graph.settings)?;
    if deployment.feature_level < DEBLOATING || !of_job.get(&DEBLOAT_ENABLED)? {
        return Ok(None);
    }
    let default_target = match settings.get(&CHECKPOINT_INTERVAL)? {
        Duration::ZERO => DEFAULT_TARGET_MAX,
        interval => (interval / TARGETS_PER_INTERVAL).clamp(DEFAULT_TARGET_MIN, DEFAULT_TARGET_MAX),
    };
    let target = settings.get_optional(&DEBLOAT_TARGET)?;
    let target = target.unwrap_or(default_target).min(TARGET_MAX);
    let operators = deployment.graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    // A table that cannot be opened fails the task that writes it.
    let sinks: Vec<_> = operators
        .filter_map(|node| match &node.spec {
            OperatorSpec::Sink(table) => registry.sink(table).ok(),
            _ => None,
        })
        .collect();
    Ok(Some(Debloating {
        target_ms: (target.as_millis() as u64).max(1),
        // A user-defined function may take long for each row.
        starts_small: sinks.iter().any(|sink| sink.can_backpressure())
            || !deployment.graph.udf_calls().is_empty(),
        follows_input: sinks.iter().any(|sink| sink.writes_to_server()),
        upload_interval: match sinks.iter().any(|sink| sink.uploads_at_checkpoints()) {
            true => upload_interval(deployment, registry)?,
            false => None,
        },
    }))
}

/// `None` for a job without periodic checkpoints, and for a batch job, which is only to end soon.
fn upload_interval(
    deployment: &Deployment,
    registry: &dyn ConnectorRegistry,
) -> Result<Option<Duration>, EngineError> {
    let settings = &deployment.settings;
    let mut operators = deployment.graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let mode = settings.get(&RUNTIME_MODE)?;
    let is_batch = mode.eq_ignore_ascii_case("BATCH")
        || mode.eq_ignore_ascii_case("AUTOMATIC")
            && operators.all(|node| match &node.spec {
                OperatorSpec::Source(spec) => {
                    registry.source(&spec.table).is_ok_and(|source| source.bounded())
                }
                _ => true,
            });
    let interval = settings.get(&CHECKPOINT_INTERVAL)?;
    let min_pause = settings.get(&CHECKPOINT_MIN_PAUSE)?;
    Ok((!is_batch && !interval.is_zero()).then_some(interval.max(min_pause)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::engine::EngineEvent;
    use crate::engine::stepped::{SteppedAttempt, SteppedServices};
    use crate::flow::cell::Mail;
    use crate::state::table::ChunkSizes;
    use crate::testing::SeededCounter;
    use crate::testing::fixtures::ManualClock;
    use crate::testing::functions::{TestFunctions, resolve_functions};
    use crate::testing::tables::TextTables;
    use holdfast_common::CheckpointId;
    use holdfast_common::clock::{Clock, SharedClock};
    use holdfast_common::config::Configuration;
    use holdfast_common::limits::TASK_POLLS_PER_STEP;
    use holdfast_dataflow::connector::PrepareJob;
    use holdfast_dataflow::expr::RuntimeContext;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    const INTERVAL_MS: u64 = 1000;

    /// Time passes only while a sink writes, as if its output were read at 2,000 rows a second.
    #[derive(Default)]
    struct SlowPipeClock {
        tables: Arc<TextTables>,
        rows: AtomicU64,
    }

    impl Clock for SlowPipeClock {
        fn now_ms(&self) -> u64 {
            let written = self.tables.take_written().len() as u64;
            let rows = self.rows.fetch_add(written, Ordering::Relaxed) + written;
            rows / 2
        }
    }

    fn start(
        script: &str,
        parallelism: &str,
        tables: &Arc<TextTables>,
        clock: SharedClock,
        functions: &TestFunctions,
    ) -> SteppedAttempt {
        crate::state::admit_backends();
        let registry = tables.clone().registry();
        let settings = Configuration::from_pairs([("parallelism.default", parallelism)]).unwrap();
        let script = resolve_functions(script, &*registry).unwrap();
        let graph = holdfast_sql::plan(&script, &settings, &*registry).unwrap();
        let runtime = RuntimeContext {
            clock,
            random: Arc::new(SeededCounter::default()),
            watermark: Default::default(),
        };
        SteppedAttempt::start(
            graph,
            SteppedServices {
                registry,
                functions: Arc::new(functions.clone()),
                runtime,
            },
            None,
            ChunkSizes::USUAL,
            None,
            Arc::default(),
        )
        .unwrap()
    }

    /// When all tasks have captured a checkpoint that is due after one interval. The input is worth 20 intervals and more.
    fn first_checkpoint_ms(parallelism: &str) -> Option<u64> {
        let clock = Arc::new(SlowPipeClock::default());
        let keys: Vec<String> = (0..40_000).map(|row| (row % 500).to_string()).collect();
        clock.tables.feed("t", &keys.join(","));
        let script = "
            CREATE TABLE t (k INT) WITH ('connector' = 'rows', 'fed' = 'append', 'limits-batches' = 'true');
            CREATE TABLE counts (k INT, n BIGINT) WITH ('connector' = 'print', 'blocks' = 'true');
            INSERT INTO counts SELECT k, COUNT(*) FROM t GROUP BY k";
        let mut attempt = start(
            script,
            parallelism,
            &clock.tables,
            clock.clone(),
            &TestFunctions::default(),
        );
        let (mut is_triggered, mut captured) = (false, 0);
        for task in (0..attempt.tasks()).cycle().take(100_000) {
            if !is_triggered && clock.now_ms() >= INTERVAL_MS {
                is_triggered = true;
                attempt.broadcast(|| Mail::Trigger(CheckpointId(1)));
            }
            attempt.step(task, TASK_POLLS_PER_STEP);
            while let Some(event) = attempt.event() {
                captured += usize::from(matches!(event, EngineEvent::Snapshot { .. }));
            }
            if captured == attempt.tasks() {
                return Some(clock.now_ms());
            }
        }
        None
    }

    #[test]
    fn the_first_checkpoint_passes_a_blocking_sink_within_three_intervals() {
        for parallelism in ["1", "2"] {
            let at_ms = first_checkpoint_ms(parallelism).unwrap();
            assert!(at_ms <= 3 * INTERVAL_MS, "{at_ms} ms with {parallelism} subtasks");
        }
    }

    /// The function takes 10 ms for each row, so a full batch would take 40 intervals.
    #[test]
    fn a_checkpoint_passes_a_slow_function_within_three_intervals() {
        let (clock, tables) = (Arc::new(ManualClock::default()), Arc::new(TextTables::default()));
        let keys: Vec<String> = (0..10_000).map(|row| row.to_string()).collect();
        tables.feed("t", &keys.join(","));
        let script = "CREATE FUNCTION twice AS 'test.Twice';
            CREATE TABLE t (k INT) WITH ('connector' = 'rows', 'fed' = 'append', 'limits-batches' = 'true');
            SELECT twice(k) FROM t";
        let functions = TestFunctions::default();
        let mut attempt = start(script, "1", &tables, clock.clone(), &functions);
        let (trigger_ms, mut captured) = (20 * INTERVAL_MS, 0);
        for task in (0..attempt.tasks()).cycle().take(100_000) {
            if clock.now_ms() >= trigger_ms {
                attempt.broadcast(|| Mail::Trigger(CheckpointId(1)));
            }
            attempt.step(task, TASK_POLLS_PER_STEP);
            clock.0.store(10 * functions.rows_sent(), Ordering::Relaxed);
            while let Some(event) = attempt.event() {
                captured += usize::from(matches!(event, EngineEvent::Snapshot { .. }));
            }
            if captured == attempt.tasks() {
                break;
            }
        }
        assert_eq!(captured, attempt.tasks());
        assert!(
            clock.now_ms() <= trigger_ms + 3 * INTERVAL_MS,
            "{} ms",
            clock.now_ms()
        );
    }

    /// The ends and the rows of five checkpoints. The store takes 2,000 rows a second, and the input is worth ten intervals.
    fn uploads(query: &str) -> Vec<(u64, u64)> {
        let (clock, tables) = (Arc::new(ManualClock::default()), Arc::new(TextTables::default()));
        let keys: Vec<String> = (0..20_000).map(|row| format!("{row:01000}")).collect();
        tables.feed("t", &keys.join(","));
        let script = format!(
            "CREATE TABLE t (k STRING) WITH ('connector' = 'rows', 'fed' = 'append', 'limits-batches' = 'true');
            CREATE TABLE o (k STRING, n BIGINT) WITH ('connector' = 'print', 'blocks' = 'true', 'uploads' = 'true');
            INSERT INTO o {query}"
        );
        let mut attempt = start(&script, "1", &tables, clock.clone(), &TestFunctions::default());
        let mut done = Vec::new();
        let mut uploading: Option<(u64, u64, (String, PrepareJob))> = None;
        let (mut triggered, mut due_ms) = (0, INTERVAL_MS);
        for now_ms in (0..20 * INTERVAL_MS).step_by(10) {
            clock.0.store(now_ms, Ordering::Relaxed);
            if let Some((_, rows, (uid, job))) = uploading.take_if(|(end_ms, ..)| *end_ms <= now_ms) {
                job().unwrap();
                attempt.broadcast(|| Mail::Prepared {
                    checkpoint: CheckpointId(triggered),
                    sink_uid: uid.clone(),
                    committables: Vec::new(),
                });
                done.push((now_ms, rows));
            }
            if done.len() == 5 {
                break;
            }
            if done.len() as u64 == triggered && now_ms >= due_ms {
                triggered += 1;
                due_ms = now_ms + INTERVAL_MS;
                attempt.broadcast(|| Mail::Trigger(CheckpointId(triggered)));
            }
            for task in (0..attempt.tasks()).cycle().take(64) {
                attempt.step(task, 1);
                while let Some(event) = attempt.event() {
                    if let EngineEvent::Snapshot { mut prepares, .. } = event
                        && let Some(prepare) = prepares.pop()
                    {
                        let rows = tables.take_written().len() as u64;
                        uploading = Some((now_ms + 50 + rows / 2, rows, prepare));
                    }
                }
            }
        }
        done
    }

    #[test]
    fn slow_uploads_backpressure_the_job_and_its_checkpoints_stay_short() {
        for query in [
            "SELECT k, CAST(1 AS BIGINT) FROM t",
            "SELECT k, COUNT(*) FROM t GROUP BY k",
        ] {
            let done = uploads(query);
            assert_eq!(done.len(), 5, "{query}: {done:?}");
            assert!(done[0].0 <= 3 * INTERVAL_MS, "{query}: {done:?}");
            assert!(
                done.windows(2)
                    .all(|pair| pair[1].0 - pair[0].0 <= 2 * INTERVAL_MS),
                "{query}: {done:?}"
            );
            // Half of what the store could have taken.
            let rows: u64 = done.iter().map(|(_, rows)| rows).sum();
            assert!(rows >= done[4].0 - INTERVAL_MS, "{query}: {done:?}");
        }
    }
}
