//! The manual's ways to a cluster of several machines, on network namespaces.

mod credentials;

use anyhow::{Context, Result, ensure};
use std::time::Instant;
use test_kit::binary;
use test_kit::lan::{Host, Lan, with_lan};
use test_kit::rest::{Access, Call, Rest};
use test_kit::scenario::Running;
use test_kit::wait::{self, SOON};

/// The user, who gives each new machine one secret and one command.
struct Installer<'a> {
    lan: &'a Lan,
    commands: usize,
}

impl Installer<'_> {
    fn init(&mut self) -> Result<Host> {
        let host = self.lan.add_host()?;
        let said = host.set_up(&format!("init --storage {}", self.lan.storage()))?;
        self.commands += 1;
        said.expect_text(&format!("holdfast join {}", host.address))?;
        self.lan.ask(&[&host]);
        self.lan.use_keys_of(&host)?;
        Ok(host)
    }

    fn join(&mut self, member: &Host, secret: &str, flags: &str) -> Result<Host> {
        let host = self.lan.add_host()?;
        host.copy_key(member, secret)?;
        let said = host.set_up(&format!("join {} --token-file {secret} {flags}", member.address))?;
        self.commands += 1;
        println!("    {} has joined in {:?}", host.address, said.took);
        Ok(host)
    }
}

/// The job still commits rows, and none of its tasks has restarted.
fn check_undisturbed(lan: &Lan, job: &Running, step: &str) -> Result<()> {
    lan.cluster
        .wait_checkpoints(&job.id, 2)
        .context(step.to_owned())?;
    job.raw.wait_growth(SOON).context(step.to_owned())?;
    job.check_untouched(&lan.cluster).context(step.to_owned())
}

/// Both passes of the manual. The first machine generates the key, and the last one runs only a worker.
fn rotate(lan: &Lan, hosts: &[&Host]) -> Result<()> {
    let key = |host: &Host, arguments: &str| host.run(&format!("key {arguments} {}", host.keys().display()));
    key(hosts[0], "add")?.expect_code(0)?;
    let early = key(hosts[0], "retire")?;
    ensure!(
        early.code != Some(0),
        "the other machines lack the new key: {early}"
    );
    for (position, host) in hosts.iter().enumerate().skip(1) {
        let secret = if position + 1 == hosts.len() {
            "worker.token"
        } else {
            "join.token"
        };
        host.copy_key(hosts[0], secret)?;
        key(host, &format!("add --token-file {secret}"))?.expect_code(0)?;
    }
    for host in hosts {
        key(host, "retire")?.expect_code(0)?;
    }
    lan.use_keys_of(hosts[0])
}

