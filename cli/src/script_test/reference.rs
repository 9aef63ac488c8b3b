//! The rows that a drill is judged by: one run without faults, and further ones that each vary one thing which a cluster does
//! not repeat.

use super::PreparedScript;
use super::arrival::ArrivalOrder;
use super::run::{RunConditions, ScriptRun, SinkOutput, TaskLayout, WatermarkTiming};
use crate::error::CliError;
use crate::output::printable;
use holdfast_common::clock::{Clock, SystemClock};
use holdfast_dataflow::descriptor::SinkKind;
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::guarantee::SinkGuarantee;
use holdfast_drill::verdict::{Reference, SinkReference, Variation};
use holdfast_fixtures::FinalTable;
use std::path::Path;

/// Enough for tables to interleave and for the clock to pass many windows. Each step costs as much as some hundred rows.
const STEPS_MAX: usize = 1000;
/// 400 days, 7 hours, 23 minutes and 17.5 seconds: every field of the date and of the time changes.
const CLOCK_SHIFT_MS: u64 = (((400 * 24 + 7) * 60 + 23) * 60 + 17) * 1000 + 500;
/// The processing time that passes while the input arrives: that of a long drill.
const CLOCK_SPAN_MS: u64 = 30 * 60 * 1000;

impl PreparedScript {
    /// Runs the script once without faults. That suffices for a drill whose rows are the same.
    ///
    /// # Errors
    /// With exit code 2 if the input is wrong, and 1 if a job fails.
    pub fn reference(&self, input: &Path) -> Result<Reference, CliError> {
        let input = self.read_input(input)?;
        if let Some(table) = input.chained.first() {
            return Err(CliError::usage(format!(
                "one job of the script reads the table '{}' that another writes, and a drill runs them side by side: record \
                 the table with `holdfast test --record`, and copy its file from expected into {}",
                table.name,
                input.dir.display()
            )));
        }
        let run = self.run(&input, &usual_conditions())?;
        Ok(Reference {
            sinks: self.unvaried_sinks(&run),
            input_rows: input.rows(),
        })
    }

    /// The sinks of [`Self::reference`] with their variations. `None` if `is_stopped` before a run.
    ///
    /// # Errors
    /// As [`Self::reference`].
    pub fn varied_sinks(
        &self,
        input: &Path,
        is_stopped: impl Fn() -> bool,
    ) -> Result<Option<Vec<SinkReference>>, CliError> {
        let mut input = self.read_input(input)?;
        let usual = usual_conditions();
        let first = self.run(&input, &usual)?;
        let mut sinks = self.unvaried_sinks(&first);
        let mut runs = variations(&self.plans, &usual, &first);
        let in_order = runs.len();
        // A cluster runs the jobs side by side, so any of them can write a key last.
        if self.has_shared_sink() {
            runs.push((Variation::ArrivalOrder, usual));
        }
        for (index, (varied, conditions)) in runs.into_iter().enumerate() {
            if is_stopped() {
                return Ok(None);
            }
            if index == in_order {
                input.job_order.reverse();
            }
            let run = match self.run(&input, &conditions) {
                Ok(run) => run,
                Err(error) => {
                    notify!(
                        "warning: without any fault, but depending on {}: {}",
                        varied.describe(),
                        printable(&error.to_string())
                    );
                    continue;
                }
            };
            for ((sink, usual), output) in sinks.iter_mut().zip(&first.sinks).zip(run.sinks) {
                if output.rows != sink.expected {
                    let variation = (cause(varied, sink, usual, &output), output.rows);
                    if !sink.variations.contains(&variation) {
                        sink.variations.push(variation);
                    }
                }
            }
        }
        Ok(Some(sinks))
    }

    fn unvaried_sinks(&self, run: &ScriptRun) -> Vec<SinkReference> {
        let reference = |output: &SinkOutput| SinkReference {
            table: self.with_guarantee(output.table.clone()),
            expected: output.rows.clone(),
            variations: Vec::new(),
        };
        run.sinks.iter().map(reference).collect()
    }

