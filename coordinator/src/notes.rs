//! Task warnings on the leader: updated from heartbeats, summed over subtasks, and truncated to their size limit in the log.
//! Pure.

use holdfast_proto::snapshot::TaskWarning;
use prost::Message;

/// The number of kinds of warnings that are kept per job: several tables with a handful each.
const KINDS_MAX: usize = 32;

/// Merges a heartbeat's warnings into the task's known ones. A missing warning or example is unchanged.
pub fn update(known: &mut Vec<TaskWarning>, news: Vec<TaskWarning>) {
    for new in news {
        match known.iter_mut().find(|note| note.message == new.message) {
            Some(note) => {
                note.count = new.count;
                if !new.example.is_empty() {
                    note.example = new.example;
                }
            }
            None => known.push(new),
        }
    }
}

/// The warnings of several tasks, summed by their message. The first example is kept.
#[must_use]
pub fn sum<'a>(notes: impl IntoIterator<Item = &'a TaskWarning>) -> Vec<TaskWarning> {
    let mut sums: Vec<TaskWarning> = Vec::new();
    for note in notes {
        if let Some(sum) = sums.iter_mut().find(|sum| sum.message == note.message) {
            sum.count += note.count;
            if sum.example.is_empty() {
                sum.example.clone_from(&note.example);
            }
        } else if sums.len() < KINDS_MAX {
            sums.push(note.clone());
        }
    }
    sums
}

/// Those that fit into so many bytes, in their order. An example goes before a count does.
#[must_use]
pub fn fitting(notes: Vec<TaskWarning>, room: usize) -> Vec<TaskWarning> {
    // Tag and length of each, in a message that holds them.
    let size = |note: &TaskWarning| note.encoded_len() + 4;
    let mut left = room;
    let mut counts: usize = notes.iter().map(|note| size(&without_example(note))).sum();
    let mut kept = Vec::new();
    for note in notes {
        let short = without_example(&note);
        counts -= size(&short);
        let chosen = if size(&note) + counts <= left { note } else { short };
        if size(&chosen) <= left {
            left -= size(&chosen);
            kept.push(chosen);
        }
    }
    kept
}

fn without_example(note: &TaskWarning) -> TaskWarning {
    TaskWarning {
        message: note.message.clone(),
        count: note.count,
        example: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(message: &str, count: u64, example: &str) -> TaskWarning {
        TaskWarning {
            message: message.to_owned(),
            count,
            example: example.to_owned(),
        }
    }

    #[test]
    fn a_heartbeat_leaves_out_what_is_known() {
        let mut known = vec![note("a", 1, "x"), note("b", 2, "y")];
        update(&mut known, Vec::new());
        update(&mut known, vec![note("b", 5, ""), note("c", 1, "z")]);
        assert_eq!(known, [note("a", 1, "x"), note("b", 5, "y"), note("c", 1, "z")]);
    }

    #[test]
    fn subtasks_are_added_up_by_text() {
        let notes = [
            note("a", 1, ""),
            note("b", 2, "y"),
            note("a", 3, "x"),
            note("a", 1, "z"),
        ];
        assert_eq!(sum(&notes), [note("a", 5, "x"), note("b", 2, "y")]);
        let many: Vec<TaskWarning> = (0..100).map(|n| note(&n.to_string(), 1, "")).collect();
        assert_eq!(sum(&many).len(), KINDS_MAX);
    }

    #[test]
    fn examples_make_room_for_counts() {
        let long = "x".repeat(500);
        let notes = vec![note("a", 1, &long), note("b", 2, &long)];
        assert_eq!(fitting(notes.clone(), 2_000), notes);
        assert_eq!(
            fitting(notes.clone(), 600),
            [note("a", 1, &long), note("b", 2, "")]
        );
        assert_eq!(fitting(notes.clone(), 30), [note("a", 1, ""), note("b", 2, "")]);
        assert!(fitting(notes, 0).is_empty());
    }
}
