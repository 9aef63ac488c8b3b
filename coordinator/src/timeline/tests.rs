//! Failovers played through the state machine and the event collector, and the resulting events.
#![allow(clippy::unwrap_used)]

use super::*;
use holdfast_common::{AttemptId, CheckpointId, Incarnation, LeaderEpoch, NodeId};
use holdfast_machine::state::{Checkpoint, CheckpointStatus, JobFailure, RegisteredWorker, SlotAssignment};
use holdfast_machine::{Command, Proposal, Response, State};
use holdfast_proto::command::FailoverKind;
use holdfast_proto::control::worker_message::Body;
use holdfast_proto::control::{
    Ack, AttemptReport, Deployed, Heartbeat, Leaving, RecentMetrics, Register, TaskReport,
};
use prost::bytes::Bytes;

const JOB: JobId = JobId(1);

/// A job of one source and one sink in one slot, and two workers.
struct Play {
    now_ms: u64,
    state: State,
    collector: EventCollector,
    builder: Option<TimelineBuilder>,
}

impl Play {
    /// At 1000 the job runs on worker 1; checkpoint 1 is complete at 2000, after 100 rows.
    fn running() -> Self {
        let mut play = Self {
            now_ms: 1000,
            state: State::default(),
            collector: EventCollector::default(),
            builder: None,
        };
        play.elect(1);
        let epoch = play.epoch();
        for number in [1, 2] {
            let worker = RegisteredWorker {
                resource_id: format!("worker-{number}"),
                incarnation: Incarnation(number),
                data_addr: String::new(),
                slots: 1,
                version: String::new(),
                pid: 0,
                registered_ms: 0,
            };
            play.attach(number);
            play.log(Command::RegisterWorker { epoch, worker });
        }
        play.log(Command::SubmitJob {
            job: JOB,
            name: "job".into(),
            sql: String::new(),
            settings: [].into(),
            fingerprint: String::new(),
            parallelism: 1,
            max_parallelism: 1,
            idempotency_key: None,
            options: Default::default(),
        });
        play.log(Command::ReserveCheckpoints {
            epoch,
            job: JOB,
            count: 9,
        });
        play.place(1);
        play.run();
        play.at(2000).checkpoint(1, 1, 100);
        play
    }

    fn at(&mut self, now_ms: u64) -> &mut Self {
        self.now_ms = now_ms;
        self
    }

    fn epoch(&self) -> LeaderEpoch {
        self.state.epoch()
    }

    fn attempt(&self) -> Option<AttemptId> {
        self.state.jobs[&JOB].attempt.as_ref().map(|attempt| attempt.id)
    }

    fn apply(&mut self, command: Command) {
        let proposal = Proposal {
            proposed_ms: self.now_ms,
            session: None,
            command,
        };
        let response = self.state.apply(self.state.applied + 1, &proposal);
        assert!(!matches!(response, Response::Rejected(_)), "{response:?}");
    }

    fn log(&mut self, command: Command) {
        self.apply(command);
        self.observe();
    }

    fn observe(&mut self) {
        let Some(builder) = &mut self.builder else {
            return;
        };
        let inputs = TimelineInputs {
            now_ms: self.now_ms,
            state: &self.state,
            collector: &self.collector,
        };
        builder.observe(inputs);
        for job in builder.wanted() {
            let (sources, sinks) = (vec![(0, 1)], vec![(1, 1)]);
            builder.learn(
                job,
                SourcesAndSinks {
                    sources,
                    sinks,
                    tasks: 2,
                },
            );
        }
        builder.observe(inputs);
        let events: Vec<TimelineEvent> = builder.unwritten().cloned().collect();
        builder.written(&events);
        let entries = events.iter().map(TimelineEvent::to_entry).collect();
        self.apply(Command::RecordTimeline {
            epoch: self.epoch(),
            entries,
        });
    }

    fn elect(&mut self, leader: u64) {
        self.apply(Command::ClaimLeader {
            node: NodeId(leader),
            incarnation: Incarnation(0),
        });
        let election = Election {
            leader,
            epoch: self.epoch(),
            former_leader: None,
            cause: String::new(),
            began_ms: self.now_ms - 80,
            detected_ms: Some(self.now_ms - 70),
            elected_ms: self.now_ms - 10,
            claimed_ms: self.now_ms,
        };
        self.collector = EventCollector::default();
        self.builder = Some(TimelineBuilder::new(&election, 2000, &self.state));
        self.observe();
    }

