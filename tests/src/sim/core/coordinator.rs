//! A coordinator: its copy of the state machine, and the leader's services while it leads. What the services' event
//! loop does with tokio, this does with the simulator's queue; the core that decides is the real one.

use super::clock::leader_io;
use super::load::LeaderLoad;
use super::log::Waiter;
use super::plan::Profile;
use super::simulation::{Completion, Event, Proc, Queued, Simulation};
use holdfast_common::limits::LIVE_VIEW_INTERVAL;
use holdfast_common::{ClusterId, Incarnation, LeaderEpoch, NodeId, VertexId};
use holdfast_coordinator::leader::blocklist::BlocklistSettings;
use holdfast_coordinator::leader::core::{CoreConfig, LeaderCore};
use holdfast_coordinator::leader::error::JobPlanError;
use holdfast_coordinator::leader::input::{Effect, LeaderInput, Now};
use holdfast_coordinator::leader::io::ManifestCache;
use holdfast_coordinator::leader::searches::WorkerSearches;
use holdfast_coordinator::leader::suspicion::SuspicionConfig;
use holdfast_coordinator::leader::topology::{JobTopology, PlannedTopology, VertexTopology};
use holdfast_coordinator::live::LiveView;
use holdfast_dataflow::identity::OperatorIdentity;
use holdfast_machine::command::{Command, Response};
use holdfast_machine::state::State;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Waits before each dial of a worker, as the leader's IO has them, in milliseconds.
const REDIAL_AFTER_MS: [u64; 8] = [0, 5, 10, 20, 40, 80, 160, 320];
/// A proposal's deadline: then its outcome is unknown, and it is made again.
const PROPOSE_US: u64 = 2_000_000;
/// Wait before a proposal is made again.
const AGAIN_US: u64 = 20_000;
/// Heartbeats of the simulated cluster.
pub(super) const HEARTBEAT_MS: u64 = 200;
/// Silence after which the other side counts as lost.
pub(super) const TIMEOUT_MS: u64 = 2_000;
/// Silence after which a worker is suspected.
pub(super) const SUSPICION_MS: u64 = 400;
/// The silence of a leader after which real followers grant pre-votes. Simulated elections can be quicker.
const PRE_VOTE_SILENCE_MS: u64 = 275;

/// A state as a node has stored it.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) index: u64,
    pub(super) bytes: Vec<u8>,
}

/// The leader's services.
pub(super) struct Run {
    pub(super) id: u64,
    pub(super) core: LeaderCore,
    epoch: LeaderEpoch,
    /// Proposals without an answer, and how often they were made.
    open: BTreeMap<u64, (Command, u32)>,
    tick_us: Option<u64>,
    look_us: u64,
    started_us: u64,
    view: LiveView,
    /// When the view is updated next, on the core's clock.
    view_at_ms: u128,
}

impl Run {
    /// A step with all that the services ask of the core for it.
    fn measured_step(
        &mut self,
        now: Now,
        state: &State,
        input: LeaderInput,
        load: &mut LeaderLoad,
    ) -> Vec<Effect> {
        load.messages += u64::from(matches!(
            input,
            LeaderInput::Attached(_) | LeaderInput::Message { .. }
        ));
        let reconciliations = self.core.reconciliations();
        let effects = load.time(|| {
            let effects = self.core.step(now, state, input);
            std::hint::black_box(self.core.next_tick());
            if u128::from(now.mono_ms) >= self.view_at_ms {
                self.view_at_ms = u128::from(now.mono_ms) + LIVE_VIEW_INTERVAL.as_millis();
                self.core.update_live(state, &mut self.view);
            }
            effects
        });
        load.reconciliations += self.core.reconciliations() - reconciliations;
        effects
    }
}

/// A simulated coordinator.
pub(super) struct Node {
    pub(super) generation: u32,
    pub(super) incarnation: Incarnation,
    pub(super) alive: bool,
    pub(super) frozen: bool,
    pub(super) held: Vec<Queued>,
    pub(super) state: State,
    pub(super) snapshot: Option<Snapshot>,
    /// It believes that it leads this term.
    pub(super) leads: Option<u64>,
    pub(super) quorum_us: u64,
    pub(super) run: Option<Run>,
    /// How far its wall clock is ahead.
    pub(super) wall_ms: u64,
    pub(super) searches: WorkerSearches,
    /// When the leader before its last election was last healthy.
    pub(super) leader_contact_us: u64,
    manifests: Arc<ManifestCache>,
}

