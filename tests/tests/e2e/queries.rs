//! Queries with their rows, in `queries.txt`: `== name`, a script that writes the table `result`, `--`, the rows in any order.

use anyhow::{Context, ensure};
use test_kit::cluster::{Options, with_cluster};
use test_kit::output::visible_lines;
use test_kit::wait::LATER;

/// The night in which Oslo's clocks go from 03:00 back to 02:00, at 01:00 UTC.
const READINGS: &str = "\
2024-10-26 21:30:00,a,2
2024-10-26 22:10:00,a,4
2024-10-26 22:20:00,b,
2024-10-26 22:30:00,a,8
2024-10-26 22:40:00,a,
2024-10-27 00:30:00,b,1
2024-10-27 01:30:00,b,3
2024-10-27 22:30:00,a,5
2024-10-27 23:30:00,a,6
";

#[test]
fn queries_give_their_rows() {
    let options = Options::sized(1, 2);
    with_cluster("queries", options, |cluster| {
        let input = cluster.home().join("readings.csv");
        std::fs::write(&input, READINGS)?;
        let files = |path: &std::path::Path| {
            format!(
                "WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = '{}')",
                path.display()
            )
        };
        let mut cases = include_str!("queries.txt").split("\n== ");
        let tables = cases.next().unwrap_or_default().replace("$INPUT", &files(&input));
        for (number, case) in cases.enumerate() {
            let (name, case) = case.split_once('\n').context("a name")?;
            let (script, rows) = case.split_once("\n--\n").context("rows")?;
            let output = cluster.out(&number.to_string());
            let script = format!("{tables}{}", script.replace("$OUTPUT", &files(&output)));
            let job = cluster.submit(&script).context(name)?;
            cluster.wait_state(&job, "FINISHED", LATER).context(name)?;
            let mut found: Vec<String> = visible_lines(&output)?
                .iter()
                .map(|row| row.replace('"', ""))
                .collect();
            let mut wanted: Vec<&str> = rows.trim().lines().collect();
            found.sort();
            wanted.sort_unstable();
            ensure!(found == wanted, "{name}: {found:#?} instead of {wanted:#?}");
        }
        Ok(())
    });
}
