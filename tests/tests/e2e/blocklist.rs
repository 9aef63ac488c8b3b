//! Workers that send their heartbeats and do no useful work: they are blocked, and their jobs move. Slow ones are not lost.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs::File;
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::ports::free_port;
use test_kit::process::{self, Process};
use test_kit::scenario::{Running, busy_worker};
use test_kit::script::Numbers;
use test_kit::wait::{self, LATER, SOON};

/// Sorts before the names of the other workers, so that a new job gets it.
const FAULTY: &str = "a-faulty";

/// As fast as it can go, with a shuffle.
const FULL_SPEED: &str = "SET 'parallelism.default' = '2';
CREATE TABLE numbers (k INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
  'fields.k.min' = '0', 'fields.k.max' = '9999');
CREATE TABLE counts (k INT, c BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO counts SELECT k, COUNT(*) FROM numbers GROUP BY k;";

/// Starts one more worker, with these settings.
fn add_faulty(cluster: &mut Cluster, settings: &[String]) -> Result<()> {
    let workers = cluster.workers()?;
    let mut call = cluster.command_line(&workers[0])?;
    let own = [
        format!("taskmanager.resource-id={FAULTY}"),
        format!("taskmanager.data.bind-port={}", free_port()?),
        format!("io.tmp.dirs={}", cluster.home().join("faulty").display()),
    ];
    for setting in own.iter().chain(settings) {
        call.args.extend(["-D".to_owned(), setting.clone()]);
    }
    call.place = format!("worker {FAULTY}");
    call.log = cluster.home().join("faulty.log");
    cluster.start_by_hand(&call)?;
    cluster.wait_workers(workers.len() + 1)
}

fn blocks(cluster: &Cluster) -> Result<Vec<Value>> {
    let list = cluster.rest().get("/v1/blocklist", SOON)?;
    list["blocked"].as_array().cloned().context("no list of blocks")
}

fn wait_moved(cluster: &Cluster, id: &JobId, from: &str) -> Result<()> {
    wait::until_true(format!("the job to run without {from}"), LATER, || {
        let job = cluster.job(id)?;
        Ok(job.state == "RUNNING" && job.all_running() && !job.by_worker().contains_key(from))
    })
}

/// Runs a job beside a worker with these settings, which must be the one that is blocked, with this evidence.
fn leaves_the_faulty(cluster: &mut Cluster, setting: String, kind: &str, evidence: &str) -> Result<()> {
    add_faulty(cluster, &[setting])?;
    let spec = Numbers::lasting(3600, &cluster.home().join("out")).set("restart-strategy.type", "none");
    let began = Instant::now();
    let id = cluster.submit(&Numbers { rate: 1000, ..spec }.sql())?;
    wait_moved(cluster, &id, FAULTY)?;
    println!("    the job runs elsewhere after {:?}", began.elapsed());
    cluster.wait_checkpoints(&id, 2)?;
    let blocks = blocks(cluster)?;
    ensure!(
        blocks.len() == 1 && blocks[0]["id"] == FAULTY && blocks[0]["kind"] == kind,
        "{blocks:?}"
    );
    let status = cluster.cli(&["status"])?;
    status.expect_text(&format!("worker '{FAULTY}' is blocked"))?;
    status.expect_text(evidence)?;
    status.expect_text(&format!("{FAULTY} (blocked: {kind})"))?;
    let worker = cluster.rest().get(&format!("/v1/taskmanagers/{FAULTY}"), SOON)?;
    ensure!(
        worker["blocked"] == true && worker["block"] == blocks[0],
        "{worker}"
    );
    let event = wait_event(cluster, "worker-blocked")?;
    ensure!(
        event["cause"]
            .as_str()
            .is_some_and(|cause| cause.contains(evidence)),
        "{event}"
    );
    Ok(())
}

fn wait_event(cluster: &Cluster, kind: &str) -> Result<Value> {
    wait::until(format!("an event '{kind}'"), SOON, || {
        let timeline = cluster.rest().get("/v1/timeline", SOON)?;
        let mut events = timeline["events"].as_array().into_iter().flatten();
        Ok(events.find(|event| event["kind"] == kind).cloned())
    })
}

/// Runs `test` while the workers are stopped and continued, each for these milliseconds in turn.
fn throttled<T>(
    workers: &[Process],
    pattern_ms: &[(u64, u64)],
    test: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (stopped_ms, running_ms) in pattern_ms
                .iter()
                .cycle()
                .take_while(|_| !is_over.load(Ordering::Relaxed))
            {
                for (signal, millis) in [(Signal::SIGSTOP, stopped_ms), (Signal::SIGCONT, running_ms)] {
                    workers
                        .iter()
                        .for_each(|worker| process::send(worker.pid, signal).unwrap());
                    sleep(Duration::from_millis(*millis));
                }
            }
        });
        let result = test();
        is_over.store(true, Ordering::Relaxed);
        result
    })
}

