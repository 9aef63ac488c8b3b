//! A client reads the rows of a `SELECT` through REST while the leader and a worker die, and then goes away.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER};

/// Several times what two subtasks keep for a client.
const ROWS: u64 = 60_000;

struct Client<'a> {
    cluster: &'a Cluster,
    job: JobId,
    last: Value,
    /// The first column of all rows so far.
    numbers: Vec<u64>,
}

impl<'a> Client<'a> {
    fn of(cluster: &'a Cluster, query: &str) -> Result<Self> {
        let job = cluster.submit(&format!(
            "SET 'parallelism.default' = '2'; SET 'restart-strategy.type' = 'exponential-delay';
             CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{ROWS}'); {query}"
        ))?;
        Ok(Self {
            cluster,
            job,
            last: json!({ "cursor": "" }),
            numbers: Vec::new(),
        })
    }

    fn ask(&self) -> Result<Value> {
        let cursor = self.last["cursor"].as_str().unwrap();
        self.cluster.rest().get(
            &format!("/v1/jobs/{}/result?wait=200&cursor={cursor}", self.job.0),
            LATER,
        )
    }

    /// Reads until it has this many rows, or all.
    fn read(&mut self, rows: usize) -> Result<()> {
        wait::until_true("the query's rows", LATER, || {
            self.last = self.ask()?;
            let page = self.last["rows"].as_array().unwrap().iter();
            self.numbers
                .extend(page.map(|row| row["fields"][0].as_str().unwrap().parse::<u64>().unwrap()));
            Ok(self.numbers.len() >= rows || self.last["done"] == true)
        })
    }

    /// The rows that the query's tasks have written, once the leader has heard of some.
    fn written(&self) -> Result<u64> {
        wait::until("the leader to hear the worker", LATER, || {
            let job = self.cluster.job(&self.job)?;
            let written: u64 = job.subtasks.values().map(|task| task.written).sum();
            Ok((written > 0).then_some(written))
        })
    }

    fn finish(&mut self) -> Result<()> {
        self.read(usize::MAX)?;
        self.numbers.sort_unstable();
        ensure!(self.last["status"] == "FINISHED", "{}", self.last);
        Ok(())
    }
}

fn values_are_text(cluster: &Cluster) -> Result<()> {
    let query = "SET 'table.local-time-zone' = 'GMT+08:00';
        SELECT n, n > 0, CAST(NULL AS STRING), 'null', CAST('2024-01-02 03:04:00' AS TIMESTAMP(3)),
          TO_TIMESTAMP_LTZ(n, 3), ARRAY[n, 1] FROM t WHERE n = 7";
    let mut client = Client::of(cluster, query)?;
    client.read(1)?;
    let fields = json!([
        "7",
        "TRUE",
        null,
        "null",
        "2024-01-02 03:04:00.000",
        "1970-01-01 08:00:00.007",
        "[7, 1]"
    ]);
    assert_eq!(client.last["rows"], json!([{ "kind": "+I", "fields": fields }]));
    assert_eq!(client.last["columns"][0]["type"], "BIGINT");
    client.finish()
}

fn a_leaders_death_costs_no_row(cluster: &Cluster) -> Result<()> {
    let mut client = Client::of(cluster, "SELECT n FROM t")?;
    client.read(10_000)?;
    for (parameters, status) in [("", 409), ("cursor=x", 400), ("curser=1", 400), ("limit=0", 200)] {
        let call = Call::get(format!("/v1/jobs/{}/result?{parameters}", client.job.0));
        assert_eq!(cluster.rest().call(&call, LATER)?.status, status, "{parameters}");
    }
    // This answer never reaches the client.
    client.ask()?;
    let leader = cluster.leader()?;
    cluster.kill_9(&leader)?;
    cluster.wait_restarted(&leader)?;
    ensure!(client.written()? < ROWS, "the query does not wait for its client");
    client.finish()?;
    ensure!(
        client.numbers.iter().copied().eq(1..=ROWS),
        "{} rows: {}",
        client.numbers.len(),
        client.last
    );
    Ok(())
}

/// Each channel took a megabyte of rows at the start, and the first barrier waited behind them for minutes.
fn a_query_starts_with_small_buffers(cluster: &Cluster) -> Result<()> {
    let query =
        "CREATE TABLE endless (k INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000000',
          'fields.k.min' = '0', 'fields.k.max' = '9999');
        SELECT k, COUNT(*) FROM endless GROUP BY k";
    let mut client = Client::of(cluster, query)?;
    client.read(500)?;
    let written = client.written()?;
    ensure!(written < 30_000, "{written} rows are ahead of the client");
    wait::until_true("the first checkpoint", LATER, || {
        client.last = client.ask()?;
        Ok(cluster.checkpoints(&client.job)?.completed > 0)
    })?;
    cluster.cancel(&client.job)?;
    cluster.wait_state(&client.job, "CANCELED", LATER).map(drop)
}

fn a_restart_is_told(cluster: &Cluster) -> Result<()> {
    let mut client = Client::of(cluster, "SELECT n FROM t")?;
    client.read(30_000)?;
    cluster.kill_9(&cluster.workers()?[0])?;
    client.finish()?;
    ensure!(
        client.last["restarts"] != 0 && client.last["error"].is_string(),
        "{}",
        client.last
    );
    client.numbers.dedup();
    ensure!(client.numbers.iter().copied().eq(1..=ROWS), "rows are lost");
    Ok(())
}

fn the_next_leader_cancels_only_the_abandoned_query(cluster: &Cluster) -> Result<()> {
    let impatient = "SET 'client.heartbeat.timeout' = '2 s';";
    let insert = cluster.submit_running(&format!(
        "{impatient} CREATE TABLE a (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
         CREATE TABLE b (n INT) WITH ('connector' = 'blackhole'); INSERT INTO b SELECT n FROM a"
    ))?;
    let mut client = Client::of(cluster, &format!("{impatient} SELECT n FROM t"))?;
    client.read(1)?;
    cluster.kill_9(&cluster.leader()?)?;
    cluster.wait_state(&client.job, "CANCELED", LATER)?;
    assert_eq!(client.ask()?["done"], true);
    assert_eq!(cluster.job(&insert)?.state, "RUNNING");
    Ok(())
}

#[test]
fn query_rows_reach_their_client() {
    let options = Options::sized(3, 1).slots(3);
    with_cluster("query-rows", options, |cluster| {
        values_are_text(cluster)?;
        a_query_starts_with_small_buffers(cluster)?;
        a_leaders_death_costs_no_row(cluster)?;
        a_restart_is_told(cluster)?;
        the_next_leader_cancels_only_the_abandoned_query(cluster)
    });
}
