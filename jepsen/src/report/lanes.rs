//! Lanes per node (role and term, starts and ends) and per job (checkpoints, attempts, visible files).

use super::axis::{Axis, label};
use crate::check::catalogue::{by_job, completed, numbers};
use crate::check::faults::Band;
use crate::check::ops::ops;
use crate::history::{Event, Nanos};
use holdfast_drill::svg;
use std::collections::{BTreeMap, BTreeSet};

const LANE: f64 = 16.0;

/// Who led when and in which term, and when processes started and ended.
pub(super) fn nodes(axis: &Axis, history: &[Event], bands: &[Band]) -> String {
    let mine = || history.iter().filter(|e| e.workload == "cluster");
    let names: BTreeSet<&str> = mine().map(|e| e.process.as_str()).collect();
    let mut out = axis.open("nodes", LANE * names.len() as f64 + 8.0, bands);
    for (number, name) in names.iter().enumerate() {
        let y = 12.0 + LANE * number as f64;
        label(&mut out, y, name);
        let events: Vec<&Event> = mine().filter(|e| e.process == *name).collect();
        let changes: Vec<&&Event> = events.iter().filter(|e| e.f == "role" || e.f == "exit").collect();
        for (at, event) in changes.iter().enumerate().filter(|(_, e)| e.f == "role") {
            let until = changes.get(at + 1).map_or(axis.end, |next| next.t);
            role(&mut out, axis, event, until, y);
        }
        for event in events.iter().filter(|e| e.f == "start" || e.f == "exit") {
            let error = event.error.as_deref().unwrap_or_default();
            let tooltip = format!("{name} {} {error}", event.f);
            let style = format!("class='{}'", event.f);
            svg::vertical(&mut out, axis.x(event.t), (y - 7.0, y + 7.0), &style, &tooltip);
        }
    }
    out + "</svg>"
}

fn role(out: &mut String, axis: &Axis, event: &Event, until: Nanos, y: f64) {
    let role = event.text("role").unwrap_or_default();
    let leads = role == "leader";
    let term = event.number("term").unwrap_or(0);
    let (from, to) = axis.span(event.t, until);
    let style = if leads {
        "class='leader'"
    } else {
        "class='follower'"
    };
    svg::bar(
        out,
        (from, to),
        (y - 6.0, y + 6.0),
        style,
        &format!("{role} term {term}"),
    );
    if leads && to - from > 18.0 {
        svg::text(out, (from + 2.0, y + 4.0), "fill='#fff'", &term.to_string());
    }
}

/// When each checkpoint was first seen complete or failed, each attempt, and each visible file.
pub(super) fn jobs(axis: &Axis, history: &[Event], bands: &[Band]) -> String {
    let all = ops(history, "catalogue");
    let (polls, details) = (by_job(&all, "checkpoints"), by_job(&all, "job"));
    let mut out = axis.open("jobs", LANE * 2.0 * polls.len() as f64 + 16.0, bands);
    for (number, (job, polls)) in polls.iter().enumerate() {
        let y = 20.0 + LANE * 2.0 * number as f64;
        label(&mut out, y, &format!("job {}", job.get(..8).unwrap_or(job)));
        let mut seen = BTreeSet::new();
        for poll in polls {
            let done = completed(poll).into_iter().map(|c| (c.id, "done"));
            let failed = numbers(poll, "failed").into_iter().map(|id| (id, "undone"));
            for (id, class) in done.chain(failed) {
                if seen.insert((id, class)) {
                    let tooltip = format!("checkpoint {id} {class}");
                    svg::dot(
                        &mut out,
                        (axis.x(poll.end), y),
                        3.0,
                        &format!("class='{class}'"),
                        &tooltip,
                    );
                }
            }
        }
        attempts(&mut out, axis, details.get(job).map_or(&[], Vec::as_slice), y);
        let y = y + LANE;
        label(&mut out, y, "visible rows");
        let visible = |e: &&Event| e.f == "visible" && e.text("job") == Some(job);
        for event in history.iter().filter(visible) {
            svg::vertical(&mut out, axis.x(event.t), (y - 5.0, y + 4.0), "class='file'", "");
        }
    }
    out + "</svg>"
}

fn attempts(out: &mut String, axis: &Axis, details: &[&crate::check::ops::Op<'_>], y: f64) {
    let mut first: BTreeMap<u64, Nanos> = BTreeMap::new();
    for op in details {
        if let Some(attempt) = op.number("attempt") {
            let at = first.entry(attempt).or_insert(op.end);
            *at = op.end.min(*at);
        }
    }
    for (attempt, at) in first {
        let x = axis.x(at);
        svg::vertical(out, x, (y - 8.0, y + 8.0), "class='attempt'", "");
        svg::text(
            out,
            (x + 2.0, y - 4.0),
            "font-size='9'",
            &format!("attempt {attempt}"),
        );
    }
}
