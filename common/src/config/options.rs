//! The registry: every configuration key that Holdfast knows.
//!
//! Defaults that differ from Flink's say why.

use super::allowed::Allowed::{self, Backends, Directory, Numbers, Words};
use super::{ConfigOption, ConfigValue, MemorySize, OptionInfo, Scope, ValueError};
use crate::limits::{FAILURE_TIMES_PER_JOB, MAX_PARALLELISM_MAX};
use std::marker::PhantomData;
use std::time::Duration;

/// How the keys of early and late firing begin.
pub const EMIT_PREFIX: &str = "table.exec.emit.";
/// How the keys of the autoscaler begin.
pub const AUTOSCALER_PREFIX: &str = "job.autoscaler.";
/// How the keys of single job parameters begin.
pub const JOB_PARAMETER_PREFIX: &str = "pipeline.global-job-parameters.";

fn check<T: ConfigValue>(text: &str) -> Result<(), ValueError> {
    T::parse(text).map(|_| ())
}

macro_rules! allowed {
    () => {
        Allowed::Any
    };
    ($allowed:expr) => {
        $allowed
    };
}

// After the meaning: which values of the type are allowed, if not all.
macro_rules! options {
    ($($name:ident: $ty:ty = $key:literal, $default:expr, $scope:ident, $doc:literal $(, $allowed:expr)?;)*) => {
        $(
            #[doc = $doc]
            pub static $name: ConfigOption<$ty> = ConfigOption {
                info: OptionInfo {
                    key: $key,
                    type_name: <$ty as ConfigValue>::NAME,
                    default: $default,
                    scope: Scope::$scope,
                    doc: $doc,
                    check: check::<$ty>,
                    allowed: allowed!($($allowed)?),
                },
                marker: PhantomData,
            };
        )*
        static ALL: &[&OptionInfo] = &[$(&$name.info),*];
    };
}