    fn attach(&mut self, worker: u128) {
        let register = Register {
            resource_id: format!("worker-{worker}"),
            incarnation: bytes(worker),
            ..Register::default()
        };
        self.collector.registered(self.now_ms, 0, &register);
        self.observe();
    }

    fn say(&mut self, worker: u128, body: &Body) {
        self.collector.heard(self.now_ms, Incarnation(worker), body);
        self.observe();
    }

    /// The source has read `rows`, and the sink has written between the two times.
    fn report(&mut self, worker: u128, rows: u64, (first_output_ms, last_output_ms): (u64, u64)) {
        let pace = RecentMetrics {
            first_output_ms,
            last_output_ms,
            ..RecentMetrics::default()
        };
        self.report_pace(worker, rows, pace);
    }

    fn report_pace(&mut self, worker: u128, rows: u64, pace: RecentMetrics) {
        let source = TaskReport {
            records_in: rows,
            ..TaskReport::default()
        };
        let sink = TaskReport {
            vertex: 1,
            recent: Some(pace),
            ..TaskReport::default()
        };
        let report = AttemptReport {
            job_id: bytes(JOB.0),
            attempt: self.attempt().unwrap().0,
            tasks: vec![source, sink],
            ..AttemptReport::default()
        };
        let heartbeat = Heartbeat {
            attempts: vec![report],
            ..Heartbeat::default()
        };
        self.say(worker, &Body::Heartbeat(heartbeat));
    }

    fn place(&mut self, worker: u128) {
        let slot = SlotAssignment {
            resource_id: format!("worker-{worker}"),
            incarnation: Incarnation(worker),
            data_addr: String::new(),
        };
        self.log(Command::StartAttempt {
            epoch: self.epoch(),
            job: JOB,
            replaces: self.attempt(),
            assignment: vec![slot],
            restore: self.state.jobs[&JOB].latest_restorable().map(|c| c.id),
        });
    }

    fn run(&mut self) {
        let (epoch, attempt) = (self.epoch(), self.attempt().unwrap());
        self.log(Command::AttemptRunning {
            epoch,
            job: JOB,
            attempt,
        });
    }

    fn checkpoint(&mut self, worker: u128, id: u64, rows: u64) {
        let (epoch, attempt) = (self.epoch(), self.attempt().unwrap());
        let ack = Ack {
            job_id: bytes(JOB.0),
            attempt: attempt.0,
            checkpoint: id,
            records_in: Some(rows),
            ..Ack::default()
        };
        self.say(worker, &Body::Ack(ack));
        let checkpoint = Checkpoint {
            id: CheckpointId(id),
            attempt,
            manifest_path: "c/jobs/j/chk/2/a77/manifest".into(),
            manifest_sha256: [0; 32],
            state_bytes: 2_000,
            triggered_ms: 10_200,
            completed_ms: 10_240,
            needs_commit: true,
            status: CheckpointStatus::Committed,
            is_final: false,
            sharing: None,
        };
        self.log(Command::CompleteCheckpoint {
            details: Default::default(),
            epoch,
            job: JOB,
            attempt,
            checkpoint,
        });
    }

    fn fail(&mut self, message: &str) {
        self.fail_on("", message);
    }

    fn fail_on(&mut self, worker: &str, message: &str) {
        let failure = JobFailure {
            at_ms: self.now_ms,
            attempt_number: self.state.jobs[&JOB].attempts,
            task: String::new(),
            worker: worker.into(),
            message: message.into(),
        };
        self.log(Command::AttemptFailed {
            epoch: self.epoch(),
            job: JOB,
            attempt: self.attempt(),
            failure,
            terminal: false,
            is_exempt: false,
            resets_failure_count: false,
            cause: holdfast_machine::command::FailureCause::Other,
            restart_at_ms: 0,
            last_reports: Bytes::new(),
        });
    }

    fn remove(&mut self, worker: u128) {
        self.log(Command::RemoveWorker {
            epoch: self.epoch(),
            resource_id: format!("worker-{worker}"),
            incarnation: Incarnation(worker),
            reason: String::new(),
        });
    }

    /// What the log has, oldest first.
    fn events(&self, kind: FailoverKind) -> Vec<Failover> {
        let events = self.state.timeline.values().filter_map(TimelineEvent::from_entry);
        let mut records: Vec<_> = events
            .map(|event| event.record)
            .filter(|r| r.kind() == kind)
            .collect();
        records.sort_by_key(|record| record.began_ms);
        records
    }
}