/// Rows a second that the job's sources emit, over a few seconds.
fn throughput(cluster: &Cluster, id: &JobId) -> Result<f64> {
    let rows = || {
        anyhow::Ok(
            cluster
                .job(id)?
                .subtasks
                .values()
                .map(|subtask| subtask.written)
                .sum::<u64>(),
        )
    };
    let (began, before) = (Instant::now(), rows()?);
    sleep(Duration::from_secs(5));
    Ok((rows()? - before) as f64 / began.elapsed().as_secs_f64())
}

fn name_of(cluster: &Cluster, worker: &Process) -> Result<String> {
    let view = cluster.view()?;
    let mut workers = view["workers"].as_array().into_iter().flatten();
    let found = workers
        .find(|one| one["pid"] == worker.pid)
        .and_then(|one| one["resource_id"].as_str());
    Ok(found.context("the worker is not registered")?.to_owned())
}

#[test]
fn a_job_leaves_a_worker_whose_data_port_refuses() {
    with_cluster("blocklist-port", Options::sized(1, 2).slots(1), |cluster| {
        let setting = format!("taskmanager.data.port={}", free_port()?);
        leaves_the_faulty(cluster, setting, "network", "cannot connect to its data port")
    });
}

#[test]
fn a_job_leaves_a_worker_without_snapshot_storage() {
    with_cluster("blocklist-storage", Options::sized(1, 2).slots(1), |cluster| {
        let setting = format!(
            "execution.checkpointing.dir=file://{}",
            cluster.home().join("unmounted").display()
        );
        leaves_the_faulty(cluster, setting, "storage", "cannot write to snapshot storage")
    });
}

#[test]
#[ignore = "soak: waits for three probes to time out"]
fn a_job_leaves_a_worker_whose_data_port_never_answers() {
    with_cluster("blocklist-black-hole", Options::sized(1, 7).slots(1), |cluster| {
        let black_hole = TcpListener::bind("127.0.0.1:0")?;
        let setting = format!("taskmanager.data.port={}", black_hole.local_addr()?.port());
        leaves_the_faulty(cluster, setting, "network", "timed out")
    });
}

#[test]
fn an_operator_blocks_a_worker_and_the_block_outlives_the_leader() {
    with_cluster("blocklist-by-hand", Options::sized(3, 3).slots(1), |cluster| {
        let running = Running::start(cluster, 20)?;
        let name = name_of(cluster, &running.busy_worker(cluster)?)?;
        let unknown = cluster.cli(&["blocklist", "add", "nobody"])?;
        ensure!(
            unknown.code != Some(0) && unknown.stderr.contains("no worker 'nobody'"),
            "{}",
            unknown.stderr
        );
        let invalid = cluster.cli(&["blocklist", "add", &name, "--timeout", "soon"])?;
        ensure!(
            invalid.code != Some(0) && invalid.stderr.contains("invalid timeout"),
            "{}",
            invalid.stderr
        );
        cluster
            .cli(&["blocklist", "add", &name, "--cause", "new kernel"])?
            .expect_code(0)?;
        wait_moved(cluster, &running.id, &name)?;
        let exceptions = cluster.exceptions(&running.id)?.to_string();
        ensure!(
            exceptions.contains("(new kernel), and the job moves: checkpoint"),
            "{exceptions}"
        );

        cluster.kill_9(&cluster.leader()?)?;
        cluster.cli(&["blocklist", "list"])?.expect_text("new kernel")?;
        wait_event(cluster, "worker-blocked")?;
        cluster.cli(&["blocklist", "remove", &name])?.expect_code(0)?;
        ensure!(blocks(cluster)?.is_empty());
        cluster
            .cli(&["blocklist", "add", &name, "--timeout", "500ms"])?
            .expect_text("is blocked for 500 ms, until ")?;
        wait::until_true("the block to expire", SOON, || Ok(blocks(cluster)?.is_empty()))?;
        let event = wait_event(cluster, "worker-unblocked")?;
        ensure!(event["duration"] == 0, "{event}");
        let job = running.finish(cluster)?;
        ensure!(job.restarts == 1, "{} restarts", job.restarts);
        Ok(())
    });
}

