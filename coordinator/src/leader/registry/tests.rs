//! Tests of the worker registry.
#![allow(clippy::unwrap_used)]

use super::*;
use holdfast_common::{AttemptId, VertexId};
use holdfast_proto::control::TaskReport;
use holdfast_proto::snapshot::TaskWarning;
use proptest::prelude::*;

fn hello(name: &str, incarnation: u128, session: SessionId) -> Registration {
    Registration {
        session,
        resource_id: name.to_owned(),
        incarnation: Incarnation(incarnation),
        data_addr: "127.0.0.1:1".to_owned(),
        slots: 2,
        ..Registration::default()
    }
}

fn is_lost(changes: &[RegistryChange], incarnation: u128) -> bool {
    changes
        .iter()
        .any(|c| matches!(c, RegistryChange::Lost(w) if w.incarnation == Incarnation(incarnation)))
}

#[test]
fn a_killed_worker_is_lost_when_the_redial_is_refused() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    let changes = registry.closed(10);
    assert_eq!(
        changes,
        vec![RegistryChange::Redial(Incarnation(1), "127.0.0.1:1".to_owned())]
    );
    assert!(registry.session(Incarnation(1)).is_none());
    assert!(is_lost(&registry.redialed(Incarnation(1), true), 1));
    assert!(registry.get(Incarnation(1)).is_none());
}

#[test]
fn warnings_that_a_heartbeat_omits_are_kept() {
    let warning = |count, example: &str| TaskWarning {
        message: "rows left out".to_owned(),
        count,
        example: example.to_owned(),
    };
    let report = |attempt, warnings: &[TaskWarning]| {
        let task = TaskReport {
            warnings: warnings.to_vec(),
            ..TaskReport::default()
        };
        ReportedAttempt {
            attempt: AttemptId(attempt),
            tasks: [((VertexId(0), 0), task)].into(),
            ..ReportedAttempt::default()
        }
    };
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    let mut known = |attempt, warnings: &[TaskWarning]| {
        registry.reported(Incarnation(1), vec![report(attempt, warnings)], 7);
        let report = registry.report(Incarnation(1), JobId::default(), AttemptId(attempt));
        report.unwrap().tasks[&(VertexId(0), 0)].warnings.clone()
    };
    known(1, &[warning(1, "a.csv")]);
    assert_eq!(known(1, &[]), [warning(1, "a.csv")]);
    assert_eq!(known(1, &[warning(5, "")]), [warning(5, "a.csv")]);
    assert!(known(2, &[]).is_empty(), "another attempt tells its own");
}

#[test]
fn tasks_that_a_partial_report_omits_are_kept() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    // Whether the job needs a reconciliation, and the rows of the known tasks.
    let mut known = |is_partial: bool, subtasks: &[u32], records_in: u64| {
        let task = TaskReport {
            records_in,
            ..TaskReport::default()
        };
        let tasks = subtasks
            .iter()
            .map(|subtask| ((VertexId(0), *subtask), task.clone()));
        let report = ReportedAttempt {
            attempt: AttemptId(1),
            tasks: tasks.collect(),
            is_partial,
            ..ReportedAttempt::default()
        };
        let changed = registry.reported(Incarnation(1), vec![report], 7);
        let report = registry.report(Incarnation(1), JobId::default(), AttemptId(1));
        let rows = report.unwrap().tasks.values().map(|task| task.records_in);
        (!changed.is_empty(), Vec::from_iter(rows))
    };
    assert_eq!(known(false, &[0, 1], 5), (true, vec![5, 5]));
    assert_eq!(known(true, &[1], 6), (false, vec![5, 6]));
    assert_eq!(known(true, &[2], 7), (true, vec![5, 6, 7]));
    assert_eq!(known(false, &[1], 8), (true, vec![8]));
}

#[test]
fn a_broken_connection_alone_waits_for_the_timeout() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    registry.closed(10);
    assert!(registry.redialed(Incarnation(1), false).is_empty());
    assert!(registry.tick(1999).is_empty());
    let mut back = registry.clone();
    assert!(
        back.attach(hello("w1", 1, 11), 1999, 0)
            .contains(&RegistryChange::Attached(Incarnation(1), 11))
    );
    assert!(back.tick(3000).is_empty());
    assert!(is_lost(&registry.tick(2000), 1));
}

#[test]
fn a_late_refusal_does_not_lose_a_worker_that_came_back() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    registry.closed(10);
    registry.attach(hello("w1", 1, 11), 5, 0);
    assert!(registry.redialed(Incarnation(1), true).is_empty());
}