fn bytes(id: u128) -> Bytes {
    id.to_be_bytes().to_vec().into()
}

fn phases(r: &Failover) -> [Option<u64>; 6] {
    [
        Some(r.began_ms),
        r.detected_ms,
        r.scheduled_ms,
        r.restored_ms,
        r.running_ms,
        r.caught_up_ms,
    ]
}

#[test]
fn a_killed_worker_gives_a_restart_with_all_its_phases_and_costs() {
    let mut play = Play::running();
    play.at(2400).report(1, 140, (1010, 2390));
    play.collector.closed(2500, Incarnation(1), 0);
    play.at(2504).fail("worker-1 is lost");
    play.at(2505).remove(1);
    play.at(2520).place(2);
    let deployed = Deployed {
        job_id: bytes(JOB.0),
        attempt: play.attempt().unwrap().0,
    };
    play.at(2550).say(2, &Body::Deployed(deployed));
    play.at(2560).run();
    play.at(2600).report(2, 39, (2570, 2590));
    play.at(2800).report(2, 60, (2570, 2790));
    play.at(3100).checkpoint(2, 2, 90);
    let [restart] = &play.events(FailoverKind::Restart)[..] else {
        panic!()
    };
    assert_eq!(phases(restart), [2500, 2504, 2520, 2550, 2560, 2800].map(Some));
    assert_eq!(
        (restart.rows_repeated, restart.tasks, restart.checkpoint),
        (Some(40), Some(2), Some(1))
    );
    assert_eq!(
        (restart.output_before_ms, restart.output_after_ms),
        (Some(2390), Some(2570))
    );
    assert_eq!(
        (restart.checkpoint_before_ms, restart.checkpoint_after_ms),
        (Some(2000), Some(3100))
    );
    assert_eq!(
        (restart.worker.as_deref(), restart.closed),
        (Some("worker-1"), true)
    );
    let [lost] = &play.events(FailoverKind::WorkerLost)[..] else {
        panic!()
    };
    assert_eq!(
        (lost.began_ms, lost.detected_ms, &*lost.cause),
        (2500, Some(2505), "its connection broke")
    );
}

#[test]
fn a_silent_worker_was_lost_at_its_last_message() {
    let mut play = Play::running();
    play.collector.closed(4000, Incarnation(1), 0);
    play.at(4001).remove(1);
    let [lost] = &play.events(FailoverKind::WorkerLost)[..] else {
        panic!()
    };
    assert_eq!((lost.began_ms, &*lost.cause), (2000, "its heartbeat timed out"));
    assert!(lost.worker_registered_ms.is_some() && !lost.was_stopped);
}

#[test]
fn a_block_and_its_end_are_events_with_their_causes() {
    use holdfast_machine::blocklist::{BlockKind, WorkerBlock};
    let mut play = Play::running();
    let block = WorkerBlock {
        resource_id: "worker-1".to_owned(),
        incarnation: None,
        kind: BlockKind::Manual,
        cause: "maintenance".to_owned(),
        since_ms: 2100,
        until_ms: 9000,
    };
    let blocks = [(block.resource_id.clone(), block)].into();
    let builder = play.builder.as_mut().unwrap();
    builder.observe_blocks(2110, &play.state, &blocks);
    builder.observe_blocks(9010, &play.state, &Default::default());
    let events = builder.unwritten().map(|event| &event.record);
    let events: Vec<_> = events
        .map(|record| (record.kind(), record.began_ms, &*record.cause))
        .collect();
    let expected = [
        (FailoverKind::WorkerBlocked, 2100, "maintenance"),
        (FailoverKind::WorkerUnblocked, 9010, "its block expired"),
    ];
    assert_eq!(events, expected);
}

#[test]
fn a_graceful_shutdown_is_named_as_the_cause() {
    let mut play = Play::running();
    let leaving = Leaving {
        reason: String::new(),
        waits: true,
        preload_ms: 0,
    };
    play.at(2100).say(2, &Body::Leaving(leaving));
    play.at(2110).remove(2);
    let causes: Vec<_> = play
        .events(FailoverKind::WorkerLost)
        .into_iter()
        .map(|lost| lost.cause)
        .collect();
    assert_eq!(causes, ["it was stopped, and waited for its jobs to move"]);
    assert!(play.events(FailoverKind::WorkerLost)[0].was_stopped);
}

