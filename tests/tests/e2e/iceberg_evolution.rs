//! Jobs write Iceberg tables that another engine has created and changes: format version 1, branches, and evolving partitions.

use crate::iceberg::{Lake, NumberFiles, Peer, run_sql, start};
use anyhow::{Result, ensure};
use test_kit::cluster::Cluster;

struct SharedLake<'a> {
    cluster: &'a Cluster,
    /// The statements that make `lake.db` the current database.
    preamble: String,
    peer: Peer,
}

#[test]
#[ignore = "needs the feature iceberg, and Java"]
fn iceberg_tables_of_another_engine_in_a_hadoop_catalog() -> Result<()> {
    let cluster = start("iceberg-evolution-hadoop")?;
    write_tables(&cluster, &Lake::in_folder(&cluster), "hadoop")
}

#[test]
#[ignore = "needs the feature iceberg, and Java"]
fn iceberg_tables_of_another_engine_in_a_rest_catalog() -> Result<()> {
    let cluster = start("iceberg-evolution-rest")?;
    let (lake, _server, _) = Lake::in_folder(&cluster).serve(cluster.home())?;
    write_tables(&cluster, &lake, "rest")
}

fn write_tables(cluster: &Cluster, lake: &Lake, kind: &str) -> Result<()> {
    let mut shared = SharedLake {
        cluster,
        preamble: format!(
            "{} CREATE DATABASE IF NOT EXISTS lake.db; USE CATALOG lake; USE db;",
            lake.sql(kind)
        ),
        peer: Peer::start(lake, kind)?,
    };
    shared.version_1_keeps_its_branches_and_can_be_upgraded()?;
    shared.partitions_of_any_type_and_history()?;
    shared.deletes_reach_the_rows_of_a_new_partition_spec()
}

