//! Runs the core against a model database, by seed, and demands exactly-once delivery.
//!
//! `CDC_SEEDS=17..18` repeats one seed, and a long range searches further.
#![allow(clippy::unwrap_used)]

mod model;
mod ports;
mod reader;
mod world;

use super::bugs::{CdcBug, SEEDED};
use super::session::{CaptureSettings, capture};
use ports::Port;
use reader::Verdict;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use world::{Halt, World};

const SEEDS: Range<u64> = 0..1200;

/// Runs attempts until the readers have read everything.
fn run(world: &RefCell<World>) -> Verdict {
    let settings = CaptureSettings {
        database: "model",
        label: "test",
        reconnect_timeout: Duration::from_secs(60),
    };
    loop {
        let mut subscriptions = world.borrow_mut().start_attempt();
        let began_ms = world.borrow().now_ms;
        let port = Port { world, began_ms };
        // The world's steps happen inside the calls, so the future is pending only when its attempt is over.
        let attempt = capture(
            async || port.connect().await,
            &port,
            &mut subscriptions,
            &settings,
        );
        let outcome = Box::pin(attempt)
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        let mut world = world.borrow_mut();
        match (outcome, world.halt.take()) {
            (_, Some(Halt::End(verdict))) => return verdict,
            (_, Some(Halt::Crash)) => {}
            (Poll::Ready(Err(error)), None) => world.on_failure(&error)?,
            (_, None) => {
                return Err("the core has ended, or waits for something else than the world".to_owned());
            }
        }
    }
}

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("CDC_SEEDS") else {
        return SEEDS;
    };
    let (start, end) = range.split_once("..").unwrap();
    start.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn every_row_and_change_is_delivered_exactly_once() {
    let mut reached = BTreeMap::<_, usize>::new();
    let mut failures = Vec::new();
    for seed in seeds() {
        let world = RefCell::new(World::new(seed));
        failures.extend(run(&world).err().map(|wrong| format!("seed {seed}: {wrong}")));
        for event in world.into_inner().reached {
            *reached.entry(event).or_default() += 1;
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    println!("the seeds that have reached each event: {reached:#?}");
    if seeds() == SEEDS {
        let frequent = reached.values().filter(|seeds| **seeds >= 10);
        assert_eq!(frequent.count(), 14, "an event has become rare: {reached:#?}");
    }
}

#[test]
fn each_seeded_bug_is_caught() {
    use CdcBug::*;
    let mut missed = Vec::new();
    for bug in [
        ChunkAheadOfLog,
        ChunkIgnoresWithheld,
        ChunkIgnoresDropped,
        UnseenChangesForgotten,
        EarlierCommitsIgnored,
        KeylessTableRepeatsSeen,
        TransactionRepeated,
        TableAheadRepeats,
        ResumesWithoutPosition,
        RetractionsNotForwarded,
        SnapshotBeforeCheckpoint,
        ChunkSurvivesTruncate,
        TruncateWithoutCheckpoint,
        TruncateForgetsFailedAttempt,
        ResnapshotDropsDeletions,
        ResnapshotSkipsLookup,
        LookupBeforeVisible,
        GoneRowEmitted,
        LogReleasedEarly,
        ComparisonIgnoresUnseen,
    ] {
        SEEDED.set(Some(bug));
        let catch = |seed| Some((seed, run(&RefCell::new(World::new(seed))).err()?));
        match seeds().find_map(catch) {
            Some((seed, wrong)) => println!("{bug:?} is caught by seed {seed}: {wrong}"),
            None => missed.push(bug),
        }
    }
    SEEDED.set(None);
    assert!(missed.is_empty(), "no seed catches {missed:?}");
}

#[test]
fn the_core_names_no_database_and_has_no_io_clock_or_thread() {
    let forbidden = "postgres mysql mariadb binlog crate:: tokio holdfast_runtime wireconnection instant:: systemtime atomic \
                     std::thread std::net std::fs";
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/core");
    let paths = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files: Vec<_> = paths.filter(|path| path.is_file()).collect();
    assert!(files.len() > 10);
    for path in files {
        let text = std::fs::read_to_string(&path).unwrap().to_lowercase();
        let found = forbidden.split(' ').find(|word| text.contains(word));
        assert_eq!(found, None, "in {}", path.display());
    }
}