options! {
    // Cluster and coordinators
    HA_TYPE: String = "high-availability.type", Some("standalone"), Process, "Where the cluster runs. `standalone` (also `raft`): ids and addresses are configured. `kubernetes`: they follow from the pod and `high-availability.kubernetes.*`, unless `high-availability.raft.peers` is set. `yarn`: they follow from the container that `holdfast-yarn` starts. Flink's `NONE` and `zookeeper` have no effect: the built-in log does their work.", Words(&["standalone", "kubernetes", "yarn", "raft"], "coordinators agree through their built-in log");
    KUBERNETES_SERVICE: String = "high-availability.kubernetes.service", Some("holdfast-coordinator"), Process, "DNS name of the coordinators' headless Service, with or without its namespace. Their StatefulSet has the same name as the Service.";
    KUBERNETES_IDS: String = "high-availability.kubernetes.ids", Some("1,2,3"), Process, "The ids of the coordinators in pods 0, 1, 2 and so on.";
    CLUSTER_NAME: String = "high-availability.cluster-id", Some("holdfast"), Process, "Name of the cluster. Coordinators and workers of different names refuse each other.";
    RAFT_ID: u64 = "high-availability.raft.id", None, Process, "A coordinator's id, a number above 0; by default that of the one entry of `high-availability.raft.peers` at an address of its machine. A coordinator that has lost its disk rejoins under its id only after `holdfast members replace`.", Numbers(1, u64::MAX);
    RAFT_PEERS: String = "high-availability.raft.peers", None, Process, "Required. The first members, the same list on every coordinator: `1@host:port,2@host:port,3@host:port` (RPC addresses). Workers use it to find the coordinators.";
    RAFT_VOTERS: u32 = "high-availability.raft.voters", None, Process, "Set by `holdfast init` and `holdfast join`: the number of voters that the cluster grows to. A coordinator with this key asks the leader to add it.", Numbers(1, 9);
    RAFT_MEMBERS_FILE: String = "high-availability.raft.members-file", None, Process, "A file in which a worker keeps the coordinators' addresses, so that it finds the cluster after all of `high-availability.raft.peers` have been replaced.";
    RAFT_REST_PEERS: String = "high-availability.raft.rest-peers", None, Process, "REST addresses of the first members, `1@host:port,2@host:port,3@host:port`, for forwarding requests to the leader. By default the host of each one's RPC address with this coordinator's `rest.port`.";
    RAFT_PROFILE: String = "high-availability.raft.profile", Some("adaptive"), Process, "The shortest election timeouts; they grow with the measured sync and round-trip times. With `standard` an election begins about 60 ms after the leader's process has died, or after 0.8 to 0.9 s without a heartbeat; `fast`: 45 ms, or 0.4 to 0.45 s; `relaxed`: 170 ms, or 3.2 to 3.6 s. Heartbeats are sent every 25, 15 and 100 ms. `adaptive` is `standard`, but waits only 0.3 to 0.35 s while heartbeats have been punctual. Set the same value on all coordinators.", Words(&["adaptive", "standard", "fast", "relaxed"], "");
    RAFT_LOG_STORE: String = "high-availability.raft.log-store", Some("raft-log"), Process, "The store of the Raft log: `raft-log`, or `rocksdb` or `sled` in a binary that was built with that feature.";
    RAFT_SNAPSHOT_LOGS: u64 = "high-availability.raft.snapshot-after-logs", Some("65536"), Process, "A coordinator snapshots its state, and drops older entries, after this many log entries or 64 MiB of them, but not before they are as large as the last snapshot.", Numbers(1, u64::MAX);
    STORAGE_DIR: String = "high-availability.storageDir", None, Process, "Directory of this coordinator's log, snapshots and identity; otherwise `./holdfast-data/coordinator-ID`, where the process starts. Flink: storage that all share.", Directory;
    BACKUP_INTERVAL: Duration = "high-availability.backup.interval", Some("1 min"), Process, "Interval at which the leader stores a backup of the replicated state in snapshot storage, if the state has changed; 0 turns this off.";
    BACKUP_RETAINED: u32 = "high-availability.backup.num-retained", Some("3"), Process, "Backups that the leader retains in snapshot storage.", Numbers(1, 1000);
    AWAIT_RECOVERY: bool = "high-availability.await-recovery", Some("true"), Process, "Whether a new cluster refuses jobs, keys and ZooKeeper clients until `holdfast recover`, if snapshot storage has running jobs or backups of a cluster with its name.";
    JOBMANAGER_ADDRESS: String = "jobmanager.rpc.address", Some("127.0.0.1"), Process, "Address that a coordinator's RPC binds unless `jobmanager.bind-host` names another. Peers and workers connect to its entry in `high-availability.raft.peers`; if neither this key nor `jobmanager.rpc.port` is set, that entry is bound.";
    JOBMANAGER_PORT: u16 = "jobmanager.rpc.port", Some("6123"), Process, "Port of a coordinator's RPC.";
    JOBMANAGER_BIND_HOST: String = "jobmanager.bind-host", None, Process, "Address that a coordinator's RPC binds if others connect to another: `0.0.0.0` for all of the machine's, as in a container. Flink: all of them by default.";
    JOBMANAGER_BIND_PORT: u16 = "jobmanager.rpc.bind-port", None, Process, "Port that a coordinator's RPC binds if others connect to another.";
    REST_ADDRESS: String = "rest.address", Some("127.0.0.1"), Process, "Address at which others reach a coordinator's REST interface. It is bound, too, unless `rest.bind-address` names another. With `security.key-file`, by default the host of its entry in `high-availability.raft.peers`. `0.0.0.0` means `rest.bind-address`.";
    REST_PORT: u16 = "rest.port", Some("8081"), Process, "Port of a coordinator's REST interface.";
    REST_BIND_ADDRESS: String = "rest.bind-address", None, Process, "Address that a coordinator's REST interface binds if it is not `rest.address`: `0.0.0.0` for all of the machine's.";
    REST_BIND_PORT: u16 = "rest.bind-port", None, Process, "Port that a coordinator's REST interface binds if it is not `rest.port`.";
    REST_ALLOWED_HOSTS: String = "rest.allowed-hosts", None, Process, "Names by which clients may reach REST, separated by commas, besides IP addresses, `localhost` and the coordinators' configured names; `*` for all. Without it, REST on loopback with neither tokens nor TLS refuses other names, against DNS rebinding, and otherwise all names are accepted.";
    WEB_SUBMIT: bool = "web.submit.enable", Some("true"), Process, "Whether the web page runs scripts. As in Flink, other clients of REST are not affected: tokens decide what they may do.";
    WEB_CANCEL: bool = "web.cancel.enable", Some("true"), Process, "Whether the web page cancels and stops jobs. Other clients of REST are not affected.";
    WEB_RESCALE: bool = "web.rescale.enable", Some("true"), Process, "Whether the web page rescales jobs. Other clients of REST are not affected.";
    WEB_ALLOW_ORIGIN: String = "web.access-control-allow-origin", None, Process, "Sites whose pages may use REST beside the coordinators' own, like `https://ops.example.com`, separated by commas; `*` for all, which is Flink's default.";
    PERSISTENT_CATALOGS: String = "table.persistent-catalogs", None, Process, "Persistent SQL catalogs that exist without `CREATE CATALOG`, separated by commas. Set the same value on all coordinators.";
    HEARTBEAT_INTERVAL: Duration = "heartbeat.interval", Some("200 ms"), Process, "Interval of the workers' heartbeats to the leader. Flink: 10 s.";
    HEARTBEAT_SUSPICION: Duration = "heartbeat.suspicion-timeout", Some("400 ms"), Process, "Time without a message after which the leader suspects a worker, and moves each of its jobs once the silence is as long as that move would take; at least twice `heartbeat.interval`, and longer for a worker that has been late. 0 turns that off. So does setting `heartbeat.timeout` without this key.";
    HEARTBEAT_TIMEOUT: Duration = "heartbeat.timeout", Some("2 s"), Process, "Time without a heartbeat after which the leader considers a worker lost; longer while the network or a machine is measurably slow. Workers use it for their connections to each other, too: set the same value everywhere. A broken connection whose worker refuses a new one is noticed at once. Flink: 50 s.";
    BLOCKLIST_ENABLED: bool = "cluster.resource-blocklist.enabled", Some("true"), Process, "Whether the leader blocks a worker that other workers cannot reach, that cannot write to snapshot storage, or that is starved of CPU. The jobs of a blocked worker move to other workers, and so does a job that a worker stalls.";
    BLOCKLIST_TIMEOUT: Duration = "cluster.resource-blocklist.item.timeout", Some("10 min"), Process, "How long a worker stays blocked, unless the request that blocks it names another time.";
    DRILL_ENABLED: bool = "drill.enabled", Some("false"), Process, "Whether this process injects faults into itself when `holdfast drill --rest` asks for them with the admin token: it exits, falls silent, or cuts its links. The leader and each victim need it.";
    DRILL_ASSUME_RESTART: bool = "drill.assume-restart", Some("false"), Process, "Whether a drill may end this process although it has recognized nothing that restarts it. Set it under Docker's restart policy, Nomad or another supervisor. Holdfast's supervisor, systemd, Kubernetes and YARN are recognized.";

    // SQL gateway
    SQL_GATEWAY_IDLE_TIMEOUT: Duration = "sql-gateway.session.idle-timeout", Some("10 min"), Process, "A session of the SQL gateway is closed after this long without a request; `0 ms` for never.";
    SQL_GATEWAY_CHECK_INTERVAL: Duration = "sql-gateway.session.check-interval", Some("1 min"), Process, "Interval at which a coordinator closes idle sessions of the SQL gateway; `0 ms` for never.";
    SQL_GATEWAY_SESSIONS_MAX: u32 = "sql-gateway.session.max-num", Some("1000"), Process, "Open sessions of the SQL gateway on one coordinator; 0 for no limit. Read-only tokens get at most half of them. Flink: 1000000, in a process of its own.";

    // ZooKeeper's protocol
    ZOOKEEPER_PORT: u16 = "zookeeper.port", None, Process, "Port at which a coordinator serves ZooKeeper's clients without TLS. Off unless it is set. ZooKeeper: `clientPort`.", Numbers(1, 65_535);
    ZOOKEEPER_SECURE_PORT: u16 = "zookeeper.secure-port", None, Process, "Port at which a coordinator serves ZooKeeper's clients with TLS (`security.ssl.zookeeper.*`). Off unless it is set. ZooKeeper: `secureClientPort`.", Numbers(1, 65_535);
    ZOOKEEPER_BIND_ADDRESS: String = "zookeeper.bind-address", Some("127.0.0.1"), Process, "Address that the ZooKeeper ports bind: `0.0.0.0` for all of the machine's. ZooKeeper: `clientPortAddress`, all of them by default.";
    ZOOKEEPER_TIMEOUT_MIN: Duration = "zookeeper.session-timeout.min", Some("4 s"), Process, "The shortest session timeout that a client is granted. ZooKeeper: `minSessionTimeout`, or 2 times `tickTime`.";
    ZOOKEEPER_TIMEOUT_MAX: Duration = "zookeeper.session-timeout.max", Some("40 s"), Process, "The longest session timeout that a client is granted. ZooKeeper: `maxSessionTimeout`, or 20 times `tickTime`.";
    ZOOKEEPER_SWEEP_INTERVAL: Duration = "zookeeper.container.check-interval", Some("10 s"), Process, "Interval at which the leader deletes empty containers and expired TTL nodes. ZooKeeper: `znode.container.checkIntervalMs`, 1 min.";
    ZOOKEEPER_CONNECTIONS_MAX: u32 = "zookeeper.max-connections", Some("10000"), Process, "Connections that one coordinator or gateway accepts; 0 for no limit. ZooKeeper: `maxCnxns`, no limit.";
    ZOOKEEPER_CLIENT_CONNECTIONS_MAX: u32 = "zookeeper.max-client-connections", Some("1000"), Process, "Connections that one coordinator or gateway accepts from one IP address; 0 for no limit. ZooKeeper: `maxClientCnxns`, 60.";
    ZOOKEEPER_WATCHES_MAX: u32 = "zookeeper.max-watches", Some("1000000"), Process, "Watches of all connections of one coordinator or gateway. Past the limit, the connection with the most watches is closed.", Numbers(1, u32::MAX as u64);
    ZOOKEEPER_WORDS: String = "zookeeper.four-letter-words", Some("ruok,isro,srvr,mntr,envi,conf"), Process, "The four-letter words that are answered, separated by commas; `*` adds `stat`, `cons`, `dump` and `wchs`. `srvr` is always answered. ZooKeeper: `4lw.commands.whitelist`.";
    ZOOKEEPER_JAAS_FILE: String = "zookeeper.sasl.jaas-file", None, Process, "A JAAS file whose section `Server` lists the users of SASL DIGEST-MD5 as `user_NAME=\"password\"`, or has a `Krb5LoginModule` with the server's `keyTab` and `principal`. ZooKeeper: `java.security.auth.login.config`.";
    ZOOKEEPER_SASL_REQUIRED: bool = "zookeeper.sasl.required", Some("false"), Process, "Whether a client must authenticate with SASL before its first request. ZooKeeper: `sessionRequireClientSASLAuth`.";
    ZOOKEEPER_REMOVE_HOST: bool = "zookeeper.kerberos.remove-host-from-principal", Some("false"), Process, "Whether the `sasl` identity of a Kerberos client leaves out its principal's host. ZooKeeper: `kerberos.removeHostFromPrincipal`.";
    ZOOKEEPER_REMOVE_REALM: bool = "zookeeper.kerberos.remove-realm-from-principal", Some("false"), Process, "Whether the `sasl` identity of a Kerberos client leaves out its principal's realm. ZooKeeper: `kerberos.removeRealmFromPrincipal`.";
    ZOOKEEPER_AUTH_TO_LOCAL: String = "zookeeper.kerberos.auth-to-local", Some("DEFAULT"), Process, "The rules that give a Kerberos client's user name, separated by spaces. A principal that no rule matches is its own identity. ZooKeeper: `security.auth_to_local`.";
    ZOOKEEPER_END_AT_EXIT: bool = "zookeeper.gateway.end-sessions-at-exit", None, Process, "Which sessions a gateway ends when the process that opened their connection has exited: `true` all, `false` none. By default only those that hold a lock of Flink, or an ephemeral node below `zookeeper.gateway.end-sessions-paths`. `true` is unsafe for a client whose lock guards another process, such as Patroni.";
    ZOOKEEPER_END_PATHS: String = "zookeeper.gateway.end-sessions-paths", None, Process, "Paths, separated by commas. A gateway ends a session with an ephemeral node at or below one of them when the process that opened its connection has exited.";
    ZOOKEEPER_NODES_MAX: u64 = "zookeeper.max-nodes", None, Process, "Nodes of the tree; by default one for each 2 KiB of the leader's memory limit, and at least 1,000,000. The leader's value applies to the ensemble.", Numbers(1, u64::MAX);
    ZOOKEEPER_BYTES_MAX: MemorySize = "zookeeper.max-data-size", None, Process, "Size of the tree's paths, data and ACLs; by default an eighth of the leader's memory limit, and at least 256 MiB. The leader's value applies to the ensemble.";
    ZOOKEEPER_REQUEST_BYTES_MAX: MemorySize = "zookeeper.max-request-size", None, Process, "Size of a client's request: from 1 KiB to 16 MiB, and by default 1 MiB. The leader's value applies to the ensemble. ZooKeeper: `jute.maxbuffer`.";
    ZOOKEEPER_SUPER_DIGEST: String = "zookeeper.super-user.secret", None, Process, "`user:base64(sha1(user:password))` of the `digest` user whom no ACL restricts. ZooKeeper: `DigestAuthenticationProvider.superDigest`.";

    // YARN; `holdfast-yarn` reads them
    YARN_COORDINATORS: u32 = "yarn.coordinators", Some("3"), Process, "Coordinators that `holdfast-yarn` starts, each on a node of its own; fixed at the first start. With `high-availability.raft.peers` it starts none.", Words(&["1", "3", "5", "7"], "");
    YARN_WORKERS: u32 = "yarn.workers", Some("3"), Process, "Workers with which `holdfast-yarn` starts.";
    YARN_DATA_DIR: String = "yarn.coordinator.data-dir", None, Process, "Required for coordinators on YARN. A directory on every node, outside of YARN's own, in which containers may write. Raft logs are stored in `CLUSTER/coordinator-ID` below it.", Directory;
    YARN_REPLACE_AFTER: Duration = "yarn.coordinator.replace-after", Some("10 min"), Process, "How long a coordinator that YARN cannot start is waited for, before one with a new id replaces it. `0 ms`: until `holdfast members remove`.";

    // Workers
    TM_RESOURCE_ID: String = "taskmanager.resource-id", None, Process, "The worker's name. By default each start generates a random one.";
    TM_HOST: String = "taskmanager.host", Some("127.0.0.1"), Process, "Address at which other workers reach a worker for data. It is bound, too, unless `taskmanager.bind-host` names another. With `security.key-file`, by default the address from which it reaches the coordinators. `0.0.0.0` means `taskmanager.bind-host`.";
    TM_NODE: String = "taskmanager.node-id", None, Process, "The machine that a worker runs on; by default the host of `taskmanager.host`. A slot's standby is on another node if possible. On Kubernetes and YARN it is set for you.";
    TM_ZONE: String = "taskmanager.zone", None, Process, "The availability zone of a worker. A job runs in one zone if it fits, and its standbys go to another.";
    TM_HEALTH_PORT: u16 = "taskmanager.health.port", None, Process, "Port at which a worker answers `GET /health` in plain HTTP, on the address that it binds for data: 200 while it is attached to a leader, otherwise 503. Off unless it is set.", Numbers(1, 65_535);
    TM_STOP_TIMEOUT: Duration = "taskmanager.stop-timeout", Some("20 s"), Process, "How long a worker waits after SIGTERM for its jobs to take a checkpoint and move. Keep it below the time after which the process is killed. With `0 s` it stops at once, and its jobs restart from their last checkpoints.";
    TM_DATA_PORT: u16 = "taskmanager.data.port", Some("0"), Process, "Port for data between workers; 0 picks a free one.";
    TM_BIND_HOST: String = "taskmanager.bind-host", None, Process, "Address that a worker binds for data if it is not `taskmanager.host`: `0.0.0.0` for all of the machine's. Flink: all of them by default.";
    TM_DATA_BIND_PORT: u16 = "taskmanager.data.bind-port", None, Process, "Port that a worker binds for data if it is not `taskmanager.data.port`.";
    TM_SLOTS: u32 = "taskmanager.numberOfTaskSlots", Some("1"), Process, "Slots of a worker. Each runs up to one subtask of every vertex of a job, on a thread of its own.", Numbers(1, u32::MAX as u64);
    TM_TMP_DIR: String = "io.tmp.dirs", None, Process, "A worker's directory for temporary files, including S3 output that is not uploaded yet; by default the system's temporary directory. A starting worker deletes the files of dead ones. If a list is given, its first entry is used.", Directory;
    TM_MEMORY_LIMIT: MemorySize = "taskmanager.memory.limit", None, Process, "Limit of a worker's resident memory. The limits of its cgroup and its machine apply too. The worker warns at 80 % of the lowest limit, and stops its largest job at 90 %.";
    TM_MANAGED_MEMORY: MemorySize = "taskmanager.memory.managed.size", Some("512 mb"), Process, "Memory for the state of all of a worker's jobs with `rocksdb`, at least 1 mb. One half caches recently used values, and the other half is RocksDB's. It does not limit `hashmap`. Flink: 40 % of the process.";
    LOCAL_BACKUP_DIR: String = "execution.checkpointing.local-backup.dirs", None, Process, "A worker's directory for copies of checkpoints, for local recovery and standbys; otherwise `io.tmp.dirs`, or the system's. Workers may share it. If a list is given, its first entry is used.", Directory;
    LOCAL_BACKUP_SIZE: MemorySize = "execution.checkpointing.local-backup.max-size", Some("20 gb"), Process, "Maximum size of a worker's local copies of checkpoints, for all jobs together. What does not fit is read from snapshot storage.";
    LOCAL_BACKUP_FREE_PERCENT: u32 = "execution.checkpointing.local-backup.min-free-percent", Some("10"), Process, "The share of the disk that local copies of checkpoints leave free, in percent. Kubernetes evicts pods below 10 by default.", Numbers(0, 100);
    ROCKSDB_DIR: String = "state.backend.rocksdb.localdir", None, Process, "A worker's directory for RocksDB's files; otherwise `io.tmp.dirs`, or the system's. If a list is given, its first entry is used.", Directory;
    ROCKSDB_WRITE_BUFFER_RATIO: f64 = "state.backend.rocksdb.memory.write-buffer-ratio", Some("0.5"), Process, "The share of RocksDB's memory that buffers writes, clamped between 0.1 and 0.9. The rest caches filters, indexes and blocks.";
    ROCKSDB_THREADS: u32 = "state.backend.rocksdb.thread.num", Some("2"), Process, "A worker's threads for RocksDB's flushes and compactions, at least 2.";

    // Jobs
    JOB_NAME: String = "pipeline.name", None, Job, "The job's name; by default made from its sinks.";
    PARALLELISM: u32 = "parallelism.default", Some("1"), Job, "Parallelism of a job: the slots that it takes.", Numbers(1, MAX_PARALLELISM_MAX as u64);
    MAX_PARALLELISM: u32 = "pipeline.max-parallelism", None, Job, "Number of key groups, fixed for the life of the job's state. By default 128 for a new job with a parallelism below 4, and otherwise 1024, or at least 7 for each subtask. Flink: 128 up to a parallelism of 85.", Numbers(1, MAX_PARALLELISM_MAX as u64);
    PARALLELISM_OVERRIDE: u32 = "pipeline.parallelism-override", None, Job,
        "Set by a rescale: the parallelism in place of `parallelism.default`. An update keeps it, unless it changes that key.",
        Numbers(1, MAX_PARALLELISM_MAX as u64);
    LOAD_BALANCE_MODE: String = "taskmanager.load-balance.mode", Some("NONE"), Job,
        "How a job's slots are placed. NONE: on few workers in one zone, the emptiest first. MIN_RESOURCES: the same, the fullest first. SLOTS and TASKS: evenly on all workers, which is also the default of jobs without the plan rule local-placement.",
        Words(&["NONE", "MIN_RESOURCES", "SLOTS", "TASKS"], "");
    SCHEDULER_MODE: String = "scheduler-mode", None, Job,
        "With `reactive` a job takes the slots of workers that join, and shrinks instead of waiting when workers are lost.";
    RESCALE_STABILIZATION: Duration = "jobmanager.adaptive-scheduler.executing.resource-stabilization-timeout", Some("3 s"), Job,
        "How long the slots for a running job must stay the same before it is rescaled to them. Flink: 60 s.";
    RESCALE_COOLDOWN: Duration = "jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling", Some("5 s"), Job,
        "Minimum time from one rescale until a running job is rescaled again because its slots have changed. Flink: 30 s.";
    SAVEPOINT_DIR: String = "execution.checkpointing.savepoint-dir", None, Job,
        "Where savepoints go unless the request names a directory; by default `savepoints` below `execution.checkpointing.dir`.";
    RECOVERY_PATH: String = "execution.state-recovery.path", None, Job,
        "The savepoint or retained checkpoint that a new job starts from. Every coordinator must reach it. An update ignores it.";
    TAKEOVER_CUT: String = "execution.takeover.cut", None, Job,
        "Set by `holdfast takeover`: Flink's offsets and watermarks, up to which the job reads with muted sinks.";
    RECOVERY_ALLOWS_LOSS: bool = "execution.state-recovery.ignore-unclaimed-state", Some("false"), Job,
        "Whether a restore or an update may lose state: `--allow-non-restored-state`.";
    RECOVERY_CLAIM_MODE: String = "execution.state-recovery.claim-mode", Some("NO_CLAIM"), Job,
        "With CLAIM the job deletes the savepoint after its own first checkpoint. With NO_CLAIM and LEGACY the savepoint stays.",
        Words(&["NO_CLAIM", "CLAIM", "LEGACY"], "");
    PLAN_LEVEL: u32 = "pipeline.plan-level", None, Job, "Set by the cluster: its feature level when the job was submitted or last updated. The job goes without the plan rules of later levels, so that its state stays valid.";
    PLAN_REWRITES_JOINS: bool = "pipeline.plan-rewrites-joins", Some("true"), Job, "Set to false by an update or a restore before `holdfast features enable`, if the state does not fit the rewritten joins. Tables are then joined in the order of `FROM`, and conditions stay where they are written.";
    PLAN_DISABLED_RULES: String = "pipeline.plan-disabled-rules", None, Job, "Set by an update or a restore: the plan rules that the job goes without because its state does not fit them, separated by commas.";
    PLAN_HELD_FILTERS: String = "pipeline.plan-held-filters", None, Job, "Set by an update or a restore: the ids of the filters that stay after a view which is no longer shared, because its state has rows that they drop. They are separated by commas.";
    QUERIED_JOB: String = "state.query.job", None, Job, "The name or id of a job whose state the following queries read, by the names of that job's script. It works only in a `SET` statement, which `holdfast sql --job` runs.";
    QUERIED_CHECKPOINT: String = "state.query.checkpoint", None, Job, "Set by the cluster: the checkpoint that a query of a job's state reads. It is not deleted before the query ends.";
    QUERIED_PLAN: String = "state.query.script-with-secrets", None, Job, "Set by the cluster: the script and the settings of the job whose state a query reads. It is never shown.";
    STATE_BACKEND: String = "state.backend.type", Some("hashmap"), Job, "The state backend: `hashmap` (memory), or `rocksdb` (a local disk) in a binary that was built with that feature.", Backends;
    RUNTIME_MODE: String = "execution.runtime-mode", Some("STREAMING"), Job, "BATCH requires bounded sources. It emits only final rows, has no late rows, and allows any `ORDER BY` and `OVER`. AUTOMATIC is BATCH if all sources are bounded.", Words(&["STREAMING", "BATCH", "AUTOMATIC"], "");
    CHECKPOINT_INTERVAL: Duration = "execution.checkpointing.interval", Some("1 s"), Job, "Time between the starts of two checkpoints; `0 ms` turns periodic checkpoints off. Flink has no default.";
    CHECKPOINT_MODE: String = "execution.checkpointing.mode", Some("EXACTLY_ONCE"), Job, "Always EXACTLY_ONCE; AT_LEAST_ONCE has no effect.", Words(&["EXACTLY_ONCE"], "weaker guarantees are not offered");
    CHECKPOINT_CONCURRENT: u32 = "execution.checkpointing.max-concurrent-checkpoints", Some("1"), Job, "A checkpoint starts after the one before it has ended; more than 1 has no effect.", Words(&["1"], "a checkpoint starts after the one before it has ended");
    CHECKPOINT_UNALIGNED: bool = "execution.checkpointing.unaligned.enabled", Some("false"), Job, "Barriers are always aligned; `true` has no effect.", Words(&["false"], "barriers are always aligned");
    CHECKPOINT_INCREMENTAL: bool = "execution.checkpointing.incremental", None, Job, "Unless it is `false`, checkpoints are incremental: each refers to the unchanged objects of the previous one instead of writing them again; `true` has no effect. Flink: false.", Words(&["false"], "remove the key for incremental checkpoints");
    CHECKPOINT_INLINE: MemorySize = "execution.checkpointing.data-inline-threshold", Some("1 mb"), Process, "Keyed state of an operator's subtask up to this size, at most 4 mb, is stored in one object with the subtask's other state. Larger state is split into objects by key group. A subtask's state of up to this size, at most 20 kb, is stored in the manifest. Flink: 20 kb.";
    LOCAL_RECOVERY: bool = "execution.state-recovery.from-local", Some("false"), Job, "Workers keep copies of their slots' newest checkpoint on their disks, and restore from them, also after a restart of the process.";
    LOCAL_BACKUP: bool = "execution.checkpointing.local-backup.enabled", None, Job, "Whether workers keep those copies; by default as `execution.state-recovery.from-local` says. Unlike in Flink, copies that exist are always used.";
    STANDBY: bool = "execution.state-recovery.standby.enabled", Some("false"), Job, "For each slot, another worker with a free slot keeps a copy of the newest checkpoint on its disk, and takes the slot over when its worker is lost or stopped. Includes local recovery.";
    HOT_STANDBY: bool = "execution.state-recovery.standby.hot", Some("false"), Job, "For each slot, another worker with a free slot follows every checkpoint in its memory, or in RocksDB, and takes the slot over without loading state. It gives way when memory is short.";
    CHECKPOINT_TIMEOUT: Duration = "execution.checkpointing.timeout", Some("10 min"), Job, "A checkpoint that takes longer is aborted.";
    CHECKPOINT_MIN_PAUSE: Duration = "execution.checkpointing.min-pause", Some("0 ms"), Job, "Minimum time between the end of one checkpoint and the start of the next.";
    CHECKPOINT_TOLERABLE: u32 = "execution.checkpointing.tolerable-failed-checkpoints", Some("2147483647"), Job, "Consecutive failed checkpoints that a job tolerates before it restarts. Flink: 0; here a healthy job keeps running through a storage outage.";
    CHECKPOINT_RETAINED: u32 = "execution.checkpointing.num-retained", Some("3"), Job, "Completed checkpoints that are retained. Flink: 1; here an older one is the fallback when the newest is damaged.";
    CHECKPOINT_DIR: String = "execution.checkpointing.dir", None, Process, "Required, except for coordinators that only serve ZooKeeper's clients. Snapshot storage: `file:///path`, `s3://bucket/prefix`, `hdfs://nameservice/path`, `abfss://container@account.dfs.core.windows.net/prefix`, `gs://bucket/prefix` or `memory://` (one process, tests only).";
    CHECKPOINT_STORAGE: String = "execution.checkpointing.storage", Some("filesystem"), Process, "Checkpoints are stored below `execution.checkpointing.dir`, object stores included; `jobmanager` has no effect.", Words(&["filesystem"], "checkpoints are stored below execution.checkpointing.dir");
    CHECKPOINT_RETENTION: String = "execution.checkpointing.externalized-checkpoint-retention", Some("RETAIN_ON_CANCELLATION"), Job, "RETAIN_ON_CANCELLATION or DELETE_ON_CANCELLATION: what happens to a cancelled job's checkpoints. Unless the key is set, they are retained for seven days at most. Flink's default, NO_EXTERNALIZED_CHECKPOINTS, means the latter here. A job can start from a retained checkpoint as from a savepoint.", Words(&["RETAIN_ON_CANCELLATION", "DELETE_ON_CANCELLATION", "NO_EXTERNALIZED_CHECKPOINTS"], "");
    WATERMARK_INTERVAL: Duration = "pipeline.auto-watermark-interval", Some("200 ms"), Job, "Minimum time between two watermarks of a source.";
    IDLE_TIMEOUT: Duration = "table.exec.source.idle-timeout", Some("0 ms"), Job, "A source split without rows for this long is marked idle and no longer holds back the watermark; 0 turns this off.";
    STATE_TTL: Duration = "table.exec.state.ttl", Some("0 ms"), Job, "State TTL: how long GROUP BY, joins, Top-N, deduplication and upserts keep state that has not changed; 0 keeps it forever. Windows and interval joins clean up their own state.";
    KEEP_STATE_AFTER_END: bool = "table.exec.state.keep-after-end", Some("false"), Job, "Whether joins and the final checkpoint keep the state that only rows after the end of a bounded input could need, as after an update that moves that end. Set it before that input ends.";
    MINI_BATCH: bool = "table.exec.mini-batch.enabled", Some("false"), Job, "GROUP BY buffers rows, and emits one change for each group of a mini-batch. Requires `allow-latency` and `size`.";
    MINI_BATCH_LATENCY: Duration = "table.exec.mini-batch.allow-latency", Some("0 ms"), Job, "Longest time that a row waits in a mini-batch.";
    MINI_BATCH_SIZE: i64 = "table.exec.mini-batch.size", Some("-1"), Job, "Maximum number of rows in one subtask's mini-batch.";
    REUSE_SUB_PLANS: bool = "table.optimizer.reuse-sub-plan-enabled", Some("true"), Job, "Whether queries that read different columns or rows of one view share its operators. Queries that read the same ones always do.";
    AGG_PHASE_STRATEGY: String = "table.optimizer.agg-phase-strategy", Some("AUTO"), Job, "Aggregation before the shuffle, for windows, mini-batches and batch mode. AUTO combines rows while that pays, TWO_PHASE wherever it is possible, and ONE_PHASE never. Results and state are the same.", Words(&["AUTO", "ONE_PHASE", "TWO_PHASE"], "");
    EARLY_FIRE: bool = "table.exec.emit.early-fire.enabled", Some("false"), Job, "`GROUP BY TUMBLE` and `GROUP BY HOP` emit and update a window's result before the window ends. Requires `early-fire.delay`.";
    EARLY_FIRE_DELAY: Duration = "table.exec.emit.early-fire.delay", None, Job, "Processing time between two early results of a window; 0 emits one for each row.";
    LATE_FIRE: bool = "table.exec.emit.late-fire.enabled", Some("false"), Job, "`GROUP BY TUMBLE` and `GROUP BY HOP` update a window's result with late rows. Requires `late-fire.delay` and an allowed lateness.";
    LATE_FIRE_DELAY: Duration = "table.exec.emit.late-fire.delay", None, Job, "Processing time between two late results of a window; 0 emits one for each late row.";
    ALLOW_LATENESS: Duration = "table.exec.emit.allow-lateness", None, Job, "With late firing: how far the watermark may be past a window's end before its rows are dropped. Default: `table.exec.state.ttl`.";
    UPSERT_MATERIALIZE: String = "table.exec.sink.upsert-materialize", Some("AUTO"), Job, "Whether out-of-order changes are materialized by primary key before an upsert sink: AUTO where the query needs it, FORCE or NONE.", Words(&["AUTO", "FORCE", "NONE"], "");
    SINK_HOLD: bool = "table.exec.sink.hold-until-checkpoint", Some("true"), Job, "Whether a keyed sink without transactions holds its changes until their checkpoint completes, if a replay might not rewrite the same keys. With `false` it writes at once, as in Flink, and rows of a failed attempt can stay in its table.";
    CDC_DUPLICATES: bool = "table.exec.source.cdc-events-duplicate", Some("false"), Job, "Whether CDC sources may deliver duplicate events. Each such source then needs a PRIMARY KEY, by which its events are deduplicated.";
    LOCAL_TIME_ZONE: String = "table.local-time-zone", Some("UTC"), Job, "The time zone in which a TIMESTAMP_LTZ has its date and time of day: a name like `Europe/Oslo` or an offset like `GMT+08:00`. Flink: the machine's.";
    CLIENT_TIMEOUT: Duration = "client.heartbeat.timeout", Some("30 s"), Job, "A `SELECT` whose client has not asked for rows for this long is cancelled. Flink: 3 min.";
    BUFFER_TIMEOUT: Duration = "execution.buffer-timeout.interval", Some("10 ms"), Job, "Longest time that rows wait for a batch to fill before they are sent to the next worker. A task that never runs out of input waits up to ten times as long. Flink: 100 ms.";
    DEBLOAT_ENABLED: bool = "taskmanager.network.memory.buffer-debloat.enabled", Some("true"), Job, "Buffer debloating: under backpressure, channels, batches and the buffers of sinks shrink, so that checkpoints stay short. Flink: false.";
    DEBLOAT_TARGET: Duration = "taskmanager.network.memory.buffer-debloat.target", None, Job, "Target time for consuming the rows that are buffered before a task or in a sink under backpressure. Unless it is set, a tenth of the checkpoint interval, between 100 and 500 ms. Flink: 1 s.";

    // Autoscaler
    AUTOSCALER_ENABLED: bool = "job.autoscaler.enabled", Some("false"), Job,
        "Whether the leader measures the job's load and sets its parallelism.";
    AUTOSCALER_SCALING: bool = "job.autoscaler.scaling.enabled", Some("true"), Job,
        "With `false` the autoscaler only recommends a parallelism, in the leader's log and as a metric.";
    AUTOSCALER_STABILIZATION: Duration = "job.autoscaler.stabilization.interval", Some("5 min"), Job,
        "How long the autoscaler ignores a job's load after its tasks have started.";
    AUTOSCALER_WINDOW: Duration = "job.autoscaler.metrics.window", Some("15 min"), Job,
        "The time over which the autoscaler averages a job's load, at least 1 s.";
    AUTOSCALER_TARGET: f64 = "job.autoscaler.utilization.target", Some("0.7"), Job,
        "The share of its time that the busiest slot should work after a rescale, from 0.05 to 0.95.";
    AUTOSCALER_UTILIZATION_MAX: f64 = "job.autoscaler.utilization.max", None, Job,
        "The utilization above which a job is scaled up; by default the target plus the boundary.";
    AUTOSCALER_UTILIZATION_MIN: f64 = "job.autoscaler.utilization.min", None, Job,
        "The utilization below which a job is scaled down; by default the target minus the boundary.";
    AUTOSCALER_BOUNDARY: f64 = "job.autoscaler.target.utilization.boundary", Some("0.3"), Job,
        "How far the utilization may be from its target, unless `utilization.min` and `utilization.max` are set.";
    AUTOSCALER_CATCH_UP: Duration = "job.autoscaler.catch-up.duration", Some("30 min"), Job,
        "The time in which a job should read its backlog of Kafka records; with `0 ms` only the backlog's growth counts.";
    AUTOSCALER_DOWN_INTERVAL: Duration = "job.autoscaler.scale-down.interval", Some("1 h"), Job,
        "How long the utilization must stay low before a job is scaled down.";
    AUTOSCALER_DOWN_FACTOR: f64 = "job.autoscaler.scale-down.max-factor", Some("0.6"), Job,
        "The largest share of its parallelism that a job loses in one step.";
    AUTOSCALER_UP_FACTOR: f64 = "job.autoscaler.scale-up.max-factor", Some("100000"), Job,
        "The largest multiple of its parallelism that a job gains in one step.";
    AUTOSCALER_PARALLELISM_MIN: u32 = "job.autoscaler.vertex.min-parallelism", Some("1"), Job,
        "The least parallelism that the autoscaler gives a job.";
    AUTOSCALER_PARALLELISM_MAX: u32 = "job.autoscaler.vertex.max-parallelism", Some("200"), Job,
        "The greatest parallelism that the autoscaler gives a job, up to `pipeline.max-parallelism`.";
    AUTOSCALER_UNDOES: bool = "job.autoscaler.scaling.effectiveness.detection.enabled", Some("true"), Job,
        "Whether the autoscaler undoes a scale-up that did not help. Flink: false.";
    AUTOSCALER_EFFECTIVENESS: f64 = "job.autoscaler.scaling.effectiveness.threshold", Some("0.1"), Job,
        "The share of the expected gain in capacity that a scale-up must bring. A larger step is judged like a doubling.";
    AUTOSCALER_HISTORY_AGE: Duration = "job.autoscaler.history.max.age", Some("24 h"), Job,
        "How long an undone scale-up is not tried again while the job stays busy.";

    // User-defined functions
    USER_CODE_MODE: String = "user-code.mode", Some("disabled"), Process,
        "Which functions in Java and Python may run. `disabled`: none. `installed`: those in `user-code.lib-dir`. `uploads`: also those in files that scripts name. Set it on all coordinators, and on the workers that may run them. User code is not sandboxed.",
        Words(&["disabled", "installed", "uploads"], "");
    USER_CODE_LIB_DIR: String = "user-code.lib-dir", None, Process,
        "A worker's directory with jars and Python files that every job may use, like Flink's `lib/`.", Directory;
    USER_CODE_RUNNERS_DIR: String = "user-code.runners-dir", None, Process,
        "The directory with the runners for Java and Python; by default `../runners`, `../lib/holdfast/runners` or `runners`, relative to the binary's directory.",
        Directory;
    USER_CODE_UPLOAD_MAX_SIZE: MemorySize = "user-code.upload.max-size", Some("512 mb"), Process,
        "Maximum size of one uploaded file. It also limits the memory that a coordinator's concurrent uploads take together.";
    USER_CODE_MEMORY_SIZE: MemorySize = "user-code.memory.size", Some("1 gb"), Process,
        "Memory limit of one runner. A worker has one runner for each job and language.";
    USER_CODE_PYTHON_EXECUTABLES: String = "user-code.python.executables", Some("python3"), Process,
        "The Python interpreters that `python.executable` may name, separated by commas. The first one is the default.";
    USER_CODE_USER: String = "user-code.user", None, Process,
        "The Unix user as whom runners run; by default the worker's own.";
    USER_CODE_JAVA_OPTS: String = "user-code.java.opts", None, Process,
        "Further options for the JVM of the Java runner, separated by spaces.";
    JAVA_OPTS_ALL: String = "env.java.opts.all", None, Process,
        "Its time zone, locale and encoding, such as `-Duser.timezone=Asia/Shanghai`, apply to the Java runner. Its other options have no effect.";
    JAVA_OPTS_WORKER: String = "env.java.opts.taskmanager", None, Process,
        "Like `env.java.opts.all`, which it overrides. `user-code.java.opts` overrides both.";
    JAVA_HOME: String = "env.java.home", None, Process,
        "The Java installation of the Java runner; otherwise `JAVA_HOME`, or `java` on the `PATH`.";
    USER_CODE_TIMEOUT: Duration = "user-code.timeout", Some("60 s"), Job,
        "How long a user-defined function may make no progress on a row. Its runner is then killed, and the job restarts. 0 turns this off.";
    USER_CODE_TRUST_DETERMINISTIC: bool = "user-code.trust-deterministic", Some("false"), Job,
        "Whether a function that says it is deterministic is called again for a retraction. By default its results are kept in state where retractions need them.";
    USER_CODE_ACCUMULATOR_MAX_SIZE: MemorySize = "user-code.accumulator.max-size", Some("16 mb"), Job,
        "Maximum size of one serialized accumulator of a user-defined aggregate function, without its views.";
    USER_CODE_REQUIRED: bool = "user-code.required", None, Job,
        "Set by the cluster if the job calls a function in Java or Python. It then runs only on workers whose `user-code.mode` allows that.";
    PIPELINE_JARS: String = "pipeline.jars", None, Job,
        "Jars with user-defined functions, separated by semicolons, like `ADD JAR`. It counts in a `SET` and in a command's `-D`.";
    GLOBAL_JOB_PARAMETERS: String = "pipeline.global-job-parameters", None, Job,
        "The job parameters that user-defined functions read: `key1:value1,key2:value2`. `pipeline.global-job-parameters.KEY` sets one.";
    PYTHON_FILES: String = "python.files", None, Job,
        "Files, directories and zip files on the module path of Python functions, separated by commas. It counts in a `SET` and in a command's `-D`.";
    PYTHON_ARCHIVES: String = "python.archives", None, Job,
        "Archives that are extracted into the working directory of Python functions, separated by commas. `#name` after one names its directory. It counts in a `SET` and in a command's `-D`.";
    PYTHON_EXECUTABLE: String = "python.executable", None, Job,
        "The interpreter of Python functions, which `user-code.python.executables` must list; by default its first one.";
    PYTHON_ARROW_BATCH_SIZE: u64 = "python.fn-execution.arrow.batch.size", None, Job,
        "The most rows in one call of a scalar pandas function. A call never has more than 4,096.";

    // Restart strategies
    RESTART_TYPE: String = "restart-strategy.type", Some("exponential-delay"), Job, "none, fixed-delay, failure-rate or exponential-delay.", Words(&["none", "off", "disable", "fixed-delay", "fixeddelay", "failure-rate", "failurerate", "exponential-delay", "exponentialdelay"], "");
    RESTART_FIXED_ATTEMPTS: u32 = "restart-strategy.fixed-delay.attempts", Some("1"), Job, "Restarts before the job fails.";
    RESTART_FIXED_DELAY: Duration = "restart-strategy.fixed-delay.delay", Some("1 s"), Job, "Delay before each restart.";
    RESTART_RATE_MAX: u32 = "restart-strategy.failure-rate.max-failures-per-interval", Some("1"), Job, "Failures in an interval that are tolerated, at most 999.", Numbers(1, FAILURE_TIMES_PER_JOB as u64 - 1);
    RESTART_RATE_INTERVAL: Duration = "restart-strategy.failure-rate.failure-rate-interval", Some("1 min"), Job, "The interval over which failures are counted.";
    RESTART_RATE_DELAY: Duration = "restart-strategy.failure-rate.delay", Some("1 s"), Job, "Delay before each restart.";
    RESTART_EXP_INITIAL: Duration = "restart-strategy.exponential-delay.initial-backoff", Some("20 ms"), Job, "First delay. Flink: 1 s.";
    RESTART_EXP_MULTIPLIER: f64 = "restart-strategy.exponential-delay.backoff-multiplier", Some("1.5"), Job, "Factor from one delay to the next.";
    RESTART_EXP_MAX: Duration = "restart-strategy.exponential-delay.max-backoff", Some("1 min"), Job, "Longest delay.";
    RESTART_EXP_JITTER: f64 = "restart-strategy.exponential-delay.jitter-factor", Some("0.1"), Job, "Jitter: the random fraction that is added to or subtracted from a delay.";
    RESTART_EXP_RESET: Duration = "restart-strategy.exponential-delay.reset-backoff-threshold", Some("1 h"), Job, "Time without a failure after which the delay is reset to the initial one.";
    RESTART_EXP_ATTEMPTS: u64 = "restart-strategy.exponential-delay.attempts-before-reset-backoff", Some("2147483647"), Job, "Restarts before the job fails, unless the delay is reset first.";

    // HDFS, Azure and Google Cloud Storage. Their other keys are in hadoop.rs.
    HADOOP_CONF_DIR: String = "env.hadoop.conf.dir", None, Process, "Directory of Hadoop's `core-site.xml` and `hdfs-site.xml`; otherwise `HADOOP_CONF_DIR`, `$HADOOP_HOME/etc/hadoop` or `/etc/hadoop/conf`. The first of these that exists is read.";

    // S3-compatible stores
    S3_ENDPOINT: String = "s3.endpoint", None, Process, "Endpoint of an S3-compatible store; without `http://` or `https://` as `s3.connection.ssl.enabled` says. Otherwise the environment's.";
    S3_ACCESS_KEY: String = "s3.access-key", None, Process, "Access key; otherwise the default AWS credentials: those of the environment, a profile, the container or the instance.";
    S3_SECRET_KEY: String = "s3.secret-key", None, Process, "Secret key; otherwise the environment's.";
    S3_PATH_STYLE: bool = "s3.path.style.access", Some("true"), Process, "Bucket in the path (`true`) or in the host name. Flink: false.";
    S3_SSL: bool = "s3.connection.ssl.enabled", Some("true"), Process, "Whether an `s3.endpoint` without `http://` or `https://` is reached with TLS.";
    S3_REGION: String = "s3.endpoint.region", Some("us-east-1"), Process, "Region of the store. Unless this key is set, `AWS_REGION` comes before the default. A bucket on AWS is reached in its own region.";
    S3_SESSION_TOKEN: String = "s3.session.token", None, Process, "The session token of temporary keys.";
    S3_ROLE_ARN: String = "s3.assumed.role.arn", None, Process, "An IAM role that is assumed for S3 with the keys or the default AWS credentials.";
    S3_ROLE_EXTERNAL_ID: String = "s3.assumed.role.external.id", None, Process, "The external id that the role's trust policy requires.";
    S3_ROLE_SESSION_NAME: String = "s3.assumed.role.session.name", None, Process, "The name of the role's sessions; otherwise `holdfast`.";
    S3_ROLE_DURATION: Duration = "s3.assumed.role.session.duration", None, Process, "How long a session of the role lasts; otherwise one hour. It is renewed after half of that.";
    S3_STS_ENDPOINT: String = "s3.assumed.role.sts.endpoint", None, Process, "The address of STS; otherwise `AWS_ENDPOINT_URL_STS`, or that of its region.";
    S3_STS_REGION: String = "s3.assumed.role.sts.endpoint.region", None, Process, "The region of STS; otherwise `s3.endpoint.region`, or the environment's.";

    // Security
    KEY_FILE: String = "security.key-file", None, Process, "The file with the cluster key, `join.token`; a worker's may be `worker.token`. It turns on TLS for RPC, data and REST, and the REST tokens. Each process issues its own certificates, unless `security.ssl.*.enabled` names others. Not in Flink.";
    INSECURE: bool = "security.insecure", Some("false"), Process, "Lets the process open unprotected ports beyond loopback, so that anyone who reaches them controls the cluster. With `security.key-file`, its ports accept both TLS and plain text. Not in Flink.";
    SSL_INTERNAL: bool = "security.ssl.internal.enabled", Some("false"), Process, "Mutual TLS between all coordinators and workers.";
    SSL_INTERNAL_KEYSTORE: String = "security.ssl.internal.keystore", None, Process, "The certificate and key that a process presents to the others: PEM, PKCS#12 or JKS.";
    SSL_INTERNAL_KEYSTORE_PASSWORD: String = "security.ssl.internal.keystore-password", None, Process, "Password of the keystore.";
    SSL_INTERNAL_KEY_FILE: String = "security.ssl.internal.key-file", None, Process, "A PEM file with the key, if the keystore has only certificates. Not in Flink.";
    SSL_INTERNAL_KEY_PASSWORD: String = "security.ssl.internal.key-password", None, Process, "Password of the key; otherwise the keystore's.";
    SSL_INTERNAL_TRUSTSTORE: String = "security.ssl.internal.truststore", None, Process, "The certificate authorities or certificates that are trusted within the cluster. Host names are not checked.";
    SSL_INTERNAL_TRUSTSTORE_PASSWORD: String = "security.ssl.internal.truststore-password", None, Process, "Password of the truststore.";
    SSL_INTERNAL_FINGERPRINT: String = "security.ssl.internal.cert.fingerprint", None, Process, "SHA-1 or SHA-256 fingerprints, separated by commas: of the trusted certificates only these are accepted.";
    SSL_REST: bool = "security.ssl.rest.enabled", Some("false"), Process, "TLS for REST.";
    SSL_REST_KEYSTORE: String = "security.ssl.rest.keystore", None, Process, "The certificate and key of a coordinator's REST interface, or of a command: PEM, PKCS#12 or JKS.";
    SSL_REST_KEYSTORE_PASSWORD: String = "security.ssl.rest.keystore-password", None, Process, "Password of the keystore.";
    SSL_REST_KEY_FILE: String = "security.ssl.rest.key-file", None, Process, "A PEM file with the key, if the keystore has only certificates. Not in Flink.";
    SSL_REST_KEY_PASSWORD: String = "security.ssl.rest.key-password", None, Process, "Password of the key; otherwise the keystore's.";
    SSL_REST_TRUSTSTORE: String = "security.ssl.rest.truststore", None, Process, "The certificate authorities or certificates that are trusted for REST servers and clients. By default servers are verified with the system's authorities.";
    SSL_REST_TRUSTSTORE_PASSWORD: String = "security.ssl.rest.truststore-password", None, Process, "Password of the truststore.";
    SSL_REST_FINGERPRINT: String = "security.ssl.rest.cert.fingerprint", None, Process, "SHA-1 or SHA-256 fingerprints, separated by commas: of the trusted certificates only these are accepted.";
    SSL_REST_MUTUAL: bool = "security.ssl.rest.authentication-enabled", Some("false"), Process, "Clients of REST must present a certificate that the truststore trusts.";
    SSL_REST_VERIFY_HOST: bool = "security.ssl.rest.verify-hostname", Some("true"), Process, "Whether commands and coordinators check that a REST certificate names the host that they connect to. Without a truststore they always do.";
    SSL_ZOOKEEPER_KEYSTORE: String = "security.ssl.zookeeper.keystore", None, Process, "The certificate and key of `zookeeper.secure-port`: PEM, PKCS#12 or JKS. ZooKeeper: `ssl.keyStore.location`.";
    SSL_ZOOKEEPER_KEYSTORE_PASSWORD: String = "security.ssl.zookeeper.keystore-password", None, Process, "Password of the keystore.";
    SSL_ZOOKEEPER_KEY_FILE: String = "security.ssl.zookeeper.key-file", None, Process, "A PEM file with the key, if the keystore has only certificates.";
    SSL_ZOOKEEPER_KEY_PASSWORD: String = "security.ssl.zookeeper.key-password", None, Process, "Password of the key; otherwise the keystore's.";
    SSL_ZOOKEEPER_TRUSTSTORE: String = "security.ssl.zookeeper.truststore", None, Process, "The certificate authorities or certificates that are trusted for ZooKeeper's clients. Do not reuse the internal authority: its certificates give full control of the cluster.";
    SSL_ZOOKEEPER_TRUSTSTORE_PASSWORD: String = "security.ssl.zookeeper.truststore-password", None, Process, "Password of the truststore.";
    SSL_ZOOKEEPER_FINGERPRINT: String = "security.ssl.zookeeper.cert.fingerprint", None, Process, "SHA-1 or SHA-256 fingerprints, separated by commas: of the trusted certificates only these are accepted.";
    SSL_ZOOKEEPER_MUTUAL: bool = "security.ssl.zookeeper.authentication-enabled", Some("true"), Process, "Clients of `zookeeper.secure-port` must present a certificate that the truststore trusts. Its subject becomes their `x509` identity. ZooKeeper: `ssl.clientAuth`.";
    KERBEROS_KEYTAB: String = "security.kerberos.login.keytab", None, Process, "The keytab with which the process logs in to Kerberos, for HDFS, YARN and the contexts in `security.kerberos.login.contexts`. It is read again for each login.";
    KERBEROS_PRINCIPAL: String = "security.kerberos.login.principal", None, Process, "The principal that logs in. Required with a keytab.";
    KERBEROS_TICKET_CACHE: bool = "security.kerberos.login.use-ticket-cache", Some("true"), Process, "Without a keytab, whether the contexts in `security.kerberos.login.contexts` use the ticket cache of `kinit`. HDFS always does.";
    KERBEROS_CONTEXTS: String = "security.kerberos.login.contexts", None, Process, "The JAAS contexts that get the process's login, separated by commas. `KafkaClient` gives it to Kafka tables without `properties.sasl.jaas.config`; Holdfast has no other context.";
    KERBEROS_KRB5_CONF: String = "security.kerberos.krb5-conf.path", None, Process, "The Kerberos configuration; otherwise the file in `KRB5_CONFIG`, or `/etc/krb5.conf`.";
    REST_READ_ONLY_TOKENS: String = "security.rest.read-only-token-file", None, Process, "A file of read-only tokens, one per line. They allow reading over REST, except for the results of queries.";
    REST_ADMIN_TOKENS: String = "security.rest.admin-token-file", None, Process, "A file of admin tokens, one per line. They allow every REST request. With either file set, only `/health` answers without a token.";
    LOOPBACK_ALLOWED_USERS: String = "security.loopback.allowed-users", None, Process, "The users who may connect to the REST, RPC and data ports on loopback, besides the process's own user and root, separated by commas: names, ids, `@group` for the members that a group lists, or `*` for all. It does not apply to a port that tokens or client certificates protect. Not in Flink.";

    // Observability
    LOG_LEVEL: String = "env.log.level", Some("info"), Process, "Level of the log: error, warn, info, debug, trace, or a tracing filter.";
    LOG_FORMAT: String = "env.log.format", Some("text"), Process, "`text`, or `json` for one JSON object per line.", Words(&["text", "json"], "");
    LOG_MAX: u32 = "env.log.max", Some("2"), Process, "How many old log files `up` keeps of each process; a new one begins at 64 MiB. Flink: 10.";
}