    /// The table with the guarantee that it has in production.
    fn with_guarantee(&self, mut table: TableSpec) -> TableSpec {
        let real = self.connectors.sink(&table);
        let commits = real.is_ok_and(|sink| sink.properties().commits);
        match table.guarantee {
            // Only the replacement of `print` commits.
            SinkGuarantee::Transactional if !commits => table.guarantee = SinkGuarantee::None,
            // The planner gives a dead-letter table no guarantee.
            SinkGuarantee::None if table.descriptor.sink != Some(SinkKind::Discard) => {
                table.gets_only_inserts = true;
                table.guarantee = match commits {
                    true => SinkGuarantee::Transactional,
                    false => SinkGuarantee::AtLeastOnce,
                };
            }
            _ => {}
        }
        table
    }

    /// Whether several jobs write one table.
    fn has_shared_sink(&self) -> bool {
        let writes = |plan: &JobGraph, name: &str| plan.sinks().any(|(_, sink)| sink.name == name);
        let writers = |name: &str| self.plans.iter().filter(|plan| writes(plan, name)).count();
        self.sinks().iter().any(|sink| writers(&sink.name) > 1)
    }
}

/// With today's date, a filter by the current time keeps the rows that it keeps in the drill.
fn usual_conditions() -> RunConditions {
    RunConditions {
        steps_max: STEPS_MAX,
        ..RunConditions::at(SystemClock.now_ms())
    }
}

/// The runs that can give other rows for these plans. [`cause`] relies on randomness being varied first.
fn variations(
    plans: &[JobGraph],
    usual: &RunConditions,
    first: &ScriptRun,
) -> Vec<(Variation, RunConditions)> {
    let same = RunConditions {
        order: ArrivalOrder::Repeated(first.arrivals.clone()),
        ..usual.clone()
    };
    let mut runs = Vec::new();
    let mut vary = |varied, change: &dyn Fn(&mut RunConditions)| {
        let mut conditions = same.clone();
        change(&mut conditions);
        runs.push((varied, conditions));
    };
    vary(Variation::Randomness, &|run| run.seed += 1);
    vary(Variation::ProcessingTime, &|run| {
        run.start_ms += CLOCK_SHIFT_MS;
        run.span_ms = CLOCK_SPAN_MS;
    });
    let has_parallel_tasks = plans.iter().any(|plan| plan.parallelism > 1);
    let has_merges = plans.iter().any(|plan| {
        let mut vertices = plan.vertices.iter();
        vertices.any(|vertex| plan.inputs(vertex.id).count() > 1)
    });
    if plans.iter().any(super::tables::has_watermarks) {
        // A task's watermark waits for its slowest channel. Along a single channel, only the interval can delay it.
        let timing = match has_parallel_tasks || has_merges {
            true => WatermarkTiming::AtEnd,
            false => WatermarkTiming::Periodic,
        };
        vary(Variation::LateRows, &|run| run.watermarks = timing);
    }
    if first
        .arrivals
        .iter()
        .any(|choices| choices.iter().any(|feed| *feed != choices[0]))
    {
        for order in [
            ArrivalOrder::Sequential,
            ArrivalOrder::Reversed,
            ArrivalOrder::Even,
        ] {
            vary(Variation::ArrivalOrder, &|run| run.order = order.clone());
        }
    }
    // Large batches change in which order rows meet that have taken different ways.
    vary(Variation::ArrivalOrder, &|run| {
        run.order = ArrivalOrder::ByWatermark;
        run.steps_max = 7;
        run.tasks = TaskLayout::Planned;
    });
    if has_parallel_tasks || has_merges {
        vary(Variation::ArrivalOrder, &|run| {
            run.order = ArrivalOrder::Even;
            run.steps_max = 3;
            run.tasks = TaskLayout::PlannedInReverse;
        });
    }
    runs
}

