//! Random faults, then a liveness phase: after everything heals, the job runs, checkpoints complete, and a job whose input
//! ends finishes with everything committed. The harness checks the named rules of every message on the way.

use super::harness::{LeaderHarness, Outage};
use holdfast_machine::state::JobStatus;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Debug, Clone)]
enum Fault {
    Advance(u64),
    Kill(usize),
    Stop(usize),
    Start(usize),
    Freeze(usize),
    Thaw(usize),
    BreakStream(usize),
    NewLeader,
    NoLeader,
    Storage(bool),
    Quorum(bool),
    HoldCommits(bool),
    Block(usize, u64),
    WorkerStorage(usize, bool),
    DamageNewest,
}

fn fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        8 => (0u64..400).prop_map(Fault::Advance),
        2 => (0usize..3).prop_map(Fault::Kill),
        2 => (0usize..3).prop_map(Fault::Stop),
        3 => (0usize..3).prop_map(Fault::Start),
        1 => (0usize..3).prop_map(Fault::Freeze),
        2 => (0usize..3).prop_map(Fault::Thaw),
        2 => (0usize..3).prop_map(Fault::BreakStream),
        2 => Just(Fault::NewLeader),
        1 => Just(Fault::NoLeader),
        1 => any::<bool>().prop_map(Fault::Storage),
        1 => any::<bool>().prop_map(Fault::Quorum),
        1 => any::<bool>().prop_map(Fault::HoldCommits),
        1 => Just(Fault::DamageNewest),
        2 => (0usize..3, 1u64..1_000).prop_map(|(i, ms)| Fault::Block(i, ms)),
        1 => (0usize..3, any::<bool>()).prop_map(|(i, up)| Fault::WorkerStorage(i, up)),
    ]
}

fn inflict(harness: &mut LeaderHarness, fault: &Fault) {
    match *fault {
        Fault::Advance(ms) => harness.advance(ms),
        Fault::Kill(i) => harness.kill(i),
        Fault::Stop(i) => harness.stop(i),
        Fault::Start(i) => {
            if !harness.workers[i].alive {
                harness.start_worker(i);
            }
        }
        Fault::Freeze(i) => harness.workers[i].frozen = true,
        Fault::Thaw(i) => harness.workers[i].frozen = false,
        Fault::BreakStream(i) => harness.break_stream(i),
        Fault::NewLeader => harness.lead(),
        Fault::NoLeader => harness.depose(),
        Fault::Storage(up) => harness.storage_up = up,
        Fault::Quorum(true) => harness.quorum_is_back(),
        Fault::Quorum(false) => harness.quorum = false,
        Fault::HoldCommits(hold) => harness.hold_commits = hold,
        Fault::Block(i, timeout_ms) => {
            let now_ms = harness.now_ms;
            super::blocklist::block_by_hand(harness, &format!("w{i}"), now_ms, timeout_ms);
        }
        Fault::WorkerStorage(i, up) => harness.workers[i].health.storage = (!up).then_some(Outage::Refuses),
        Fault::DamageNewest => {
            let path = harness.job().latest_restorable().map(|c| c.manifest_path.clone());
            harness.damaged.extend(path);
        }
    }
}

fn heal(harness: &mut LeaderHarness) {
    harness.storage_up = true;
    harness.hold_commits = false;
    harness.quorum_is_back();
    for i in 0..harness.workers.len() {
        harness.workers[i].health.storage = None;
        if harness.workers[i].alive && !harness.workers[i].leaving {
            // Its stream may have died with it: it finds out and comes back.
            harness.workers[i].frozen = false;
            harness.break_stream(i);
        } else {
            harness.start_worker(i);
        }
    }
    harness.lead();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]
    #[test]
    fn it_recovers_from_anything(
        seed in 1u64..,
        faults in prop::collection::vec(fault(), 0..40),
    ) {
        let mut harness = LeaderHarness::new(3, 2, 3, seed);
        harness.lead();
        let backoff = ("restart-strategy.exponential-delay.max-backoff", "200 ms");
        harness.submit(3, &[("execution.checkpointing.interval", "100 ms"), backoff]);
        let mut attempts: BTreeMap<u32, u64> = BTreeMap::new();
        let mut view = crate::live::LiveView::default();
        for fault in &faults {
            inflict(&mut harness, fault);
            if let Some(core) = harness.core.as_mut().filter(|_| matches!(fault, Fault::Advance(_))) {
                core.update_live(&harness.state, &mut view);
                prop_assert_eq!(format!("{view:?}"), format!("{:?}", core.live(&harness.state)));
            }
            if let Some(attempt) = &harness.job().attempt {
                // One attempt per number, and numbers and attempts grow together.
                let known = *attempts.entry(attempt.number).or_insert(attempt.id.0);
                prop_assert_eq!(known, attempt.id.0);
                prop_assert!(attempts.values().is_sorted());
            }
        }
        heal(&mut harness);
        let done = harness.job().checkpoint_stats.completed;
        harness.until(10_000, "it runs and checkpoints complete", |w| {
            w.status() == JobStatus::Running && w.job().checkpoint_stats.completed > done + 1
        });
        let attempt = harness.attempt();
        for worker in &harness.workers {
            prop_assert!(worker.attempts.keys().all(|(_, a)| Some(a.0) == attempt), "only the current attempt runs");
        }
        harness.ends = true;
        harness.until(5_000, "it finishes", |w| w.status() == JobStatus::Finished);
        prop_assert_eq!(harness.attempt(), attempt, "nothing restarts without a reason");
    }
}
