//! Tests of the agent's core, with a clock that the test moves.

use super::*;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_proto::control::{
    AbortCheckpoint, Ack, Cancel, Commit, Deploy, FunctionDescribed, HeartbeatReply, Trigger,
};

const JOB: JobId = JobId(5);
const CLUSTER: ClusterId = ClusterId(9);
const EPOCH: u64 = 10;
const OWN: AttemptKey = (JOB, AttemptId(11));
const INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(2);

struct Harness {
    core: AgentCore,
    now: Instant,
    /// The answer to `Measure`.
    timeout: Duration,
    /// Of the leaders that welcome the agent.
    suspicion_timeout_ms: u64,
}

fn job_id() -> bytes::Bytes {
    JOB.to_bytes().to_vec().into()
}

/// The names of the effects, or of the messages that they send.
fn names(effects: &[AgentEffect]) -> Vec<String> {
    let name = |effect: &AgentEffect| {
        let text = match effect {
            AgentEffect::Send(body) => format!("{body:?}"),
            AgentEffect::Command(_, command) => format!("{command:?}"),
            other => format!("{other:?}"),
        };
        text.chars().take_while(char::is_ascii_alphabetic).collect()
    };
    effects.iter().map(name).collect()
}

impl Harness {
    fn searching() -> Self {
        let now = Instant::now();
        let (core, search) = AgentCore::new(now, Incarnation(1));
        assert_eq!(search, AgentEffect::Search(SearchScope::default()));
        Self {
            core,
            now,
            timeout: TIMEOUT,
            suspicion_timeout_ms: 0,
        }
    }

    /// Attached to the leader of `EPOCH`, with the attempt `OWN` deployed.
    fn running() -> Self {
        let mut agent = Self::searching();
        agent.welcome(EPOCH);
        agent.deploy(OWN.1.0);
        assert_eq!(names(&agent.deployed(OWN)), ["Deployed"]);
        agent
    }

    /// Steps the core, and replaces each `Measure` with the effects of its answer.
    fn step(&mut self, input: AgentInput) -> AgentEffects {
        let mut all = Vec::new();
        for effect in self.core.step(self.now, input) {
            let (attempts, timeout) = (Vec::new(), self.timeout);
            match effect {
                AgentEffect::Measure => all.extend(self.step(AgentInput::Measured { attempts, timeout })),
                other => all.push(other),
            }
        }
        all
    }

    fn receive(&mut self, body: Body) -> AgentEffects {
        self.step(AgentInput::Received(Box::new(body)))
    }

    fn welcome(&mut self, leader_epoch: u64) -> AgentEffects {
        self.step(AgentInput::Welcomed(Welcome {
            leader_epoch,
            leader_id: 1,
            cluster_id: CLUSTER.to_bytes().to_vec().into(),
            heartbeat_interval_ms: 250,
            heartbeat_timeout_ms: 2_000,
            moves_jobs: true,
            suspicion_timeout_ms: self.suspicion_timeout_ms,
            ..Welcome::default()
        }))
    }

    fn lose_leader(&mut self) {
        assert_eq!(
            names(&self.step(AgentInput::Lost(String::new()))),
            ["Detach", "Search"]
        );
    }

    fn deploy(&mut self, attempt: u64) -> AgentEffects {
        self.receive(Body::Deploy(Deploy {
            leader_epoch: EPOCH,
            job_id: job_id(),
            attempt,
            ..Deploy::default()
        }))
    }

    fn deployed(&mut self, key: AttemptKey) -> AgentEffects {
        self.step(AgentInput::Deployed {
            key,
            failure: None,
            needs_report: false,
        })
    }

    fn trigger(&mut self, leader_epoch: u64, attempt: u64, checkpoint: u64) -> AgentEffects {
        self.receive(Body::Trigger(Trigger {
            leader_epoch,
            job_id: job_id(),
            attempt,
            checkpoint,
            ..Trigger::default()
        }))
    }

    fn signal(&mut self, seconds: u64) -> AgentEffects {
        self.step(AgentInput::Shutdown {
            timeout: Duration::from_secs(seconds),
        })
    }

    fn tick(&mut self) -> AgentEffects {
        self.now = self.now.max(self.core.next_tick());
        self.step(AgentInput::Tick)
    }

    /// Ticks until a step has the named effect, and returns the time that this has taken.
    fn time_until(&mut self, name: &str) -> Duration {
        let began = self.now;
        while !names(&self.tick()).iter().any(|found| found == name) {
            assert!(self.now < began + Duration::from_secs(60), "no {name}");
        }
        self.now - began
    }
}

