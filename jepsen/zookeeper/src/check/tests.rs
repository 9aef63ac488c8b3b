//! Each checker on small histories that keep its guarantee, and on others that differ in one place and break it.

use super::{Guarantee, LINEARIZABLE, LOCKS, SESSION_ORDER, WATCHES};
use crate::history::{Answer, Record, RegisterState, Request, Step};

const MS: u64 = 1_000_000;
const TIMEOUT_MS: u32 = 3000;
const READ: Request = Request::Read { key: 0, watch: false };
const WATCH: Request = Request::Read { key: 0, watch: true };

/// A history of clients 1 and 2, whose sessions have their numbers. Each step takes a millisecond.
struct Script {
    records: Vec<Record>,
    now_ms: u64,
}

fn write(value: u64) -> Request {
    Request::Write {
        key: 0,
        value,
        expected: None,
    }
}

fn cas(value: u64, expected: i32) -> Request {
    Request::Write {
        key: 0,
        value,
        expected: Some(expected),
    }
}

/// The zxid of a version of the register.
fn zxid_of(version: i32) -> i64 {
    100 + i64::from(version)
}

impl Script {
    fn new() -> Self {
        let mut script = Self {
            records: Vec::new(),
            now_ms: 0,
        };
        script.connect(1).connect(2);
        script
    }

    fn step(&mut self, client: u32, step: Step) -> &mut Self {
        self.now_ms += 1;
        let at = self.now_ms * MS;
        self.records.push(Record { client, at, step });
        self
    }

    fn sleep(&mut self, ms: u64) -> &mut Self {
        self.now_ms += ms;
        self
    }

    fn connect(&mut self, client: u32) -> &mut Self {
        let step = Step::Connected {
            session: client.into(),
            timeout_ms: TIMEOUT_MS,
            sent: self.now_ms * MS,
        };
        self.step(client, step)
    }

    fn send(&mut self, client: u32, request: Request) -> u64 {
        let id = self.records.len() as u64;
        self.step(client, Step::Sent { id, request });
        id
    }

    /// A request that is never answered.
    fn lose(&mut self, client: u32, request: Request) -> &mut Self {
        self.send(client, request);
        self.step(client, Step::Disconnected).connect(client)
    }

    /// A reply from a server whose register has this version.
    fn answer(&mut self, client: u32, id: u64, version: i32, answer: Answer) -> &mut Self {
        let zxid = zxid_of(version);
        self.step(client, Step::Answered { id, zxid, answer })
    }

    fn show(&mut self, client: u32, id: u64, value: u64, version: i32) -> &mut Self {
        let mzxid = zxid_of(version);
        self.answer(
            client,
            id,
            version,
            Answer::Register(RegisterState {
                value,
                version,
                mzxid,
            }),
        )
    }

    fn call(&mut self, client: u32, request: Request, version: i32, answer: Answer) -> &mut Self {
        let id = self.send(client, request);
        self.answer(client, id, version, answer)
    }

    fn sees(&mut self, client: u32, request: Request, value: u64, version: i32) -> &mut Self {
        let id = self.send(client, request);
        self.show(client, id, value, version)
    }

    fn writes(&mut self, client: u32, value: u64, version: i32) -> &mut Self {
        self.sees(client, write(value), value, version)
    }

    fn notify(&mut self, client: u32) -> &mut Self {
        self.step(client, Step::Notified { key: 0 })
    }

    fn acquire(&mut self, client: u32) -> &mut Self {
        self.call(client, Request::Lock(0), 0, Answer::Done)
            .step(client, Step::Acquired { lock: 0 })
    }

    #[track_caller]
    fn keeps(&self, guarantee: &Guarantee) {
        assert_eq!(guarantee.check(&self.records).violations, Vec::<String>::new());
    }

    #[track_caller]
    fn breaks(&self, guarantee: &Guarantee, phrase: &str) {
        let violations = guarantee.check(&self.records).violations;
        assert!(
            violations.iter().any(|text| text.contains(phrase)),
            "{violations:#?}"
        );
    }
}

