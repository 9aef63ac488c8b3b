//! Backups, replicas and failovers of a private server.

use super::{Product, SHOP, Server, run};
use crate::ports::free_port;
use crate::wait::{self, LATER};
use anyhow::Result;
use std::path::Path;

impl Server {
    /// Copies its files while it is killed, as a snapshot of its disk would have them.
    fn copy_files(&mut self, to: &Path) -> Result<()> {
        self.kill_9()?;
        let mut copy = self.command("cp", "-a data");
        copy.arg(to);
        run(copy)?;
        if self.product == Product::Postgres {
            std::fs::remove_file(to.join("postmaster.pid"))?;
        }
        self.restart()
    }

    /// Kills it, takes a backup of its files, and starts it again. It must have no backup.
    ///
    /// # Errors
    /// If it is shared, or does not come up.
    pub fn back_up(&mut self) -> Result<()> {
        self.copy_files(&self.file("backup"))
    }

    /// Kills it, and starts it on the files of [`Self::back_up`]. It then gives out the same log positions again.
    ///
    /// # Errors
    /// If it has no backup, or does not come up.
    pub fn restore_backup(&mut self) -> Result<()> {
        self.kill_9()?;
        std::fs::remove_dir_all(self.file("data"))?;
        std::fs::rename(self.file("backup"), self.file("data"))?;
        self.restart()
    }

    /// Starts the one replica of a server that [logs](Self::start_logging). MySQL and MariaDB restart for it.
    ///
    /// # Errors
    /// If either does not come up.
    pub fn start_replica(&mut self) -> Result<Self> {
        let port = free_port()?;
        let arguments = self.either(
            self.arguments.clone(),
            format!("{} --server-id={port}", self.arguments),
        );
        let mut replica = Self::without_files(self.product, (self.ip, port).into(), &arguments, None)?;
        replica.is_postgres_18 = self.is_postgres_18;
        let (ip, primary_port) = (self.ip, self.port);
        let follow = match self.product {
            Product::Postgres => {
                let arguments = format!(
                    "-h ~ -p {primary_port} -U root -d dbname=postgres -R -C -S replica -c fast -N -D"
                );
                let mut backup = self.command(self.postgres_program("pg_basebackup")?, &arguments);
                backup.arg(replica.file("data"));
                run(backup)?;
                None
            }
            Product::MariaDb => {
                self.copy_files(&replica.file("data"))?;
                Some(format!(
                    "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos;
                     CHANGE MASTER TO MASTER_HOST = '{ip}', MASTER_PORT = {primary_port}, MASTER_USER = '{SHOP}',
                         MASTER_PASSWORD = '{SHOP}', MASTER_USE_GTID = slave_pos, MASTER_CONNECT_RETRY = 1; START REPLICA"
                ))
            }
            Product::MySql => {
                self.copy_files(&replica.file("data"))?;
                // It has the server's UUID.
                std::fs::remove_file(replica.file("data/auto.cnf"))?;
                Some(format!(
                    "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{ip}', SOURCE_PORT = {primary_port}, SOURCE_USER = '{SHOP}',
                         SOURCE_PASSWORD = '{SHOP}', SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1,
                         SOURCE_CONNECT_RETRY = 1, SOURCE_RETRY_COUNT = 1000; START REPLICA"
                ))
            }
        };
        replica.restart()?;
        if let Some(follow) = follow {
            replica.as_root(&follow)?;
        }
        Ok(replica)
    }

    /// Kills it once its replica has every transaction. The replica is promoted, and takes its port and its place.
    ///
    /// # Errors
    /// If the replica does not catch up, or does not come up.
    pub fn fail_over(&mut self, mut replica: Self) -> Result<()> {
        let (position, has_reached) = match self.product {
            Product::Postgres => (
                "pg_current_wal_flush_lsn()",
                "(pg_last_wal_replay_lsn() >= '?')::int",
            ),
            Product::MariaDb => ("@@gtid_binlog_pos", "MASTER_GTID_WAIT('?', 1) = 0"),
            Product::MySql => (
                "@@global.gtid_executed",
                "GTID_SUBSET('?', @@global.gtid_executed)",
            ),
        };
        let position = self.as_root(&format!("SELECT {position}"))?;
        let has_reached = format!("SELECT {}", has_reached.replace('?', &position));
        wait::until_true(format!("the replica to reach {position}"), LATER, || {
            Ok(replica.as_root(&has_reached)? == "1")
        })?;
        self.kill_9()?;
        replica.as_root(self.either("SELECT pg_promote()", "STOP REPLICA; RESET REPLICA ALL"))?;
        replica.kill_9()?;
        replica.port = self.port;
        replica.restart()?;
        *self = replica;
        Ok(())
    }
}
