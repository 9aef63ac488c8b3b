//! The replication slots that ended jobs have left on their sources' servers. They are listed and deleted with the jobs' other
//! leftovers, and are a problem once they retain much WAL.
//!
//! Several jobs may name one slot, and it belongs to the last of them. It is never dropped unasked, because a new job may
//! continue from the slot alone.

use super::Api;
use holdfast_common::JobId;
use holdfast_common::clock::millis;
use holdfast_common::memory::format_bytes;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind, ServerLeftover, Source};
use holdfast_dataflow::descriptor::OptionRole;
use holdfast_dataflow::graph::TableSpec;
use holdfast_machine::operations::OperationKind;
use holdfast_machine::state::{Job, State};
use holdfast_rest::model::{Leftover, ProblemInfo, SLOTS_SUFFIX};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Each check connects to the databases of ended jobs.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Four of PostgreSQL's segments. A job that is stopped for a moment is no problem.
const PROBLEM_BYTES_MIN: u64 = 64 << 20;

/// The slots that the leader's last check has found.
#[derive(Default)]
pub(super) struct RetainingSlots(parking_lot::Mutex<Vec<Leftover>>);

type SlotLookup = Result<Option<ServerLeftover>, ConnectorError>;
type TablesOfJobs = Vec<(Arc<Job>, TableSpec)>;

/// A job's table that names a slot, and what its server has answered.
struct SlotUser {
    job: Arc<Job>,
    table: TableSpec,
    slot: SlotLookup,
}

/// A slot that no running job uses.
struct LeftSlot {
    /// The job that has ended last.
    owner: SlotUser,
    /// The jobs that name it or may do so, with the owner.
    jobs: Vec<JobId>,
}

async fn ask<T: Send + 'static>(
    api: &Api,
    table: &TableSpec,
    request: fn(&dyn Source) -> Result<T, ConnectorError>,
) -> Result<T, ConnectorError> {
    let (registry, table) = (Arc::clone(&api.deps.registry), table.clone());
    let answer = holdfast_runtime::blocking(move || request(&*registry.source(&table)?)).await;
    answer.unwrap_or_else(|error| Err(ConnectorError::io(error.to_string())))
}

/// The tables that name slots alike, by that name. The running jobs come first, and then the others from the newest on.
async fn tables_by_slot(api: &Api, state: &State) -> BTreeMap<Option<String>, TablesOfJobs> {
    let mut jobs: Vec<Arc<Job>> = state
        .jobs
        .values()
        .filter(|job| may_have_slots(job))
        .cloned()
        .collect();
    jobs.sort_by_key(|job| (job.status.is_terminal(), Reverse(job.status_ms)));
    let mut by_name: BTreeMap<Option<String>, TablesOfJobs> = BTreeMap::new();
    for job in jobs {
        let Some(graph) = api.graph(&job).await else {
            continue;
        };
        for table in graph.tables_with_leftovers() {
            let named = by_name.entry(table.leftover.clone()).or_default();
            named.push((Arc::clone(&job), table.clone()));
        }
    }
    by_name
}

fn may_have_slots(job: &Job) -> bool {
    job.summary.is_none_or(|ended| ended.has_server_leftovers)
}

/// The slots that have the name of one of a `wanted` ended job.
async fn left_slots(api: &Api, wanted: impl Fn(JobId) -> bool) -> Vec<LeftSlot> {
    let state = api.deps.handle.state();
    let is_wanted = |job: &Job| job.status.is_terminal() && may_have_slots(job) && wanted(job.id);
    if !state.jobs.values().any(|job| is_wanted(job)) {
        return Vec::new();
    }
    let mut found = Vec::new();
    for named in tables_by_slot(api, &state).await.into_values() {
        let is_of_interest = named.iter().any(|(job, _)| is_wanted(job));
        if is_of_interest {
            found.extend(without_users(look_up(api, named).await));
        }
    }
    found
}

