//! The operator of a run under slow faults or with broken resources: records which workers the leader blocks, and lifts the
//! blocks whenever no fault lasts. A job would otherwise find no unblocked worker to move to.

use super::FaultContext;
use crate::check::events::note;
use crate::check::slow::BLOCKED;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PERIOD: Duration = Duration::from_millis(500);
const ANSWER: Duration = Duration::from_secs(1);

/// Goes on until the fault phase ends.
pub(super) fn watch(tools: &FaultContext) {
    let context = tools.cluster.context();
    let mut seen = BTreeSet::new();
    while !tools.stopping() {
        tools.sleep(PERIOD);
        let Some(leader) = tools.cluster.leader() else {
            continue;
        };
        let request = |method: &str, path: &str| tools.cluster.rest(&leader, method, path, ANSWER);
        let Ok((200, body)) = request("GET", "/v1/blocklist") else {
            continue;
        };
        let list: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
        for block in list["blocked"].as_array().into_iter().flatten() {
            let worker = block["id"].as_str().unwrap_or_default();
            if seen.insert((worker.to_owned(), block["startTimestamp"].as_u64())) {
                let event = note(context.now(), "harness", "harness", BLOCKED).with("worker", worker);
                context.record(
                    event
                        .with("kind", block["kind"].clone())
                        .with("cause", block["cause"].clone()),
                );
            }
            if tools.active.load(Ordering::SeqCst) == 0 {
                // If this fails, the block is still listed the next time.
                let _ = request("DELETE", &format!("/v1/blocklist/{worker}"));
            }
        }
    }
}
