//! A session's requests take effect in the order in which they were sent, on one connection and across connections.
//!
//! So a read shows the session's earlier writes and none of its later ones, and it never shows an older tree than an earlier
//! reply.

use super::Findings;
use super::index::{Call, Index};
use crate::history::{Record, Step};
use std::collections::BTreeMap;

pub(super) const PIPELINED: &str = "pipelined requests";

pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    for Record { client, step, .. } in index.history {
        if let Step::Malformed { reason } = step {
            findings.violation(format!("client {client}: {reason}"));
        }
    }
    // The newest zxid of each session's requests so far.
    let mut newest: BTreeMap<i64, (i64, &Call<'_>)> = BTreeMap::new();
    for call in index.calls() {
        let effect = index.effect(call);
        let Some(zxid) = call.zxid().or(effect.map(|state| state.mzxid)) else {
            continue;
        };
        findings.count("requests");
        let (before, earlier) = *newest.entry(call.session).or_insert((i64::MIN, call));
        if earlier.id != call.id && earlier.reply.is_some_and(|reply| reply.at > call.sent) {
            findings.count(PIPELINED);
        }
        if let Some(state) = effect {
            if state.mzxid <= before {
                findings.violation(format!(
                    "{call} took effect before the session's earlier {earlier}"
                ));
            }
        } else if let Some((key, state)) = call.shown()
            && let Some(next) = index.later_versions(key, state.version).next()
            && next.mzxid <= before
        {
            findings.violation(format!(
                "{call} misses {next:?}, which precedes the session's earlier {earlier}"
            ));
        }
        if zxid >= before {
            newest.insert(call.session, (zxid, call));
        }
    }
}
