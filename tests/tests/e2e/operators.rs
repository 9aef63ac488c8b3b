//! Each operator of a vertex has figures of its own, and they outlive the job.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use test_kit::cluster::{Options, with_cluster};
use test_kit::wait::{LATER, SOON};

const SCRIPT: &str = "SET 'parallelism.default' = '2';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
  'fields.n.start' = '1', 'fields.n.end' = '200000', 'rows-per-second' = '10000000');
CREATE TABLE nowhere (n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO nowhere SELECT n FROM numbers WHERE MOD(n, 4) = 0 AND MD5(CAST(n AS STRING)) <> '';";

#[test]
fn operators_share_out_the_rows_and_the_time_of_their_vertex() {
    with_cluster("operators", Options::relaxed(), |cluster| {
        let id = cluster.submit(SCRIPT)?;
        cluster.wait_state(&id, "FINISHED", LATER)?;
        let job = cluster.rest().get(&format!("/v1/jobs/{}", id.0), SOON)?;
        let vertex = &job["vertices"][0];
        let chain = vertex["chain"].as_array().context("no operators")?;
        let rows: Value = chain
            .iter()
            .map(|o| json!([o["name"], o["read-records"], o["write-records"]]))
            .collect();
        let expected = json!([
            ["Source: numbers", 200_000, 200_000],
            ["Calc", 200_000, 50_000],
            ["Sink: nowhere", 50_000, 50_000]
        ]);
        ensure!(rows == expected, "{rows}");
        let busy = |of: &Value| of["accumulated-busy-time"].as_u64().unwrap_or(0);
        ensure!(busy(&chain[1]) > 0, "the digests took no time: {vertex}");
        Ok(())
    });
}