#[test]
fn a_restarted_process_replaces_the_old_one_which_may_not_return() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    let changes = registry.attach(hello("w1", 2, 11), 1, 0);
    assert!(is_lost(&changes, 1));
    assert!(matches!(&changes[0], RegistryChange::Refuse(10, _)));
    let changes = registry.attach(hello("w1", 1, 12), 2, 0);
    assert!(matches!(&changes[..], [RegistryChange::Refuse(12, _)]));
    assert!(registry.session(Incarnation(2)).is_some());
}

#[test]
fn a_stalled_leader_times_out_no_worker() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 1000, 0);
    registry.attach(hello("w2", 2, 11), 1000, 0);
    for now in (1000..2000).step_by(200) {
        registry.wake(now);
        registry.on_message(11, now, 0);
    }
    // Five seconds pass without a tick; then both have the same time left as before.
    registry.wake(6800);
    assert!(registry.tick(6800).is_empty());
    for now in (6800..9000).step_by(200) {
        registry.wake(now);
        registry.on_message(11, now, 0);
        let changes = registry.tick(now);
        assert!(!is_lost(&changes, 2));
        if now < 7800 {
            assert!(changes.is_empty(), "{now}");
        }
    }
    assert!(registry.get(Incarnation(1)).is_none(), "its silence did go on");
}

/// One worker, whose messages follow each other after these pauses, and a leader that ticks on time. Returns how many of them
/// arrive before it is lost, and the length of the silence for which it is.
fn heard(pauses_ms: &[u64]) -> (usize, u64) {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    let (mut count, mut last_ms, mut now_ms) = (0, 0, 0);
    while registry.tick(now_ms).is_empty() {
        now_ms += 100;
        registry.wake(now_ms);
        if pauses_ms.get(count) == Some(&(now_ms - last_ms)) {
            registry.on_message(10, now_ms, 0);
            (count, last_ms) = (count + 1, now_ms);
        }
    }
    (count, now_ms - last_ms)
}

#[test]
fn the_timeout_follows_the_delays_of_heartbeats() {
    assert_eq!(heard(&[200; 10]), (10, 2_000));
    assert_eq!(
        heard(&[200, 700, 200]),
        (3, 2_000),
        "round trips of 500 ms are within the floor"
    );
    assert_eq!(heard(&[200, 1_000, 3_000, 9_000]), (4, 30_000));
    let calm_again = [vec![1_500], vec![200; 100]].concat();
    assert_eq!(heard(&calm_again), (101, 2_000));
}

#[test]
fn a_round_trip_that_was_a_failure_does_not_lengthen_the_timeout() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    registry.delayed(Incarnation(1), 0, 5_000);
    assert_eq!(registry.longest_timeout_ms(0), 2_000);
    registry.delayed(Incarnation(1), 0, 900);
    assert_eq!(registry.longest_timeout_ms(0), 3_600);
}

#[test]
fn a_silence_that_has_failed_a_job_does_not_lengthen_the_timeout() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    registry.attempt_failed(Incarnation(1), 1_800);
    registry.on_message(10, 1_900, 0);
    assert_eq!(registry.longest_timeout_ms(1_900), 2_000);
    registry.on_message(10, 3_000, 0);
    assert_eq!(registry.longest_timeout_ms(3_000), 3_600);
}

#[test]
fn a_starved_leader_does_not_count_its_own_stalls() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    for now_ms in (600..=5_400).step_by(600) {
        registry.wake(now_ms);
        assert!(registry.tick(now_ms).is_empty(), "{now_ms}");
    }
    registry.wake(6_000);
    assert!(is_lost(&registry.tick(6_000), 1));
}

#[test]
fn a_leader_whose_claim_was_slow_waits_longer_for_its_workers() {
    for (is_refused, lost_ms) in [(false, 10_000), (true, 8_000)] {
        let mut registry = WorkerRegistry::new(200, 2000).after_claim(4_000);
        registry.expect(&logged("w1", 1), 0);
        registry.redialed(Incarnation(1), is_refused);
        registry.expect(&logged("w2", 2), 0);
        registry.attach(hello("w2", 2, 10), 0, 0);
        registry.on_message(10, lost_ms - 1, 0);
        assert!(registry.tick(lost_ms - 1).is_empty());
        assert!(is_lost(&registry.tick(lost_ms), 1));
    }
}

fn logged(name: &str, incarnation: u128) -> RegisteredWorker {
    RegisteredWorker {
        resource_id: name.into(),
        incarnation: Incarnation(incarnation),
        data_addr: "127.0.0.1:1".into(),
        slots: 1,
        version: String::new(),
        pid: 1,
        registered_ms: 0,
    }
}