/// Names that released versions use for a key. They keep working, and each has its row in `holdfast config docs`.
pub static ALIASES: [(&str, &OptionInfo); 2] = [
    ("security.rest.change-token-file", &REST_ADMIN_TOKENS.info),
    ("security.rest.look-token-file", &REST_READ_ONLY_TOKENS.info),
];

/// The keys whose values are lists with commas. Other lists have semicolons, as in Flink.
static COMMA_SEPARATED: [&ConfigOption<String>; 15] = [
    &KERBEROS_CONTEXTS,
    &LOOPBACK_ALLOWED_USERS,
    &PERSISTENT_CATALOGS,
    &PLAN_DISABLED_RULES,
    &PLAN_HELD_FILTERS,
    &PYTHON_ARCHIVES,
    &PYTHON_FILES,
    &REST_ALLOWED_HOSTS,
    &SSL_INTERNAL_FINGERPRINT,
    &SSL_REST_FINGERPRINT,
    &SSL_ZOOKEEPER_FINGERPRINT,
    &USER_CODE_PYTHON_EXECUTABLES,
    &WEB_ALLOW_ORIGIN,
    &ZOOKEEPER_END_PATHS,
    &ZOOKEEPER_WORDS,
];

/// Whether commas separate the items of a key's value.
#[must_use]
pub fn is_comma_separated(key: &str) -> bool {
    COMMA_SEPARATED.iter().any(|option| option.info.key == key)
}