/// Every commit reads the job's marker, and a read of a FIFO hangs as one of a lost mount does.
#[test]
fn a_commit_that_hangs_on_all_workers_is_reported_and_restarts_nothing() {
    with_cluster("stalled-commit", Options::sized(1, 2).slots(1), |cluster| {
        let running = Running::start(cluster, 6)?;
        let marker = running.spec.raw.join(format!(".holdfast-{}", running.id.0));
        let fifo = cluster.home().join("fifo");
        ensure!(marker.exists() && Command::new("mkfifo").arg(&fifo).status()?.success());
        std::fs::rename(&fifo, &marker)?;
        wait::until_true("the problem 'job-stalled'", LATER, || {
            let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
            Ok(
                problems.contains("job-stalled")
                    && problems.contains("a commit has been blocked in one call"),
            )
        })?;
        let writer = File::options().read(true).write(true).open(&marker)?;
        std::fs::remove_file(&marker)?;
        drop(writer);
        let job = running.finish(cluster)?;
        ensure!(job.restarts == 0, "{} restarts", job.restarts);
        Ok(())
    });
}

fn starved_cluster() -> Options {
    Options {
        coordinators: 1,
        slots: 1,
        ..Options::default()
    }
}

#[test]
fn a_job_leaves_a_worker_that_gets_a_tenth_of_its_cpu() {
    with_cluster("blocklist-cpu", starved_cluster(), |cluster| {
        let spec = Numbers::lasting(3600, &cluster.home().join("out")).set("restart-strategy.type", "none");
        let id = cluster.submit_running(&spec.sql())?;
        let worker = busy_worker(cluster, &id)?;
        let name = name_of(cluster, &worker)?;
        throttled(&[worker], &[(90, 10)], || wait_moved(cluster, &id, &name))?;
        let status = cluster.cli(&["status"])?;
        status.expect_text(&format!("worker '{name}' is blocked: it is starved of CPU"))
    });
}

#[test]
#[ignore = "soak: measures throughput, so it needs a quiet machine"]
fn throughput_returns_after_a_starved_worker_is_left() {
    with_cluster("blocklist-throughput", starved_cluster(), |cluster| {
        let id = cluster.submit_running(FULL_SPEED)?;
        cluster.wait_checkpoints(&id, 1)?;
        let usual = throughput(cluster, &id)?;
        let worker = busy_worker(cluster, &id)?;
        let (name, began) = (name_of(cluster, &worker)?, Instant::now());
        let within = Duration::from_secs(60);
        throttled(&[worker], &[(90, 10)], || {
            wait_moved(cluster, &id, &name)?;
            cluster.wait_checkpoints(&id, 1)?;
            wait::until_true("0.8 of the usual throughput", within, || {
                let share = throughput(cluster, &id)? / usual;
                println!("    {share:.2} of the throughput after {:?}", began.elapsed());
                Ok(share >= 0.8)
            })
        })?;
        ensure!(began.elapsed() < within, "only after {:?}", began.elapsed());
        Ok(())
    });
}

/// The stalls grow beyond `heartbeat.timeout`.
#[test]
#[ignore = "soak: needs half a minute to show that nothing happens"]
fn workers_that_are_all_starved_are_neither_lost_nor_blocked() {
    with_cluster(
        "blocklist-overload",
        starved_cluster().set("heartbeat.timeout", "1 s"),
        |cluster| {
            let running = Running::start(cluster, 30)?;
            let pattern_ms = [
                (90, 10),
                (400, 50),
                (700, 100),
                (1_200, 100),
                (90, 10),
                (2_000, 200),
            ];
            throttled(&cluster.workers()?, &pattern_ms, || {
                sleep(Duration::from_secs(25));
                Ok(())
            })?;
            ensure!(blocks(cluster)?.is_empty(), "{:?}", blocks(cluster)?);
            running.check_untouched(cluster)?;
            running.finish(cluster).map(drop)
        },
    );
}

/// Unlike a stop signal, busy threads make each yield of a contended lock take a whole turn of the scheduler.
#[test]
#[ignore = "soak: takes the whole machine for half a minute"]
fn an_overloaded_machine_restarts_no_job() {
    with_cluster("blocklist-busy", starved_cluster(), |cluster| {
        let running = Running::start(cluster, 30)?;
        let until = Instant::now() + Duration::from_secs(30);
        let threads = 20 * std::thread::available_parallelism()?.get();
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| while Instant::now() < until {});
            }
        });
        ensure!(blocks(cluster)?.is_empty(), "{:?}", blocks(cluster)?);
        running.check_untouched(cluster)?;
        running.finish(cluster).map(drop)
    });
}