/// A new leader that expects a worker whose address refuses it.
fn refused() -> WorkerRegistry {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.wake(0);
    registry.expect(&logged("w1", 1), 0);
    assert!(registry.awaits_any());
    assert!(registry.redialed(Incarnation(1), true).is_empty());
    registry
}

/// With several workers the tick must still come, or a job that no worker reports would wait forever.
#[test]
fn heartbeats_do_not_postpone_the_next_tick() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(hello("w1", 1, 10), 0, 0);
    registry.tick(100);
    for now_ms in [150, 220, 290] {
        registry.wake(now_ms);
        assert_eq!(registry.next_deadline(), Some(300));
    }
}

#[test]
fn scheduling_waits_for_restarting_workers() {
    let mut registry = refused();
    assert!(registry.awaits_any());
    let mut late = refused();
    late.expect(&logged("w2", 2), 0);
    late.attach(hello("w2", 3, 11), 0, 0);
    assert!(is_lost(&registry.attach(hello("w1", 2, 10), 5, 0), 1));
    assert!(!registry.awaits_any());
    assert!(late.tick(RETURN_WAIT_MS - 1).is_empty());
    assert_eq!(late.next_deadline(), Some(RETURN_WAIT_MS));
    assert!(is_lost(&late.tick(RETURN_WAIT_MS), 1));
    assert!(!late.awaits_any());
}

/// Coordinators need not reach workers' data ports: a firewall answers like a dead process.
#[test]
fn a_worker_that_refuses_a_new_leader_and_comes_to_it_is_not_lost() {
    let mut registry = refused();
    let changes = registry.attach(hello("w1", 1, 10), 30, 0);
    assert!(changes.contains(&RegistryChange::Attached(Incarnation(1), 10)) && !is_lost(&changes, 1));
    registry.on_message(10, RETURN_WAIT_MS, 0);
    assert!(registry.tick(RETURN_WAIT_MS).is_empty());
}

/// Workers leave a leader that is frozen only after their timeout, one after another.
#[test]
fn workers_behind_a_firewall_are_awaited_while_they_may_be_attached_to_a_silent_leader() {
    let mut registry = refused();
    registry.expect(&logged("w2", 2), 0);
    registry.redialed(Incarnation(2), true);
    assert!(registry.tick(1_900).is_empty());
    let first = Registration {
        follows_silent_leader: true,
        ..hello("w2", 2, 11)
    };
    registry.attach(first, 1_900, 0);
    assert!(registry.tick(2_999).is_empty());
    assert!(is_lost(&registry.tick(3_000), 1));
}

#[test]
fn a_worker_behind_a_firewall_is_not_lost_with_its_stream() {
    let mut registry = WorkerRegistry::new(200, 2000);
    let probe = RegistryChange::Probe(Incarnation(1), "127.0.0.1:1".to_owned());
    assert!(registry.attach(hello("w1", 1, 10), 0, 0).contains(&probe));
    assert!(registry.redialed(Incarnation(1), true).is_empty());
    registry.closed(10);
    assert!(registry.redialed(Incarnation(1), true).is_empty());
    assert!(is_lost(&registry.tick(2_000), 1));
    registry.attach(hello("w1", 1, 11), 2_500, 77);
    assert_eq!(registry.returned_ms(Incarnation(1)), Some(77));
}

#[derive(Debug, Clone)]
enum Event {
    Attach(u8, u8),
    Closed(u64),
    Redialed(u8, bool),
    Heard(u64),
    Leaving(u64),
    Tick(u16),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        (0u8..3, 0u8..3).prop_map(|(name, n)| Event::Attach(name, n)),
        (0u64..30).prop_map(Event::Closed),
        (0u8..9, any::<bool>()).prop_map(|(n, refused)| Event::Redialed(n, refused)),
        (0u64..30).prop_map(Event::Heard),
        (0u64..30).prop_map(Event::Leaving),
        (0u16..1500).prop_map(Event::Tick),
    ];
    prop::collection::vec(event, 0..60)
}

