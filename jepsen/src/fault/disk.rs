//! Faults of disks: lost power, failing and slow syncs, no space, no answer, a flipped bit. Each coordinator has a disk;
//! workers share one, with their sinks' files and the checkpoints in files. Who only reads there notices lost power alone.

use super::effects::waits_for_disk;
use super::process::{installed, is_coordinator};
use super::resolve::Disks;
use super::{FaultContext, Outcome, skipped};
use crate::check::events::note;
use crate::cluster::{Start, sync_delay_file};
use crate::env::disk as images;
use crate::plan::Target;
use anyhow::{Context, Result};
use holdfast_drill::seed::Stream;
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Bytes that are left of a full disk.
const LEFT: u64 = 16 * 1024;
/// Bytes of a torn write that never reached the disk.
const TORN: u64 = 512;
/// How long a coordinator may take to open its data, before it counts as started whether it answers or not.
const OPENS_WITHIN: Duration = Duration::from_secs(20);

/// Why nothing happens where all live on the machine's own disk.
const NO_DISKS: &str = "nodes have no disks of their own here";
/// Why nothing happens while another fault has a disk, or who lives there.
const NOT_FREE: &str = "no such node is free, or its disk is not";

fn have_disks(tools: &FaultContext, met: &Disks) -> bool {
    let env = tools.cluster.env();
    met.disks.iter().all(|name| env.disk(name).is_some())
}

/// Every worker meets the power loss of a disk that they share; others that of their own.
pub(super) fn power_loss(tools: &FaultContext, target: &Target, torn: bool) -> Result<Outcome> {
    let met = tools.disks_of(target);
    if !have_disks(tools, &met) {
        return skipped(NO_DISKS);
    }
    let Some(lease) = tools.lease_disks(&met) else {
        return skipped(NOT_FREE);
    };
    lose_power(tools, &met.nodes, &met.disks, torn)?;
    let (own, names) = (tools.clone(), met.nodes.clone());
    let heal = move || {
        for name in &names {
            own.cluster.start_node(name, Start::default())?;
        }
        Ok(Some(true))
    };
    let detail = format!("disks {}", met.disks.join(", "));
    Ok(installed(met.nodes, detail, heal, Some(lease)))
}

/// Power goes everywhere at once: first the disks, so that nothing more is written, then the processes.
pub(super) fn lose_power(
    tools: &FaultContext,
    targets: &[String],
    disks: &[String],
    torn: bool,
) -> Result<()> {
    let cluster = &tools.cluster;
    for name in targets {
        cluster.expect_exit(name, true)?;
    }
    for name in disks {
        cluster.env().disk(name).context("disk")?.power_off()?;
    }
    for name in targets {
        cluster.signal(name, Signal::SIGKILL).ok();
    }
    for name in targets {
        cluster.kill(name)?;
    }
    for name in disks {
        cluster.env().power_on(name)?;
        if torn && is_coordinator(tools, name) {
            let log = cluster.env().data_dir(name);
            images::tear_log(
                &log,
                TORN,
                &mut Stream::new(tools.seed ^ cluster.context().now(), "torn"),
            )?;
        }
    }
    Ok(())
}

