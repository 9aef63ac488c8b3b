//! A directory without files keeps the windows of a union open. The job names it, and the advice that it gives closes them.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::script::csv_table;
use test_kit::wait::{self, LATER};

fn script(home: &Path, output: &Path) -> String {
    let table = |name: &str, options: &str| {
        format!(
            "CREATE TABLE {name} (ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv'{options});\n",
            home.join(name).display()
        )
    };
    format!(
        "{}{}{}CREATE VIEW both_tables AS SELECT * FROM history UNION ALL SELECT * FROM live;
         INSERT INTO counts SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE both_tables, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
         GROUP BY window_start, window_end;",
        table("history", ""),
        table("live", ", 'source.monitor-interval' = '200 ms'"),
        csv_table("counts", "n BIGINT", output)
    )
}

fn stall(cluster: &Cluster) -> Result<Option<Value>> {
    let answer = cluster.rest().get("/v1/problems", LATER)?;
    let problems = answer["problems"].as_array().context("problems")?;
    Ok(problems
        .iter()
        .find(|problem| problem["kind"] == "event-time-stalled")
        .cloned())
}

#[test]
fn a_stall_is_named_and_its_advice_helps() {
    with_cluster("stalled-event-time", Options::relaxed(), |cluster| {
        let home = cluster.home().to_owned();
        std::fs::create_dir(home.join("history"))?;
        std::fs::create_dir(home.join("live"))?;
        std::fs::write(
            home.join("history/1.csv"),
            "2026-01-01 00:00:10\n2026-01-01 00:01:10\n",
        )?;
        let stalled = cluster.submit_running(&script(&home, &cluster.out("stalled")))?;
        let problem = wait::until("the stall is reported", LATER, || stall(cluster))?;
        let what = problem["what"].as_str().context("what")?;
        ensure!(what.contains("table 'live' has no file to read"), "{what}");
        let shown = cluster.cli(&["job", &stalled.0])?.stdout;
        ensure!(shown.contains("table 'live' has no file to read"), "{shown}");

        let advice = problem["advice"].as_str().context("advice")?;
        let (setting, _) = advice.split_once(',').context("a SET")?;
        let advised = format!(
            "{};\n{}",
            setting.replace("1 min", "1 s"),
            script(&home, &cluster.out("advised"))
        );
        cluster.submit_running(&advised)?;
        wait::until_true("the advised job emits", LATER, || {
            Ok(visible_lines(&cluster.out("advised"))? == ["1"])
        })?;

        std::fs::write(home.join("live/1.csv"), "2026-01-01 00:01:20\n")?;
        wait::until_true("the stall ends", LATER, || Ok(stall(cluster)?.is_none()))
    });
}
