//! Stateful queries over fixed slices of Nexmark's events, with a requested checkpoint after each slice. So every job does the
//! same work, however busy the machine is. An interval would give a slower job more checkpoints.

mod dbsp;
mod input;
mod job;
mod queries;

use crate::nexmark::input::{EPOCH, InputShape, NexmarkInput};
use crate::nexmark::queries::NexmarkQuery;
use crate::nexmark::rates::{STATEFUL, STATEFUL_MEAN, geometric_mean};
use crate::nexmark::{CHECKED_EVENTS, compare};
use crate::rounds::{Bench, HOLDFAST, Readings, turns};
use crate::run::Run;
use crate::system::{Contender, Setup, System};
use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;
use dbsp::{DBSP, DbspPeer};
use input::SlicedInput;
use job::{SliceCosts, SlicedJobs, UNCOUNTED_SLICES};
use std::path::PathBuf;

const CPU: &str = "CPU, ns an event";
const ROWS_CPU: &str = "CPU for rows, ns an event";
const CHECKPOINTS_CPU: &str = "CPU for checkpoints, ns an event";
const BYTES: &str = "Checkpoint bytes an event";
const PEAK: &str = "Peak memory, MB";
const EMITTED: &str = "Emitted rows";
const OPERATORS: &str = "Events per CPU-second of the operators";
const OTHERS_MEAN: &str = "Geometric mean of the other queries";
/// The share by which the number of updates may differ between jobs, where it depends on the order of arrival.
const ORDER_TOLERANCE: f64 = 0.05;

#[derive(clap::Args)]
pub struct Args {
    /// Only these queries [default: Nexmark's ten stateful ones and the nine others, or all that dbsp has]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(queries::all().map(|query| query.name)))]
    only: Vec<String>,
    /// Events of a slice, of all tables together; rounded down to a multiple of 500
    #[arg(long, default_value_t = 300_000, value_parser = clap::value_parser!(u64).range(2000..))]
    events: u64,
    /// Slices of a job; the first two do not count
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(UNCOUNTED_SLICES + 1..))]
    slices: u64,
    /// The state backend
    #[arg(long, default_value = "hashmap", value_parser = ["hashmap", "rocksdb"])]
    backend: String,
    /// The managed memory, which limits `rocksdb`
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..))]
    budget_mb: u64,
    /// Compare with this Holdfast binary
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Compare the operators with this build of benches/peers/dbsp
    #[arg(long, value_name = "BINARY", conflicts_with = "baseline")]
    dbsp: Option<PathBuf>,
}

impl Args {
    fn is_wanted(&self, query: &NexmarkQuery) -> bool {
        match (self.only.is_empty(), &self.dbsp) {
            (false, _) => self.only.iter().any(|wanted| wanted == query.name),
            (true, Some(_)) => dbsp::has_circuit(query),
            (true, None) => STATEFUL.contains(&query.name) || is_other(query.name),
        }
    }

    /// Each of dbsp's steps has whole epochs.
    fn slice_events(&self) -> u64 {
        self.events - self.events % (EPOCH * dbsp::STEPS_MAX)
    }

    fn counted_events(&self) -> f64 {
        (self.slice_events() * (self.slices - UNCOUNTED_SLICES)) as f64
    }
}

fn is_other(name: &str) -> bool {
    queries::OTHERS.iter().any(|query| query.name == name)
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let wanted: Vec<NexmarkQuery> = queries::all().filter(|query| args.is_wanted(query)).collect();
    let contenders = Contender::binaries(args.baseline.as_deref());
    let peer = args.dbsp.as_deref().map(|program| DbspPeer::new(bench, program));
    let peer = peer.transpose()?;
    let mut setup = Setup::for_throughput(10, args.budget_mb);
    setup.settings += &format!("\nstate.backend.type: {}", args.backend);
    let mut systems = Vec::new();
    for contender in &contenders {
        systems.push(System::start(bench, contender.clone(), &setup)?);
    }
    let mut generate = |shape| NexmarkInput::generate(&mut systems[0], &bench.work, shape);
    let checked = generate(InputShape::checked(CHECKED_EVENTS))?;
    let whole = generate(InputShape::measured(args.slices * args.slice_events(), 1))?;
    for query in &wanted {
        match (&mut systems[..], &peer) {
            ([ours, theirs], _) => compare(ours, theirs, query, &checked).context(query.name)?,
            ([ours], Some(peer)) => peer.compare(ours, query, &checked).context(query.name)?,
            _ => {}
        }
    }
    let names = crate::system::names(&systems);
    drop(systems);
    let jobs = SlicedJobs {
        input: &SlicedInput::cut(whole, args.slices)?,
        backend: &args.backend,
        budget_mb: args.budget_mb,
    };
    for query in &wanted {
        if let Some(peer) = &peer {
            measure_operators(bench, args, &jobs, peer, query).context(query.name)?;
            continue;
        }
        for (at, _) in turns(bench.rounds, contenders.len()) {
            let costs = jobs.run(bench, contenders[at].clone(), query.tables, |input| {
                query.script(input, false)
            });
            let costs = costs.with_context(|| format!("{} on {}", query.name, names[at]))?;
            bench.add(query.name, names[at], readings(&costs, args.counted_events()))?;
        }
    }
    add_means(&mut bench.run, STATEFUL_MEAN, |name| STATEFUL.contains(&name));
    add_means(&mut bench.run, OTHERS_MEAN, is_other);
    wanted
        .iter()
        .try_for_each(|query| check_emitted(&bench.run, &names, query))
}

