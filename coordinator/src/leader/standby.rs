//! Placement for jobs with local recovery: chooses each slot's standby worker, and the slot's worker in the next attempt.
//! Pure. A standby reserves no slot, so another job may take the free slot that it was chosen for.

use super::placement::{PlacementCandidate, Prefer, SlotShortage, place};
use holdfast_common::Incarnation;
use holdfast_common::config::peers::host_of;
use holdfast_machine::state::SlotAssignment;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Where the state of one slot is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WarmSlot {
    /// The worker of the current or last attempt.
    pub owner: SlotAssignment,
    /// The slot's standby.
    pub standby: Option<Incarnation>,
    /// The workers that have copied a checkpoint of the slot whole, with its number.
    pub copies: BTreeMap<Incarnation, u64>,
}

/// A standby for each slot, among the other workers that would have a free slot if only its owner were lost. The preferences,
/// in order: another host than the owner's, fewer of the job's slots, the current standby, a newer copy, fewer slots to
/// cache.
#[must_use]
pub fn choose_standbys(slots: &[WarmSlot], candidates: &[PlacementCandidate]) -> Vec<Option<Incarnation>> {
    let mut owned: BTreeMap<Incarnation, u32> = BTreeMap::new();
    for slot in slots {
        *owned.entry(slot.owner.incarnation).or_default() += 1;
    }
    // By standby and owner, the slots that would move.
    let mut moving: BTreeMap<(Incarnation, Incarnation), u32> = BTreeMap::new();
    let mut followed: BTreeMap<Incarnation, u32> = BTreeMap::new();
    for standby in slots.iter().filter_map(|slot| slot.standby) {
        *followed.entry(standby).or_default() += 1;
    }
    let choose = |slot: &WarmSlot| {
        let owner = slot.owner.incarnation;
        let load = |c: &PlacementCandidate| {
            owned.get(&c.incarnation).unwrap_or(&0) + moving.get(&(c.incarnation, owner)).unwrap_or(&0)
        };
        let others = candidates
            .iter()
            .filter(|c| c.incarnation != owner && load(c) < c.free_slots);
        let best = others.min_by_key(|c| {
            (
                host_of(&c.data_addr) == host_of(&slot.owner.data_addr),
                load(c),
                slot.standby != Some(c.incarnation),
                Reverse(slot.copies.get(&c.incarnation)),
                followed.get(&c.incarnation).copied(),
                &c.resource_id,
            )
        });
        let standby = best?.incarnation;
        *moving.entry((standby, owner)).or_default() += 1;
        *followed.entry(standby).or_default() += u32::from(slot.standby != Some(standby));
        Some(standby)
    };
    slots.iter().map(choose).collect()
}

