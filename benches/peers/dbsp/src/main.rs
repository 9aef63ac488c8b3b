//! Nexmark's stateful queries on `dbsp`, the engine of Feldera: the peer of `bench slices --dbsp`.
//!
//! `time` prints the process's CPU time for the counted steps. `check` also prints the number of final rows, and the sum of one
//! of their columns.

mod circuits;
mod events;
mod io;

use anyhow::{Context, Result, bail};
use dbsp::Runtime;
use io::{CircuitBuilder, CircuitSettings, FinalRows, StepFeed};
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};

const USAGE: &str =
    "usage: nexmark-dbsp version | (time | check) QUERY DIRECTORY WORKERS STEPS UNCOUNTED_STEPS";

/// Holdfast's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn dbsp_version() -> Option<&'static str> {
    let (_, rest) = include_str!("../Cargo.lock").split_once("name = \"dbsp\"\nversion = \"")?;
    rest.split('"').next()
}

/// Returns the CPU-seconds of the counted steps.
fn run(query: String, settings: CircuitSettings, workers: usize, uncounted_steps: usize) -> Result<f64> {
    let steps = settings.steps;
    let (sender, receiver) = mpsc::channel();
    let (mut runtime, ()) = Runtime::init_circuit(workers, move |circuit| {
        let builder = CircuitBuilder {
            circuit,
            settings: &settings,
            feeds: Default::default(),
        };
        builder.query(&query)?;
        sender
            .send(builder.feeds.take())
            .ok()
            .context("the program has ended")
    })?;
    let mut feeds: Vec<StepFeed> = receiver.try_iter().flatten().collect();
    let mut before = cpu_seconds();
    for step in 0..steps {
        if step == uncounted_steps {
            before = cpu_seconds();
        }
        feeds.iter_mut().for_each(|feed| feed());
        runtime.transaction()?;
    }
    let seconds = cpu_seconds() - before;
    // Freeing the state would only delay the end of the process.
    std::mem::forget(runtime);
    Ok(seconds)
}

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(args.iter().map(String::as_str))[..] {
        ["version"] => println!("{}", dbsp_version().context("Cargo.lock has no dbsp")?),
        [
            mode @ ("time" | "check"),
            query,
            directory,
            workers,
            steps,
            uncounted_steps,
        ] => {
            let rows = Arc::new(FinalRows::default());
            let settings = CircuitSettings {
                directory: directory.into(),
                steps: steps.parse()?,
                checked: (mode == "check").then(|| Arc::clone(&rows)),
            };
            let seconds = run(
                query.to_owned(),
                settings,
                workers.parse()?,
                uncounted_steps.parse()?,
            )?;
            let [count, sum] = [&rows.count, &rows.sum].map(|total| total.load(Ordering::Relaxed));
            println!(r#"{{"cpu_seconds":{seconds},"rows":{count},"sum":{sum}}}"#);
        }
        _ => bail!(USAGE),
    }
    Ok(())
}
