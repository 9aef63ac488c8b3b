//! What `up` prints about a cluster's size and its fault tolerance. Pure.

use crate::output::plural;
use holdfast_local::files::ClusterLayout;

/// The processes that are about to be started.
#[must_use]
pub fn processes(layout: &ClusterLayout) -> String {
    let coordinators = plural(layout.coordinators.len(), "coordinator");
    match layout.workers {
        0 => format!("{coordinators} and no workers"),
        workers => format!(
            "{coordinators} and {} with {} each",
            plural(workers as usize, "worker"),
            plural(layout.slots as usize, "slot")
        ),
    }
}

/// The number of coordinators, with the number of healthy ones if that differs.
#[must_use]
pub fn coordinators(all: usize, unhealthy: usize) -> String {
    let all_of_them = plural(all, "coordinator");
    match unhealthy {
        0 => all_of_them,
        _ => format!("{} of {all_of_them}", all.saturating_sub(unhealthy)),
    }
}

/// What users of a cluster of this size should know before they rely on it.
#[must_use]
pub fn warnings(coordinators: usize, lacks_workers: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    match coordinators {
        1 => warnings.push(
            "one coordinator tolerates no failure: while it is down, jobs can neither complete checkpoints nor be submitted. \
             Three tolerate the loss of one"
                .to_owned(),
        ),
        2 => warnings.push(
            "two coordinators tolerate no failure: both must be up, because one is not a majority. Three tolerate \
             the loss of one"
                .to_owned(),
        ),
        even if even > 2 && even.is_multiple_of(2) => warnings.push(format!(
            "{even} coordinators tolerate no more failures than {}: a majority must be up",
            even - 1
        )),
        _ => {}
    }
    if lacks_workers {
        warnings.push(
            "without workers no job runs: start one with `holdfast worker`, or restart with `up --workers N`"
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unhealthy_coordinator_is_not_counted() {
        assert_eq!(coordinators(3, 0), "3 coordinators");
        assert_eq!(coordinators(3, 1), "2 of 3 coordinators");
        assert_eq!(coordinators(1, 0), "1 coordinator");
    }

    #[test]
    fn sizes_with_poor_fault_tolerance_get_a_warning() {
        for odd in [3, 5, 7, 9] {
            assert!(warnings(odd, false).is_empty(), "{odd}");
        }
        for (count, text) in [
            (1, "one coordinator tolerates no failure"),
            (2, "two coordinators tolerate no failure"),
            (4, "4 coordinators tolerate no more failures than 3"),
        ] {
            let reported = warnings(count, false);
            assert!(
                reported.len() == 1 && reported[0].starts_with(text),
                "{reported:?}"
            );
        }
        let reported = warnings(3, true);
        assert!(
            reported.len() == 1 && reported[0].contains("no job runs"),
            "{reported:?}"
        );
    }

    #[test]
    fn no_workers_have_no_slots() {
        let layout = |workers| ClusterLayout {
            name: "local-1".into(),
            coordinators: Vec::new(),
            workers,
            slots: 2,
            working_dir: "/w".into(),
        };
        assert_eq!(processes(&layout(0)), "0 coordinators and no workers");
        assert_eq!(
            processes(&layout(1)),
            "0 coordinators and 1 worker with 2 slots each"
        );
    }
}