#[test]
fn only_a_read_without_a_sync_may_be_stale() {
    Script::new()
        .writes(1, 7, 1)
        .sees(2, READ, 0, 0)
        .keeps(&LINEARIZABLE);
    let synced = |value, version| {
        let mut script = Script::new();
        script
            .writes(1, 7, 1)
            .call(2, Request::Sync, version, Answer::Done)
            .sees(2, READ, value, version);
        script
    };
    synced(7, 1).keeps(&LINEARIZABLE);
    synced(0, 0).breaks(&LINEARIZABLE, "although its sync followed");
}

#[test]
fn only_concurrent_writes_may_swap() {
    let mut concurrent = Script::new();
    let slow = concurrent.send(1, write(7));
    concurrent
        .writes(2, 8, 1)
        .show(1, slow, 7, 2)
        .keeps(&LINEARIZABLE);
    Script::new()
        .writes(1, 7, 2)
        .writes(2, 8, 1)
        .breaks(&LINEARIZABLE, "is ordered before");
}

#[test]
fn a_lost_write_may_be_applied_once() {
    Script::new()
        .lose(1, write(7))
        .writes(2, 8, 1)
        .keeps(&LINEARIZABLE);
    Script::new()
        .lose(1, write(7))
        .writes(2, 8, 2)
        .keeps(&LINEARIZABLE);
    Script::new()
        .lose(1, write(7))
        .writes(2, 8, 3)
        .breaks(&LINEARIZABLE, "version 2");
    Script::new()
        .writes(2, 8, 2)
        .lose(1, write(7))
        .breaks(&LINEARIZABLE, "version 1");
    Script::new()
        .lose(1, cas(7, 1))
        .writes(2, 8, 2)
        .breaks(&LINEARIZABLE, "version 1");
    Script::new()
        .lose(1, write(6))
        .lose(1, cas(7, 0))
        .writes(2, 8, 3)
        .keeps(&LINEARIZABLE);
}

#[test]
fn a_repeated_or_forgotten_write_is_found() {
    Script::new()
        .writes(1, 7, 1)
        .sees(2, READ, 7, 2)
        .breaks(&LINEARIZABLE, "contradicts");
    Script::new()
        .writes(1, 7, 1)
        .writes(1, 8, 3)
        .breaks(&LINEARIZABLE, "version 2");
    Script::new()
        .writes(1, 7, 1)
        .writes(2, 8, 1)
        .breaks(&LINEARIZABLE, "contradicts");
    Script::new()
        .sees(2, READ, 7, 1)
        .breaks(&LINEARIZABLE, "no client has written");
    Script::new()
        .sees(2, READ, 7, 1)
        .lose(1, write(7))
        .breaks(&LINEARIZABLE, "cannot have written");
}

#[test]
fn an_expected_version_decides_a_write() {
    let refused = |script: &mut Script| {
        script.call(2, cas(8, 0), 0, Answer::BadVersion);
    };
    let mut overtaken = Script::new();
    refused(overtaken.writes(1, 7, 1));
    overtaken.keeps(&LINEARIZABLE);
    overtaken
        .sees(1, READ, 8, 2)
        .breaks(&LINEARIZABLE, "cannot have written");
    let mut first = Script::new();
    refused(&mut first);
    first
        .writes(1, 7, 1)
        .breaks(&LINEARIZABLE, "was refused although");
    Script::new()
        .writes(1, 7, 1)
        .sees(2, cas(8, 0), 8, 2)
        .breaks(&LINEARIZABLE, "cannot have written");
}

#[test]
fn a_pipelined_read_shows_the_earlier_write_and_not_the_later_one() {
    let pipeline = |value, version| {
        let mut script = Script::new();
        let [first, read, second] = [write(7), READ, write(8)].map(|request| script.send(1, request));
        script
            .show(1, first, 7, 1)
            .show(1, read, value, version)
            .show(1, second, 8, 2);
        script
    };
    pipeline(7, 1).keeps(&SESSION_ORDER);
    pipeline(0, 0).breaks(&SESSION_ORDER, "misses");
    pipeline(8, 2).breaks(&SESSION_ORDER, "took effect before");
}

