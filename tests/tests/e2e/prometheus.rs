//! The files of deploy/monitoring with a real Prometheus: alerts fire under their faults only, and the dashboard has data.

use crate::kafka::{EARLIEST, table};
use anyhow::{Context, Result, ensure};
use holdfast_rest::client::encode;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use test_kit::binary;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::daemon::Daemon;
use test_kit::kafka::Kafka;
use test_kit::rest::Rest;
use test_kit::wait::{self, LATER, SOON};

/// The alerts of the second test.
const OF_SECURE_CLUSTER: [&str; 2] = ["CertificateExpires", "WorkerMemoryHigh"];

/// The alert of the last test.
const OF_FAULTY_MACHINE: &str = "CoordinatorFault";

fn shipped(name: &str) -> Result<String> {
    Ok(std::fs::read_to_string(
        binary::workspace().join("deploy/monitoring").join(name),
    )?)
}

struct Prometheus {
    _server: Daemon,
    rest: Rest,
}

impl Prometheus {
    /// With a shipped configuration and the shipped rules. Only addresses, paths and waiting times are replaced.
    fn start(cluster: &Cluster, config: &str) -> Result<Self> {
        let targets: Vec<String> = cluster
            .coordinators()?
            .into_iter()
            .filter_map(|process| process.rest)
            .collect();
        let config = shipped(config)?
            .replace(
                r#"["127.0.0.1:8081", "127.0.0.1:8082", "127.0.0.1:8083"]"#,
                &json!(targets).to_string(),
            )
            .replace(
                "/etc/holdfast/tls",
                &cluster.dir().join("conf/certificates").to_string_lossy(),
            )
            .replace(": 15s", ": 1s");
        let shortened = |line: &str| match line.split_once("for: ") {
            Some((indent, _)) if indent.trim().is_empty() => format!("{indent}for: 2s\n"),
            _ => format!("{line}\n"),
        };
        let rules: String = shipped("alerts.yml")?.lines().map(shortened).collect();
        std::fs::write(cluster.home().join("prometheus.yml"), config)?;
        std::fs::write(cluster.home().join("alerts.yml"), rules)?;
        let address = format!("127.0.0.1:{}", test_kit::ports::free_port()?);
        let mut command = Command::new("prometheus");
        command.current_dir(cluster.home()).args([
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            &format!("--web.listen-address={address}"),
        ]);
        let rest = Rest::new()?;
        rest.set_addresses(vec![address]);
        let server = Daemon::start(command, cluster.home().join("prometheus.log"))?;
        Ok(Self {
            _server: server,
            rest,
        })
    }

    fn query(&self, query: &str) -> Result<Vec<Value>> {
        let answer = self
            .rest
            .get(&format!("/api/v1/query?query={}", encode(query)), SOON)?;
        answer["data"]["result"]
            .as_array()
            .cloned()
            .with_context(|| format!("{query}: {answer}"))
    }

    fn wait_data(&self, query: &str) -> Result<()> {
        let is_number = |series: &Value| series["value"][1].as_str().is_some_and(|value| value != "NaN");
        wait::until_true(query, LATER, || Ok(self.query(query)?.iter().any(is_number)))
    }

    /// The alerts that have ever fired, without the common prefix.
    fn fired(&self) -> Result<BTreeSet<String>> {
        let all = self.query(r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#)?;
        let names = all
            .iter()
            .filter_map(|series| series["metric"]["alertname"].as_str());
        Ok(names
            .map(|name| name.trim_start_matches("Holdfast").to_owned())
            .collect())
    }

    /// None of the alerts has fired before the fault, and all of them fire after it.
    fn expect(&self, alerts: &[&str], fault: impl FnOnce() -> Result<()>) -> Result<()> {
        let before = self.fired()?;
        ensure!(
            alerts.iter().all(|alert| !before.contains(*alert)),
            "{before:?} fired before {alerts:?}"
        );
        fault()?;
        wait::until_true(format!("{alerts:?} fire"), LATER, || {
            std::thread::sleep(Duration::from_millis(200));
            let fired = self.fired()?;
            Ok(alerts.iter().all(|alert| fired.contains(*alert)))
        })
    }
}

const HEALTHY: &str = "SET 'pipeline.name' = 'healthy'; SET 'execution.checkpointing.interval' = '2 s';
    CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'fields.n.max' = '9', 'fields.n.min' = '0');
    CREATE TABLE o (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = 'OUT');
    CREATE TABLE b (n INT, c BIGINT) WITH ('connector' = 'blackhole');
    EXECUTE STATEMENT SET BEGIN INSERT INTO o SELECT n FROM t; INSERT INTO b SELECT n, COUNT(*) FROM t GROUP BY n; END;";

