//! `jepsen joins`: kills processes during `init` and `join`, repeats the commands, and checks the voters and the writes.

use crate::cli::Total;
use crate::plan::Mode;
use crate::runner::Runner;
use anyhow::{Context, Result, ensure};
use clap::Args;
use holdfast_drill::seed::Stream;
use nix::sys::signal::Signal;
use reqwest::Method;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use test_kit::daemon::Daemon;
use test_kit::lan::{Host, Lan, voters_of, with_lan};
use test_kit::process;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, LATER, SOON};

/// The longest time between a command's [`Progress`] and the kill.
const DELAY_MS_MAX: u64 = 200;
/// Leaves the processor to ten processes.
const WRITE_PAUSE: Duration = Duration::from_millis(50);
const WRITE_DEADLINE: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct Campaign {
    /// The first run's seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs.
    #[arg(long, default_value_t = 1)]
    runs: u64,
}

/// How far a command has come. A kill is timed from there, so that a seed means much the same on a slow machine.
#[derive(Debug, Clone, Copy)]
enum Progress {
    Started,
    HasKeys,
    RunsCoordinator,
    IsMember,
}

/// Whose processes are killed.
#[derive(Debug, Clone, Copy)]
enum Target {
    Newcomer,
    Leader,
    /// The machine that has joined last, whose coordinator may wait for the newcomer.
    Predecessor,
}

/// Which processes of the target are killed.
#[derive(Debug, Clone, Copy)]
enum Killed {
    Command,
    Supervisor,
    Coordinator,
    All,
}

const KILLS: [(Target, Killed); 8] = [
    (Target::Newcomer, Killed::Command),
    (Target::Newcomer, Killed::Supervisor),
    (Target::Newcomer, Killed::Coordinator),
    (Target::Newcomer, Killed::All),
    (Target::Leader, Killed::Coordinator),
    (Target::Leader, Killed::All),
    (Target::Predecessor, Killed::Coordinator),
    (Target::Predecessor, Killed::All),
];

/// A machine, and the one command that its user knows.
struct Member {
    host: Host,
    command: String,
}

struct JoinRun<'a> {
    lan: &'a Lan,
    runner: &'a Runner,
    random: Stream,
    /// The living machines, in the order of their joins.
    members: Vec<Member>,
    /// The kills that hit a process while the command ran.
    kills: usize,
}

impl Campaign {
    pub(crate) fn run(&self, runner: &Runner) -> Result<Total> {
        ensure!(
            runner.preflight.mode() == Mode::Isolated,
            "joins need network namespaces, hence root"
        );
        let mut total = Total::default();
        for seed in (self.seed..).take(self.runs.try_into()?) {
            let started = Instant::now();
            let mut has_network = false;
            let result = with_lan(&runner.runs, &format!("joins-{seed}"), |lan| {
                has_network = true;
                let mut run = JoinRun {
                    lan,
                    runner,
                    random: Stream::new(seed, "joins"),
                    members: Vec::new(),
                    kills: 0,
                };
                total.answered += run.run()?;
                total.faults += run.kills;
                Ok(())
            });
            match result {
                Ok(()) => {
                    total.valid += 1;
                    println!("run {seed}: valid in {:.1?}", started.elapsed());
                }
                Err(error) if !has_network || runner.interrupted.load(Ordering::SeqCst) => return Err(error),
                Err(error) => {
                    total.invalid += 1;
                    println!("run {seed}: invalid: {error:#}");
                }
            }
        }
        ensure!(
            total.invalid > 0 || total.faults > 0,
            "no kill has hit a running command"
        );
        Ok(total)
    }
}

