//! Waits until a machine's processes have taken their place, and reports the result.

use super::contact::{CONTACT_TIMEOUT, ClusterContact, ContactError};
use super::home::MachineHome;
use super::network::{machine_name, typed};
use super::services::{failure, where_logs_are};
use super::settings::MachineFile;
use crate::error::CliError;
use crate::output::console::print;
use crate::output::plural;
use holdfast_common::config::{address, options};
use holdfast_rest::client::{AttemptOutcome, RestClient, RestRequest};
use holdfast_rest::model::MachinesOverview;
use std::time::Duration;
use tokio::time::{Instant, sleep};

pub(super) const MACHINES_PATH: &str = "/v1/machines";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A new member first receives the whole state.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn own_rest(file: &MachineFile) -> Result<String, CliError> {
    let settings = file.settings();
    Ok(address::join(
        &settings.get(&options::REST_ADDRESS)?,
        settings.get(&options::REST_PORT)?,
    ))
}

/// What the machine still waits for; `None` once it has its place.
fn missing(cluster: &MachinesOverview, file: &MachineFile) -> Result<Option<String>, CliError> {
    let rpc = file.rpc()?;
    if let Some(id) = file.coordinator() {
        match cluster.members.iter().find(|member| member.id == id) {
            Some(member) if member.rpc != rpc => {
                return Err(CliError::error(format!(
                    "coordinator {id} is on {} now: run `holdfast join {} --token-file join.token` on this machine to give it \
                     a new role",
                    machine_name(&member.rpc),
                    typed(&member.rest)
                )));
            }
            Some(member) if member.is_voter && !member.is_away => {}
            None if cluster.waiting.contains(&rpc) => {}
            _ => return Ok(Some(format!("coordinator {id} is not voting"))),
        }
    }
    let worker = file.settings().get(&options::TM_RESOURCE_ID)?;
    Ok((cluster.workers.get(&worker) != Some(&true)).then(|| format!("worker {worker} is not attached")))
}

/// Waits until the worker is attached, and the coordinator votes or waits for its partner.
pub(super) async fn wait(
    home: &MachineHome,
    file: &MachineFile,
    contact: &ClusterContact<'_>,
) -> Result<MachinesOverview, CliError> {
    let started = Instant::now();
    loop {
        let reason = match contact
            .get::<MachinesOverview>(MACHINES_PATH, Duration::ZERO)
            .await
        {
            Ok((_, cluster)) => {
                // The partner is added a moment later, and the number of voters is even until then.
                let is_changing = cluster.is_growing || cluster.members.iter().any(|member| !member.is_voter);
                match missing(&cluster, file)? {
                    Some(reason) => reason,
                    None if is_changing && started.elapsed() < CONTACT_TIMEOUT => String::new(),
                    None => return Ok(cluster),
                }
            }
            Err(error) => error.to_string(),
        };
        if let Some(failure) = failure(home, file) {
            return Err(CliError::error(failure));
        }
        if started.elapsed() > START_TIMEOUT {
            return Err(CliError::error(format!(
                "timed out after {} s: {reason}. This machine's processes keep trying; {}",
                START_TIMEOUT.as_secs(),
                where_logs_are(home)
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The cluster, after a machine that was set up before has been started. `None` if its coordinator runs and waits for the others,
/// as it does when the machines of a stopped cluster are started one by one.
pub(super) async fn after_restart(
    home: &MachineHome,
    file: &MachineFile,
    contact: &ClusterContact<'_>,
) -> Result<Option<(String, MachinesOverview)>, CliError> {
    let error = match contact.get(MACHINES_PATH, CONTACT_TIMEOUT).await {
        Ok(answer) => return Ok(Some(answer)),
        Err(error @ (ContactError::Unreachable(_) | ContactError::NoLeader(_))) => error,
        Err(error) => return Err(error.into()),
    };
    if let Some(failure) = failure(home, file) {
        return Err(CliError::error(failure));
    }
    if file.coordinator().is_none() || !responds(contact.client, &own_rest(file)?).await {
        return Err(CliError::from(error).context("this machine's processes run and keep trying"));
    }
    print(
        "this machine's processes run, and wait for a leader: start the cluster's other machines\n\
         if this machine was replaced, run `holdfast join` here instead, with the address of a running one\n",
    );
    Ok(None)
}

/// Whether a coordinator serves, with or without a leader.
async fn responds(client: &RestClient, rest: &str) -> bool {
    let request = RestRequest::get("/v1/machines?stale=true");
    let outcome = client.send_once(rest, &request, CONTACT_TIMEOUT).await;
    matches!(outcome, AttemptOutcome::Response { status, .. } if status.is_success())
}

/// Prints what runs here, and what the cluster has.
pub(super) fn report(home: &MachineHome, file: &MachineFile, cluster: &MachinesOverview) {
    let is_member = |id| cluster.members.iter().any(|member| member.id == id);
    let role = match file.coordinator() {
        Some(id) if is_member(id) => format!("coordinator {id}, which votes, and a worker"),
        Some(id) => format!(
            "a worker, and coordinator {id}, which waits for the next machine to keep the number of voters odd"
        ),
        None => "a worker".to_owned(),
    };
    let voters = cluster.members.iter().filter(|member| member.is_voter).count();
    let workers = cluster
        .workers
        .values()
        .filter(|is_attached| **is_attached)
        .count();
    print(&format!(
        "{} runs {role}\nthe cluster has {} and {}\nthe settings are in {}; {}\n",
        file.host().unwrap_or_default(),
        plural(voters, "voter"),
        plural(workers, "worker"),
        home.settings_path().display(),
        where_logs_are(home)
    ));
    if let MachineHome::Directory(dir) = home {
        print(&format!(
            "`holdfast down --dir {}` stops this machine; repeat this command to start it, also after a reboot. It \
             needs no copied token then\n",
            dir.display()
        ));
    }
}

/// Says so if the user's settings change those of a process that keeps running.
pub(super) fn note_changes(before: &MachineFile, given: &holdfast_common::config::Configuration) {
    let before = before.settings().to_pairs();
    let changed = given
        .iter()
        .filter(|(key, value)| before.get(*key).is_none_or(|old| old != value));
    let changed: Vec<&str> = changed.map(|(key, _)| key).collect();
    if !changed.is_empty() {
        notify!(
            "note: a running process gets the new value of {} at its next start",
            changed.join(", ")
        );
    }
}