#[test]
fn a_leader_change_ends_with_the_next_checkpoint_and_restarts_nothing() {
    let mut play = Play::running();
    play.at(2500).elect(2);
    play.at(2510).attach(1);
    play.at(2530).attach(2);
    assert!(!play.events(FailoverKind::LeaderChange)[1].closed);
    play.at(2600).checkpoint(1, 2, 160);
    let change = &play.events(FailoverKind::LeaderChange)[1];
    assert_eq!(phases(change), [2420, 2430, 2490, 2500, 2530, 2600].map(Some));
    assert_eq!(
        (change.jobs[0].restarted, change.jobs[0].checkpoint_gap_ms),
        (false, Some(600))
    );
    // The job has caught up, and its next rows end the pause.
    assert_eq!((change.closed, change.jobs[0].output_silent_ms), (false, None));
    play.at(2700).report_pace(
        1,
        170,
        RecentMetrics {
            leaderless_pause_ms: Some(35),
            ..RecentMetrics::default()
        },
    );
    let change = &play.events(FailoverKind::LeaderChange)[1];
    assert_eq!(
        (
            change.caught_up_ms,
            change.jobs.len(),
            change.jobs[0].output_silent_ms
        ),
        (Some(2600), 1, Some(35))
    );
    assert!(change.closed && play.events(FailoverKind::Restart).is_empty());
}

#[test]
fn the_next_leader_finishes_a_restart_event_without_unknown_metrics() {
    let mut play = Play::running();
    play.at(2400).report(1, 140, (1010, 2390));
    play.at(2500).fail("a task failed");
    play.at(2600).elect(2);
    play.at(2610).attach(1);
    play.at(2700).place(1);
    play.at(2710).fail("its state cannot be read");
    play.at(2800).place(1);
    play.at(2810).run();
    play.at(3000).report(1, 20, (2820, 2990));
    play.at(3100).checkpoint(1, 2, 30);
    let [restart] = &play.events(FailoverKind::Restart)[..] else {
        panic!()
    };
    assert_eq!(
        phases(restart),
        [Some(2500), Some(2500), Some(2800), None, Some(2810), Some(3100)]
    );
    assert_eq!(
        (&*restart.cause, restart.attempt, restart.rows_repeated),
        ("a task failed", Some(3), None)
    );
    assert_eq!(
        (restart.output_before_ms, restart.output_after_ms),
        (Some(2390), Some(2820))
    );
}

#[test]
fn a_worker_that_is_lost_with_the_leader_has_an_output_gap() {
    for is_removed in [true, false] {
        let mut play = Play::running();
        play.at(2400).report(1, 140, (1010, 2390));
        play.at(2900).elect(2);
        play.at(2910).attach(2);
        // A job leaves a suspect before it is removed.
        if is_removed {
            play.at(4900).remove(1);
        }
        play.at(4901).fail_on("worker-1", "worker-1 is silent");
        play.at(4910).place(2);
        play.at(4920).run();
        play.at(5000).report(2, 20, (4930, 4990));
        let [restart] = &play.events(FailoverKind::Restart)[..] else {
            panic!()
        };
        assert_eq!(
            (
                restart.began_ms,
                restart.output_before_ms,
                restart.output_after_ms
            ),
            (2820, Some(2820), Some(4930))
        );
    }
}

#[test]
fn restarts_between_polls_and_consecutive_restarts_are_each_an_event() {
    let mut play = Play::running();
    play.at(2400).report(1, 140, (0, 0));
    let builder = play.builder.take();
    play.at(2500).fail("first");
    play.at(2510).place(1);
    play.at(2520).run();
    play.builder = builder;
    play.at(2600).report(1, 7, (0, 0));
    play.at(2700).fail("second");
    play.at(2710).place(1);
    play.at(2720).run();
    let restarts = play.events(FailoverKind::Restart);
    let reported: Vec<_> = restarts
        .iter()
        .map(|r| (&*r.cause, r.rows_repeated, r.closed))
        .collect();
    assert_eq!(reported, [("first", Some(40), true), ("second", Some(7), false)]);
}

#[test]
fn a_workers_log_has_each_line_once_when_it_comes_again() {
    let mut play = Play::running();
    for (log, log_end) in [("a\n", 2), ("b\n", 4), ("a\nb\nc\n", 6)] {
        let heartbeat = Heartbeat {
            log: log.into(),
            log_end,
            ..Heartbeat::default()
        };
        play.attach(1);
        play.say(1, &Body::Heartbeat(heartbeat));
    }
    assert_eq!(play.collector.log("worker-1").unwrap(), b"a\nb\nc\n");
}
