//! The declarations of the options of `postgres-cdc` and `mysql-cdc`.

use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;

/// All tables of this crate.
pub const OPTION_TABLES: &[OptionTable] = &[COMMON, POSTGRES, MYSQL];

pub(crate) const COMMON: OptionTable = option_table! { "cdc-common":
    Used ["hostname", "port"] = "5432", "The server";
    Used ["username", "password"], "The login. They and `hostname` take `${env:…}` and `${file:…}`.";
    Used ["database-name", "table-name"],
        "`table-name` is a name or a regular expression, and ignores case. The rows of all matching tables are read.";
    Used ["scan.startup.mode"] = "`initial`",
        "`initial` reads the snapshot and then the log. `latest-offset` reads only new changes. `snapshot` reads only the \
        rows and ends; its chunks are from different moments.";
    Used ["scan.incremental.snapshot.chunk.size"] = "4096",
        "The most rows in a chunk. Chunks are smaller for long rows and under backpressure, and never exceed the \
        default.";
    Used ["scan.read-changelog-as-append-only.enabled"] = "`false`",
        "Emits every change as an insertion. Use it with the metadata `row_kind`.";
    Used ["connect.timeout"] = "30 s",
        "The time for connecting. A lost connection is tried again for a minute before the job restarts.";
    Used ["debezium.database.sslmode", "debezium.database.sslrootcert", "debezium.database.sslcert",
        "debezium.database.sslkey"] = "`prefer`",
        "TLS, with the values of the [JDBC connector's URL](jdbc.md). The prefix `jdbc.properties.` works too.";
    Used ["debezium.skipped.operations"] = "`none`",
        "A list of `c`, `u`, `d` and `t`: insertions, updates, deletions and truncations to leave out. With `t`, the job \
        also only warns of the other [statements whose rows the log lacks](#what-stops-the-job).";
    Used ["debezium.truncate.handling.mode"], "`skip` means `t` in the previous option.";
    Used ["debezium.snapshot.mode"] = "`initial`",
        "`never`, `no_data`, `schema_only` and `initial_only` select the matching startup mode.";
    Ignored ["chunk-key.even-distribution.factor.lower-bound", "chunk-key.even-distribution.factor.upper-bound",
        "chunk-meta.group.size", "connect.max-retries", "connection.pool.size", "heartbeat.interval",
        "heartbeat.interval.ms", "scan.binlog.newly-added-table.enabled", "scan.include-partitioned-tables.enabled",
        "scan.incremental.close-idle-reader.enabled", "scan.incremental.snapshot.backfill.skip",
        "scan.incremental.snapshot.chunk.key-column", "scan.incremental.snapshot.enabled",
        "scan.incremental.snapshot.unbounded-chunk-first.enabled", "scan.newly-added-table.enabled",
        "scan.parse.online.schema.changes.enabled", "scan.snapshot.fetch.size",
        "split-key.even-distribution.factor.lower-bound", "split-key.even-distribution.factor.upper-bound",
        "use.legacy.json.format"], "Ignored. They tune parts of Flink CDC that have no counterpart here.";
};

pub(crate) const POSTGRES: OptionTable = option_table! { "postgres-cdc":
    Used ["schema-name"], "A name or a regular expression";
    Used ["slot.name", "debezium.slot.name"] = "`holdfast`",
        "Each job needs its own slot. The tables of a job that have the same slot share one connection to the log.";
    Used ["scan.startup.mode"] = "`initial`", "Also `committed-offset`, which starts where the slot stands";
    Used ["changelog-mode"] = "`all`",
        "With `upsert`, the job keeps each key's row in its state and needs no old values from the log.";
    Used ["scan.lsn-commit.checkpoints-num-delay"] = "1",
        "The number of completed checkpoints that the slot stays behind; at least 1";
    Used ["debezium.publication.name"] = "`dbz_publication`", "The publication";
    Used ["debezium.publication.autocreate.mode"] = "`filtered`",
        "`filtered` adds the job's tables, `all_tables` creates the publication for all tables, and `disabled` changes \
        nothing.";
    Used ["debezium.slot.drop.on.stop"] = "`false`",
        "Drops the slot when the job has not used it for 15 s, if the worker still runs. A restart that takes longer loses \
        the slot too.";
    Used ["debezium.slot.failover"] = "`true`",
        "Lets standbys synchronize the slot, from PostgreSQL 17 on. An existing slot is altered only if the option is set.";
    Ignored ["decoding.plugin.name", "debezium.plugin.name"],
        "Ignored. The plugin is always `pgoutput`, which is part of PostgreSQL.";
    Ignored ["server-time-zone"], "Ignored";
};

pub(crate) const MYSQL: OptionTable = option_table! { "mysql-cdc":
    Used ["port"] = "3306", "";
    Used ["database-name", "table-name"],
        "Names or regular expressions. A matching table that is created later is captured too.";
    Used ["server-id"] = "Chosen per job",
        "The id with which the job appears as a replica. Of a range like `5400-5404`, the first is used.";
    Used ["server-time-zone"] = "The server's",
        "The zone in which a `TIMESTAMP` column becomes a `TIMESTAMP` of the script. By default the job asks the server \
        for its [offsets](#time-zones).";
    Used ["scan.startup.mode"] = "`initial`", "Also `earliest-offset`, `specific-offset` and `timestamp`";
    Used ["scan.startup.timestamp-millis"], "For `timestamp`. The binlog counts whole seconds.";
    Used ["scan.startup.specific-offset.file", "scan.startup.specific-offset.pos"],
        "For `specific-offset`: where a transaction begins";
    Used ["scan.startup.specific-offset.gtid-set"], "For `specific-offset`: all transactions to leave out";
    Used ["scan.startup.specific-offset.skip-rows"] = "0", "The table's changes to leave out of the first transaction";
    Used ["scan.startup.specific-offset.skip-events"] = "0", "Must be 0";
    Used ["debezium.database.ssl.mode", "jdbc.properties.sslMode"] = "`preferred`",
        "TLS, with PEM files in `jdbc.properties.sslrootcert`, `.sslcert` and `.sslkey`";
};
