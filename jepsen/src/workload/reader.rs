//! The reader of a sink's output: looks again and again, and records each change it sees.

use super::output::{Output, Stamp};
use super::sql::SPLITS;
use crate::check::events::note;
use crate::context::RunContext;
use crate::history::Event;
use crate::model::part::runs;
use serde_json::Value;
use std::collections::BTreeMap;

/// A sink of a job.
#[derive(Debug, Clone)]
pub(super) struct SinkSpec {
    pub(super) workload: &'static str,
    pub(super) job: String,
    pub(super) sink: String,
    pub(super) oracle: &'static str,
    pub(super) rows: u64,
    pub(super) output: Output,
}

/// Looks at one sink.
pub(super) struct Reader {
    spec: SinkSpec,
    known: BTreeMap<String, Stamp>,
    rows: BTreeMap<String, u64>,
}

impl Reader {
    pub(super) fn new(spec: SinkSpec) -> Self {
        Self {
            spec,
            known: BTreeMap::new(),
            rows: BTreeMap::new(),
        }
    }

    /// Rows that were there at the last look.
    pub(super) fn rows(&self) -> u64 {
        self.rows.values().sum()
    }

    /// What there must be in the end.
    pub(super) fn expect(&self, t: u64) -> Event {
        self.note(t, "expect")
            .with("oracle", self.spec.oracle)
            .with("rows", self.spec.rows)
            .with("splits", SPLITS)
    }

    fn note(&self, t: u64, f: &str) -> Event {
        note(t, "reader", self.spec.workload, f)
            .with("job", self.spec.job.as_str())
            .with("sink", self.spec.sink.as_str())
    }

    /// One look, `false` if nothing can be seen just now. All that it finds has one time: the look's end.
    pub(super) fn look(&mut self, context: &RunContext) -> bool {
        let Some(now) = self.spec.output.list() else {
            return false;
        };
        if now == self.known {
            return true;
        }
        let mut events = Vec::new();
        for (file, stamp) in &self.known {
            match now.get(file) {
                None => events.push(self.note(0, "gone").with("file", file.as_str())),
                Some(other) if other != stamp => {
                    events.push(self.note(0, "changed").with("file", file.as_str()))
                }
                Some(_) => {}
            }
        }
        let (mut known, mut is_whole) = (now.clone(), true);
        for file in now.keys().filter(|file| !self.known.contains_key(*file)) {
            match self.spec.output.read(file) {
                Ok(text) => {
                    events.extend(self.visible(file, &text));
                    self.rows.insert(file.clone(), text.lines().count() as u64);
                }
                // It went away between listing and reading: the next look tells.
                Err(_) => {
                    known.remove(file);
                    is_whole = false;
                }
            }
        }
        self.rows.retain(|file, _| known.contains_key(file));
        self.known = known;
        let t = context.now();
        for mut event in events {
            event.t = t;
            context.record(event);
        }
        is_whole
    }

    fn visible(&self, file: &str, text: &str) -> Vec<Event> {
        let event = self.note(0, "visible").with("file", file);
        let numbers = matches!(self.spec.oracle, "numbers" | "filtered");
        let event = if numbers {
            // What is not a number is kept as one that never comes.
            let parsed = text
                .lines()
                .map(|line| line.trim().parse().unwrap_or(u64::MAX))
                .collect();
            let list: Vec<Value> = runs(parsed, SPLITS)
                .into_iter()
                .map(|run| run.to_json())
                .collect();
            event.with("runs", list)
        } else {
            let list: Vec<Value> = text.lines().map(Value::from).collect();
            event.with("lines", list)
        };
        let mut events = vec![event];
        if !text.is_empty() && !text.ends_with('\n') {
            events.push(self.note(0, "torn").with("file", file));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn reader(dir: &std::path::Path, oracle: &'static str) -> Reader {
        Reader::new(SinkSpec {
            workload: "eos",
            job: "j".into(),
            sink: "s".into(),
            oracle,
            rows: 100,
            output: Output::below(&crate::context::Sinks::Directory(dir.to_owned()), ""),
        })
    }

    #[test]
    fn appearing_changing_and_vanishing_files_are_told() {
        let dir = tempfile::tempdir().unwrap();
        let reader = reader(dir.path(), "filtered");
        let events = reader.visible("part-1", "1\n17\n2");
        assert_eq!(events.len(), 2, "{events:?}");
        assert_eq!(
            events[0].value["runs"],
            serde_json::json!([[1, 16, 2], [2, 16, 1]])
        );
        assert_eq!(events[1].f, "torn");
    }
}
