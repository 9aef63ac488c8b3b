//! `holdfast drill` drills a script, and refuses what it cannot do. `.ci/suites/readme.sh` runs the built-in job's cases with
//! the release binary.

use anyhow::Result;
use holdfast_local::pids;
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::wait::{LATER, until_true};

/// Sums from Kafka to PostgreSQL. No name under `.invalid` resolves.
const SCRIPT: &str = "
SET 'execution.checkpointing.interval' = '300 ms';
CREATE TABLE orders (customer INT, amount INT) WITH ('connector' = 'kafka', 'topic' = 'orders',
  'properties.bootstrap.servers' = 'kafka.invalid:9092', 'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE totals (customer INT, total INT, PRIMARY KEY (customer) NOT ENFORCED) WITH ('connector' = 'jdbc',
  'url' = 'jdbc:postgresql://postgres.invalid/shop', 'table-name' = 'totals');
INSERT INTO totals SELECT customer, SUM(amount) FROM orders GROUP BY customer;
";

fn write_script_and_input(dir: &Path) -> Result<()> {
    let mut orders = "customer,amount\n".to_owned();
    for order in 0..1000 {
        writeln!(orders, "{},{order}", order % 17)?;
    }
    std::fs::create_dir(dir.join("input"))?;
    std::fs::write(dir.join("input/orders.csv"), orders)?;
    Ok(std::fs::write(dir.join("totals.sql"), SCRIPT)?)
}

#[test]
fn a_script_is_exact_under_faults_without_its_servers_or_its_storage() -> Result<()> {
    let home = tempfile::tempdir()?;
    write_script_and_input(home.path())?;
    let storage = home.path().join("production");
    let savepoints = format!(
        "execution.checkpointing.savepoint-dir=file://{}",
        storage.display()
    );
    let call = "drill worker,partition-minority --runs 1 --seed 7 --job totals.sql --input input --scratch . --output json";
    let mut command = std::process::Command::new(binary::holdfast()?);
    command
        .args(call.split(' '))
        .args(["--set", &savepoints])
        .current_dir(home.path());
    command.env(
        "HOLDFAST_EXECUTION__CHECKPOINTING__DIR",
        format!("file://{}", storage.display()),
    );
    let said = binary::run_command(command, call.to_owned(), LATER)?.expect_code(0)?;
    said.expect_text("ignores execution.checkpointing.dir, execution.checkpointing.savepoint-dir")?;
    assert!(!storage.exists());
    let report: Value = serde_json::from_str(&said.stdout)?;
    assert_eq!(report["verdict"], "exact", "{said}");
    assert!(report["restarts"].as_u64() >= Some(1), "{said}");
    Ok(())
}

#[test]
fn a_missed_threshold_fails_and_leaves_a_report_and_a_command_that_replays() -> Result<()> {
    let home = tempfile::tempdir()?;
    write_script_and_input(home.path())?;
    let run =
        |line: &str| binary::run(home.path(), &line.split(' ').collect::<Vec<_>>(), LATER)?.expect_code(1);
    let flags = "--job totals.sql --input input --scratch . --max-restarts 0";
    let failed = run(&format!("drill worker --runs 1 --report totals.html {flags}"))?;
    assert!(
        failed
            .stdout
            .starts_with("FAILED: exact; 1 of 1 fault hit the job\n"),
        "{failed}"
    );
    let replay = format!("drill --replay totals.plan.json {flags}");
    failed.expect_text(&format!("holdfast {replay}"))?;

    let replayed = run(&format!("{replay} --details details.json"))?;
    replayed.expect_text("above --max-restarts 0")?;
    let read = |name: &str| std::fs::read_to_string(home.path().join(name));
    let plan: Value = serde_json::from_str(&read("totals.plan.json")?)?;
    let details: Value = serde_json::from_str(&read("details.json")?)?;
    assert_eq!(details["plan"], plan);
    assert!(read("totals.html")?.contains(&format!("Seed: {}.", plan["seed"])));
    Ok(())
}

#[test]
fn a_killed_drill_leaves_no_process() -> Result<()> {
    let home = tempfile::tempdir()?;
    let mut drill = std::process::Command::new(binary::holdfast()?)
        .args(["drill", "follower", "--runs", "1000", "--scratch"])
        .arg(home.path())
        .spawn()?;
    let processes = || {
        let roots = std::fs::read_dir(home.path()).into_iter().flatten().flatten();
        let of_cluster =
            |root: std::fs::DirEntry| pids::configured_in(&root.path().join("cluster/conf")).len();
        roots.map(of_cluster).sum::<usize>()
    };
    let started = until_true("the drill's six processes", LATER, || Ok(processes() == 6));
    drill.kill()?;
    drill.wait()?;
    started?;
    until_true("their exit", LATER, || Ok(processes() == 0))
}

#[test]
fn the_advice_for_a_directory_without_a_cluster_names_flags_of_the_drill() -> Result<()> {
    let home = tempfile::tempdir()?;
    let said = binary::run(home.path(), &["drill", "--against", "."], LATER)?;
    said.expect_text("or omit --against")?;
    assert!(!said.stderr.contains("--rest"), "{said}");
    Ok(())
}

#[test]
fn the_drill_refuses_slow_cases_on_an_existing_cluster_and_delays_without_their_case() {
    with_cluster("drill-refusals", Options::relaxed(), |cluster| {
        let dir = cluster.dir().to_string_lossy().into_owned();
        let refusals: [(&[&str], &str); 7] = [
            (&["slow-disk", "--against", &dir], "slow-disk needs a new cluster"),
            (
                &["slow-network", "--against", &dir],
                "slow-network needs a new cluster",
            ),
            (
                &["slow-worker", "--against", &dir],
                "slow-worker needs a new cluster",
            ),
            (&["leader", "--sync-delay", "1s"], "--sync-delay applies only to"),
            (
                &["slow-disk", "--round-trip", "50ms"],
                "--round-trip applies only to",
            ),
            (&["slow-disk", "--sync-delay", "1ms"], "between 100 and 10000 ms"),
            (&["slow-network", "--round-trip", "2s"], "between 1 and 500 ms"),
        ];
        for (args, message) in refusals {
            let said = binary::run(cluster.home(), &[&["drill"], args].concat(), LATER)?;
            said.expect_code(2)?.expect_text(message)?;
        }
        Ok(())
    });
}