impl JoinRun<'_> {
    /// Returns the number of acknowledged writes.
    fn run(&mut self) -> Result<usize> {
        self.add(format!("init --storage {}", self.lan.storage()), 1)?;
        let rest = self.lan.cluster.rest();
        let is_over = AtomicBool::new(false);
        let (joined, written) = std::thread::scope(|scope| {
            let writer = scope.spawn(|| write_until(rest, &is_over));
            let joined = self.grow();
            is_over.store(true, Ordering::SeqCst);
            (joined, writer.join())
        });
        joined?;
        let written = written.ok().context("the writer has panicked")?;
        ensure!(!written.is_empty(), "no write was acknowledged");
        for number in &written {
            let stored = rest.get(&format!("/v1/kv/{number}"), SOON);
            let stored = stored.with_context(|| format!("the acknowledged write {number}"))?;
            ensure!(
                stored["value"] == number.to_string().as_str(),
                "write {number} became {stored}"
            );
        }
        Ok(written.len())
    }

    fn grow(&mut self) -> Result<()> {
        let join = format!("join {} --token-file join.token", self.members[0].host.address);
        self.add(join.clone(), 1)?;
        self.add(join.clone(), 3)?;
        let lost = self.members.remove(1 + self.random.below(2) as usize).host;
        lost.lose()?;
        self.add(format!("{join} --replace {}", lost.address), 3)?;
        self.add(format!("{join} --coordinators 5"), 3)?;
        self.add(format!("{join} --coordinators 5"), 5)
    }

    /// Adds a machine under a kill. The first `voters` machines must vote afterwards.
    fn add(&mut self, command: String, voters: usize) -> Result<()> {
        ensure!(!self.runner.interrupted.load(Ordering::SeqCst), "interrupted");
        let host = self.lan.add_host()?;
        if let Some(first) = self.members.first() {
            host.copy_key(&first.host, "join.token")?;
        }
        let newcomer = Member { host, command };
        self.interrupt(&newcomer)?;
        if !self.members.is_empty() {
            // A joint configuration lists both the old and the new voter of a replacement, but it must end by itself.
            wait::until_true("an odd number of voters after the kill", SOON, || {
                Ok(voters_of(&self.lan.view()?).len() % 2 == 1)
            })?;
        }
        newcomer
            .host
            .set_up(&newcomer.command)
            .context("the repeated command")?;
        self.lan.use_keys_of(&newcomer.host)?;
        self.members.push(newcomer);
        let hosts = Vec::from_iter(self.members.iter().map(|member| &member.host));
        self.lan.ask(&hosts[..voters]);
        self.lan.wait_members(&hosts[..voters], &hosts)
    }

    /// Runs the newcomer's command with one kill, and starts the killed members again.
    fn interrupt(&mut self, newcomer: &Member) -> Result<()> {
        use Progress::{HasKeys, IsMember, RunsCoordinator, Started};
        // `init` has no other machine, and no cluster to ask.
        let (stages, kills) = match self.members.len() {
            0 => (&[Started, HasKeys, RunsCoordinator][..], &KILLS[..4]),
            _ => (&[Started, HasKeys, RunsCoordinator, IsMember][..], &KILLS[..]),
        };
        let progress = *self.random.pick(stages).context("no stage")?;
        let (target, killed) = *self.random.pick(kills).context("no kill")?;
        let delay = Duration::from_millis(self.random.below(DELAY_MS_MAX));
        let victim = match target {
            Target::Newcomer => newcomer,
            Target::Leader => self.leader()?,
            Target::Predecessor => self.members.last().context("no member")?,
        };

        let host = &newcomer.host;
        let command = host.command(&self.runner.binary, &host.setup_arguments(&newcomer.command));
        let mut command = Daemon::start(command, host.home.join("command.log"))?;
        let command_pid = command.pid().cast_signed();
        let is_chosen = |(pid, role): &(i32, String)| match killed {
            Killed::Command => *pid == command_pid,
            Killed::Supervisor => *pid != command_pid && role != "coordinator" && role != "worker",
            Killed::Coordinator => role == "coordinator",
            Killed::All => true,
        };
        let chosen = || Vec::from_iter(victim.host.processes().into_iter().filter(is_chosen));
        wait::until_true(format!("{progress:?} of {}", host.address), LATER, || {
            Ok(!command.is_running() || (self.has_reached(host, progress)? && !chosen().is_empty()))
        })?;
        std::thread::sleep(delay);
        let processes = chosen();
        let is_hit = command.is_running() && !processes.is_empty();
        for (pid, _) in processes {
            process::send(pid, Signal::SIGKILL)?;
        }
        println!(
            "  {}: {killed:?} of {target:?} killed {delay:?} after {progress:?}{}",
            host.address,
            if is_hit {
                ""
            } else {
                ", when the command had ended"
            }
        );
        if let Killed::All = killed {
            victim.host.kill_all()?;
            if !matches!(target, Target::Newcomer) {
                victim
                    .host
                    .set_up(&victim.command)
                    .context("the command of a killed member")?;
            }
        }
        // The command may fail, but it must end.
        wait::until_true("the end of the interrupted command", LATER, || {
            Ok(!command.is_running())
        })?;
        self.kills += usize::from(is_hit);
        Ok(())
    }

    fn has_reached(&self, host: &Host, progress: Progress) -> Result<bool> {
        Ok(match progress {
            Progress::Started => true,
            Progress::HasKeys => host.keys().join("join.token").exists(),
            Progress::RunsCoordinator => host.processes().iter().any(|(_, role)| role == "coordinator"),
            Progress::IsMember => self.lan.view()?["coordinators"]
                .to_string()
                .contains(&host.rest()),
        })
    }

    fn leader(&self) -> Result<&Member> {
        wait::until("a living leader", SOON, || {
            let view = self.lan.view()?;
            let mut listed = view["coordinators"].as_array().into_iter().flatten();
            let leader = listed
                .find(|one| one["id"] == view["leader"])
                .context("no leader")?;
            Ok(self
                .members
                .iter()
                .find(|member| leader["rest"] == member.host.rest().as_str()))
        })
    }
}

/// Writes one key after the other. Returns those whose write was acknowledged.
fn write_until(rest: &Rest, is_over: &AtomicBool) -> Vec<u64> {
    let numbers = (0..).take_while(|_| !is_over.load(Ordering::SeqCst));
    let is_acknowledged = |number: &u64| {
        std::thread::sleep(WRITE_PAUSE);
        let write = Call::new(Method::PUT, format!("/v1/kv/{number}")).body(number.to_string());
        rest.call(&write, WRITE_DEADLINE)
            .is_ok_and(|reply| reply.status.is_success())
    };
    numbers.filter(is_acknowledged).collect()
}