#[test]
#[ignore = "needs root"]
fn a_cluster_grows_loses_machines_and_rotates_its_key_under_a_job() -> Result<()> {
    with_lan(&std::env::temp_dir(), "machines", |lan| {
        let mut installer = Installer { lan, commands: 0 };
        let first = installer.init()?;
        lan.check_members(&[&first], &[&first])?;
        let second = installer.join(&first, "join.token", "")?;
        lan.check_members(&[&first], &[&first, &second])?;
        // It takes the only slots of these two machines, so its rows cross the network.
        let mut job = Running::start_endless(&lan.cluster)?;
        ensure!(job.first.by_worker().len() == 2, "{:?}", job.first);

        let third = installer.join(&first, "join.token", "")?;
        lan.check_members(&[&first, &second, &third], &[&first, &second, &third])?;
        check_undisturbed(lan, &job, "three machines")?;

        third.lose()?;
        let spare = installer.join(&second, "join.token", &format!("--replace {}", third.address))?;
        lan.wait_members(&[&first, &second, &spare], &[&first, &second, &spare])?;
        check_undisturbed(lan, &job, "a replaced machine")?;

        let fourth = installer.join(&first, "join.token", "--coordinators 5")?;
        lan.check_members(&[&first, &second, &spare], &[&first, &second, &spare, &fourth])?;
        let fifth = installer.join(&spare, "join.token", "--coordinators 5")?;
        let worker = installer.join(&first, "worker.token", "")?;
        let all = [&first, &second, &spare, &fourth, &fifth, &worker];
        let voters = &all[..5];
        lan.check_members(voters, &all)?;
        ensure!(!worker.keys().join("admin.token").exists());
        check_undisturbed(lan, &job, "five voters and a worker")?;

        let laptop = lan.add_host()?;
        let connect = |member: &Host| {
            laptop.copy_key(member, "admin.token")?;
            laptop
                .run(&format!("connect {} --token-file admin.token", member.address))?
                .expect_code(0)
        };
        connect(&first)?;

        let lost_at = Instant::now();
        first.lose()?;
        lan.ask(&voters[1..]);
        job.first = wait::until("the job to leave the lost machine", SOON, || {
            let now = lan.cluster.wait_running(&job.id)?;
            Ok((now.restarts > 0 && !now.by_worker().contains_key(&first.address)).then_some(now))
        })?;
        job.raw.wait_growth(SOON)?;
        println!(
            "    rows again {:?} after the loss of the first machine",
            lost_at.elapsed()
        );
        ensure!(lan.cluster.job(&job.id)?.restarts == 1, "{:?}", job.first);
        // The laptop and the worker were only given the lost machine's address.
        laptop.run("jobs")?.expect_code(0)?.expect_text("numbers")?;
        worker.kill_all()?;
        worker.set_up(&format!("join {} --token-file worker.token", first.address))?;
        lan.wait_members(voters, &all[1..])?;
        // The job may have moved to that worker.
        lan.cluster.wait_checkpoints(&job.id, 2)?;
        job.first = lan.cluster.wait_running(&job.id)?;

        // A rotation waits for every coordinator.
        let successor = installer.join(&fifth, "join.token", &format!("--replace {}", first.address))?;
        ensure!(
            installer.commands == 8,
            "eight machines took {} commands",
            installer.commands
        );
        let all = [&second, &spare, &fourth, &fifth, &successor, &worker];
        let voters = &all[..5];
        lan.wait_members(voters, &all)?;

        let latecomer = lan.add_host()?;
        latecomer.copy_key(&second, "join.token")?;
        latecomer.copy_key(&second, "worker.token")?;
        let old_token = Access::of_admin(&second.keys())?.token;
        rotate(lan, &all)?;
        let outdated = Rest::new()?;
        outdated.set_access(Access {
            token: old_token,
            ..Access::of_admin(&second.keys())?
        });
        for host in voters {
            wait::until_true(format!("{} to refuse the old token", host.address), SOON, || {
                Ok(outdated
                    .call_at(&host.rest(), &Call::get("/v1/jobs"), SOON)?
                    .status
                    == 401)
            })?;
        }
        for secret in ["join.token", "worker.token"] {
            let join = format!("join {} --token-file {secret}", second.address);
            latecomer.run(&latecomer.setup_arguments(&join))?.expect_code(2)?;
        }
        lan.check_members(voters, &all)?;
        check_undisturbed(lan, &job, "a rotated key")?;

        // A new job opens new connections, with the new certificates.
        connect(&second)?;
        let query = "SET 'parallelism.default' = '3';
            CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '4711');
            SELECT COUNT(*) FROM t;";
        std::fs::write(laptop.home.join("query.sql"), query)?;
        laptop
            .run("sql -f query.sql")?
            .expect_code(0)?
            .expect_text("4711")?;
        job.cancel(&lan.cluster)
    })
}

#[test]
#[ignore = "needs root"]
fn the_first_machine_founds_no_second_cluster_and_learns_of_its_replacement() -> Result<()> {
    with_lan(&std::env::temp_dir(), "first-machine", |lan| {
        let mut installer = Installer { lan, commands: 0 };
        let first = installer.init()?;
        let second = installer.join(&first, "join.token", "")?;
        let third = installer.join(&first, "join.token", "")?;
        lan.ask(&[&second, &third]);
        let replace = format!("--replace {}", first.address);
        let init = first.setup_arguments("init");
        let coordinator = "coordinator --config holdfast-data/conf/holdfast.yaml";

        // The disk is not mounted, and systemd or the user starts the machine.
        first.kill_all()?;
        let (mounted, unmounted) = (
            first.home.join("holdfast-data/coordinator"),
            first.home.join("disk"),
        );
        std::fs::rename(&mounted, &unmounted)?;
        first.run(coordinator)?.expect_code(3)?.expect_text(&replace)?;
        first.run(&init)?.expect_code(2)?.expect_text(&replace)?;

        let successor = installer.join(&second, "join.token", &replace)?;
        if mounted.exists() {
            std::fs::remove_dir_all(&mounted)?;
        }
        std::fs::rename(&unmounted, &mounted)?;
        let removed = first.run(coordinator)?.expect_code(5)?;
        removed.expect_text("holdfast join")?;
        ensure!(!removed.to_string().contains("holdfast members"), "{removed}");
        first.run(&init)?.expect_code(1)?.expect_text("holdfast join")?;
        first.set_up(&format!("join {} --token-file join.token", second.address))?;
        lan.wait_members(
            &[&second, &third, &successor],
            &[&first, &second, &third, &successor],
        )
    })
}

