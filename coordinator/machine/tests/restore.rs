//! A lost cluster's data comes back through the log of a new one, and a wrong clock leaves nothing behind.
#![allow(clippy::unwrap_used)]

use holdfast_common::catalog::{DefinitionKey, DefinitionKind};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::{ClusterId, Incarnation, JobId, NodeId};
use holdfast_machine::backup::{BackupKey, RestorableData};
use holdfast_machine::blocklist::{BlockKind, WorkerBlock};
use holdfast_machine::command::FailureCause;
use holdfast_machine::restore::{RestoreSource, RestoreStep};
use holdfast_machine::state::{JobFailure, JobStatus, SlotAssignment};
use holdfast_machine::{Command, Proposal, Response, State, invariants};
use holdfast_proto::zookeeper as pb;
use holdfast_tree::DataTree;
use holdfast_tree::wire::{ClientRequest, CreateForm, CreateMode, CreateRequest, WriteRequest};
use pb::operation::Kind;
use proptest::prelude::*;
use prost::Message;
use prost::bytes::Bytes;
use std::collections::BTreeMap;

const JOB: JobId = JobId(7);
const SECRET: &str = "wr1tten0ut";
const DAY_MS: u64 = 86_400_000;

#[derive(Clone)]
struct Log {
    state: State,
    clock_ms: u64,
}

impl Log {
    fn founded(id: u128, feature_level: u32) -> Self {
        let mut log = Self {
            state: State::default(),
            clock_ms: DAY_MS,
        };
        log.apply(Command::InitCluster {
            cluster_id: ClusterId(id),
            name: "c".to_owned(),
            feature_level,
        });
        log.claim();
        log
    }

    /// A cluster of release 0.4.0, with data of every kind.
    fn used() -> Self {
        let mut log = Self::founded(1, 4);
        log.submit();
        log.define("plain", "CREATE TABLE plain");
        log.define(
            "guarded",
            &format!("CREATE TABLE guarded WITH ('password' = '{SECRET}')"),
        );
        log.put("a");
        log.put("b");
        log.apply(batch(open_session(1)));
        log.create("/app", CreateMode::Container, CreateForm::Container);
        log.create("/app/ttl", CreateMode::Ttl, CreateForm::Ttl(5_000));
        log.create("/app/lock", CreateMode::Ephemeral, CreateForm::Plain);
        log.create("/zookeeper/own", CreateMode::Persistent, CreateForm::Plain);
        log
    }

    fn proposal(&self, command: Command) -> Proposal {
        let proposal = Proposal {
            proposed_ms: self.clock_ms,
            session: None,
            command,
        };
        assert_eq!(Proposal::decode(&proposal.encode()).unwrap(), proposal);
        proposal
    }

    /// Returns whether it was accepted.
    fn propose(&mut self, command: Command) -> bool {
        let before = self.state.clone();
        let response = self
            .state
            .apply(before.applied + 1, &self.proposal(command.clone()));
        assert_eq!(
            [
                invariants::check(&self.state),
                invariants::check_step(&before, &self.state)
            ]
            .concat(),
            []
        );
        if matches!(command, Command::Restore(_)) {
            // As a coordinator's second copy of the state repeats it: with another tree.
            let mut second = before.clone();
            second.zookeeper = DataTree::default();
            second.apply(1 + before.applied, &self.proposal(batch(open_session(1))));
            second.apply(
                2 + before.applied,
                &self.proposal(batch(create("/other", CreateMode::Persistent, CreateForm::Plain))),
            );
            second.applied = before.applied;
            second.apply(before.applied + 1, &self.proposal(command));
            second.zookeeper = self.state.zookeeper.clone();
            assert_eq!(second, self.state);
        }
        let is_rejected = matches!(response, Response::Rejected(_));
        if is_rejected {
            let unchanged = State {
                applied: self.state.applied,
                now_ms: self.state.now_ms,
                ..before
            };
            assert_eq!(unchanged, self.state);
        }
        !is_rejected
    }

    fn apply(&mut self, command: Command) {
        assert!(self.propose(command.clone()), "{command:?}");
    }

    fn claim(&mut self) {
        self.apply(Command::ClaimLeader {
            node: NodeId(1),
            incarnation: Incarnation(1),
        });
    }

    fn submit(&mut self) {
        self.apply(Command::SubmitJob {
            job: JOB,
            name: "j".to_owned(),
            sql: format!("SET 'a.password' = '{SECRET}';"),
            settings: BTreeMap::new(),
            fingerprint: String::new(),
            parallelism: 1,
            max_parallelism: 8,
            idempotency_key: None,
            options: Default::default(),
        });
    }

