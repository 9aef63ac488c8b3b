//! Packs a job onto few workers. The loss of any of them restarts the whole job, and rows between them cross the network.
//!
//! If a zone has room for the whole job, the job runs in one zone. Among such placements, minimise, in this order:
//! 1. when workers are being replaced, whether an old one is used, so that the job moves only once;
//! 2. for a job with large state, the slots that move;
//! 3. the workers;
//! 4. the slots that move.

use super::{LoadBalance, PlacementCandidate, PlacementPolicy, Prefer, WorkerLoad};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Some of the workers, with quotas that add up to `needed`. All of them together have that many free slots.
pub(super) fn pack<'a>(
    needed: u32,
    workers: &[WorkerLoad<'a>],
    policy: PlacementPolicy,
) -> Vec<WorkerLoad<'a>> {
    let mut zones: BTreeMap<&str, Vec<WorkerLoad<'a>>> = BTreeMap::new();
    for worker in workers {
        zones
            .entry(&worker.candidate.locality.zone)
            .or_default()
            .push(*worker);
    }
    let mut pools: Vec<&[WorkerLoad<'a>]> = zones.values().map(Vec::as_slice).collect();
    pools.retain(|zone| free_slots(zone.iter()) >= u64::from(needed));
    if pools.is_empty() {
        pools.push(workers);
    }
    let mut placements = Vec::new();
    for pool in pools {
        placements.push(fill(needed, pool, policy, true));
        if !policy.has_large_state {
            placements.push(fill(needed, pool, policy, false));
        }
    }
    let best = placements.into_iter().min_by_key(|pool| {
        let used = || pool.iter().filter(|worker| worker.quota > 0);
        let moved: u32 = used()
            .map(|worker| worker.quota.saturating_sub(worker.held))
            .sum();
        let rank: i64 = pool
            .iter()
            .map(|worker| load_rank(worker.candidate, policy))
            .sum();
        (
            used().any(|worker| !is_young(worker.candidate, policy)),
            policy.has_large_state.then_some(moved),
            used().count(),
            moved,
            Reverse(rank),
        )
    });
    best.unwrap_or_default()
}

fn free_slots<'w, 'a: 'w>(workers: impl Iterator<Item = &'w WorkerLoad<'a>>) -> u64 {
    workers.map(|worker| u64::from(worker.candidate.free_slots)).sum()
}

fn is_young(worker: &PlacementCandidate, policy: PlacementPolicy) -> bool {
    matches!(policy.prefer, Prefer::StartedAfter(ms) if worker.started_ms > ms)
}

/// Among workers that are otherwise equal, the highest is taken.
fn load_rank(worker: &PlacementCandidate, policy: PlacementPolicy) -> i64 {
    match policy.balance {
        LoadBalance::FullestFirst => -i64::from(worker.free_slots),
        _ => i64::from(worker.free_slots.saturating_sub(worker.standby_slots)),
    }
}

