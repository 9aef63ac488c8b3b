//! Taking a history its worth: what the harness itself got wrong, and runs in which nothing could have been seen. And
//! breaking runs without faults, in which everything has to succeed.

use super::{RandomSource, pick, places, set};
use crate::check::ops::ops;
use crate::history::{Event, Kind};

/// An operation is answered a second time.
pub(super) fn answer_twice(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let Some(at) = pick(&places(history, |e| e.kind == Kind::Ok), draw) else {
        return false;
    };
    let again = history[at].clone();
    history.push(again);
    true
}

/// An answer stays whose question is lost.
pub(super) fn lose_question(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let Some(at) = pick(&places(history, |e| e.kind == Kind::Ok), draw) else {
        return false;
    };
    let op = history[at].op;
    history.retain(|e| e.op != op || e.kind != Kind::Invoke);
    true
}

fn is_heal(event: &Event) -> bool {
    event.workload == "nemesis" && event.text("phase") == Some("heal")
}

/// Every fault was there, and none changed anything.
pub(super) fn without_effect(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    let mut any = false;
    for event in history.iter_mut().filter(|e| is_heal(e)) {
        event.value.insert("effect".into(), false.into());
        any = true;
    }
    any
}

/// No fault could be installed.
pub(super) fn skip_faults(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    history.retain(|e| !is_heal(e));
    let mut any = false;
    for event in history
        .iter_mut()
        .filter(|e| e.text("outcome") == Some("installed"))
    {
        event.value.insert("outcome".into(), "skipped".into());
        any = true;
    }
    any
}

/// The coordinator that was asked did not answer.
pub(super) fn answer_nothing(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    let mut any = false;
    for event in history.iter_mut().filter(|e| e.kind == Kind::Ok) {
        event.kind = Kind::Info;
        any = true;
    }
    any
}

/// Crash points were armed, and none was reached.
pub(super) fn miss_points(history: &mut Vec<Event>, _draw: RandomSource<'_>) -> bool {
    let Some(mut event) = history.last().cloned() else {
        return false;
    };
    (event.process, event.workload, event.f) = ("harness".into(), "harness".into(), "points".into());
    (event.kind, event.op) = (Kind::Note, 0);
    event.value = [("fired".to_owned(), 0.into())].into();
    history.push(event);
    true
}

/// A request fails though nothing is in its way.
pub(super) fn fail_calm(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    let answers = places(history, |e| e.workload == "register" && e.kind == Kind::Ok);
    let Some(at) = pick(&answers, draw) else {
        return false;
    };
    let event = &mut history[at];
    (event.kind, event.error) = (Kind::Fail, Some("no answer in time".into()));
    event.value.clear();
    true
}

/// Changes a value of one answer of the catalogue's observer.
fn change(history: &mut [Event], f: &str, name: &str, to: u64, draw: RandomSource<'_>) -> bool {
    let answers: Vec<u64> = ops(history, "catalogue")
        .iter()
        .filter(|o| o.f == f && o.is_ok() && o.number(name).is_some())
        .map(|o| o.id)
        .collect();
    pick(&answers, draw).is_some_and(|op| set(history, op, &[(name, to.into())]))
}

pub(super) fn restart_calm(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    change(history, "job", "attempt", 2, draw)
}

pub(super) fn elect_calm(history: &mut Vec<Event>, draw: RandomSource<'_>) -> bool {
    change(history, "cluster", "term", 99, draw)
}