    fn define(&mut self, name: &str, sql: &str) {
        self.apply(Command::ChangeCatalog {
            if_revision: self.state.catalog.revision,
            writes: [(table(name), Some(sql.into()))].into(),
            request: None,
        });
    }

    fn put(&mut self, key: &str) {
        self.apply(put(key));
    }

    fn create(&mut self, path: &str, mode: CreateMode, form: CreateForm) {
        let nodes = self.state.zookeeper.stats().nodes;
        self.apply(batch(create(path, mode, form)));
        assert_eq!(self.state.zookeeper.stats().nodes, nodes + 1, "{path}");
    }

    fn restore(&mut self, lost: &State) {
        steps(lost, 100).into_iter().for_each(|step| self.apply(step));
    }
}

fn table(name: &str) -> DefinitionKey {
    DefinitionKey::new(DefinitionKind::Table, &["c", "d", name])
}

fn put(key: &str) -> Command {
    Command::KvPut {
        key: key.to_owned(),
        value: Bytes::from(key.repeat(50)),
        if_revision: None,
    }
}

fn open_session(session: i64) -> Kind {
    Kind::OpenSession(pb::Connect {
        session,
        password: SECRET.into(),
        timeout_ms: 4000,
        connection: 1,
    })
}

/// In session 1.
fn create(path: &str, mode: CreateMode, form: CreateForm) -> Kind {
    let request = CreateRequest {
        form,
        ..CreateRequest::new(path, path.to_owned(), mode)
    };
    let mut frame = Vec::new();
    ClientRequest::from(WriteRequest::Create(request)).encode(1, &mut frame);
    Kind::Writes(pb::ClientWrites {
        session: 1,
        connection: 1,
        identities: Vec::new(),
        // Without its length and its xid.
        requests: vec![frame.split_off(8).into()],
    })
}

fn batch(kind: Kind) -> Command {
    let submissions = vec![pb::Submission {
        operations: vec![pb::Operation { kind: Some(kind) }],
        ..pb::Submission::default()
    }];
    let batch = pb::Batch { submissions }.encode_to_vec().into();
    Command::ZooKeeper { epoch: None, batch }
}

/// As the command sends them. The third from the end commits.
fn steps(lost: &State, chunk_bytes: usize) -> Vec<Command> {
    let data = RestorableData::of(lost);
    let mut steps = vec![RestoreStep::Begin(data.source)];
    let (mut offset, mut crc32c) = (0, 0);
    for data in data.chunks(chunk_bytes) {
        crc32c = crc32c::crc32c_append(crc32c, &data);
        let next = offset + data.len() as u64;
        steps.push(RestoreStep::Chunk { offset, data });
        offset = next;
    }
    let position = data.source.position;
    steps.push(RestoreStep::Commit { position, crc32c });
    let batch = Bytes::new();
    let settle = [
        Command::ZooKeeper { epoch: None, batch },
        Command::Restore(RestoreStep::Release),
    ];
    steps.into_iter().map(Command::Restore).chain(settle).collect()
}

fn assert_restored(new: &State, lost: &State) {
    assert_eq!(
        new.zookeeper.persistent_nodes(),
        lost.zookeeper.persistent_nodes()
    );
    assert_eq!(
        (new.zookeeper.client_nodes(), new.zookeeper.stats().sessions),
        (3, 0)
    );
    assert!(new.zookeeper.zxid() > lost.zookeeper.zxid() + (1 << 32));
    assert_eq!(new.catalog.definitions, lost.catalog.definitions);
    assert_eq!(new.kv.len(), lost.kv.len());
    for (key, entry) in &lost.kv {
        assert_eq!(new.kv[key].value, entry.value);
        assert!(new.kv[key].revision > entry.revision + (1 << 32));
    }
    assert!(new.has_restored(&lost.as_restore_source()) && !new.has_staged_data());
    let mut emptied = State::clone(new);
    emptied.zookeeper = State::default().zookeeper;
    let source = RestoreSource {
        zxid: 0,
        ..lost.as_restore_source()
    };
    emptied.restore.restored = Some(source);
    assert!(!emptied.has_restored(&source));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_restore_is_atomic_through_repeats_restarts_and_snapshots(
        chunk_bytes in 7_usize..400,
        interrupted_at in 0_usize..40,
        faults in prop::collection::vec(0_u8..4, 1..20),
    ) {
        let lost = Log::used().state;
        let mut new = Log::founded(2, FEATURE_LEVEL);
        new.apply(batch(open_session(9)));
        let all = steps(&lost, chunk_bytes);
        let commit = all.len() - 3;
        let interrupted = all[..interrupted_at.min(commit)].iter().enumerate();
        for ((at, step), fault) in interrupted.chain(all.iter().enumerate()).zip(faults.iter().cycle()) {
            new.apply(step.clone());
            match fault {
                0 => new.apply(step.clone()),
                1 => new.claim(),
                2 => {
                    let read = State::from_snapshot_bytes(&new.state.snapshot_bytes()).unwrap();
                    prop_assert_eq!((&read, read.digest()), (&new.state, new.state.digest()));
                    new.state = read;
                }
                _ => {}
            }
            let visible = new.state.kv.len() + new.state.catalog.definitions.len() + new.state.zookeeper.client_nodes() as usize;
            prop_assert_eq!(visible == 0, at < commit);
        }
        assert_restored(&new.state, &lost);
    }
}