#[test]
fn only_new_commands_of_the_newest_leader_for_the_current_attempt_are_obeyed() {
    let mut agent = Harness::running();
    assert_eq!(names(&agent.trigger(EPOCH, 11, 2)), ["Trigger"]);
    for (epoch, attempt, checkpoint) in [(EPOCH, 11, 2), (EPOCH, 11, 1), (EPOCH - 1, 11, 3), (EPOCH, 8, 3)] {
        assert_eq!(agent.trigger(epoch, attempt, checkpoint), []);
    }
    assert_eq!(agent.deploy(11), []);
    agent.lose_leader();
    assert_eq!(names(&agent.welcome(EPOCH - 1)), ["Search"]);
}

#[test]
fn a_deployment_that_is_replaced_or_cancelled_is_stopped_when_it_has_ended() {
    let mut agent = Harness::running();
    let (second, third) = ((JOB, AttemptId(12)), (JOB, AttemptId(13)));
    agent.deploy(12);
    let effects = agent.deploy(13);
    assert_eq!(
        effects[..2],
        [AgentEffect::Lease(vec![third]), AgentEffect::End(second)]
    );
    assert_eq!(agent.deployed(second), [AgentEffect::Cancel(second)]);
    let effects = agent.receive(Body::Cancel(Cancel {
        leader_epoch: EPOCH,
        job_id: job_id(),
        attempt: 13,
    }));
    assert_eq!(effects, [AgentEffect::Lease(Vec::new()), AgentEffect::End(third)]);
    assert_eq!(agent.deployed(third), [AgentEffect::Cancel(third)]);
}

#[test]
fn a_new_leader_gets_a_report_before_the_reply_to_an_earlier_leaders_deployment() {
    let mut agent = Harness::running();
    agent.deploy(12);
    agent.lose_leader();
    agent.welcome(20);
    assert_eq!(
        names(&agent.deployed((JOB, AttemptId(12)))),
        ["Heartbeat", "Deployed"]
    );
}

#[test]
fn an_acknowledgement_is_resent_until_its_checkpoint_is_decided() {
    let mut agent = Harness::running();
    let ack = Ack {
        job_id: job_id(),
        attempt: 11,
        checkpoint: 1,
        ..Ack::default()
    };
    agent.step(AgentInput::Checkpointed(Box::new(WorkerBody::Ack(ack))));
    agent.lose_leader();
    assert_eq!(
        names(&agent.welcome(20)),
        ["Attach", "Deployed", "Ack", "ReportWatermarks"]
    );
    let abort = AbortCheckpoint {
        leader_epoch: 20,
        job_id: job_id(),
        attempt: 11,
        checkpoint: 1,
        reason: String::new(),
    };
    let effects = agent.receive(Body::AbortCheckpoint(abort));
    assert_eq!(
        effects,
        [AgentEffect::Command(OWN, AttemptCommand::Abort(CheckpointId(1)))]
    );
    assert_eq!(
        names(&agent.welcome(30)),
        ["Detach", "Attach", "Deployed", "ReportWatermarks"]
    );
}

#[test]
fn a_repeated_commit_runs_again_only_after_the_first_has_ended() {
    let mut agent = Harness::running();
    let command = Body::Commit(Commit {
        leader_epoch: EPOCH,
        job_id: job_id(),
        attempt: 11,
        checkpoint: 1,
        ..Commit::default()
    });
    let [AgentEffect::Commit(commit, _)] = agent.receive(command.clone())[..] else {
        panic!("no commit");
    };
    assert_eq!(agent.receive(command.clone()), []);
    assert_eq!(
        names(&agent.step(AgentInput::Committed(commit, Ok(Default::default())))),
        ["CommitDone"]
    );
    assert_eq!(names(&agent.receive(command)), ["Commit"]);
}

#[test]
fn a_description_goes_only_to_the_leader_that_has_asked() {
    let mut agent = Harness::running();
    let described = WorkerBody::FunctionDescribed(FunctionDescribed::default());
    let answer = || AgentInput::Reply(LeaderEpoch(EPOCH), Box::new(described.clone()));
    assert_eq!(names(&agent.step(answer())), ["FunctionDescribed"]);
    agent.welcome(20);
    assert_eq!(agent.step(answer()), []);
}

#[test]
fn a_silent_leader_is_left_after_the_timeout_without_the_workers_own_pause() {
    let mut agent = Harness::running();
    let follows_silent_leader = |agent: &Harness| agent.core.registration().follows_silent_leader;
    assert_eq!(agent.time_until("Detach"), TIMEOUT);
    assert!(follows_silent_leader(&agent));
    agent.welcome(EPOCH);
    assert!(!follows_silent_leader(&agent));
    agent.now += Duration::from_secs(5);
    assert_eq!(agent.time_until("Detach"), TIMEOUT - INTERVAL);
}