/// Why a sink's rows differ in a run that has varied something. Another order of arrival also gives each row another random
/// number, and makes other rows late.
fn cause(varied: Variation, sink: &SinkReference, usual: &SinkOutput, output: &SinkOutput) -> Variation {
    let random = sink
        .variations
        .iter()
        .find(|(cause, _)| *cause == Variation::Randomness);
    match varied {
        _ if random.is_some_and(|(_, random)| differs_only_like(random, &usual.rows, &output.rows)) => {
            Variation::Randomness
        }
        Variation::ArrivalOrder if output.late_rows != usual.late_rows => Variation::LateRows,
        _ => varied,
    }
}

/// Whether `rows` equal the `usual` ones in all columns in which `example` does.
fn differs_only_like(example: &FinalTable, usual: &FinalTable, rows: &FinalTable) -> bool {
    let is_unchanged = |column: &&String| {
        let column = std::slice::from_ref(*column);
        example.project(column) == usual.project(column)
    };
    let unchanged: Vec<String> = usual.columns.iter().filter(is_unchanged).cloned().collect();
    unchanged.is_empty() || rows.project(&unchanged) == usual.project(&unchanged)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::args::ScriptInputs;
    use holdfast_common::config::Configuration;
    use holdfast_drill::verdict::{RowVerdict, judge};

    const KAFKA: &str =
        "'connector' = 'kafka', 'properties.bootstrap.servers' = 'kafka.invalid:9092', 'format' = 'json'";

    /// The table `t` has one row, and these further options.
    async fn varied_sinks(options: &str, statements: &str) -> Vec<SinkReference> {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "CREATE TABLE bad (reason STRING) WITH ({KAFKA}, 'topic' = 'bad');
             CREATE TABLE t (id INT, ts TIMESTAMP(3))
               WITH ({KAFKA}, 'topic' = 't', 'scan.startup.mode' = 'earliest-offset' {options});
             CREATE TABLE o (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED)
               WITH ('connector' = 'jdbc', 'url' = 'jdbc:postgresql://postgres.invalid/shop', 'table-name' = 'o');
             {statements}"
        );
        let file = dir.path().join("job.sql");
        std::fs::write(&file, script).unwrap();
        std::fs::write(dir.path().join("t.csv"), "id,ts\n7,2026-01-01 00:00:00\n").unwrap();
        let inputs = ScriptInputs::default();
        let script = crate::script_test::prepare(&file, &inputs, &Configuration::new()).await;
        script
            .unwrap()
            .varied_sinks(dir.path(), || false)
            .unwrap()
            .unwrap()
    }

    #[tokio::test]
    async fn each_of_two_jobs_may_write_a_key_last() {
        let jobs = "INSERT INTO o SELECT id, 1 FROM t; INSERT INTO o SELECT id, 2 FROM t;";
        let sinks = varied_sinks("", jobs).await;
        let mut actual = sinks[0].expected.clone();
        actual.rows = vec![vec![Some("7".to_owned()), Some("1".to_owned())]];
        assert_eq!(judge(&sinks[0], &actual).verdict, RowVerdict::Unknown);
    }

    #[tokio::test]
    async fn a_replay_may_repeat_a_dead_letter_that_is_not_committed() {
        let job = "INSERT INTO o SELECT id, CAST(CAST(ts AS STRING) AS INT) FROM t;";
        let sinks = varied_sinks(", 'dead-letter.table' = 'bad'", job).await;
        let mut actual = sinks[1].expected.clone();
        actual.rows.extend_from_within(..);
        assert_eq!(judge(&sinks[1], &actual).verdict, RowVerdict::AtLeastOnce);
    }

    #[tokio::test]
    async fn print_is_not_called_exactly_once() {
        let job = "CREATE TABLE p (id INT) WITH ('connector' = 'print'); INSERT INTO p SELECT id FROM t;";
        assert_eq!(
            varied_sinks("", job).await[0].table.guarantee,
            SinkGuarantee::None
        );
    }
}
