//! The problems of the coordinators' disks, links and clocks.

use super::view::problems::DISK_HUNG;
use holdfast_raft::{MemberFault, MemberHealth};
use holdfast_rest::model::ProblemInfo;

/// One problem for each fault.
pub(super) fn problems(members: &[MemberHealth]) -> Vec<ProblemInfo> {
    let of_member = |member: &MemberHealth| {
        let id = member.id.0;
        member
            .faults
            .clone()
            .into_iter()
            .map(move |fault| problem(id, fault))
    };
    members.iter().flat_map(of_member).collect()
}

fn problem(id: u64, fault: MemberFault) -> ProblemInfo {
    let (kind, advice) = match fault {
        MemberFault::HungDisk(_) => (
            DISK_HUNG,
            format!(
                "it does not count towards a majority; check its volume and the kernel's log, or give it a new disk and run \
                 'holdfast members replace {id}'"
            ),
        ),
        MemberFault::SlowDisk(_) => (
            "coordinator-disk-slow",
            "writes are as slow as the majority of the disks; check the volume's IOPS limit and what else writes to it".to_owned(),
        ),
        MemberFault::DiskNearlyFull(_) => (
            "coordinator-disk-full",
            "free space on the disk of high-availability.storageDir, or enlarge it; a coordinator exits when its log cannot be written"
                .to_owned(),
        ),
        MemberFault::SlowLink(_) => (
            "coordinator-link-slow",
            "writes and failovers take longer; check the network between the coordinators, and their CPU load".to_owned(),
        ),
        MemberFault::WrongClock { .. } => (
            "coordinator-clock-wrong",
            "synchronize its clock with NTP; timestamps and the TTLs of znodes follow the leader's clock".to_owned(),
        ),
    };
    ProblemInfo {
        kind,
        severity: "warning",
        message: format!("coordinator {id} {fault}"),
        advice,
        coordinator: Some(id),
        ..ProblemInfo::default()
    }
}
