//! Scripts write to a real OpenSearch server, also while the server and the worker are killed. The server's searches judge.

use anyhow::{Context, Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use test_kit::cluster::{Cluster, Options};
use test_kit::job::JobId;
use test_kit::opensearch::OpenSearchServer;
use test_kit::wait::{self, LATER};

const KEYS: u64 = 70;
const FILE_ROWS: u64 = 250;

fn table(server: &OpenSearchServer, name: &str, columns: &str, index: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'elasticsearch-7', 'hosts' = '{}', 'index' = '{index}' {more});",
        server.url()
    )
}

/// One test, because the server is slow to start.
#[test]
#[ignore = "needs OpenSearch"]
fn opensearch_gets_every_change() -> Result<()> {
    let options = Options::sized(1, 1);
    let mut cluster = Cluster::start("opensearch", options)?;
    let mut server = OpenSearchServer::start()?;
    updates_keep_other_fields_and_replace_maps(&cluster, &server)?;
    a_key_keeps_one_document_after_a_rollover(&cluster, &server)?;
    rejected_documents_are_dead_letters(&cluster, &server)?;
    data_streams_take_rows_without_a_key(&cluster, &server)?;
    faults_of_an_index_skip_no_rows(&cluster, &server)?;
    no_change_is_lost_when_the_server_and_the_worker_die(&cluster, &mut server)?;
    cluster.down()
}

fn run(cluster: &Cluster, script: &str) -> Result<()> {
    let job = cluster.submit(&format!(
        "SET 'restart-strategy.type' = 'none'; SET 'parallelism.default' = '1'; {script}"
    ))?;
    cluster.wait_state(&job, "FINISHED", LATER).map(drop)
}

fn updates_keep_other_fields_and_replace_maps(cluster: &Cluster, server: &OpenSearchServer) -> Result<()> {
    let old = json!({"other": 1, "tags": {"old": 1}, "note": "old"});
    let key = "id INT, at_time TIMESTAMP_LTZ(3), PRIMARY KEY (id, at_time) NOT ENFORCED";
    for name in ["maps", "plain"] {
        server.call(
            Method::PUT,
            &format!("/{name}-1970-01-02/_doc/7_1970-01-01T23:30"),
            Some(old.clone()),
        )?;
    }
    run(
        cluster,
        &format!(
            "SET 'table.local-time-zone' = 'GMT+01:00'; {} {} EXECUTE STATEMENT SET BEGIN
             INSERT INTO maps SELECT MAP['new', 2], 7, TO_TIMESTAMP_LTZ(84600000, 3);
             INSERT INTO plain SELECT CAST(NULL AS STRING), 7, TO_TIMESTAMP_LTZ(84600000, 3); END;",
            table(
                server,
                "maps",
                &format!("tags MAP<STRING, INT>, {key}"),
                "maps-{at_time|yyyy-MM-dd}",
                ""
            ),
            table(
                server,
                "plain",
                &format!("note STRING, {key}"),
                "plain-{at_time|yyyy-MM-dd}",
                ""
            ),
        ),
    )?;
    let at = "1970-01-01 23:30:00Z";
    assert_eq!(
        json!(server.documents("maps-*,plain-*")?),
        json!({
            "maps-1970-01-02/7_1970-01-01T23:30": {"other": 1, "tags": {"new": 2}, "note": "old", "id": 7, "at_time": at},
            "plain-1970-01-02/7_1970-01-01T23:30": {"other": 1, "tags": {"old": 1}, "note": null, "id": 7, "at_time": at},
        })
    );
    Ok(())
}

fn a_key_keeps_one_document_after_a_rollover(cluster: &Cluster, server: &OpenSearchServer) -> Result<()> {
    let aliases = json!({"aliases": {"rolling": {"is_write_index": true}}});
    server.call(Method::PUT, "/rolling-000001", Some(aliases))?;
    server.call(
        Method::PUT,
        "/rolling/_doc/1",
        Some(json!({"v": "old", "other": 1})),
    )?;
    server.call(Method::POST, "/rolling/_rollover", None)?;
    let sink = table(
        server,
        "t",
        "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED",
        "rolling",
        "",
    );
    run(
        cluster,
        &format!("{sink} INSERT INTO t VALUES (1, 'new'), (2, 'new');"),
    )?;
    assert_eq!(
        json!(server.documents("rolling-*")?),
        json!({"rolling-000001/1": {"id": 1, "v": "new", "other": 1}, "rolling-000002/2": {"id": 2, "v": "new"}})
    );
    Ok(())
}