proptest! {
    /// One name has at most one process; a session belongs to one attached worker; a worker is lost at most once per
    /// registration; and no silent worker outlives the timeout.
    #[test]
    fn invariants_hold(events in events()) {
        let mut registry = WorkerRegistry::new(200, 2000);
        let mut now = 0;
        let mut next_session = 0;
        let mut present: BTreeSet<Incarnation> = BTreeSet::new();
        for event in events {
            let changes = match event {
                Event::Attach(name, n) => {
                    next_session += 1;
                    let incarnation = u128::from(name) * 3 + u128::from(n);
                    registry.attach(hello(&format!("w{name}"), incarnation, next_session), now, 0)
                }
                Event::Closed(s) => registry.closed(s),
                Event::Redialed(n, refused) => registry.redialed(Incarnation(u128::from(n)), refused),
                Event::Heard(s) => { registry.on_message(s, now, 0); Vec::new() }
                Event::Leaving(s) => registry.leaving(s, "test"),
                Event::Tick(ms) => { now += u64::from(ms); registry.tick(now) }
            };
            for change in changes {
                match change {
                    RegistryChange::Attached(i, _) => { present.insert(i); }
                    RegistryChange::Lost(w) => prop_assert!(present.remove(&w.incarnation)),
                    _ => {}
                }
            }
            let mut names = BTreeSet::new();
            for entry in registry.iter() {
                prop_assert!(names.insert(entry.resource_id.clone()));
                prop_assert!(present.contains(&entry.incarnation));
                if let WorkerConnection::Attached(session) = entry.link {
                    prop_assert_eq!(registry.sessions.get(&session), Some(&entry.incarnation));
                }
            }
            prop_assert_eq!(present.len(), registry.workers.len());
            prop_assert!(registry.names.keys().eq(&names));
            let earliest_ms = registry.iter().map(|e| registry.lost_at(e, &BTreeSet::new())).min();
            prop_assert!(earliest_ms.is_none_or(|at_ms| registry.next_deadline().is_some_and(|due_ms| due_ms <= at_ms)));
            let is_quiet = registry.tick(now).is_empty();
            let replaced = registry.replaced();
            prop_assert!(is_quiet || registry.workers.values().all(|e| registry.lost_at(e, &replaced) > now));
            present = registry.workers.keys().copied().collect();
        }
    }
}

/// It must not evict its replacement, whose supervisor would not restart it.
#[test]
fn a_worker_that_was_given_up_and_replaced_may_not_come_back() {
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.wake(0);
    registry.attach(hello("w1", 1, 10), 0, 0);
    let mut alone = registry.clone();
    for now_ms in (200..=2200).step_by(200) {
        registry.wake(now_ms);
        alone.wake(now_ms);
    }
    assert!(is_lost(&registry.tick(2200), 1) && is_lost(&alone.tick(2200), 1));
    registry.attach(hello("w1", 2, 20), 2300, 0);
    let changes = registry.attach(hello("w1", 1, 30), 2400, 0);
    assert!(
        matches!(&changes[..], [RegistryChange::Refuse(30, _)]),
        "{changes:?}"
    );
    assert!(registry.get(Incarnation(2)).is_some());
    // It has not been replaced, so it is admitted, and so is the next process after it.
    assert!(
        alone
            .attach(hello("w1", 1, 30), 2400, 0)
            .contains(&RegistryChange::Attached(Incarnation(1), 30))
    );
    assert!(is_lost(&alone.attach(hello("w1", 3, 40), 2500, 0), 1));
}

#[test]
fn a_new_worker_at_the_address_of_an_expected_one_has_replaced_it() {
    let mut registry = WorkerRegistry::new(200, 2000);
    let old = RegisteredWorker {
        resource_id: "old".to_owned(),
        incarnation: Incarnation(1),
        data_addr: "127.0.0.1:1".to_owned(),
        slots: 2,
        version: String::new(),
        pid: 0,
        registered_ms: 0,
    };
    registry.expect(&old, 0);
    registry.listens(old.incarnation);
    registry.tick(RETURN_WAIT_MS - 50);
    registry.attach(hello("new", 2, 10), RETURN_WAIT_MS - 40, 10);
    assert_eq!(registry.next_deadline(), Some(RETURN_WAIT_MS));
    assert!(registry.tick(RETURN_WAIT_MS - 1).is_empty());
    assert!(is_lost(&registry.tick(RETURN_WAIT_MS), 1));
}

/// A stalled leader may read the registrations of a killed worker and of its successor in the wrong order.
#[test]
fn a_late_registration_of_a_dead_process_does_not_end_its_successor() {
    let aged = |incarnation, session| Registration {
        age_ms: 400,
        ..hello("w1", incarnation, session)
    };
    let mut registry = WorkerRegistry::new(200, 2000);
    registry.attach(aged(2, 10), 0, 50_000);
    let changes = registry.attach(aged(1, 11), 0, 50_000);
    assert!(matches!(&changes[0], RegistryChange::Close(10)), "{changes:?}");
    let changes = registry.attach(aged(2, 12), 20, 50_020);
    assert!(
        changes.contains(&RegistryChange::Attached(Incarnation(2), 12)) && is_lost(&changes, 1),
        "{changes:?}"
    );
}
