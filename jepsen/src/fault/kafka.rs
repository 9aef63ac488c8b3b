//! Faults around Kafka: brokers that die or stand still, and workers that are caught in the middle of a transaction.

use super::process::{installed, start_all};
use super::rounds::wait_committed;
use super::{FaultContext, Lease, Outcome, skipped};
use crate::check::events::note;
use crate::env::switch::Switch;
use crate::env::trap::Trap;
use crate::env::{Net, Role};
use crate::kafka::Brokers;
use crate::plan::Target;
use crate::plan::rounds::Request;
use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a trap waits for its request.
const REQUEST: Duration = Duration::from_secs(3);
/// How long a caught worker waits for its successor.
const SUCCESSOR: Duration = Duration::from_secs(20);

/// The chosen broker, unless one is still starting: a second loss would stop Kafka for as long as that takes.
fn choose(tools: &FaultContext, number: u64) -> Option<(Arc<Brokers>, String)> {
    let brokers = tools
        .cluster
        .env()
        .brokers()
        .filter(|brokers| brokers.all_listen())?;
    Some((Arc::clone(brokers), tools.resolve(&Target::Broker(number)).pop()?))
}

pub(super) fn kill_broker(tools: &FaultContext, number: u64) -> Result<Outcome> {
    let Some((brokers, name)) = choose(tools, number) else {
        return skipped("a broker is still starting");
    };
    brokers.kill(&name)?;
    let context = tools.cluster.context();
    context.record(note(context.now(), &format!("node:{name}"), "cluster", "exit").with("expected", true));
    let heal = move || brokers.revive().map(|()| Some(true));
    Ok(installed(vec![name], "SIGKILL", heal, None))
}

pub(super) fn pause_broker(tools: &FaultContext, number: u64) -> Result<Outcome> {
    let Some((brokers, name)) = choose(tools, number) else {
        return skipped("a broker is still starting");
    };
    brokers.signal(&name, Signal::SIGSTOP)?;
    let targets = vec![name.clone()];
    let heal = move || brokers.signal(&name, Signal::SIGCONT).map(|()| Some(true));
    Ok(installed(targets, "SIGSTOP", heal, None))
}

fn switch(tools: &FaultContext) -> Result<&Switch> {
    match tools.cluster.env().net() {
        Some(Net::Switch(switch)) => Ok(switch),
        _ => bail!("requests can be held back in network namespaces only"),
    }
}

/// Cuts off the next worker that sends the request, before the request arrives.
fn catch(tools: &FaultContext, request: Request) -> Result<Option<(String, Lease)>> {
    let (env, switch) = (tools.cluster.env(), switch(tools)?);
    let workers = tools.places(Role::Worker);
    let ports = workers.iter().filter_map(|place| env.port(&place.name));
    switch.set_trap(Trap::new(request as u16, ports.collect()));
    let end = Instant::now() + REQUEST;
    while switch.caught().is_none() && Instant::now() < end && !tools.stopping() {
        std::thread::sleep(Duration::from_millis(2));
    }
    let caught = switch.caught().and_then(|port| {
        let name = env.places().get(port)?.name.clone();
        let lease = tools.lease(std::slice::from_ref(&name))?;
        Some((name, lease))
    });
    if caught.is_none() {
        switch.open_trap();
    }
    Ok(caught)
}

/// The worker lives on, unaware. The fault has had its effect only if the job committed without that worker.
pub(super) fn late(tools: &FaultContext, request: Request) -> Result<Outcome> {
    let Some((name, lease)) = catch(tools, request)? else {
        return skipped(format!("no free worker sent {request:?}"));
    };
    let own = tools.clone();
    let heal = move || {
        let overtaken = wait_committed(&own, SUCCESSOR);
        switch(&own)?.open_trap();
        Ok(Some(overtaken))
    };
    Ok(installed(
        vec![name],
        format!("held back at {request:?}"),
        heal,
        Some(lease),
    ))
}

/// The first commit of a checkpoint arrives after its sender's death; another worker has to do the rest.
pub(super) fn kill_committer(tools: &FaultContext) -> Result<Outcome> {
    let Some((name, lease)) = catch(tools, Request::EndTxn)? else {
        return skipped("no free worker committed");
    };
    let killed = tools.cluster.kill(&name);
    switch(tools)?.open_trap();
    killed.context("the committer")?;
    let (own, targets) = (tools.clone(), vec![name.clone()]);
    let heal = move || start_all(&own, &[name]).map(|()| Some(true));
    Ok(installed(targets, "SIGKILL at EndTxn", heal, Some(lease)))
}
