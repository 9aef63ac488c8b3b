//! Task warnings on the leader: updated from heartbeats, summed over subtasks, and truncated to their size limit in the log.
//! Pure.

use holdfast_proto::snapshot::TaskWarning;
use prost::Message;

/// The number of kinds of warnings that are kept per job: several tables with a handful each.
const KINDS_MAX: usize = 32;

/// Merges a heartbeat's warnings into the task's known ones. A missing warning or example is unchanged.
pub fn update(known: &mut Vec<TaskWarning>, news: Vec<TaskWarning>) {
    for new in news {
        match known.iter_mut().find(|warning| warning.message == new.message) {
            Some(warning) => {
                warning.count = new.count;
                if !new.example.is_empty() {
                    warning.example = new.example;
                }
            }
            None => known.push(new),
        }
    }
}

/// The warnings of several tasks, summed by their message. The first example is kept.
#[must_use]
pub fn sum<'a>(warnings: impl IntoIterator<Item = &'a TaskWarning>) -> Vec<TaskWarning> {
    let mut sums: Vec<TaskWarning> = Vec::new();
    for warning in warnings.into_iter().filter(|warning| warning.count > 0) {
        if let Some(sum) = sums.iter_mut().find(|sum| sum.message == warning.message) {
            sum.count += warning.count;
            if sum.example.is_empty() {
                sum.example.clone_from(&warning.example);
            }
        } else if sums.len() < KINDS_MAX {
            sums.push(warning.clone());
        }
    }
    sums
}

/// Those that fit into so many bytes, in their order. An example goes before a count does.
#[must_use]
pub fn fitting(warnings: Vec<TaskWarning>, available_bytes: usize) -> Vec<TaskWarning> {
    // Tag and length of each, in a message that holds them.
    let size = |warning: &TaskWarning| warning.encoded_len() + 4;
    let mut left = available_bytes;
    let mut counts: usize = warnings
        .iter()
        .map(|warning| size(&without_example(warning)))
        .sum();
    let mut kept = Vec::new();
    for warning in warnings {
        let short = without_example(&warning);
        counts -= size(&short);
        let chosen = if size(&warning) + counts <= left {
            warning
        } else {
            short
        };
        if size(&chosen) <= left {
            left -= size(&chosen);
            kept.push(chosen);
        }
    }
    kept
}

fn without_example(warning: &TaskWarning) -> TaskWarning {
    TaskWarning {
        message: warning.message.clone(),
        count: warning.count,
        example: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(message: &str, count: u64, example: &str) -> TaskWarning {
        TaskWarning {
            message: message.to_owned(),
            count,
            example: example.to_owned(),
        }
    }

    #[test]
    fn a_heartbeat_leaves_out_what_is_known() {
        let mut known = vec![warning("a", 1, "x"), warning("b", 2, "y")];
        update(&mut known, Vec::new());
        update(&mut known, vec![warning("b", 5, ""), warning("c", 1, "z")]);
        assert_eq!(
            known,
            [warning("a", 1, "x"), warning("b", 5, "y"), warning("c", 1, "z")]
        );
    }

    #[test]
    fn subtasks_are_added_up_by_text() {
        let warnings = [
            warning("a", 1, ""),
            warning("b", 2, "y"),
            warning("a", 3, "x"),
            warning("a", 1, "z"),
        ];
        assert_eq!(sum(&warnings), [warning("a", 5, "x"), warning("b", 2, "y")]);
        let many: Vec<TaskWarning> = (0..100).map(|n| warning(&n.to_string(), 1, "")).collect();
        assert_eq!(sum(&many).len(), KINDS_MAX);
    }

    #[test]
    fn examples_are_dropped_before_counts() {
        let long = "x".repeat(500);
        let warnings = vec![warning("a", 1, &long), warning("b", 2, &long)];
        assert_eq!(fitting(warnings.clone(), 2_000), warnings);
        assert_eq!(
            fitting(warnings.clone(), 600),
            [warning("a", 1, &long), warning("b", 2, "")]
        );
        assert_eq!(
            fitting(warnings.clone(), 30),
            [warning("a", 1, ""), warning("b", 2, "")]
        );
        assert!(fitting(warnings, 0).is_empty());
    }
}
