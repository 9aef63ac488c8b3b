//! `holdfast drill` refuses what it cannot do. `.ci/suites/readme.sh` runs its cases with the release binary.

use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::wait::LATER;

#[test]
fn the_drill_refuses_slow_cases_on_an_existing_cluster_and_delays_without_their_case() {
    with_cluster("drill-refusals", Options::relaxed(), |cluster| {
        let dir = cluster.dir().to_string_lossy().into_owned();
        let refusals: [(&[&str], &str); 7] = [
            (&["slow-disk", "--against", &dir], "slow-disk needs a new cluster"),
            (
                &["slow-network", "--against", &dir],
                "slow-network needs a new cluster",
            ),
            (
                &["slow-worker", "--against", &dir],
                "slow-worker needs a new cluster",
            ),
            (&["leader", "--sync-delay", "1s"], "--sync-delay applies only to"),
            (
                &["slow-disk", "--round-trip", "50ms"],
                "--round-trip applies only to",
            ),
            (&["slow-disk", "--sync-delay", "1ms"], "between 100 and 10000 ms"),
            (&["slow-network", "--round-trip", "2s"], "between 1 and 500 ms"),
        ];
        for (args, message) in refusals {
            let said = binary::run(cluster.home(), &[&["drill"], args].concat(), LATER)?;
            said.expect_code(2)?.expect_text(message)?;
        }
        Ok(())
    });
}