impl Node {
    pub(super) fn new(wall_ms: u64) -> Self {
        Self {
            generation: 0,
            incarnation: Incarnation(0),
            alive: false,
            frozen: false,
            held: Vec::new(),
            state: State::default(),
            snapshot: None,
            leads: None,
            quorum_us: 0,
            run: None,
            wall_ms,
            searches: WorkerSearches::default(),
            leader_contact_us: 0,
            manifests: Arc::default(),
        }
    }

    pub(super) fn reset(&mut self, state: State, incarnation: Incarnation) {
        self.alive = true;
        self.frozen = false;
        self.held.clear();
        self.leads = None;
        self.run = None;
        self.state = state;
        self.incarnation = incarnation;
        self.manifests = Arc::default();
        self.searches = WorkerSearches::default();
    }
}

impl Simulation {
    /// A node that has come to lead, and has applied all that was committed before, claims its role.
    pub(super) fn claim(&mut self, node: usize, term: u64) {
        if self.nodes[node].leads != Some(term) || self.nodes[node].run.is_some() {
            return;
        }
        let command = if self.nodes[node].state.cluster.is_some() {
            Command::ClaimLeader {
                node: NodeId(node as u64 + 1),
                incarnation: self.nodes[node].incarnation,
            }
        } else {
            Command::InitCluster {
                cluster_id: ClusterId(self.rng.wide()),
                name: "simulated".to_owned(),
                feature_level: holdfast_common::features::FEATURE_LEVEL,
            }
        };
        let proposal = self.stamp(node, command);
        self.propose(node, proposal, Waiter::Claim { term });
        // Claims are made again until there is an answer, like every proposal.
        self.after(500_000, Some(Proc::Node(node)), Event::Claim { node, term });
    }

    pub(super) fn answer(&mut self, node: usize, waiter: Waiter, index: u64, response: Response) {
        match waiter {
            Waiter::Nobody => {}
            Waiter::Claim { term } => self.claimed(node, term, &response),
            Waiter::Client { client, request } => self.client_response(client, request, index, response),
            Waiter::Core { run, ticket, tries } => {
                let Some(r) = self.run_mut(node, run) else { return };
                if r.open.get(&ticket).is_none_or(|(_, t)| *t != tries) {
                    return;
                }
                r.open.remove(&ticket);
                let input = Box::new(LeaderInput::Answered { ticket, response });
                let wait = self.rng.below(1_000);
                self.after(wait, Some(Proc::Node(node)), Event::Input { node, run, input });
            }
        }
    }

    fn claimed(&mut self, node: usize, term: u64, response: &Response) {
        if self.nodes[node].leads != Some(term) || self.nodes[node].run.is_some() {
            return;
        }
        match response {
            Response::Cluster(_) => self.claim(node, term),
            Response::Epoch(epoch) => self.begin(node, *epoch),
            other => self.violation("claims-are-granted", format!("{other:?}")),
        }
    }

    fn begin(&mut self, node: usize, epoch: LeaderEpoch) {
        let Some(cluster) = self.nodes[node].state.cluster.as_ref().map(|c| c.id) else {
            return;
        };
        self.count("leaders");
        self.trace_event(2, node as u64, epoch.0, || {
            format!("node {node} leads by epoch {epoch}")
        });
        let leaderless_ms = (self.now_us - self.nodes[node].leader_contact_us) / 1000;
        let config = CoreConfig {
            node: NodeId(node as u64 + 1),
            epoch,
            cluster,
            heartbeat_interval_ms: HEARTBEAT_MS,
            heartbeat_timeout_ms: TIMEOUT_MS,
            suspicion: SuspicionConfig {
                timeout_ms: SUSPICION_MS,
                searching: self.nodes[node]
                    .searches
                    .current(self.now_us / 1000, leaderless_ms),
                leaderless_ms: Some(leaderless_ms),
                former_quorum_age_ms: (leaderless_ms >= PRE_VOTE_SILENCE_MS).then_some(PRE_VOTE_SILENCE_MS),
            },
            claim_ms: 0,
            blocklist: BlocklistSettings {
                is_enabled: true,
                timeout_ms: 600_000,
                move_timeout_ms: 20_000,
            },
        };
        let now = self.now_of(node, self.now_us);
        let state = &self.nodes[node].state;
        let (core, effects) = match self.leader_loads.last_mut() {
            Some(load) => load.time(|| LeaderCore::new(config, now, state)),
            None => LeaderCore::new(config, now, state),
        };
        let id = self.number();
        self.nodes[node].run = Some(Run {
            id,
            core,
            epoch,
            open: BTreeMap::new(),
            tick_us: None,
            look_us: 0,
            started_us: self.now_us,
            view: LiveView::default(),
            view_at_ms: 0,
        });
        self.carry_out(node, id, effects);
        self.schedule(node, id);
    }

