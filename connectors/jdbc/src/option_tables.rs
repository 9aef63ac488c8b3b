//! The declarations of the options of `jdbc`.

use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;

/// All tables of this crate.
pub const OPTION_TABLES: &[OptionTable] = &[JDBC, LOOKUP];

pub(crate) const JDBC: OptionTable = option_table! { "jdbc":
    Used ["url"] = "Required",
        "`jdbc:postgresql://`, `jdbc:mysql://` or `jdbc:mariadb://`, followed by `host:port/database?parameters`. Several \
        hosts are tried in order.";
    Used ["table-name"] = "Required", "`table` or `schema.table`. A PostgreSQL source also accepts `(SELECT …) AS t`.";
    Used ["username", "password"],
        "The login. Both accept [secret references](../../guides/security.md#keep-secrets-out-of-scripts).";
    Used ["connection.max-retry-timeout"] = "`60 s`",
        "How long a task tries to reconnect after it has lost the server. If the first connection fails, the job restarts \
        immediately.";
    Used ["sink.buffer-flush.max-rows", "sink.buffer-flush.interval"] = "`100`, `1 s`",
        "The sink flushes after this many rows or this much time. `0` disables either trigger. It always flushes at a \
        checkpoint and at 8 MiB of rows.";
    Used ["sink.max-retries"] = "`3`", "How often a transaction is retried after a lost connection, a timeout or a deadlock";
    Used ["sink.truncate.enabled"],
        "By default, the `TRUNCATE` of a CDC source empties this table if it has exactly the keys that the job has written. \
        `true` declares that the table has no other writer, so the number of rows suffices for keys that cannot be compared. \
        `false` never empties the table, and refuses the [cascades](mysql-cdc.md#cascades) of MySQL.";
    Used ["sink.parallelism"] = "The job's parallelism", "The number of sink subtasks. Each has one connection.";
    Used ["scan.partition.column", "scan.partition.num", "scan.partition.lower-bound", "scan.partition.upper-bound"],
        "Split a scan into ranges of a numeric column, which subtasks read in parallel. As in Flink, rows with NULL or \
        with a value outside the bounds are not read.";
    Used ["scan.fetch-size"] = "`4096`", "The rows per batch, at most 4096";
    Used ["filter.handling.policy"] = "`always`", "With `never`, a scan sends no [filter](#filter-pushdown) to the server.";
    Ignored ["driver", "scan.auto-commit"], "Ignored. A scan always streams its rows.";
};

pub(crate) const LOOKUP: OptionTable = option_table! { "jdbc-lookup":
    Used ["lookup.cache"] = "`NONE`",
        "`PARTIAL` caches results in each subtask, and needs at least one of the next three options. `FULL` behaves like \
        `NONE`, as in Flink's JDBC connector.";
    Used ["lookup.partial-cache.max-rows"],
        "The maximum number of cached keys. The least recently used key is evicted first. A cache never exceeds 256 MiB.",
        needs ["lookup.cache"] = ["PARTIAL"];
    Used ["lookup.partial-cache.expire-after-write"], "How long an entry is valid after it was fetched",
        needs ["lookup.cache"] = ["PARTIAL"];
    Used ["lookup.partial-cache.expire-after-access"], "How long an entry is valid after its last use",
        needs ["lookup.cache"] = ["PARTIAL"];
    Used ["lookup.partial-cache.cache-missing-key"] = "`true`", "Whether to cache the fact that a key has no row",
        needs ["lookup.cache"] = ["PARTIAL"];
    Used ["lookup.cache.max-rows", "lookup.cache.ttl", "lookup.cache.caching-missing-key"] = "Off, `10 s`, `true`",
        "The legacy names of `max-rows`, `expire-after-write` and `cache-missing-key`. They work without `PARTIAL`.";
    Used ["lookup.max-retries"] = "`3`", "How often a statement is retried after a lost connection or a timeout";
};

/// The parameters of a URL for which the CDC sources have options of their own.
pub const URL_LOGIN: OptionTable = option_table! { "jdbc-url-login":
    Used ["user", "password"], "Alternatives to the table options";
    Used ["connectTimeout", "socketTimeout"],
        "Timeouts, in seconds for PostgreSQL and in milliseconds for MySQL. The defaults are 30 s for connecting, 60 s for a \
        write, 5 minutes for a lookup, and one hour for the next row of a scan.";
}
.in_any_case();

/// The other parameters of a URL.
pub const URL_PARAMETERS: OptionTable = option_table! { "jdbc-url":
    Used ["sslmode"],
        "`disable`, `prefer` (the default, which uses TLS if it works), `require` (accepts any certificate), `verify-ca` or \
        `verify-full`. MySQL's names for these modes also work. With MySQL, `verify-ca` checks the host name too.";
    Used ["ssl", "useSSL", "requireSSL", "verifyServerCertificate", "trustServerCertificate", "sslfactory"],
        "These select a TLS mode, as in the JDBC drivers.";
    Used ["sslrootcert", "serverSslCert"],
        "A PEM file on the workers with the trusted CA certificates, for a mode that verifies. The default is the machine's CA \
        certificates.";
    Used ["sslcert", "sslkey"],
        "PEM files on the workers with the client's certificate and key. Java keystores are not supported.";
    Used ["currentSchema", "options", "ApplicationName", "targetServerType", "channelBinding"], "For PostgreSQL only";
    Used ["sessionVariables", "jdbcCompliantTruncation"], "For MySQL only";
    Used ["zeroDateTimeBehavior"], "For MySQL only. With `convertToNull`, a zero date is read as NULL.";
    Ignored ["useUnicode", "characterEncoding"], "Ignored, because text is always UTF-8";
    Ignored ["stringtype"], "Ignored, because strings always behave as with `unspecified`";
    Ignored ["sslNegotiation"], "Ignored, because the client always asks the server before it starts TLS";
    Ignored ["enabledTLSProtocols"], "Ignored, because the client offers TLS 1.2 and 1.3",
        needs ["enabledTLSProtocols"] = ["TLSv1.2"];
    Ignored ["tlsVersions"], "Ignored, because the client offers TLS 1.2 and 1.3", needs ["tlsVersions"] = ["TLSv1.2"];
    Ignored ["passwordCharacterEncoding", "disconnectOnExpiredPasswords", "NAME"], "Ignored";
}
.in_any_case();