#[test]
fn any_batch_after_the_commit_sees_the_restored_tree_and_ends_earlier_sessions() {
    let lost = Log::used().state;
    let mut new = Log::founded(2, FEATURE_LEVEL);
    new.apply(batch(open_session(1)));
    let all = steps(&lost, 100);
    all[..all.len() - 2]
        .iter()
        .for_each(|step| new.apply(step.clone()));
    let before = new.state.clone();
    let late = new.proposal(batch(create("/late", CreateMode::Persistent, CreateForm::Plain)));
    let (_, outcome) = new.state.apply_with_outcome(before.applied + 1, &late);
    assert_eq!(outcome.unwrap().closed_sessions, [1]);
    // A coordinator's second copy of the state takes only these from a batch.
    let expected = State {
        applied: new.state.applied,
        zookeeper: new.state.zookeeper.clone(),
        ..before
    };
    assert_eq!(new.state, expected);
    new.apply(Command::Restore(RestoreStep::Release));
    assert_restored(&new.state, &lost);
}

#[test]
fn data_in_use_is_never_replaced() {
    let lost = Log::used().state;
    let all = steps(&lost, 100);
    let commit = all.len() - 3;
    let after_late = |write: Command| {
        let mut new = Log::founded(2, FEATURE_LEVEL);
        new.apply(batch(open_session(1)));
        all[..commit].iter().for_each(|step| new.apply(step.clone()));
        new.apply(write);
        assert!(new.state.may_commit_restore().is_err());
        new
    };
    let mut with_key = after_late(put("own"));
    assert!(!with_key.propose(all[commit].clone()) && !with_key.propose(all[0].clone()));
    let mut with_node = after_late(batch(create("/own", CreateMode::Ephemeral, CreateForm::Plain)));
    let own = with_node.state.zookeeper.nodes_digest();
    all[commit..]
        .iter()
        .for_each(|step| with_node.apply(step.clone()));
    assert_eq!(with_node.state.zookeeper.nodes_digest(), own);
    assert!(with_node.state.has_missed_tree() && !with_node.state.has_restored(&lost.as_restore_source()));
    assert!(!Log::founded(2, 3).propose(all[0].clone()));
    let mut new = Log::founded(2, FEATURE_LEVEL);
    new.define("plain", "own");
    new.restore(&lost);
    let definitions = &new.state.catalog.definitions;
    assert_eq!((definitions.len(), &*definitions[&table("plain")]), (2, "own"));
}

#[test]
fn missing_and_changed_chunks_are_never_committed() {
    let all = steps(&Log::used().state, 100);
    let commit = all.len() - 3;
    for at in 1..commit {
        let Command::Restore(RestoreStep::Chunk { offset, data }) = all[at].clone() else {
            panic!("{:?}", all[at]);
        };
        let mut flipped = data.to_vec();
        flipped[0] ^= 1;
        for data in [Bytes::new(), flipped.into()] {
            let mut wrong = all.clone();
            wrong[at] = Command::Restore(RestoreStep::Chunk { offset, data });
            let mut new = Log::founded(2, FEATURE_LEVEL);
            let accepted: Vec<bool> = wrong.into_iter().map(|step| new.propose(step)).collect();
            assert!(!accepted[commit] && new.state.kv.is_empty() && new.state.zookeeper.client_nodes() == 0);
        }
    }
}