    fn now_of(&mut self, node: usize, started_us: u64) -> Now {
        Now {
            mono_ms: (self.now_us - started_us) / 1000,
            wall_ms: self.wall_ms(node),
            bits: self.rng.next(),
        }
    }

    /// Stops a node's services. Storage operations that they have begun continue.
    pub(super) fn end_run(&mut self, node: usize) {
        let Some(run) = self.nodes[node].run.take() else {
            return;
        };
        self.trace_event(3, node as u64, run.epoch.0, || {
            format!("node {node} no longer leads by epoch {}", run.epoch)
        });
        self.drop_flights(Proc::Node(node));
        let streams: Vec<u64> = self
            .streams
            .iter()
            .filter(|(_, s)| s.run == Some(run.id))
            .map(|(id, _)| *id)
            .collect();
        for stream in streams {
            self.close_down(stream);
        }
        self.step_down(node, run.id);
    }

    fn step_down(&mut self, node: usize, run: u64) {
        let n = &self.nodes[node];
        let Some(cluster) = n.state.cluster.as_ref().map(|c| c.id) else {
            return;
        };
        let io = leader_io(&self.outside, cluster, &n.manifests);
        if let Some(work) = io.step_down_work(&n.state) {
            let done = async move { Completion::Leader(node, run, work.await) };
            self.spawn(Proc::Node(node), Box::pin(done));
        }
    }

    pub(super) fn deposed(&mut self, node: usize, term: u64) {
        if self.nodes[node].leads == Some(term) {
            if self.log.term > term || self.log.leader != Some(node) {
                self.nodes[node].leads = None;
            } else {
                // It leads on paper, without a quorum: it claims again once it has one.
                self.after(50_000, Some(Proc::Node(node)), Event::Claim { node, term });
            }
            self.end_run(node);
        }
    }

    /// One step of the services.
    pub(super) fn step(&mut self, node: usize, run: u64, input: LeaderInput) {
        let Some(started_us) = self.run_mut(node, run).map(|r| r.started_us) else {
            return;
        };
        self.count("steps");
        let kind = input_kind(&input);
        let now = self.now_of(node, started_us);
        let n = &mut self.nodes[node];
        let Some(r) = n.run.as_mut() else { return };
        let effects = match self.leader_loads.last_mut() {
            Some(load) => r.measured_step(now, &n.state, input, load),
            None => r.core.step(now, &n.state, input),
        };
        let deposed = r.core.is_deposed();
        let missed_work = r.core.missed_work().map(str::to_owned);
        // A seeded bug must be caught by what it breaks.
        if let Some(work) = missed_work.filter(|_| holdfast_common::inject::asserts_invariants()) {
            self.violation("full-pass-finds-no-work", work);
        }
        let many = effects.len() as u64;
        self.trace_event(4, (node as u64) << 8 | kind, many, || {
            format!("node {node} takes input {kind} and wants {many} effects")
        });
        self.carry_out(node, run, effects);
        self.schedule(node, run);
        if deposed {
            self.end_run(node);
            if let Some(term) = self.nodes[node].leads {
                self.after(20_000, Some(Proc::Node(node)), Event::Claim { node, term });
            }
        }
    }

