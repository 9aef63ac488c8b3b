//! What an update or a restore does to a job's state, as text. Pure.

use super::{TerminalTable, bytes, for_terminal, or_dash, shortened};
use holdfast_dataflow::compatibility::{StateEntry, StateReport};
use std::fmt::Write;

/// Characters of an operator's name.
const NAME_CHARS: usize = 56;

/// One row for each operator and aggregate, then the warnings and the changed settings.
#[must_use]
pub fn text(report: &StateReport) -> String {
    let mut table = TerminalTable::new(&["OPERATOR", "LINE", "SIZE", "STATE", "NOTE"]);
    let mut operator = None;
    for entry in &report.entries {
        let name = match &entry.part {
            None => {
                operator = Some(&entry.operator);
                entry.operator.clone()
            }
            Some(part) if operator == Some(&entry.operator) => format!("  {part}"),
            Some(part) => format!("{part} of {}", entry.operator),
        };
        // The size is that of the whole operator.
        let size = entry.bytes.filter(|_| entry.part.is_none());
        table.row([
            shortened(&name, NAME_CHARS),
            or_dash(entry.lines.first()),
            or_dash(size.map(bytes)),
            outcome(entry),
            entry.note.clone().unwrap_or_default(),
        ]);
    }
    let mut text = match report.entries.is_empty() {
        true => "no operator has state\n".to_owned(),
        false => table.render(false),
    };
    for warning in &report.warnings {
        text.push_str(&for_terminal(&format!("warning: {warning}")));
    }
    for setting in &report.settings {
        let [from, to] = [&setting.from, &setting.to].map(|value| value.as_deref().unwrap_or("(not set)"));
        let _ = writeln!(text, "setting {}: {from} -> {to}", setting.key);
    }
    text
}

fn outcome(entry: &StateEntry) -> String {
    let loss = if entry.is_loss { " (loss)" } else { "" };
    format!("{}{loss}", entry.outcome.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_dataflow::compatibility::{ChangedSetting, StateOutcome};

    #[test]
    fn aggregates_are_listed_below_their_operator() {
        let entry = |operator: &str, part: Option<&str>, outcome| StateEntry {
            operator: operator.to_owned(),
            part: part.map(str::to_owned),
            lines: vec![12],
            outcome,
            is_loss: outcome == StateOutcome::Dropped,
            bytes: Some(2048),
            ..StateEntry::default()
        };
        let report = StateReport {
            entries: vec![
                entry("Group", None, StateOutcome::Kept),
                entry("Group", Some("SUM(b)"), StateOutcome::StartsEmpty),
                entry("Join", Some("c"), StateOutcome::Dropped),
            ],
            settings: vec![ChangedSetting {
                key: "parallelism.default".to_owned(),
                from: None,
                to: Some("4".to_owned()),
            }],
            ..StateReport::default()
        };
        let expected = "\
OPERATOR   LINE     SIZE  STATE           NOTE
Group        12  2.0 KiB  kept
  SUM(b)     12        -  starts empty
c of Join    12        -  dropped (loss)
setting parallelism.default: (not set) -> 4
";
        assert_eq!(text(&report), expected);
    }
}