/// A process that is armed with a loss of power stops itself at its point, after saying so; its power is taken then.
pub(super) fn power_at_point(tools: &FaultContext, name: &str) -> Result<()> {
    let log = tools.logs.join(format!("{name}.inject"));
    loop {
        // Looked at once more after the end of the phase: a process must not be left standing at its point.
        let last = tools.stopping();
        let said = std::fs::read_to_string(&log).unwrap_or_default();
        if said.lines().any(|line| line.starts_with("fired ")) {
            break;
        }
        if last {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    let context = tools.cluster.context();
    // Others may write to the same disk: they lose power with it.
    let met = tools.disks_of(&Target::Node(name.to_owned()));
    let (all, disks) = match have_disks(tools, &met) {
        true => (met.nodes, met.disks),
        false => (vec![name.to_owned()], Vec::new()),
    };
    let event = |phase: Option<&str>| {
        let event = note(context.now(), "nemesis", "nemesis", "power-loss-at-point");
        let event = event.with("detail", format!("disks {}", disks.join(", ")));
        let event = event.with("outcome", "installed").with("targets", all.clone());
        phase.map_or(event.clone(), |phase| {
            event.with("phase", phase).with("effect", true)
        })
    };
    let mut lost = event(None);
    lose_power(tools, &all, &disks, false)?;
    lost = lost.with("until", context.now());
    context.record(lost);
    for name in &all {
        tools.cluster.start_node(name, Start::default())?;
    }
    context.record(event(Some("heal")));
    Ok(())
}

/// A process whose syncs fail or are slow, until it is started again without. A worker syncs its sinks' files and checkpoints.
pub(super) fn fsync(tools: &FaultContext, target: &Target, nth: u64, delay_us: u64) -> Result<Outcome> {
    let targets = tools.resolve(target);
    let Some(shim) = tools.shim.clone() else {
        return skipped("there is no library with faults of the disk");
    };
    let Some(lease) = tools.lease(&targets).filter(|_| !targets.is_empty()) else {
        return skipped("no such node is free");
    };
    let before = said_by_shim(tools, &targets);
    for name in &targets {
        let setting = match delay_us {
            0 => failing_sync(nth),
            _ => ("SHIM_FSYNC_DELAY_US", delay_us.to_string()),
        };
        // It may end when its sync fails, as it should.
        restart_with_shim(tools, name, &shim, setting, delay_us == 0)?;
    }
    let (own, names) = (tools.clone(), targets.clone());
    let heal = move || {
        let effect = said_by_shim(&own, &names) > before;
        for name in &names {
            own.cluster.kill(name)?;
            own.cluster.start_node(name, Start::default())?;
        }
        Ok(Some(effect))
    };
    let detail = if delay_us > 0 {
        format!("each sync {delay_us} us later")
    } else {
        format!("sync {nth} fails")
    };
    Ok(installed(targets, detail, heal, Some(lease)))
}

/// The setting of the library that makes the sync of this number fail.
pub(super) fn failing_sync(nth: u64) -> (&'static str, String) {
    ("SHIM_FAULT", format!("op=fsync,nth={nth},action=eio"))
}

/// Kills a process, and starts it with the library and one of its settings. `expected`: its end is no finding.
pub(super) fn restart_with_shim(
    tools: &FaultContext,
    name: &str,
    shim: &Path,
    setting: (&str, String),
    expected: bool,
) -> Result<()> {
    tools.cluster.kill(name)?;
    let variables = [
        ("LD_PRELOAD", shim.display().to_string()),
        ("SHIM_DIR", tools.cluster.env().work_dir().display().to_string()),
        ("SHIM_LOG", shim_log(tools, name).display().to_string()),
        setting,
    ];
    let start = Start {
        extra: variables
            .map(|(variable, value)| (variable.to_owned(), value))
            .into(),
        expected,
        ..Start::default()
    };
    tools.cluster.start_node(name, start)
}

/// Waits until a coordinator has opened its data, or has exited. On a jammed disk that takes a while.
pub(super) fn wait_until_open(tools: &FaultContext, name: &str) {
    let end = Instant::now() + OPENS_WITHIN;
    while tools.cluster.runs(name) && tools.cluster.status(name).is_none() && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Slows the syncs of running processes down, or makes them hang.
pub(super) fn slow_syncs(tools: &FaultContext, target: &Target, delay_ms: Option<u64>) -> Result<Outcome> {
    if tools.shim.is_none() {
        return skipped("there is no library with faults of the disk");
    }
    let targets = tools.resolve(target);
    let Some(lease) = tools.lease(&targets).filter(|_| !targets.is_empty()) else {
        return skipped(NOT_FREE);
    };
    let before = said_by_shim(tools, &targets);
    let delay_us = delay_ms.map_or(u64::MAX, |ms| ms * 1000);
    for name in &targets {
        std::fs::write(sync_delay_file(tools.cluster.env(), name), delay_us.to_string())?;
    }
    let (own, names) = (tools.clone(), targets.clone());
    let heal = move || {
        for name in &names {
            std::fs::remove_file(sync_delay_file(own.cluster.env(), name))?;
        }
        Ok(Some(said_by_shim(&own, &names) > before))
    };
    let detail = delay_ms.map_or("syncs hang".to_owned(), |ms| format!("each sync {ms} ms later"));
    Ok(installed(targets, detail, heal, Some(lease)))
}

fn shim_log(tools: &FaultContext, name: &str) -> PathBuf {
    tools.logs.join(format!("{name}.shim"))
}

/// How much the library has written of faults that fired, over all steps so far.
pub(super) fn said_by_shim(tools: &FaultContext, names: &[String]) -> u64 {
    let logs = names.iter().map(|name| std::fs::metadata(shim_log(tools, name)));
    logs.map(|log| log.map_or(0, |meta| meta.len())).sum()
}

pub(super) fn full(tools: &FaultContext, target: &Target) -> Result<Outcome> {
    let met = tools.disks_of(target);
    if !have_disks(tools, &met) {
        return skipped(NO_DISKS);
    }
    let Some(lease) = tools.lease_disks(&met) else {
        return skipped(NOT_FREE);
    };
    for name in &met.nodes {
        // Who cannot write may end: a coordinator always, a worker if a sync fails.
        tools.cluster.expect_exit(name, true)?;
    }
    let mut taken = 0;
    for name in &met.disks {
        taken += tools.cluster.env().disk(name).context("disk")?.fill(LEFT)?;
    }
    let detail = format!("{} MiB of ballast on {}", taken >> 20, met.disks.join(", "));
    let (own, names) = (tools.clone(), met.nodes.clone());
    let heal = move || {
        for name in &met.disks {
            own.cluster.env().disk(name).context("disk")?.empty()?;
        }
        for name in &met.nodes {
            own.cluster.expect_exit(name, false)?;
            if !own.cluster.runs(name) {
                own.cluster.kill(name)?;
                own.cluster.start_node(name, Start::default())?;
            }
        }
        Ok(Some(taken > 0))
    };
    Ok(installed(names, detail, heal, Some(lease)))
}

pub(super) fn stall(tools: &FaultContext, target: &Target, for_ms: u64) -> Result<Outcome> {
    let met = tools.disks_of(target);
    if !have_disks(tools, &met) {
        return skipped(NO_DISKS);
    }
    let Some(lease) = tools.lease_disks(&met) else {
        return skipped(NOT_FREE);
    };
    let longest = Duration::from_millis(for_ms) + Duration::from_secs(1);
    let mut stalls = Vec::new();
    for name in &met.disks {
        stalls.push(tools.cluster.env().disk(name).context("disk")?.stall(longest)?);
    }
    let (own, names) = (tools.clone(), met.nodes.clone());
    let heal = move || {
        // A process that has written since the beginning blocks until the end.
        let mut pids = names.iter().filter_map(|name| own.cluster.pid(name));
        let held = pids.any(waits_for_disk);
        drop(stalls);
        Ok(Some(held))
    };
    let detail = format!("frozen file system of {}", met.disks.join(", "));
    Ok(installed(met.nodes, detail, heal, Some(lease)))
}

/// What a coordinator that finds the damage does is its own affair, as long as nothing wrong is answered: it may refuse
/// to start. Then the bit is flipped back before it is started again.
pub(super) fn bit_flip(tools: &FaultContext, target: &Target, at: u64) -> Result<Outcome> {
    let mut targets = tools.resolve(target);
    targets.retain(|name| is_coordinator(tools, name) && tools.cluster.env().disk(name).is_some());
    let Some(lease) = tools.lease(&targets).filter(|_| targets.len() == 1) else {
        return skipped("no single node with a disk is free");
    };
    let name = targets[0].clone();
    tools.cluster.kill(&name)?;
    let mut random = Stream::new(tools.seed ^ at, "bit-flip");
    let flipped = images::flip_a_bit(&tools.cluster.env().data_dir(&name), &mut random)?;
    let start = Start {
        expected: true,
        ..Start::default()
    };
    tools.cluster.start_node(&name, start)?;
    let detail = format!(
        "{} byte {} bit {}",
        flipped.file.display(),
        flipped.offset,
        flipped.bit
    );
    let own = tools.clone();
    let heal = move || {
        wait_until_open(&own, &name);
        let refused = !own.cluster.runs(&name);
        if refused {
            own.cluster.kill(&name)?;
            images::flip(&flipped)?;
            own.cluster.start_node(&name, Start::default())?;
        } else {
            own.cluster.expect_exit(&name, false)?;
        }
        Ok(Some(true))
    };
    Ok(installed(targets, detail, heal, Some(lease)))
}