    fn schedule(&mut self, node: usize, run: u64) {
        let now_us = self.now_us;
        let Some(r) = self.run_mut(node, run) else {
            return;
        };
        let due_us = r
            .started_us
            .saturating_add(r.core.next_tick().saturating_mul(1000));
        let at_us = due_us.max(now_us + 1);
        if r.tick_us.replace(at_us) != Some(at_us) {
            self.at(at_us, Some(Proc::Node(node)), Event::Tick { node, run, at_us });
        }
    }

    pub(super) fn tick(&mut self, node: usize, run: u64, at_us: u64) {
        if let Some(r) = self.run_mut(node, run)
            && r.tick_us == Some(at_us)
        {
            r.tick_us = None;
            self.step(node, run, LeaderInput::Tick);
        }
    }

    /// The log has advanced at a node, so its services are stepped, at a limited rate.
    pub(super) fn log_advanced(&mut self, node: usize) {
        let now_us = self.now_us;
        let Some(r) = self.nodes[node].run.as_mut() else {
            return;
        };
        if r.look_us > now_us {
            return;
        }
        let run = r.id;
        r.look_us = now_us + 5_000;
        let input = Box::new(LeaderInput::Applied);
        self.at(
            now_us + 200,
            Some(Proc::Node(node)),
            Event::Input { node, run, input },
        );
    }

    fn carry_out(&mut self, node: usize, run: u64, effects: Vec<Effect>) {
        for effect in effects {
            let owner = Some(Proc::Node(node));
            match effect {
                Effect::Send { session, mut body } => {
                    if let Body::HeartbeatReply(reply) = &mut *body {
                        reply.quorum_age_ms = self.now_us.saturating_sub(self.nodes[node].quorum_us) / 1000;
                    }
                    self.send_down(node, session, *body);
                }
                Effect::Close { session } => self.close_down(session),
                Effect::Redial { incarnation, .. } => {
                    self.after(
                        100,
                        owner,
                        Event::Redial {
                            node,
                            run,
                            incarnation,
                            dials: 0,
                        },
                    );
                }
                Effect::Probe { incarnation, .. } => {
                    let reached = self
                        .live_worker(incarnation)
                        .is_some_and(|w| !self.is_cut(Proc::Node(node), Proc::Worker(w)));
                    if reached {
                        let input = Box::new(LeaderInput::Listens { incarnation });
                        self.after(150, owner, Event::Input { node, run, input });
                    }
                }
                Effect::Propose { ticket, command } => {
                    if let Some(r) = self.run_mut(node, run) {
                        r.open.insert(ticket, (*command, 0));
                    }
                    self.propose_again(node, run, ticket, 0);
                }
                Effect::Plan { job } => {
                    let shape = self.shape_of(&self.nodes[node].state, job);
                    let planned = PlannedTopology { shape, former: None };
                    let wait = self.rng.range((500, 5_000));
                    let input = Box::new(LeaderInput::Planned {
                        job,
                        planned: Box::new(planned),
                    });
                    self.after(wait, owner, Event::Input { node, run, input });
                }
                Effect::Log { message, .. } => {
                    if self.plan.profile == Profile::Control && message.contains("fail") {
                        self.count("troubles");
                    }
                    self.trace_event(5, node as u64, message.len() as u64, || {
                        format!("node {node}: {message}")
                    });
                }
                other => self.carry_out_io(node, run, other),
            }
        }
    }

    fn carry_out_io(&mut self, node: usize, run: u64, effect: Effect) {
        let Some(cluster) = self.nodes[node].state.cluster.as_ref().map(|c| c.id) else {
            return;
        };
        if matches!(effect, Effect::Collect { .. }) {
            self.count("collections");
        }
        let io = leader_io(&self.outside, cluster, &self.nodes[node].manifests);
        if let Ok(work) = io.storage_work(effect) {
            let done = async move { Completion::Leader(node, run, work.await) };
            self.spawn(Proc::Node(node), Box::pin(done));
        }
    }

