//! The command line as a whole, and the documents that describe it.
#![allow(clippy::unwrap_used)]

mod manual;
mod reference;

use super::*;

#[test]
fn the_definition_is_sound() {
    definition().debug_assert();
}

#[test]
fn the_contracts_commands_parse() {
    for line in [
        "up",
        "up --coordinators 3 --workers 3 --slots 2 --dir d --job a.sql --job b.sql --detach --config f --no-restart --relays",
        "down --dir d",
        "init --storage s3://b/h --coordinators 5 --address a --dir d --config f -D rest.port=1",
        "join a,b:8082 --token-file t --replace 3 --coordinators 5 --address c --dir d",
        "connect a --token-file t",
        "coordinator --config f -D rest.port=1",
        "worker --config f",
        "up --zookeeper --workers 0",
        "coordinator --zoo-cfg zoo.cfg",
        "zookeeper gateway --coordinators a:2888,b:2888 --port 2181 --config f -D env.log.level=debug",
        "run a.sql --detach --dir d",
        "run a.sql --rest http://127.0.0.1:8081,http://127.0.0.1:8082",
        "jobs --output json",
        "job abc --dir d --output json",
        "cancel abc",
        "checkpoints abc --output json",
        "checkpoints --dir d -o json abc",
        "checkpoints fsck",
        "checkpoints fsck abc --dir d --output json",
        "checkpoints restore abc --from nothing",
        "exceptions abc",
        "explain a.sql",
        "status --output json",
        "status --check --dir d",
        "top abc --once",
        "logs abc --worker w --coordinator 2 -f -n 5",
        "completions bash",
        "members add 4 127.0.0.1:7104",
        "members remove 4",
        "blocklist list",
        "blocklist add worker-1 --timeout 1h --cause maintenance",
        "blocklist remove worker-1 --dir d",
        "members transfer 2 --dir d",
        "backup f --stale --dir d",
        "recover --from-backup f --dry-run",
        "zookeeper export d --from-backup f",
        "zookeeper import --from-snapshot d --log-dir l --path /flink",
        "config docs",
        "drill",
        "drill worker-silent --runs 3 --load 20000 --against d --report r.html --output json",
        "drill all --config f --set high-availability.raft.profile=fast",
        "version",
    ] {
        let words = std::iter::once("holdfast").chain(line.split(' '));
        Cli::try_parse_from(words).unwrap_or_else(|e| panic!("{line}: {e}"));
    }
}