fn rejected_documents_are_dead_letters(cluster: &Cluster, server: &OpenSearchServer) -> Result<()> {
    let mapping = json!({"mappings": {"properties": {"amount": {"type": "long"}}}});
    server.call(Method::PUT, "/typed-a", Some(mapping))?;
    let columns = "id INT, part STRING, amount STRING, PRIMARY KEY (id) NOT ENFORCED";
    run(
        cluster,
        &format!(
            "{} {} INSERT INTO typed VALUES (1, 'a', '10'), (2, 'a', 'ten'), (3, 'UPPER', '30'), (4, 'a', '40');",
            table(
                server,
                "letters",
                "reason STRING, record_value STRING",
                "letters",
                ""
            ),
            table(
                server,
                "typed",
                columns,
                "typed-{part}",
                ", 'dead-letter.table' = 'letters'"
            ),
        ),
    )?;
    assert_eq!(
        server.documents("typed-*")?.keys().collect::<Vec<_>>(),
        ["typed-a/1", "typed-a/4"]
    );
    let letters = server.documents("letters")?;
    let has = |value: &str, reason: &str| {
        let contains = |text: &Value, part: &str| text.as_str().is_some_and(|text| text.contains(part));
        letters
            .values()
            .any(|letter| contains(&letter["record_value"], value) && contains(&letter["reason"], reason))
    };
    ensure!(
        letters.len() == 2 && has("ten", "mapper_parsing") && has("UPPER", "invalid_index_name"),
        "{letters:?}"
    );
    Ok(())
}

fn data_streams_take_rows_without_a_key(cluster: &Cluster, server: &OpenSearchServer) -> Result<()> {
    let template = json!({"index_patterns": ["logs-*"], "data_stream": {}});
    server.call(Method::PUT, "/_index_template/logs", Some(template))?;
    let logs = table(
        server,
        "logs",
        "app STRING, `@timestamp` TIMESTAMP_LTZ(3)",
        "logs-{app}",
        ", 'json.timestamp-format.standard' = 'ISO-8601'",
    );
    run(
        cluster,
        &format!("{logs} INSERT INTO logs SELECT 'web', TO_TIMESTAMP_LTZ(1500, 3);"),
    )?;
    assert_eq!(
        server.documents("logs-web")?.into_values().collect::<Vec<_>>(),
        [json!({"app": "web", "@timestamp": "1970-01-01T00:00:01.5Z"})]
    );
    Ok(())
}

fn faults_of_an_index_skip_no_rows(cluster: &Cluster, server: &OpenSearchServer) -> Result<()> {
    for (index, definition) in [
        (
            "/retired",
            json!({"aliases": {"readers": {"is_write_index": false}}}),
        ),
        ("/routed", json!({"mappings": {"_routing": {"required": true}}})),
        ("/piped", json!({"settings": {"default_pipeline": "missing"}})),
    ] {
        server.call(Method::PUT, index, Some(definition))?;
    }
    for (index, advice) in [
        ("logs-web", "a data stream is append-only"),
        ("readers", "give the alias a write index"),
        ("routed", "does not require routing"),
        ("piped", "ingest pipeline"),
    ] {
        let sink = table(
            server,
            "t",
            "id INT, PRIMARY KEY (id) NOT ENFORCED",
            index,
            ", 'failure-handler' = 'ignore'",
        );
        let outcome = run(cluster, &format!("{sink} INSERT INTO t VALUES (1);"));
        ensure!(
            outcome
                .as_ref()
                .is_err_and(|error| format!("{error:#}").contains(advice)),
            "{index}: {outcome:?}"
        );
    }
    Ok(())
}

