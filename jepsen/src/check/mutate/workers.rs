//! Breaking what workers accept and what leaders tell them.

use super::{RandomSource, pick, places};
use crate::history::Event;

/// Lines of workers about one of these.
fn lines(history: &[Event], what: &[&str]) -> Vec<usize> {
    places(history, |e| {
        e.f == "fence" && e.text("what").is_some_and(|said| what.contains(&said))
    })
}

/// Takes these lines away. There are some only where one attempt follows another.
fn without(history: &mut Vec<Event>, what: &[&str]) -> bool {
    let mut at = lines(history, what);
    let any = !at.is_empty();
    while let Some(last) = at.pop() {
        history.remove(last);
    }
    any
}

/// A worker greets its leader first of all, so what is said later comes after a newer epoch.
pub(super) fn old_leader(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let Some(at) = pick(&lines(history, &["deploy", "trigger", "commit"]), draw) else {
        return false;
    };
    history[at].value.insert("epoch".into(), 1.into());
    true
}

pub(super) fn old_attempt(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let Some(at) = pick(&lines(history, &["start", "trigger"]), draw) else {
        return false;
    };
    history[at].value.insert("attempt".into(), 1.into());
    true
}

/// No leader stops an attempt whose successor is deployed on the same worker.
pub(super) fn beside(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    without(history, &["cancel", "stopped"])
}

pub(super) fn not_undone(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    without(history, &["recover"])
}

/// A checkpoint is committed that no list has, between two that every list has for a while.
pub(super) fn commit_unlogged(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let commits = lines(history, &["commit"]);
    // After the last ones no coordinator lists a later checkpoint any more.
    let followed = commits.len().saturating_sub(2);
    let Some(at) = pick(&commits[..followed], draw) else {
        return false;
    };
    let checkpoint = history[at].number("checkpoint").unwrap_or(0);
    history[at]
        .value
        .insert("checkpoint".into(), (checkpoint + 1).into());
    true
}
