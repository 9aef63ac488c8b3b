//! What becomes of rows and jobs when a client is slow or gone, and when a process dies.

use super::client::{Operation, Session, assert_fails};
use super::{ENDLESS, INSERT, NOWHERE, options};
use anyhow::Result;
use serde_json::json;
use test_kit::cluster::{Cluster, with_cluster};
use test_kit::job::JobId;
use test_kit::wait::{self, LATER};

/// Several times what a subtask keeps for a client.
const ROWS: u64 = 40_000;

/// Starts an INSERT and a query, both without an end.
fn start_jobs(session: &Session) -> Result<(JobId, Operation)> {
    session.run_all(&[ENDLESS, NOWHERE])?;
    Ok((
        session.run(INSERT)?.job(),
        session.start("SELECT n FROM endless")?.read(1)?,
    ))
}

fn only_the_query_ends(cluster: &Cluster, (insert, query): (JobId, Operation)) -> Result<()> {
    cluster.wait_state(&query.job(), "CANCELED", LATER)?;
    cluster.wait_running(&insert)?;
    assert_fails(query.finish(), "open a new session");
    Ok(())
}

#[test]
fn a_closed_or_expired_session_cancels_only_its_queries() {
    let options = options(1)
        .set("sql-gateway.session.idle-timeout", "8 s")
        .set("sql-gateway.session.check-interval", "200 ms")
        .set("client.heartbeat.timeout", "1 h");
    with_cluster("sql-gateway-expiry", options, |cluster| {
        let jobs = start_jobs(&Session::open(cluster)?)?;
        only_the_query_ends(cluster, jobs)?;

        let session = Session::open(cluster)?;
        let jobs = start_jobs(&session)?;
        session.call("DELETE", "", json!({}))?;
        assert_fails(session.call("POST", "/heartbeat", json!({})), "does not exist");
        only_the_query_ends(cluster, jobs)
    });
}

#[test]
fn a_coordinators_death_ends_only_its_own_sessions() {
    with_cluster(
        "sql-gateway-failover",
        options(3).set("client.heartbeat.timeout", "8 s"),
        |cluster| {
            let leader = cluster.leader()?;
            let follower = cluster.followers()?[0].rest.clone().unwrap();
            let surviving = Session::open_at(cluster, &follower, "", json!({}))?;
            surviving.run(&format!(
                "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000000', 'scan.splits' = '1',
               'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{ROWS}')"
            ))?;
            let slow = surviving.start("SELECT n FROM t")?.read(1)?;
            // These responses never reach the client.
            let next = slow.next.as_deref().unwrap();
            assert_eq!(surviving.get(next)?, surviving.get(next)?);

            let mut lost = Session::open_at(cluster, leader.rest.as_deref().unwrap(), "", json!({}))?;
            lost.address = follower;
            let jobs = start_jobs(&lost)?;
            cluster.kill_9(&leader)?;
            assert_fails(lost.run("SHOW JOBS"), "INSERT jobs keep running");
            assert_eq!(surviving.fields("SELECT 1")?, json!([[1]]));
            only_the_query_ends(cluster, jobs)?;

            // The slow client has been silent for longer than the one whose query has timed out.
            let rows = slow.finish()?.rows;
            assert!(
                rows.iter()
                    .map(|row| row["fields"][0].as_u64().unwrap())
                    .eq(1..=ROWS)
            );

            surviving.run_all(&[ENDLESS, "SET 'restart-strategy.type' = 'exponential-delay'"])?;
            let restarting = surviving.start("SELECT n FROM endless")?.read(1)?;
            let job = restarting.job();
            cluster.kill_9(&cluster.workers()?[0])?;
            assert_fails(restarting.finish(), "would repeat rows");
            wait::until_true("the query's end", LATER, || {
                Ok(cluster.job(&job)?.state == "CANCELED")
            })
        },
    );
}