#[test]
fn numbers_stay_above_those_of_an_earlier_restore_of_the_same_backup() {
    let lost = Log::used().state;
    let mut first = Log::founded(2, FEATURE_LEVEL);
    first.restore(&lost);
    assert_eq!(first.state.feature_level, FEATURE_LEVEL);
    (0..100).for_each(|_| first.put("a"));
    let mut second = Log::founded(3, FEATURE_LEVEL);
    second.clock_ms += 1;
    second.restore(&lost);
    assert!(second.state.kv["a"].revision > first.state.kv["a"].revision);
    assert!(second.state.zookeeper.zxid() > first.state.zookeeper.zxid());

    let mut without_backup = Log::founded(4, FEATURE_LEVEL);
    without_backup.apply(Command::TakeOver {
        cluster: ClusterId(1),
        generation: 1,
    });
    without_backup.put("a");
    assert!(without_backup.state.kv["a"].revision > lost.applied + (1 << 32));
}

#[test]
fn a_stored_backup_has_no_secret_and_is_outdated_only_by_data() {
    let mut log = Log::used();
    let has_secret = |state: &State| String::from_utf8_lossy(&state.snapshot_bytes()).contains(SECRET);
    assert!(has_secret(&log.state) && !has_secret(&log.state.masked()));
    assert_eq!(
        State::cluster_name_in(&log.state.snapshot_bytes()[..200]).unwrap(),
        "c"
    );
    let changes = [
        (batch(open_session(2)), false),
        (Command::CancelJob { job: JOB }, false),
        (put("a"), true),
        (Command::KvDelete { key: "b".into() }, true),
        (
            batch(create("/new", CreateMode::Persistent, CreateForm::Plain)),
            true,
        ),
    ];
    for (command, outdates) in changes {
        let before = BackupKey::of(&log.state);
        log.apply(command.clone());
        assert_eq!(BackupKey::of(&log.state) != before, outdates, "{command:?}");
    }
}

#[test]
fn uncommitted_entries_bring_clients_writes_but_no_decision_about_a_job() {
    let mut log = Log::used();
    let start = Command::StartAttempt {
        epoch: log.state.epoch(),
        job: JOB,
        replaces: None,
        assignment: vec![SlotAssignment::default()],
        restore: None,
    };
    let tail = [
        start,
        put("c"),
        batch(open_session(2)),
        Command::CancelJob { job: JOB },
    ];
    for command in tail {
        log.state
            .apply_uncommitted(log.state.applied + 1, &log.proposal(command));
    }
    let job = &log.state.jobs[&JOB];
    assert_eq!((job.attempts, job.status), (0, JobStatus::Cancelling));
    assert!(log.state.kv.contains_key("c") && log.state.zookeeper.session(2).is_some());
}

#[test]
fn a_clock_that_was_ahead_leaves_no_delay_behind() {
    let mut log = Log::founded(1, FEATURE_LEVEL);
    log.submit();
    log.clock_ms += DAY_MS;
    let (epoch, ahead_ms) = (log.state.epoch(), log.clock_ms);
    log.apply(Command::AttemptFailed {
        epoch,
        job: JOB,
        attempt: None,
        failure: JobFailure {
            at_ms: ahead_ms,
            attempt_number: 0,
            task: String::new(),
            worker: String::new(),
            message: String::new(),
        },
        terminal: false,
        is_exempt: false,
        resets_failure_count: false,
        cause: FailureCause::WorkerDied { was_full: false },
        restart_at_ms: ahead_ms + 1_000,
        last_reports: Bytes::new(),
    });
    let block = WorkerBlock {
        resource_id: "w".to_owned(),
        incarnation: None,
        kind: BlockKind::Manual,
        cause: String::new(),
        since_ms: ahead_ms,
        until_ms: ahead_ms + 2_000,
    };
    log.apply(Command::BlockWorker { epoch: None, block });
    log.clock_ms = DAY_MS;
    log.claim();
    let job = &log.state.jobs[&JOB];
    assert_eq!(
        [job.status_ms, job.failure_times_ms[0], job.worker_deaths_ms[0]],
        [DAY_MS; 3]
    );
    assert_eq!(
        (job.restart_at_ms, log.state.blocks["w"].until_ms),
        (DAY_MS + 1_000, DAY_MS + 2_000)
    );
}

#[test]
fn the_time_goes_back_only_from_its_feature_level_on() {
    for (level, expires) in [(3, false), (4, true)] {
        let mut log = Log::founded(1, level);
        log.clock_ms += DAY_MS;
        log.apply(batch(open_session(1)));
        log.clock_ms -= DAY_MS;
        log.create("/lease", CreateMode::Ttl, CreateForm::Ttl(1_000));
        log.clock_ms += 2_000;
        log.apply(batch(Kind::DeleteIfDue("/lease".to_owned())));
        assert_eq!(log.state.zookeeper.client_nodes() == 0, expires);
    }
}