/// Fills one worker after the other. With `keeps_slots` the workers first get the slots that they held.
fn fill<'a>(
    needed: u32,
    pool: &[WorkerLoad<'a>],
    policy: PlacementPolicy,
    keeps_slots: bool,
) -> Vec<WorkerLoad<'a>> {
    let mut workers = pool.to_vec();
    let young = pool.iter().filter(|worker| is_young(worker.candidate, policy));
    let takes_only_young = free_slots(young) >= u64::from(needed);
    let is_allowed = |worker: &PlacementCandidate| !takes_only_young || is_young(worker, policy);
    let mut free_by_zone: BTreeMap<&str, u64> = BTreeMap::new();
    let mut left = needed;
    for worker in workers.iter_mut().filter(|worker| is_allowed(worker.candidate)) {
        let candidate = worker.candidate;
        *free_by_zone.entry(&candidate.locality.zone).or_default() += u64::from(candidate.free_slots);
        if keeps_slots {
            worker.quota = worker.held.min(candidate.free_slots).min(left);
            left -= worker.quota;
        }
    }
    while left > 0 {
        let used = workers.iter().filter(|worker| worker.quota > 0);
        let (zones, nodes): (BTreeSet<&'a str>, BTreeSet<&'a str>) = used
            .map(|worker| worker.candidate)
            .map(|candidate| (candidate.locality.zone.as_str(), candidate.locality.node.as_str()))
            .unzip();
        let with_room = workers
            .iter_mut()
            .filter(|worker| worker.quota < worker.candidate.free_slots && is_allowed(worker.candidate));
        let best = with_room.min_by_key(|worker| {
            let candidate = worker.candidate;
            let zone = candidate.locality.zone.as_str();
            Reverse((
                zones.contains(zone),
                free_by_zone.get(zone).copied(),
                worker.quota > 0,
                left.min(candidate.free_slots - worker.quota),
                worker.held,
                nodes.contains(candidate.locality.node.as_str()),
                load_rank(candidate, policy),
                is_young(candidate, policy).then_some(candidate.started_ms),
            ))
        });
        let Some(worker) = best else {
            break;
        };
        let taken = left.min(worker.candidate.free_slots - worker.quota);
        worker.quota += taken;
        left -= taken;
    }
    workers
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{place, test_candidate};
    use super::*;
    use holdfast_machine::state::SlotAssignment;
    use proptest::prelude::*;

    const ZONES: [&str; 3] = ["a", "b", "c"];

    fn workers(zones_and_slots: &[(&str, u32)]) -> Vec<PlacementCandidate> {
        let numbered = zones_and_slots.iter().enumerate();
        numbered
            .map(|(number, (zone, free_slots))| test_candidate(number, zone, *free_slots))
            .collect()
    }

    fn slots_on(numbers: &[usize]) -> Vec<SlotAssignment> {
        numbers
            .iter()
            .map(|number| test_candidate(*number, "", 0).slot())
            .collect()
    }

    /// The number of each slot's worker.
    fn placed(
        needed: u32,
        all: &[PlacementCandidate],
        previous: &[usize],
        policy: PlacementPolicy,
    ) -> Vec<usize> {
        let slots = place(needed, all, &slots_on(previous), policy).unwrap();
        slots.iter().map(|slot| slot.incarnation.0 as usize).collect()
    }

    /// The fewest workers of a zone that have so many slots, found by trying all sets.
    fn fewest_in_one_zone(needed: u32, all: &[PlacementCandidate]) -> Option<usize> {
        let size_if_enough = |set: usize| {
            let chosen = || {
                (0..all.len())
                    .filter(|at| (set >> at) & 1 == 1)
                    .map(|at| &all[at])
            };
            let zones: BTreeSet<&String> = chosen().map(|worker| &worker.locality.zone).collect();
            let free: u32 = chosen().map(|worker| worker.free_slots).sum();
            (zones.len() == 1 && free >= needed).then(|| chosen().count())
        };
        (0..1_usize << all.len()).filter_map(size_if_enough).min()
    }

    proptest! {
        #[test]
        fn a_job_takes_the_fewest_workers_of_one_zone(
            free in prop::collection::vec((prop::sample::select(ZONES.to_vec()), 0..5_u32), 1..8),
            needed in 1..9_u32,
            previous in prop::collection::vec(0..8_usize, 0..9),
            balance in prop::sample::select(vec![LoadBalance::EmptiestFirst, LoadBalance::FullestFirst]),
            has_large_state: bool,
        ) {
            let mut all = workers(&free);
            let policy = PlacementPolicy { has_large_state, ..balance.policy() };
            if all.iter().map(|worker| worker.free_slots).sum::<u32>() < needed {
                prop_assert!(place(needed, &all, &[], policy).is_err());
                return Ok(());
            }
            let got = placed(needed, &all, &previous, policy);
            prop_assert_eq!(got.len(), needed as usize);
            for (number, worker) in all.iter().enumerate() {
                prop_assert!(got.iter().filter(|n| **n == number).count() <= worker.free_slots as usize);
            }
            let fewest = fewest_in_one_zone(needed, &all);
            if let Some(fewest) = fewest {
                let zones: BTreeSet<&str> = got.iter().map(|number| free[*number].0).collect();
                prop_assert_eq!(zones.len(), 1);
                if !has_large_state || previous.is_empty() {
                    prop_assert_eq!(got.iter().collect::<BTreeSet<_>>().len(), fewest);
                }
            }
            if has_large_state || fewest.is_some() {
                prop_assert_eq!(&placed(needed, &all, &got, policy), &got, "a restart moves nothing");
            }
            all.reverse();
            prop_assert_eq!(placed(needed, &all, &previous, policy), got, "the order of workers is irrelevant");
        }
    }

    #[test]
    fn small_jobs_restart_one_slot_for_each_slot_that_is_lost() {
        let restarted_for_each_lost = |balance: LoadBalance| {
            let mut all = workers(&[("", 4); 7]);
            let mut jobs = Vec::new();
            for _ in 0..6 {
                let slots = placed(4, &all, &[], balance.policy());
                slots.iter().for_each(|number| all[*number].free_slots -= 1);
                jobs.push(slots);
            }
            let restarted: usize = jobs.iter().filter(|job| job.contains(&0)).map(Vec::len).sum();
            restarted / jobs.iter().flatten().filter(|number| **number == 0).count()
        };
        assert_eq!(restarted_for_each_lost(LoadBalance::EmptiestFirst), 1);
        assert_eq!(restarted_for_each_lost(LoadBalance::Spread), 4);
    }

    #[test]
    fn the_mode_chooses_among_the_workers_that_fit() {
        let mut all = workers(&[("", 1), ("", 3), ("", 5), ("", 4)]);
        assert_eq!(placed(2, &all, &[], LoadBalance::EmptiestFirst.policy()), [2, 2]);
        assert_eq!(placed(2, &all, &[], LoadBalance::FullestFirst.policy()), [1, 1]);
        all[2].standby_slots = 2;
        assert_eq!(placed(2, &all, &[], LoadBalance::EmptiestFirst.policy()), [3, 3]);
    }

    #[test]
    fn a_job_stays_on_few_nodes_and_in_few_zones() {
        let policy = LoadBalance::EmptiestFirst.policy();
        let mut all = workers(&[("", 1); 3]);
        all[2].locality = all[0].locality.clone();
        assert_eq!(placed(2, &all, &[], policy), [0, 2]);
        let all = workers(&[("a", 1), ("b", 1), ("b", 1), ("c", 1), ("c", 1)]);
        assert_eq!(placed(4, &all, &[], policy), [1, 2, 3, 4]);
    }

    #[test]
    fn only_small_state_moves_to_save_a_worker() {
        let (all, large) = (workers(&[("", 1), ("", 4)]), LoadBalance::EmptiestFirst.policy());
        let small = PlacementPolicy {
            has_large_state: false,
            ..large
        };
        assert_eq!(placed(2, &all, &[0, 7], large), [0, 1]);
        assert_eq!(placed(2, &all, &[0, 7], small), [1, 1]);
    }

    #[test]
    fn a_job_leaves_its_zone_only_if_the_zone_is_too_small() {
        let policy = LoadBalance::EmptiestFirst.policy();
        let mut all = workers(&[("b", 1), ("b", 1), ("a", 9)]);
        assert_eq!(placed(2, &all, &[0, 7], policy), [0, 1]);
        all[1].free_slots = 0;
        assert_eq!(placed(2, &all, &[0, 7], policy), [2, 2]);
    }

    #[test]
    fn a_job_moves_to_the_next_generation_as_a_whole() {
        let policy = PlacementPolicy {
            prefer: Prefer::StartedAfter(1500),
            ..LoadBalance::EmptiestFirst.policy()
        };
        let mut all = workers(&[("", 2), ("", 2), ("", 2)]);
        assert_eq!(placed(2, &all, &[0, 7], policy), [2, 2]);
        all[2].free_slots = 1;
        assert_eq!(placed(2, &all, &[0, 7], policy), [0, 0]);
    }
}
