//! Operators' uids are stored in checkpoints, and in the names of files that sinks have written: what the first release gave an
//! operator is what every later one gives it. `golden/uids.txt` was written by that release (commit 01c8cf5).
//!
//! A case that fails shows a plan that has changed, or a text in `dataflow/src/identity.rs` or `sqltext.rs` that has. The
//! former may be meant: then jobs find their state by what it means, and the case is brought up to date.

use super::{golden, plan_after};
use holdfast_dataflow::graph::JobGraph;

fn uids(graph: &JobGraph) -> String {
    let operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let lines: Vec<String> = operators.map(|o| format!("{}  {}", o.uid, o.name)).collect();
    lines.join("\n")
}

#[test]
fn released_operators_keep_their_uids() {
    golden::check(&golden::folder().join("uids.txt"), |prelude, sql| {
        plan_after(prelude, sql).map_or_else(|error| error.to_string(), |graph| uids(&graph))
    });
}