impl SharedLake<'_> {
    fn run(&self, sql: &str) -> Result<()> {
        let script = format!(
            "SET 'table.dml-sync' = 'true'; SET 'restart-strategy.type' = 'none'; {} {sql}",
            self.preamble
        );
        run_sql(self.cluster, &script)?.expect_code(0).map(drop)
    }

    fn expect_refusal(&self, sql: &str, reason: &str) -> Result<()> {
        let outcome = self.run(sql);
        ensure!(
            outcome
                .as_ref()
                .is_err_and(|error| format!("{error:#}").contains(reason)),
            "{sql}: {outcome:?}"
        );
        Ok(())
    }

    fn version_1_keeps_its_branches_and_can_be_upgraded(&mut self) -> Result<()> {
        let columns = "(id BIGINT, part STRING, PRIMARY KEY (id) NOT ENFORCED)";
        self.run(&format!(
            "CREATE TABLE legacy {columns} PARTITIONED BY (part) WITH ('format-version' = '1');"
        ))?;
        self.peer.ask("append db.legacy 1")?;
        self.peer.ask("tag db.legacy first")?;
        self.run(
            "INSERT INTO legacy /*+ OPTIONS('branch' = 'audit') */ VALUES (2, 'a');
             INSERT INTO legacy /*+ OPTIONS('branch' = 'audit') */ VALUES (3, 'a');",
        )?;
        self.peer.ask("unpartition db.legacy part")?;
        self.run("INSERT INTO legacy VALUES (4, 'b');")?;
        self.peer.expect_rows("db.legacy", ["1|null", "4|b"])?;
        self.expect_refusal(
            "INSERT INTO legacy /*+ OPTIONS('branch' = 'first') */ VALUES (9, 'a');",
            "is a tag",
        )?;
        let upserts =
            format!("CREATE TABLE IF NOT EXISTS legacy {columns} WITH ('write.upsert.enabled' = 'true');");
        self.expect_refusal(
            &format!("{upserts} INSERT INTO legacy VALUES (1, 'c');"),
            "run ALTER TABLE",
        )?;

        self.run(
            "ALTER TABLE legacy SET ('format-version' = '2', 'write.upsert.enabled' = 'true',
                 'commit.manifest.min-count-to-merge' = '2');
             INSERT INTO legacy VALUES (1, 'c'); INSERT INTO legacy VALUES (4, 'd');",
        )?;
        self.expect_refusal(
            "CREATE TABLE IF NOT EXISTS legacy (id BIGINT, part STRING); INSERT INTO legacy VALUES (1, 'e');",
            "PRIMARY KEY (id)",
        )?;
        self.run(
            "ALTER TABLE legacy SET ('format-version' = '3', 'write.upsert.enabled' = 'false');
             INSERT INTO legacy VALUES (5, 'e');",
        )?;
        self.peer.ask("append db.legacy 6")?;
        self.peer
            .expect_rows("db.legacy", ["1|c", "4|d", "5|e", "6|null"])?;
        self.peer
            .expect_rows("db.legacy audit", ["1|null", "2|a", "3|a"])?;
        self.peer.expect_rows("db.legacy first", ["1|null"])
    }

    fn partitions_of_any_type_and_history(&mut self) -> Result<()> {
        self.run("CREATE TABLE prices (net DECIMAL(5, 2), gross DECIMAL(5, 2)) PARTITIONED BY (net, gross)
                 WITH ('commit.manifest.min-count-to-merge' = '2');
             INSERT INTO prices VALUES (1, 2); INSERT INTO prices VALUES (3, 4); INSERT INTO prices VALUES (5, 6);")?;
        self.peer
            .expect_rows("db.prices", ["1.00|2.00", "3.00|4.00", "5.00|6.00"])?;
        self.run(
            "CREATE TABLE evolved (id BIGINT, ts TIMESTAMP(6), hash BYTES) WITH ('format-version' = '1');",
        )?;
        for field in [
            "ts day",
            "ts hour",
            "ts bucket[7]",
            "hash truncate[2]",
            "id truncate[10]",
        ] {
            self.peer.ask(&format!("partition db.evolved {field}"))?;
        }
        self.run(
            "INSERT INTO evolved VALUES (-1, TIMESTAMP '1969-12-31 23:59:59', ENCODE('abc', 'UTF-8'));",
        )?;
        self.peer
            .expect_rows("db.evolved", ["-1|1969-12-31T23:59:59|3 bytes"])
    }

    fn deletes_reach_the_rows_of_a_new_partition_spec(&mut self) -> Result<()> {
        let mut numbers = NumberFiles::new(self.cluster, 4)?;
        let job = self.cluster.submit(&format!(
            "{} {} CREATE TABLE counts (id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) PARTITIONED BY (id)
                 WITH ('write.upsert.enabled' = 'true', 'commit.manifest.min-count-to-merge' = '2',
                     'flink-maintenance.expire-snapshots.enabled' = 'true',
                     'flink-maintenance.expire-snapshots.schedule.commit-count' = '1',
                     'flink-maintenance.expire-snapshots.max-snapshot-age-seconds' = '0',
                     'flink-maintenance.expire-snapshots.retain-last' = '2');
             INSERT INTO counts SELECT id / 3, COUNT(*) FROM numbers GROUP BY id / 3;",
            self.preamble,
            numbers.sql()
        ))?;
        numbers.add()?;
        self.peer
            .wait_rows(self.cluster, &job, "db.counts", &["0|2", "1|2"])?;
        self.peer.ask("partition db.counts id bucket[2]")?;
        self.peer.ask("append db.counts 2")?;
        numbers.add()?;
        self.peer
            .wait_rows(self.cluster, &job, "db.counts", &["0|2", "1|3", "2|3"])?;

        // The job goes on after an upgrade. A row that is replaced within its checkpoint then needs a deletion vector.
        self.run(
            "ALTER TABLE counts SET ('format-version' = '3'); INSERT INTO counts VALUES (9, 1), (9, 1);",
        )?;
        numbers.add()?;
        let rows = ["0|2", "1|3", "2|3", "3|3", "4|1", "9|1"];
        self.peer.wait_rows(self.cluster, &job, "db.counts", &rows)?;
        // The last commit may not have expired its share yet.
        let snapshots = self.peer.ask("snapshots db.counts")?;
        ensure!(snapshots.len() < 4, "the others have expired: {snapshots:?}");
        ensure!(self.cluster.job(&job)?.restarts == 0);
        self.cluster.cancel(&job)
    }
}