/// Files of numbers arrive between the faults. Each key's count grows, leaves a filter, and moves between indexes.
fn no_change_is_lost_when_the_server_and_the_worker_die(
    cluster: &Cluster,
    server: &mut OpenSearchServer,
) -> Result<()> {
    let input = cluster.out("numbers");
    std::fs::create_dir_all(&input)?;
    let mut rows = 0;
    let mut add_file = || -> Result<u64> {
        let text: String = (rows..rows + FILE_ROWS)
            .map(|number| format!("{number}\n"))
            .collect();
        std::fs::write(cluster.out("next.csv"), text)?;
        rows += FILE_ROWS;
        std::fs::rename(cluster.out("next.csv"), input.join(format!("{rows}.csv")))?;
        Ok(rows)
    };
    add_file()?;
    let keyed = "k BIGINT, n BIGINT, part BIGINT, PRIMARY KEY (k) NOT ENFORCED";
    let job = cluster.submit_running(&format!(
        "SET 'execution.checkpointing.interval' = '500 ms'; SET 'parallelism.default' = '2';
         CREATE TABLE numbers (id BIGINT) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
           'source.monitor-interval' = '100 ms');
         CREATE VIEW counts AS SELECT MOD(id, {KEYS}) AS k, COUNT(*) AS n FROM numbers GROUP BY MOD(id, {KEYS});
         {} {} {} {} EXECUTE STATEMENT SET BEGIN
         INSERT INTO appended SELECT id FROM numbers;
         INSERT INTO filtered SELECT k, n, 0 FROM counts WHERE MOD(n, 2) = 0;
         INSERT INTO moved SELECT k, n, MOD(n, 3) FROM counts;
         INSERT INTO rekeyed SELECT k * 100 + n, n, MOD(n, 3) FROM counts; END;",
        input.display(),
        table(server, "appended", "id BIGINT", "appended", ""),
        table(server, "filtered", keyed, "filtered", ""),
        table(server, "moved", keyed, "moved-{part}", ""),
        table(server, "rekeyed", keyed, "rekeyed-{part}", ""),
    ))?;
    wait_for_results(cluster, server, &job, FILE_ROWS)?;
    add_file()?;
    server.kill_and_restart()?;
    wait_for_results(cluster, server, &job, add_file()?)?;
    // A replay of one file makes the same changes again, so no document of the failed attempt is left behind.
    cluster.wait_checkpoints(&job, 2)?;
    let rows = add_file()?;
    let worker = cluster.workers()?.remove(0);
    cluster.kill_9(&worker)?;
    cluster.wait_restarted(&worker)?;
    wait_for_results(cluster, server, &job, rows)?;
    wait_for_results(cluster, server, &job, add_file()?)?;
    cluster.cancel(&job)
}

/// Waits until the indexes have exactly the results of the first `rows` numbers.
fn wait_for_results(cluster: &Cluster, server: &OpenSearchServer, job: &JobId, rows: u64) -> Result<()> {
    let mut expected = BTreeMap::new();
    for k in 0..KEYS {
        let n = (rows - k).div_ceil(KEYS);
        let (part, other_key) = (n % 3, k * 100 + n);
        expected.extend(
            n.is_multiple_of(2)
                .then(|| (format!("filtered/{k}"), json!({"k": k, "n": n, "part": 0}))),
        );
        expected.insert(format!("moved-{part}/{k}"), json!({"k": k, "n": n, "part": part}));
        expected.insert(
            format!("rekeyed-{part}/{other_key}"),
            json!({"k": other_key, "n": n, "part": part}),
        );
    }
    wait::until_true("all changes", LATER, || {
        cluster.wait_checkpoints(job, 1)?;
        let found = server.documents("filtered,moved-*,rekeyed-*")?;
        let wrong = found
            .iter()
            .find(|(id, document)| expected.get(*id) != Some(*document));
        ensure!(
            found == expected,
            "{} documents of {}, such as {wrong:?}",
            found.len(),
            expected.len()
        );
        let appended = server.documents("appended")?;
        let ids = appended
            .values()
            .map(|document| document["id"].as_u64().context("no id"));
        Ok(ids.collect::<Result<BTreeSet<u64>>>()? == (0..rows).collect())
    })
}