/// Whether a job's key has an effect only if the job calls a function in Java or Python.
#[must_use]
pub fn concerns_user_code(key: &str) -> bool {
    let prefixes = ["user-code.", "python.", GLOBAL_JOB_PARAMETERS.info.key];
    key == PIPELINE_JARS.info.key || prefixes.iter().any(|prefix| key.starts_with(prefix))
}

/// Every key, sorted.
#[must_use]
pub fn all() -> Vec<&'static OptionInfo> {
    let mut all = ALL.to_vec();
    all.sort_by_key(|info| info.key);
    all
}

/// A key's entry. Keys are compared exactly.
#[must_use]
pub fn lookup(key: &str) -> Option<&'static OptionInfo> {
    ALL.iter().copied().find(|info| info.key == key)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{ConfigError, Configuration};
    use super::*;

    #[test]
    fn a_yaml_list_gets_the_separator_that_the_manual_names() {
        for info in all() {
            let file = super::super::file::parse("f.yaml", &format!("{}: [a, b]", info.key)).unwrap();
            let has_commas = info.doc.contains("commas");
            assert_eq!(
                file.entries[0].value,
                if has_commas { "a,b" } else { "a;b" },
                "{}",
                info.key
            );
        }
    }

    #[test]
    fn keys_are_unique_and_defaults_have_their_type() {
        let all = all();
        for pair in all.windows(2) {
            assert_ne!(pair[0].key, pair[1].key);
        }
        for info in all {
            if let Some(default) = info.default {
                assert_eq!((info.check)(default), Ok(()), "{}", info.key);
            }
        }
    }

    #[test]
    fn a_typo_is_answered_with_the_nearest_key() {
        let mut config = Configuration::new();
        let error = config
            .set("execution.checkpoint.interval", "1 s")
            .expect_err("a typo");
        assert_eq!(
            error,
            ConfigError::UnknownKey {
                key: "execution.checkpoint.interval".into(),
                nearest: Some("execution.checkpointing.interval".into())
            }
        );
        assert!(config.set("parallelism.default", "two").is_err());
        config.set("parallelism.default", "2").expect("valid");
        assert_eq!(config.get(&PARALLELISM), Ok(2));
    }
}