#[test]
fn the_successor_of_a_leader_that_suspects_early_is_searched_early() {
    let mut agent = Harness::searching();
    agent.suspicion_timeout_ms = 500;
    agent.welcome(EPOCH);
    let search_after = INTERVAL * 5 / 4;
    assert_eq!(agent.time_until("Search"), search_after);
    assert!(agent.core.registration().follows_silent_leader);
    assert!(agent.core.registration().is_attached);
    assert_eq!(agent.time_until("Detach"), TIMEOUT - search_after);
    assert!(!agent.core.registration().is_attached);
    // The worker's own pause is not the leader's silence.
    agent.welcome(EPOCH);
    agent.now += Duration::from_secs(5);
    assert_eq!(names(&agent.tick()), ["Heartbeat"]);
}

#[test]
fn the_successor_of_a_leader_that_answers_without_its_quorum_is_searched() {
    let mut agent = Harness::searching();
    agent.suspicion_timeout_ms = 500;
    agent.welcome(EPOCH);
    let stops_search = |agent: &mut Harness, quorum_age_ms: u64| {
        let effects = agent.receive(Body::HeartbeatReply(HeartbeatReply {
            quorum_age_ms,
            ..HeartbeatReply::default()
        }));
        effects.contains(&AgentEffect::StopSearch)
    };
    assert!(!stops_search(&mut agent, 225));
    assert_eq!(
        agent.time_until("Search"),
        INTERVAL * 5 / 4 - Duration::from_millis(200)
    );
    assert!(!stops_search(&mut agent, 475));
    assert!(agent.core.registration().follows_silent_leader);
    assert!(stops_search(&mut agent, 20));
    assert!(!agent.core.registration().follows_silent_leader);
}

#[test]
fn a_successor_is_searched_while_a_slow_leader_gets_more_time() {
    let mut agent = Harness::running();
    agent.timeout = 3 * TIMEOUT;
    let first_heartbeat = agent.now + INTERVAL;
    assert_eq!(agent.time_until("Search"), TIMEOUT);
    assert_eq!(names(&agent.tick()), ["Heartbeat"]);
    let effects = agent.receive(Body::HeartbeatReply(HeartbeatReply {
        sequence: 1,
        ..HeartbeatReply::default()
    }));
    assert_eq!(names(&effects), ["StopSearch", "AdviseTimeout", "Answered"]);
    assert_eq!(
        effects[2],
        AgentEffect::Answered {
            sent: first_heartbeat,
            clock_ms: None,
            quorum_age: Some(Duration::ZERO),
        }
    );
    assert_eq!(agent.time_until("Detach"), 3 * TIMEOUT);
}

#[test]
fn tasks_run_on_without_a_leader_until_another_cluster_has_taken_over() {
    let mut agent = Harness::running();
    agent.lose_leader();
    assert_eq!(agent.time_until("CheckTakeover"), LEADERLESS_TIMEOUT);
    assert_eq!(names(&agent.tick()), ["ReleaseAlignments", "SetRemoteWatermarks"]);
    assert_eq!(agent.step(AgentInput::Takeover(None)), []);
    assert_eq!(agent.tick().last(), Some(&AgentEffect::CheckTakeover(CLUSTER, 1)));
    assert_eq!(
        names(&agent.step(AgentInput::Takeover(Some(1)))),
        ["Lease", "End", "Cancel"]
    );
    assert_eq!(names(&agent.welcome(EPOCH)), ["Search"]);
}

#[test]
fn a_worker_leaves_at_once_if_waiting_cannot_help() {
    let left = AgentEffect::Exit(AgentExit::Left);
    assert_eq!(Harness::searching().signal(20).last(), Some(&left));
    assert_eq!(Harness::running().signal(0).last(), Some(&left));
}

#[test]
fn a_worker_outstays_an_election_and_not_a_cluster_that_is_gone() {
    let mut agent = Harness::running();
    agent.lose_leader();
    agent.now += Duration::from_secs(5);
    agent.signal(20);
    assert_eq!(agent.time_until("Exit"), Duration::from_secs(2));

    let mut agent = Harness::running();
    agent.timeout = Duration::from_secs(30);
    assert_eq!(names(&agent.signal(20)), ["Leaving"]);
    agent.lose_leader();
    assert!(agent.core.registration().complete(Register::default()).leaving);
    assert_eq!(
        names(&agent.welcome(20)),
        ["Attach", "Deployed", "ReportWatermarks", "Leaving"]
    );
    assert_eq!(agent.time_until("Exit"), Duration::from_secs(20));
}

#[test]
fn a_worker_outstays_an_election_on_slow_disks() {
    let mut agent = Harness::running();
    agent.receive(Body::HeartbeatReply(HeartbeatReply {
        log_write_ms: 4_000,
        ..HeartbeatReply::default()
    }));
    agent.signal(20);
    agent.lose_leader();
    assert_eq!(agent.time_until("Exit"), Duration::from_secs(18));
}
