//! Which directions of a local cluster's links each shape of partition blocks. Pure.

use crate::cases::DrillCase;
use holdfast_local::links::shapes::{bridge, one_way, split};
use holdfast_local::links::{CLIENT, LinkEnd, WORKERS};

/// A cluster's processes by their roles at the moment of a partition.
pub struct PartitionEnds {
    pub leader: LinkEnd,
    pub followers: Vec<LinkEnd>,
    pub workers: Vec<LinkEnd>,
    /// The workers that have tasks of the job.
    pub busy_workers: Vec<LinkEnd>,
}

/// The candidate that a plan's number picks.
pub fn pick<T>(candidates: &[T], number: u64) -> Option<&T> {
    let index = number.checked_rem(candidates.len() as u64)?;
    candidates.get(index as usize)
}

/// A partition's description and its blocked directions. `None` for another case, or without a suitable victim.
pub fn directions(
    case: DrillCase,
    ends: &PartitionEnds,
    victim: u64,
) -> Option<(String, Vec<(LinkEnd, LinkEnd)>)> {
    let leader = &ends.leader;
    let coordinators = [std::slice::from_ref(leader), &ends.followers].concat();
    let all_pairs = |group: &[LinkEnd]| {
        let pairs = one_way(group, group).into_iter();
        pairs.filter(|(from, to)| from != to).collect()
    };
    let all_but = |left_out: &[LinkEnd]| {
        let everyone = coordinators.iter().chain(&ends.workers).cloned();
        let everyone = everyone.chain([CLIENT.to_owned(), WORKERS.to_owned()]);
        everyone.filter(|end| !left_out.contains(end)).collect::<Vec<_>>()
    };
    Some(match case {
        DrillCase::PartitionMinority => {
            let (coordinator, role) = match victim.is_multiple_of(2) {
                true => (leader, "leader"),
                false => (pick(&ends.followers, victim / 2)?, "follower"),
            };
            let worker = pick(&ends.busy_workers, victim / 2)?;
            let minority = [coordinator.clone(), worker.clone()];
            let what = format!("{coordinator} ({role}) and {worker}");
            (what, split(&minority, &all_but(&minority)))
        }
        DrillCase::PartitionMajority => (
            "the links between all coordinators".to_owned(),
            all_pairs(&coordinators),
        ),
        DrillCase::PartitionBridge => {
            let middle = pick(&ends.followers, victim)?;
            let position = coordinators.iter().position(|end| end == middle)?;
            let what = format!("all coordinators, with {middle} as the bridge to {leader} (leader)");
            (what, bridge(&coordinators, position))
        }
        DrillCase::PartitionOneWay => {
            let (end, role) = match victim % 4 < 2 {
                true => (leader, " (leader)"),
                false => (pick(&ends.busy_workers, victim / 4)?, ""),
            };
            let alone = [end.clone()];
            let others = all_but(&alone);
            match victim.is_multiple_of(2) {
                true => (format!("the messages from {end}{role}"), one_way(&alone, &others)),
                false => (format!("the messages to {end}{role}"), one_way(&others, &alone)),
            }
        }
        DrillCase::PartitionWorkers => (
            "the links between all workers".to_owned(),
            all_pairs(&[&ends.workers[..], &[WORKERS.to_owned()]].concat()),
        ),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    fn blocked(case: DrillCase, victim: u64) -> BTreeSet<String> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let ends = PartitionEnds {
            leader: "c2".to_owned(),
            followers: names(&["c1", "c3"]),
            workers: names(&["w1", "w2", "w3"]),
            busy_workers: names(&["w1", "w3"]),
        };
        let (_, directions) = directions(case, &ends, victim).unwrap();
        directions
            .iter()
            .map(|(from, to)| format!("{from}>{to}"))
            .collect()
    }

    #[test]
    fn a_minority_keeps_its_own_link_and_so_do_the_others() {
        let with_leader = blocked(DrillCase::PartitionMinority, 0);
        for cut in ["c2>c1", "c3>c2", "w1>c1", "w2>c2", "client>c2", "w1>w2", "w3>w1"] {
            assert!(with_leader.contains(cut), "{cut}");
        }
        for open in ["c2>w1", "w1>c2", "c1>c3", "w2>c1", "w2>w3"] {
            assert!(!with_leader.contains(open), "{open}");
        }
        assert!(!blocked(DrillCase::PartitionMinority, 1).contains("c2>c3"));
    }

    #[test]
    fn coordinators_lose_their_majority_or_keep_a_bridge() {
        assert_eq!(blocked(DrillCase::PartitionMajority, 0).len(), 6);
        assert!(
            blocked(DrillCase::PartitionBridge, 0)
                .iter()
                .eq(["c2>c3", "c3>c2"])
        );
        assert!(
            blocked(DrillCase::PartitionBridge, 1)
                .iter()
                .eq(["c1>c2", "c2>c1"])
        );
    }

    #[test]
    fn a_one_way_partition_leaves_every_reverse_direction_open() {
        let shapes: BTreeSet<_> = (0..8)
            .map(|victim| blocked(DrillCase::PartitionOneWay, victim))
            .collect();
        assert_eq!(
            shapes.len(),
            6,
            "the leader and two workers, each in both directions"
        );
        for shape in shapes {
            for (from, to) in shape.iter().filter_map(|direction| direction.split_once('>')) {
                assert!(!shape.contains(&format!("{to}>{from}")), "{from}>{to}");
            }
        }
    }
}
