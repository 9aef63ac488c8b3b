//! Decides which joining machine gets a coordinator, with which id, and when that coordinator becomes a member. Pure.
//!
//! Coordinators are added in pairs, so that the number of voters stays odd. The table is in the leader's memory only: a running
//! applicant repeats its application, so the next leader learns of it at once.

use std::collections::BTreeMap;

/// How long a machine has to start the coordinator that it was promised.
const RESERVATION_MS: u64 = 20_000;
/// How long a coordinator counts as running after its last application.
const RUNNING_MS: u64 = 3_000;

/// The membership, as the leader has it now.
#[derive(Debug, Clone)]
pub(super) struct VoterRoster {
    /// The RPC addresses of voters and learners.
    pub(super) members: BTreeMap<u64, String>,
    /// The number of voters in the leader's settings.
    pub(super) configured: u32,
    pub(super) has_absent_voter: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ApplicantStage {
    Reserved,
    Running,
    /// It runs, and has applied with a member's id, as the successor in `join --replace` does.
    Succeeding,
}

#[derive(Debug, Clone, Copy)]
struct VoterApplicant {
    id: u64,
    /// The number of voters that it asks for.
    wish: u32,
    seen_ms: u64,
    stage: ApplicantStage,
}

impl VoterApplicant {
    fn holds_place(&self, roster: &VoterRoster, now_ms: u64) -> bool {
        let lifetime_ms = match self.stage {
            ApplicantStage::Reserved => RESERVATION_MS,
            ApplicantStage::Running | ApplicantStage::Succeeding => RUNNING_MS,
        };
        now_ms.saturating_sub(self.seen_ms) < lifetime_ms && !roster.members.contains_key(&self.id)
    }
}

/// The coordinators that are not members yet, by RPC address. An expired entry frees its place but keeps its id, because its
/// machine may come back.
#[derive(Debug, Clone, Default)]
pub(super) struct VoterApplicants(BTreeMap<String, VoterApplicant>);

impl VoterApplicants {
    fn with_place(
        &self,
        roster: &VoterRoster,
        now_ms: u64,
    ) -> impl Iterator<Item = (&String, &VoterApplicant)> {
        self.0
            .iter()
            .filter(move |(_, applicant)| applicant.holds_place(roster, now_ms))
    }

    /// The applicants that run, with their addresses.
    fn running(&self, roster: &VoterRoster, now_ms: u64) -> impl Iterator<Item = (&String, &VoterApplicant)> {
        let placed = self.with_place(roster, now_ms);
        placed.filter(|(_, applicant)| applicant.stage != ApplicantStage::Reserved)
    }

    /// The odd number of voters that the cluster grows to.
    pub(super) fn target(&self, roster: &VoterRoster, now_ms: u64) -> u32 {
        let wishes = self
            .with_place(roster, now_ms)
            .map(|(_, applicant)| applicant.wish);
        let members = u32::try_from(roster.members.len()).unwrap_or(u32::MAX);
        wishes.fold(roster.configured.max(members), u32::max) | 1
    }

    /// The id of the coordinator at `rpc`, or `None` if the cluster needs none. A repeat gets the same id.
    pub(super) fn enrol(&mut self, roster: &VoterRoster, rpc: &str, wish: u32, now_ms: u64) -> Option<u64> {
        if let Some((id, _)) = roster.members.iter().find(|(_, address)| *address == rpc) {
            return Some(*id);
        }
        let target = self.target(roster, now_ms).max(wish | 1);
        let known = self.0.get(rpc).copied();
        let known = known.filter(|known| !roster.members.contains_key(&known.id));
        let placed = known.filter(|known| known.holds_place(roster, now_ms));
        let has_room = match placed {
            Some(_) => roster.members.len() < target as usize,
            // The absent voter is replaced first, perhaps by this machine.
            None if roster.has_absent_voter => false,
            None => roster.members.len() + self.with_place(roster, now_ms).count() < target as usize,
        };
        if !has_room {
            return None;
        }
        let used = roster
            .members
            .keys()
            .chain(self.0.values().map(|other| &other.id));
        let id = known.map_or_else(
            || used.max().map_or(1, |id| id.saturating_add(1)),
            |known| known.id,
        );
        let running = placed.filter(|placed| placed.stage != ApplicantStage::Reserved);
        let applicant = VoterApplicant {
            id,
            wish: target,
            seen_ms: running.map_or(now_ms, |running| running.seen_ms),
            stage: running.map_or(ApplicantStage::Reserved, |running| running.stage),
        };
        self.0.insert(rpc.to_owned(), applicant);
        Some(id)
    }

    /// Records that a coordinator runs and is not a member.
    pub(super) fn apply(&mut self, roster: &VoterRoster, id: u64, rpc: &str, wish: u32, now_ms: u64) {
        let known = self.0.get(rpc).filter(|known| known.id == id);
        let has_succeeded = known.is_some_and(|known| known.stage == ApplicantStage::Succeeding);
        let applicant = VoterApplicant {
            id,
            wish: known.map_or(wish, |known| known.wish.max(wish)),
            seen_ms: now_ms,
            stage: match has_succeeded || roster.members.contains_key(&id) {
                true => ApplicantStage::Succeeding,
                false => ApplicantStage::Running,
            },
        };
        self.0.insert(rpc.to_owned(), applicant);
    }

