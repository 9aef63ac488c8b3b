//! Writes, and reads after a `sync`, are linearizable.
//!
//! The zxids give the order of the writes. That order must agree with each register's versions and with real time, and every
//! version must be the work of a write of its own.

use super::Findings;
use super::index::{Call, Index};
use crate::history::{Answer, Nanos, Request};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const SYNCED_READS: &str = "reads after a sync";

pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    let writers: BTreeMap<(u32, u64), &Call<'_>> = index
        .calls()
        .filter_map(|call| match *call.request {
            Request::Write { key, value, .. } => Some(((key, value), call)),
            _ => None,
        })
        .collect();
    // The writes that may have been applied without any reply showing it, in the order in which they were sent.
    let mut unseen: Vec<&Call<'_>> = writers
        .values()
        .copied()
        .filter(|write| write.reply.is_none() && index.effect(write).is_none())
        .collect();
    unseen.sort_by_key(|write| write.sent);
    check_replies_agree(index, &writers, findings);
    check_zxids(index, findings);
    check_gaps(index, unseen.clone(), findings);
    check_refusals(index, &writers, &unseen, findings);
    check_real_time(index, findings);
}

/// A version has one value, a value has one version, and a write that can have been applied has written it.
fn check_replies_agree(
    index: &Index<'_>,
    writers: &BTreeMap<(u32, u64), &Call<'_>>,
    findings: &mut Findings,
) {
    for call in index.calls() {
        let (Some((key, state)), Some(reply)) = (call.shown(), call.reply) else {
            continue;
        };
        let known = [
            index.versions[&(key, state.version)],
            index.values[&(key, state.value)],
        ];
        if let Some(other) = known.iter().find(|other| **other != state) {
            findings.violation(format!("{call} contradicts another reply, which shows {other:?}"));
        }
        if (state.version, state.value) == (0, 0) {
            continue;
        }
        let is_possible = |write: &&Call<'_>| {
            let has_failed = write.reply.is_some() && write.shown().is_none();
            write.sent <= reply.at && !has_failed && can_make(write, state.version)
        };
        match writers.get(&(key, state.value)) {
            Some(write) if is_possible(write) => {}
            Some(write) => findings.violation(format!("{call} shows what {write} cannot have written")),
            None => findings.violation(format!("{call} shows a value that no client has written")),
        }
    }
}

fn can_make(write: &Call<'_>, version: i32) -> bool {
    matches!(*write.request, Request::Write { expected, .. } if expected.is_none_or(|e| e + 1 == version))
}

/// Each write has a zxid of its own, and a register's zxids grow with its versions.
fn check_zxids(index: &Index<'_>, findings: &mut Findings) {
    let mut taken = BTreeSet::new();
    for (&(key, version), state) in &index.versions {
        if !taken.insert(state.mzxid) {
            findings.violation(format!("register {key}: {state:?} has the zxid of another write"));
        }
        let next = index.later_versions(key, version).next();
        if let Some(next) = next.filter(|next| next.mzxid < state.mzxid) {
            findings.violation(format!(
                "register {key}: {next:?} has an older zxid than {state:?}"
            ));
        }
    }
}

/// Each version that no reply shows needs a write without a reply, sent before a later version was seen. A write that is applied
/// twice leaves a version that has none.
fn check_gaps(index: &Index<'_>, mut unseen: Vec<&Call<'_>>, findings: &mut Findings) {
    let mut first_seen: BTreeMap<(u32, i32), Nanos> = BTreeMap::new();
    for call in index.calls() {
        if let (Some((key, state)), Some(reply)) = (call.shown(), call.reply) {
            let at = first_seen.entry((key, state.version)).or_insert(reply.at);
            *at = reply.at.min(*at);
        }
    }
    let mut previous = (0, 0);
    for &(key, version) in index.versions.keys() {
        let first_missing = if previous.0 == key { previous.1 + 1 } else { 1 };
        previous = (key, version);
        for missing in first_missing..version {
            let later = first_seen.range((key, version)..=(key, i32::MAX));
            let deadline = later.map(|(_, at)| *at).min().unwrap_or(Nanos::MAX);
            let candidates = unseen.iter().enumerate().filter(|(_, write)| {
                write.key() == Some(key) && write.sent <= deadline && can_make(write, missing)
            });
            // A write that expects a version can fill no other gap, so it goes first.
            let is_unconditional =
                |write: &Call<'_>| matches!(write.request, Request::Write { expected: None, .. });
            let Some((position, _)) = candidates.min_by_key(|(_, write)| is_unconditional(write)) else {
                findings.violation(format!(
                    "register {key}: no write can have made version {missing}"
                ));
                break;
            };
            unseen.remove(position);
        }
    }
}

/// A client expects only versions that it has seen. So `BadVersion` needs another write that can have made the next version in
/// time.
fn check_refusals(
    index: &Index<'_>,
    writers: &BTreeMap<(u32, u64), &Call<'_>>,
    unseen: &[&Call<'_>],
    findings: &mut Findings,
) {
    for call in index.calls() {
        let (&Request::Write { key, expected, .. }, Some(reply)) = (call.request, call.reply) else {
            continue;
        };
        if reply.answer != Answer::BadVersion {
            continue;
        }
        findings.count("writes with a bad version");
        let is_in_time = |write: &&Call<'_>| write.key() == Some(key) && write.sent <= reply.at;
        let is_explained = expected.is_some_and(|expected| match index.versions.get(&(key, expected + 1)) {
            Some(next) => writers.get(&(key, next.value)).is_none_or(is_in_time),
            None => unseen.iter().any(is_in_time),
        });
        if !is_explained {
            findings.violation(format!(
                "{call} was refused although the register had that version"
            ));
        }
    }
}

/// A write comes after all that was answered before it was sent. A read shows all that was answered before its `sync` was sent.
fn check_real_time(index: &Index<'_>, findings: &mut Findings) {
    let mut replies: Vec<(Nanos, i64, &Call<'_>)> = index
        .calls()
        .filter_map(|call| Some((call.reply?.at, call.zxid()?, call)))
        .collect();
    replies.sort_by_key(|(at, ..)| *at);
    // The replies that showed a newer zxid than all before them.
    let mut newest = i64::MIN;
    replies.retain(|(_, zxid, _)| {
        let is_newer = *zxid > newest;
        newest = newest.max(*zxid);
        is_newer
    });
    let newest_before = |time: Nanos| replies[..replies.partition_point(|(at, ..)| *at < time)].last();
    let mut syncs: BTreeMap<i64, Nanos> = BTreeMap::new();
    for call in index.calls() {
        if let Some(state) = index.effect(call) {
            findings.count("applied writes");
            if let Some((.., earlier)) = newest_before(call.sent).filter(|(_, zxid, _)| state.mzxid <= *zxid)
            {
                findings.violation(format!("{call} is ordered before {earlier}"));
            }
        } else if *call.request == Request::Sync && call.zxid().is_some() {
            syncs.insert(call.session, call.sent);
        } else if let (Some((key, state)), Some(synced)) = (call.shown(), syncs.get(&call.session)) {
            findings.count(SYNCED_READS);
            if let (Some((_, zxid, earlier)), Some(next)) = (
                newest_before(*synced),
                index.later_versions(key, state.version).next(),
            ) && next.mzxid <= *zxid
            {
                findings.violation(format!(
                    "{call} misses {next:?}, although its sync followed {earlier}"
                ));
            }
        }
    }
}