/// The options of a table, without those that choose among the tables of its database.
fn access_of(table: &TableSpec) -> Vec<(String, String)> {
    let options = table.options.iter();
    let kept = options.filter(|(key, _)| table.descriptor.role_of(key) != Some(OptionRole::Selection));
    kept.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Whether two tables name the same slot of the same server, which may have several addresses.
pub(super) async fn is_same_slot(api: &Api, one: &TableSpec, other: &TableSpec) -> bool {
    if one.leftover != other.leftover {
        return false;
    }
    // The slot of a job that has just been submitted does not exist yet.
    if access_of(one) == access_of(other) {
        return true;
    }
    let identity = async |table: &TableSpec| {
        let slot = ask(api, table, |source| source.find_leftover()).await;
        Some(slot.ok()??.identity)
    };
    let own = identity(one).await;
    own.is_some() && own == identity(other).await
}

/// Whether a table's server answers that it does not have the table's slot.
pub(super) async fn is_slot_gone(api: &Api, table: &TableSpec) -> bool {
    let slot = ask(api, table, |source| source.find_leftover()).await;
    matches!(slot, Ok(None))
}

async fn look_up(api: &Api, named: TablesOfJobs) -> Vec<SlotUser> {
    let mut answers: BTreeMap<Vec<(String, String)>, SlotLookup> = BTreeMap::new();
    let mut users = Vec::new();
    for (job, table) in named {
        let access = access_of(&table);
        let slot = match answers.remove(&access) {
            Some(known) => known,
            None => ask(api, &table, |source| source.find_leftover()).await,
        };
        answers.insert(access, slot.clone());
        users.push(SlotUser { job, table, slot });
    }
    users
}

/// `users` are in the order of [`tables_by_slot`].
fn without_users(users: Vec<SlotUser>) -> Vec<LeftSlot> {
    let identity = |user: &SlotUser| match &user.slot {
        Ok(slot) => Ok(slot.as_ref().map(|slot| slot.identity.clone())),
        Err(error) => Err(error.message.clone()),
    };
    let identities: Vec<_> = users.iter().map(|user| (user.job.id, identity(user))).collect();
    let mut seen = BTreeSet::new();
    let mut left = Vec::new();
    for owner in users {
        let own = identity(&owner);
        let is_gone_or_used = matches!(
            owner.slot,
            Ok(None | Some(ServerLeftover { is_in_use: true, .. }))
        );
        if seen.insert(own.clone()) && owner.job.status.is_terminal() && !is_gone_or_used {
            let sharing = identities
                .iter()
                .filter(|(_, other)| *other == own || other.is_err());
            let jobs = sharing.map(|(job, _)| *job).collect();
            left.push(LeftSlot { owner, jobs });
        }
    }
    left
}

impl LeftSlot {
    /// Why it stays even when all retained checkpoints are deleted.
    fn reason_to_keep(&self, state: &State) -> Option<String> {
        if let Err(error) = &self.owner.slot {
            return Some(error.to_string());
        }
        let mut jobs = self.jobs.iter().filter_map(|id| state.jobs.get(id));
        // Otherwise it may be another program's.
        if jobs.clone().all(|job| job.checkpoint_stats.completed == 0) {
            return Some("no job has completed a checkpoint with it; drop it in the database".to_owned());
        }
        jobs.find_map(|job| match state.reason_to_keep(job.id) {
            Some(reason) => Some(format!("job {} may need it: {reason}", job.id)),
            None if has_savepoint(job) => Some(format!(
                "a savepoint of job {} may need it; drop it in the database",
                job.id
            )),
            None => None,
        })
    }
}

/// Whether the job has written a savepoint, or has not got past the one that it starts from.
fn has_savepoint(job: &Job) -> bool {
    job.operations
        .iter()
        .any(|operation| match operation.request.kind {
            OperationKind::Savepoint { .. } => true,
            OperationKind::Restore { .. } => job.checkpoint_stats.completed == 0,
            _ => false,
        })
}

/// One entry for the slots of which a job is the owner.
fn entry(state: &State, id: JobId, slots: &[LeftSlot]) -> Leftover {
    let own: Vec<&LeftSlot> = slots.iter().filter(|slot| slot.owner.job.id == id).collect();
    let found: Vec<&ServerLeftover> = own
        .iter()
        .filter_map(|slot| slot.owner.slot.as_ref().ok()?.as_ref())
        .collect();
    let descriptions: Vec<&str> = found.iter().map(|slot| slot.description.as_str()).collect();
    let job = state.jobs.get(&id);
    Leftover {
        id: format!("{id}{SLOTS_SUFFIX}"),
        name: job.map(|job| job.name.clone()),
        state: job.map_or("FORGOTTEN", |job| job.status.as_str()).to_owned(),
        objects: own.len() as u64,
        bytes: found.iter().map(|slot| slot.bytes).sum(),
        description: (!found.is_empty()).then(|| descriptions.join(" and ")),
        kept_because: own.iter().find_map(|slot| slot.reason_to_keep(state)),
    }
}

fn entries(state: &State, slots: &[LeftSlot]) -> Vec<Leftover> {
    let owners: BTreeSet<JobId> = slots.iter().map(|slot| slot.owner.job.id).collect();
    owners.into_iter().map(|id| entry(state, id, slots)).collect()
}

/// One entry for each ended job that has left slots.
pub(super) async fn list(api: &Api) -> Vec<Leftover> {
    let slots = left_slots(api, |_| true).await;
    entries(&api.deps.handle.state(), &slots)
}

/// Why a slot stays until a retained checkpoint is deleted.
fn retained_checkpoint(state: &State, slots: &[LeftSlot]) -> Option<String> {
    let mut jobs = slots
        .iter()
        .flat_map(|slot| &slot.jobs)
        .filter_map(|id| state.jobs.get(id));
    let job = jobs.find(|job| job.latest_restorable().is_some())?;
    Some(format!(
        "job {} can resume from it; delete that job's leftovers first",
        job.id
    ))
}

/// Drops the slots of a job, unless something may resume from one.
pub(super) async fn delete(api: &Api, id: JobId) -> Leftover {
    let mut slots = left_slots(api, move |job| job == id).await;
    slots.retain(|slot| slot.owner.job.id == id);
    let state = api.deps.handle.state();
    let mut leftover = entry(&state, id, &slots);
    leftover.kept_because = leftover.kept_because.or(retained_checkpoint(&state, &slots));
    for slot in &slots {
        if leftover.kept_because.is_none() {
            let dropped = ask(api, &slot.owner.table, |source| source.delete_leftover()).await;
            leftover.kept_because = dropped.err().map(|error| error.to_string());
        }
    }
    if leftover.kept_because.is_none() {
        api.retaining_slots
            .0
            .lock()
            .retain(|known| known.id != leftover.id);
    }
    leftover
}

/// Checks the slots while this coordinator leads, for as long as it is polled.
pub(super) async fn watch_slots(api: Arc<Api>) {
    let leadership = api.deps.handle.watch_leadership();
    // Ended jobs without a slot, or whose login is refused. Their servers are not asked again for their sake.
    let mut settled: BTreeSet<JobId> = BTreeSet::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let is_leader = leadership.borrow().is_leader;
        let mut found = Vec::new();
        if is_leader {
            let state = api.deps.handle.state();
            // A slot may still be in use just after its job's end.
            let until_ms = api.deps.clock.now_ms().saturating_sub(millis(CHECK_INTERVAL));
            let mut slots = left_slots(&api, |job| !settled.contains(&job)).await;
            slots.retain(
                |slot| !matches!(&slot.owner.slot, Err(error) if error.kind != ConnectorErrorKind::Io),
            );
            let ended = state
                .jobs
                .values()
                .filter(|job| job.status.is_terminal() && job.status_ms < until_ms);
            let owns_none = |id: &JobId| slots.iter().all(|slot| slot.owner.job.id != *id);
            settled = ended.map(|job| job.id).filter(owns_none).collect();
            found = entries(&state, &slots);
        }
        *api.retaining_slots.0.lock() = found;
    }
}