    /// Whether the applicant at `rpc` is to be added now. The caller makes one change at a time.
    pub(super) fn admits(&self, roster: &VoterRoster, rpc: &str, now_ms: u64) -> bool {
        let running = || self.running(roster, now_ms);
        let Some((_, own)) = running().find(|(address, _)| *address == rpc) else {
            return false;
        };
        let members = roster.members.len();
        if members.is_multiple_of(2) {
            // A replacement removes a member first, and that place belongs to the successor.
            let is_successor = |applicant: &VoterApplicant| applicant.stage == ApplicantStage::Succeeding;
            return is_successor(own) || !running().any(|(_, other)| is_successor(other));
        }
        members < self.target(roster, now_ms) as usize && running().any(|(_, other)| other.id != own.id)
    }

    /// The running applicant that is added together with an admitted one, if the number of members is odd.
    pub(super) fn partner_of(&self, roster: &VoterRoster, id: u64, now_ms: u64) -> Option<(u64, String)> {
        let others = self.running(roster, now_ms).filter(|(_, other)| other.id != id);
        let (rpc, partner) = others.max_by_key(|(_, other)| other.seen_ms)?;
        (!roster.members.len().is_multiple_of(2)).then(|| (partner.id, rpc.clone()))
    }

    /// The addresses of the running applicants, each with whether it is to be added now.
    pub(super) fn verdicts(&self, roster: &VoterRoster, now_ms: u64) -> Vec<(String, bool)> {
        let verdict = |(rpc, _): (&String, _)| (rpc.clone(), self.admits(roster, rpc, now_ms));
        self.running(roster, now_ms).map(verdict).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn roster(members: u64, configured: u32) -> VoterRoster {
        VoterRoster {
            members: (1..=members).map(|id| (id, format!("member-{id}"))).collect(),
            configured,
            has_absent_voter: false,
        }
    }

    #[test]
    fn a_wish_for_five_holds_for_the_next_machine() {
        let (mut table, roster) = (VoterApplicants::default(), roster(3, 3));
        assert_eq!(table.enrol(&roster, "d", 0, 0), None);
        assert_eq!(table.enrol(&roster, "d", 5, 0), Some(4));
        assert_eq!(table.enrol(&roster, "e", 0, 0), Some(5));
        assert_eq!(table.enrol(&roster, "f", 5, 0), None);
    }

    #[test]
    fn an_expired_reservation_frees_its_place_and_keeps_its_id() {
        let (mut table, roster) = (VoterApplicants::default(), roster(2, 3));
        assert_eq!(table.enrol(&roster, "c", 0, 0), Some(3));
        assert_eq!(table.enrol(&roster, "d", 0, 1), None);
        assert_eq!(table.enrol(&roster, "d", 0, RESERVATION_MS), Some(4));
    }

    #[test]
    fn a_replaced_members_place_belongs_to_its_successor() {
        let (mut table, mut roster) = (VoterApplicants::default(), roster(3, 5));
        table.apply(&roster, 4, "waiting", 5, 0);
        table.apply(&roster, 3, "successor", 5, 0);
        assert!(!table.admits(&roster, "waiting", 0));
        roster.members.remove(&3);
        assert!(!table.admits(&roster, "waiting", 0));
        assert!(table.admits(&roster, "successor", 0));
    }

    #[derive(Debug, Clone)]
    enum JoinStep {
        Enrol(u8),
        /// The machine's coordinator, if it has one, runs and applies.
        Apply(u8),
        Pass(u64),
    }

    fn step() -> impl Strategy<Value = JoinStep> {
        prop_oneof![
            4 => (0..8u8).prop_map(JoinStep::Enrol),
            4 => (0..8u8).prop_map(JoinStep::Apply),
            1 => (0..2 * RESERVATION_MS).prop_map(JoinStep::Pass),
        ]
    }

    fn apply(table: &mut VoterApplicants, roster: &mut VoterRoster, id: u64, rpc: &str, now_ms: u64) {
        if !roster.members.contains_key(&id) {
            table.apply(roster, id, rpc, roster.configured, now_ms);
            if table.admits(roster, rpc, now_ms) {
                let partner = table.partner_of(roster, id, now_ms);
                roster
                    .members
                    .extend(partner.into_iter().chain([(id, rpc.to_owned())]));
                assert!(!roster.members.len().is_multiple_of(2));
            }
        }
    }

    proptest! {
        #[test]
        fn any_order_of_joins_ends_with_distinct_ids_and_an_odd_number(
            target in prop::sample::select(vec![1u32, 3, 5]),
            steps in prop::collection::vec(step(), 0..60),
        ) {
            let (mut table, mut roster) = (VoterApplicants::default(), roster(1, target));
            let mut ids = BTreeMap::new();
            let mut now_ms = 0;
            for step in steps {
                match step {
                    JoinStep::Enrol(machine) => {
                        let rpc = machine.to_string();
                        if let Some(id) = table.enrol(&roster, &rpc, 0, now_ms) {
                            prop_assert_eq!(*ids.entry(rpc).or_insert(id), id);
                        }
                    }
                    JoinStep::Apply(machine) => {
                        if let Some((rpc, id)) = ids.get_key_value(&machine.to_string()) {
                            apply(&mut table, &mut roster, *id, rpc, now_ms);
                        }
                    }
                    JoinStep::Pass(ms) => now_ms += ms,
                }
                prop_assert!(roster.members.len() <= target as usize);
                let distinct: BTreeSet<u64> = ids.values().copied().chain([1]).collect();
                prop_assert_eq!(distinct.len(), ids.len() + 1);
            }
            for (rpc, id) in ids.iter().cycle().take(3 * ids.len()) {
                apply(&mut table, &mut roster, *id, rpc, now_ms);
            }
            prop_assert_eq!(roster.members.len(), (ids.len() / 2 * 2 + 1).min(target as usize));
        }
    }
}
