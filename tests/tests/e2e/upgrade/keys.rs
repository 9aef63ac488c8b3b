//! An open cluster of the last release, on three machines, gets its key in the rolling upgrade.

use super::{LAST_RELEASE, released};
use anyhow::{Result, ensure};
use holdfast_common::features::FEATURE_LEVEL;
use nix::sys::signal::Signal;
use std::path::Path;
use test_kit::binary;
use test_kit::daemon::Daemon;
use test_kit::lan::with_lan;
use test_kit::rest::{Call, Rest};
use test_kit::scenario::Running;
use test_kit::wait::{self, LATER, SOON};

const KEY: &str = "-Dsecurity.key-file=join.token";

#[test]
#[ignore = "needs a released binary and root"]
fn an_open_cluster_is_closed_without_a_stop() -> Result<()> {
    let (old, new) = (released(LAST_RELEASE)?, binary::holdfast()?);
    with_lan(&std::env::temp_dir(), "upgrade-keys", |lan| {
        let cluster = &lan.cluster;
        let hosts = [lan.add_host()?, lan.add_host()?, lan.add_host()?];
        let hosts = hosts.each_ref();
        let config = lan.write_fixed_config(&hosts, "")?;
        let start = |role: &str, index: usize, program: &Path, key: &str| {
            let address = &hosts[index].address;
            let own = match role {
                "coordinator" => format!(
                    "-Dhigh-availability.raft.id={} -Drest.address={address}",
                    index + 1
                ),
                _ => format!("-Dtaskmanager.host={address} -Dtaskmanager.resource-id=worker-{index}"),
            };
            hosts[index].start(program, role, &format!("--config {config} {own} {key}"))
        };
        let start_old = |role| {
            (0..3)
                .map(|index| start(role, index, &old, ""))
                .collect::<Result<Vec<_>>>()
        };
        let (mut coordinators, mut workers) = (start_old("coordinator")?, start_old("worker")?);
        lan.ask(&hosts);
        lan.wait_members(&hosts, &hosts)?;
        let mut job = Running::start_endless(cluster)?;

        let plain = Rest::new()?;
        let restart = |processes: &mut [Daemon], role: &str, index: usize, key: &str| {
            let process = &mut processes[index];
            process.signal(Signal::SIGTERM)?;
            wait::until_true("the end of the old process", LATER, || Ok(!process.is_running()))?;
            *process = start(role, index, &new, key)?;
            wait::until_true(format!("{role} {index} to be back"), SOON, || {
                // Clients without a token are served throughout, by every coordinator.
                plain
                    .call_at(&hosts[index].rest(), &Call::get("/v1/jobs"), SOON)?
                    .ok()?;
                let mut listed = lan.view()?["workers"]
                    .as_array()
                    .cloned()
                    .unwrap_or_default()
                    .into_iter();
                Ok(role == "coordinator" || listed.any(|worker| worker["pid"] == process.pid()))
            })?;
            lan.wait_members(&hosts, &hosts)
        };
        let enable = || {
            let mut command = hosts[0].command(&new, &format!("features enable --rest {}", hosts[0].rest()));
            command.env("HOLDFAST_TOKEN_FILE", hosts[0].keys().join("admin.token"));
            binary::run_command(command, "features enable".to_owned(), LATER)
        };
        let problems = || anyhow::Ok(cluster.rest().get("/v1/problems", SOON)?.to_string());

        hosts[0]
            .run(&format!("key create {}", hosts[0].keys().display()))?
            .expect_code(0)?;
        for (index, host) in hosts.iter().enumerate() {
            host.copy_key(hosts[0], "join.token")?;
            // The last one first starts with its unchanged configuration.
            restart(
                &mut coordinators,
                "coordinator",
                index,
                if index == 2 { "" } else { KEY },
            )?;
            cluster.wait_checkpoints(&job.id, 2)?;
        }
        restart(&mut coordinators, "coordinator", 2, KEY)?;
        job.raw.wait_growth(SOON)?;
        job.check_untouched(cluster)?;

        for (index, key) in [(0, KEY), (1, KEY), (2, "")] {
            restart(&mut workers, "worker", index, key)?;
            cluster.wait_running(&job.id)?;
            job.raw.wait_growth(SOON)?;
        }
        enable()?.expect_code(1)?.expect_text("worker-2")?;
        ensure!(problems()?.contains("cluster-open"), "{}", problems()?);
        restart(&mut workers, "worker", 2, KEY)?;
        cluster.wait_running(&job.id)?;
        cluster.wait_checkpoints(&job.id, 2)?;

        job.first = cluster.wait_running(&job.id)?;
        enable()?.expect_code(0)?;
        lan.use_keys_of(hosts[0])?;
        for host in hosts {
            wait::until_true(format!("the end of plain text at {}", host.address), SOON, || {
                Ok(plain
                    .call_at(&host.rest(), &Call::get("/v1/jobs"), SOON)?
                    .status
                    .is_client_error())
            })?;
            plain.call_at(&host.rest(), &Call::get("/health"), SOON)?.ok()?;
        }
        ensure!(lan.view()?["feature_level"] == FEATURE_LEVEL);
        wait::until_true("the end of the problem", SOON, || {
            Ok(!problems()?.contains("cluster-open"))
        })?;
        lan.wait_members(&hosts, &hosts)?;
        cluster.wait_checkpoints(&job.id, 2)?;
        job.check_untouched(cluster)?;

        let stranger = lan.add_host()?;
        let keyless = format!("worker --config {config} -Dtaskmanager.host={}", stranger.address);
        stranger.run(&keyless)?.expect_code(2)?;
        job.cancel(cluster)
    })
}
