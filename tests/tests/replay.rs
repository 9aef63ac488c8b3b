//! Which scripts may go back past damaged checkpoints by themselves.
#![allow(clippy::unwrap_used)]

use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::Replay;
use holdfast_dataflow::replay::{Rewind, obstacles};

const TABLES: &str = "
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE watched (n BIGINT)
WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = 'DIR', 'source.monitor-interval' = '1 s');
CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem', 'format' = 'debezium-json', 'path' = 'DIR/out');
CREATE TABLE nowhere (n BIGINT) WITH ('connector' = 'blackhole');
CREATE TABLE printed (n BIGINT) WITH ('connector' = 'print');
CREATE TABLE topic (n BIGINT) WITH ('connector' = 'kafka', 'topic' = 't', 'format' = 'json',
    'properties.bootstrap.servers' = '127.0.0.1:1', 'scan.startup.mode' = 'latest-offset');
";

/// Of a job that knows nothing of what it has read.
fn obstacles_of(statements: &str, is_short: bool, is_without_output: bool) -> String {
    let (directory, registry) = (tempfile::tempdir().unwrap(), holdfast_connectors::registry());
    let script = TABLES.replace("DIR", directory.path().to_str().unwrap()) + statements;
    let graph = holdfast_sql::plan(&script, &Configuration::new(), registry.as_ref()).unwrap();
    let nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let sources = nodes.map(|node| (node.uid.clone(), Replay::default())).collect();
    obstacles(
        &graph,
        registry.as_ref(),
        &Rewind {
            sources,
            is_short,
            is_without_output,
        },
    )
    .join("; ")
}

#[test]
fn a_fallback_does_not_replace_visible_files_by_itself() {
    let found = obstacles_of("INSERT INTO files SELECT n FROM numbers", true, false);
    assert!(
        found.contains("sink 'files' (filesystem) would replace visible files"),
        "{found}"
    );
    assert_eq!(
        obstacles_of("INSERT INTO nowhere SELECT n FROM numbers", true, false),
        ""
    );
}

#[test]
fn only_a_job_with_an_exact_result_has_no_obstacle() {
    let expiring =
        "SET 'table.exec.state.ttl' = '1 h'; INSERT INTO files SELECT COUNT(*) FROM numbers GROUP BY n";
    let random = "INSERT INTO files SELECT n FROM numbers WHERE RAND() < 0.5";
    for (statements, is_short, expected) in [
        (
            "INSERT INTO files SELECT COUNT(*) FROM numbers GROUP BY n",
            false,
            "",
        ),
        ("INSERT INTO nowhere SELECT n FROM numbers", false, ""),
        (
            "INSERT INTO printed SELECT n FROM numbers",
            true,
            "sink 'printed' (print) cannot retract",
        ),
        (
            "INSERT INTO topic SELECT n FROM numbers",
            true,
            "sink 'topic' (kafka) cannot retract",
        ),
        (
            "INSERT INTO files SELECT n FROM topic",
            false,
            "is not 'earliest-offset'",
        ),
        (
            "INSERT INTO files SELECT n FROM watched",
            false,
            "deleted input would go unnoticed",
        ),
        (random, false, "is non-deterministic: it evaluates"),
        (random, true, ""),
        (expiring, false, "its state expires"),
    ] {
        let found = obstacles_of(statements, is_short, true);
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{statements}: {found}"
        );
    }
}