/// Gives each slot to its owner's process, else to the worker with its newest copy, else to its standby, even if the spread
/// becomes uneven. If a slot has none of these, the spread comes first, and then these workers.
///
/// # Errors
/// If there are too few free slots.
pub fn place_warm(
    slots: &[WarmSlot],
    candidates: &[PlacementCandidate],
    prefer: Prefer,
) -> Result<Vec<SlotAssignment>, SlotShortage> {
    let mut free: BTreeMap<Incarnation, u32> =
        candidates.iter().map(|c| (c.incarnation, c.free_slots)).collect();
    let mut placed: Vec<Option<SlotAssignment>> = vec![None; slots.len()];
    // Owners first: they roll back in place.
    for takes_copies in [false, true] {
        for (slot, placed) in slots
            .iter()
            .zip(&mut placed)
            .filter(|(_, placed)| placed.is_none())
        {
            let warmth = |c: &PlacementCandidate| {
                (
                    slot.copies.get(&c.incarnation),
                    slot.standby == Some(c.incarnation),
                )
            };
            let has_state = |c: &&PlacementCandidate| match takes_copies {
                false => c.incarnation == slot.owner.incarnation,
                true => warmth(c) != (None, false),
            };
            let with_room = candidates.iter().filter(|c| free[&c.incarnation] > 0);
            let Some(best) = with_room
                .filter(has_state)
                .max_by_key(|c| (warmth(c), Reverse(&c.resource_id)))
            else {
                continue;
            };
            free.entry(best.incarnation).and_modify(|free| *free -= 1);
            *placed = Some(SlotAssignment {
                resource_id: best.resource_id.clone(),
                incarnation: best.incarnation,
                data_addr: best.data_addr.clone(),
            });
        }
    }
    let is_complete = placed.iter().all(Option::is_some);
    let or_owner =
        |(placed, slot): (Option<SlotAssignment>, &WarmSlot)| placed.unwrap_or_else(|| slot.owner.clone());
    let wanted: Vec<SlotAssignment> = placed.into_iter().zip(slots).map(or_owner).collect();
    if is_complete {
        return Ok(wanted);
    }
    place(
        u32::try_from(slots.len()).unwrap_or(u32::MAX),
        candidates,
        &wanted,
        prefer,
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn candidate(number: usize, host: usize, free_slots: u32) -> PlacementCandidate {
        PlacementCandidate {
            resource_id: format!("w{number}"),
            incarnation: Incarnation(number as u128),
            data_addr: format!("host-{host}:{}", 6000 + number),
            started_ms: 0,
            free_slots,
        }
    }

    fn cold(owner: SlotAssignment) -> WarmSlot {
        WarmSlot {
            owner,
            standby: None,
            copies: BTreeMap::new(),
        }
    }

    proptest! {
        #[test]
        fn the_standbys_of_a_lost_worker_get_its_slots_and_nothing_else_moves(
            workers in prop::collection::vec((0..3_usize, 1..4_u32), 1..6),
            needed in 1..7_u32,
            lost in 0..6_u128,
        ) {
            let all: Vec<PlacementCandidate> = (0..).zip(workers).map(|(n, (host, free))| candidate(n, host, free)).collect();
            let Ok(owners) = place(needed, &all, &[], Prefer::Previous) else { return Ok(()) };
            let mut slots: Vec<WarmSlot> = owners.into_iter().map(cold).collect();
            let standbys = choose_standbys(&slots, &all);
            for (slot, standby) in slots.iter_mut().zip(&standbys) {
                prop_assert_ne!(*standby, Some(slot.owner.incarnation));
                slot.standby = *standby;
            }
            prop_assert_eq!(choose_standbys(&slots, &all), standbys, "the choice stays");
            let left: Vec<PlacementCandidate> = all.into_iter().filter(|c| c.incarnation.0 != lost).collect();
            let heir = |slot: &WarmSlot| Some(slot.owner.incarnation).filter(|owner| owner.0 != lost).or(slot.standby);
            let wanted: Option<Vec<Incarnation>> = slots.iter().map(heir).collect();
            let placed = place_warm(&slots, &left, Prefer::Previous).ok();
            prop_assert_eq!(placed.map(|slots| slots.iter().map(|slot| slot.incarnation).collect()), wanted);
        }
    }

    #[test]
    fn another_host_is_the_standby_and_the_newest_copy_gets_the_slot() {
        let workers = [
            candidate(0, 0, 1),
            candidate(1, 0, 1),
            candidate(2, 1, 1),
            candidate(3, 1, 1),
        ];
        let mut slots = [cold(place(1, &workers, &[], Prefer::Previous).unwrap().remove(0))];
        assert_eq!(choose_standbys(&slots, &workers), [Some(Incarnation(2))]);
        slots[0].standby = Some(Incarnation(2));
        slots[0].copies = BTreeMap::from([(Incarnation(2), 4), (Incarnation(3), 5)]);
        let placed = place_warm(&slots, &workers[1..], Prefer::Previous).unwrap();
        assert_eq!(placed[0].resource_id, "w3");
    }
}