/// One for each ended job whose slots retain much WAL.
pub(super) fn problems(api: &Api) -> Vec<ProblemInfo> {
    let slots = api.retaining_slots.0.lock().clone();
    let problem = |slots: &Leftover| {
        let job = slots.id.strip_suffix(SLOTS_SUFFIX)?;
        Some(ProblemInfo {
            kind: "slot-retains-wal",
            severity: "warning",
            message: format!(
                "job '{}' has ended, and PostgreSQL keeps {} of WAL for {}",
                slots.name.as_ref()?,
                format_bytes(slots.bytes),
                slots.description.as_ref()?
            ),
            advice: format!(
                "resume the job, or give it up with `holdfast checkpoints leftovers {job} --delete`"
            ),
            jid: Some(job.to_owned()),
            ..ProblemInfo::default()
        })
    };
    let large = slots.iter().filter(|slots| slots.bytes >= PROBLEM_BYTES_MIN);
    large.filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::super::view::fixture;
    use super::*;
    use holdfast_machine::state::JobStatus::{self, Canceled, Running};

    /// The owners of the slots that these jobs leave, with the reason to keep each. A job names the slot of a server, which is
    /// 0 if it cannot be asked.
    fn left(jobs: &[(JobStatus, u8)], checkpoints: u64) -> Vec<(u128, String)> {
        let (mut state, _) = fixture::running();
        let mut users = Vec::new();
        for (id, (status, server)) in (1000..).zip(jobs) {
            let mut job = Job::clone(&state.jobs[&fixture::JOB]);
            job.id = JobId(id);
            job.status = *status;
            job.checkpoints.clear();
            job.checkpoint_stats.completed = checkpoints;
            let job = Arc::new(job);
            state.jobs.insert(job.id, Arc::clone(&job));
            let slot = match server {
                0 => Err(ConnectorError::io("no answer".to_owned())),
                _ => Ok(Some(ServerLeftover {
                    identity: server.to_string(),
                    description: String::new(),
                    bytes: 1,
                    is_in_use: false,
                })),
            };
            let table = TableSpec::default();
            users.push(SlotUser { job, table, slot });
        }
        let slots = without_users(users).into_iter();
        slots
            .map(|slot| {
                (
                    slot.owner.job.id.0 - 1000,
                    slot.reason_to_keep(&state).unwrap_or_default(),
                )
            })
            .collect()
    }

    #[test]
    fn a_slot_belongs_to_its_last_job_and_is_kept_in_doubt() {
        let free = |job: u128| (job, String::new());
        assert!(left(&[(Running, 1), (Canceled, 1)], 1).is_empty());
        assert_eq!(left(&[(Running, 2), (Canceled, 1), (Canceled, 1)], 1), [free(1)]);
        assert_eq!(left(&[(Canceled, 1), (Canceled, 2)], 1), [free(0), free(1)]);
        assert!(
            left(&[(Running, 0), (Canceled, 1)], 1)[0]
                .1
                .ends_with("it has not ended")
        );
        assert_eq!(left(&[(Canceled, 0)], 1)[0].1, "no answer");
        assert!(left(&[(Canceled, 1)], 0)[0].1.starts_with("no job has completed"));
    }
}
