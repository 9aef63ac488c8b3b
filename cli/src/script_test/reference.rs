//! The rows that a drill is judged by: one run without faults, and further ones that each vary one thing which a cluster does
//! not repeat.

use super::PreparedScript;
use super::arrival::ArrivalOrder;
use super::run::{RunConditions, ScriptRun, SinkOutput, TaskLayout, WatermarkTiming};
use crate::error::CliError;
use holdfast_common::clock::{Clock, SystemClock};
use holdfast_dataflow::graph::JobGraph;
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
    /// Runs the script without faults several times.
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
        // With today's date, a filter by the current time keeps the rows that it keeps in the drill.
        let usual = RunConditions {
            steps_max: STEPS_MAX,
            ..RunConditions::at(SystemClock.now_ms())
        };
        let first = self.run(&input, &usual)?;
        let mut sinks: Vec<SinkReference> = first.sinks.iter().map(without_variations).collect();
        for (varied, conditions) in variations(&self.plans, &usual, &first) {
            let run = self.run(&input, &conditions).map_err(|error| {
                CliError::from(error).context(format!(
                    "without any fault, but depending on {}",
                    varied.describe()
                ))
            })?;
            for ((sink, usual), output) in sinks.iter_mut().zip(&first.sinks).zip(run.sinks) {
                if output.rows != sink.expected {
                    let variation = (cause(varied, sink, usual, &output), output.rows);
                    if !sink.variations.contains(&variation) {
                        sink.variations.push(variation);
                    }
                }
            }
        }
        Ok(Reference {
            sinks,
            input_rows: input.rows(),
        })
    }
}

fn without_variations(output: &SinkOutput) -> SinkReference {
    SinkReference {
        table: output.table.clone(),
        expected: output.rows.clone(),
        variations: Vec::new(),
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