fn readings(costs: &SliceCosts, events: f64) -> Readings {
    let rows_ns = 1e9 * costs.rows_cpu_seconds / events;
    let checkpoints_ns = 1e9 * costs.checkpoints_cpu_seconds / events;
    vec![
        (CPU, rows_ns + checkpoints_ns),
        (ROWS_CPU, rows_ns),
        (CHECKPOINTS_CPU, checkpoints_ns),
        (BYTES, costs.checkpoint_bytes as f64 / events),
        (PEAK, costs.peak_mb),
        (EMITTED, costs.emitted_rows as f64),
    ]
}

/// The operators' time is that of the job's rows, without that of a job which only reads the same columns.
fn measure_operators(
    bench: &mut Bench,
    args: &Args,
    jobs: &SlicedJobs<'_>,
    peer: &DbspPeer,
    query: &NexmarkQuery,
) -> Result<()> {
    let events = args.counted_events();
    let setting = peer.best_setting(query, jobs.input)?;
    for (at, _) in turns(bench.rounds, 2) {
        if at == 0 {
            let reading = jobs.run(bench, Contender::Holdfast, query.tables, |input| {
                dbsp::reading_script(query, input)
            })?;
            let costs = jobs.run(bench, Contender::Holdfast, query.tables, |input| {
                query.script(input, false)
            })?;
            let seconds = costs.rows_cpu_seconds - reading.rows_cpu_seconds;
            let mut all = readings(&costs, events);
            // Noise can hide the operators of a cheap query.
            all.extend((seconds > 0.0).then(|| (OPERATORS, events / seconds)));
            bench.add(query.name, HOLDFAST, all)?;
        } else {
            let all = vec![
                (OPERATORS, events / peer.cpu_seconds(query, jobs.input, setting)?),
                ("Workers", setting.workers as f64),
                ("Steps a slice", setting.steps_per_slice as f64),
            ];
            bench.add(query.name, DBSP, all)?;
        }
    }
    Ok(())
}

/// Adds the geometric mean of the measured queries of a group, round by round. A mean is left out if one of its samples is.
fn add_means(run: &mut Run, case: &str, is_member: impl Fn(&str) -> bool) {
    let members = || run.series.iter().filter(|series| is_member(&series.case));
    let Some(first) = members().next() else {
        return;
    };
    let rounds = members().map(|series| series.samples.len()).max().unwrap_or(0);
    let measures = [CPU, ROWS_CPU, CHECKPOINTS_CPU, BYTES, PEAK, OPERATORS];
    let mut means = Vec::new();
    for kind in
        members().filter(|series| series.case == first.case && measures.contains(&series.measure.as_str()))
    {
        for round in 0..rounds {
            let samples =
                members().filter(|series| series.system == first.system && series.measure == first.measure);
            let samples = samples.map(|member| run.samples(&member.case, &kind.system, &kind.measure));
            let mean =
                geometric_mean(samples.map(|samples| (samples.len() == rounds).then(|| samples[round])));
            means.extend(mean.map(|mean| (kind.system.clone(), kind.measure.clone(), mean)));
        }
    }
    for (system, measure, mean) in means {
        run.add(case, &system, &measure, mean);
    }
}

/// All jobs of a query must have emitted equally many rows.
fn check_emitted(run: &Run, systems: &[&str], query: &NexmarkQuery) -> Result<()> {
    let counts = systems
        .iter()
        .map(|system| run.samples(query.name, system, EMITTED));
    let counts: Vec<&[f64]> = counts.collect();
    let tolerance = if queries::depends_on_order(query) {
        ORDER_TOLERANCE
    } else {
        0.0
    };
    let all = counts.concat();
    ensure!(
        all.iter()
            .all(|count| (count - all[0]).abs() <= tolerance * all[0]),
        "the jobs of {} have emitted different numbers of rows: {counts:?} on {systems:?}",
        query.name
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mean_has_the_queries_of_its_group_in_each_round() {
        let mut run = Run::default();
        for (case, samples) in [("a", [1.0, 2.0]), ("b", [9.0, 8.0]), ("other", [5.0, 5.0])] {
            for sample in samples {
                run.add(case, "A", CPU, sample);
                run.add(case, "B", CPU, 2.0 * sample);
            }
        }
        run.add("a", "A", OPERATORS, 1.0);
        add_means(&mut run, "mean", |name| name != "other");
        let shown = |system, measure| format!("{:.1?}", run.samples("mean", system, measure));
        assert_eq!(shown("A", CPU), "[3.0, 4.0]");
        assert_eq!(shown("B", CPU), "[6.0, 8.0]");
        assert_eq!(shown("A", OPERATORS), "[]");
    }

    #[test]
    fn only_a_query_that_depends_on_the_order_may_emit_a_few_other_rows() -> Result<()> {
        for (name, theirs, is_accepted) in [
            ("q9", 1000.0, true),
            ("q9", 1001.0, false),
            ("q4", 1001.0, true),
            ("q4", 900.0, false),
        ] {
            let query = queries::all().find(|query| query.name == name).context(name)?;
            let mut run = Run::default();
            run.add(name, "A", EMITTED, 1000.0);
            run.add(name, "B", EMITTED, theirs);
            assert_eq!(
                check_emitted(&run, &["A", "B"], &query).is_ok(),
                is_accepted,
                "{name}"
            );
        }
        Ok(())
    }
}
