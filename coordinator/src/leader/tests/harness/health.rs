//! What may be wrong with a fake worker that sends its heartbeats, and how it answers probes.

use super::*;
use holdfast_proto::control::{
    CpuProbeResult, Deploy, HungWork, JobFault, ProbeReport, ProbeRequest, ProbeResult, ServerOutage,
    WorkerHealth,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    Refuses,
    Hangs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskFault {
    Transient,
    Permanent,
}

/// A command in whose execution a thread hangs.
#[derive(Debug, Clone)]
struct HungCommand {
    since_ms: u64,
    work: HungWork,
    attempt: u64,
    body: Body,
}

#[derive(Debug, Clone, Default)]
pub struct FakeHealth {
    /// The work that hangs on it, and for how long if it ends by itself.
    pub hangs: Vec<HungWork>,
    pub hang_ms: Option<u64>,
    /// Its tasks fail at each checkpoint.
    pub is_disk_full: bool,
    hung: Vec<HungCommand>,
    disk_failures: Vec<JobFault>,
    /// Of connections to its data port, of those that it makes, and of its access to storage.
    pub inbound: Option<Outage>,
    pub outbound: Option<Outage>,
    pub storage: Option<Outage>,
    /// Of its connections to the server of the job's sink, for which its checkpoints wait.
    pub server: Option<Outage>,
    /// That server accepts connections, and does not answer.
    pub is_server_slow: bool,
    /// The connections that its probes have opened to that server.
    pub server_dials: u32,
    /// The attempt whose checkpoint waits for that server.
    awaits_server: Option<u64>,
    /// Snapshot storage accepts its probes and rejects its uploads.
    pub are_uploads_rejected: bool,
    /// Its tasks fail as soon as they start.
    pub tasks_fail: Option<TaskFault>,
    /// Its tasks do not answer checkpoints, although it has storage.
    pub tasks_hang: bool,
    /// The workers that only this one cannot reach.
    pub cut_off_from: BTreeSet<usize>,
    /// The percentage of a processor that it gets, if not all.
    pub cpu_percent: Option<u64>,
    /// Its tasks are busy all the time, and use this percentage of a processor.
    pub busy_at_percent: Option<u64>,
    /// Its timers are late for this percentage of the time.
    pub stalled_percent: u64,
    /// The rounds of probes that it has run.
    pub probes: u32,
    pub busy_ms: u64,
    pub cpu_ms: u64,
    stalled_ms: u64,
    dialling: Vec<Incarnation>,
    upload: Option<Outage>,
    round: u64,
    /// With the time at which its probes end.
    probed: Option<(u64, ProbeReport)>,
}

fn fault_of(attempt: u64) -> JobFault {
    JobFault {
        job_id: JOB.to_bytes().to_vec().into(),
        attempt,
        ..JobFault::default()
    }
}

impl FakeHealth {
    pub(super) fn attached(&mut self) {
        (self.round, self.probed) = (0, None);
    }

    /// What its connectors report.
    pub(super) fn outages(&self) -> Vec<ServerOutage> {
        let outage = ServerOutage {
            server: "db:5432".to_owned(),
            error: String::new(),
            lasted_ms: 8_000,
        };
        Vec::from_iter((self.server.is_some() || self.is_server_slow).then_some(outage))
    }

    pub(super) fn uploaded(&mut self, outage: Option<Outage>) {
        self.upload = outage;
    }

    pub(super) fn cancelled(&mut self) {
        self.dialling.clear();
        self.awaits_server = None;
        self.upload = None;
    }

    /// Keeps a command that hangs, and returns any other.
    pub(super) fn unless_hung(&mut self, now_ms: u64, body: Body) -> Option<Body> {
        let (work, attempt) = match &body {
            Body::Deploy(m) => (HungWork::Deployment, m.attempt),
            Body::Trigger(m) => (HungWork::Checkpoint, m.attempt),
            Body::Commit(m) => (HungWork::Commit, m.attempt),
            _ => return Some(body),
        };
        if work == HungWork::Checkpoint && (self.server.is_some() || self.is_server_slow) {
            self.awaits_server = Some(attempt);
            return None;
        }
        if !self.hangs.contains(&work) {
            return Some(body);
        }
        self.hung.push(HungCommand {
            since_ms: now_ms,
            work,
            attempt,
            body,
        });
        None
    }

    /// The commands that no longer hang.
    pub(super) fn resumed(&mut self, now_ms: u64) -> Vec<Body> {
        let has_ended = |hung: &mut HungCommand| {
            !self.hangs.contains(&hung.work) || self.hang_ms.is_some_and(|ms| now_ms >= hung.since_ms + ms)
        };
        self.hung
            .extract_if(.., has_ended)
            .map(|hung| hung.body)
            .collect()
    }

    /// Returns the error, which the next heartbeat reports too.
    pub(super) fn fail_on_disk(&mut self, attempt: AttemptId) -> String {
        let error = "No space left on device".to_owned();
        self.disk_failures.push(JobFault {
            error: error.clone(),
            ..fault_of(attempt.0)
        });
        error
    }

    /// The next heartbeat reports it.
    pub(super) fn fail_upload(&mut self, attempt: AttemptId) {
        self.upload = Some(Outage::Refuses);
        self.disk_failures.push(JobFault {
            error: "the upload has failed".to_owned(),
            is_upload: true,
            ..fault_of(attempt.0)
        });
    }

    /// For a heartbeat, which comes every 200 ms.
    pub(super) fn report(&mut self, now_ms: u64) -> WorkerHealth {
        if let Some(percent) = self.busy_at_percent {
            self.busy_ms += 200;
            self.cpu_ms += 2 * percent;
        }
        self.stalled_ms += 2 * self.stalled_percent;
        let has_hung = self.hung.iter().any(|hung| now_ms >= hung.since_ms + 5_000);
        let after_ms = |work: HungWork| {
            if has_hung && work == HungWork::Deployment {
                1_000
            } else {
                5_000
            }
        };
        let hung = self
            .hung
            .iter()
            .filter(|hung| now_ms >= hung.since_ms + after_ms(hung.work));
        let hung = hung.map(|hung| JobFault {
            hung: hung.work.into(),
            hung_ms: now_ms - hung.since_ms,
            ..fault_of(hung.attempt)
        });
        let wait = self.awaits_server.map(|attempt| JobFault {
            server: "db:5432".to_owned(),
            ..fault_of(attempt)
        });
        let job_faults = hung
            .chain(wait)
            .chain(std::mem::take(&mut self.disk_failures))
            .collect();
        let suspects_storage = self.upload.is_some() || !self.hung.is_empty();
        self.upload.take_if(|outage| *outage == Outage::Refuses);
        WorkerHealth {
            job_faults,
            round_trip_ms: 0,
            clock_offset_ms: 0,
            certificate_expires_ms: None,
            log_lines_dropped: 0,
            exposure: 0,
            key_id: 0,
            stalled_ms: self.stalled_ms,
            unreachable_peers: self
                .dialling
                .iter()
                .map(|id| id.to_bytes().to_vec().into())
                .collect(),
            suspects_storage,
            probed: self
                .probed
                .take_if(|(at_ms, _)| *at_ms <= now_ms)
                .map(|(_, report)| report),
        }
    }
}

impl LeaderHarness {
    pub(super) fn storage_outage(&self, i: usize) -> Option<Outage> {
        self.workers[i]
            .health
            .storage
            .or((!self.storage_up).then_some(Outage::Refuses))
    }

    fn link_outage(&self, from: usize, to: &[u8]) -> Option<Outage> {
        let to = self.workers.iter().position(|w| w.incarnation.to_bytes() == to);
        let (to, own) = (to.filter(|to| *to != from)?, &self.workers[from].health);
        let cut = own.cut_off_from.contains(&to).then_some(Outage::Hangs);
        own.outbound.or(self.workers[to].health.inbound).or(cut)
    }

    /// Whether a worker reaches all peers of a deployment. Otherwise it dials them until it is cancelled.
    pub(super) fn connects(&mut self, i: usize, deploy: &Deploy) -> bool {
        let peers = deploy.slots.iter().map(|slot| &slot.incarnation[..]);
        let unreachable = peers.filter(|peer| self.link_outage(i, peer).is_some());
        let dialling: Vec<Incarnation> = unreachable
            .map(|peer| Incarnation::from_bytes(peer).unwrap())
            .collect();
        self.workers[i].health.dialling = dialling;
        self.workers[i].health.dialling.is_empty()
    }

    pub(super) fn probe(&mut self, i: usize, request: Option<&ProbeRequest>) {
        let Some(request) = request.filter(|request| request.round != self.workers[i].health.round) else {
            return;
        };
        let result = |outage: Option<Outage>| ProbeResult {
            error: outage.map(|outage| format!("it {outage:?}")),
            took_ms: if outage == Some(Outage::Hangs) {
                request.timeout_ms
            } else {
                1
            },
        };
        let millicores = 10 * self.workers[i].health.cpu_percent.unwrap_or(100);
        let report = ProbeReport {
            round: request.round,
            storage: request.storage.then(|| result(self.storage_outage(i))),
            peers: request
                .peers
                .iter()
                .map(|peer| result(self.link_outage(i, &peer.incarnation)))
                .collect(),
            servers: request
                .servers
                .iter()
                .map(|_| result(self.workers[i].health.server))
                .collect(),
            cpu: (request.cpu_threads > 0).then_some(CpuProbeResult {
                probe_millicores: millicores,
                process_millicores: millicores,
            }),
        };
        let took_ms = report
            .peers
            .iter()
            .chain(&report.storage)
            .chain(&report.servers)
            .map(|result| result.took_ms)
            .max();
        let health = &mut self.workers[i].health;
        health.round = request.round;
        health.probes += 1;
        health.server_dials += u32::from(!request.servers.is_empty());
        health.probed = Some((self.now_ms + took_ms.unwrap_or(500), report));
    }
}