#[test]
fn a_session_keeps_its_order_across_connections() {
    let moved = |value, version| {
        let mut script = Script::new();
        script
            .writes(2, 7, 1)
            .sees(1, READ, 7, 1)
            .connect(1)
            .sees(1, READ, value, version);
        script
    };
    moved(7, 1).keeps(&SESSION_ORDER);
    moved(0, 0).breaks(&SESSION_ORDER, "misses");
    Script::new()
        .lose(1, write(7))
        .sees(2, READ, 7, 1)
        .writes(1, 8, 2)
        .keeps(&SESSION_ORDER);
    Script::new()
        .lose(1, write(7))
        .writes(1, 8, 1)
        .sees(2, READ, 7, 2)
        .breaks(&SESSION_ORDER, "took effect before");
    let reason = "out of order".to_owned();
    Script::new()
        .step(1, Step::Malformed { reason })
        .breaks(&SESSION_ORDER, "out of order");
}

#[test]
fn an_event_precedes_each_reply_that_shows_its_change() {
    let changed = || {
        let mut script = Script::new();
        script.sees(1, WATCH, 0, 0).writes(2, 7, 1);
        script
    };
    changed().notify(1).sees(1, READ, 7, 1).keeps(&WATCHES);
    changed()
        .sees(1, READ, 0, 0)
        .call(1, Request::Ping, 1, Answer::Done)
        .keeps(&WATCHES);
    changed()
        .sees(1, READ, 7, 1)
        .notify(1)
        .breaks(&WATCHES, "came before the event");
    changed()
        .call(1, Request::Sync, 1, Answer::Done)
        .breaks(&WATCHES, "came before the event");
    let restore = || Request::SetWatches(vec![0]);
    changed()
        .connect(1)
        .notify(1)
        .call(1, restore(), 1, Answer::Done)
        .keeps(&WATCHES);
    changed()
        .connect(1)
        .call(1, restore(), 1, Answer::Done)
        .breaks(&WATCHES, "came before the event");
}

#[test]
fn an_event_needs_a_watch_and_a_change() {
    Script::new()
        .writes(2, 7, 1)
        .notify(1)
        .breaks(&WATCHES, "without a watch");
    Script::new()
        .sees(1, WATCH, 0, 0)
        .writes(2, 7, 1)
        .notify(1)
        .notify(1)
        .breaks(&WATCHES, "without a watch");
    Script::new()
        .sees(1, WATCH, 0, 0)
        .notify(1)
        .sees(1, READ, 0, 0)
        .breaks(&WATCHES, "shows no change");
}

#[test]
fn a_persistent_watch_gets_an_event_for_each_change_while_its_connection_lasts() {
    let changed_twice = || {
        let mut script = Script::new();
        script
            .writes(2, 6, 1)
            .call(1, Request::AddWatch(0), 1, Answer::Done)
            .writes(2, 7, 2)
            .writes(2, 8, 3);
        script
    };
    changed_twice()
        .notify(1)
        .notify(1)
        .sees(1, READ, 8, 3)
        .keeps(&WATCHES);
    changed_twice().connect(1).sees(1, READ, 8, 3).keeps(&WATCHES);
    changed_twice()
        .notify(1)
        .sees(1, READ, 8, 3)
        .breaks(&WATCHES, "persistent");
}

#[test]
fn a_lock_passes_on_after_its_release_or_two_thirds_of_a_timeout_of_silence() {
    Script::new()
        .acquire(1)
        .step(1, Step::Released)
        .acquire(2)
        .keeps(&LOCKS);
    Script::new().acquire(1).sleep(2000).acquire(2).keeps(&LOCKS);
    Script::new()
        .acquire(1)
        .sleep(1900)
        .acquire(2)
        .breaks(&LOCKS, "while client 1 held it");
    Script::new()
        .acquire(1)
        .sleep(1900)
        .step(1, Step::Expired)
        .breaks(&LOCKS, "had expired");
    Script::new()
        .acquire(1)
        .sleep(2000)
        .step(1, Step::Expired)
        .keeps(&LOCKS);
}

#[test]
fn an_answered_ping_extends_the_trust_from_when_it_was_sent() {
    let mut answered = Script::new();
    answered
        .acquire(1)
        .sleep(1500)
        .call(1, Request::Ping, 0, Answer::Done)
        .sleep(1500)
        .acquire(2);
    answered.breaks(&LOCKS, "while client 1 held it");
    // The client is frozen before it reads the reply.
    let mut frozen = Script::new();
    let ping = frozen.acquire(1).send(1, Request::Ping);
    frozen
        .sleep(3000)
        .acquire(2)
        .answer(1, ping, 0, Answer::Done)
        .sleep(100)
        .step(1, Step::Released)
        .keeps(&LOCKS);
}