/// A job that fails whenever it runs.
fn failing(strategy: &str) -> String {
    format!(
        "SET 'restart-strategy.type' = '{strategy}'; SET 'restart-strategy.fixed-delay.attempts' = '1000';
         SET 'restart-strategy.fixed-delay.delay' = '500 ms'; SET 'parallelism.default' = '1';
         SET 'execution.checkpointing.interval' = '1 h';
         CREATE TABLE t (s STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE b (n INT) WITH ('connector' = 'blackhole');
         INSERT INTO b SELECT CAST('x' || s AS INT) FROM t;"
    )
}

/// Windows over the CSV files that appear in `dir`.
fn windows(dir: &Path, options: &str) -> Result<String> {
    std::fs::create_dir_all(dir)?;
    Ok(format!(
        "SET 'parallelism.default' = '1'; SET 'execution.checkpointing.interval' = '1 h';
         CREATE TABLE rejected (reason STRING) WITH ('connector' = 'blackhole');
         CREATE TABLE t (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'format' = 'csv',
           'path' = '{}', 'source.monitor-interval' = '200 ms', {options});
         CREATE TABLE b (c BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO b SELECT COUNT(*) FROM t GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE);",
        dir.display()
    ))
}

fn add_file(dir: &Path, name: &str, text: &str) -> Result<()> {
    let staged = dir.with_extension("new");
    std::fs::write(&staged, text)?;
    Ok(std::fs::rename(staged, dir.join(name))?)
}

fn dirty_input(cluster: &Cluster, prometheus: &Prometheus) -> Result<()> {
    let (skips, rejects) = (cluster.home().join("skips"), cluster.home().join("rejects"));
    cluster.submit_running(&windows(&skips, "'csv.ignore-parse-errors' = 'true'")?)?;
    cluster.submit_running(&windows(&rejects, "'dead-letter.table' = 'rejected'")?)?;
    prometheus.wait_data("count(count by (job_id) (holdfast_numDeadLetterRecords)) == 3")?;
    prometheus.expect(&["EventTimeLag"], || {
        add_file(&skips, "1.csv", "2020-01-01 12:00:00\n")
    })?;
    prometheus.expect(&["LateRows"], || {
        add_file(&skips, "2.csv", "2020-01-01 11:00:00\n")
    })?;
    prometheus.expect(&["DeadLetters"], || add_file(&rejects, "1.csv", "noon\n"))?;
    prometheus.expect(&["BadRecords"], || {
        add_file(&skips, "3.csv", "\"2020-01-01 12:00:00\"x,\"\n")
    })
}

/// The job's worker thread is too busy to fetch, so the lag comes from listed end offsets.
fn backlog(cluster: &Cluster, prometheus: &Prometheus) -> Result<()> {
    let kafka = Kafka::shared()?;
    let topic = kafka.unique("backlog");
    kafka.create(&topic, 1)?;
    let records = |count: u32| (0..count).map(|id| json!({ "id": id }));
    kafka.produce(&topic, records(10))?;
    let job = cluster.submit_running(&format!(
        "SET 'parallelism.default' = '1'; SET 'execution.checkpointing.interval' = '1 h'; {}
         CREATE TABLE b (h STRING) WITH ('connector' = 'blackhole');
         INSERT INTO b SELECT SHA512(REPEAT(CAST(id AS STRING), 200000)) FROM i;",
        table(&kafka.broker, "i (id BIGINT)", &topic, EARLIEST)
    ))?;
    prometheus.wait_data("holdfast_pendingRecords == 0")?;
    prometheus.expect(&["SourceBacklogGrows"], || kafka.produce(&topic, records(50_000)))?;
    cluster.cli(&["cancel", &job.0]).map(drop)
}

#[test]
#[ignore = "needs Prometheus and Kafka"]
fn prometheus_alerts_fire_under_their_faults_and_the_dashboard_has_data() {
    let options = Options::sized(3, 2).slots(4).no_restart();
    with_cluster("prometheus", options, |cluster| {
        cluster.submit_running(&HEALTHY.replace("OUT", &cluster.out("healthy").to_string_lossy()))?;
        let prometheus = Prometheus::start(cluster, "prometheus.yml")?;
        prometheus.wait_data("count_over_time(holdfast_numRestarts[1m]) > 6")?;
        ensure!(prometheus.fired()?.is_empty(), "{:?}", prometheus.fired()?);

        dirty_input(cluster, &prometheus)?;
        prometheus.expect(&["JobNotRunning", "Problem"], || {
            cluster
                .submit(&format!(
                    "SET 'parallelism.default' = '99'; {}",
                    failing("none").replace("SET 'parallelism.default' = '1';", "")
                ))
                .map(drop)
        })?;
        prometheus.expect(&["JobFailed"], || cluster.submit(&failing("none")).map(drop))?;
        prometheus.expect(&["JobRestartsOften"], || {
            cluster.submit(&failing("fixed-delay")).map(drop)
        })?;
        prometheus.wait_data(r#"holdfast_problems{kind="job-restart-loop"}"#)?;
        backlog(cluster, &prometheus)?;

        let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")?)?;
        for panel in dashboard["panels"].as_array().context("panels")? {
            let query = panel["targets"][0]["expr"].as_str().context("a query")?;
            prometheus.wait_data(&query.replace("$job_name", ".*").replace("$__rate_interval", "5m"))?;
        }

        prometheus.expect(&["CheckpointsStalled"], || {
            let checkpoints = cluster.dir().join("checkpoints");
            std::fs::rename(&checkpoints, checkpoints.with_extension("aside"))?;
            Ok(std::fs::write(checkpoints, "not a directory")?)
        })?;
        let followers = cluster.followers()?;
        prometheus.expect(&["CoordinatorDown"], || {
            cluster.signal(&followers[0], Signal::SIGKILL)
        })?;
        prometheus.expect(&["NoLeader"], || cluster.signal(&followers[1], Signal::SIGKILL))?;

        let rules = shipped("alerts.yml")?;
        let names = rules
            .lines()
            .filter_map(|line| line.trim().strip_prefix("- alert: Holdfast"));
        let expected: BTreeSet<String> = names
            .filter(|name| !OF_SECURE_CLUSTER.contains(name) && *name != OF_FAULTY_MACHINE)
            .map(str::to_owned)
            .collect();
        ensure!(
            prometheus.fired()? == expected,
            "fired: {:?}",
            prometheus.fired()?
        );
        Ok(())
    });
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_scrapes_with_tls_and_a_token() -> Result<()> {
    let options = Options::relaxed()
        // Less than an idle worker takes.
        .set("taskmanager.memory.limit", "8 mb");
    let cluster = Cluster::prepare(&std::env::temp_dir(), "prometheus-secure", options)?;
    let up = "up --secure --detach --workers 1 --config holdfast.yaml";
    cluster.cli(&Vec::from_iter(up.split(' ')))?.expect_code(0)?;
    let prometheus = Prometheus::start(&cluster, "prometheus-secure.yml")?;
    prometheus.wait_data("sum(up) == 3")?;
    prometheus.expect(&["CertificateExpires"], || {
        let renew = ["certificates", "conf/certificates", "--days", "3"];
        binary::run(&cluster.dir(), &renew, SOON)?
            .expect_code(0)
            .map(drop)
    })?;
    wait::until_true("both alerts", SOON, || {
        Ok(prometheus.fired()?.iter().eq(OF_SECURE_CLUSTER))
    })?;
    cluster.cli(&["down"])?.expect_code(0).map(drop)
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_sees_a_failover_and_the_loss_of_all_coordinators() {
    let options = Options::sized(3, 1).no_restart();
    with_cluster("prometheus-outage", options, |cluster| {
        let dashboard: Value = serde_json::from_str(&shipped("dashboard.json")?)?;
        let query_of = |title: &str| {
            let mut panels = dashboard["panels"].as_array().into_iter().flatten();
            let panel = panels.find(|panel| panel["title"] == title).context("a panel")?;
            panel["targets"][0]["expr"].as_str().context("a query")
        };
        let problems = query_of("Problems")?;
        let prometheus = Prometheus::start(cluster, "prometheus.yml")?;
        prometheus.wait_data("sum(up) == 3")?;
        prometheus.wait_data(&format!("({problems}) == 0"))?;

        let followers = cluster.followers()?;
        cluster.kill_9(&cluster.leader()?)?;
        prometheus.wait_data(&format!("{} >= 1", query_of("Recoveries in the last hour")?))?;

        for follower in &followers {
            cluster.signal(follower, Signal::SIGKILL)?;
        }
        prometheus.wait_data("sum(max_over_time(up[3s])) == 0")?;
        prometheus.wait_data(r#"ALERTS{alertname="HoldfastNoLeader", alertstate="firing"}"#)?;
        ensure!(
            prometheus.query(problems)?.is_empty(),
            "without a leader, the problems are unknown"
        );
        Ok(())
    });
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_alerts_on_a_slow_disk_and_a_wrong_clock() {
    with_cluster(
        "prometheus-machine",
        Options::sized(3, 1).no_restart(),
        |cluster| {
            let prometheus = Prometheus::start(cluster, "prometheus.yml")?;
            prometheus.wait_data("sum(up) == 3")?;
            let faulty = cluster.followers()?.remove(0);
            prometheus.expect(&[OF_FAULTY_MACHINE], || {
                crate::slow_coordinators::restart_on_faulty_machine(cluster, &faulty)
            })?;
            prometheus.wait_data(r#"ALERTS{kind="coordinator-disk-slow", alertstate="firing"}"#)?;
            prometheus.wait_data(r#"ALERTS{kind="coordinator-clock-wrong", alertstate="firing"}"#)
        },
    );
}