    pub(super) fn propose_again(&mut self, node: usize, run: u64, ticket: u64, tries: u32) {
        let found = self.run_mut(node, run).and_then(|r| {
            let (command, t) = r.open.get_mut(&ticket)?;
            if *t != tries {
                return None;
            }
            *t += 1;
            Some(command.clone())
        });
        let Some(command) = found else { return };
        let tries = tries + 1;
        let owner = Some(Proc::Node(node));
        let proposal = self.stamp(node, command);
        let accepted = self.propose(node, proposal, Waiter::Core { run, ticket, tries });
        let unknown = self.plan.unknown;
        let wait = if !accepted {
            AGAIN_US
        } else if self.faults_on && self.rng.chance(unknown) {
            self.count("unknown proposals");
            self.rng.range((AGAIN_US, 150_000))
        } else {
            PROPOSE_US
        };
        self.after(
            wait,
            owner,
            Event::Again {
                node,
                run,
                ticket,
                tries,
            },
        );
    }

    pub(super) fn redial(&mut self, node: usize, run: u64, incarnation: Incarnation, dials: usize) {
        if self.run_mut(node, run).is_none() {
            return;
        }
        let target = self.live_worker(incarnation);
        let cut = self
            .worker_of(incarnation)
            .is_some_and(|w| self.is_cut(Proc::Node(node), Proc::Worker(w)));
        let refused = target.is_none() && !cut;
        let owner = Some(Proc::Node(node));
        if refused || dials + 1 >= REDIAL_AFTER_MS.len() {
            let input = Box::new(LeaderInput::Redialed { incarnation, refused });
            return self.after(50, owner, Event::Input { node, run, input });
        }
        let dials = dials + 1;
        let wait = REDIAL_AFTER_MS[dials] * 1000;
        self.after(
            wait,
            owner,
            Event::Redial {
                node,
                run,
                incarnation,
                dials,
            },
        );
    }

    /// Workers are told apart by their incarnation, whose lower half is the worker's number.
    pub(super) fn worker_of(&self, incarnation: Incarnation) -> Option<usize> {
        let i = usize::try_from(incarnation.0 & 0xffff).ok()?;
        (i < self.workers.len()).then_some(i)
    }

    /// The worker whose process this is, if it still runs.
    pub(super) fn live_worker(&self, incarnation: Incarnation) -> Option<usize> {
        self.worker_of(incarnation)
            .filter(|w| self.workers[*w].alive && self.workers[*w].incarnation == incarnation)
    }

    fn shape_of(&self, state: &State, job: holdfast_common::JobId) -> Result<JobTopology, JobPlanError> {
        let record = state.jobs.get(&job).ok_or(JobPlanError::Unsupported)?;
        let plan = self
            .plan
            .jobs
            .iter()
            .find(|p| p.key == record.sql)
            .ok_or(JobPlanError::Unsupported)?;
        let vertex = |id: u32, name: &str, parallelism: u32| VertexTopology {
            id: VertexId(id),
            name: name.to_owned(),
            parallelism,
            first_slot: 0,
            operators: vec![OperatorIdentity::unknown(&format!("{name}-operator"))],
        };
        Ok(JobTopology {
            has_fixed_parallelism: false,
            commits_offsets: false,
            is_query: false,
            commits_output: true,
            needs_initial_checkpoint: false,
            needs_newest_positions: false,
            may_omit_final_state: false,
            description: Default::default(),
            fingerprint: record.fingerprint.clone(),
            max_parallelism: record.max_parallelism,
            vertices: vec![vertex(0, "source", plan.sources), vertex(1, "sink", plan.sinks)],
        })
    }
}

fn input_kind(input: &LeaderInput) -> u64 {
    match input {
        LeaderInput::Attached(_) => 0,
        LeaderInput::Message { .. } => 1,
        LeaderInput::Closed { .. } => 2,
        LeaderInput::Redialed { .. } => 3,
        LeaderInput::Answered { .. } => 4,
        LeaderInput::Planned { .. } => 5,
        LeaderInput::ManifestWritten { .. } => 6,
        LeaderInput::ManifestRead { .. } => 7,
        LeaderInput::Collected { .. } => 8,
        LeaderInput::Applied => 9,
        LeaderInput::Tick => 10,
        LeaderInput::Listens { .. } => 11,
        LeaderInput::StorageTimed { .. } => 59,
        LeaderInput::Inspected { .. } => 60,
        LeaderInput::RecordWritten { .. } => 80,
        LeaderInput::Operated { .. } => 70,
    }
}
