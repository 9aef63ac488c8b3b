//! `job --timeline`: a job's failovers as text, oldest first.

use crate::output::{count, for_terminal, moment, span};
use holdfast_coordinator::api::view::timeline::{EventInfo, Timeline};
use std::fmt::Write;

pub(super) fn text(timeline: &Timeline) -> String {
    if timeline.events.is_empty() {
        return "no restart and no leader change\n".to_owned();
    }
    let events: Vec<String> = timeline.events.iter().rev().map(event).collect();
    events.join("\n")
}

fn event(event: &EventInfo) -> String {
    let at = moment(i64::try_from(event.start_time).unwrap_or(0));
    let length = if event.open {
        "under way".to_owned()
    } else {
        span(event.duration)
    };
    let mut text = format!("{at}  {} ({length})\n", for_terminal(&event.title));
    let phases = event.phases.iter();
    let phases: Vec<String> = phases
        .map(|p| format!("{} +{}", p.name.replace('-', " "), span(p.duration)))
        .collect();
    let lines = [
        ("cause", Some(for_terminal(&event.cause.replace('\n', " ")))),
        ("phases", Some(phases.join(", "))),
        ("output silent", event.output_silent.map(span)),
        ("between checkpoints", event.checkpoint_gap.map(span)),
        ("rows worked again", event.rows_repeated.map(count)),
        (
            "tasks restarted",
            event.tasks_restarted.map(|tasks| count(tasks.into())),
        ),
    ];
    for (label, value) in lines {
        if let Some(value) = value {
            let _ = writeln!(text, "  {label:<21}{value}");
        }
    }
    text
}