#[test]
#[ignore = "needs root"]
fn a_first_machine_with_an_empty_disk_replaces_itself() -> Result<()> {
    with_lan(&std::env::temp_dir(), "empty-disk", |lan| {
        let mut installer = Installer { lan, commands: 0 };
        let first = installer.init()?;
        let second = installer.join(&first, "join.token", "")?;
        let third = installer.join(&first, "join.token", "")?;
        lan.ask(&[&second, &third]);
        first.kill_all()?;
        std::fs::remove_dir_all(first.home.join("holdfast-data/coordinator"))?;
        first.set_up(&format!(
            "join {} --token-file join.token --replace {}",
            second.address, first.address
        ))?;
        let all = [&first, &second, &third];
        lan.wait_members(&all, &all)
    })
}

#[test]
#[ignore = "needs root"]
fn a_fixed_list_of_peers_needs_one_file_and_one_secret() -> Result<()> {
    with_lan(&std::env::temp_dir(), "fixed-list", |lan| {
        let hosts = [lan.add_host()?, lan.add_host()?, lan.add_host()?, lan.add_host()?];
        let hosts = hosts.each_ref();
        let coordinators = &hosts[..3];
        let config = format!("--config {}", lan.write_fixed_config(coordinators, "")?);
        let refusal = hosts[0].run(&format!("coordinator {config}"))?.expect_code(2)?;
        refusal.expect_text("holdfast key create")?;

        lan.write_fixed_config(coordinators, "security.key-file: join.token")?;
        hosts[0]
            .run(&format!("key create {}", hosts[0].keys().display()))?
            .expect_code(0)?;
        let mut processes = Vec::new();
        for host in hosts {
            host.copy_key(hosts[0], "join.token")?;
            processes.push(host.start(&binary::holdfast()?, "worker", &config)?);
        }
        for host in coordinators {
            processes.push(host.start(&binary::holdfast()?, "coordinator", &config)?);
        }
        lan.ask(coordinators);
        lan.use_keys_of(hosts[0])?;
        lan.wait_members(coordinators, &hosts)?;
        for host in coordinators {
            wait::until("a follower to reach the leader", SOON, || {
                lan.cluster
                    .rest()
                    .call_at(&host.rest(), &Call::get("/v1/jobs"), SOON)?
                    .ok()
                    .map(Some)
            })?;
        }
        Running::start_endless(&lan.cluster)?.cancel(&lan.cluster)
    })
}

#[test]
#[ignore = "needs root"]
fn machines_recover_from_lost_disks_and_start_again_afterwards() -> Result<()> {
    with_lan(&std::env::temp_dir(), "recovery", |lan| {
        let mut installer = Installer { lan, commands: 0 };
        let first = installer.init()?;
        let second = installer.join(&first, "join.token", "")?;
        let third = installer.join(&first, "join.token", "")?;
        let job = Running::start_endless(&lan.cluster)?;
        lan.cluster.wait_checkpoints(&job.id, 2)?;
        let all = [&first, &second, &third];
        all.iter().try_for_each(|host| host.kill_all())?;
        for host in all {
            std::fs::remove_dir_all(host.home.join("holdfast-data/coordinator"))?;
        }

        let settings = second.home.join("holdfast-data/conf/holdfast.yaml");
        let text = std::fs::read_to_string(&settings)?;
        let (own_lines, _) = text
            .split_once("# Below this line")
            .context("no generated lines")?;
        std::fs::write(&settings, own_lines)?;
        let init = format!("init --storage {}", lan.storage());
        let join = format!(
            "join {} --token-file holdfast-data/keys/join.token",
            second.address
        );
        second.set_up(&init)?;
        first.set_up(&join)?;
        third.set_up(&join)?;
        lan.ask(&all);
        lan.wait_members(&all, &all)?;
        second.run("recover")?.expect_code(0)?.expect_text("numbers")?;
        lan.cluster.wait_checkpoints(&job.id, 2)?;

        for (host, command) in [(&third, &join), (&second, &init)] {
            host.kill_all()?;
            host.set_up(command)?;
            lan.wait_members(&all, &all)?;
        }
        job.raw.wait_growth(SOON).map(drop)
    })
}
