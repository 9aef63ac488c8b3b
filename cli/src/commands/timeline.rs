//! `job --timeline`: a job's failovers, updates and rescales as text, oldest first.

use crate::output::{count, span, timestamp};
use holdfast_rest::model::{TimelineEventInfo, TimelineInfo};
use std::fmt::Write;

pub(super) fn text(timeline: &TimelineInfo) -> String {
    if timeline.events.is_empty() {
        return "no restart and no leader change\n".to_owned();
    }
    let events: Vec<String> = timeline.events.iter().rev().map(event).collect();
    events.join("\n")
}

fn event(event: &TimelineEventInfo) -> String {
    let at = timestamp(i64::try_from(event.start_time).unwrap_or(0));
    let length = if event.open {
        "in progress".to_owned()
    } else {
        span(event.duration)
    };
    let mut text = format!("{at}  {} ({length})\n", event.title);
    let phases = event.phases.iter();
    let phases: Vec<String> = phases
        .map(|p| format!("{} +{}", p.name.replace('-', " "), span(p.duration)))
        .collect();
    let lines = [
        ("cause", Some(event.cause.replace('\n', " "))),
        ("phases", Some(phases.join(", "))),
        ("output gap", event.output_gap.map(span)),
        ("between checkpoints", event.checkpoint_gap.map(span)),
        ("rows reprocessed", event.rows_reprocessed.map(count)),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_one_line_for_its_title_and_one_for_each_figure() {
        let restart = TimelineEventInfo {
            title: "restart".to_owned(),
            cause: "a task\nfailed".to_owned(),
            duration: 32,
            output_gap: Some(71),
            ..TimelineEventInfo::default()
        };
        let text = event(&restart);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].ends_with("  restart (32 ms)"), "{text}");
        assert_eq!(
            (lines[1], lines[3]),
            (
                "  cause                a task failed",
                "  output gap           71 ms"
            )
        );
    }
}
